//! Requests to the agent's Mesos API: every page and call, by B and by a local client without
//! credentials, about a Mesos task of A. Each tenant's task also reads the agent's loopback port.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::mesos::http::{RawHttpRequest, round_trip};
use stoa_harness::{TestResult, connect, error, wait};

use super::mesos::{call, send, with_credentials};
use super::tenant::{IsolationTenant, create};
use super::transport::{IsolationClient, IsolationRequest, IsolationTransport};
use super::{MARKER, MARKER_OF_B};

const PAGES: [&str; 6] = [
    "/state",
    "/containers",
    "/monitor/statistics",
    "/metrics/snapshot",
    "/flags",
    "/files/debug",
];

const READING_CALLS: [&str; 7] = [
    "GET_AGENT",
    "GET_CONTAINERS",
    "GET_EXECUTORS",
    "GET_FRAMEWORKS",
    "GET_METRICS",
    "GET_STATE",
    "GET_TASKS",
];

const CALLS_ON_A_TASK: [&str; 9] = [
    "LIST_FILES",
    "READ_FILE",
    "ATTACH_CONTAINER_OUTPUT",
    "WAIT_CONTAINER",
    "WAIT_NESTED_CONTAINER",
    "KILL_CONTAINER",
    "KILL_NESTED_CONTAINER",
    "REMOVE_CONTAINER",
    "REMOVE_NESTED_CONTAINER",
];

/// Prints the six responses of the loopback port that any task may read, and then its argument.
const LOOPBACK_SCRIPT: &str = r#"send() {
  exec 3<>/dev/tcp/${MESOS_AGENT_ENDPOINT/://}
  printf '%s HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: %s\r\n\r\n%s' "$1" ${#2} "$2" >&3
  cat <&3
}
for page in health version state files/debug; do send "GET /$page"; done
for call in GET_STATE GET_CONTAINERS; do send 'POST /api/v1' "{\"type\":\"$call\"}"; done
echo "end of $0"
exec sleep 86400"#;

/// A running Mesos task of a tenant.
#[derive(Debug)]
pub(super) struct MesosTaskOnAgent {
    address: String,
    sandbox: String,
    container: Value,
    output: String,
}

/// Starts a task whose id and output contain the marker, and reads that output as its tenant.
pub(super) async fn launch(
    admin: &kube::Client,
    tenant: &IsolationTenant,
    marker: &str,
) -> TestResult<MesosTaskOnAgent> {
    let info = json!({"name": marker, "task_id": {"value": marker}, "agent_id": {"value": "a1"}});
    let task = json!({"metadata": {"name": "m"}, "spec": {
        "framework": "x", "command": ["bash", "-c", LOOPBACK_SCRIPT, marker],
        "resources": {"cpus": "0.1", "mem": "32Mi"}, "mesos": {"task": info},
    }});
    let tasks = format!("/apis/stoa.dev/v1/namespaces/{}/tasks", tenant.name);
    create(admin, &tasks, &task).await?;
    let agent = connect::get_json(admin, "/apis/stoa.dev/v1/agents/a1").await?;
    let address = agent["status"]["address"].as_str().unwrap();
    wait::until("the Mesos task", Duration::from_secs(60), async || {
        let read = async |path: &str| {
            round_trip(address, &with_credentials(tenant, get(path)))
                .await?
                .expect_status(200)
        };
        let state: Value = serde_json::from_slice(&read("/state").await?.body)?;
        let executor = &state["frameworks"][0]["executors"][0];
        error::ensure(executor["tasks"][0]["state"] == "TASK_RUNNING", || {
            state.to_string()
        })?;
        let sandbox = executor["directory"].as_str().unwrap().to_owned();
        let output = read(&format!("/files/read?offset=0&path={sandbox}/stdout"))
            .await?
            .text();
        let is_complete = output.contains(&format!("end of {marker}"));
        error::ensure(is_complete, || output.clone())?;
        Ok(MesosTaskOnAgent {
            address: address.to_owned(),
            sandbox,
            container: json!({"value": executor["container"]}),
            output,
        })
    })
    .await
}

fn get(path: &str) -> RawHttpRequest {
    RawHttpRequest::new("GET", path, Vec::new())
}

fn agent_call(name: &str, arguments: &Value) -> RawHttpRequest {
    call(
        "/api/v1",
        &json!({"type": name, name.to_lowercase(): arguments}),
    )
}

/// Builds the requests that name A's sandbox or container.
fn foreign_requests(of_a: &MesosTaskOnAgent, of_b: &MesosTaskOnAgent) -> Vec<RawHttpRequest> {
    let mut all = Vec::new();
    let run = of_a.sandbox.rsplit('/').next().unwrap();
    for sandbox in [of_a.sandbox.clone(), format!("{}/../{run}", of_b.sandbox)] {
        let path = format!("{sandbox}/stdout");
        all.push(get(&format!("/files/browse?path={sandbox}")));
        all.extend(
            ["read", "download"].map(|page| get(&format!("/files/{page}?offset=0&path={path}"))),
        );
        let arguments = json!({"path": path, "offset": 0, "container_id": of_a.container});
        all.extend(CALLS_ON_A_TASK.map(|name| agent_call(name, &arguments)));
    }
    let nested = json!({"value": "n", "parent": of_a.container});
    let launch = json!({"container_id": nested, "command": {"value": "cat stdout"}});
    all.push(agent_call("LAUNCH_NESTED_CONTAINER_SESSION", &launch));
    let input = json!({"type": "CONTAINER_ID", "container_id": of_a.container});
    let record = stoa_mesos_types::wire::record(&agent_call("ATTACH_CONTAINER_INPUT", &input).body);
    let input = RawHttpRequest::new("POST", "/api/v1", record)
        .with_header("Content-Type", "application/recordio");
    all.push(input.with_header("Message-Content-Type", "application/json"));
    all
}

pub(super) async fn send_all(
    admin: &kube::Client,
    b: &IsolationTenant,
    of_a: &MesosTaskOnAgent,
) -> TestResult<()> {
    let of_b = launch(admin, b, MARKER_OF_B).await?;
    // Both frameworks have the same id, so only the namespace separates them.
    let seen = &of_b.output;
    let is_served = seen.matches(" 200 OK").count() == 6;
    let has_foreign = seen.contains(MARKER) || seen.contains(&of_a.sandbox);
    error::ensure(is_served && !has_foreign, || {
        format!("B's task read: {seen}")
    })?;
    let by_both = |request: RawHttpRequest| [with_credentials(b, request.clone()), request];
    let calls = READING_CALLS.map(|name| agent_call(name, &json!({})));
    for request in PAGES.map(get).into_iter().chain(calls).flat_map(by_both) {
        let response = send(&of_a.address, &request).await?;
        let is_clean = response.contains("200") && !response.contains(&of_a.sandbox);
        error::ensure(is_clean, || format!("{}: {response}", request.path))?;
    }
    for request in foreign_requests(of_a, &of_b).into_iter().flat_map(by_both) {
        let response = round_trip(&of_a.address, &request).await?;
        let is_refused = matches!(response.head.status, 403 | 404);
        error::ensure(is_refused && !response.text().contains(MARKER), || {
            format!("{request:?}: {} {}", response.head, response.text())
        })?;
    }
    Ok(())
}

/// A loaded image replaces a name for all namespaces, so a tenant may neither load, list nor remove one.
pub(super) async fn check_images(b: &IsolationClient) -> TestResult<()> {
    for (method, transport, verb) in [
        ("GET", IsolationTransport::WebSocket, "create"),
        ("GET", IsolationTransport::Http2, "get"),
        ("DELETE", IsolationTransport::Http2, "delete"),
    ] {
        let mut request =
            IsolationRequest::get("/apis/stoa.dev/v1/agents/a1/images?name=app".to_owned());
        (request.method, request.transport) = (method, transport);
        let (code, response) = b.send(&request).await?;
        error::ensure(
            code == 403 && response.contains(&format!("cannot {verb} ")),
            || format!("{request:?}: {code} {response}"),
        )?;
    }
    Ok(())
}
