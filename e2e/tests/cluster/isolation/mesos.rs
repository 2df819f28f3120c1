//! Requests to the Mesos port: every page and call, by B and by a local client without credentials.

use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use stoa_harness::mesos::http::{self, RawHttpConnection, RawHttpRequest};
use stoa_harness::{TestResult, error};
use tokio::task::JoinHandle;

use super::tenant::IsolationTenant;
use super::{A, B, MARKER, MARKER_OF_B, check_no_marker};

/// How long a stream is read. A changes several times meanwhile.
const STREAM_READ_TIME: Duration = Duration::from_secs(2);

/// Calls of the scheduler API that act on a framework or its tasks.
const SCHEDULER_CALLS: [&str; 6] = [
    "SUBSCRIBE",
    "TEARDOWN",
    "KILL",
    "SUPPRESS",
    "RECONCILE",
    "UPDATE_FRAMEWORK",
];

/// A subscribed framework of A.
#[derive(Debug)]
pub(super) struct SubscribedFramework {
    pub(super) id: String,
    reader: JoinHandle<TestResult<usize>>,
}

impl Drop for SubscribedFramework {
    fn drop(&mut self) {
        self.reader.abort();
    }
}

pub(super) fn call(path: &str, body: &Value) -> RawHttpRequest {
    RawHttpRequest::new("POST", path, body.to_string().into())
        .with_header("Content-Type", "application/json")
        .with_header("Accept", "application/json")
}

pub(super) fn with_credentials(
    tenant: &IsolationTenant,
    request: RawHttpRequest,
) -> RawHttpRequest {
    request.with_header("Authorization", &format!("Bearer {}", tenant.token))
}

pub(super) async fn subscribe(
    address: &str,
    a: &IsolationTenant,
) -> TestResult<SubscribedFramework> {
    // The framework ID is derived from the name, and B sends the ID.
    let info = json!({"user": MARKER, "hostname": MARKER, "name": "of-a", "role": a.name, "failover_timeout": 86_400});
    let body = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}});
    let mut socket = RawHttpConnection::open(address).await?;
    socket
        .send(&with_credentials(a, call("/api/v1/scheduler", &body)).to_bytes())
        .await?;
    let first = socket.response_start().await?.expect_status(200)?.text();
    let record = first.split_once('\n').unwrap().1;
    let event: Value = serde_json::Deserializer::from_str(record)
        .into_iter()
        .next()
        .unwrap()?;
    let id = &event["subscribed"]["framework_id"]["value"];
    Ok(SubscribedFramework {
        id: id.as_str().unwrap().to_owned(),
        reader: tokio::spawn(async move { socket.read_to_end().await }),
    })
}

/// Builds calls to a State and a Log, which have the same name for every tenant.
fn storage_calls(state: &[Value], log: &[Value]) -> Vec<RawHttpRequest> {
    let request = |path, one: &Value| call(path, &json!({"store": "x", "call": one}));
    let state = state.iter().map(|one| request("/stoa/state", one));
    state
        .chain(log.iter().map(|one| request("/stoa/log", one)))
        .collect()
}

/// Gives A a Log and two variables, with the marker as a name and as a version.
pub(super) async fn populate_storage(address: &str, a: &IsolationTenant) -> TestResult<()> {
    let store =
        |name| json!({"store": {"name": name, "expected": "", "version": MARKER, "value": ""}});
    for request in storage_calls(&[store("x"), store(MARKER)], &[json!("elect")]) {
        let response = http::round_trip(address, &with_credentials(a, request)).await?;
        response.expect_status(200)?;
    }
    Ok(())
}

/// Builds every request, targeting A's framework, task, role and agent.
fn requests(framework: &str) -> Vec<RawHttpRequest> {
    let mut all = Vec::new();
    let form = format!("frameworkId={framework}&framework_id={framework}&slaveId=a1&slave_id=a1");
    for path in stoa_mesos_master::paths() {
        let paths = [path.to_owned(), format!("{path}?{form}")];
        all.extend(paths.map(|path| RawHttpRequest::new("GET", &path, Vec::new())));
        let post = RawHttpRequest::new("POST", path, form.clone().into());
        all.push(post.with_header("Content-Type", "application/x-www-form-urlencoded"));
    }
    let id = json!({"value": framework});
    let info = json!({"id": id, "user": "root", "name": "taken", "role": B});
    let arguments = json!({
        "framework_id": id, "framework_info": info, "agent_id": {"value": "a1"}, "task_id": {"value": "x"},
        "role": A, "path": "/",
    });
    let body =
        |name: &str| json!({"type": name, "framework_id": id, name.to_lowercase(): arguments});
    for name in stoa_mesos_master::operator_calls() {
        all.push(call("/api/v1", &body(&name)));
        all.push(call("/api/v1", &body(&name)).with_header("Accept", "application/x-protobuf"));
    }
    all.extend(SCHEDULER_CALLS.map(|name| call("/api/v1/scheduler", &body(name))));
    let state = [
        json!("names"),
        json!({"fetch": {"name": "x"}}),
        json!({"store": {"name": "x", "expected": "", "version": "1", "value": ""}}),
        json!({"expunge": {"name": "x", "expected": "1"}}),
    ];
    let log = [
        json!("elect"),
        json!("bounds"),
        json!({"write": {"writer": "", "position": 1, "action": {"truncate": 1}}}),
        json!({"read": {"from": 0, "to": 0}}),
    ];
    all.extend(storage_calls(&state, &log));
    all
}

pub(super) async fn send(address: &str, request: &RawHttpRequest) -> TestResult<String> {
    let mut socket = RawHttpConnection::open(address).await?;
    socket.send(&request.to_bytes()).await?;
    let beginning = socket.response_start().await?;
    let mut response = format!("{}{}", beginning.head, beginning.text());
    if beginning.head.is_chunked() {
        let rest = async {
            while let Ok(Some(chunk)) = socket.read_chunk().await {
                response.push_str(&String::from_utf8_lossy(&chunk));
            }
        };
        _ = tokio::time::timeout(STREAM_READ_TIME, rest).await;
    }
    check_no_marker(
        &(&request.path, String::from_utf8_lossy(&request.body)),
        &response,
    )?;
    Ok(response)
}

pub(super) async fn send_all(
    address: &str,
    b: &IsolationTenant,
    framework: &str,
) -> TestResult<()> {
    let requests = requests(framework).into_iter();
    let requests = requests.flat_map(|request| [with_credentials(b, request.clone()), request]);
    let sent = stream::iter(requests).map(async |request| send(address, &request).await);
    let responses: Vec<String> = sent.buffer_unordered(8).try_collect().await?;
    error::ensure(
        responses.iter().any(|one| one.contains(MARKER_OF_B)),
        || "B saw nothing of its own".to_owned(),
    )
}
