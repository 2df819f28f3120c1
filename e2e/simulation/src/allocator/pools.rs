//! The scenario commands `pool`, `namespace` and `volume`.

use manifests::kinds::pool::POOLS_ANNOTATION;
use serde_json::{Value, json};

use super::fields::{CommandFields, parse_number};
use super::placement_rules::labels;
use super::problem::ScenarioProblem;
use super::script::ScenarioCommand;

/// Builds a Namespace. The server model supports only `metadata.finalizers`.
pub(super) fn namespace(
    name: &str,
    from: &mut CommandFields<'_>,
) -> Result<ScenarioCommand, ScenarioProblem> {
    let mut metadata = json!({ "name": name, "finalizers": ["kubernetes"] });
    if let Some(pools) = from.text("pools") {
        metadata["annotations"] = json!({ POOLS_ANNOTATION: pools });
    }
    if let Some(text) = from.text("label") {
        metadata["labels"] = labels(text)?;
    }
    Ok(ScenarioCommand::Write {
        resource: "namespaces",
        objects: vec![json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata })],
    })
}

pub(super) fn pool(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    let namespaces = from.text("namespaces").into_iter();
    let namespaces: Vec<&str> = namespaces.flat_map(|list| list.split(',')).collect();
    Ok(json!({
        "namespaces": namespaces,
        "weight": from.number("weight", 1.0)?,
        "priority": from.number("priority", 0)?,
        "policy": from.text("policy").unwrap_or("Fifo"),
        "ageing": from.text("ageing"),
        "reservePrice": from.text("reserve").map(parse_number::<f64>).transpose()?,
        "preemption": if from.flag("preempts") { "LowerPriority" } else { "Never" },
        "placement": from.text("placement").unwrap_or("Spread"),
        "fairSharePreemption": from.flag("fair"),
        "usageHalfLife": from.text("halflife"),
        "defragment": from.flag("defrag"),
        "quota": {
            "lend": from.flag("lend"),
            "limits": from.amounts("limits")?,
            "guarantees": from.amounts("guarantees")?,
        },
    }))
}

/// Returns the spec of a Volume, which its pool is charged for.
pub(super) fn volume(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    Ok(json!({
        "agent": from.required("agent")?, "pool": from.required("pool")?, "size": from.required("size")?,
    }))
}
