//! Executes the task manager's effects off the main loop and reports their results as events.

mod checkpoint;
mod standard_devices;
mod start_check;
mod workers;

use std::sync::Arc;
use std::time::Duration;
use std::{io, mem};

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::deleted_pods::keep_output;
use stoa_runtime::edge::files::is_disk_full;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::process::cgroup::Cgroups;
use stoa_runtime::edge::process::cgroup::executor::resize_before_start;
use stoa_runtime::edge::process::fork_server::ForkServer;
use stoa_runtime::edge::process::{downtime, follow, kill};
use stoa_runtime::{
    DowntimeCause, ExitCause, Kill, MissingAccount, RunExit, RunId, RunSpec, StartBlocker,
    StopReason,
};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{Span, debug, warn};

use self::start_check::StartCheck;
use super::accounts::AccountLookups;
use super::slots::{BlockingJobKind, BlockingJobSlots};
use crate::edge::executor::ExecutorStreams;
use crate::edge::lifecycle::LifecycleWorkers;
use crate::edge::prepare::{PrepareOutcome, RunPreparer};
use crate::edge::probe::Prober;
use crate::edge::run_span::spawn_in_span;
use crate::edge::start_wait::{WAIT_MAX, wait_for};
use crate::edge::volume::LazyClient;
use crate::task::{Effect, Event, RunEvent, RunNote};

/// Executes the task manager's effects.
#[derive(Clone, Debug)]
pub(crate) struct EffectRunner {
    data_dir: Arc<AgentDataDir>,
    cgroups: Arc<Cgroups>,
    supervisor: Arc<[String]>,
    fork_server: Arc<ForkServer>,
    events: mpsc::Sender<Event>,
    streams: Arc<ExecutorStreams>,
    slots: Arc<BlockingJobSlots>,
    preparer: Arc<RunPreparer>,
    accounts: AccountLookups,
    /// `None` in the runner of the test itself.
    start_check: Option<Arc<tokio::sync::Mutex<StartCheck>>>,
    pub(super) workers: Arc<LifecycleWorkers>,
    /// Whether runs that stop with the agent leave their Services first.
    pub(super) delays_shutdown: bool,
}

/// How a supervisor's part in a run has ended.
enum Supervision {
    /// It has exited or released the run.
    Done { used_fork_server: bool },
    /// It has not started the command in time, for this reason, and was killed.
    TimedOut(String),
}

/// Delay before retrying a run after a host error such as EMFILE.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long to wait for a run's resources to be released before reporting the run's exit. Releasing
/// ports and addresses takes less than this. A hung CNI plugin or the deletion of a million files
/// must not hold up the report.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

impl EffectRunner {
    pub(crate) fn new(
        data_dir: Arc<AgentDataDir>,
        cgroups: Arc<Cgroups>,
        supervisor: &[String],
        events: mpsc::Sender<Event>,
        streams: Arc<ExecutorStreams>,
        preparer: Arc<RunPreparer>,
        client: LazyClient,
    ) -> Self {
        let supervisor: Arc<[String]> = supervisor.into();
        let fork_server = ForkServer::new(supervisor.clone(), data_dir.root().to_path_buf());
        let prober = Arc::new(Prober::new(data_dir.clone(), &supervisor, events.clone()));
        let dirs = data_dir.clone();
        let sender = events.clone();
        let workers = LifecycleWorkers::new(dirs, preparer.clone(), prober, sender, client);
        Self {
            preparer,
            workers: Arc::new(workers),
            accounts: AccountLookups::default(),
            start_check: Some(Arc::default()),
            delays_shutdown: false,
            data_dir,
            cgroups,
            supervisor,
            fork_server: Arc::new(fork_server),
            events,
            streams,
            slots: Arc::new(BlockingJobSlots::new()),
        }
    }

    /// Starts an effect and returns immediately. The resulting events arrive on the `events`
    /// channel.
    pub(crate) fn perform(&self, effect: Effect) {
        log_effect(&effect);
        if let Effect::UpdateSpec(id, spec) = effect {
            return self.workers.update(&id, spec);
        } else if let Effect::ManageContainers(id) = effect {
            return self.manage_containers(id);
        }
        let this = self.clone();
        let stop = CancellationToken::new();
        // Register or cancel the fetch before spawning the async task, because the next effect may
        // have to cancel a fetch that this effect starts.
        if let Effect::Fetch(id) = &effect {
            self.preparer.fetcher.register(id, &stop);
        } else if let Effect::Abort(id, ..) = &effect {
            self.preparer.fetcher.stop(id);
        }
        spawn_in_span(async move {
            match effect {
                Effect::Checkpoint(id, spec) => this.checkpoint(id, spec).await,
                Effect::Fetch(id) => this.prepare(id, &stop).await,
                Effect::ManageContainers(_) | Effect::UpdateSpec(..) => {}
                Effect::Spawn(id) => this.spawn(id).await,
                Effect::Abort(id, spec, cause) => this.abort_before_start(id, spec, cause).await,
                Effect::Terminate(id, kill) => this.terminate(id, kill).await,
                Effect::Destroy(id, stop) => this.destroy(id, stop).await,
                Effect::MarkReported(id) => {
                    this.run_best_effort(
                        BlockingJobKind::Exit,
                        "mark as reported",
                        id,
                        |data_dir, id| data_dir.run(id).mark_reported(),
                    )
                    .await;
                }
                Effect::KeepOutput(id, namespace, name) => {
                    let keep =
                        move |data_dir: &_, id: &_| keep_output(data_dir, id, &namespace, &name);
                    this.run_best_effort(BlockingJobKind::Delete, "keep the output", id, keep)
                        .await;
                }
                Effect::Remove(id) => {
                    this.run_best_effort(
                        BlockingJobKind::Delete,
                        "remove",
                        id,
                        AgentDataDir::remove,
                    )
                    .await;
                }
            }
        });
    }

    /// Prepares for a clean shutdown: cancels fetches and writes the shutdown marker.
    pub(super) fn shut_down(&self) {
        self.preparer.fetcher.stop_all();
        downtime::record_shutdown(self.data_dir.root());
    }

    /// Resumes monitoring a run whose supervisor is alive.
    pub(crate) fn monitor(&self, id: RunId) {
        let this = self.clone();
        spawn_in_span(async move {
            this.track(id).await;
        });
    }

    async fn prepare(&self, id: RunId, stop: &CancellationToken) {
        match self.preparer.prepare_command(&id, stop).await {
            PrepareOutcome::Ready => self.send(Event::Run(id, RunEvent::Fetched)).await,
            PrepareOutcome::Stopped => {}
            PrepareOutcome::Failed(cause) => {
                self.abort_before_start(id, RunSpec::default(), cause).await
            }
        }
    }

    async fn spawn(&self, id: RunId) {
        // If the fork server dies before handling the request, the second attempt spawns the
        // supervisor directly.
        for is_last in [false, true] {
            match self.supervise(&id, is_last).await {
                Ok(Supervision::TimedOut(message)) => {
                    return self.end_hung_start(id, message).await;
                }
                Ok(Supervision::Done { used_fork_server }) => {
                    // In the usual case, the supervisor has left nothing to find out or to remove.
                    if let Ok(Some(end)) = self.data_dir.run(&id).exit()
                        && end.started_us.is_some()
                    {
                        return self.finish(id, end).await;
                    }
                    let claimed = self.data_dir.run(&id).read_claim();
                    if !used_fork_server || !matches!(claimed, Ok(None)) {
                        break;
                    }
                    warn!(run = %id, "the fork server did not start a supervisor; spawning one directly");
                }
                Err(error) => {
                    let program = self.supervisor.first().map_or("", String::as_str);
                    let cause = start_failure(&format!("start the supervisor {program}"), &error);
                    let cause = self.blame_host(cause).await;
                    if self.retry_pod_start(&id, &cause).await {
                        return;
                    }
                    return self.abort_before_start(id, RunSpec::default(), cause).await;
                }
            }
        }
        self.track(id).await;
    }

    /// Starts a supervisor and waits until it is done.
    async fn supervise(&self, id: &RunId, skip_fork_server: bool) -> io::Result<Supervision> {
        let run = id.clone();
        let fork_server = self.fork_server.clone();
        let program = self.supervisor.clone();
        let cgroups = self.cgroups.clone();
        let job = self.run_blocking(BlockingJobKind::Launch, move |data_dir| {
            let dir = data_dir.run(&run);
            let spec = dir.spec()?.unwrap_or_default();
            // The host or the agent's service may have restarted since the checkpoint.
            cgroups.ensure_run(&spec)?;
            resize_before_start(data_dir, &run, &spec);
            if skip_fork_server {
                return follow::spawn(&program, data_dir.root(), &dir);
            }
            let created = fork_server.request_supervisor(&dir, &spec);
            created.or_else(|_no_fork_server| follow::spawn(&program, data_dir.root(), &dir))
        });
        let mut supervisor = job.await?;
        let used_fork_server = supervisor.is_from_fork_server();
        let noted = match self.wait_for_command(id, &mut supervisor).await {
            Ok(noted) => noted,
            Err(message) => {
                follow::kill_supervisor(&self.data_dir.run(id))?;
                return Ok(Supervision::TimedOut(message));
            }
        };
        // A worker reports the start itself, together with the status of the containers.
        if self.workers.is_managed(id) {
            self.workers.wake(id);
        } else if noted.is_ok()
            && let Ok(Some(started)) = self.data_dir.run(id).started()
        {
            self.send(Event::Run(id.clone(), RunEvent::Started(started)))
                .await;
        }
        match supervisor.wait_until_done().await {
            Ok(Some(idle)) => self.fork_server.idle.push(idle),
            Ok(None) => {}
            Err(error) => warn!(run = %id, %error, "cannot wait for the supervisor"),
        }
        Ok(Supervision::Done { used_fork_server })
    }

    /// Waits until the supervisor has started the command, or has given up.
    ///
    /// # Errors
    /// The message for a start that hangs, which it does on a mount whose server is gone.
    async fn wait_for_command(
        &self,
        id: &RunId,
        supervisor: &mut follow::Supervisor,
    ) -> Result<io::Result<()>, String> {
        let dir = self.data_dir.run(id);
        let spec = || dir.spec_or_default().unwrap_or_default();
        let what = || {
            let spec = spec();
            let plan = dir.plans().ok().flatten().into_iter().flatten().next();
            let place = plan.map_or(spec.sandbox, |plan| plan.working_dir);
            let program = spec.command.first().map_or("its program", String::as_str);
            format!(
                "a file system that does not respond: the process must mount its volumes, enter the working directory {} and load {program}",
                place.display()
            )
        };
        let on_slow = async {
            if !spec().is_resumable() {
                self.send_message(id, Some(format!("waiting for {}", what())))
                    .await;
            }
        };
        let mut started = Box::pin(supervisor.wait_for_start());
        match wait_for(&mut started, on_slow, WAIT_MAX).await {
            Some(noted) => Ok(noted),
            // Its containers may all be in their restart backoff.
            None if spec().is_resumable() => Ok(started.await),
            None => Err(format!("waited {} s for {}", WAIT_MAX.as_secs(), what())),
        }
    }

    /// Ends a run whose supervisor was killed because the start hung.
    async fn end_hung_start(&self, id: RunId, message: String) {
        let Some(mut end) = self.wait_for_end(&id).await else {
            return;
        };
        // The command may have started in the last moment.
        if end.started_us.is_none() && end.cause == ExitCause::SupervisorLost {
            end.cause = ExitCause::NotPrepared { message };
        }
        self.finish(id, end).await;
    }

    /// Removes what a job that was given up will have created for a run, if it ever returns.
    fn abort_after<T: Send + 'static>(&self, job: JoinHandle<T>, id: RunId, cause: ExitCause) {
        let this = self.clone();
        spawn_in_span(async move {
            let _late = job.await;
            let abort = move |data_dir: &AgentDataDir, id: &RunId| {
                let dir = data_dir.run(id);
                dir.abort_before_start(&RunSpec::default(), cause, clock::now_us())?;
                follow::resolve_exit(&dir, DowntimeCause::Crashed).map(drop)
            };
            this.run_best_effort(BlockingJobKind::Exit, "end the run", id, abort)
                .await;
        });
    }

    /// Tracks a run that has been claimed until it finishes, whatever its current state.
    async fn track(&self, id: RunId) {
        if let Some(end) = self.wait_for_end(&id).await {
            self.finish(id, end).await;
        }
    }

    /// Like [`Self::wait_for_exit`], but retries after host errors.
    async fn wait_for_end(&self, id: &RunId) -> Option<RunExit> {
        let mut has_error = false;
        loop {
            match self.wait_for_exit(id, &mut has_error).await {
                Ok(end) => return end,
                Err(error) => {
                    warn!(run = %id, %error, "cannot monitor the run; retrying");
                    let message = format!("the agent cannot monitor the run: {error}; retrying");
                    self.send_message(id, Some(message)).await;
                    has_error = true;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Returns `None` if the run is a Pod that was interrupted and will be launched again.
    async fn wait_for_exit(&self, id: &RunId, has_error: &mut bool) -> io::Result<Option<RunExit>> {
        let dir = self.data_dir.run(id);
        loop {
            if let Some(claim) = dir.read_claim()?
                && follow::is_supervised(&claim)?
            {
                if !self.workers.is_managed(id)
                    && let Some(started) = follow::wait_until_started(&dir, &claim).await?
                {
                    self.send(Event::Run(id.clone(), RunEvent::Started(started)))
                        .await;
                }
                if mem::take(has_error) {
                    self.send_message(id, None).await;
                }
                follow::wait_until_unsupervised(&dir, &claim).await?;
            }
            if self.reset_if_interrupted(id).await? {
                return Ok(None);
            }
            let run = dir.clone();
            let end = self.run_blocking(BlockingJobKind::Exit, move |_| {
                follow::resolve_exit(&run, DowntimeCause::Crashed)
            });
            if let Some(end) = end.await? {
                return Ok(Some(end));
            }
        }
    }

    /// Ends a run. If it could not start, first finds out whether the host is at fault.
    async fn finish(&self, id: RunId, mut end: RunExit) {
        if end.cause == ExitCause::SupervisorLost {
            self.request_start_check();
        } else if end.started_us.is_none() || self.is_pilot_refusal(&id, &end.cause) {
            end.cause = self.blame_host(end.cause).await;
        }
        self.report_end(id, end).await;
    }

    /// Whether the run is a pilot that has started, but could not start an index.
    fn is_pilot_refusal(&self, id: &RunId, cause: &ExitCause) -> bool {
        let spec = || self.data_dir.run(id).spec_or_default();
        cause.start_failure().is_some() && spec().is_ok_and(|spec| spec.is_pilot())
    }

    /// Releases a run's resources and then reports its exit, so that its ports are free for the
    /// next run.
    async fn report_end(&self, id: RunId, end: RunExit) {
        self.workers.stop(&id).await;
        self.workers.finish_journal(&id).await;
        // The task manager ignores a container status that arrives after the exit.
        self.report_containers(&id).await;
        let preparer = self.preparer.clone();
        let run = id.clone();
        let released = spawn_in_span(async move { preparer.release(&run).await });
        // After the timeout, the release continues in the background.
        let _late = timeout(RELEASE_TIMEOUT, released).await;
        let end = self.data_dir.forced_kills.correct(&id, end);
        self.send(Event::Run(id, RunEvent::Ended(end))).await;
    }

    async fn send_message(&self, id: &RunId, message: Option<String>) {
        self.send(Event::Note(id.clone(), RunNote::Message(message)))
            .await;
    }

    async fn abort_before_start(&self, id: RunId, spec: RunSpec, cause: ExitCause) {
        let run = id.clone();
        let kind = if matches!(cause, ExitCause::KilledBeforeStart { .. }) {
            BlockingJobKind::Forbid
        } else {
            BlockingJobKind::Exit
        };
        let aborted = self
            .run_blocking(kind, move |data_dir| {
                let dir = data_dir.run(&run);
                let now_us = clock::now_us();
                let Err(error) = dir.abort_before_start(&spec, cause.clone(), now_us) else {
                    return Ok(None);
                };
                warn!(%run, %error, "cannot write the run's exit record");
                let is_forbidden = follow::forbid_start(&dir)?;
                Ok(is_forbidden.then(|| RunExit::without_start(cause, now_us)))
            })
            .await;
        match aborted {
            // The disk is full, so the exit is only recorded in memory.
            Ok(Some(end)) => self.finish(id, end).await,
            // Either the exit record is on disk, or a supervisor claimed the run first and must be
            // tracked.
            Ok(None) | Err(_) => self.track(id).await,
        }
    }

    /// Stops a run gracefully. Does nothing if the command has already exited, since its exit will
    /// be reported anyway.
    async fn terminate(&self, id: RunId, kill: Kill) {
        self.wait_until_removed_from_services(&id, kill).await;
        let run = id.clone();
        let streams = self.streams.clone();
        let is_too_late = self.run_blocking(BlockingJobKind::Kill, move |data_dir| {
            let dir = data_dir.run(&run);
            let started = dir.started()?;
            let earlier = dir.kill_record().ok().flatten();
            if let Some(started) = &started
                && kill::has_exited(&dir, started)?
            {
                // An earlier signal may have ended it, also one of the previous agent process. The exit
                // record then decides.
                return Ok(earlier.is_none() && !data_dir.forced_kills.contains(&run));
            }
            // A later kill with a shorter grace period may have waited less than this one.
            let kill = earlier.map_or(kill, |earlier| earlier.merge(kill));
            // Continue with the kill even if the disk is full. Without the kill record, the kill is
            // only lost if the agent restarts.
            if let Err(error) = dir.write_kill(&kill) {
                warn!(%run, %error, "cannot write the run's kill record");
                follow::interrupt_supervisor(&dir)?;
            }
            // A Mesos executor gets a SHUTDOWN event instead of a signal.
            if let Some(started) = started
                && !streams.shut_down(&run)
            {
                kill::request_stop(&dir, &started)?;
            }
            Ok(false)
        });
        match is_too_late.await {
            Ok(false) => {}
            Ok(true) => self.send(Event::Run(id, RunEvent::TooLate)).await,
            Err(error) => warn!(run = %id, %error, "cannot terminate the run"),
        }
    }

    async fn wait_until_removed_from_services(&self, id: &RunId, kill: Kill) {
        let services = &self.preparer.services;
        if services.may_delay(kill, self.delays_shutdown)
            && let Ok(Some(spec)) = self.data_dir.run(id).spec()
        {
            services.wait_until_removed(id, &spec, kill).await;
        }
    }

    async fn destroy(&self, id: RunId, stop: StopReason) {
        self.run_best_effort(BlockingJobKind::Kill, "kill", id, move |data_dir, id| {
            let dir = data_dir.run(id);
            if let Some(started) = dir.started()? {
                kill::note_forced_kill(data_dir, id, stop);
                kill::force_kill(&dir, &started)?;
            } else {
                follow::kill_supervisor(&dir)?;
            }
            Ok(())
        })
        .await;
    }

    /// Runs a job that has no result, and only logs a failure.
    async fn run_best_effort<F>(&self, kind: BlockingJobKind, what: &'static str, id: RunId, job: F)
    where
        F: FnOnce(&AgentDataDir, &RunId) -> io::Result<()> + Send + 'static,
    {
        let run = id.clone();
        if let Err(error) = self
            .run_blocking(kind, move |data_dir| job(data_dir, &run))
            .await
        {
            warn!(run = %id, %error, "cannot {what}");
        }
    }

    async fn run_blocking<T, F>(&self, kind: BlockingJobKind, job: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&AgentDataDir) -> io::Result<T> + Send + 'static,
    {
        let data_dir = self.data_dir.clone();
        let span = Span::current();
        self.slots
            .run(kind, move || span.in_scope(|| job(&data_dir)))
            .await
    }

    async fn send(&self, event: Event) {
        // The send only fails while the agent is shutting down. The next agent process reads the
        // state from disk.
        let _stopping = self.events.send(event).await;
    }
}

/// Leaves out the spec, whose environment may hold credentials.
fn log_effect(effect: &Effect) {
    match effect {
        Effect::Checkpoint(..) => debug!("writing the checkpoint"),
        Effect::Fetch(_) => debug!("fetching files"),
        Effect::ManageContainers(_) => debug!("preparing the containers"),
        Effect::UpdateSpec(..) => debug!("updating the spec"),
        Effect::Spawn(_) => debug!("starting the supervisor"),
        Effect::Abort(_, _, cause) => debug!(?cause, "ending the run before its start"),
        Effect::Terminate(_, kill) => debug!(?kill, "sending the stop signal"),
        Effect::Destroy(_, reason) => debug!(?reason, "killing the processes"),
        Effect::MarkReported(_) => debug!("the servers have the final status"),
        Effect::Remove(_) | Effect::KeepOutput(..) => debug!("removing the files"),
    }
}

/// Returns the cause of a failed start. A full disk and a missing account have their own causes,
/// because they are not the task's fault.
fn start_failure(what: &str, error: &io::Error) -> ExitCause {
    if let Some(inner) = error.get_ref()
        && inner.is::<MissingAccount>()
    {
        return ExitCause::NotProvisioned {
            obstacle: StartBlocker::Account,
            message: error.to_string(),
        };
    }

    let message = format!("the agent cannot {what}: {error}");
    if is_disk_full(error) {
        ExitCause::DiskFull { message }
    } else {
        ExitCause::NotPrepared { message }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::path::Path;
    use std::sync::{Mutex, mpsc as threads};

    use stoa_runtime::Started;
    use stoa_runtime::edge::kernel::procs;
    use tokio::process::{Child, Command};

    use super::*;
    use crate::edge::prepare::PreparerConfig;

    /// A timeout that even a slow host does not reach. A kill that waited for a slot would block
    /// forever.
    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn a_missing_account_has_its_own_reason() {
        let error = io::Error::other(MissingAccount {
            agent: "h2".to_owned(),
            account: "ann".to_owned(),
        });
        let exit = RunExit::without_start(start_failure("prepare the run", &error), 0);
        let status =
            exit.terminal_status(None, stoa_runtime::exit::ToleratedInterruptions::default());
        assert_eq!(status.reason, Some("AccountMissing"));
        assert!(status.message.unwrap().contains("h2 has no account \"ann"));
    }

    /// Occupies all slots of a kind until `gate` closes.
    async fn occupy_slots(
        runner: &EffectRunner,
        kind: BlockingJobKind,
        gate: &Arc<Mutex<threads::Receiver<()>>>,
    ) {
        let (started, mut begins) = mpsc::channel(kind.max_concurrent());
        for _ in 0..kind.max_concurrent() {
            let runner = runner.clone();
            let gate = gate.clone();
            let started = started.clone();
            tokio::spawn(async move {
                let job = runner.run_blocking(kind, move |_| {
                    started.blocking_send(()).unwrap();
                    let _hung_up = gate.lock().unwrap().recv();
                    Ok(())
                });
                job.await
            });
        }
        for _ in 0..kind.max_concurrent() {
            begins.recv().await.unwrap();
        }
    }

    fn open_runner(root: &Path) -> (EffectRunner, mpsc::Receiver<Event>) {
        let data_dir = Arc::new(AgentDataDir::open(root).unwrap());
        let (events, inbox) = mpsc::channel(64);
        let preparer =
            RunPreparer::open(data_dir.clone(), events.clone(), PreparerConfig::default());
        let preparer = Arc::new(preparer.unwrap());
        let runner = EffectRunner::new(
            data_dir,
            Arc::default(),
            &[],
            events,
            Arc::default(),
            preparer,
            LazyClient::default(),
        );
        (runner, inbox)
    }

    /// Starts a process, and records it as the run's command.
    fn start_command(data_dir: &AgentDataDir, id: &RunId) -> Child {
        let mut command = Command::new("sleep");
        let command = command.arg("1000").kill_on_drop(true).spawn().unwrap();
        let pid = i32::try_from(command.id().unwrap()).unwrap();
        let started = Started {
            pid,
            ticks: procs::stat(pid).unwrap().start_ticks,
            at_us: 0,
        };
        data_dir.run(id).create(&RunSpec::default()).unwrap();
        data_dir.run(id).write_pid(&started).unwrap();
        command
    }

    #[tokio::test]
    async fn sigkill_counts_only_if_the_command_had_not_exited() {
        for has_exited in [false, true] {
            let root = tempfile::tempdir().unwrap();
            let (runner, mut inbox) = open_runner(root.path());
            let id = RunId::new("u", 0).unwrap();
            let mut command = start_command(&runner.data_dir, &id);
            if has_exited {
                command.kill().await.unwrap();
            }
            runner.destroy(id.clone(), StopReason::Requested).await;
            command.wait().await.unwrap();

            let cause = ExitCause::Exited {
                code: 0,
                out_of_memory: false,
            };
            let recorded = RunExit {
                before_stop: true,
                ..RunExit::without_start(cause, 1)
            };
            runner.finish(id, recorded).await;
            let reported = loop {
                if let Event::Run(_, RunEvent::Ended(end)) = inbox.recv().await.unwrap() {
                    break end;
                }
            };
            assert_eq!(reported.before_stop, has_exited);
        }
    }

    #[tokio::test]
    async fn kill_is_not_blocked_by_other_jobs_or_a_full_disk() {
        let root = tempfile::tempdir().unwrap();
        let (runner, _inbox) = open_runner(root.path());
        let data_dir = &runner.data_dir;
        let (_open, gate) = threads::channel();
        let gate = Arc::new(Mutex::new(gate));
        for kind in [
            BlockingJobKind::Forbid,
            BlockingJobKind::Launch,
            BlockingJobKind::Exit,
            BlockingJobKind::Delete,
        ] {
            occupy_slots(&runner, kind, &gate).await;
        }
        let id = RunId::new("u", 0).unwrap();
        let mut command = start_command(data_dir, &id);
        // Makes the kill record unwritable, as on a full disk.
        std::fs::create_dir(data_dir.run(&id).path().join("killing")).unwrap();
        let deadline_ms = 0;
        let stop = StopReason::Requested;
        runner.perform(Effect::Terminate(id, Kill { deadline_ms, stop }));
        let end = tokio::time::timeout(TEST_TIMEOUT, command.wait()).await;
        assert_eq!(end.unwrap().unwrap().signal(), Some(15));
    }
}
