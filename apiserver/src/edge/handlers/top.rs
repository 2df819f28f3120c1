//! `metrics.k8s.io`, which `kubectl top` and the autoscaler read. Agents report their average CPU usage.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::response::Response;
use jiff::Timestamp;
use manifests::wire::{AgentUsage, CpuAverage, ResourceUsageSample, TaskUsage};
use objects::registry::builtin::pod::{METRICS_GROUP, METRICS_VERSION};
use objects::selector::Selector;
use objects::status::{GroupResource, StatusError};
use objects::{keys, metadata, object};
use serde_json::{Value, json};

use super::exec::usage;
use super::resources::RequestInfo;
use crate::edge::context::ApiContext;
use crate::edge::transport::request_info::ResourcePath;
use crate::edge::transport::response;

/// An agent of release 0.1.0 reports no average. It is measured twice, with this time in between.
const WINDOW: Duration = Duration::from_millis(500);

/// Returns true for the paths of this API.
pub(super) fn serves(path: &ResourcePath) -> bool {
    (&*path.group, &*path.version) == (METRICS_GROUP, METRICS_VERSION)
}

/// Returns the usage of Nodes or Pods.
pub(super) async fn handle(
    context: &ApiContext,
    info: &RequestInfo,
) -> Result<Response, StatusError> {
    let path = &info.path;
    let kind = match (
        &*path.resource,
        &path.namespace,
        &path.name,
        &path.subresource,
    ) {
        ("nodes", None, _, None) => "NodeMetrics",
        ("pods", Some(_), _, None) | ("pods", None, None, None) => "PodMetrics",
        _ => return Err(StatusError::no_such_resource()),
    };
    let group_resource = GroupResource::new(METRICS_GROUP, &path.resource);
    if !matches!(info.verb, "get" | "list") {
        return Err(StatusError::method_not_allowed(&group_resource, info.verb));
    }
    let measured = context.engine.registry().by_plural("", &path.resource);
    let measured = measured.ok_or_else(StatusError::no_such_resource)?;
    let selector = Selector::parse(
        &info.params.label_selector,
        &info.params.field_selector,
        &measured,
    )?;
    let agents = usage::queried_agents(context, info).await?;
    let before = usage::measure(context, agents.clone(), path.namespace.as_deref()).await;
    let lacks_average = |one: &AgentUsage| {
        let mut samples = one.tasks.iter().map(|task| task.usage).chain([one.host]);
        one.problem.is_none() && samples.all(|sample| sample.average.is_none())
    };
    let mut again = None;
    if before.iter().any(lacks_average) {
        tokio::time::sleep(WINDOW).await;
        again = Some(usage::measure(context, agents, path.namespace.as_deref()).await);
    }
    let after = again.as_deref().unwrap_or(&before);
    let view = context.store().view();
    let api_version = format!("{METRICS_GROUP}/{METRICS_VERSION}");
    let items = rates(&before, after, path.resource == "nodes").into_iter().filter_map(|(namespace, name, mut item)| {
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

/// Returns the namespace, name and metrics of each agent, or of each task, that both measurements have.
fn rates<'a>(
    before: &[AgentUsage],
    after: &'a [AgentUsage],
    of_nodes: bool,
) -> Vec<(Option<&'a str>, &'a str, Value)> {
    let before: BTreeMap<&str, &AgentUsage> = before.iter().map(|one| (&*one.agent, one)).collect();
    let mut found = Vec::new();
    for now in after.iter().filter(|one| one.problem.is_none()) {
        let Some(then) = before
            .get(&*now.agent)
            .filter(|then| then.problem.is_none())
        else {
            continue;
        };
        let window_us = (now.at_us - then.at_us).max(1).unsigned_abs();
        let time = Timestamp::from_microsecond(now.at_us)
            .ok()
            .map(metadata::format_time);
        let item = |field: &str, sample: ResourceUsageSample, value| {
            let window_ms = sample
                .average
                .map_or(window_us / 1_000, |average| average.window_ms);
            json!({"timestamp": time, "window": format!("{window_ms}ms"), field: value})
        };
        if of_nodes {
            found.push((
                None,
                &*now.agent,
                item("usage", now.host, rate(then.host, now.host, window_us)),
            ));
            continue;
        }
        let earlier: BTreeMap<_, _> = then
            .tasks
            .iter()
            .map(|task| ((&task.namespace, &task.name), task))
            .collect();
        for task in &now.tasks {
            if let Some(then) = earlier.get(&(&task.namespace, &task.name)) {
                found.push((
                    Some(&*task.namespace),
                    &*task.name,
                    item("containers", task.usage, containers(then, task, window_us)),
                ));
            }
        }
    }
    found
}

/// An agent without cgroups measures only the Pod as a whole, which is then shown under its name.
fn containers(then: &TaskUsage, now: &TaskUsage, window_us: u64) -> Value {
    if now.containers.is_empty() {
        return json!([{"name": now.name, "usage": rate(then.usage, now.usage, window_us)}]);
    }
    let each = now.containers.iter().map(|one| {
        let earlier = then
            .containers
            .iter()
            .find(|other| other.name == one.name)
            .unwrap_or(one);
        json!({"name": one.name, "usage": rate(earlier.usage, one.usage, window_us)})
    });
    each.collect()
}

fn rate(then: ResourceUsageSample, now: ResourceUsageSample, window_us: u64) -> Value {
    let nanocores = now
        .average
        .unwrap_or_else(|| CpuAverage::between(then.cpu_us, now.cpu_us, window_us))
        .nanocores;
    json!({"cpu": format!("{nanocores}n"), "memory": format!("{}Ki", now.memory_bytes >> 10)})
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_is_a_rate_between_two_measurements() {
        let usage = |at_us, cpu_us| AgentUsage {
            agent: "a1".to_owned(),
            at_us,
            host: ResourceUsageSample {
                cpu_us,
                memory_bytes: 2 << 20,
                ..ResourceUsageSample::default()
            },
            ..AgentUsage::default()
        };
        let after = [usage(1_500_000, 350_000)];
        let found = rates(&[usage(1_000_000, 100_000)], &after, true);
        assert_eq!(
            found[0].2["usage"],
            json!({"cpu": "500000000n", "memory": "2048Ki"})
        );
        assert!(rates(&[], &after, true).is_empty());
    }
}
