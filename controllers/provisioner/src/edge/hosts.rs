//! `GroupHosts`: starts and stops hosts, with the site's commands or at a lender.

use std::sync::Mutex;
use std::time::Duration;

use kube::Client;
use stoa_client::{ApiRequestError, Backoff, error_chain};
use stoa_log_throttle::LogThrottle;
use stoa_manifests::kinds::agent_group::AgentToken;
use stoa_manifests::resources::{GPUS, ResourceList};

use super::command::{self, CommandControl};
use super::lender::Lender;
use crate::lent_pod::agent_pod;
use crate::status::HostStatus;

/// How long a request to either cluster may take.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a status command may run. A notice is often only two minutes.
const STATUS_TIMEOUT: Duration = Duration::from_secs(30);

/// Where hosts come from.
#[derive(Debug)]
pub enum HostProvider {
    /// Shell commands.
    Commands {
        /// Starts the host `$STOA_NAME`.
        start: String,
        /// Stops it, and succeeds if it does not exist.
        stop: String,
        /// Prints its [`HostStatus`].
        status: Option<String>,
    },
    /// Pods in another cluster.
    Lender(Box<Lender>),
}

impl HostProvider {
    pub(super) fn status_command(&self) -> Option<&str> {
        match self {
            Self::Commands { status, .. } => status.as_deref(),
            Self::Lender(_) => None,
        }
    }
}

/// The hosts of one group.
pub(super) struct GroupHosts {
    pub(super) home: Client,
    /// The group's name and uid.
    pub(super) group: (String, String),
    /// The URLs at which hosts reach the servers, separated by commas.
    pub(super) servers: String,
    pub(super) provider: HostProvider,
    pub(super) stop_timeout: Duration,
    /// By status code.
    pub(super) write_failures: Mutex<LogThrottle<Option<u16>>>,
}

/// Limits the time that a request takes.
pub(super) async fn in_time<T>(
    request: impl Future<Output = kube::Result<T>>,
) -> Result<T, ApiRequestError> {
    let late =
        |_elapsed| kube::Error::Service(format!("no response within {REQUEST_TIMEOUT:?}").into());
    Ok(tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(request))
        .await
        .map_err(late)??)
}

impl GroupHosts {
    fn env(&self, name: &str) -> Vec<(&'static str, String)> {
        vec![
            ("STOA_NAME", name.to_owned()),
            ("STOA_AGENT_GROUP", self.group.0.clone()),
        ]
    }

    pub(super) async fn start(
        &self,
        name: &str,
        mut resources: ResourceList,
        control: &CommandControl,
    ) -> Result<(), String> {
        let token = control.abort.run_until_cancelled(self.token(name)).await;
        let token = token
            .ok_or("its start was aborted")?
            .map_err(|error| format!("cannot get its token: {}", error_chain(&error)))?;
        // The agent would otherwise offer all GPUs of the lender's host.
        if matches!(self.provider, HostProvider::Lender(_)) && !resources.names(GPUS) {
            resources.insert(GPUS, 0);
        }
        let amounts: Vec<_> = resources
            .iter()
            .map(|(name, amount)| format!("{name}={amount}"))
            .collect();
        let mut env = self.env(name);
        env.extend([
            ("STOA_TOKEN", token),
            ("STOA_SERVER", self.servers.clone()),
            ("STOA_RESOURCES", amounts.join(";")),
        ]);
        match &self.provider {
            HostProvider::Commands { start, .. } => command::run(start, env, name, control)
                .await
                .map_err(|error| format!("the start command {error}")),
            HostProvider::Lender(lender) => {
                let pod = agent_pod(
                    &lender.template,
                    (&self.group.0, &self.group.1),
                    name,
                    &resources,
                    env,
                );
                lender.create(&pod).await.map_err(|error| {
                    format!(
                        "the lender has not created its Pod: {}",
                        error_chain(&error)
                    )
                })
            }
        }
    }

    async fn token(&self, name: &str) -> Result<String, ApiRequestError> {
        let mut backoff = Backoff::exponential(100, 2_000);
        loop {
            let request = http::Request::post(format!("/apis/stoa.dev/v1/agents/{name}/token"));
            let request = request.body(Vec::new()).map_err(kube::Error::HttpError)?;
            match in_time(stoa_client::request::<AgentToken>(&self.home, request)).await {
                Err(error) if error.is_transient() => backoff.sleep().await,
                outcome => return outcome.map(|response| response.status.token),
            }
        }
    }

    pub(super) async fn check(&self, script: &str, name: &str) -> Result<HostStatus, String> {
        let control = CommandControl::default();
        let command = command::output(script, self.env(name), &control);
        let output = control.within(STATUS_TIMEOUT, command).await;
        let status = output.and_then(|output| output.parse());
        status.map_err(|error| format!("the status command {error}"))
    }

    pub(super) async fn stop(&self, name: &str) -> Result<(), String> {
        match &self.provider {
            HostProvider::Commands { stop, .. } => {
                let control = CommandControl::default();
                let command = command::run(stop, self.env(name), name, &control);
                let outcome = control.within(self.stop_timeout, command).await;
                outcome.map_err(|error| format!("the stop command {error}"))
            }
            HostProvider::Lender(lender) => {
                match tokio::time::timeout(self.stop_timeout, lender.delete(name, &self.group.1))
                    .await
                {
                    Ok(outcome) => outcome.map_err(|error| {
                        format!(
                            "the lender has not deleted its Pod: {}",
                            error_chain(&error)
                        )
                    }),
                    Err(_elapsed) => Err("its Pod at the lender has not ended in time".to_owned()),
                }
            }
        }
    }
}
