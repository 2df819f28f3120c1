//! Manages the containers of Pods. Each Pod has one worker (`worker.rs`) from its checkpoint until
//! it ends. The decisions are made in `crate::pod`.

mod event_writer;
mod jobs;
mod records;
mod worker;

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::files::data_dir::AgentDataDir;
use super::files::run::RunDir;
use super::prepare::RunPreparer;
use super::probe::{self, Prober};
use super::volume::LazyClient;
use crate::pod::state::PodState;
use crate::task::{Event, ExitCause, RunId, RunNote, RunSpec};
use event_writer::PodEventWriter;

/// The workers of all Pods.
#[derive(Debug)]
pub(crate) struct PodWorkers {
    services: Arc<PodServices>,
    workers: Mutex<BTreeMap<RunId, PodWorkerHandle>>,
}

/// What all workers use.
#[derive(Debug)]
struct PodServices {
    data_dir: Arc<AgentDataDir>,
    preparer: Arc<RunPreparer>,
    prober: Arc<Prober>,
    events: mpsc::Sender<Event>,
    event_writer: PodEventWriter,
}

#[derive(Debug)]
struct PodWorkerHandle {
    /// The latest spec. The worker holds the only receiver.
    wanted: watch::Sender<Option<Box<RunSpec>>>,
    stop: CancellationToken,
}

impl PodWorkers {
    pub(crate) fn new(
        data_dir: Arc<AgentDataDir>,
        preparer: Arc<RunPreparer>,
        prober: Arc<Prober>,
        events: mpsc::Sender<Event>,
        client: LazyClient,
    ) -> Self {
        let services = PodServices {
            data_dir,
            preparer,
            prober,
            events,
            event_writer: PodEventWriter::spawn(client),
        };
        Self {
            services: Arc::new(services),
            workers: Mutex::default(),
        }
    }

    /// Registers a Pod's worker and returns it. The worker yields a cause if the Pod cannot start.
    pub(crate) fn manage(&self, id: &RunId) -> impl Future<Output = Option<ExitCause>> + use<> {
        let (wanted, updates) = watch::channel(None);
        let stop = CancellationToken::new();
        let worker = worker::run(self.services.clone(), id.clone(), updates, stop.clone());
        let handle = PodWorkerHandle { wanted, stop };
        if let Some(replaced) = self.workers().insert(id.clone(), handle) {
            replaced.stop.cancel();
        }
        Box::pin(worker)
    }

    pub(crate) fn is_managed(&self, id: &RunId) -> bool {
        self.workers().contains_key(id)
    }

    /// Passes a newer spec to the Pod's worker, if it has one.
    pub(crate) fn update(&self, id: &RunId, spec: Box<RunSpec>) {
        if let Some(handle) = self.workers().get(id) {
            handle.wanted.send_replace(Some(spec));
        }
    }

    /// Stops the Pod's worker, if it has one. Afterwards, it writes and reports nothing more.
    pub(crate) async fn stop(&self, id: &RunId) {
        let Some(handle) = self.workers().remove(id) else {
            return;
        };
        handle.stop.cancel();
        handle.wanted.closed().await;
    }

    fn workers(&self) -> MutexGuard<'_, BTreeMap<RunId, PodWorkerHandle>> {
        self.workers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Reads the container status of any run from its records.
///
/// # Errors
/// The records cannot be read.
pub(crate) fn status_notes(dir: &RunDir) -> io::Result<Vec<RunNote>> {
    if !dir.has_pod_directives() {
        return probe::status_notes(dir);
    }
    let mut stored = records::load(dir)?;
    let failure = stored.directives.failure.take().map(RunNote::Failure);
    let mut state = PodState::new(stored, 0, probe::now());
    records::observe(&mut state, dir)?;
    let status = state.status(dir.exit()?.is_some(), probe::now());
    let status = RunNote::Containers(Arc::new(status));
    Ok(failure.into_iter().chain([status]).collect())
}
