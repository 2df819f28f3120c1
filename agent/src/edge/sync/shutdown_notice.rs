//! Notifies the servers that an agent is stopping its tasks, so that it gets no new ones, and then
//! that it has stopped, so that the servers need not wait for a heartbeat timeout.

use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_client::{Backoff, error_chain};
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::{Agent, AgentPhase};
use stoa_network::edge::agent_condition::write_condition;
use tokio::time::timeout;
use tracing::{debug, info};

/// The reasons of the `Ready=False` condition. Only the second makes the agent Unreachable.
const SHUTTING_DOWN: &str = "ShuttingDown";
const STOPPED: &str = "Stopped";

/// Reports that this agent is about to stop its tasks. Returns false if no server responds in time.
pub(crate) async fn announce(client: &kube::Client, agent: &str, limit: Duration) -> bool {
    let text = "the agent is stopping its tasks";
    write(client, agent, (SHUTTING_DOWN, text), limit).await
}

/// Reports that this agent and all its tasks have stopped.
pub(crate) async fn send(client: &kube::Client, agent: &str, limit: Duration) {
    let text = "the agent was stopped, along with its tasks";
    write(client, agent, (STOPPED, text), limit).await;
}

async fn write(
    client: &kube::Client,
    agent: &str,
    (reason, text): (&str, &str),
    limit: Duration,
) -> bool {
    let stopped = |_agent: &Agent| ready_condition("False", reason, text);
    let reported = async {
        let mut backoff = Backoff::exponential(20, 200);
        // Retry, because the servers may update the object concurrently.
        while let Err(error) = write_condition(client, agent, stopped).await {
            debug!(error = %error_chain(&error), "cannot report the agent's shutdown");
            backoff.sleep().await;
        }
    };
    let is_stored = timeout(limit, reported).await.is_ok();
    if !is_stored {
        info!(reason, "no server acknowledged the agent's shutdown");
    }
    is_stored
}

/// Returns true if the Agent object has a shutdown notice. A restarted agent must clear that
/// notice.
pub(crate) fn is_present(agent: &Agent) -> bool {
    let status = agent.status.as_ref();
    let mut conditions = status.into_iter().flat_map(|status| &status.conditions);
    conditions.any(|one| {
        one.kind == "Ready" && matches!(one.reason.as_deref(), Some(SHUTTING_DOWN | STOPPED))
    })
}

/// Clears the shutdown notice from the `Ready` condition.
///
/// The agent must do this itself, because the servers only write that condition when the agent's
/// phase changes. If the agent restarted before the servers saw the notice, its phase is still
/// `Ready`.
pub(crate) async fn clear(client: &kube::Client, agent: &str) -> kube::Result<()> {
    let started = |agent: &Agent| {
        let phase = agent.status.as_ref().map(|status| status.phase);
        let is_ready = phase == Some(AgentPhase::Ready);
        let status = if is_ready { "True" } else { "Unknown" };
        ready_condition(status, "Started", "the agent has restarted")
    };
    write_condition(client, agent, started).await
}

fn ready_condition(status: &str, reason: &str, message: &str) -> Condition {
    Condition {
        kind: "Ready".to_owned(),
        status: status.to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message.to_owned()),
        last_transition_time: Some(Time(Timestamp::now())),
    }
}
