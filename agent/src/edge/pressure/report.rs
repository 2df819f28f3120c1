//! Writes the pressure conditions to the Agent.

use std::time::Duration;

use stoa_client::{Backoff, error_chain};
use stoa_manifests::condition::Condition;
use stoa_network::edge::agent_condition::write_condition;
use tokio::sync::watch;
use tracing::debug;

/// Interval at which a condition is rewritten while it is True. The Agent
/// object may have been deleted and recreated without the condition.
const RESYNC_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum backoff between attempts to write the condition.
const BACKOFF_MAX_MS: u64 = 5_000;

/// Writes each new condition to the Agent object.
pub(crate) async fn report_conditions(
    client: &kube::Client,
    agent: &str,
    mut receiver: watch::Receiver<Option<Condition>>,
) {
    loop {
        let current = receiver.borrow().clone();
        let is_short = current.is_some_and(|current_condition| current_condition.status == "True");
        let interval = if is_short {
            RESYNC_INTERVAL
        } else {
            Duration::MAX
        };
        if let Ok(Err(_ended)) = tokio::time::timeout(interval, receiver.changed()).await {
            return;
        }
        let mut backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
        loop {
            let Some(current_condition) = receiver.borrow_and_update().clone() else {
                break;
            };
            match write_condition(client, agent, |_agent| current_condition).await {
                Ok(()) => break,
                // Either the agent is still registering, or the write conflicted with another
                // update. If the servers are unreachable, the heartbeat loop logs that.
                Err(error) => {
                    debug!(error = %error_chain(&error), "cannot update a pressure condition yet")
                }
            }
            backoff.sleep().await;
        }
    }
}
