//! Executes the task manager's effects off the main loop and reports their results as events.

use std::io;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::{debug, warn};

use super::slots::{BlockingJobKind, BlockingJobSlots};
use crate::edge::executor::ExecutorStreams;
use crate::edge::files::data_dir::AgentDataDir;
use crate::edge::kernel::{clock, host, procs};
use crate::edge::prepare::{PrepareOutcome, RunPreparer};
use crate::edge::probe::Prober;
use crate::edge::process::cgroup::Cgroups;
use crate::edge::process::fork_server::ForkServer;
use crate::edge::process::{downtime, follow, freezer, kill, prepare};
use crate::task::{
    DowntimeCause, Effect, Event, ExitCause, Kill, RunEvent, RunExit, RunId, RunNote, RunSpec,
};

/// Executes the task manager's effects.
#[derive(Clone, Debug)]
pub(crate) struct EffectRunner {
    home: Arc<AgentDataDir>,
    cgroups: Arc<Cgroups>,
    supervisor: Arc<[String]>,
    fork_server: Arc<ForkServer>,
    events: mpsc::Sender<Event>,
    streams: Arc<ExecutorStreams>,
    slots: Arc<BlockingJobSlots>,
    preparer: Arc<RunPreparer>,
    prober: Arc<Prober>,
}

/// Delay before retrying a run after a host error such as EMFILE.
const RETRY: Duration = Duration::from_secs(1);

/// How long reporting a run's exit waits for its resources to be released. Ports and addresses take
/// less; a hung CNI plugin or a million files to delete must not delay the report.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(10);

impl EffectRunner {
    pub(crate) fn new(
        home: Arc<AgentDataDir>,
        cgroups: Arc<Cgroups>,
        supervisor: &[String],
        events: mpsc::Sender<Event>,
        streams: Arc<ExecutorStreams>,
        preparer: Arc<RunPreparer>,
    ) -> Self {
        let supervisor: Arc<[String]> = supervisor.into();
        let fork_server = ForkServer::new(supervisor.clone(), home.root().to_path_buf());
        let prober = Prober::new(home.clone(), &supervisor, events.clone());
        Self {
            preparer,
            prober: Arc::new(prober),
            home,
            cgroups,
            supervisor,
            fork_server: Arc::new(fork_server),
            events,
            streams,
            slots: Arc::new(BlockingJobSlots::new()),
        }
    }

    /// Starts an effect and returns immediately. Its events arrive on the channel.
    pub(crate) fn perform(&self, effect: Effect) {
        debug!(?effect, "effect");
        let this = self.clone();
        let stop = CancellationToken::new();
        // Done synchronously, because the next effect may have to cancel the fetch that this one
        // starts.
        if let Effect::Fetch(id) = &effect {
            self.preparer.fetcher.register(id, &stop);
        } else if let Effect::Settle(id, ..) = &effect {
            self.preparer.fetcher.stop(id);
        }
        tokio::spawn(async move {
            match effect {
                Effect::Checkpoint(id, spec) => this.checkpoint(id, spec).await,
                Effect::Fetch(id) => this.fetch(id, &stop).await,
                Effect::Spawn(id) => this.spawn(id).await,
                Effect::Settle(id, spec, cause) => this.settle(id, spec, cause).await,
                Effect::Terminate(id, kill) => this.terminate(id, kill).await,
                Effect::Destroy(id) => this.destroy(id).await,
                Effect::MarkReported(id) => {
                    this.run_best_effort(
                        BlockingJobKind::End,
                        "mark as reported",
                        id,
                        |home, id| home.run(id).mark_reported(),
                    )
                    .await;
                }
                Effect::Remove(id) => {
                    this.run_best_effort(BlockingJobKind::Slow, "remove", id, AgentDataDir::remove)
                        .await;
                }
            }
        });
    }

    /// Prepares for a clean shutdown: cancels fetches, thaws paused runs and writes the shutdown
    /// marker.
    pub(super) fn shut_down(&self) {
        self.preparer.fetcher.stop_all();
        freezer::resume_all(&self.home);
        downtime::record_shutdown(self.home.root());
    }

    /// Resumes monitoring a run whose supervisor is alive.
    pub(crate) fn monitor(&self, id: RunId) {
        let this = self.clone();
        tokio::spawn(async move {
            this.prober.start(&id).await;
            this.follow(id).await;
        });
    }

    async fn checkpoint(&self, id: RunId, mut spec: RunSpec) {
        // After a downgrade, supervisors of releases before d7390e7 need these arguments to start
        // their launch stage.
        spec.supervisor = self.supervisor.iter().skip(1).cloned().collect();
        spec.open_files = host::raise_nofile_limit();
        let (run, cgroups) = (id.clone(), self.cgroups.clone());
        match self
            .job(BlockingJobKind::Launch, move |home| {
                prepare::prepare(home, &run, spec, &cgroups)
            })
            .await
        {
            Ok(not_enforced) => self.send(Event::Prepared(id, not_enforced)).await,
            Err(e) => {
                let end =
                    RunExit::without_start(start_failure("prepare the run", &e), clock::now_us());
                self.send(Event::Run(id, RunEvent::Ended(end))).await;
            }
        }
    }

    async fn fetch(&self, id: RunId, stop: &CancellationToken) {
        match self.preparer.prepare(&id, stop).await {
            PrepareOutcome::Ready => self.send(Event::Run(id, RunEvent::Fetched)).await,
            PrepareOutcome::Stopped => {}
            PrepareOutcome::Failed(cause) => self.settle(id, RunSpec::default(), cause).await,
        }
    }

    async fn spawn(&self, id: RunId) {
        // If the fork server dies with the request pending, spawn the supervisor directly.
        for is_last in [false, true] {
            match self.supervise(&id, is_last).await {
                Ok(used_fork_server) => {
                    let claimed = self.home.run(&id).claimed();
                    if !used_fork_server || !matches!(claimed, Ok(None)) {
                        break;
                    }
                    warn!(run = %id, "the fork server did not start a supervisor; spawning one directly");
                }
                Err(error) => {
                    let cause = start_failure("start the supervisor", &error);
                    return self.settle(id, RunSpec::default(), cause).await;
                }
            }
        }
        self.follow(id).await;
    }

    /// Starts a supervisor and waits for it to exit. Returns whether it was requested from the fork
    /// server.
    async fn supervise(&self, id: &RunId, skip_fork_server: bool) -> io::Result<bool> {
        let (run, fork_server, program) = (
            id.clone(),
            self.fork_server.clone(),
            self.supervisor.clone(),
        );
        let cgroups = self.cgroups.clone();
        let job = self.job(BlockingJobKind::Launch, move |home| {
            let dir = home.run(&run);
            let spec = dir.spec()?.unwrap_or_default();
            if spec.cgroups.iter().any(|group| !group.exists()) {
                // The host rebooted between the checkpoint and the start.
                cgroups.prepare(&run.to_string(), &spec.limits);
            }
            if skip_fork_server {
                return follow::spawn(&program, &dir);
            }
            let made = fork_server.supervisor(&dir);
            made.or_else(|_no_fork_server| follow::spawn(&program, &dir))
        });
        let mut supervisor = job.await?;
        let used_fork_server = supervisor.is_from_fork_server();
        let noted = supervisor.wait_for_start().await;
        if let (Ok(()), Ok(Some(started))) = (noted, self.home.run(id).started()) {
            self.prober.start(id).await;
            self.send(Event::Run(id.clone(), RunEvent::Started(started)))
                .await;
        }
        if let Err(error) = supervisor.wait_for_exit().await {
            warn!(run = %id, %error, "cannot wait for the supervisor");
        }
        Ok(used_fork_server)
    }

    /// Tracks a claimed run from any state until it finishes, retrying on host errors.
    async fn follow(&self, id: RunId) {
        let mut is_troubled = false;
        loop {
            match self.wait_for_end(&id, &mut is_troubled).await {
                Ok(end) => return self.finish(id, end).await,
                Err(error) => {
                    warn!(run = %id, %error, "cannot monitor the run; retrying");
                    let message = format!("the agent cannot monitor the run: {error}; retrying");
                    self.note(&id, Some(message)).await;
                    is_troubled = true;
                    tokio::time::sleep(RETRY).await;
                }
            }
        }
    }

    async fn wait_for_end(&self, id: &RunId, is_troubled: &mut bool) -> io::Result<RunExit> {
        let dir = self.home.run(id);
        loop {
            if let Some(claim) = dir.claimed()?
                && follow::is_supervised(&claim)?
            {
                if let Some(started) = follow::until_started(&dir, &claim).await? {
                    self.send(Event::Run(id.clone(), RunEvent::Started(started)))
                        .await;
                }
                if mem::take(is_troubled) {
                    self.note(id, None).await;
                }
                follow::until_claimant_ends(&claim).await?;
            }
            let run = dir.clone();
            let end = self.job(BlockingJobKind::End, move |_| {
                follow::conclude(&run, DowntimeCause::Crashed)
            });
            if let Some(end) = end.await? {
                return Ok(end);
            }
        }
    }

    /// Releases a run's resources and then reports its exit, so that its ports are free for the
    /// next run.
    async fn finish(&self, id: RunId, end: RunExit) {
        self.prober.report_status(&id).await;
        let (preparer, run) = (self.preparer.clone(), id.clone());
        let released = tokio::spawn(async move { preparer.release(&run).await });
        // After the timeout, the release continues in the background.
        let _late = timeout(RELEASE_TIMEOUT, released).await;
        self.send(Event::Run(id, RunEvent::Ended(end))).await;
    }

    async fn note(&self, id: &RunId, message: Option<String>) {
        self.send(Event::Noted(id.clone(), RunNote::Message(message)))
            .await;
    }

    async fn settle(&self, id: RunId, spec: RunSpec, cause: ExitCause) {
        let run = id.clone();
        let kind = if matches!(cause, ExitCause::KilledBeforeStart { .. }) {
            BlockingJobKind::Forbid
        } else {
            BlockingJobKind::End
        };
        let settled = self
            .job(kind, move |home| {
                let (dir, now_us) = (home.run(&run), clock::now_us());
                let Err(error) = dir.abort_before_start(&spec, cause.clone(), now_us) else {
                    return Ok(None);
                };
                warn!(%run, %error, "cannot write the run's exit record");
                let is_forbidden = follow::forbid(&dir)?;
                Ok(is_forbidden.then(|| RunExit::without_start(cause, now_us)))
            })
            .await;
        match settled {
            // The disk is full, so the exit is only recorded in memory.
            Ok(Some(end)) => self.finish(id, end).await,
            // Either the exit record is on disk, or a supervisor claimed the run first and must be
            // tracked.
            Ok(None) | Err(_) => self.follow(id).await,
        }
    }

    /// Stops a run gracefully. Does nothing if the command has already exited, since its exit will
    /// be reported anyway.
    async fn terminate(&self, id: RunId, kill: Kill) {
        let (run, streams) = (id.clone(), self.streams.clone());
        let signalled = self.job(BlockingJobKind::Kill, move |home| {
            let dir = home.run(&run);
            let started = dir.started()?;
            if let Some(started) = &started
                && !procs::is_alive(started.pid, started.ticks).unwrap_or(true)
            {
                return Ok(false);
            }
            // The kill proceeds on a full disk. It would only be forgotten by an agent restart.
            if let Err(error) = dir.write_killing(&kill) {
                warn!(%run, %error, "cannot write the run's kill record");
            }
            // A Mesos executor gets a SHUTDOWN event instead of a signal.
            if let Some(started) = started
                && !streams.shut_down(&run)
            {
                kill::request_stop(&dir, &started)?;
            }
            Ok(true)
        });
        match signalled.await {
            Ok(true) => {}
            Ok(false) => self.send(Event::Run(id, RunEvent::TooLate)).await,
            Err(error) => warn!(run = %id, %error, "cannot terminate the run"),
        }
    }

    async fn destroy(&self, id: RunId) {
        self.run_best_effort(BlockingJobKind::Kill, "kill", id, |home, id| {
            let dir = home.run(id);
            if let Some(started) = dir.started()? {
                kill::force(&dir, &started)?;
            } else if let Some(claim) = dir.claimed()? {
                follow::kill_claimant(&claim)?;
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
        if let Err(error) = self.job(kind, move |home| job(home, &run)).await {
            warn!(run = %id, %error, "cannot {what}");
        }
    }

    async fn job<T, F>(&self, kind: BlockingJobKind, job: F) -> io::Result<T>
    where
        T: Send + 'static,
        F: FnOnce(&AgentDataDir) -> io::Result<T> + Send + 'static,
    {
        let home = self.home.clone();
        self.slots.run(kind, move || job(&home)).await
    }

    async fn send(&self, event: Event) {
        // The send only fails while the agent is shutting down. The next agent process reads the
        // state from disk.
        let _stopping = self.events.send(event).await;
    }
}

/// Returns the cause of a failed start. A full disk has its own cause, because it is not the task's
/// fault.
fn start_failure(what: &str, error: &io::Error) -> ExitCause {
    let message = format!("the agent cannot {what}: {error}");
    if follow::is_full(error) {
        ExitCause::DiskFull { message }
    } else {
        ExitCause::NotPrepared { message }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::sync::{Mutex, mpsc as threads};

    use tokio::process::Command;

    use super::*;
    use crate::edge::prepare::PreparerConfig;
    use crate::task::{Started, StopReason};

    /// A timeout that even a slow host does not reach. A kill that waited for a slot would block
    /// forever.
    const BOUND: Duration = Duration::from_secs(60);

    /// Occupies all slots of a kind until `gate` closes.
    async fn fill(
        runner: &EffectRunner,
        kind: BlockingJobKind,
        gate: &Arc<Mutex<threads::Receiver<()>>>,
    ) {
        let (begun, mut begins) = mpsc::channel(kind.count());
        for _ in 0..kind.count() {
            let (runner, gate, begun) = (runner.clone(), gate.clone(), begun.clone());
            tokio::spawn(async move {
                let job = runner.job(kind, move |_| {
                    begun.blocking_send(()).unwrap();
                    let _hung_up = gate.lock().unwrap().recv();
                    Ok(())
                });
                job.await
            });
        }
        for _ in 0..kind.count() {
            begins.recv().await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_kill_waits_for_no_other_job_and_no_disk() {
        let root = tempfile::tempdir().unwrap();
        let home = Arc::new(AgentDataDir::open(root.path()).unwrap());
        let (events, _inbox) = mpsc::channel(64);
        let preparer = RunPreparer::open(home.clone(), events.clone(), PreparerConfig::default());
        let preparer = Arc::new(preparer.unwrap());
        let runner = EffectRunner::new(
            home.clone(),
            Arc::default(),
            &[],
            events,
            Arc::default(),
            preparer,
        );
        let (_open, gate) = threads::channel();
        let gate = Arc::new(Mutex::new(gate));
        for kind in [
            BlockingJobKind::Forbid,
            BlockingJobKind::Launch,
            BlockingJobKind::End,
            BlockingJobKind::Slow,
        ] {
            fill(&runner, kind, &gate).await;
        }
        let mut command = Command::new("sleep");
        let mut command = command.arg("1000").kill_on_drop(true).spawn().unwrap();
        let pid = i32::try_from(command.id().unwrap()).unwrap();
        let started = Started {
            pid,
            ticks: procs::stat(pid).unwrap().ticks,
            at_us: 0,
        };
        let id = RunId::new("u", 0).unwrap();
        home.run(&id).create(&RunSpec::default()).unwrap();
        home.run(&id).write_pid(&started).unwrap();
        // Makes the kill record unwritable, as on a full disk.
        std::fs::create_dir(home.run(&id).path().join("killing.draft")).unwrap();
        let (deadline_ms, stop) = (0, StopReason::Requested);
        runner.perform(Effect::Terminate(id, Kill { deadline_ms, stop }));
        let end = tokio::time::timeout(BOUND, command.wait()).await;
        assert_eq!(end.unwrap().unwrap().signal(), Some(15));
    }
}
