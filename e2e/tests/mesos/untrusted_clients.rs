//! Clients that send garbage or never read are rejected quickly and do not affect others.

use std::time::Duration;

use serde_json::{Value, json};
use stoa_harness::mesos::client::MesosEndpoint;
use stoa_harness::mesos::http::{RawHttpConnection, RawHttpRequest};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::{TestError, TestResult, connect, error, host, process, wait};
use stoa_mesos_types::wire::MesosWireFormat;

use crate::lifecycle::start_small_cluster;

/// Allowed memory growth of the server. Allocators release memory late.
const GROWTH_MAX_KIB: u64 = 96 * 1_024;

/// Timeout for the memory to be released.
const MEMORY_RELEASE_TIMEOUT: Duration = Duration::from_secs(90);

/// Repetitions of each kind of garbage.
const REPETITIONS: usize = 200;

/// Above the server's body size limit.
const OVERSIZED_BYTES: usize = 40 << 20;

pub(crate) fn do_not_affect_other_clients() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let info = scheduler::framework_info("bystander", 600.0);
        let mut bystander = TestScheduler::start(&address, MesosWireFormat::Protobuf, info).await?;
        let offer = bystander.next_offer().await?;
        let task = scheduler::command_task("stays", &offer, "sleep 600");
        bystander.launch(&offer, &[task]).await?;
        bystander.wait_for_state("stays", "TASK_RUNNING").await?;

        let pid = cluster.pid("s1")?;
        // The first round brings the server to its steady-state memory use.
        send_garbage(&address).await?;
        let before = process::memory_kib(pid, "RssAnon")?;
        send_garbage(&address).await?;
        check_oversized_body(&address).await?;
        check_pipelining(&address).await?;
        check_slow_reader(&address).await?;
        wait::until(
            "the server has given its memory back",
            MEMORY_RELEASE_TIMEOUT,
            async || {
                let now = process::memory_kib(pid, "RssAnon")?;
                error::ensure(now < before + GROWTH_MAX_KIB, || {
                    format!("the server grew from {before} to {now} KiB")
                })
            },
        )
        .await?;

        // The other framework's stream was never interrupted.
        bystander
            .call("KILL", json!({"task_id": {"value": "stays"}}))
            .await?;
        bystander.wait_for_state("stays", "TASK_KILLED").await?;
        connect::get_text(&cluster.client("s1").await?, "/readyz").await?;
        cluster.finish();
        Ok(())
    });
}

/// A task is not trusted as a local client, although it runs as the same user as the framework,
/// which needs no credentials.
pub(crate) fn task_is_not_trusted_as_a_local_client() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let info = scheduler::framework_info("local", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        let offer = framework.next_offer().await?;
        let script = format!(
            r#"bash -c 'exec 3<>/dev/tcp/{}; printf "GET /tasks HTTP/1.0\r\n\r\n" >&3; cat <&3' >response
            grep -q ' 401 ' response && grep -q 'comes from a task' response"#,
            address.replace(':', "/")
        );
        let task = scheduler::command_task("client", &offer, &script);
        framework.launch(&offer, &[task]).await?;
        framework.wait_for_state("client", "TASK_FINISHED").await?;
        cluster.finish();
        Ok(())
    });
}

/// Returns bodies that are not valid calls in either encoding.
fn invalid_bodies() -> Vec<Vec<u8>> {
    let good =
        json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {"user": "u", "name": "n"}}});
    let json = good.to_string().into_bytes();
    let record = [format!("{}\n", json.len()).as_bytes(), &json].concat();
    let deep = [b"[".repeat(100_000), b"]".repeat(100_000)].concat();
    // Field 3, with a length of 2^56 that exceeds the body.
    let long = vec![0x1a, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x7f, 1];
    let cut = json[..json.len() / 2].to_vec();
    let text = b"\xff\xfe\x00\x00".to_vec();
    vec![
        Vec::new(),
        record,
        deep,
        long,
        cut,
        text,
        b"null".to_vec(),
        b"\x1b".repeat(50_000),
    ]
}

async fn send_garbage(address: &str) -> TestResult<()> {
    for format in [MesosWireFormat::Json, MesosWireFormat::Protobuf] {
        let request = RawHttpRequest::new("POST", "/api/v1/scheduler", Vec::new())
            .with_header("Content-Type", format.media_type())
            .with_header("Accept", format.media_type());
        for body in invalid_bodies() {
            let request = RawHttpRequest {
                body,
                ..request.clone()
            };
            let mut socket = RawHttpConnection::open(address).await?;
            for _ in 0..REPETITIONS {
                socket.round_trip(&request).await?.expect_status(400)?;
            }
        }
    }
    // An incomplete request may stay open and must not affect other clients.
    let half = b"POST /api/v1/scheduler HTTP/1.1\r\nHost: stoa\r\nContent-Length: 100\r\n\r\n{";
    for _ in 0..REPETITIONS {
        RawHttpConnection::open(address).await?.send(half).await?;
    }
    Ok(())
}

/// An oversized body is rejected no later than when it reaches the limit.
async fn check_oversized_body(address: &str) -> TestResult<()> {
    let body = vec![b' '; OVERSIZED_BYTES];
    let request = RawHttpRequest::new("POST", "/api/v1/scheduler", body)
        .with_header("Content-Type", "application/json");
    let mut socket = RawHttpConnection::open(address).await?;
    // The server may respond and close before the whole body is sent.
    let sent = socket.send(&request.to_bytes()).await;
    match socket.response().await {
        Ok(response) => response.expect_status(413).map(drop),
        Err(_) if sent.is_err() => Ok(()),
        Err(fault) => Err(fault),
    }
}

/// Two pipelined requests are both served, but a request inside another's body is not.
async fn check_pipelining(address: &str) -> TestResult<()> {
    let wrong = RawHttpRequest::new("POST", "/api/v1/scheduler", b"{}".to_vec());
    let wrong = wrong.with_header("Content-Type", "application/json");
    let version = RawHttpRequest::new("GET", "/version", Vec::new());
    let mut socket = RawHttpConnection::open(address).await?;
    let both = [wrong.to_bytes(), version.to_bytes()].concat();
    socket.send(&both).await?;
    socket.response().await?.expect_status(400)?;
    socket.response().await?.expect_status(200)?;
    let within = RawHttpRequest {
        body: both,
        ..wrong
    };
    socket.round_trip(&within).await?.expect_status(400)?;
    // The inner requests get no response: the next response belongs to the next request.
    socket
        .round_trip(&version)
        .await?
        .expect_status(200)
        .map(drop)
}

/// A framework that triggers many events and never reads them is disconnected.
async fn check_slow_reader(address: &str) -> TestResult<()> {
    let endpoint = MesosEndpoint::scheduler(address, MesosWireFormat::Json);
    let info = json!({"user": "root", "name": "deaf", "failover_timeout": 600});
    let call = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}});
    let mut socket = RawHttpConnection::open(address).await?;
    socket
        .send(&endpoint.request(&call, None).to_bytes())
        .await?;
    let head = socket.read_head().await?;
    let stream = head
        .header("Mesos-Stream-Id")
        .unwrap_or_default()
        .to_owned();
    let first = socket.read_chunk().await?.unwrap_or_default();
    let at = first.iter().position(|byte| *byte == b'\n').unwrap_or(0);
    let subscribed: Value = serde_json::from_slice(&first[at..])?;
    // Few tasks with long IDs: the server looks up each task, and a call must end before the next
    // poll even on a busy host.
    let tasks: Vec<_> = (0..20)
        .map(|n| json!({"task_id": {"value": format!("unknown-{n:050000}")}}))
        .collect();
    let request = json!({
        "type": "RECONCILE",
        "framework_id": subscribed["subscribed"]["framework_id"],
        "reconcile": {"tasks": tasks},
    });
    let request = endpoint.request(&request, Some(&stream));
    // Each call produces a megabyte of events, so the calls soon overflow the socket buffers.
    wait::until(
        "the server to cut it",
        Duration::from_secs(90),
        async || {
            let response = RawHttpConnection::open(address)
                .await?
                .round_trip(&request)
                .await?;
            match response.head.status {
                403 => Ok(()),
                status => Err(TestError::new(format!("{status}: it counts as subscribed"))),
            }
        },
    )
    .await
}
