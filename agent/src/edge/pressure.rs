//! Monitors CPU, memory and disk pressure on the host, and freezes or evicts runs that use more
//! than they requested. `crate::pressure` selects the runs.

mod usage;

use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use runtime::disk_space::{DiskThreshold, shortage};
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::files::disk_space::measure;
use runtime::edge::kernel::clock;
use runtime::edge::process::freezer;
use runtime::{RunId, StopReason};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::{debug, info, warn};

use self::usage::RunUsageMeter;
pub(crate) use self::usage::charged_disk_usage;
use crate::pressure::{PressureAction, PressureManager, PressureReadings, parse_psi_avg10};
use crate::task::{Event, RunFailure, RunNote};

/// Interval between pressure checks. A check takes microseconds when there is no pressure.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The loop that monitors host pressure and reports its actions to the task manager.
#[derive(Debug)]
pub(crate) struct PressureMonitor {
    pub(crate) data_dir: Arc<AgentDataDir>,
    /// Disk space to keep free.
    pub(crate) min_free: DiskThreshold,
    pub(crate) events: mpsc::Sender<Event>,
}

impl PressureMonitor {
    /// Monitors and relieves pressure forever. On kernels without PSI, only disk pressure is
    /// detected.
    pub(crate) async fn run(self) {
        let (mut manager, mut meter) = (PressureManager::default(), RunUsageMeter::default());
        let mut has_disk = true;
        loop {
            sleep(CHECK_INTERVAL).await;
            let readings = self.read_pressure(has_disk);
            has_disk = !readings.disk;
            if !manager.observe(readings, clock::now_ms()) {
                meter = RunUsageMeter::default();
                continue;
            }
            let (data_dir, short) = (Arc::clone(&self.data_dir), manager.pressured_resources());
            let measured = spawn_blocking(move || {
                let runs = meter.measure(&data_dir, &short);
                (meter, runs)
            });
            let runs = match measured.await {
                Ok((used, runs)) => {
                    meter = used;
                    runs
                }
                Err(error) => {
                    warn!(%error, "measuring task resource usage failed");
                    meter = RunUsageMeter::default();
                    continue;
                }
            };
            match runs {
                Ok(runs) => {
                    if let Some(action) = manager.step(&runs, clock::now_ms()) {
                        self.perform(action).await;
                    }
                }
                Err(error) => warn!(%error, "cannot measure the resource usage of tasks"),
            }
        }
    }

    fn read_pressure(&self, had_disk: bool) -> PressureReadings {
        let avg10 = |resource: &str, line: &str| {
            let text = fs::read_to_string(format!("/proc/pressure/{resource}")).unwrap_or_default();
            parse_psi_avg10(&text, line).unwrap_or(0)
        };
        let metrics = measure(self.data_dir.root());
        PressureReadings {
            cpu: avg10("cpu", "some"),
            memory: avg10("memory", "full"),
            disk: metrics
                .is_ok_and(|metrics| shortage(metrics, self.min_free, !had_disk).is_some()),
        }
    }

    async fn perform(&self, action: PressureAction) {
        match action {
            PressureAction::Freeze(id, reason) => match self.set_paused(&id, true).await {
                Ok(()) => {
                    info!(run = %id, "{reason}");
                    self.send(Event::Note(id, RunNote::Paused(Some(reason))))
                        .await;
                }
                // The run cannot be frozen. If the pressure persists, it is evicted sooner than a
                // frozen run would be.
                Err(error) => debug!(run = %id, %error, "cannot pause the run"),
            },
            PressureAction::Thaw(id) => match self.set_paused(&id, false).await {
                Ok(()) => {
                    info!(run = %id, "resumed the run");
                    self.send(Event::Note(id, RunNote::Paused(None))).await;
                }
                Err(error) => warn!(run = %id, %error, "cannot resume the run"),
            },
            PressureAction::Evict(id, message) => {
                warn!(run = %id, "evicting the run: {message}");
                let failure = RunFailure {
                    stop: StopReason::Evicted,
                    message,
                    grace_ms: None,
                };
                self.send(Event::Failing(id, failure)).await;
            }
        }
    }

    async fn set_paused(&self, id: &RunId, pause: bool) -> io::Result<()> {
        let dir = self.data_dir.run(id);
        let changed = spawn_blocking(move || match dir.spec()? {
            Some(spec) if pause => freezer::pause(&dir, &spec),
            Some(_) | None => freezer::resume(&dir),
        });
        changed.await.map_err(io::Error::other).flatten()
    }

    async fn send(&self, event: Event) {
        // The send only fails while the agent is shutting down.
        let _stopping = self.events.send(event).await;
    }
}
