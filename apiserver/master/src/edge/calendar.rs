//! `Calendar`: the maintenance windows of all agents, followed once for all streams of a server.

use std::sync::{Arc, OnceLock};

use client::{Backoff, Change, Follow, Objects, chain};
use kube::{Api, Client, ResourceExt};
use manifests::kinds::Agent;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::scheduler::session::Windows;

/// When agents will be away. A server to which no framework subscribes follows nothing.
#[derive(Debug, Default)]
pub(super) struct Calendar(OnceLock<watch::Receiver<Arc<Windows>>>);

impl Calendar {
    /// The windows, kept up to date until `stop`.
    pub(super) fn windows(
        &self,
        client: &Client,
        stop: &CancellationToken,
    ) -> watch::Receiver<Arc<Windows>> {
        let begin = || {
            let (sender, receiver) = watch::channel(Arc::default());
            let following = follow(client.clone(), sender);
            tokio::spawn(stop.clone().run_until_cancelled_owned(following));
            receiver
        };
        self.0.get_or_init(begin).clone()
    }
}

async fn follow(client: Client, known: watch::Sender<Arc<Windows>>) {
    let agents = Objects::all(Api::<Agent>::all(client));
    let mut agents = Follow::new(agents, Backoff::doubling(20, 1_000));
    // What a list has named so far. The streams keep the last whole one meanwhile.
    let mut listed: Option<Windows> = None;
    loop {
        let (name, windows) = match agents.next().await {
            Ok(Change::Item(agent)) => (agent.name_any(), agent.spec.maintenance),
            Ok(Change::Gone(agent)) => (agent.name_any(), Vec::new()),
            Ok(Change::Reset) => {
                listed = Some(Windows::new());
                continue;
            }
            Ok(Change::Synced(_)) => {
                _ = listed.take().map(|all| known.send_replace(Arc::new(all)));
                continue;
            }
            Err(error) => {
                tracing::debug!(error = %chain(&error), "cannot follow the maintenance of agents");
                continue;
            }
        };
        let note = |all: &mut Windows| {
            if windows.is_empty() {
                all.remove(&name);
            } else {
                all.insert(name, windows);
            }
        };
        match &mut listed {
            Some(all) => note(all),
            None => known.send_modify(|all| note(Arc::make_mut(all))),
        }
    }
}
