//! HorizontalPodAutoscaler: autoscaling/v2, the stored form, and autoscaling/v1, a view that has
//! fields only for a target of CPU utilization.

use std::sync::Arc;

use k8s_openapi::api::autoscaling::{v1, v2};
use serde_json::{Map, Value, json};
use stoa_manifests::codec;

use super::workloads::integer;
use super::{age_column, computed, typed};
use crate::metadata;
use crate::registry::view::{ResourceView, ViewConversion};
use crate::registry::{ResourceDescriptor, Subresources};

/// In version 1, holds the fields of the spec that only version 2 has, so that a client can write
/// back what it has read. It is never stored.
const NEWER_FIELDS: &str = "stoa.dev/autoscaling-v2";

const TARGET: &str = "targetCPUUtilizationPercentage";

const CURRENT: &str = "currentCPUUtilizationPercentage";

pub(super) fn descriptors() -> [ResourceDescriptor; 2] {
    let stored = with_common_settings(typed::<v2::HorizontalPodAutoscaler>());
    let view = ResourceView {
        stored: Arc::new(stored.clone()),
        conversion: ViewConversion::Functions { to_stored, to_view },
    };
    let older = ResourceDescriptor {
        view: Some(view),
        ..with_common_settings(typed::<v1::HorizontalPodAutoscaler>())
    };
    [stored, older]
}

fn with_common_settings(autoscaler: ResourceDescriptor) -> ResourceDescriptor {
    let texts = ["Reference", "Targets", "MinPods"].map(computed);
    let rest = [integer("MaxPods"), integer("Replicas"), age_column()];
    ResourceDescriptor {
        short_names: vec!["hpa".into()],
        categories: vec!["all".into()],
        subresources: Subresources {
            status: true,
            ..Subresources::default()
        },
        columns: [texts, rest].concat(),
        generation: true,
        ..autoscaler
    }
}

fn to_view(object: &mut Value) {
    let mut newer = Map::new();
    if let Some(Value::Object(spec)) = object.get_mut("spec") {
        let mut metrics = take_list(spec, "metrics");
        if let Some(percent) = take_cpu_utilization(&mut metrics, "target") {
            spec.insert(TARGET.into(), percent);
        }
        newer.extend((!metrics.is_empty()).then(|| ("metrics".to_owned(), metrics.into())));
        newer.extend(spec.remove_entry("behavior"));
    }
    if !newer.is_empty() {
        object["metadata"]["annotations"][NEWER_FIELDS] = json!(newer).to_string().into();
    }
    if let Some(Value::Object(status)) = object.get_mut("status") {
        let mut metrics = take_list(status, "currentMetrics");
        if let Some(percent) = take_cpu_utilization(&mut metrics, "current") {
            status.insert(CURRENT.into(), percent);
        }
        status.remove("conditions");
        status.entry("currentReplicas").or_insert(0.into());
    }
}

fn to_stored(object: &mut Value) {
    let annotations = metadata::map_mut(object).get_mut("annotations");
    let newer = annotations.and_then(|all| all.as_object_mut()?.remove(NEWER_FIELDS));
    let newer = newer.and_then(|text| codec::from_str(text.as_str()?).ok());
    let mut newer: Map<String, Value> = newer.unwrap_or_default();
    if let Some(Value::Object(spec)) = object.get_mut("spec") {
        let target = spec.remove(TARGET).map(|percent| {
            let target = json!({"type": "Utilization", "averageUtilization": percent});
            json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
        });
        let metrics = target.into_iter().chain(take_list(&mut newer, "metrics"));
        spec.insert("metrics".into(), metrics.collect());
        spec.extend(newer.remove_entry("behavior"));
    }
    if let Some(Value::Object(status)) = object.get_mut("status")
        && let Some(percent) = status.remove(CURRENT)
    {
        let resource = json!({"name": "cpu", "current": {"averageUtilization": percent}});
        let metrics = json!([{"type": "Resource", "resource": resource}]);
        status.insert("currentMetrics".into(), metrics);
    }
}

fn take_list(fields: &mut Map<String, Value>, name: &str) -> Vec<Value> {
    match fields.remove(name) {
        Some(Value::Array(items)) => items,
        Some(_) | None => Vec::new(),
    }
}

/// Removes the first metric of CPU utilization, and returns its percentage.
fn take_cpu_utilization(metrics: &mut Vec<Value>, side: &str) -> Option<Value> {
    let (at, percent) = metrics.iter().enumerate().find_map(|(at, metric)| {
        let resource = Some(&metric["resource"]).filter(|own| own["name"] == "cpu")?;
        Some((at, resource[side].get("averageUtilization")?.clone()))
    })?;
    metrics.remove(at);
    Some(percent)
}
