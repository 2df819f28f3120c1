//! The server list, shared by all requests of a client.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::servers::{CurrentServer, ServerList};

/// Grace period before responses from a previous server are aborted. While all servers are
/// unavailable, clients cycle through them within milliseconds, which should not restart every
/// watch.
const LINGER: Duration = Duration::from_millis(500);

/// The known servers and the current one. Clones share this state.
#[derive(Clone, Debug)]
pub struct SharedServerList(Arc<watch::Sender<ServerList>>);

impl SharedServerList {
    /// Creates the list from `https://host:port` URLs. The client's name determines its preferred
    /// server.
    #[must_use]
    pub fn new(client: &str, configured: &[String]) -> Self {
        Self(Arc::new(watch::Sender::new(ServerList::new(
            client, configured,
        ))))
    }

    /// Returns the current server.
    #[must_use]
    pub fn in_use(&self) -> CurrentServer {
        self.0.borrow().in_use().clone()
    }

    /// Returns all known servers as `https://host:port`.
    #[must_use]
    pub fn all(&self) -> Vec<String> {
        self.0.borrow().urls().map(str::to_owned).collect()
    }

    /// Returns the number of known servers.
    #[must_use]
    pub fn count(&self) -> usize {
        self.0.borrow().urls().len()
    }

    /// Fails over to the next server, unless another request already has.
    pub fn fail_over(&self, left: &CurrentServer, why: &str) {
        let is_moved = self
            .0
            .send_if_modified(|roster| roster.fail_over(left, why));
        if is_moved {
            tracing::debug!(server = left.url, why, "failing over to another server");
        }
    }

    /// Records a successful response from the server.
    pub fn record_success(&self, by: &CurrentServer) {
        // Usually nothing changes, so check under the read lock first.
        let is_doubted = self.0.borrow().has_failed(by);
        if is_doubted {
            self.0.send_if_modified(|roster| {
                roster.record_success(by);
                false
            });
        }
    }

    /// Updates the list with the cluster's current servers.
    pub fn learn(&self, learned: &[String]) {
        self.0.send_if_modified(|roster| roster.learn(learned));
    }

    /// Returns the preferred server, unless it is the current one.
    #[must_use]
    pub fn failback_target(&self) -> Option<String> {
        self.0.borrow().failback_target().map(str::to_owned)
    }

    /// Makes this server the current one.
    pub fn switch_to(&self, url: &str) {
        self.0.send_if_modified(|roster| roster.switch_to(url));
    }

    /// Formats the servers whose last request failed, with the reasons, for logging.
    #[must_use]
    pub fn failure_summary(&self) -> String {
        let roster = self.0.borrow();
        let failures = roster.failed_servers().into_iter();
        let failures: Vec<String> = failures.map(|(url, why)| format!("{url}: {why}")).collect();
        failures.join("; ")
    }

    /// Returns a receiver that is notified on failover and when the server list changes.
    #[must_use]
    pub fn subscribe(&self) -> watch::Receiver<ServerList> {
        self.0.subscribe()
    }

    /// Completes once the client has failed over from this server and has not returned within the
    /// grace period.
    pub(crate) async fn failed_over_from(self, url: String) {
        let mut moves = self.subscribe();
        loop {
            let is_elsewhere = |roster: &ServerList| roster.in_use().url != url;
            if moves.wait_for(is_elsewhere).await.is_err() {
                return;
            }
            let is_back = |roster: &ServerList| roster.in_use().url == url;
            let returned = timeout(LINGER, moves.wait_for(is_back)).await.is_ok();
            if !returned {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test]
    async fn responses_of_an_abandoned_server_end() {
        let urls = ["https://a:1", "https://b:1"].map(str::to_owned);
        let servers = SharedServerList::new("a1", &urls);
        let first = servers.in_use();
        let mut left = Box::pin(servers.clone().failed_over_from(first.url.clone()));
        servers.fail_over(&first, "busy");
        assert!((&mut left).now_or_never().is_none(), "it may be back soon");
        servers.switch_to(&first.url);
        assert!((&mut left).now_or_never().is_none(), "it is in use");
        servers.fail_over(&servers.in_use(), "gone");
        let ended = timeout(Duration::from_secs(30), left).await;
        assert!(ended.is_ok());
    }
}
