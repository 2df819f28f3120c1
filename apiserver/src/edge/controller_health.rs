//! Watches whether the leader's controllers run. It reports those that do not in `/readyz`, the
//! metrics and the log, and at last to the store, which then transfers the leadership.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use stoa_log_throttle::LogThrottle;
use stoa_store::{ControllerState, ReplicatedStore};
use tokio::time::Instant;

use crate::controller_progress::{ControllerProgress, ControllerStall};

const INTERVAL: Duration = Duration::from_secs(1);

/// The health of this server's controllers. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ControllerHealth {
    /// `None` unless this server leads.
    term: Arc<Mutex<Option<MonitoredTerm>>>,
}

#[derive(Debug)]
struct MonitoredTerm {
    epoch: u64,
    progress: ControllerProgress,
}

/// Receives the progress of one set of controllers, in one term of leadership.
#[derive(Clone, Debug)]
pub struct ControllerMonitor {
    health: ControllerHealth,
    epoch: Option<u64>,
    name: &'static str,
}

impl ControllerMonitor {
    /// Records a step with a complete cache. There must be one every 5 s.
    pub fn record_step(&self) {
        self.update(|progress| progress.record_step(self.name, now()));
    }

    /// Records that the controllers have failed, and will be started again.
    pub fn record_failure(&self, error: String) {
        self.update(|progress| progress.record_failure(self.name, error, now()));
    }

    /// Ends the monitoring of work that is done only once.
    pub(crate) fn finish(self) {
        self.update(|progress| progress.remove(self.name));
    }

    fn update(&self, change: impl FnOnce(&mut ControllerProgress)) {
        let mut term = self.health.lock();
        if let Some(term) = term.as_mut().filter(|it| Some(it.epoch) == self.epoch) {
            change(&mut term.progress);
        }
    }
}

impl ControllerHealth {
    /// Starts a term, whose first work has this name.
    pub(crate) fn start_term(&self, epoch: u64, name: &'static str) -> ControllerMonitor {
        let mut progress = ControllerProgress::new(now());
        progress.add(name);
        *self.lock() = Some(MonitoredTerm { epoch, progress });
        self.monitor(name)
    }

    pub(crate) fn end_term(&self) {
        *self.lock() = None;
    }

    pub(crate) fn monitor(&self, name: &'static str) -> ControllerMonitor {
        let monitor = ControllerMonitor {
            health: self.clone(),
            epoch: self.lock().as_ref().map(|term| term.epoch),
            name,
        };
        monitor.update(|progress| progress.add(name));
        monitor
    }

    /// Whether this server leads, and all its controllers run.
    pub(crate) fn are_running(&self) -> bool {
        self.check() == Some(Ok(()))
    }

    /// Returns the failure of the readiness check. A new leader gets a quarter of `timeout` to start.
    pub(crate) fn failure(&self, timeout: Duration) -> Option<String> {
        let ControllerStall { reason, lasted } = self.check()?.err()?;
        let seconds = lasted.as_secs();
        (lasted >= timeout / 4)
            .then(|| format!("the leader's controllers have not run for {seconds} s: {reason}"))
    }

    /// Runs forever. Controllers that have not run for `timeout` have failed.
    pub(crate) async fn run(self, store: ReplicatedStore, timeout: Duration) {
        let mut throttle = LogThrottle::new();
        loop {
            tokio::time::sleep(INTERVAL).await;
            store.report_controllers(match self.check() {
                None => ControllerState::Standby,
                Some(Ok(())) => ControllerState::Running,
                Some(Err(stall)) if stall.lasted < timeout => ControllerState::Starting,
                Some(Err(_)) => ControllerState::Failed,
            });
            match self.failure(timeout) {
                Some(failure) if throttle.observe((), now()).is_some() => {
                    tracing::error!("{failure}");
                }
                None if throttle.clear(now()).is_some() && self.are_running() => {
                    tracing::info!("the controllers run again");
                }
                Some(_) | None => {}
            }
        }
    }

    /// Returns `None` unless this server leads.
    fn check(&self) -> Option<Result<(), ControllerStall>> {
        let stall = self.lock().as_mut()?.progress.check(now());
        Some(stall.map_or(Ok(()), Err))
    }

    fn lock(&self) -> MutexGuard<'_, Option<MonitoredTerm>> {
        self.term.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn now() -> std::time::Instant {
    Instant::now().into_std()
}
