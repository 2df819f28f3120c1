//! Kills a server or an agent in each step of its migration.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use stoa_harness::{TestResult, error, host};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{ChildStderr, Command};
use tokio::time::timeout;

/// A program that starts no step in this time has none left.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The time from the start of a step to its first kill. It doubles until the step gets through.
const FIRST_DELAY: Duration = Duration::from_millis(2);

#[derive(Deserialize)]
struct Plan {
    replicas: [Replica; 1],
    service_cidr: Option<String>,
}

#[derive(Deserialize)]
struct Replica {
    api: u16,
    peer: u16,
}

/// Migrates the server and the agent of an unpacked `stoa up`, with kills.
pub(super) async fn kill_in_each_step(root: &Path) -> TestResult<()> {
    let plan: Plan = serde_json::from_slice(&std::fs::read(root.join("cluster.json"))?)?;
    let [Replica { api, peer }] = plan.replicas;
    let mut server = vec![
        "server".to_owned(),
        "--name=s1".to_owned(),
        "--data-dir=s1".to_owned(),
        "--pki-dir=pki".to_owned(),
        format!("--listen=127.0.0.1:{api}"),
        format!("--peer-listen=127.0.0.1:{peer}"),
    ];
    server.extend(
        plan.service_cidr
            .map(|cidr| format!("--service-cidr={cidr}")),
    );
    let agent = vec![
        "agent".to_owned(),
        "--name=a1".to_owned(),
        "--data-dir=a1".to_owned(),
        "--listen=127.0.0.1:0".to_owned(),
        format!("--server=https://127.0.0.1:{api}"),
    ];

    for args in [server, agent] {
        let steps = kill_until_migrated(root, &args).await?;
        println!("{}: killed in the steps {steps:?}", args[0]);
        error::ensure(!steps.is_empty(), || format!("{args:?} has run no step"))?;
    }
    Ok(())
}

/// Returns the steps that had been reported last at a kill.
async fn kill_until_migrated(root: &Path, args: &[String]) -> TestResult<BTreeSet<u32>> {
    let mut killed_in = BTreeSet::new();
    let mut delay = FIRST_DELAY;
    loop {
        let mut child = Command::new(host::stoa_binary()?)
            .args(args)
            .current_dir(root)
            .env("NO_COLOR", "1")
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let mut log = BufReader::new(child.stderr.take().unwrap()).lines();
        let Ok(resumed) = timeout(START_TIMEOUT, next_step(&mut log)).await else {
            child.kill().await?;
            return Ok(killed_in);
        };
        let mut step = resumed?;
        if killed_in.contains(&step)
            && let Ok(next) = timeout(delay, next_step(&mut log)).await
        {
            step = next?;
        }
        child.kill().await?;
        delay = if killed_in.insert(step) {
            FIRST_DELAY
        } else {
            delay * 2
        };
    }
}

async fn next_step(log: &mut Lines<BufReader<ChildStderr>>) -> TestResult<u32> {
    let mut last = String::new();
    while let Some(line) = log.next_line().await? {
        if line.contains("migration started")
            && let Some(number) = line.split(' ').find_map(|word| word.strip_prefix("step="))
        {
            return Ok(number.parse().unwrap());
        }
        last = line;
    }
    Err(stoa_harness::TestError::new(format!(
        "it has exited: {last}"
    )))
}
