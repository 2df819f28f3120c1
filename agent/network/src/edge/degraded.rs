//! The condition `NetworkDegraded`, from what the agent reads on its host and what it measures.

use std::time::Duration;

use stoa_manifests::kinds::agent::NETWORK_DEGRADED;
use stoa_runtime::host_problem::HostProblem;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use super::cluster::{ClusterMember, read_range};
use super::problem::{ProblemCondition, ProblemText};
use crate::firewall::POD_RANGE;
use crate::peer_links::NetworkVerdict;

/// How long a message waits for the Pod range. Without it, its command looks the range up.
const RANGE_TIMEOUT: Duration = Duration::from_secs(5);

/// Writes the condition, forever.
pub(super) async fn report(
    member: &ClusterMember,
    mut host: watch::Receiver<Option<HostProblem>>,
    mut probes: watch::Receiver<NetworkVerdict>,
) {
    let condition = ProblemCondition::new(NETWORK_DEGRADED);
    let decided = Notify::new();
    let follow = async {
        loop {
            // The host's problem comes first, because it has the exact remedy.
            let measured = probes.borrow_and_update().clone();
            let read = host.borrow_and_update().clone();
            match read.map_or(measured, NetworkVerdict::Degraded) {
                // A firewall that looks open does not end the condition. Only the probes do.
                NetworkVerdict::Undecided => {}
                NetworkVerdict::Healthy => {
                    condition.set(None);
                    decided.notify_one();
                }
                NetworkVerdict::Degraded(problem) => {
                    condition.set(Some(describe(&problem, &member.client).await));
                    decided.notify_one();
                }
            }
            tokio::select! {
                _ = host.changed() => {}
                _ = probes.changed() => {}
            }
        }
    };
    let write = async {
        // A restart of the agent does not end the condition either.
        decided.notified().await;
        condition.report(&member.client, &member.agent).await;
    };
    tokio::join!(follow, write);
}

async fn describe(problem: &HostProblem, client: &kube::Client) -> ProblemText {
    let mut text = problem.to_string();
    if text.contains(POD_RANGE)
        && let Ok(Ok(Some((range, _)))) = timeout(RANGE_TIMEOUT, Box::pin(read_range(client))).await
    {
        text = text.replace(POD_RANGE, &range.to_string());
    }
    (problem.reason, text)
}
