//! Reports a problem of the host as a condition of the Agent, and so of its Node.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_client::Api;
use stoa_client::{Backoff, error_chain};
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::Agent;
use tokio::sync::watch;
use tracing::{debug, warn};

use crate::edge::agent_condition::write_condition;

/// Interval at which failed steps are repeated, and at which routes and rules that another program
/// has removed are restored.
pub(super) const RESYNC_INTERVAL: Duration = Duration::from_secs(10);

/// A CamelCase reason and a message.
pub type ProblemText = (&'static str, String);

/// A condition that is True while there is a problem. It is absent until the first one.
#[derive(Debug)]
pub struct ProblemCondition {
    kind: &'static str,
    current: watch::Sender<Option<ProblemText>>,
}

impl ProblemCondition {
    /// Creates a condition of this type, without a problem.
    #[must_use]
    pub fn new(kind: &'static str) -> Self {
        Self {
            kind,
            current: watch::Sender::new(None),
        }
    }

    pub(super) fn is_present(&self) -> bool {
        self.current.borrow().is_some()
    }

    /// Returns the message of the current problem.
    #[must_use]
    pub fn message(&self) -> Option<String> {
        self.current.borrow().clone().map(|(_, message)| message)
    }

    /// Replaces the problem, and logs a new one.
    pub fn set(&self, problem: Option<ProblemText>) {
        if *self.current.borrow() != problem {
            if let Some((_, message)) = &problem {
                warn!("{message}");
            }
            self.current.send_replace(problem);
        }
    }

    /// Writes every change to the Agent, forever.
    pub async fn report(&self, client: &kube::Client, agent: &str) {
        let mut changes = self.current.subscribe();
        loop {
            let mut backoff = Backoff::exponential(100, 5_000);
            while let Err(error) = self.write(client, agent).await {
                debug!(error = %error_chain(&error), "cannot update {} yet", self.kind);
                backoff.sleep().await;
            }
            // Waiting fails only without a sender.
            drop(changes.changed().await);
        }
    }

    async fn write(&self, client: &kube::Client, agent: &str) -> kube::Result<()> {
        let problem = self.current.borrow().clone();
        if problem.is_none() {
            let stored = Api::<Agent>::all(client.clone()).get_opt(agent).await?;
            let status = stored.and_then(|agent| agent.status).unwrap_or_default();
            if status.conditions.iter().all(|one| one.kind != self.kind) {
                return Ok(());
            }
        }
        let status = if problem.is_some() { "True" } else { "False" };
        let (reason, message) = problem.unzip();
        let condition = Condition {
            kind: self.kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.unwrap_or("Resolved").to_owned()),
            message,
            last_transition_time: Some(Time(Timestamp::now())),
        };
        write_condition(client, agent, |_agent| condition).await
    }
}
