//! Waits for the preconditions of a test: servers ready, agents Ready, a leader elected.

use kube::Api;
use stoa_manifests::kinds::{Agent, AgentPhase};

use super::{READY_TIMEOUT, TestCluster};
use crate::{TestError, TestResult, connect, error, members, wait};

impl TestCluster {
    /// Waits until `/readyz` succeeds on every running server.
    ///
    /// # Errors
    /// Fails if a server exits, or on timeout.
    pub async fn wait_servers_ready(&mut self) -> TestResult<()> {
        for name in self.server_names() {
            if self.processes.is_running(&name) {
                self.wait_server_ready(&name).await?;
            }
        }
        Ok(())
    }

    async fn wait_server_ready(&mut self, name: &str) -> TestResult<()> {
        let kubeconfig = self.kubeconfig(name);
        let process = self.processes.get_mut(name)?;
        wait::until(
            &format!("server {name} to be ready"),
            READY_TIMEOUT,
            async || {
                process.ensure_alive()?;
                let client = connect::from_kubeconfig(&kubeconfig).await?;
                connect::get_text(&client, "/readyz").await.map(drop)
            },
        )
        .await
    }

    /// Waits until the API reports every started agent as Ready, with its status. An Agent is Ready
    /// from its creation, and the agent writes its address and capacity afterwards.
    ///
    /// # Errors
    /// Fails if an agent exits, or on timeout.
    pub async fn wait_agents_ready(&mut self) -> TestResult<()> {
        let Some(server) = self.running_server() else {
            return Err(TestError::new("no server is running"));
        };
        let api: Api<Agent> = Api::all(self.client(&server).await?);
        for name in self.agents.keys().cloned().collect::<Vec<_>>() {
            let process = self.processes.get_mut(&name)?;
            wait::until(
                &format!("agent {name} to be Ready"),
                READY_TIMEOUT,
                async || {
                    process.ensure_alive()?;
                    let status = api.get(&name).await?.status.unwrap_or_default();
                    let (phase, address) = (status.phase, status.address);
                    error::ensure(phase == AgentPhase::Ready && address.is_some(), || {
                        format!("{name} is {phase:?}, with the address {address:?}")
                    })
                },
            )
            .await?;
        }
        Ok(())
    }

    /// Waits until every replica is a reachable voter, so that the cluster can lose one.
    ///
    /// # Errors
    /// Fails on timeout.
    pub async fn wait_all_voters(&self) -> TestResult<()> {
        let server = self
            .running_server()
            .ok_or_else(|| TestError::new("no server is running"))?;
        let client = self.client(&server).await?;
        let count = self.server_names().len();
        wait::until(
            "all replicas to be reachable voters",
            READY_TIMEOUT,
            async || members::check_all_voters(&client, count).await.map(drop),
        )
        .await
    }

    /// Returns the leader's name, as reported by a running server.
    ///
    /// # Errors
    /// Fails if no leader is elected in time.
    pub async fn leader(&self) -> TestResult<String> {
        let server = self
            .running_server()
            .ok_or_else(|| TestError::new("no server is running"))?;
        let client = self.client(&server).await?;
        wait::until("a leader", READY_TIMEOUT, async || {
            members::leader(&client).await
        })
        .await
    }
}
