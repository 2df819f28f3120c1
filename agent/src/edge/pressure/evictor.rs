//! Freezes and evicts runs, and enforces the limits that the kernel cannot.

use std::io;
use std::sync::Arc;

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::process::freezer;
use stoa_runtime::edge::process::kill::{force_kill, note_forced_kill};
use stoa_runtime::{RunId, StopReason};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};
use tracing::{debug, info, warn};

use super::CHECK_INTERVAL;
use super::usage::RunUsageMeter;
use crate::edge::event_writer::PodEventWriter;
use crate::lifecycle::events::PodEvent;
use crate::pressure::PressureAction;
use crate::task::{Event, RunFailure, RunNote};

/// Acts on runs, and reports that to the task manager.
#[derive(Debug)]
pub(crate) struct RunEvictor {
    pub(crate) data_dir: Arc<AgentDataDir>,
    pub(crate) events: mpsc::Sender<Event>,
    pub(crate) event_writer: PodEventWriter,
}

impl RunEvictor {
    /// Stops the runs whose files exceed their limit. Measuring takes at most a tenth of the time.
    pub(super) async fn enforce_disk_limits(&self) {
        let mut meter = RunUsageMeter::default();
        loop {
            let began = Instant::now();
            for (id, failure) in self
                .measure(&mut meter, RunUsageMeter::over_disk_limit)
                .await
            {
                info!(run = %id, "{}", failure.message);
                self.send(Event::Failing(id, failure)).await;
            }
            sleep(CHECK_INTERVAL.max(began.elapsed() * 9)).await;
        }
    }

    /// Runs a measurement on a blocking thread. If it fails, the result is empty.
    pub(super) async fn measure<T: Default + Send + 'static>(
        &self,
        meter: &mut RunUsageMeter,
        measure: impl FnOnce(&mut RunUsageMeter, &AgentDataDir) -> io::Result<T> + Send + 'static,
    ) -> T {
        let mut taken = std::mem::take(meter);
        let dir = Arc::clone(&self.data_dir);
        let measured = spawn_blocking(move || (measure(&mut taken, &dir), taken)).await;
        let result = measured
            .map_err(io::Error::other)
            .and_then(|(result, used)| {
                *meter = used;
                result
            });
        result
            .inspect_err(|error| warn!(%error, "cannot measure the resource usage of tasks"))
            .unwrap_or_default()
    }

    pub(super) async fn perform(&self, action: PressureAction) {
        match action {
            PressureAction::Freeze(id, reason) => match self.set_paused(&id, true).await {
                Ok(()) => {
                    info!(run = %id, "{reason}");
                    self.record(&id, "Paused", &reason);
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
            PressureAction::Evict(id, message) => self.evict(id, message, None).await,
            PressureAction::EvictNow(id, message) => self.evict_now(id, message).await,
        }
    }

    async fn evict(&self, id: RunId, message: String, grace_ms: Option<u64>) {
        warn!(run = %id, "evicting the run: {message}");
        self.record(&id, "Evicted", &message);
        let failure = RunFailure {
            stop: StopReason::Evicted,
            message,
            grace_ms,
        };
        self.send(Event::Failing(id, failure)).await;
    }

    pub(super) async fn evict_now(&self, id: RunId, message: String) {
        self.evict(id.clone(), message, Some(0)).await;
        // The task manager may be busy, and until it kills, a run keeps what it has.
        let data_dir = Arc::clone(&self.data_dir);
        let kill = move || {
            note_forced_kill(&data_dir, &id, StopReason::Evicted);
            let dir = data_dir.run(&id);
            dir.started()?
                .map_or(Ok(()), |started| force_kill(&dir, &started))
        };
        let _is_repeated = spawn_blocking(kill).await;
    }

    pub(super) fn record(&self, id: &RunId, reason: &'static str, message: &str) {
        if let Ok(Some(spec)) = self.data_dir.run(id).spec() {
            self.event_writer
                .enqueue(PodEvent::warning(None, reason, message), &spec);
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

    pub(super) async fn send(&self, event: Event) {
        // The send only fails while the agent is shutting down.
        let _stopping = self.events.send(event).await;
    }
}
