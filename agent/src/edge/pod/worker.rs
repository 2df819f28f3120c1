//! The worker of one Pod. Whenever a record, the spec or a job's result changes, it compares what
//! the Pod needs with what is on disk, and reports the Pod's status.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::jobs::{PodJobReport, PodJobs};
use super::{PodServices, records};
use crate::edge::files::run::RunDir;
use crate::edge::kernel::clock;
use crate::edge::kernel::inotify::FileWatcher;
use crate::edge::prepare::PodProgress;
use crate::edge::probe::now;
use crate::edge::process::follow;
use crate::pod::events::PodEventLimiter;
use crate::pod::state::{PodRecords, PodState};
use crate::task::{ContainersReport, Event, ExitCause, RunEvent, RunId, RunNote, RunSpec};

/// Delay before retrying after a host error such as EMFILE or a full disk.
const RETRY_DELAY_MS: u64 = 2_000;

type SpecUpdates = watch::Receiver<Option<Box<RunSpec>>>;

struct PodWorker {
    services: Arc<PodServices>,
    id: RunId,
    dir: RunDir,
    changes: FileWatcher,
    state: PodState,
    jobs: PodJobs,
    limiter: PodEventLimiter,
    /// The agent's own records, as they are on disk.
    stored: Arc<PodRecords>,
    /// What the preparation is doing or waiting for.
    message: Option<String>,
    reported: ReportedPod,
}

/// What the worker has last sent to the task manager.
#[derive(Default)]
struct ReportedPod {
    status: Option<Arc<ContainersReport>>,
    progress: Option<RunNote>,
    can_start: bool,
    has_started: bool,
}

/// Manages a Pod until `stop` is cancelled. Returns a cause if the Pod cannot start.
pub(super) async fn run(
    services: Arc<PodServices>,
    id: RunId,
    mut updates: SpecUpdates,
    stop: CancellationToken,
) -> Option<ExitCause> {
    let mut worker = loop {
        match PodWorker::open(&services, &id) {
            Ok(worker) => break Box::new(worker),
            Err(error) => warn!(run = %id, %error, "cannot read the Pod's records; retrying"),
        }
        let delay = Duration::from_millis(RETRY_DELAY_MS);
        stop.run_until_cancelled(sleep(delay)).await?;
    };
    if worker.state.prepared().is_none() {
        worker.jobs.prepare(&worker.state, stop.child_token());
    }
    loop {
        if let Some(wanted) = updates.borrow_and_update().as_deref() {
            worker.state.update_spec(wanted);
        }
        let since = now();
        let retry_ms = worker.reconcile().await.err().map(|error| {
            warn!(run = %id, %error, "cannot manage the Pod; retrying");
            clock::now_ms() + RETRY_DELAY_MS
        });
        let wake_ms = retry_ms.or(worker.state.wake_ms(since));
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            report = worker.jobs.next() => if let Some(cause) = worker.on_report(report) {
                return Some(cause);
            },
            Ok(()) = updates.changed() => {}
            () = worker.changes.wait(), if retry_ms.is_none() => {}
            () = clock::sleep_until(wake_ms) => {}
        }
    }
    // The last records may hold events, for example those of a short-lived container.
    if records::observe(&mut worker.state, &worker.dir).is_ok() {
        worker.record_events();
    }
    None
}

impl PodWorker {
    fn open(services: &Arc<PodServices>, id: &RunId) -> io::Result<Self> {
        let dir = services.data_dir.run(id);
        dir.ensure_process_dir()?;
        let changes = FileWatcher::new();
        changes.add_dir(dir.path())?;
        changes.add_dir(&dir.path().join("members"))?;
        let stored = records::load(&dir)?;
        // The previous agent process may have died between a write and its notification.
        follow::notify_supervisor(&dir)?;
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        Ok(Self {
            state: PodState::new(stored.clone(), hasher.finish(), now()),
            jobs: PodJobs::new(services.clone(), id.clone()),
            services: services.clone(),
            id: id.clone(),
            dir,
            changes,
            limiter: PodEventLimiter::default(),
            stored: Arc::new(stored),
            message: None,
            reported: ReportedPod::default(),
        })
    }

    async fn reconcile(&mut self) -> io::Result<()> {
        // The supervisor records a container's start before the run's. Reading in the opposite
        // order puts both into one status.
        let started = self.dir.started()?;
        self.state.is_stopping |= self.dir.kill_record()?.is_some();
        records::observe(&mut self.state, &self.dir)?;
        let failure = self.state.check_deadline(now());
        self.jobs.reconcile(&mut self.state);
        let stored = self.store().await;
        self.report_status().await;
        if let Some(failure) = failure {
            self.send(Event::Failing(self.id.clone(), failure)).await;
        }
        if !self.reported.can_start && self.state.can_start() && stored.is_ok() {
            self.reported.can_start = true;
            self.send(Event::Run(self.id.clone(), RunEvent::Fetched))
                .await;
        }
        if let Some(started) = started.filter(|_| !self.reported.has_started) {
            self.reported.has_started = true;
            self.send(Event::Run(self.id.clone(), RunEvent::Started(started)))
                .await;
        }
        self.record_events();
        stored
    }

    async fn store(&mut self) -> io::Result<()> {
        let wanted = self.state.records();
        if *wanted == *self.stored {
            return Ok(());
        }
        let (dir, stored, wanted) = (self.dir.clone(), self.stored.clone(), wanted.clone());
        let written =
            spawn_blocking(move || records::store(&dir, &stored, &wanted).map(|()| wanted));
        self.stored = Arc::new(written.await.map_err(io::Error::other)??);
        Ok(())
    }

    async fn report_status(&mut self) {
        let status = self.state.status(false, now());
        if self.reported.status.as_deref() != Some(&status) {
            let status = self.reported.status.insert(Arc::new(status)).clone();
            self.send(Event::Note(self.id.clone(), RunNote::Containers(status)))
                .await;
        }
        // Until a container can start, the task's own reason and message say why.
        let progress = match self.state.first_blocker() {
            Some((blocker, message)) => RunNote::Blocked(*blocker, message.clone()),
            None => RunNote::Message(self.message.clone()),
        };
        if !self.state.can_start() && self.reported.progress.as_ref() != Some(&progress) {
            self.reported.progress = Some(progress.clone());
            self.send(Event::Note(self.id.clone(), progress)).await;
        }
    }

    fn record_events(&mut self) {
        for event in std::mem::take(&mut self.state.events) {
            if let Some(event) = self.limiter.admit(event, self.state.spec(), now()) {
                self.services.event_writer.enqueue(event);
            }
        }
    }

    /// Returns a cause if the Pod cannot start.
    fn on_report(&mut self, report: PodJobReport) -> Option<ExitCause> {
        match report {
            PodJobReport::Progress(_, PodProgress::Event(event)) => self.state.events.push(event),
            PodJobReport::Progress(Some(name), PodProgress::Blocked(blocker, message)) => {
                self.state.set_blocker(&name, Some((blocker, message)));
            }
            PodJobReport::Progress(
                _,
                PodProgress::Message(text) | PodProgress::Blocked(_, text),
            ) => {
                self.message = Some(text);
            }
            PodJobReport::Prepared(Ok(Some(resources))) => {
                self.message = None;
                self.state.on_prepared(*resources);
            }
            PodJobReport::Prepared(Ok(None)) => {}
            PodJobReport::Prepared(Err(cause)) => return Some(cause),
            PodJobReport::Planned(planned) => {
                let (request, plan) = *planned;
                self.state.on_planned(plan, &request.resources);
            }
            PodJobReport::Probed(due, result) => self.state.on_probe(&due, result, now()),
        }
        None
    }

    async fn send(&self, event: Event) {
        // The send only fails while the agent is shutting down.
        let _stopping = self.services.events.send(event).await;
    }
}
