//! The scenario commands `pool`, `framework`, `namespace` and `volume`.

use serde_json::{Value, json};
use stoa_manifests::kinds::pool::POOLS_ANNOTATION;

use super::fields::{CommandFields, invalid_value, parse_number};
use super::placement_rules::{labels, tolerations};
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
    let run_time = ["default", "max", "min", "maxGracePeriod"].map(|name| (name, from.text(name)));
    let has_run_time = run_time.iter().any(|(_, limit)| limit.is_some());
    let budget = from.text("budget").map(parse_number::<f64>).transpose()?;
    let period = from.text("period").unwrap_or("24h");
    Ok(json!({
        "runTime": has_run_time.then(|| Value::from_iter(run_time)),
        "maxRunning": from.text("cap").map(parse_number::<u32>).transpose()?,
        "weightRange": from.text("range").map(weight_range).transpose()?,
        "budget": budget.map(|amount| json!({ "amount": amount, "period": period })),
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
        "revocable": from.flag("revocable"),
        "frameworkDemand": task_demand(from, "wants")?,
        "tolerations": tolerations(from).unwrap_or(json!([])),
        "quota": {
            "lend": from.flag("lend"),
            "limits": from.amounts("limits")?,
            "guarantees": from.amounts("guarantees")?,
        },
    }))
}

/// Parses `range=0.5..2`.
fn weight_range(text: &str) -> Result<Value, ScenarioProblem> {
    let pair = text.split_once("..");
    let (min, max) = pair.ok_or_else(|| invalid_value(text, "two weights, as in `0.5..2`"))?;
    Ok(json!({ "min": parse_number::<f64>(min)?, "max": parse_number::<f64>(max)? }))
}

/// Returns the spec of a Volume, which its pool is charged for.
pub(super) fn volume(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    Ok(json!({
        "agent": from.required("agent")?, "pool": from.required("pool")?, "size": from.required("size")?,
    }))
}

pub(super) fn framework(from: &mut CommandFields<'_>) -> Result<Value, ScenarioProblem> {
    let scheduler = if from.flag("external") {
        "External"
    } else {
        "Builtin"
    };
    let list = |text: Option<&str>| -> Vec<String> {
        let words = text.into_iter().flat_map(|text| text.split(','));
        let words = words.filter(|word| !word.is_empty());
        words.map(str::to_owned).collect()
    };
    let mesos = from.text("mesos").map(|capabilities| {
        let capabilities = list(Some(capabilities)).into_iter();
        let capabilities = capabilities.map(|capability| json!({ "type": capability }));
        json!({ "capabilities": capabilities.collect::<Vec<_>>() })
    });
    let pool = from.required("pool")?;
    let chooses = from.flag("chooses");
    let minimums: Value = size(from, "minimum")?
        .into_iter()
        .map(|size| json!({ "pool": pool, "anyOf": [size] }))
        .collect();
    Ok(json!({
        "pool": pool,
        "tolerations": tolerations(from).unwrap_or(json!([])),
        "pools": list(from.text("pools")),
        "scheduler": scheduler,
        "policy": from.text("policy"),
        "offerTimeout": from.text("timeout"),
        "failoverTimeout": from.text("failover"),
        "mesos": mesos,
        "demand": {
            "suppressed": from.flag("suppressed") || chooses,
            "choosesAgents": chooses,
            "suppressedPools": list(from.text("suppress")),
            "shared": from.flag("shared"),
            "revived": from.number("revived", 0)?,
            "total": from.amounts("total")?,
            "tasks": task_demand(from, "wants")?,
            "requested": task_demand(from, "requests")?,
            "poolMinimums": minimums,
        },
    }))
}

fn size(
    from: &mut CommandFields<'_>,
    name: &'static str,
) -> Result<Option<Value>, ScenarioProblem> {
    Ok(Some(from.amounts(name)?).filter(|size| *size != json!({})))
}

/// Parses `wants=cpus:2 count=3`.
fn task_demand(
    from: &mut CommandFields<'_>,
    name: &'static str,
) -> Result<Option<Value>, ScenarioProblem> {
    let Some(size) = size(from, name)? else {
        return Ok(None);
    };
    let count = from.text("count").map(parse_number::<u32>).transpose()?;
    Ok(Some(json!({ "size": size, "count": count })))
}
