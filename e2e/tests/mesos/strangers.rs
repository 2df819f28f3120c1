//! Clients that send nonsense, or never read: refused at once, without harm to anybody.

use std::time::Duration;

use ::mesos::wire::Format;
use e2e::mesos::client::Endpoint;
use e2e::mesos::http::{Request, Socket};
use e2e::mesos::scheduler::{self, Scheduler};
use e2e::{Fault, Outcome, connect, fault, machine, process, wait};
use serde_json::{Value, json};

use crate::life::small;

/// What a server may keep after all of this: allocators give memory back late.
const GROWTH_MAX_KIB: u64 = 96 * 1_024;

/// And it may take so long until they do.
const MEMORY_MAX: Duration = Duration::from_secs(90);

/// Each kind of nonsense is sent this often.
const TIMES: usize = 200;

/// Above what a server takes as one body.
const OVERSIZED: usize = 40 << 20;

pub(crate) fn harm_nobody() {
    machine::alone(async || {
        let (cluster, address) = small().await?;
        let info = scheduler::framework("bystander", 600.0);
        let mut bystander = Scheduler::start(&address, Format::Protobuf, info).await?;
        let offer = bystander.offer().await?;
        let task = scheduler::command("stays", &offer, "sleep 600");
        bystander.launch(&offer, &[task]).await?;
        bystander.until("stays", "TASK_RUNNING").await?;

        let pid = cluster.pid("s1")?;
        // The first round makes the server as large as it gets for good.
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
                fault::ensure(now < before + GROWTH_MAX_KIB, || {
                    format!("the server grew from {before} to {now} KiB")
                })
            },
        )
        .await?;

        // The bystander's stream was never broken.
        bystander
            .call("KILL", json!({"task_id": {"value": "stays"}}))
            .await?;
        bystander.until("stays", "TASK_KILLED").await?;
        connect::get_text(&cluster.client("s1").await?, "/readyz").await?;
        cluster.finish();
        Ok(())
    });
}

/// The task runs as the same user as the framework, which needs no credentials.
pub(crate) fn a_task_is_no_local_client() {
    machine::alone(async || {
        let (cluster, address) = small().await?;
        let info = scheduler::framework("local", 600.0);
        let mut framework = Scheduler::start(&address, Format::Json, info).await?;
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

/// Bodies that are no calls, each in both encodings.
fn bodies() -> Vec<Vec<u8>> {
    let good =
        json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": {"user": "u", "name": "n"}}});
    let json = good.to_string().into_bytes();
    let record = [format!("{}\n", json.len()).as_bytes(), &json].concat();
    let deep = [b"[".repeat(100_000), b"]".repeat(100_000)].concat();
    // Field 3, with a length of 2^56 that the body does not have.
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

async fn nonsense(address: &str) -> Outcome<()> {
    for format in [Format::Json, Format::Protobuf] {
        let request = Request::new("POST", "/api/v1/scheduler", Vec::new())
            .with("Content-Type", format.media())
            .with("Accept", format.media());
        for body in bodies() {
            let request = Request {
                body,
                ..request.clone()
            };
            let mut socket = Socket::open(address).await?;
            for _ in 0..TIMES {
                socket.ask(&request).await?.expect(400)?;
            }
        }
    }
    // A request that stops half way is left alone, and its connection is nobody's burden.
    let half = b"POST /api/v1/scheduler HTTP/1.1\r\nHost: stoa\r\nContent-Length: 100\r\n\r\n{";
    for _ in 0..TIMES {
        Socket::open(address).await?.send(half).await?;
    }
    Ok(())
}

/// A body above the limit is refused, at the latest when the limit is reached.
async fn oversized(address: &str) -> Outcome<()> {
    let body = vec![b' '; OVERSIZED];
    let request =
        Request::new("POST", "/api/v1/scheduler", body).with("Content-Type", "application/json");
    let mut socket = Socket::open(address).await?;
    // The server may answer and close before all is sent.
    let sent = socket.send(&request.bytes()).await;
    match socket.answer().await {
        Ok(answer) => answer.expect(413).map(drop),
        Err(_) if sent.is_err() => Ok(()),
        Err(fault) => Err(fault),
    }
}

/// Two requests in one write are two requests; one within the other's body is none.
async fn interleaved(address: &str) -> Outcome<()> {
    let wrong = Request::new("POST", "/api/v1/scheduler", b"{}".to_vec());
    let wrong = wrong.with("Content-Type", "application/json");
    let version = Request::new("GET", "/version", Vec::new());
    let mut socket = Socket::open(address).await?;
    let both = [wrong.bytes(), version.bytes()].concat();
    socket.send(&both).await?;
    socket.answer().await?.expect(400)?;
    socket.answer().await?.expect(200)?;
    let within = Request {
        body: both,
        ..wrong
    };
    socket.ask(&within).await?.expect(400)?;
    // Nothing of the inner ones is answered: the next answer is to the next request.
    socket.ask(&version).await?.expect(200).map(drop)
}

/// A framework that asks for much and never reads is cut.
async fn never_reads(address: &str) -> Outcome<()> {
    let endpoint = Endpoint::scheduler(address, Format::Json);
    let info = json!({"user": "root", "name": "deaf", "failover_timeout": 600});
    let call = json!({"type": "SUBSCRIBE", "subscribe": {"framework_info": info}});
    let mut socket = Socket::open(address).await?;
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
    let ask = json!({
        "type": "RECONCILE",
        "framework_id": subscribed["subscribed"]["framework_id"],
        "reconcile": {"tasks": tasks},
    });
    let ask = endpoint.request(&ask, Some(&stream));
    // Each answer is 20,000 events: more than the kernel's buffers hold after a few.
    wait::until(
        "the server to cut it",
        Duration::from_secs(90),
        async || {
            let answer = Socket::open(address).await?.ask(&ask).await?;
            match answer.head.status {
                403 => Ok(()),
                status => Err(Fault::new(format!("{status}: it counts as subscribed"))),
            }
        },
    )
    .await
}
