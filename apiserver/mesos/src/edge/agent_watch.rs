//! `AgentWatch`: the maintenance windows and losses of all agents. All framework streams of a server
//! share one watch.

use std::sync::Arc;

use kube::Client;
use stoa_client::{Backoff, ObjectWatcher, Reflector};
use stoa_manifests::kinds::Agent;
use tokio::sync::{broadcast, watch};
use tokio_util::sync::CancellationToken;

use crate::operator::MessageCounters;
use crate::scheduler::agent_changes::{AgentChange, AgentPhases};
use crate::scheduler::session::MaintenanceWindowsByAgent;

/// The number of losses that a stream may fall behind: all agents of a very large cluster.
const LOSSES_MAX: usize = 8_192;

/// Receives what a framework's stream needs to know about agents.
#[derive(Debug)]
pub(super) struct AgentWatch {
    pub(super) windows: watch::Receiver<Arc<MaintenanceWindowsByAgent>>,
    /// The names of agents as they become unreachable or are deleted.
    pub(super) losses: broadcast::Receiver<String>,
}

impl AgentWatch {
    /// Watches the agents until `stop`.
    pub(super) fn start(
        client: Client,
        counters: MessageCounters,
        stop: CancellationToken,
    ) -> Self {
        let (known, windows) = watch::channel(Arc::default());
        let (lost, losses) = broadcast::channel(LOSSES_MAX);
        let report = move |name: String, change: AgentChange| {
            counters.count_agent(change);
            if change.is_loss() {
                _ = lost.send(name);
            }
        };
        tokio::spawn(stop.run_until_cancelled_owned(watch_agents(client, known, report)));
        Self { windows, losses }
    }

    /// Returns another receiver, for the losses from now on.
    pub(super) fn subscribe(&self) -> Self {
        Self {
            windows: self.windows.clone(),
            losses: self.losses.resubscribe(),
        }
    }
}

async fn watch_agents(
    client: Client,
    known: watch::Sender<Arc<MaintenanceWindowsByAgent>>,
    report: impl Fn(String, AgentChange),
) {
    let mut agents = ObjectWatcher::all(&client, Backoff::exponential(20, 1_000));
    let mut phases = AgentPhases::default();
    let mut windows = Reflector::default();
    let planned =
        |agent: &Agent| Some(agent.spec.maintenance.clone()).filter(|all| !all.is_empty());
    loop {
        let update = agents.next_retrying().await;
        for (name, change) in phases.apply(&update) {
            report(name, change);
        }
        for (key, _) in windows.apply(&update, planned) {
            known.send_modify(|all| match windows.records().get(&key) {
                Some(own) => _ = Arc::make_mut(all).insert(key.1, own.clone()),
                None => _ = Arc::make_mut(all).remove(&key.1),
            });
        }
    }
}
