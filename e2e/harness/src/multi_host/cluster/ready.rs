//! Waits for the cluster states in which scenarios start and end, querying any ready server.

use std::time::{Duration, Instant};

use kube::api::PostParams;
use kube::{Api, Client, ResourceExt};
use stoa_manifests::kinds::{Agent, AgentPhase, Constraint, ConstraintOperator, Task};
use stoa_manifests::lifecycle::TaskState;

use super::{MultiHostCluster, SERVERS, TENANT};
use crate::problems::{self, ProblemState};
use crate::{TestError, TestResult, connect, error, members, objects, wait};

/// Timeout for each wait. It allows for debug binaries on a host that is also compiling.
const READY_TIMEOUT: Duration = Duration::from_secs(90);

/// A server that takes longer to respond to `/readyz` is skipped.
const READYZ_TIMEOUT: Duration = Duration::from_secs(1);

impl MultiHostCluster {
    /// Waits for a ready server, and returns it with a client. On a busy host, a slow disk can cause an
    /// election at any time.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(in crate::multi_host) async fn any_ready_server(&self) -> TestResult<(String, Client)> {
        let find = async || self.find_ready_server().await;
        Box::pin(wait::until("a ready server", READY_TIMEOUT, find)).await
    }

    /// Like [`problems::expect`], on any ready server.
    pub(in crate::multi_host) async fn expect_problem(
        &self,
        words: &str,
        state: ProblemState,
    ) -> TestResult<()> {
        let (_, client) = self.any_ready_server().await?;
        problems::expect(&client, words, state).await
    }

    async fn find_ready_server(&self) -> TestResult<(String, Client)> {
        let mut reasons = Vec::new();
        for name in self.running_servers() {
            match wait::timeout("/readyz", READYZ_TIMEOUT, self.ready_client(name)).await {
                Ok(Ok(client)) => return Ok((name.to_owned(), client)),
                Ok(Err(error)) | Err(error) => reasons.push(format!("{name}: {error}")),
            }
        }
        let reasons = reasons.join("; ");
        Err(TestError::new(format!("no server is ready: {reasons}")))
    }

    async fn ready_client(&self, server: &str) -> TestResult<Client> {
        let client = self.client(server).await?;
        connect::get_text(&client, "/readyz").await?;
        Ok(client)
    }

    /// Waits until this server is ready.
    ///
    /// # Errors
    /// Fails if it exits, or on timeout.
    pub(in crate::multi_host) async fn wait_server_ready(&mut self, name: &str) -> TestResult<()> {
        let what = format!("server {name} to be ready");
        wait::until(&what, READY_TIMEOUT, async || {
            self.processes.get_mut(name)?.ensure_alive()?;
            self.ready_client(name).await.map(drop)
        })
        .await
    }

    /// Waits until this node has exited by itself.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(in crate::multi_host) async fn wait_exited(&mut self, name: &str) -> TestResult<()> {
        wait::until(&format!("{name} to exit"), READY_TIMEOUT, async || {
            error::ensure(self.processes.get_mut(name)?.reap(), || {
                "it runs".to_owned()
            })
        })
        .await
    }

    /// Waits until every agent is Ready.
    ///
    /// # Errors
    /// Fails if an agent exits, or on timeout.
    pub(in crate::multi_host) async fn wait_agents_ready(&mut self) -> TestResult<()> {
        for name in self.settings.agents {
            let what = format!("agent {name} to be Ready");
            wait::until(&what, READY_TIMEOUT, async || {
                self.processes.get_mut(name)?.ensure_alive()?;
                self.check_agent_phase(name, AgentPhase::Ready).await
            })
            .await?;
        }
        Ok(())
    }

    /// Checks that the agent is in this phase.
    ///
    /// # Errors
    /// Fails with the actual phase.
    pub(in crate::multi_host) async fn check_agent_phase(
        &self,
        name: &str,
        phase: AgentPhase,
    ) -> TestResult<()> {
        let (_, client) = self.any_ready_server().await?;
        let agents: Api<Agent> = Api::all(client);
        let found = agents.get(name).await?.status.unwrap_or_default().phase;
        error::ensure(found == phase, || format!("it is {found:?}"))
    }

    /// Waits until the cluster has exactly `count` members, all reachable voters.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(in crate::multi_host) async fn wait_all_voters(&self, count: usize) -> TestResult<()> {
        let what = format!("{count} reachable voters");
        wait::until(&what, READY_TIMEOUT, async || {
            let (_, client) = self.find_ready_server().await?;
            members::check_all_voters(&client, count).await.map(drop)
        })
        .await
    }

    /// Waits until all servers have the same state, and returns its revision and digest.
    ///
    /// # Errors
    /// Fails on timeout.
    pub(in crate::multi_host) async fn wait_converged(&self) -> TestResult<(u64, String)> {
        wait::until("the servers to agree", READY_TIMEOUT, async || {
            let (_, client) = self.find_ready_server().await?;
            members::agreed_state(&client, self.settings.servers.len()).await
        })
        .await
    }

    /// Returns the leader's name.
    ///
    /// # Errors
    /// Fails if no leader is elected in time.
    pub(in crate::multi_host) async fn leader(&self) -> TestResult<String> {
        wait::until("a leader", READY_TIMEOUT, async || {
            let (_, client) = self.find_ready_server().await?;
            members::leader(&client).await
        })
        .await
    }

    /// Returns the leader and the two followers.
    ///
    /// # Errors
    /// Fails if no leader is elected in time.
    pub(in crate::multi_host) async fn leader_and_followers(
        &self,
    ) -> TestResult<(String, [String; 2])> {
        let leader = self.leader().await?;
        let others = SERVERS.into_iter().filter(|name| *name != leader);
        let others: Vec<_> = others.map(str::to_owned).collect();
        match <[String; 2]>::try_from(others) {
            Ok(followers) => Ok((leader, followers)),
            Err(others) => Err(TestError::new(format!(
                "expected two followers of {leader}, found {others:?}"
            ))),
        }
    }

    /// Runs a task on this agent and returns the time from its creation until it is Finished.
    ///
    /// # Errors
    /// Fails if the task does not finish in time.
    pub(in crate::multi_host) async fn run_probe_task(
        &mut self,
        agent: &str,
    ) -> TestResult<Duration> {
        self.probes += 1;
        let mut task = objects::task(&format!("probe-{}", self.probes), TENANT, "true", "0.1");
        task.spec.constraints = vec![Constraint {
            attribute: "agent".to_owned(),
            operator: ConstraintOperator::In,
            values: vec![agent.to_owned()],
        }];
        let started = Instant::now();
        let mut is_created = false;
        wait::until(
            &format!("{agent} to run a task"),
            READY_TIMEOUT,
            async || {
                let (_, client) = self.find_ready_server().await?;
                if !is_created {
                    ensure_created(&client, &task).await?;
                    is_created = true;
                }
                let found = objects::tasks(&client).get(&task.name_any()).await?;
                let state = objects::state(&found);
                error::ensure(state == TaskState::Finished, || {
                    format!("it is {state} ({:?})", found.status)
                })
            },
        )
        .await?;
        Ok(started.elapsed())
    }
}

/// Creates a task idempotently: a conflict means that an earlier unacknowledged attempt succeeded.
///
/// # Errors
/// Fails if the task may not exist.
pub(in crate::multi_host) async fn ensure_created(client: &Client, task: &Task) -> TestResult<()> {
    match objects::tasks(client)
        .create(&PostParams::default(), task)
        .await
    {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 409 => Ok(()),
        Err(e) => Err(e.into()),
    }
}
