//! `AgentWatch`: the maintenance windows and losses of all agents. All framework streams of a server
//! share one watch.

use std::sync::Arc;

use client::{Backoff, ListWatchUpdate, ListWatcher, ObjectSource, error_chain};
use kube::{Api, Client, ResourceExt};
use manifests::kinds::Agent;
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
    let agents = ObjectSource::all(Api::<Agent>::all(client));
    let mut agents = ListWatcher::new(agents, Backoff::exponential(20, 1_000));
    let mut phases = AgentPhases::default();
    // The windows received so far while a list is in progress. Until that list is complete,
    // framework streams keep seeing the previous one.
    let mut listed: Option<MaintenanceWindowsByAgent> = None;
    loop {
        let update = match agents.next().await {
            Ok(update) => update,
            Err(error) => {
                tracing::debug!(error = %error_chain(&error), "cannot watch the agents");
                continue;
            }
        };
        for (name, change) in phases.apply(&update) {
            report(name, change);
        }
        let (name, windows) = match update {
            ListWatchUpdate::Item(agent) => (agent.name_any(), agent.spec.maintenance),
            ListWatchUpdate::Deleted(agent) => (agent.name_any(), Vec::new()),
            ListWatchUpdate::Reset => {
                listed = Some(MaintenanceWindowsByAgent::new());
                continue;
            }
            ListWatchUpdate::Synced(_) => {
                _ = listed.take().map(|all| known.send_replace(Arc::new(all)));
                continue;
            }
        };
        let apply = |all: &mut MaintenanceWindowsByAgent| {
            if windows.is_empty() {
                all.remove(&name);
            } else {
                all.insert(name, windows);
            }
        };
        match &mut listed {
            Some(all) => apply(all),
            None => known.send_modify(|all| apply(Arc::make_mut(all))),
        }
    }
}
