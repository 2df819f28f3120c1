//! Fault injection campaign for the central guarantee: whichever process is killed or disk is lost,
//! every task runs exactly once, no acknowledged object is lost, and all replicas agree.

pub mod contention;
mod journal;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use kube::{Client, ResourceExt};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;

use crate::{ClusterConfig, TestCluster, TestError, TestResult, error, members, objects, wait};

/// Timeout for all tasks to finish after the last fault.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(180);

/// Concurrent writers.
const WRITERS: usize = 6;

/// Parameters of a campaign.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of tasks, each of which must run exactly once.
    pub tasks: usize,
    /// Number of rounds. Each kills the leader, kills an agent and wipes a follower.
    pub rounds: usize,
    /// Seed for the choice and timing of faults.
    pub seed: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            tasks: 300,
            rounds: 1,
            seed: 1,
        }
    }
}

/// Summary of a successful campaign.
#[derive(Clone, Debug)]
pub struct CampaignReport {
    /// Tasks that ran exactly once.
    pub tasks: usize,
    /// Descriptions of the injected faults, in order.
    pub faults: Vec<String>,
    /// Final revision of all replicas.
    pub revision: u64,
    /// Final state digest of all replicas.
    pub digest: String,
}

/// State of a running campaign.
struct Campaign {
    cluster: TestCluster,
    options: Options,
    random: StdRng,
    file: PathBuf,
    faults: Vec<String>,
}

/// Runs a campaign on a cluster of three servers and three agents.
///
/// # Errors
/// Fails with the details if a guarantee is violated.
pub async fn run(options: Options) -> TestResult<CampaignReport> {
    // Capacity for twelve tasks at once, so that launches continue through all the faults.
    let config = ClusterConfig::new(3, 3)
        .resources("cpus=4;mem=8Gi;disk=8Gi")
        .server_flags(&["--agent-timeout", "60s"]);
    let cluster = TestCluster::start(config).await?;
    objects::create_tenant(&cluster.client("s1").await?, "campaign", 1.0).await?;
    let mut campaign = Campaign {
        file: cluster.root().join("ran.txt"),
        random: StdRng::seed_from_u64(options.seed),
        cluster,
        options,
        faults: Vec::new(),
    };
    let clients = campaign.cluster.clients().await?;
    let writing = write_all(clients, campaign.options.tasks, campaign.file.clone());
    let (acknowledged, ()) = tokio::try_join!(writing, campaign.inject_faults())?;
    campaign.check(&acknowledged).await
}

/// Creates all tasks, round robin over the servers. Returns each task's acknowledged UID.
async fn write_all(
    clients: Vec<Client>,
    count: usize,
    file: PathBuf,
) -> TestResult<BTreeMap<String, String>> {
    let script = format!("echo \"$STOA_TASK\" >> {}; sleep 0.3", file.display());
    let writes = stream::iter(0..count).map(|number| {
        let task = objects::task(&format!("t{number:04}"), "campaign", &script, "1");
        let clients = clients.clone();
        async move {
            let created = objects::create_with_retry(&clients, number, &task).await?;
            let uid = created
                .uid()
                .ok_or_else(|| TestError::new("created without a uid"))?;
            Ok((task.name_any(), uid))
        }
    });
    writes.buffer_unordered(WRITERS).try_collect().await
}

impl Campaign {
    async fn inject_faults(&mut self) -> TestResult<()> {
        let steps = self.options.rounds * 3;
        for round in 0..self.options.rounds {
            self.wait_for_progress(round * 3, steps).await?;
            self.kill_the_leader().await?;
            self.wait_for_progress(round * 3 + 1, steps).await?;
            self.kill_an_agent().await?;
            self.wait_for_progress(round * 3 + 2, steps).await?;
            self.wipe_a_follower().await?;
        }
        Ok(())
    }

    /// Waits until enough tasks have run for fault `step` of `steps` to be due. The last fault
    /// comes at two thirds, which leaves work for the recovered cluster.
    async fn wait_for_progress(&mut self, step: usize, steps: usize) -> TestResult<()> {
        let due = self.options.tasks * (step + 1) / (steps * 3 / 2 + 1);
        let due = due + self.random.random_range(0..=self.options.tasks / 30);
        let file = self.file.clone();
        wait::until(
            &format!("{due} tasks to have run"),
            RECOVERY_TIMEOUT,
            async || {
                let ran = read_lines(&file).len();
                error::ensure(ran >= due, || format!("{ran} have"))
            },
        )
        .await
    }

    fn record_fault(&mut self, what: &str) {
        let line = format!("after {} runs: {what}", read_lines(&self.file).len());
        eprintln!("{line}");
        self.faults.push(line);
    }

    async fn kill_the_leader(&mut self) -> TestResult<()> {
        self.cluster.wait_all_voters().await?;
        let leader = self.cluster.leader().await?;
        self.cluster.kill(&leader).await?;
        self.record_fault(&format!("SIGKILL of the leader {leader}"));
        let next = self.cluster.leader().await?;
        self.record_fault(&format!("{next} is the leader; restarting {leader}"));
        self.cluster.restart(&leader)?;
        self.cluster.wait_servers_ready().await
    }

    async fn kill_an_agent(&mut self) -> TestResult<()> {
        let agent = format!("a{}", self.random.random_range(1..=3));
        self.cluster.kill(&agent).await?;
        self.record_fault(&format!("SIGKILL of the agent {agent}"));
        self.cluster.restart(&agent)?;
        self.cluster.wait_agents_ready().await?;
        self.record_fault(&format!("{agent} is back"));
        Ok(())
    }

    async fn wipe_a_follower(&mut self) -> TestResult<()> {
        self.cluster.wait_all_voters().await?;
        let leader = self.cluster.leader().await?;
        let mut followers = self.cluster.server_names();
        followers.retain(|name| *name != leader);
        let follower = followers.swap_remove(self.random.random_range(0..followers.len()));
        self.cluster.kill(&follower).await?;
        self.record_fault(&format!(
            "SIGKILL of the follower {follower}, its disk is lost"
        ));
        self.cluster.rejoin_wiped(&follower)?;
        self.cluster.wait_servers_ready().await?;
        self.cluster.wait_all_voters().await?;
        self.record_fault(&format!("{follower} has rejoined"));
        Ok(())
    }

    async fn check(
        mut self,
        acknowledged: &BTreeMap<String, String>,
    ) -> TestResult<CampaignReport> {
        self.cluster.wait_servers_ready().await?;
        let mut agreed_state = None;
        for client in self.cluster.clients().await? {
            let tasks = self.wait_all_finished(&client).await?;
            check_exactly_once(&read_lines(&self.file), acknowledged)?;
            check_all_exist(&tasks, acknowledged)?;
            let replicas = self.cluster.server_names().len();
            let agreed = wait::until("replicas to agree", RECOVERY_TIMEOUT, async || {
                members::agreed_state(&client, replicas).await
            });
            agreed_state = Some(agreed.await?);
        }
        let (revision, digest) =
            agreed_state.ok_or_else(|| TestError::new("there is no server"))?;
        self.cluster.finish();
        Ok(CampaignReport {
            tasks: acknowledged.len(),
            faults: self.faults,
            revision,
            digest,
        })
    }

    async fn wait_all_finished(&self, client: &Client) -> TestResult<Vec<Task>> {
        wait::until("every task to be Finished", RECOVERY_TIMEOUT, async || {
            let tasks = objects::list_tasks(client).await?;
            let mut others = tasks
                .iter()
                .filter(|t| objects::state(t) != TaskState::Finished);
            match others.next() {
                None => Ok(tasks),
                Some(task) => Err(TestError::new(format!(
                    "{} and {} others are not Finished; its status is {:?}",
                    task.name_any(),
                    others.count(),
                    task.status
                ))),
            }
        })
        .await
    }
}

/// Returns the lines that tasks have appended, or none if the file does not exist yet.
fn read_lines(file: &Path) -> Vec<String> {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines().map(str::to_owned).collect()
}

/// Checks that every acknowledged task ran exactly once and that nothing else ran.
fn check_exactly_once(ran: &[String], acknowledged: &BTreeMap<String, String>) -> TestResult<()> {
    let mut runs: BTreeMap<&str, usize> = BTreeMap::new();
    for name in ran {
        *runs.entry(name).or_default() += 1;
    }
    let twice: Vec<_> = runs.iter().filter(|&(_, &count)| count != 1).collect();
    let never: Vec<_> = acknowledged
        .keys()
        .filter(|n| !runs.contains_key(n.as_str()))
        .collect();
    let unexpected: Vec<_> = runs
        .keys()
        .filter(|n| !acknowledged.contains_key(**n))
        .collect();
    error::ensure(
        twice.is_empty() && never.is_empty() && unexpected.is_empty(),
        || {
            format!(
                "ran more than once: {twice:?}; never: {never:?}; never created: {unexpected:?}"
            )
        },
    )
}

/// Checks that every acknowledged task exists, has the same UID and is in its first attempt.
fn check_all_exist(tasks: &[Task], acknowledged: &BTreeMap<String, String>) -> TestResult<()> {
    let by_name: BTreeMap<_, _> = tasks.iter().map(|t| (t.name_any(), t)).collect();
    for (name, uid) in acknowledged {
        let task = by_name
            .get(name)
            .ok_or_else(|| TestError::new(format!("{name} is lost")))?;
        error::ensure(task.uid().as_ref() == Some(uid), || {
            format!("{name} has another uid")
        })?;
        let attempt = task.status.as_ref().map_or(0, |s| s.attempt);
        error::ensure(attempt == 0, || format!("{name} is in attempt {attempt}"))?;
    }
    error::ensure(tasks.len() == acknowledged.len(), || {
        format!("{} tasks exist", tasks.len())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_or_missing_run_is_detected() {
        let acknowledged: BTreeMap<_, _> = ["a", "b"]
            .map(|n| (n.to_owned(), "uid".to_owned()))
            .into_iter()
            .collect();
        let check = |ran: &str| {
            let ran: Vec<_> = ran.split_whitespace().map(str::to_owned).collect();
            check_exactly_once(&ran, &acknowledged).map_err(|f| f.to_string())
        };
        assert_eq!(check("a b"), Ok(()));
        assert!(check("a").unwrap_err().contains("never: [\"b\"]"));
        assert!(
            check("a b a")
                .unwrap_err()
                .contains("more than once: [(\"a\", 2)]")
        );
        assert!(
            check("a b c")
                .unwrap_err()
                .contains("never created: [\"c\"]")
        );
    }
}
