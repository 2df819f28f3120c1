//! Runs the commands as one job of HyperQueue.

use std::fs::File;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use stoa_harness::{TestError, TestResult, process, wait};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Command;

use super::work::{RunCost, Work};

const DRIVER: &str = include_str!("hyperqueue_job.py");

/// The worker connects to the host's name, which need not resolve in the benchmark's network.
const AS_LOCALHOST: &str = r#"hostname localhost && exec "$@""#;

/// Timeout for the start and for the exit.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The time ends with the last command's line in the journal, because the client polls only once a second.
pub(super) async fn run(work: &Work, python: &Path) -> TestResult<RunCost> {
    let scripts: Vec<_> = (0..work.tasks)
        .map(|n| work.script(&n.to_string()))
        .collect();
    let commands = work.write("commands", &scripts.join("\n"))?;
    let log = work.directory().join("hyperqueue.log");
    let failure = || {
        TestError::new(format!(
            "its driver has failed:\n{}",
            process::tail(&log, 10)
        ))
    };
    let mut driver = Command::new("unshare")
        .args(["--uts", "sh", "-c", AS_LOCALHOST, "sh"])
        .arg(python)
        .args(["-c", DRIVER, &work.slots.to_string()])
        .arg(commands)
        .current_dir(work.directory())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(File::create(&log)?)
        .kill_on_drop(true)
        .spawn()?;
    let mut input = driver.stdin.take().ok_or_else(failure)?;
    let mut output = BufReader::new(driver.stdout.take().ok_or_else(failure)?).lines();
    let ready = wait::timeout("HyperQueue's start", TIMEOUT, output.next_line());
    ready.await??.ok_or_else(failure)?;

    let job = async {
        input.write_all(b"\n").await?;
        tokio::select! {
            ended = work.wait_for_journal() => ended,
            // The status is checked below.
            _ = driver.wait() => Ok(()),
        }
    };
    let cost = work.measure(job).await?;
    let status = wait::timeout("HyperQueue's exit", TIMEOUT, driver.wait()).await??;
    status.success().then_some(cost).ok_or_else(failure)
}
