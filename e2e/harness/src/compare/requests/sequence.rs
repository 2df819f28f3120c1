//! Draws a sequence of writes of one object from `kinds.yaml`.

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use serde::Deserialize;
use serde_json::{Value, json};

const STEPS: usize = 8;

const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";
const STRATEGIC: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const APPLY: &str = "application/apply-patch+yaml";

/// The label, method and media type of the writes of an object. An entry that is repeated is more frequent.
const WRITES: [(&str, &str, &str); 8] = [
    ("create", "POST", JSON),
    ("apply", "PATCH", APPLY),
    ("apply", "PATCH", APPLY),
    ("apply", "PATCH", APPLY),
    ("replace", "PUT", JSON),
    ("merge-patch", "PATCH", MERGE),
    ("strategic-patch", "PATCH", STRATEGIC),
    ("json-patch", "PATCH", JSON_PATCH),
];

/// An entry of `kinds.yaml`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct KindSample {
    /// The collection's path, in which `NAMESPACE` is replaced.
    path: String,
    /// The smallest valid object.
    object: Value,
    /// Values for each JSON pointer.
    fields: BTreeMap<String, Vec<Value>>,
    #[serde(default)]
    subresources: Vec<SubresourceSample>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SubresourceSample {
    name: String,
    /// The labels of its [`WRITES`].
    writes: Vec<String>,
    object: Value,
    fields: BTreeMap<String, Vec<Value>>,
}

/// One request.
#[derive(Clone)]
pub(super) struct RequestStep {
    pub(super) label: String,
    pub(super) method: &'static str,
    pub(super) media: &'static str,
    pub(super) subresource: Option<String>,
    query: String,
    /// The body without `fields`. `NAME` is replaced.
    base: Value,
    /// Each with its operation in a JSON patch.
    fields: Vec<(&'static str, String, Value)>,
}

impl KindSample {
    pub(super) fn name(&self) -> &str {
        self.object["kind"].as_str().unwrap_or_default()
    }

    pub(super) fn collection(&self, namespace: &str) -> String {
        self.path.replace("NAMESPACE", namespace)
    }
}

pub(super) fn generate(kinds: &[KindSample], seed: u64) -> (&KindSample, Vec<RequestStep>) {
    let rng = &mut StdRng::seed_from_u64(seed);
    let kind = pick(kinds, rng);
    // With few fields, the managers contend for them.
    let all = Vec::from_iter(&kind.fields);
    let fields: Vec<_> = all.sample(rng, 4).copied().collect();
    let steps = (0..STEPS).map(|n| match (n, rng.random_range(0..12)) {
        (0, _) => write(*pick(&WRITES[..2], rng), &kind.object, &fields, rng),
        (3.., 0) => deletion(rng),
        (2.., 1..4) if !kind.subresources.is_empty() => {
            subresource(pick(&kind.subresources, rng), rng)
        }
        _ => write(*pick(&WRITES, rng), &kind.object, &fields, rng),
    });
    (kind, steps.collect())
}

/// Returns the sequences that have one step or one field less.
pub(super) fn smaller(steps: &[RequestStep]) -> Vec<Vec<RequestStep>> {
    let mut all = Vec::from_iter((0..steps.len()).map(|n| [&steps[..n], &steps[n + 1..]].concat()));
    for (n, step) in steps.iter().enumerate() {
        for field in 0..step.fields.len() {
            let mut copy = steps.to_vec();
            copy[n].fields.remove(field);
            all.push(copy);
        }
    }
    all
}

fn pick<'a, T>(all: &'a [T], rng: &mut StdRng) -> &'a T {
    &all[rng.random_range(0..all.len())]
}

fn write(
    (label, method, media): (&str, &'static str, &'static str),
    object: &Value,
    choices: &[(&String, &Vec<Value>)],
    rng: &mut StdRng,
) -> RequestStep {
    let mut query = format!("fieldManager={}", pick(&["a", "b", "c"], rng));
    if media == APPLY && rng.random_ratio(1, 3) {
        query.push_str("&force=true");
    }
    if rng.random_ratio(1, 15) {
        query.push_str("&dryRun=All");
    }
    let count = if media == JSON_PATCH {
        1
    } else {
        rng.random_range(1..=3)
    };
    let chosen = Vec::from_iter(choices.sample(rng, count));
    let fields = chosen.into_iter().map(|(pointer, values)| {
        let is_removal = [MERGE, STRATEGIC].contains(&media) && rng.random_ratio(1, 4);
        let value = if is_removal {
            &Value::Null
        } else {
            pick(values, rng)
        };
        (
            *pick(&["add", "replace", "replace", "remove", "test"], rng),
            (*pointer).clone(),
            value.clone(),
        )
    });
    let mut base = json!({});
    if [JSON, APPLY].contains(&media) {
        base = object.clone();
        base["metadata"]["name"] = "NAME".into();
    }
    RequestStep {
        label: label.to_owned(),
        method,
        media,
        subresource: None,
        query,
        base,
        fields: fields.collect(),
    }
}

fn subresource(sample: &SubresourceSample, rng: &mut StdRng) -> RequestStep {
    let own = WRITES
        .into_iter()
        .filter(|(label, ..)| sample.writes.iter().any(|it| it == label));
    let step = write(
        *pick(&Vec::from_iter(own), rng),
        &sample.object,
        &Vec::from_iter(&sample.fields),
        rng,
    );
    RequestStep {
        label: format!("{}-{}", step.label, sample.name),
        subresource: Some(sample.name.clone()),
        ..step
    }
}

/// The other policies let the garbage collector race with the next step.
fn deletion(rng: &mut StdRng) -> RequestStep {
    let options = [
        json!({}),
        json!({"propagationPolicy": "Background"}),
        json!({"gracePeriodSeconds": 0}),
        json!({"dryRun": ["All"]}),
        json!({"preconditions": {"uid": "other"}}),
    ];
    RequestStep {
        label: "delete".to_owned(),
        method: "DELETE",
        media: JSON,
        subresource: None,
        query: String::new(),
        base: pick(&options, rng).clone(),
        fields: Vec::new(),
    }
}

impl RequestStep {
    pub(super) fn path(&self, collection: &str, name: &str) -> String {
        let query = &self.query;
        match &self.subresource {
            Some(subresource) => format!("{collection}/{name}/{subresource}?{query}"),
            None if self.method == "POST" => format!("{collection}?{query}"),
            None => format!("{collection}/{name}?{query}"),
        }
    }

    pub(super) fn body(&self, name: &str) -> Value {
        if self.media == JSON_PATCH {
            let fields = self.fields.iter();
            return fields
                .map(|(op, path, value)| json!({"op": op, "path": path, "value": value}))
                .collect();
        }
        let mut body = self.base.clone();
        for (_, pointer, value) in &self.fields {
            *pointer
                .split('/')
                .skip(1)
                .fold(&mut body, |outer, key| &mut outer[key]) = value.clone();
        }
        if let Some(field) = body.pointer_mut("/metadata/name") {
            *field = name.into();
        }
        body
    }

    /// Returns a command that repeats it through `kubectl proxy`.
    pub(super) fn command(&self, kind: &KindSample) -> String {
        let Self { method, media, .. } = self;
        let path = self.path(&kind.collection("default"), "x");
        format!(
            "curl -X {method} 'localhost:8001{path}' -H 'Content-Type: {media}' -d '{}'",
            self.body("x")
        )
    }
}
