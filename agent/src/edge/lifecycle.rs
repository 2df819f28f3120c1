//! Manages the containers of Tasks, Pods and Mesos tasks. Each run has one worker (`worker.rs`) from
//! its checkpoint until it ends, unless it is a plain command. The decisions are made in `crate::lifecycle`.

mod jobs;
mod journals;
mod records;
mod worker;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::{ExitCause, RunId, RunSpec};
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use self::journals::PilotJournals;
pub(crate) use self::journals::read_ended_pilot;
use super::event_writer::PodEventWriter;
use super::prepare::RunPreparer;
use super::probe::{self, Prober};
use super::volume::LazyClient;
use crate::lifecycle::state::LifecycleState;
use crate::task::{Event, RunNote};

/// The workers of all runs.
#[derive(Debug)]
pub(crate) struct LifecycleWorkers {
    services: Arc<LifecycleServices>,
    workers: Mutex<BTreeMap<RunId, LifecycleWorkerHandle>>,
}

/// What all workers use.
#[derive(Debug)]
struct LifecycleServices {
    data_dir: Arc<AgentDataDir>,
    preparer: Arc<RunPreparer>,
    prober: Arc<Prober>,
    events: mpsc::Sender<Event>,
    event_writer: PodEventWriter,
    journals: PilotJournals,
}

#[derive(Debug)]
struct LifecycleWorkerHandle {
    /// The latest spec. The worker holds the only receiver.
    wanted: watch::Sender<Option<Box<RunSpec>>>,
    stop: CancellationToken,
}

impl LifecycleWorkers {
    pub(crate) fn new(
        data_dir: Arc<AgentDataDir>,
        preparer: Arc<RunPreparer>,
        prober: Arc<Prober>,
        events: mpsc::Sender<Event>,
        client: LazyClient,
    ) -> Self {
        let services = LifecycleServices {
            data_dir,
            preparer,
            prober,
            journals: PilotJournals::new(events.clone()),
            events,
            event_writer: PodEventWriter::spawn(client),
        };
        Self {
            services: Arc::new(services),
            workers: Mutex::default(),
        }
    }

    /// Registers a run's worker and returns it. The worker yields a cause if the run cannot start.
    pub(crate) fn manage(&self, id: &RunId) -> impl Future<Output = Option<ExitCause>> + use<> {
        let (wanted, updates) = watch::channel(None);
        let stop = CancellationToken::new();
        let worker = worker::run(self.services.clone(), id.clone(), updates, stop.clone());
        let handle = LifecycleWorkerHandle { wanted, stop };
        if let Some(replaced) = self.workers().insert(id.clone(), handle) {
            replaced.stop.cancel();
        }
        Box::pin(worker)
    }

    pub(crate) fn is_managed(&self, id: &RunId) -> bool {
        self.workers()
            .get(id)
            .is_some_and(|handle| !handle.wanted.is_closed())
    }

    /// Makes the run's worker read the records now. Without inotify, it would only poll them.
    pub(crate) fn wake(&self, id: &RunId) {
        if let Some(handle) = self.workers().get(id) {
            handle.wanted.send_modify(|_unchanged| {});
        }
    }

    /// Passes a newer spec to the run's worker, if it has one.
    pub(crate) fn update(&self, id: &RunId, spec: Box<RunSpec>) {
        if let Some(handle) = self.workers().get(id) {
            handle.wanted.send_replace(Some(spec));
        }
    }

    /// Stops the run's worker, if it has one. Afterwards, it writes and reports nothing more.
    pub(crate) async fn stop(&self, id: &RunId) {
        let Some(handle) = self.workers().remove(id) else {
            return;
        };
        handle.stop.cancel();
        handle.wanted.closed().await;
    }

    /// Reports the last rows of a run that has exited, if it is a pilot.
    pub(crate) async fn finish_journal(&self, id: &RunId) {
        let dir = self.services.data_dir.run(id);
        self.services.journals.finish(id, &dir).await;
    }

    /// Stops all workers.
    pub(crate) async fn stop_all(&self) {
        let all: Vec<RunId> = self.workers().keys().cloned().collect();
        for id in &all {
            self.stop(id).await;
        }
    }

    fn workers(&self) -> MutexGuard<'_, BTreeMap<RunId, LifecycleWorkerHandle>> {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the container status of a run from its records. A plain command has none.
///
/// # Errors
/// The records cannot be read.
pub(crate) fn status_notes(dir: &RunDir) -> io::Result<Vec<RunNote>> {
    let dir = &dir.snapshot()?;
    if !dir.has_directives()? && !dir.has_plans()? {
        return Ok(Vec::new());
    }
    let mut stored = records::load_without_plans(dir)?;
    if stored.spec.container_spec.is_none() {
        // The checkpoint is lost. An empty list would erase the reported status.
        return Ok(Vec::new());
    }
    let failure = stored
        .directives
        .failure
        .take()
        .or(stored.probes.fault.take());
    let failure = failure.map(RunNote::Failure);
    let mut state = LifecycleState::new(stored, 0, probe::now());
    records::observe(&mut state, dir)?;
    let status = state.status(dir.exit()?.is_some(), probe::now());
    let status = RunNote::Containers(Arc::new(status));
    Ok(failure.into_iter().chain([status]).collect())
}

#[cfg(test)]
mod tests;
