//! Parts of messages, and waits, that several frameworks share.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::mesos::http::{self, RawHttpRequest};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{TestResult, error, wait};

pub(super) fn scalar(name: &str, value: f64) -> Value {
    json!({"name": name, "type": "SCALAR", "scalar": {"value": value}})
}

pub(super) fn port(number: u64) -> Value {
    json!({"name": "ports", "type": "RANGES", "ranges": {"range": [{"begin": number, "end": number}]}})
}

/// Returns the message with these fields added.
pub(super) fn with(mut message: Value, fields: &Value) -> Value {
    let more = fields.as_object().unwrap().clone();
    message.as_object_mut().unwrap().extend(more);
    message
}

pub(super) fn labels(pairs: &[(&str, &str)]) -> Value {
    let all = pairs
        .iter()
        .map(|(key, value)| json!({"key": key, "value": value}));
    json!({"labels": all.collect::<Value>()})
}

pub(super) fn environment(pairs: &[(&str, &str)]) -> Value {
    let all = pairs
        .iter()
        .map(|(name, value)| json!({"name": name, "value": value}));
    json!({"variables": all.collect::<Value>()})
}

pub(super) fn capabilities(types: &[&str]) -> Value {
    types.iter().map(|own| json!({"type": own})).collect()
}

/// Returns an offer operation whose message has one field.
pub(super) fn operation(kind: &str, field: &str, list: &[Value]) -> Value {
    json!({"type": kind, kind.to_lowercase(): {field: list}})
}

pub(super) fn launch_group(executor: &Value, tasks: &[Value]) -> Value {
    json!({"type": "LAUNCH_GROUP", "launch_group": {"executor": executor, "task_group": {"tasks": tasks}}})
}

/// Returns a volume at `container_path` that shows a directory of the executor's sandbox.
pub(super) fn parent_volume(container_path: &str, path: &str) -> Value {
    let source = json!({"type": "SANDBOX_PATH", "sandbox_path": {"type": "PARENT", "path": path}});
    json!({"mode": "RW", "container_path": container_path, "source": source})
}

/// Returns a health check of this kind that runs every second.
pub(super) fn health_check(kind: &str, probe: &Value) -> Value {
    json!({
        "type": kind, kind.to_lowercase(): probe, "delay_seconds": 0, "interval_seconds": 1,
        "timeout_seconds": 20, "consecutive_failures": 3, "grace_period_seconds": 300,
    })
}

pub(super) fn resources(offer: &Value) -> impl Iterator<Item = &Value> {
    offer["resources"].as_array().into_iter().flatten()
}

/// Returns the first port of an offer.
pub(super) fn first_port(offer: &Value) -> Option<u64> {
    resources(offer).find_map(|own| own["ranges"]["range"][0]["begin"].as_u64())
}

/// Returns true if the offer has all of the agent's disk and most of its CPUs, unreserved.
pub(super) fn is_free(offer: &Value) -> bool {
    let has = |name: &str, min: f64| {
        let mut free = resources(offer).filter(|own| {
            own["role"] == "*" || own["role"].is_null() && own["reservations"].is_null()
        });
        free.any(|own| own["name"] == name && own["scalar"]["value"].as_f64() >= Some(min))
    };
    has("cpus", 3.5) && has("mem", 3_072.0) && has("disk", 4_096.0) && first_port(offer).is_some()
}

pub(super) fn ip_address(status: &Value) -> &Value {
    &status["container_status"]["network_infos"][0]["ip_addresses"][0]["ip_address"]
}

/// Acknowledges a task's updates until one is wanted, and returns that one.
pub(super) async fn update_where(
    framework: &mut TestScheduler,
    task: &str,
    wanted: impl Fn(&Value) -> bool,
) -> TestResult<Value> {
    loop {
        let status = framework.next_update(task).await?;
        framework.acknowledge(&status).await?;
        if wanted(&status) {
            return Ok(status);
        }
        error::ensure(!scheduler::is_terminal(&status), || {
            format!("{task} has ended: {status}")
        })?;
    }
}

pub(super) async fn kill(framework: &mut TestScheduler, task: &str) -> TestResult<Value> {
    framework
        .call("KILL", json!({"task_id": {"value": task}}))
        .await?;
    framework.wait_for_state(task, "TASK_KILLED").await
}

/// Waits until a port of the offer's host serves this text, as a load balancer would reach it.
pub(super) async fn expect_page(offer: &Value, port: u64, text: &str) -> TestResult<()> {
    let address = format!("{}:{port}", offer["hostname"].as_str().unwrap());
    wait::until(&address, Duration::from_secs(60), async || {
        let response =
            http::round_trip(&address, &RawHttpRequest::new("GET", "/", Vec::new())).await?;
        error::ensure(response.text().trim() == text, || response.text())
    })
    .await
}
