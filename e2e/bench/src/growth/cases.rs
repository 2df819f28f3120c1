//! Reads `cases.yaml`, compares it with discovery, and turns its objects into requests.

use std::collections::BTreeMap;
use std::ops::Range;

use kube::Client;
use kube::discovery::{ApiGroup, Discovery, Scope, verbs};
use serde::Deserialize;
use serde_json::{Value, json};
use stoa_harness::{TestError, TestResult, error};
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};

/// The contents of `cases.yaml`.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GrowthCases {
    /// The kinds that need no case, as `Kind.group`.
    excluded: Vec<String>,
    pub(super) cases: Vec<GrowthCase>,
}

/// One or more kinds whose number of objects grows.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GrowthCase {
    /// The name of the case and of its namespace.
    pub name: String,
    /// The usual number of copies of `objects`.
    pub(super) usual: usize,
    /// Number of simulated nodes, named `host-1` and so on.
    #[serde(default)]
    pub(super) nodes: usize,
    /// How long the server must be idle, if a controller delays its work for these kinds.
    pub(super) idle_ms: Option<u64>,
    /// Created once, before the others.
    #[serde(default)]
    pub(super) setup: Vec<Value>,
    /// A Pod of `setup`. If set, dry runs of its eviction are measured instead of creations.
    pub(super) evict: Option<String>,
    /// Created for each index.
    objects: Vec<Value>,
}

/// The plural and the scope of each kind that can be created and listed, by `Kind.group`.
#[derive(Debug)]
pub(super) struct CreatableKinds(BTreeMap<String, (String, Scope)>);

impl GrowthCases {
    pub(super) fn load() -> TestResult<Self> {
        let value = stoa_manifests::decode::parse_value(include_bytes!("cases.yaml"))?;
        Ok(serde_json::from_value(value)?)
    }

    /// Fails if a kind is neither excluded nor the only kind of a case.
    pub(super) fn check_coverage(&self, kinds: &CreatableKinds) -> TestResult<()> {
        let single = self.cases.iter().filter(|case| case.objects.len() == 1);
        let mut covered = self.excluded.clone();
        covered.extend(single.map(|case| kind_of(&case.objects[0])));
        let all = kinds.0.keys();
        let missing: Vec<_> = all.filter(|kind| !covered.contains(kind)).collect();
        error::ensure(missing.is_empty(), || {
            format!("e2e/bench/src/growth/cases.yaml has no case for {missing:?}")
        })
    }
}

impl GrowthCase {
    /// Returns the operations that create the objects with these indexes.
    pub(super) fn creations(
        &self,
        kinds: &CreatableKinds,
        indexes: Range<usize>,
    ) -> TestResult<Vec<TransactionOperation>> {
        let copies = indexes.flat_map(|index| {
            let objects = self.objects.iter();
            objects.map(move |object| self.creation(kinds, object, index))
        });
        copies.collect()
    }

    /// Returns the operation that creates one copy of an object.
    pub(super) fn creation(
        &self,
        kinds: &CreatableKinds,
        template: &Value,
        index: usize,
    ) -> TestResult<TransactionOperation> {
        let text = template.to_string().replace("CASE", &self.name);
        let mut body: Value = serde_json::from_str(&text.replace("INDEX", &index.to_string()))?;
        let kind = kind_of(&body);
        let found = kinds.0.get(&kind);
        let (plural, scope) = found.ok_or_else(|| TestError::new(format!("no kind {kind}")))?;
        let name = ensure_metadata(&mut body, "name", &format!("{}-{index}", self.name));
        let is_namespaced = *scope == Scope::Namespaced;
        let namespace = is_namespaced.then(|| ensure_metadata(&mut body, "namespace", &self.name));
        let target = TransactionTarget {
            api_version: text_of(&body["apiVersion"]).to_owned(),
            resource: plural.clone(),
            namespace,
            name,
        };
        Ok(TransactionOperation {
            target,
            subresource: None,
            verb: TransactionVerb::Create,
            body,
        })
    }
}

impl CreatableKinds {
    pub(super) async fn discover(client: &Client) -> TestResult<Self> {
        let discovery = Discovery::new(client.clone()).run_aggregated().await?;
        let resources = discovery
            .groups()
            .flat_map(ApiGroup::resources_by_stability);
        let mut kinds = BTreeMap::new();
        for (resource, capabilities) in resources {
            if capabilities.supports_operation(verbs::CREATE)
                && capabilities.supports_operation(verbs::LIST)
            {
                let kind = qualified_kind(&resource.api_version, &resource.kind);
                kinds.insert(kind, (resource.plural, capabilities.scope));
            }
        }
        Ok(Self(kinds))
    }
}

/// Returns a field of the metadata, after it has set a missing one to its default.
fn ensure_metadata(object: &mut Value, field: &str, default: &str) -> String {
    let value = &mut object["metadata"][field];
    if value.is_null() {
        *value = json!(default);
    }
    text_of(value).to_owned()
}

fn kind_of(object: &Value) -> String {
    qualified_kind(text_of(&object["apiVersion"]), text_of(&object["kind"]))
}

fn qualified_kind(api_version: &str, kind: &str) -> String {
    match api_version.split_once('/') {
        Some((group, _)) => format!("{kind}.{group}"),
        None => kind.to_owned(),
    }
}

fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
