//! Tests of a worker whose supervisor's records the test writes.

use std::io::Read;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::getpid;
use serde_json::json;
use stoa_runtime::container_spec::{ProcessRecord, RunContainers};
use stoa_runtime::edge::files::run::RunClaim;
use stoa_runtime::edge::kernel::{clock, procs};
use stoa_runtime::{Started, StopReason};
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::edge::prepare::PreparerConfig;

/// A timeout that even a slow host does not reach.
const TEST_TIMEOUT: Duration = Duration::from_secs(60);

struct ProbeFixture {
    data_dir: Arc<AgentDataDir>,
    id: RunId,
    inbox: mpsc::Receiver<Event>,
    _supervisor: Child,
    _root: tempfile::TempDir,
}

/// Starts a process that ignores the worker's notifications, and exits when it is dropped.
fn start_supervisor() -> (Child, RunClaim) {
    let mut shell = Command::new("sh");
    shell.args(["-c", "trap '' USR1; echo; read -r line"]);
    shell.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = shell.spawn().unwrap();
    child.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let pid = i32::try_from(child.id()).unwrap();
    let claim = RunClaim {
        pid,
        ticks: procs::stat(pid).unwrap().start_ticks,
        forbids: false,
        is_released: false,
    };
    (child, claim)
}

impl ProbeFixture {
    /// Creates a run whose processes have not started yet.
    fn new(members: &serde_json::Value) -> (Self, LifecycleWorkers) {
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
        let (supervisor, claim) = start_supervisor();
        data_dir.run(&id).claim(&claim).unwrap();
        let prober = Arc::new(Prober::new(data_dir.clone(), &[], events.clone()));
        let preparer =
            RunPreparer::open(data_dir.clone(), events.clone(), PreparerConfig::default());
        let (preparer, client) = (Arc::new(preparer.unwrap()), LazyClient::default());
        let workers = LifecycleWorkers::new(data_dir.clone(), preparer, prober, events, client);
        let stage = Self {
            data_dir,
            id,
            inbox,
            _supervisor: supervisor,
            _root: root,
        };
        (stage, workers)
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
        let (ticks, at_us) = (0, clock::now_us());
        self.data_dir
            .run(&self.id)
            .write_pid(&Started { pid, ticks, at_us })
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
    // Keeps the port after the server has stopped.
    let reserved = tokio::net::TcpSocket::new_v4().unwrap();
    reserved.bind(([127, 0, 0, 1], 0).into()).unwrap();
    reserved.set_reuseaddr(true).unwrap();
    let port = reserved.local_addr().unwrap().port();
    let server = TcpListener::bind(("127.0.0.1", port)).await.unwrap();
    let check = json!({"tcpSocket": {"port": port}, "periodSeconds": 1, "failureThreshold": 1});
    let container = json!({"name": "main", "readinessProbe": check, "livenessProbe": check});
    let (mut stage, workers) =
        ProbeFixture::new(&json!([{"role": "main", "container": container}]));
    let watch = tokio::spawn(workers.manage(&stage.id));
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
    workers.stop(&stage.id).await;
    timeout(TEST_TIMEOUT, watch).await.unwrap().unwrap();
}
