//! Runs the `health_check` and `check` of a Mesos task.
//!
//! Their state is not saved: the task's status keeps the last results, and after a restart the agent
//! counts failures from 0.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::OnceLock;
use std::time::Duration;

use stoa_manifests::kinds::{MesosCheck, MesosContainer};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::files::segments::MAIN_PROCESS;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::{RunId, StopReason};
use tokio::time::{sleep, timeout};

use super::handler::{ProbeEndpoint, ProbeTarget};
use super::{Prober, with_permit};
use crate::probe::mesos_health::MesosHealth;
use crate::probe::redirect::HttpProbeUrl;
use crate::task::{Event, RunFailure, RunNote};

/// The shortest interval between attempts. Mesos allows 0, which would keep a core busy.
const INTERVAL_MIN_MS: u32 = 50;

/// The result of an attempt and the output of its command, or why it has no result.
type CheckOutcome = Result<(i32, Vec<u8>), String>;

/// The most characters of a failed command's output in the task's message.
const OUTPUT_CHARS_MAX: usize = 512;

/// The checks of one run.
struct MesosChecker<'a> {
    prober: &'a Prober,
    id: &'a RunId,
    dir: RunDir,
    /// The file of the run's network namespace, if it has one.
    namespace: Option<PathBuf>,
    /// The command's start on the monotonic clock, which a step of the wall clock does not move.
    started_ms: OnceLock<i64>,
}

/// Runs a run's checks until it is being stopped. `namespace` is the file of its network namespace.
pub(crate) async fn run(
    prober: &Prober,
    id: &RunId,
    settings: &MesosContainer,
    namespace: Option<PathBuf>,
) {
    let checker = MesosChecker {
        prober,
        id,
        dir: prober.data_dir.run(id),
        namespace,
        started_ms: OnceLock::new(),
    };
    tokio::join!(
        checker.watch_health(settings.health_check.as_ref()),
        checker.watch_result(settings.check.as_ref()),
    );
}

impl MesosChecker<'_> {
    async fn watch_health(&self, check: Option<&MesosCheck>) -> Option<()> {
        let check = check?;
        let mut health = MesosHealth::default();
        loop {
            let (result, age_ms) = self.next_attempt(check).await?;
            let problem = result.map_or_else(Some, |(code, output)| failure(check, code, &output));
            if let Some(verdict) = health.on_result(check, problem.is_none(), age_ms) {
                self.note(RunNote::HealthFailures(verdict.failures)).await;
                if verdict.is_fatal
                    && let Some(problem) = problem
                {
                    let count = verdict.failures;
                    let failure = RunFailure {
                        stop: StopReason::Unhealthy,
                        message: format!("its health check failed {count} times: {problem}"),
                        grace_ms: None,
                    };
                    let event = Event::Failing(self.id.clone(), failure);
                    self.prober.send(event).await;
                }
            }
            sleep(interval(check)).await;
        }
    }

    async fn watch_result(&self, check: Option<&MesosCheck>) -> Option<()> {
        let check = check?;
        let mut reported = None;
        loop {
            let result = self.next_attempt(check).await?.0.ok().map(|(code, _)| code);
            if reported.replace(result) != Some(result) {
                self.note(RunNote::CheckResult(result)).await;
            }
            sleep(interval(check)).await;
        }
    }

    async fn note(&self, note: RunNote) {
        self.prober.send(Event::Note(self.id.clone(), note)).await;
    }

    /// Makes an attempt once the delay is over, and returns its result and the command's age in
    /// milliseconds. Returns `None` once the run is being stopped.
    async fn next_attempt(&self, check: &MesosCheck) -> Option<(CheckOutcome, u64)> {
        loop {
            if matches!(self.dir.kill_record(), Ok(Some(_))) {
                return None;
            }
            let wait_ms = match self.age_ms() {
                Some(age_ms) => u64::from(check.delay_ms).saturating_sub(age_ms),
                None => check.interval_ms.max(INTERVAL_MIN_MS).into(),
            };
            if wait_ms > 0 {
                sleep(Duration::from_millis(wait_ms)).await;
                continue;
            }
            let result = self.attempt(check).await;
            // The result does not count if the command has exited or was frozen meanwhile.
            if let Some(age_ms) = self.age_ms() {
                return Some((result, age_ms));
            }
        }
    }

    /// Returns the time since the command's start, if it is running and not frozen.
    fn age_ms(&self) -> Option<u64> {
        let record = self.dir.process_record(MAIN_PROCESS).ok()??;
        if record.running.is_none() || self.dir.is_paused() {
            return None;
        }
        let age_us = clock::now_us().saturating_sub(record.started_us?).max(0);
        let now_ms = clock::now_ms().cast_signed();
        let started_ms = self.started_ms.get_or_init(|| now_ms - age_us / 1_000);
        Some(now_ms.abs_diff(*started_ms))
    }

    async fn attempt(&self, check: &MesosCheck) -> CheckOutcome {
        let address = if check.ipv6 {
            IpAddr::V6(Ipv6Addr::LOCALHOST)
        } else {
            IpAddr::V4(Ipv4Addr::LOCALHOST)
        };
        let namespace = self.namespace.clone();
        let target = ProbeTarget {
            endpoint: ProbeEndpoint { address, namespace },
            follows_redirects: true,
            ..self.prober.probe_target(None, &self.dir, MAIN_PROCESS)
        };
        let limit_ms = Some(check.timeout_ms).filter(|ms| *ms > 0);
        let limit = Duration::from_millis(limit_ms.unwrap_or(u32::MAX).into());
        let slots = if check.command.is_empty() {
            &self.prober.network_slots
        } else {
            &self.prober.exec_slots
        };
        let limited = async { timeout(limit, Box::pin(perform(&target, check, limit))).await };
        let result = with_permit(slots, limited).await;
        result.unwrap_or_else(|_elapsed| Err(format!("no response within {limit:?}")))
    }
}

/// Returns the exit code, the HTTP status, or 1 or 0 for a TCP connection that succeeds or fails.
async fn perform(target: &ProbeTarget, check: &MesosCheck, limit: Duration) -> CheckOutcome {
    if !check.command.is_empty() {
        let done = target.exec_with_output(&check.command).await;
        let (status, output) = done.map_err(|e| format!("cannot run its command: {e}"))?;
        let killed = || "its command was killed by a signal".to_owned();
        return Ok((status.code().ok_or_else(killed)?, output));
    }
    let Some(path) = check.path.clone() else {
        let connected = target.endpoint.connect(check.port, limit).await;
        return Ok((connected.is_ok().into(), Vec::new()));
    };
    let url = HttpProbeUrl {
        is_secure: check.https,
        address: SocketAddr::new(target.endpoint.address, check.port),
        path,
    };
    Ok((target.http(url, &[], limit).await?.0.into(), Vec::new()))
}

/// Describes a result of [`perform`] that is unhealthy.
fn failure(check: &MesosCheck, code: i32, output: &[u8]) -> Option<String> {
    let output: String = String::from_utf8_lossy(output)
        .trim()
        .chars()
        .take(OUTPUT_CHARS_MAX)
        .collect();
    let colon = if output.is_empty() { "" } else { ": " };
    match (check.command.is_empty(), &check.path) {
        (false, _) => {
            (code != 0).then(|| format!("its command exited with code {code}{colon}{output}"))
        }
        (true, Some(path)) => {
            (!(200..400).contains(&code)).then(|| format!("HTTP {code} for {path}"))
        }
        (true, None) => (code == 0).then(|| format!("cannot connect to port {}", check.port)),
    }
}

fn interval(check: &MesosCheck) -> Duration {
    Duration::from_millis(check.interval_ms.max(INTERVAL_MIN_MS).into())
}
