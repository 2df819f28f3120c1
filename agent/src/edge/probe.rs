//! Runs liveness, readiness and startup probes, and reports container status to the task manager.
//! Runs that are only a plain command are not probed.
//!
//! The decisions are made in `crate::probe`. Each run has one [`ProbeWorker`], which sleeps until a
//! process starts or exits or a probe is due.

mod handler;
mod mesos_checks;
pub(crate) mod namespace;

use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tracing::{debug, warn};

use super::files::data_dir::AgentDataDir;
use super::files::run::RunDir;
use super::kernel::clock;
use super::kernel::inotify::FileWatcher;
use super::kernel::readonly_exe::ReadOnlyExe;
use super::process::kill;
use crate::probe::run_prober::{DueProbe, ProbeTime, ProbeVerdict, RunProber, SavedProbeState};
use crate::probe::spec::{ProbeAction, ProbeKind, ProbeSpec};
use crate::task::container_spec::{HookAction, RunNetwork};
use crate::task::{ContainersReport, Event, RunId, RunNote};
use handler::{ProbeEndpoint, ProbeTarget};

/// Maximum concurrent exec probes. Each spawns a process.
const EXEC_PROBES_MAX: usize = 16;

/// Maximum concurrent network probes (HTTP, TCP, gRPC).
const NETWORK_PROBES_MAX: usize = 256;

/// Maximum time that a probe holds its concurrency permit. A probe that is still waiting after this
/// long uses few resources. Without this limit, a few hanging tasks with long timeouts would block
/// all other probes.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(2);

/// Default grace period between the stop signal and SIGKILL, as in Mesos.
const DEFAULT_GRACE_MS: u64 = 3_000;

/// Minimum time between the stop signal and SIGKILL, however long the preStop hook took. Same as
/// the kubelet.
const GRACE_AFTER_HOOK_MIN: Duration = Duration::from_secs(2);

/// Delay before retrying after a host error such as EMFILE.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// State shared by the probe workers of all runs.
#[derive(Debug)]
pub(crate) struct Prober {
    data_dir: Arc<AgentDataDir>,
    supervisor: Arc<[String]>,
    /// Keeps the read-only mount of `supervisor[0]` alive.
    _program: Option<ReadOnlyExe>,
    events: mpsc::Sender<Event>,
    exec_slots: Semaphore,
    network_slots: Semaphore,
}

impl Prober {
    /// Creates a prober. `supervisor` is the executable that enters a container, followed by its
    /// leading arguments.
    pub(crate) fn new(
        data_dir: Arc<AgentDataDir>,
        supervisor: &[String],
        events: mpsc::Sender<Event>,
    ) -> Self {
        let program = supervisor.first();
        let program = program.map(|program| ReadOnlyExe::new(Path::new(program)));
        // Run the supervisor from its read-only mount directly. Otherwise it would re-execute
        // itself for every probe.
        let path = program.as_ref().map(|program| program.path().display());
        let args = supervisor.iter().skip(1).cloned();
        Self {
            data_dir,
            supervisor: path
                .map(|path| path.to_string())
                .into_iter()
                .chain(args)
                .collect(),
            _program: program,
            events,
            exec_slots: Semaphore::new(EXEC_PROBES_MAX),
            network_slots: Semaphore::new(NETWORK_PROBES_MAX),
        }
    }

    /// Reports the container status of a started or recovered run and spawns the run's probe
    /// worker. Does nothing for a plain command.
    ///
    /// Call this just before notifying the task manager that the run has started, so that one
    /// status update carries both the start and the container status.
    pub(crate) async fn start(self: &Arc<Self>, id: &RunId) {
        if self.data_dir.run(id).has_plans() {
            self.report_status(id).await;
            let shared = Arc::clone(self);
            let watch = ProbeWorker {
                shared,
                id: id.clone(),
            };
            let (shared, id) = (Arc::clone(self), id.clone());
            tokio::spawn(async move {
                tokio::select! {
                    () = Box::pin(watch.run()) => {}
                    () = Box::pin(mesos_checks::run(&shared, &id)) => {}
                }
            });
        }
    }

    /// Reports a run's container status to the task manager.
    async fn report_status(&self, id: &RunId) {
        match status_notes(&self.data_dir.run(id)) {
            Ok(notes) => {
                for note in notes {
                    self.send(Event::Note(id.clone(), note)).await;
                }
            }
            Err(error) => warn!(run = %id, %error, "cannot read the run's container status"),
        }
    }

    async fn send(&self, event: Event) {
        // The send only fails while the agent is shutting down. The next agent process reads the
        // state from disk.
        let _stopping = self.events.send(event).await;
    }

    fn probe_target(&self, network: Option<&RunNetwork>, dir: &RunDir, name: &str) -> ProbeTarget {
        ProbeTarget {
            endpoint: ProbeEndpoint::from_network(network),
            dir: dir.clone(),
            name: name.to_owned(),
            supervisor: Arc::clone(&self.supervisor),
            follows_redirects: dir.has_pod_directives(),
        }
    }

    /// Returns a future that runs one probe of a run with this network.
    pub(crate) fn probe_in(
        self: &Arc<Self>,
        network: Option<&RunNetwork>,
        dir: &RunDir,
        due_probe: DueProbe,
    ) -> impl Future<Output = (DueProbe, Result<(), String>)> + Send + use<> {
        let shared = Arc::clone(self);
        let target = self.probe_target(network, dir, &due_probe.name);
        let was_paused = dir.is_paused();
        async move {
            // An exec probe in a frozen cgroup would be frozen too and never finish.
            let response = if was_paused {
                Err("the agent has paused the task".to_owned())
            } else {
                shared.run_probe(&target, &due_probe.probe).await
            };
            // A frozen process cannot respond. Its readiness probe may fail, but its liveness and
            // startup probes count as successful.
            let is_paused = was_paused || target.dir.is_paused();
            if is_paused && due_probe.probe.kind != ProbeKind::Readiness {
                return (due_probe, Ok(()));
            }
            (due_probe, response)
        }
    }

    /// Runs a probe once a permit is available. The wait does not count towards the probe's
    /// timeout.
    async fn run_probe(&self, target: &ProbeTarget, probe: &ProbeSpec) -> Result<(), String> {
        let slots = match probe.action {
            ProbeAction::Command(_) => &self.exec_slots,
            ProbeAction::Http { .. }
            | ProbeAction::Tcp(_)
            | ProbeAction::Grpc { .. }
            | ProbeAction::Invalid(_) => &self.network_slots,
        };
        with_permit(slots, target.probe(probe)).await
    }
}

/// Runs a probe with a permit, which it holds for at most [`PERMIT_HOLD_MAX`].
async fn with_permit<T>(slots: &Semaphore, probe: impl Future<Output = T>) -> T {
    // The semaphores are never closed.
    let permit = slots.acquire().await;
    tokio::pin!(probe);
    match timeout(PERMIT_HOLD_MAX, &mut probe).await {
        Ok(result) => result,
        Err(_slow) => {
            drop(permit);
            probe.await
        }
    }
}

/// Reads a run's container status from its records. Returns an empty list for a plain command. Also
/// used for runs that finished while the agent was restarting.
///
/// # Errors
/// The records cannot be read.
pub(crate) fn status_notes(dir: &RunDir) -> io::Result<Vec<RunNote>> {
    let Some(ProbedRun { mut state, .. }) = load_run(dir, 0)? else {
        return Ok(vec![]);
    };
    refresh(&mut state, dir)?;
    let failure = state.saved_state().fault.map(RunNote::Failure);
    let status = state.status(dir.exit()?.is_some(), now());
    let status = RunNote::Containers(Arc::new(status));
    Ok(failure.into_iter().chain([status]).collect())
}

/// Probes one run until it finishes.
#[derive(Debug)]
pub(crate) struct ProbeWorker {
    shared: Arc<Prober>,
    id: RunId,
}

/// The status last reported to the task manager and the probe results last written to disk.
#[derive(Debug)]
struct LastProbeReport {
    status: Arc<ContainersReport>,
    saved_state: SavedProbeState,
}

impl ProbeWorker {
    /// Monitors the run until it finishes. Returns immediately for a plain command.
    pub(crate) async fn run(self) {
        let dir = self.shared.data_dir.run(&self.id);
        while let Err(error) = self.monitor(&dir).await {
            if !dir.path().exists() {
                return;
            }
            warn!(run = %self.id, %error, "cannot monitor the run's processes; retrying");
            sleep(RETRY_DELAY).await;
        }
    }

    async fn monitor(&self, dir: &RunDir) -> io::Result<()> {
        let mut hasher = DefaultHasher::new();
        self.id.to_string().hash(&mut hasher);
        let Some(opened) = load_run(dir, hasher.finish())? else {
            return Ok(());
        };
        let ProbedRun {
            mut state,
            network,
            grace_ms,
        } = opened;
        dir.ensure_process_dir()?;
        let changes = FileWatcher::new();
        changes.add_dir(dir.path())?;
        changes.add_dir(&dir.path().join("members"))?;
        let (mut probes, mut stops) = (JoinSet::new(), JoinSet::new());
        let mut last_report = None;
        refresh(&mut state, dir)?;
        while !is_finished(dir)? {
            let expired = state.check_deadline(now());
            for due_probe in state.due_probes(now()) {
                probes.spawn(self.shared.probe_in(network.as_ref(), dir, due_probe));
            }
            self.report_changes(&mut state, dir, &mut last_report).await;
            if let Some(failure) = expired {
                self.shared
                    .send(Event::Failing(self.id.clone(), failure))
                    .await;
            }
            let finished = tokio::select! {
                () = changes.wait() => {
                    refresh(&mut state, dir)?;
                    continue;
                }
                () = clock::sleep_until(state.wake_ms()) => continue,
                Some(finished) = probes.join_next() => finished,
                Some(_stopped) = stops.join_next() => continue,
            };
            let (due_probe, result) = finished.map_err(io::Error::other)?;
            debug!(run = %self.id, process = due_probe.name, ?result, "probe finished");
            match state.on_result(&due_probe, result, now()) {
                None => {}
                Some(ProbeVerdict::StopRun(failure)) => {
                    // Persist the probe failure before stopping the run, so that the reason
                    // survives an agent restart.
                    self.report_changes(&mut state, dir, &mut last_report).await;
                    self.shared
                        .send(Event::Failing(self.id.clone(), failure))
                        .await;
                }
                Some(ProbeVerdict::RestartContainer {
                    running,
                    grace_ms: own_ms,
                }) => {
                    let grace = Duration::from_millis(own_ms.unwrap_or(grace_ms));
                    let target = self
                        .shared
                        .probe_target(network.as_ref(), dir, &due_probe.name);
                    stops.spawn(stop_process(target, running, grace));
                }
            }
        }
        Ok(())
    }

    /// Persists the probe results and reports any status change to the task manager.
    async fn report_changes(
        &self,
        state: &mut RunProber,
        dir: &RunDir,
        last_report: &mut Option<LastProbeReport>,
    ) {
        if !state.has_started() {
            return;
        }
        let (status, saved_state) = (state.status(false, now()), state.saved_state());
        let before = last_report.as_ref();
        if before.is_none_or(|before| before.saved_state != saved_state)
            && let Err(error) = dir.write_probe_state(&saved_state)
        {
            debug!(run = %self.id, %error, "cannot persist probe results");
        }
        let has_changed = before.is_none_or(|before| *before.status != status);
        let status = Arc::new(status);
        if has_changed {
            let note = RunNote::Containers(Arc::clone(&status));
            self.shared.send(Event::Note(self.id.clone(), note)).await;
        }
        *last_report = Some(LastProbeReport {
            status,
            saved_state,
        });
    }
}

/// The probe state and settings of a run, loaded from its records.
struct ProbedRun {
    state: RunProber,
    network: Option<RunNetwork>,
    /// Grace period between the stop signal and SIGKILL.
    grace_ms: u64,
}

/// Loads a run for probing. Returns `None` for a plain command.
fn load_run(dir: &RunDir, jitter_seed: u64) -> io::Result<Option<ProbedRun>> {
    // Check for launch plans first. There may be thousands of plain commands, and this check is
    // cheaper than reading their specs.
    if !dir.has_plans() {
        return Ok(None);
    }
    let spec = dir.spec()?.unwrap_or_default();
    let Some(pod) = spec.container_spec else {
        return Ok(None);
    };
    let prepared = dir.prepared()?.unwrap_or_default();
    let network = prepared.network.clone();
    let earlier = dir.probe_state()?.unwrap_or_default();
    Ok(Some(ProbedRun {
        state: RunProber::new(pod, prepared, earlier, jitter_seed),
        network,
        grace_ms: spec.grace_ms.unwrap_or(DEFAULT_GRACE_MS),
    }))
}

/// Feeds the supervisor's records into the probe state.
fn refresh(state: &mut RunProber, dir: &RunDir) -> io::Result<()> {
    if let Some(started) = dir.started()? {
        state.on_started(started.at_us, now());
    }
    if dir.kill_record()?.is_some() {
        state.on_stopping();
    }
    for name in state.names() {
        let progress = dir.process_record(&name)?.unwrap_or_default();
        state.observe(&name, progress, now());
    }
    Ok(())
}

/// Returns true if the run has exited or its directory is gone. The directory can be gone without
/// an exit record if the disk was full and the exit was reported from memory.
fn is_finished(dir: &RunDir) -> io::Result<bool> {
    Ok(dir.exit()?.is_some() || !dir.path().exists())
}

/// Stops a process that failed a probe: runs its preStop hook, sends the stop signal, and sends
/// SIGKILL after the grace period. A marker file makes the supervisor treat the exit as a failure,
/// even with code 0.
async fn stop_process(target: ProbeTarget, running: (i32, u64), grace: Duration) {
    let deadline = Instant::now() + grace;
    let marker = target.dir.failure_marker(&target.name);
    if let Err(error) = File::create(&marker) {
        warn!(file = %marker.display(), %error, "cannot record the probe failure");
    }
    let plans = target.dir.plans().ok().flatten().unwrap_or_default();
    let plan = plans.into_iter().find(|plan| plan.name == target.name);
    let plan = plan.unwrap_or_default();
    let mut last = deadline;
    if let Some(HookAction::Command(hook)) = &plan.hooks.stopping {
        if let Err(reason) = run_pre_stop_hook(&target, hook, deadline).await {
            let process = &target.name;
            warn!(run = %target.dir.path().display(), process, reason, "preStop hook failed");
        }
        last = deadline.max(Instant::now() + GRACE_AFTER_HOOK_MIN);
    }
    let signal = super::kernel::signals::from_number(plan.stop_signal);
    if kill::signal_process(running, signal) {
        sleep_until(last).await;
        let _has_ended = kill::signal_process(running, Signal::KILL);
    } else {
        // The process had already exited. Remove the failure marker, so that it does not affect the
        // process after a restart.
        let _read_by_now = fs::remove_file(&marker);
    }
}

/// Runs the preStop hook.
async fn run_pre_stop_hook(
    target: &ProbeTarget,
    hook: &[String],
    deadline: Instant,
) -> Result<(), String> {
    match timeout_at(deadline, target.exec(hook)).await {
        Ok(Ok(done)) => done,
        Ok(Err(error)) => Err(format!("cannot run its command: {error}")),
        Err(_elapsed) => Err("it did not finish within the grace period".to_owned()),
    }
}

pub(crate) fn now() -> ProbeTime {
    ProbeTime {
        ms: clock::now_ms(),
        us: clock::now_us(),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;
    use std::process::{Child, Command};

    use rustix::process::getpid;
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;
    use crate::edge::kernel::procs;
    use crate::probe::spec::probe_specs;
    use crate::task::container_spec::{LifecycleHooks, ProcessPlan, ProcessRecord, RunContainers};
    use crate::task::{ExitCause, RunExit, RunSpec, StopReason};

    /// A timeout that even a slow host does not reach.
    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    struct ProbeFixture {
        data_dir: Arc<AgentDataDir>,
        id: RunId,
        inbox: mpsc::Receiver<Event>,
        _root: tempfile::TempDir,
    }

    impl ProbeFixture {
        /// Creates a run whose processes have not started yet, and its probe worker.
        fn new(members: &serde_json::Value) -> (Self, ProbeWorker) {
            let root = tempfile::tempdir().unwrap();
            let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
            let id = RunId::new("u", 0).unwrap();
            let pod: RunContainers = serde_json::from_value(json!({"members": members})).unwrap();
            let spec = RunSpec {
                container_spec: Some(pod),
                ..RunSpec::default()
            };
            data_dir.run(&id).create(&spec).unwrap();
            data_dir.run(&id).write_plans(&[]).unwrap();
            data_dir.run(&id).ensure_process_dir().unwrap();
            let (events, inbox) = mpsc::channel(64);
            let shared = Arc::new(Prober::new(Arc::clone(&data_dir), &[], events));
            let watch = ProbeWorker {
                shared,
                id: id.clone(),
            };
            let stage = Self {
                data_dir,
                id,
                inbox,
                _root: root,
            };
            (stage, watch)
        }

        fn started(&self, name: &str, pid: i32) {
            let progress = ProcessRecord {
                running: Some((pid, procs::stat(pid).unwrap().start_ticks)),
                started_us: Some(clock::now_us()),
                ..ProcessRecord::default()
            };
            self.data_dir
                .run(&self.id)
                .write_process_record(name, &progress)
                .unwrap();
        }

        /// Returns the first event that matches `is_it`.
        async fn wait_for(&mut self, is_it: impl Fn(&Event) -> bool) -> Event {
            let found = timeout(TEST_TIMEOUT, async {
                loop {
                    let event = self.inbox.recv().await.unwrap();
                    if is_it(&event) {
                        return event;
                    }
                }
            });
            found.await.unwrap()
        }
    }

    fn is_ready(event: &Event, wanted: bool) -> bool {
        let Event::Note(_, RunNote::Containers(status)) = event else {
            return false;
        };
        status
            .ready
            .as_ref()
            .is_some_and(|ready| ready.is_ready == wanted)
    }

    #[tokio::test]
    async fn server_is_ready_while_it_responds_and_its_run_fails_when_it_stops() {
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port();
        let check = json!({"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": 1});
        let container = json!({"name": "main", "readinessProbe": check, "livenessProbe": check});
        let (mut stage, watch) =
            ProbeFixture::new(&json!([{"role": "main", "container": container}]));
        let watch = tokio::spawn(watch.run());
        stage.started("main", getpid().as_raw_nonzero().get());
        stage.wait_for(|event| is_ready(event, true)).await;
        drop(server);
        let failure = stage
            .wait_for(|event| matches!(event, Event::Failing(..)))
            .await;
        let Event::Failing(_, failure) = failure else {
            unreachable!()
        };
        assert_eq!(failure.stop, StopReason::Unhealthy);
        assert!(
            failure.message.contains("cannot connect to 127.0.0.1"),
            "{failure:?}"
        );
        let dir = stage.data_dir.run(&stage.id);
        let notes = status_notes(&dir).unwrap();
        assert_eq!(
            notes[0],
            RunNote::Failure(failure.message),
            "the next agent knows, too"
        );
        let end = RunExit::without_start(ExitCause::SupervisorLost, 0);
        dir.write_exit(&end).unwrap();
        timeout(TEST_TIMEOUT, watch).await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn hanging_probes_do_not_block_others() {
        // The listener accepts connections but never responds.
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = server.local_addr().unwrap().port();
        let taking = async move {
            let mut taken = Vec::new();
            while let Ok((stream, _)) = server.accept().await {
                taken.push(stream);
            }
        };
        tokio::spawn(taking);
        let hangs = json!({"httpGet": {"port": port}, "timeoutSeconds": 3_600});
        let responses = json!({"tcpSocket": {"port": port}, "timeoutSeconds": 60});
        let (_stage, watch) = ProbeFixture::new(&json!([]));
        let request = |probe: &serde_json::Value| {
            let container = json!({"name": "main", "livenessProbe": probe});
            let container = serde_json::from_value(container).unwrap();
            let check = probe_specs(&container, &[], true).remove(0);
            let shared = Arc::clone(&watch.shared);
            let target = ProbeTarget {
                follows_redirects: false,
                endpoint: ProbeEndpoint::from_network(None),
                dir: shared.data_dir.run(&watch.id),
                name: "main".to_owned(),
                supervisor: Arc::new([]),
            };
            async move { shared.run_probe(&target, &check).await }
        };
        let mut hanging = JoinSet::new();
        for _ in 0..NETWORK_PROBES_MAX {
            hanging.spawn(request(&hangs));
        }
        // These probes take their permits before any other.
        while watch.shared.network_slots.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(
            timeout(TEST_TIMEOUT, request(&responses)).await.unwrap(),
            Ok(())
        );
    }

    #[tokio::test]
    async fn failed_probe_stops_only_the_sidecar_and_marks_it_failed() {
        let check = json!({"exec": {}, "periodSeconds": 1, "failureThreshold": 1});
        let container = json!({"name": "beside", "livenessProbe": check});
        let (stage, watch) =
            ProbeFixture::new(&json!([{"role": "sidecar", "container": container}]));
        let mut sidecar = KillOnDrop(Command::new("sleep").arg("1000").spawn().unwrap());
        stage.started("beside", i32::try_from(sidecar.0.id()).unwrap());
        let watch = tokio::spawn(watch.run());
        let ended = tokio::task::spawn_blocking(move || sidecar.0.wait().unwrap());
        let ended = timeout(TEST_TIMEOUT, ended).await.unwrap().unwrap();
        assert!(!ended.success());
        assert!(
            stage
                .data_dir
                .run(&stage.id)
                .failure_marker("beside")
                .exists()
        );
        watch.abort();
    }

    #[tokio::test]
    async fn pre_stop_hook_runs_before_a_failed_probe_stops_the_process() {
        let (stage, watch) = ProbeFixture::new(&json!([]));
        let dir = stage.data_dir.run(&stage.id);
        let mark = dir.path().join("mark");
        let plan = ProcessPlan {
            name: "main".to_owned(),
            // SIGUSR1, because `sleep` would inherit an ignored SIGINT if the tests run as a
            // background job.
            stop_signal: 10,
            hooks: LifecycleHooks {
                stopping: Some(HookAction::Command(vec![mark.display().to_string()])),
                ..LifecycleHooks::default()
            },
            ..ProcessPlan::default()
        };
        dir.write_plans(&[plan]).unwrap();
        let mut target = watch.shared.probe_target(None, &dir, "main");
        // A stand-in for the supervisor that creates the file named by its last argument.
        let script = r#"for word; do :; done; echo > "$word""#;
        target.supervisor = Arc::new(["/bin/sh", "-c", script].map(str::to_owned));
        let mut process = KillOnDrop(Command::new("sleep").arg("1000").spawn().unwrap());
        let pid = i32::try_from(process.0.id()).unwrap();
        let running = (pid, procs::stat(pid).unwrap().start_ticks);
        let stopping = tokio::spawn(stop_process(target, running, TEST_TIMEOUT));
        let ended = tokio::task::spawn_blocking(move || process.0.wait().unwrap());
        let ended = timeout(TEST_TIMEOUT, ended).await.unwrap().unwrap();
        assert_eq!(
            ended.signal(),
            Some(10),
            "the signal that the process wants"
        );
        assert!(mark.exists(), "the hook came first");
        stopping.abort();
    }

    /// A child process that is killed on drop.
    struct KillOnDrop(Child);

    impl Drop for KillOnDrop {
        fn drop(&mut self) {
            let _has_ended = self.0.kill();
        }
    }
}
