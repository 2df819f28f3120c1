//! Parses the placement rules of scenario tasks, and the taints of scenario agents.

use serde_json::{Value, json};

use super::fields::{CommandFields, invalid_value, parse_number};
use super::problem::ScenarioProblem;

/// Parses `app:db,tier:1` as labels.
pub(super) fn labels(text: &str) -> Result<Value, ScenarioProblem> {
    let invalid = || invalid_value(text, "a label and its value, as in `app:db`");
    let pairs = text.split(',').map(|pair| pair.split_once(':'));
    pairs.map(|pair| pair.ok_or_else(invalid)).collect()
}

/// Parses an affinity term. `app:db@rack` selects tasks with this label in the same rack; without
/// `@`, on the same agent.
fn affinity_term(text: &str) -> Result<Value, ScenarioProblem> {
    let (selector, key) = text.split_once('@').unwrap_or((text, "agent"));
    let term = json!({ "topologyKey": key, "labelSelector": { "matchLabels": labels(selector)? } });
    Ok(json!({ "requiredDuringSchedulingIgnoredDuringExecution": [term] }))
}

/// Reads `everywhere`, `within=`, `namespaces=`, `match=` and `mismatch=` into an affinity term.
fn term_options(from: &mut CommandFields<'_>, term: &mut Value) -> Result<(), ScenarioProblem> {
    if from.flag("everywhere") {
        term["namespaceSelector"] = json!({});
    }
    if let Some(text) = from.text("within") {
        term["namespaceSelector"] = json!({ "matchLabels": labels(text)? });
    }
    for (word, field) in [
        ("namespaces", "namespaces"),
        ("match", "matchLabelKeys"),
        ("mismatch", "mismatchLabelKeys"),
    ] {
        if let Some(list) = from.text(word) {
            term[field] = list.split(',').collect();
        }
    }
    Ok(())
}

/// Reads `label=`, `near=`, `apart=`, `spread=` and `tolerates=` into the spec; returns the task's labels.
pub(super) fn placement_rules(
    from: &mut CommandFields<'_>,
    spec: &mut Value,
) -> Result<Value, ScenarioProblem> {
    let own = from.text("label").map(labels).transpose()?;
    let own = own.unwrap_or_else(|| json!({}));
    let mut near = from.text("near").map(affinity_term).transpose()?;
    let mut apart = from.text("apart").map(affinity_term).transpose()?;
    if let Some(rule) = apart.as_mut().or(near.as_mut()) {
        term_options(
            from,
            &mut rule["requiredDuringSchedulingIgnoredDuringExecution"][0],
        )?;
    }
    if near.is_some() || apart.is_some() {
        spec["affinity"] = json!({ "podAffinity": near, "podAntiAffinity": apart });
    }
    if let Some(text) = from.text("spread") {
        let pair = text.split_once(':');
        let (key, skew) = pair.ok_or_else(|| {
            invalid_value(
                text,
                "an attribute and the largest difference, as in `rack:1`",
            )
        })?;
        let skew: i32 = parse_number(skew)?;
        spec["topologySpreadConstraints"] = json!([{
            "topologyKey": key, "maxSkew": skew, "whenUnsatisfiable": "DoNotSchedule",
            "labelSelector": { "matchLabels": own },
            "nodeTaintsPolicy": from.text("taints"),
            "nodeAffinityPolicy": from.text("affinity"),
            "minDomains": from.text("domains").map(parse_number::<i32>).transpose()?,
        }]);
    }
    if let Some(tolerations) = tolerations(from) {
        spec["tolerations"] = tolerations;
    }
    Ok(own)
}

/// Parses `tolerates=gpu`.
pub(super) fn tolerations(from: &mut CommandFields<'_>) -> Option<Value> {
    from.text("tolerates")
        .map(|key| json!([{ "key": key, "operator": "Exists" }]))
}

/// Parses `taint=gpu` or `taint=gpu:PreferNoSchedule`.
pub(super) fn taints(from: &mut CommandFields<'_>) -> Value {
    let taints = from.text("taint").map(|text| {
        let (key, effect) = text.split_once(':').unwrap_or((text, "NoSchedule"));
        json!({ "key": key, "effect": effect })
    });
    taints.into_iter().collect()
}

/// Parses a constraint: `rack:r1,r2` means `In`, and `rack!:r1` means `NotIn`.
pub(super) fn constraint(text: &str) -> Result<Value, ScenarioProblem> {
    let (attribute, values) = text
        .split_once(':')
        .ok_or_else(|| invalid_value(text, "an attribute and its values, as in `rack:r1,r2`"))?;
    let (attribute, operator) = match attribute.strip_suffix('!') {
        Some(attribute) => (attribute, "NotIn"),
        None => (attribute, "In"),
    };
    let values: Vec<&str> = values.split(',').collect();
    Ok(json!({ "attribute": attribute, "operator": operator, "values": values }))
}
