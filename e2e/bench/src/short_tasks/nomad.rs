//! Runs the commands as one batch job of Nomad, whose server and client are one process.

use std::time::Duration;

use kube::{Client, Config};
use serde_json::{Value, json};
use stoa_harness::process::{ProcessSpec, TestProcess};
use stoa_harness::{TestResult, error, wait};
use tokio::process::Command;

use super::work::{MEMORY_MIB, RunCost, Work};

/// Nomad's default. The benchmark has a network of its own.
const ADDRESS: &str = "http://127.0.0.1:4646";

/// Nomad counts CPUs in MHz.
const SLOT_MHZ: u32 = 100;

const START_TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) async fn run(work: &Work) -> TestResult<RunCost> {
    let config = work.write("nomad.json", &config(work).to_string())?;
    let mut agent = TestProcess::start(ProcessSpec {
        program: "nomad".into(),
        args: vec!["agent".into(), "-config".into(), config.into()],
        log: work.directory().join("nomad.log"),
    })?;
    let client = Client::try_from(Config::new(http::Uri::from_static(ADDRESS)))?;
    let ready = wait::until("Nomad's node", START_TIMEOUT, async || {
        agent.ensure_alive()?;
        let nodes = call(&client, "GET", "nodes", Vec::new()).await?;
        error::ensure(nodes[0]["Status"] == "ready", || nodes.to_string())
    });
    ready.await?;

    let cost = work.measure(run_job(&client, work)).await;
    agent.kill().await?;
    unmount_allocations(work).await?;
    cost
}

fn config(work: &Work) -> Value {
    let loopback = "127.0.0.1";
    // These would contact the metadata services of clouds, and other programs of this host.
    let fingerprints = "env_aws,env_azure,env_digitalocean,env_gce,consul,vault";
    json!({
        "data_dir": work.directory().join("data"),
        "bind_addr": loopback,
        "advertise": {"http": loopback, "rpc": loopback, "serf": loopback},
        "log_level": "WARN",
        "disable_update_check": true,
        "consul": {"auto_advertise": false, "client_auto_join": false, "server_auto_join": false},
        "server": {"enabled": true, "bootstrap_expect": 1},
        "client": {
            "enabled": true,
            "network_interface": "lo",
            "cpu_total_compute": work.slots * SLOT_MHZ,
            "options": {"driver.allowlist": "raw_exec", "fingerprint.denylist": fingerprints},
        },
        "plugin": [{"raw_exec": [{"config": [{"enabled": true}]}]}],
    })
}

async fn run_job(client: &Client, work: &Work) -> TestResult<()> {
    let task = json!({
        "Name": "command",
        "Driver": "raw_exec",
        "Config": {"command": "/bin/sh", "args": ["-c", work.script("$NOMAD_ALLOC_INDEX")]},
        "Resources": {"CPU": SLOT_MHZ, "MemoryMB": MEMORY_MIB},
    });
    let group = json!({"Name": "all", "Count": work.tasks, "Tasks": [task]});
    let job = json!({"Job": {"ID": "bench", "Type": "batch", "TaskGroups": [group]}});
    call(client, "POST", "jobs", job.to_string().into()).await?;
    loop {
        let summary = call(client, "GET", "job/bench/summary", Vec::new()).await?;
        let counts = &summary["Summary"]["all"];
        error::ensure(counts["Failed"] == 0, || counts.to_string())?;
        if counts["Complete"] == work.tasks {
            return Ok(());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn call(client: &Client, method: &str, path: &str, body: Vec<u8>) -> TestResult<Value> {
    let request = http::Request::builder().method(method);
    let request = request.uri(format!("/v1/{path}")).body(body)?;
    Ok(client.request(request).await?)
}

/// An allocation keeps its mounts until Nomad collects it.
async fn unmount_allocations(work: &Work) -> TestResult<()> {
    let mounts = std::fs::read_to_string("/proc/mounts")?;
    let targets = mounts.lines().filter_map(|line| line.split(' ').nth(1));
    let directory = format!("{}/", work.directory().display());
    let own: Vec<&str> = targets.filter(|it| it.starts_with(&directory)).collect();
    if own.is_empty() {
        return Ok(());
    }
    work.run_to_end(Command::new("umount").args(own)).await
}
