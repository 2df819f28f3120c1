//! Clients that send garbage or never read are rejected quickly and do not affect others.

use std::time::Duration;

use ::mesos::wire::MesosWireFormat;
use harness::mesos::client::MesosEndpoint;
use harness::mesos::http::{RawHttpConnection, RawHttpRequest};
use harness::mesos::scheduler::{self, TestScheduler};
use harness::{TestError, TestResult, connect, error, host, process, wait};
use serde_json::{Value, json};

use crate::lifecycle::small;

/// Allowed memory growth of the server. Allocators release memory late.
const GROWTH_MAX_KIB: u64 = 96 * 1_024;

/// Timeout for the memory to be released.
const MEMORY_MAX: Duration = Duration::from_secs(90);

/// Repetitions of each kind of garbage.
const TIMES: usize = 200;

/// Above the server's body size limit.
const OVERSIZED: usize = 40 << 20;

pub(crate) fn harm_nobody() {
    host::run_test(async || {
        let (cluster, address) = small().await?;
        let info = scheduler::framework("bystander", 600.0);
        let mut bystander = TestScheduler::start(&address, MesosWireFormat::Protobuf, info).await?;
        let offer = bystander.offer().await?;
        let task = scheduler::command("stays", &offer, "sleep 600");
        bystander.launch(&offer, &[task]).await?;
        bystander.until("stays", "TASK_RUNNING").await?;

        let pid = cluster.pid("s1")?;
        // The first round brings the server to its steady-state memory use.
        nonsense(&address).await?;
        let before = process::memory_kib(pid, "VmRSS")?;
        nonsense(&address).await?;
        oversized(&address).await?;
        interleaved(&address).await?;
        never_reads(&address).await?;
        wait::until(
            "the server has given its memory back",
            MEMORY_MAX,
            async || {
                let now = process::memory_kib(pid, "VmRSS")?;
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
        bystander.until("stays", "TASK_KILLED").await?;
        connect::get_text(&cluster.client("s1").await?, "/readyz").await?;
        cluster.finish();
        Ok(())
    });
}

/// A task is not trusted as a local client, although it runs as the same user as the framework,
/// which needs no credentials.
pub(crate) fn a_task_is_no_local_client() {
    host::run_test(async || {
        let (cluster, address) = small().await?;
        let info = scheduler::framework("local", 600.0);
        let mut framework = TestScheduler::start(&address, MesosWireFormat::Json, info).await?;
        let offer = framework.offer().await?;
        let script = format!(
            r#"bash -c 'exec 3<>/dev/tcp/{}; printf "GET /tasks HTTP/1.0\r\n\r\n" >&3; cat <&3' >response
            grep -q ' 401 ' response && grep -q 'comes from a task' response"#,
            address.replace(':', "/")
        );
        let task = scheduler::command("client", &offer, &script);
        framework.launch(&offer, &[task]).await?;
        framework.until("client", "TASK_FINISHED").await?;
        cluster.finish();
        Ok(())
    });
}

/// Returns bodies that are not valid calls in either encoding.
fn bodies() -> Vec<Vec<u8>> {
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

async fn nonsense(address: &str) -> TestResult<()> {
    for format in [MesosWireFormat::Json, MesosWireFormat::Protobuf] {
        let request = RawHttpRequest::new("POST", "/api/v1/scheduler", Vec::new())
            .with("Content-Type", format.media())
            .with("Accept", format.media());
        for body in bodies() {
            let request = RawHttpRequest {
                body,
                ..request.clone()
            };
            let mut socket = RawHttpConnection::open(address).await?;
            for _ in 0..TIMES {
                socket.round_trip(&request).await?.expect(400)?;
            }
        }
    }
    // An incomplete request may stay open and must not affect other clients.
    let half = b"POST /api/v1/scheduler HTTP/1.1\r\nHost: stoa\r\nContent-Length: 100\r\n\r\n{";
    for _ in 0..TIMES {
        RawHttpConnection::open(address).await?.send(half).await?;
    }
    Ok(())
}

/// An oversized body is rejected no later than when it reaches the limit.
async fn oversized(address: &str) -> TestResult<()> {
    let body = vec![b' '; OVERSIZED];
    let request = RawHttpRequest::new("POST", "/api/v1/scheduler", body)
        .with("Content-Type", "application/json");
    let mut socket = RawHttpConnection::open(address).await?;
    // The server may respond and close before the whole body is sent.
    let sent = socket.send(&request.bytes()).await;
    match socket.response().await {
        Ok(response) => response.expect(413).map(drop),
        Err(_) if sent.is_err() => Ok(()),
        Err(fault) => Err(fault),
    }
}

/// Two pipelined requests are both served, but a request inside another's body is not.
async fn interleaved(address: &str) -> TestResult<()> {
    let wrong = RawHttpRequest::new("POST", "/api/v1/scheduler", b"{}".to_vec());
    let wrong = wrong.with("Content-Type", "application/json");
    let version = RawHttpRequest::new("GET", "/version", Vec::new());
    let mut socket = RawHttpConnection::open(address).await?;
    let both = [wrong.bytes(), version.bytes()].concat();
    socket.send(&both).await?;
    socket.response().await?.expect(400)?;
    socket.response().await?.expect(200)?;
    let within = RawHttpRequest {
        body: both,
        ..wrong
    };
    socket.round_trip(&within).await?.expect(400)?;
    // The inner requests get no response: the next response belongs to the next request.
    socket.round_trip(&version).await?.expect(200).map(drop)
}

/// A framework that triggers many events and never reads them is disconnected.
async fn never_reads(address: &str) -> TestResult<()> {
    let endpoint = MesosEndpoint::scheduler(address, MesosWireFormat::Json);
    let info = json!({"user": "root", "name": "deaf", "failover_timeout": 600});
    let call = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}});
    let mut socket = RawHttpConnection::open(address).await?;
    socket.send(&endpoint.request(&call, None).bytes()).await?;
    let head = socket.head().await?;
    let stream = head
        .header("Mesos-Stream-Id")
        .unwrap_or_default()
        .to_owned();
    let first = socket.chunk().await?.unwrap_or_default();
    let at = first.iter().position(|byte| *byte == b'\n').unwrap_or(0);
    let subscribed: Value = serde_json::from_slice(&first[at..])?;
    let tasks: Vec<_> = (0..20_000)
        .map(|n| json!({"task_id": {"value": format!("unknown-{n:0100}")}}))
        .collect();
    let request = json!({
        "type": "RECONCILE",
        "framework_id": subscribed["subscribed"]["framework_id"],
        "reconcile": {"tasks": tasks},
    });
    let request = endpoint.request(&request, Some(&stream));
    // Each call produces 20,000 events, so a few calls overflow the socket buffers.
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
