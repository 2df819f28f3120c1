//! Polls the leader for the age of each agent's last heartbeat, at the interval that the core
//! requests.

use std::time::Duration;

use kube::Client;
use stoa_manifests::wire::HeartbeatAges;
use tokio::sync::watch;

use super::watch::Inbox;
use crate::event::Event;

const PATH: &str = "/apis/stoa.dev/v1/heartbeats";

/// Retry delay after a failed request. No task is placed before the first response, because until
/// then the controllers do not know whether the agents have reported their runs.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Polls until the inbox is closed. A new interval takes effect immediately.
pub(super) async fn poll(
    client: Client,
    epoch: u64,
    inbox: Inbox,
    mut interval: watch::Receiver<Duration>,
) {
    loop {
        let heartbeats = fetch_ages(&client, epoch).await;
        let max = if heartbeats.is_some() {
            Duration::MAX
        } else {
            RETRY_DELAY
        };
        if let Some(heartbeats) = heartbeats
            && inbox.send(Event::Heartbeats(heartbeats)).await.is_err()
        {
            return;
        }
        let delay = max.min(*interval.borrow_and_update());
        tokio::select! {
            () = tokio::time::sleep(delay) => {}
            changed = interval.changed() => if changed.is_err() { return },
        }
    }
}

async fn fetch_ages(client: &Client, epoch: u64) -> Option<HeartbeatAges> {
    let request = http::Request::get(PATH).body(Vec::new()).ok()?;
    match client.request::<HeartbeatAges>(request).await {
        // Ignore a response from another epoch: the controllers of that epoch's leader are
        // responsible for those heartbeats.
        Ok(heartbeats) => (heartbeats.epoch == epoch).then_some(heartbeats),
        Err(error) => {
            tracing::debug!(%error, "cannot fetch agent heartbeats");
            None
        }
    }
}
