//! Background load: one writer per server creates ConfigMaps sequentially, and one client launches
//! tasks. They record what was acknowledged, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use stoa_manifests::kinds::Task;
use tokio::task::JoinSet;

use super::cluster::{MultiHostCluster, SERVERS, TENANT, ensure_created};
use crate::{TestResult, error, objects, wait};

/// Interval between writes, short compared with the outages being measured.
const WRITE_INTERVAL: Duration = Duration::from_millis(25);

/// Interval between tasks: keeps the agents busy without overloading this host.
const LAUNCH_INTERVAL: Duration = Duration::from_millis(250);

/// Request timeout. It is short so that it does not inflate measured outages.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout for writes to resume after any fault.
const RESUME_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of acknowledgements that guarantees that some of the writes started after the call.
const RESUME_ACKS: usize = 10;

/// The running load. It stops when dropped.
#[derive(Debug)]
pub(super) struct BackgroundLoad {
    /// Aborted when it is dropped.
    workers: JoinSet<()>,
    log: Arc<Mutex<AckLog>>,
}

/// The acknowledged operations.
#[derive(Clone, Debug, Default)]
pub(super) struct AcknowledgedOps {
    /// Names of ConfigMaps.
    pub(super) writes: BTreeSet<String>,
    /// Names of tasks that must run once.
    pub(super) tasks: BTreeSet<String>,
}

impl AcknowledgedOps {
    /// Merges in the operations of another load.
    pub(super) fn merge(&mut self, mut other: Self) {
        self.writes.append(&mut other.writes);
        self.tasks.append(&mut other.tasks);
    }
}

/// The acknowledged operations and the longest gap between writes.
#[derive(Debug)]
struct AckLog {
    acked: AcknowledgedOps,
    last_ack: Instant,
    longest_gap: Duration,
}

impl AckLog {
    /// Records a write that was acknowledged at `now`.
    fn record_write(&mut self, name: String, now: Instant) {
        self.longest_gap = self.longest_outage(now);
        self.last_ack = now;
        self.acked.writes.insert(name);
    }

    /// Returns the longest gap between acknowledged writes, including the current one.
    fn longest_outage(&self, now: Instant) -> Duration {
        self.longest_gap
            .max(now.saturating_duration_since(self.last_ack))
    }
}

impl BackgroundLoad {
    /// Starts the load on all servers. Object names start with `prefix`.
    ///
    /// # Errors
    /// Fails if a server has not written its kubeconfig.
    pub(super) async fn start(cluster: &MultiHostCluster, prefix: &str) -> TestResult<Self> {
        Self::start_at(cluster, prefix, &SERVERS).await
    }

    /// Starts the load on these servers.
    ///
    /// # Errors
    /// Fails if one of them has not written its kubeconfig.
    pub(super) async fn start_at(
        cluster: &MultiHostCluster,
        prefix: &str,
        servers: &[&str],
    ) -> TestResult<Self> {
        let log = Arc::new(Mutex::new(AckLog {
            acked: AcknowledgedOps::default(),
            last_ack: Instant::now(),
            longest_gap: Duration::ZERO,
        }));
        let mut workers = JoinSet::new();
        let mut clients = Vec::new();
        for server in servers {
            let client = cluster.client(server).await?;
            let prefix = format!("{prefix}-{server}");
            workers.spawn(write_loop(client.clone(), prefix, Arc::clone(&log)));
            clients.push(client);
        }
        let tasks = tasks(prefix, "0.5", "0.1", &cluster.runs_dir());
        workers.spawn(launch_loop(clients, tasks, Arc::clone(&log)));
        Ok(Self { workers, log })
    }

    /// Waits until this many writes and tasks have been acknowledged in total.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(super) async fn wait_for_acks(&self, writes: usize, tasks: usize) -> TestResult<()> {
        let what = format!("{writes} writes and {tasks} tasks");
        wait::until(&what, RESUME_TIMEOUT, async || {
            let (written, launched) = self.counts();
            error::ensure(written >= writes && launched >= tasks, || {
                format!("{written} and {launched} were acknowledged")
            })
        })
        .await
    }

    /// Waits until writes that started after this call are acknowledged.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(super) async fn wait_resumed(&self) -> TestResult<()> {
        let (written, launched) = self.counts();
        self.wait_for_acks(written + RESUME_ACKS, launched + 1)
            .await
    }

    fn counts(&self) -> (usize, usize) {
        let log = lock(&self.log);
        (log.acked.writes.len(), log.acked.tasks.len())
    }

    /// Returns the longest gap between acknowledged writes since the previous call.
    pub(super) fn take_longest_outage(&self) -> Duration {
        let mut log = lock(&self.log);
        let longest = log.longest_outage(Instant::now());
        log.longest_gap = Duration::ZERO;
        longest
    }

    /// Stops the load and returns the acknowledged operations. Unacknowledged ones may or may not
    /// have been applied.
    pub(super) async fn stop(mut self) -> AcknowledgedOps {
        self.workers.shutdown().await;
        lock(&self.log).acked.clone()
    }
}

fn lock(log: &Mutex<AckLog>) -> MutexGuard<'_, AckLog> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates objects sequentially on one server, without retries.
async fn write_loop(client: Client, prefix: String, log: Arc<Mutex<AckLog>>) {
    let maps: Api<ConfigMap> = Api::namespaced(client, objects::NAMESPACE);
    for number in 0..u64::MAX {
        let name = format!("{prefix}-{number}");
        let mut map = ConfigMap::default();
        map.metadata.name = Some(name.clone());
        map.data = Some(BTreeMap::from([("number".to_owned(), number.to_string())]));
        let params = PostParams::default();
        let sent = tokio::time::timeout(REQUEST_TIMEOUT, maps.create(&params, &map)).await;
        if matches!(sent, Ok(Ok(_))) {
            lock(&log).record_write(name, Instant::now());
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

/// Creates tasks sequentially, retrying each on the next server until it is acknowledged.
async fn launch_loop(
    clients: Vec<Client>,
    tasks: impl Iterator<Item = Task>,
    log: Arc<Mutex<AckLog>>,
) {
    let mut turns = clients.iter().cycle();
    for task in tasks {
        for client in turns.by_ref() {
            let sent = tokio::time::timeout(REQUEST_TIMEOUT, ensure_created(client, &task)).await;
            tokio::time::sleep(LAUNCH_INTERVAL).await;
            if matches!(sent, Ok(Ok(()))) {
                lock(&log).acked.tasks.insert(task.name_any());
                break;
            }
        }
    }
}

/// Launches `count` tasks that each use one CPU for `seconds`, and returns their names.
///
/// # Errors
/// Fails if a create is not acknowledged.
pub(super) async fn launch_all(
    cluster: &MultiHostCluster,
    prefix: &str,
    count: usize,
    seconds: &str,
) -> TestResult<BTreeSet<String>> {
    let (_, client) = cluster.any_ready_server().await?;
    let mut names = BTreeSet::new();
    for task in tasks(prefix, seconds, "1", &cluster.runs_dir()).take(count) {
        ensure_created(&client, &task).await?;
        names.insert(task.name_any());
    }
    Ok(names)
}

/// Returns an endless sequence of tasks with this duration and CPU request. Each appends a line to
/// its own file when it runs.
fn tasks(
    prefix: &str,
    seconds: &str,
    cpus: &str,
    runs: &Path,
) -> impl Iterator<Item = Task> + Send + use<> {
    let (prefix, seconds, cpus) = (prefix.to_owned(), seconds.to_owned(), cpus.to_owned());
    let runs = runs.to_owned();
    (0_u64..).map(move |number| {
        let name = format!("{prefix}-{number}");
        let file = runs.join(&name);
        let script = format!("echo run >> {}; sleep {seconds}", file.display());
        objects::task(&name, TENANT, &script, &cpus)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ongoing_outage_is_counted() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut log = AckLog {
            acked: AcknowledgedOps::default(),
            last_ack: start,
            longest_gap: Duration::ZERO,
        };
        log.record_write("a".to_owned(), at(30));
        log.record_write("b".to_owned(), at(230));
        log.record_write("c".to_owned(), at(240));
        assert_eq!(log.longest_outage(at(250)), Duration::from_millis(200));
        assert_eq!(log.longest_outage(at(740)), Duration::from_millis(500));
        assert_eq!(log.acked.writes.len(), 3);
    }
}
