//! What the agent does before and after its main loop stops the tasks.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::info;

use super::AgentRunError;
use crate::edge::executor::objects::ExecutorObjects;
use crate::edge::prepare::RunPreparer;
use crate::edge::service_network::ServiceNetwork;
use crate::edge::shutdown::ShutdownSocket;
use crate::edge::sync::shutdown_notice;
use crate::edge::volume::LazyClient;
use crate::options::Options;

/// Timeout of each notice when the agent exits. The servers may be exiting too.
const EXIT_NOTICE_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of each notice when the host shuts down. It allows for an election.
const HOST_NOTICE_TIMEOUT: Duration = Duration::from_secs(5);

/// How the tasks are stopped.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShutdownPlan {
    pub(super) grace_max_ms: u64,
    /// Whether endpoints leave their Services first. That needs a server.
    pub(super) awaits_endpoints: bool,
}

/// The shutdown of an agent: by its exit, or by `stoa agent shutdown`.
pub(super) struct AgentShutdown {
    exit: CancellationToken,
    /// Set if the tasks stop when the agent exits.
    exit_grace_max_ms: Option<u64>,
    services: Arc<ServiceNetwork>,
    socket: ShutdownSocket,
    client: LazyClient,
    name: String,
    /// Set once the executor API runs.
    pub(super) executors: Arc<OnceLock<ExecutorObjects>>,
}

impl Options {
    /// The exit of a container's PID 1 stops that container, and therefore all tasks.
    pub(super) fn stops_tasks_on_exit(&self) -> bool {
        self.kill_tasks_on_exit || std::process::id() == 1
    }
}

impl AgentShutdown {
    pub(super) fn new(
        options: &Options,
        exit: CancellationToken,
        client: LazyClient,
        services: Arc<ServiceNetwork>,
    ) -> Self {
        let grace_max_ms = u64::try_from(options.exit_grace_max.as_millis()).unwrap_or(u64::MAX);
        Self {
            exit,
            exit_grace_max_ms: options.stops_tasks_on_exit().then_some(grace_max_ms),
            services,
            socket: ShutdownSocket::bind(&options.data_dir),
            client,
            name: options.name.clone(),
            executors: Arc::default(),
        }
    }

    /// Waits for a shutdown and announces it. Returns `None` if the tasks keep running.
    pub(super) async fn begin(&self) -> Option<ShutdownPlan> {
        let requested = self.exit.run_until_cancelled(self.socket.accept()).await;
        let Some(grace_max_ms) = requested.or(self.exit_grace_max_ms) else {
            self.services.hand_over().await;
            return None;
        };
        info!(grace_max_ms, "stopping all tasks");
        let is_announced = match self.client.get() {
            Some(client) => {
                shutdown_notice::announce(client, &self.name, self.notice_timeout()).await
            }
            None => false,
        };
        Some(ShutdownPlan {
            grace_max_ms,
            awaits_endpoints: is_announced && requested.is_some(),
        })
    }

    /// Whether the end of a task in a Mesos executor has yet to be stored.
    pub(super) fn has_executor_tasks(&self) -> bool {
        self.executors
            .get()
            .is_some_and(ExecutorObjects::has_running_tasks)
    }

    /// Releases what the stopped tasks have used, and returns when the agent may exit. `outcome` is
    /// that of the main loop.
    pub(super) async fn finish(
        self,
        outcome: Result<bool, AgentRunError>,
        mut components: JoinSet<Result<(), AgentRunError>>,
        preparer: &RunPreparer,
    ) -> Result<(), AgentRunError> {
        let is_requested = self.socket.has_request();
        // No heartbeat may follow the last notice.
        components.shutdown().await;
        preparer.networks.release_idle().await;
        if self.exit_grace_max_ms.is_some() || is_requested {
            self.services.dismiss_standby().await;
            self.services.remove_rules().await;
        }
        if outcome? {
            if let Some(client) = self.client.get() {
                shutdown_notice::send(client, &self.name, self.notice_timeout()).await;
            }
            preparer.release_stopped_pods().await;
        }
        drop(self.socket);
        if is_requested {
            // After an exit, the service manager would restart the agent, and the agent its Pods.
            info!("the shutdown is complete; restart the agent to run tasks again");
            self.exit.cancelled().await;
        }
        Ok(())
    }

    fn notice_timeout(&self) -> Duration {
        if self.socket.has_request() {
            HOST_NOTICE_TIMEOUT
        } else {
            EXIT_NOTICE_TIMEOUT
        }
    }
}
