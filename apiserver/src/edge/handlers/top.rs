//! `metrics.k8s.io`, which `kubectl top` and the autoscaler read. Agents report their average CPU usage.

use axum::extract::State;
use axum::response::Response;
use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_manifests::wire::{AgentUsage, ResourceUsageSample, TaskUsage};
use stoa_objects::registry::builtin::pod::{METRICS_GROUP, METRICS_VERSION};
use stoa_objects::selector::Selector;
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::{keys, metadata, object};

use super::exec::usage;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;

/// Returns the usage of Nodes or Pods.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let path = &info.path;
    let kind = if path.resource == "nodes" {
        "NodeMetrics"
    } else {
        "PodMetrics"
    };
    let group_resource = GroupResource::new(METRICS_GROUP, &path.resource);
    let measured = context.engine.registry().by_plural("", &path.resource);
    let measured = measured.ok_or_else(StatusError::no_such_resource)?;
    let selector = Selector::parse(
        &info.params.label_selector,
        &info.params.field_selector,
        &measured,
    )?;
    let agents = usage::queried_agents(&context, &info).await?;
    let measured_usage = usage::measure(&context, agents, path.namespace.as_deref()).await;
    let view = context.store().view();
    let api_version = format!("{METRICS_GROUP}/{METRICS_VERSION}");
    let items = metrics(&measured_usage, path.resource == "nodes").into_iter().filter_map(|(namespace, name, mut item)| {
        if path.name.as_deref().is_some_and(|wanted| wanted != name) {
            return None;
        }
        let stored = object::decode(&view.get(&keys::for_object(&measured, namespace, name))?);
        item["metadata"] = json!({"name": name, "namespace": namespace, "labels": stored["metadata"]["labels"]});
        (item["kind"], item["apiVersion"]) = (kind.into(), api_version.as_str().into());
        selector.matches(&stored).then_some(item)
    });
    let items: Vec<Value> = items.collect();
    let body = match &path.name {
        Some(name) => items
            .into_iter()
            .next()
            .ok_or_else(|| StatusError::not_found(&group_resource, name))?,
        None => {
            json!({"kind": format!("{kind}List"), "apiVersion": api_version, "metadata": {}, "items": items})
        }
    };
    Ok(response::value(200, &body))
}

/// Returns the namespace, name and metrics of each agent, or of each task.
fn metrics(agents: &[AgentUsage], of_nodes: bool) -> Vec<(Option<&str>, &str, Value)> {
    let mut found = Vec::new();
    for agent in agents.iter().filter(|agent| agent.problem.is_none()) {
        let time = Timestamp::from_microsecond(agent.at_us)
            .ok()
            .map(metadata::format_time);
        // As with metrics-server, what has no window yet is not listed.
        let item = |field: &str, sample: ResourceUsageSample, value: Value| {
            let window = format!("{}ms", sample.average?.window_ms);
            Some(json!({"timestamp": time, "window": window, field: value}))
        };
        if of_nodes {
            let item = item("usage", agent.host, quantities(agent.host));
            found.extend(item.map(|item| (None, &*agent.agent, item)));
            continue;
        }
        for task in &agent.tasks {
            let item = item("containers", task.usage, containers(task));
            found.extend(item.map(|item| (Some(&*task.namespace), &*task.name, item)));
        }
    }
    found
}

/// An agent without cgroups measures only the Pod as a whole, which is then shown under its name.
fn containers(task: &TaskUsage) -> Value {
    if task.containers.is_empty() {
        return json!([{"name": task.name, "usage": quantities(task.usage)}]);
    }
    task.containers
        .iter()
        .map(|container| json!({"name": container.name, "usage": quantities(container.usage)}))
        .collect()
}

fn quantities(sample: ResourceUsageSample) -> Value {
    let nanocores = sample.average.unwrap_or_default().nanocores;
    json!({"cpu": format!("{nanocores}n"), "memory": format!("{}Ki", sample.memory_bytes >> 10)})
}

#[cfg(test)]
mod tests {
    use stoa_manifests::wire::CpuAverage;

    use super::*;

    #[test]
    fn a_node_is_listed_once_its_agent_has_an_average() {
        let usage = |average| AgentUsage {
            agent: "a1".to_owned(),
            host: ResourceUsageSample {
                average,
                memory_bytes: 2 << 20,
                ..ResourceUsageSample::default()
            },
            ..AgentUsage::default()
        };
        let agents = [usage(Some(CpuAverage::between(100_000, 350_000, 500_000)))];
        let found = metrics(&agents, true);
        assert_eq!(found[0].2["window"], "500ms");
        assert_eq!(
            found[0].2["usage"],
            json!({"cpu": "500000000n", "memory": "2048Ki"})
        );
        assert!(metrics(&[usage(None)], true).is_empty());
    }
}
