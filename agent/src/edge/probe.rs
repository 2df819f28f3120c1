//! Runs liveness, readiness and startup probes. Each run's worker schedules them, and the decisions
//! are made in `crate::probe`.

mod handler;
pub(crate) mod mesos_checks;
pub(crate) mod namespace;

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustix::process::Signal;
use stoa_runtime::DEFAULT_GRACE_MS;
use stoa_runtime::container_spec::{HookAction, LifecyclePolicy, RunNetwork};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::kernel::readonly_exe::ReadOnlyExe;
use stoa_runtime::edge::process::kill;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tracing::warn;

use self::handler::{ProbeEndpoint, ProbeTarget};
use crate::probe::run_prober::{DueProbe, ProbeTime};
use crate::probe::spec::{ProbeAction, ProbeKind, ProbeSpec};
use crate::task::Event;

/// Maximum concurrent exec probes. Each spawns a process.
const EXEC_PROBES_MAX: usize = 16;

/// Maximum concurrent network probes (HTTP, TCP, gRPC).
const NETWORK_PROBES_MAX: usize = 256;

/// Maximum time that a probe holds its concurrency permit. A probe that is still waiting after this
/// long uses few resources. Without this limit, a few hanging tasks with long timeouts would block
/// all other probes.
const PERMIT_HOLD_MAX: Duration = Duration::from_secs(2);

/// Minimum time between the stop signal and SIGKILL, however long the preStop hook took. Same as
/// the kubelet.
const GRACE_AFTER_HOOK_MIN: Duration = Duration::from_secs(2);

/// State shared by the workers of all runs.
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

    /// Returns a future that stops an unhealthy container without its supervisor.
    pub(crate) fn stop_undirected(
        &self,
        dir: &RunDir,
        failed: &DueProbe,
        grace_ms: Option<u64>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let grace = Duration::from_millis(grace_ms.unwrap_or(DEFAULT_GRACE_MS));
        stop_process(
            self.probe_target(None, dir, &failed.name),
            failed.running,
            grace,
        )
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
            follows_redirects: false,
        }
    }

    /// Returns a future that runs one probe of a run with this network.
    pub(crate) fn probe_in(
        self: &Arc<Self>,
        network: Option<&RunNetwork>,
        dir: &RunDir,
        policy: &LifecyclePolicy,
        due_probe: DueProbe,
    ) -> impl Future<Output = (DueProbe, Result<(), String>)> + Send + use<> {
        let shared = Arc::clone(self);
        let target = ProbeTarget {
            follows_redirects: policy.probes_follow_redirects,
            ..self.probe_target(network, dir, &due_probe.name)
        };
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
    let signal = stoa_runtime::edge::kernel::signals::from_number(plan.stop_signal);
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

    use serde_json::json;
    use stoa_runtime::container_spec::{LifecycleHooks, ProcessPlan};
    use stoa_runtime::edge::kernel::procs;
    use stoa_runtime::{RunId, RunSpec};
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;

    use super::*;
    use crate::probe::spec::probe_specs;

    /// A timeout that even a slow host does not reach.
    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    fn prober(root: &Path) -> (Arc<Prober>, RunDir) {
        let data_dir = Arc::new(AgentDataDir::open(root).unwrap());
        let dir = data_dir.run(&RunId::new("u", 0).unwrap());
        dir.create(&RunSpec::default()).unwrap();
        (
            Arc::new(Prober::new(data_dir, &[], mpsc::channel(1).0)),
            dir,
        )
    }

    #[tokio::test]
    #[ignore = "system tier: real deadlines"]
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
        let root = tempfile::tempdir().unwrap();
        let (prober, dir) = prober(root.path());
        let request = |probe: &serde_json::Value| {
            let container = json!({"name": "main", "livenessProbe": probe});
            let container = serde_json::from_value(container).unwrap();
            let check = probe_specs(&container, &[], true).remove(0);
            let shared = Arc::clone(&prober);
            let target = ProbeTarget {
                follows_redirects: false,
                endpoint: ProbeEndpoint::from_network(None),
                dir: dir.clone(),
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
        while prober.network_slots.available_permits() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(
            timeout(TEST_TIMEOUT, request(&responses)).await.unwrap(),
            Ok(())
        );
    }

    #[tokio::test]
    async fn pre_stop_hook_runs_before_a_failed_probe_stops_the_process() {
        let root = tempfile::tempdir().unwrap();
        let (prober, dir) = prober(root.path());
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
        let mut target = prober.probe_target(None, &dir, "main");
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
