//! Background load: one writer per server creates ConfigMaps sequentially, and one client launches
//! tasks. They record what was acknowledged, and when.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use manifests::kinds::Task;
use tokio::task::JoinSet;

use super::cluster::{MultiHostCluster, SERVERS, TENANT, create_once};
use crate::{TestResult, error, objects, wait};

/// Interval between writes, short compared with the outages being measured.
const WRITE_INTERVAL: Duration = Duration::from_millis(25);

/// Interval between tasks: keeps the agents busy without overloading this host.
const LAUNCH_INTERVAL: Duration = Duration::from_millis(250);

/// Request timeout. It is short so that it does not inflate measured outages.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(500);

/// Timeout for writes to resume after any fault.
const RESUME_MAX: Duration = Duration::from_secs(60);

/// Number of acknowledgements that guarantees that some of the writes started after the call.
const RESUMED: usize = 10;

/// The running load. It stops when dropped.
#[derive(Debug)]
pub(super) struct BackgroundLoad {
    /// Aborted when it is dropped.
    work: JoinSet<()>,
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
    pub(super) fn add(&mut self, mut other: Self) {
        self.writes.append(&mut other.writes);
        self.tasks.append(&mut other.tasks);
    }
}

/// The acknowledged operations and the longest gap between writes.
#[derive(Debug)]
struct AckLog {
    done: AcknowledgedOps,
    last: Instant,
    longest: Duration,
}

impl AckLog {
    /// Records a write that was acknowledged at `now`.
    fn write(&mut self, name: String, now: Instant) {
        self.longest = self.longest_outage(now);
        self.last = now;
        self.done.writes.insert(name);
    }

    /// Returns the longest gap between acknowledged writes, including the current one.
    fn longest_outage(&self, now: Instant) -> Duration {
        self.longest.max(now.saturating_duration_since(self.last))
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
            done: AcknowledgedOps::default(),
            last: Instant::now(),
            longest: Duration::ZERO,
        }));
        let mut work = JoinSet::new();
        let mut clients = Vec::new();
        for server in servers {
            let client = cluster.client(server).await?;
            let prefix = format!("{prefix}-{server}");
            work.spawn(write(client.clone(), prefix, Arc::clone(&log)));
            clients.push(client);
        }
        let tasks = tasks(prefix, "0.5", "0.1", &cluster.runs());
        work.spawn(launch(clients, tasks, Arc::clone(&log)));
        Ok(Self { work, log })
    }

    /// Waits until this many writes and tasks have been acknowledged in total.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(super) async fn reaches(&self, writes: usize, tasks: usize) -> TestResult<()> {
        let what = format!("{writes} writes and {tasks} tasks");
        wait::until(&what, RESUME_MAX, async || {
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
    pub(super) async fn resumes(&self) -> TestResult<()> {
        let (written, launched) = self.counts();
        self.reaches(written + RESUMED, launched + 1).await
    }

    fn counts(&self) -> (usize, usize) {
        let log = lock(&self.log);
        (log.done.writes.len(), log.done.tasks.len())
    }

    /// Returns the longest gap between acknowledged writes since the previous call.
    pub(super) fn take_longest_outage(&self) -> Duration {
        let mut log = lock(&self.log);
        let longest = log.longest_outage(Instant::now());
        log.longest = Duration::ZERO;
        longest
    }

    /// Stops the load and returns the acknowledged operations. Unacknowledged ones may or may not
    /// have been applied.
    pub(super) async fn stop(mut self) -> AcknowledgedOps {
        self.work.shutdown().await;
        lock(&self.log).done.clone()
    }
}

fn lock(log: &Mutex<AckLog>) -> MutexGuard<'_, AckLog> {
    log.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Creates objects sequentially on one server, without retries.
async fn write(client: Client, prefix: String, log: Arc<Mutex<AckLog>>) {
    let maps: Api<ConfigMap> = Api::namespaced(client, objects::NAMESPACE);
    for number in 0_u64.. {
        let name = format!("{prefix}-{number}");
        let mut map = ConfigMap::default();
        map.metadata.name = Some(name.clone());
        map.data = Some(BTreeMap::from([("number".to_owned(), number.to_string())]));
        let params = PostParams::default();
        let sent = tokio::time::timeout(REQUEST_TIMEOUT, maps.create(&params, &map)).await;
        if matches!(sent, Ok(Ok(_))) {
            lock(&log).write(name, Instant::now());
        }
        tokio::time::sleep(WRITE_INTERVAL).await;
    }
}

/// Creates tasks sequentially, retrying each on the next server until it is acknowledged.
async fn launch(clients: Vec<Client>, tasks: impl Iterator<Item = Task>, log: Arc<Mutex<AckLog>>) {
    let mut turns = clients.iter().cycle();
    for task in tasks {
        for client in turns.by_ref() {
            let sent = tokio::time::timeout(REQUEST_TIMEOUT, create_once(client, &task)).await;
            tokio::time::sleep(LAUNCH_INTERVAL).await;
            if matches!(sent, Ok(Ok(()))) {
                lock(&log).done.tasks.insert(task.name_any());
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
    let (_, client) = cluster.serving().await?;
    let mut names = BTreeSet::new();
    for task in tasks(prefix, seconds, "1", &cluster.runs()).take(count) {
        create_once(&client, &task).await?;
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
    fn a_silence_counts_while_it_lasts() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut log = AckLog {
            done: AcknowledgedOps::default(),
            last: start,
            longest: Duration::ZERO,
        };
        log.write("a".to_owned(), at(30));
        log.write("b".to_owned(), at(230));
        log.write("c".to_owned(), at(240));
        assert_eq!(log.longest_outage(at(250)), Duration::from_millis(200));
        assert_eq!(log.longest_outage(at(740)), Duration::from_millis(500));
        assert_eq!(log.done.writes.len(), 3);
    }
}
