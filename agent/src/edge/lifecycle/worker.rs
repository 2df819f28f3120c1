//! The worker of one run. Whenever a record, the spec or a job's result changes, it compares what
//! the run needs with what is on disk, and reports the run's status.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use stoa_runtime::edge::files::run::{RUN_STATE_FILES, RunDir};
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::kernel::inotify::FileWatcher;
use stoa_runtime::edge::process::follow;
use stoa_runtime::{ExitCause, RunId, RunSpec, StartBlocker, Started, StopReason};
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::warn;

use super::jobs::{LifecycleJobReport, LifecycleJobs};
use super::{LifecycleServices, records};
use crate::edge::prepare::PrepareProgress;
use crate::edge::probe::now;
use crate::lifecycle::state::{LifecycleRecords, LifecycleState};
use crate::probe::run_prober::{DueProbe, ProbeVerdict};
use crate::task::{ContainersReport, Event, RunEvent, RunFailure, RunNote};

/// Delay before retrying after a host error such as EMFILE or a full disk.
const RETRY_DELAY_MS: u64 = 2_000;

/// How long the worker of a Task with one container ignores its records once that can start. The agent
/// learns of the start and the end from the supervisor. A short run would wake the worker six more times.
const QUIET_MS: u64 = 100;

type SpecUpdates = watch::Receiver<Option<Box<RunSpec>>>;

struct LifecycleWorker {
    services: Arc<LifecycleServices>,
    id: RunId,
    dir: RunDir,
    changes: FileWatcher,
    /// See [`QUIET_MS`].
    quiet_until_ms: u64,
    state: LifecycleState,
    jobs: LifecycleJobs,
    /// The agent's own records, as they are on disk.
    stored: Arc<LifecycleRecords>,
    /// What the preparation is doing or waiting for.
    progress: RunNote,
    /// Why the run must be stopped. It is sent after the records are written, so that the reason
    /// survives an agent restart.
    failure: Option<RunFailure>,
    /// The probes whose containers must restart, with their grace periods.
    unhealthy: Vec<(DueProbe, Option<u64>)>,
    /// Whether the supervisor may not have read the latest directives and plans.
    must_notify: bool,
    /// Whether the run had a supervisor before this worker.
    is_claimed: bool,
    reported: ReportedLifecycle,
}

/// What the worker has last sent to the task manager.
struct ReportedLifecycle {
    status: Option<Arc<ContainersReport>>,
    progress: RunNote,
    can_start: bool,
    has_started: bool,
}

/// Manages a run until `stop` is cancelled. Returns a cause if the run cannot start.
pub(super) async fn run(
    services: Arc<LifecycleServices>,
    id: RunId,
    mut updates: SpecUpdates,
    stop: CancellationToken,
) -> Option<ExitCause> {
    let mut worker = loop {
        match LifecycleWorker::open(&services, &id, &stop) {
            Ok(worker) => break Box::new(worker),
            Err(error) if fails_unstarted(&services.data_dir.run(&id)) => {
                return Some(unwritable(&error));
            }
            Err(error) => warn!(run = %id, %error, "cannot read the run's records; retrying"),
        }
        let delay = Duration::from_millis(RETRY_DELAY_MS);
        stop.run_until_cancelled(sleep(delay)).await?;
    };
    let mut is_updated = true;
    loop {
        if (std::mem::take(&mut is_updated) || updates.has_changed().unwrap_or(false))
            && let Some(wanted) = updates.borrow_and_update().as_deref()
        {
            worker.state.update_spec(wanted);
        }
        let since = now();
        let error = worker.reconcile().await.err();
        if let Some(cause) = error.as_ref().and_then(|error| worker.start_failure(error)) {
            return Some(cause);
        }
        let retry_ms = error.map(|error| {
            warn!(run = %id, %error, "cannot manage the run; retrying");
            clock::now_ms() + RETRY_DELAY_MS
        });
        let wake_ms = retry_ms.or(worker.state.wake_ms(since));
        tokio::select! {
            biased;
            () = stop.cancelled() => break,
            report = worker.jobs.next() => if let Some(cause) = worker.on_report(report) {
                return Some(cause);
            },
            Ok(()) = updates.changed() => is_updated = true,
            () = wait_for_change(&worker.changes, worker.quiet_until_ms), if retry_ms.is_none() => {}
            () = clock::sleep_until(wake_ms) => {}
        }
    }
    let last = worker.dir.snapshot().ok()?;
    // The last records may hold events, for example those of a short-lived container.
    if records::observe(&mut worker.state, &last).is_ok() {
        worker.record_events();
    }
    // A run that has already ended has still been running.
    if !worker.reported.has_started
        && let Ok(Some(started)) = last.started()
        && let Ok(Some(_)) = last.exit()
    {
        worker.report_status().await;
        worker.report_start(started).await;
    }
    None
}

/// Waits for a change of the records. One before `quiet_until_ms` is noticed at that time.
async fn wait_for_change(changes: &FileWatcher, quiet_until_ms: u64) {
    if clock::now_ms() < quiet_until_ms {
        clock::sleep_until(Some(quiet_until_ms)).await;
    }
    changes.wait().await;
}

/// Returns whether the run has no supervisor, and fails instead of waiting for its host.
fn fails_unstarted(dir: &RunDir) -> bool {
    matches!(dir.read_claim(), Ok(None))
        && dir
            .spec_or_default()
            .is_ok_and(|spec| !spec.policy().retries_preparation)
}

fn unwritable(error: &io::Error) -> ExitCause {
    ExitCause::NotProvisioned {
        obstacle: StartBlocker::HostSetup,
        message: format!("the agent cannot write the run's launch plans: {error}"),
    }
}

impl LifecycleWorker {
    fn open(
        services: &Arc<LifecycleServices>,
        id: &RunId,
        stop: &CancellationToken,
    ) -> io::Result<Self> {
        let dir = services.data_dir.run(id);
        dir.ensure_process_dir()?;
        let changes = FileWatcher::new();
        changes.add_entries(dir.path(), RUN_STATE_FILES)?;
        changes.add_dir(&dir.path().join("members"))?;
        let snapshot = dir.snapshot()?;
        let mut stored = records::load(&snapshot)?;
        let is_claimed = snapshot.read_claim()?.is_some();
        let is_together = stored.spec.policy().plans_together;
        if is_together && !is_claimed {
            // What an earlier agent process has prepared may be incomplete or gone.
            (stored.prepared, stored.plans) = (None, Vec::new());
        }
        let mut hasher = DefaultHasher::new();
        id.hash(&mut hasher);
        let state = LifecycleState::new(stored.clone(), hasher.finish(), now());
        if stored.spec.is_pilot() {
            services.journals.follow(id, &dir, &stored.spec);
        }
        let is_resumed = !stored.directives.containers.is_empty();
        let jobs = LifecycleJobs::new(services.clone(), id.clone(), is_resumed);
        if stored.prepared.is_none() && !(is_together && is_claimed) {
            jobs.prepare(&state, stop.child_token());
        }
        Ok(Self {
            state,
            jobs,
            is_claimed,
            services: services.clone(),
            id: id.clone(),
            dir,
            changes,
            quiet_until_ms: 0,
            stored: Arc::new(stored),
            progress: RunNote::Message(None),
            failure: None,
            unhealthy: Vec::new(),
            // The previous agent process may have died between a write and its notification.
            must_notify: is_claimed,
            reported: ReportedLifecycle {
                progress: RunNote::Message(None),
                can_start: false,
                status: None,
                has_started: false,
            },
        })
    }

    async fn reconcile(&mut self) -> io::Result<()> {
        let is_eager = self.state.spec().policy().reports_as_kubelet;
        if !is_eager && !self.is_claimed && !self.state.can_start() {
            // There is nothing to read or write yet.
            self.state.events.clear();
            self.report_progress().await;
            return Ok(());
        }
        // The supervisor records a container's start before the run's. Reading in the opposite
        // order puts both into one status.
        let snapshot = self.dir.snapshot()?;
        let started = snapshot.started()?;
        if let Some(started) = started {
            self.state.on_started(started.at_us, now());
        }
        records::observe(&mut self.state, &snapshot)?;
        let failure = self
            .failure
            .take()
            .or_else(|| self.state.check_deadline(now()));
        self.jobs.reconcile(&mut self.state);
        let stored = self.store().await.and_then(|()| self.notify());
        let unhealthy = std::mem::take(&mut self.unhealthy);
        // A full disk takes no directives.
        if let Err(error) = &stored {
            self.stop_uncancelled_pilot(error).await;
            for (failed, grace_ms) in unhealthy {
                self.jobs.stop_undirected(&failed, grace_ms);
            }
        }
        if is_eager || started.is_some() {
            self.report_status().await;
        }
        self.report_progress().await;
        if let Some(failure) = failure {
            self.send(Event::Failing(self.id.clone(), failure)).await;
        }
        if !self.reported.can_start && self.state.can_start() && stored.is_ok() {
            self.reported.can_start = true;
            if !is_eager && self.state.containers().len() == 1 {
                self.quiet_until_ms = clock::now_ms() + QUIET_MS;
            }
            self.send(Event::Run(self.id.clone(), RunEvent::Fetched))
                .await;
        }
        if !self.reported.has_started
            && let Some(started) = started
        {
            self.report_start(started).await;
            self.jobs.start_checks(&self.state);
        }
        self.record_events();
        if stored.is_ok() {
            self.jobs.release_unused_images(&self.state).await;
        }
        stored
    }

    /// Stops a pilot whose supervisor cannot be told to cancel an index. Its other indexes run again.
    async fn stop_uncancelled_pilot(&mut self, error: &io::Error) {
        let cancelled = |records: &LifecycleRecords| {
            let pilot = records.directives.pilot.as_ref();
            pilot
                .map(|pilot| pilot.cancelled.clone())
                .unwrap_or_default()
        };
        let wanted = cancelled(self.state.records());
        if wanted.is_empty() || wanted == cancelled(&self.stored) {
            return;
        }
        let failure = RunFailure {
            stop: StopReason::Evicted,
            message: format!("the agent cannot tell the pilot to cancel an index: {error}"),
            grace_ms: None,
        };
        self.send(Event::Failing(self.id.clone(), failure)).await;
    }

    /// Returns a cause if this error ends a run that has no supervisor yet.
    fn start_failure(&self, error: &io::Error) -> Option<ExitCause> {
        let is_retried = self.state.spec().policy().retries_preparation;
        (!is_retried && !self.is_claimed && !self.reported.can_start).then(|| unwritable(error))
    }

    fn notify(&mut self) -> io::Result<()> {
        if self.must_notify {
            follow::notify_supervisor(&self.dir)?;
        }
        self.must_notify = false;
        Ok(())
    }

    async fn report_start(&mut self, started: Started) {
        self.reported.has_started = true;
        self.send(Event::Run(self.id.clone(), RunEvent::Started(started)))
            .await;
    }

    async fn store(&mut self) -> io::Result<()> {
        let wanted = self.state.records();
        if *wanted == *self.stored {
            return Ok(());
        }
        let dir = self.dir.clone();
        let stored = self.stored.clone();
        let wanted = wanted.clone();
        self.must_notify |= stored.plans != wanted.plans || stored.directives != wanted.directives;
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
    }

    /// Until a container can start, the task's own reason and message say why.
    async fn report_progress(&mut self) {
        let progress = match self.state.first_blocker() {
            Some((blocker, message)) => RunNote::Blocked(*blocker, message.clone()),
            None => self.progress.clone(),
        };
        if !self.state.can_start() && self.reported.progress != progress {
            self.reported.progress = progress.clone();
            self.send(Event::Note(self.id.clone(), progress)).await;
        }
    }

    fn record_events(&mut self) {
        if !self.state.spec().policy().reports_as_kubelet {
            return self.state.events.clear();
        }
        for event in std::mem::take(&mut self.state.events) {
            self.services.event_writer.enqueue(event, self.state.spec());
        }
    }

    /// Returns a cause if the run cannot start.
    fn on_report(&mut self, report: LifecycleJobReport) -> Option<ExitCause> {
        match report {
            LifecycleJobReport::Progress(_, PrepareProgress::Event(event)) => {
                self.state.events.push(event)
            }
            LifecycleJobReport::Progress(
                Some(name),
                PrepareProgress::Blocked(blocker, message),
            ) => {
                self.state.set_blocker(&name, Some((blocker, message)));
            }
            LifecycleJobReport::Progress(None, PrepareProgress::Blocked(blocker, message))
                if !self.state.spec().policy().reports_as_kubelet =>
            {
                self.progress = RunNote::Blocked(blocker, message);
            }
            LifecycleJobReport::Progress(
                None,
                PrepareProgress::Blocked(blocker @ StartBlocker::ImageBackOff, message),
            ) => self.state.block_all(&(blocker, message)),
            LifecycleJobReport::Progress(
                _,
                PrepareProgress::Message(text) | PrepareProgress::Blocked(_, text),
            ) => {
                self.progress = RunNote::Message(Some(text));
            }
            LifecycleJobReport::Prepared(Ok(Some(prepared))) => {
                self.progress = RunNote::Message(None);
                let (resources, plans) = *prepared;
                self.state.on_prepared(resources, plans);
            }
            LifecycleJobReport::Prepared(Ok(None)) | LifecycleJobReport::Done => {}
            LifecycleJobReport::Prepared(Err(cause)) => return Some(cause),
            LifecycleJobReport::Planned(planned) => {
                let (request, plan) = *planned;
                self.state.on_planned(plan, &request.resources);
            }
            LifecycleJobReport::Probed(due, result) => {
                self.jobs.count_probe(&self.state, &due, result.is_ok());
                match self.state.on_probe(&due, result, now()) {
                    Some(ProbeVerdict::StopRun(failure)) => self.failure = Some(failure),
                    Some(ProbeVerdict::RestartContainer { grace_ms, .. }) => {
                        let grace_ms = grace_ms.or(self.state.spec().grace_ms);
                        self.unhealthy.push((due, grace_ms));
                    }
                    None => {}
                }
            }
        }
        None
    }

    async fn send(&self, event: Event) {
        // The send only fails while the agent is shutting down.
        let _stopping = self.services.events.send(event).await;
    }
}
