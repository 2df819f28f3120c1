//! `MaintenanceCache`: the maintenance windows of all agents. All framework streams of a server
//! share one watch.

use std::sync::{Arc, OnceLock};

use client::{Backoff, ListWatchUpdate, ListWatcher, ObjectSource, error_chain};
use kube::{Api, Client, ResourceExt};
use manifests::kinds::Agent;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::scheduler::session::MaintenanceWindowsByAgent;

/// The agents' maintenance windows. The watch starts when the first framework subscribes.
#[derive(Debug, Default)]
pub(super) struct MaintenanceCache(OnceLock<watch::Receiver<Arc<MaintenanceWindowsByAgent>>>);

impl MaintenanceCache {
    /// Returns a receiver for the windows, which are updated until `stop`.
    pub(super) fn windows(
        &self,
        client: &Client,
        stop: &CancellationToken,
    ) -> watch::Receiver<Arc<MaintenanceWindowsByAgent>> {
        let start = || {
            let (sender, receiver) = watch::channel(Arc::default());
            let following = watch_windows(client.clone(), sender);
            tokio::spawn(stop.clone().run_until_cancelled_owned(following));
            receiver
        };
        self.0.get_or_init(start).clone()
    }
}

async fn watch_windows(client: Client, known: watch::Sender<Arc<MaintenanceWindowsByAgent>>) {
    let agents = ObjectSource::all(Api::<Agent>::all(client));
    let mut agents = ListWatcher::new(agents, Backoff::exponential(20, 1_000));
    // The windows received so far while a list is in progress. Until that list is complete,
    // framework streams keep seeing the previous one.
    let mut listed: Option<MaintenanceWindowsByAgent> = None;
    loop {
        let (name, windows) = match agents.next().await {
            Ok(ListWatchUpdate::Item(agent)) => (agent.name_any(), agent.spec.maintenance),
            Ok(ListWatchUpdate::Deleted(agent)) => (agent.name_any(), Vec::new()),
            Ok(ListWatchUpdate::Reset) => {
                listed = Some(MaintenanceWindowsByAgent::new());
                continue;
            }
            Ok(ListWatchUpdate::Synced(_)) => {
                _ = listed.take().map(|all| known.send_replace(Arc::new(all)));
                continue;
            }
            Err(error) => {
                tracing::debug!(error = %error_chain(&error), "cannot watch the maintenance windows of agents");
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
