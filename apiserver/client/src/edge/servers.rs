//! The server list, shared by all requests of a client.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use crate::servers::{CurrentServer, ServerList};

/// Grace period before responses from a previous server are aborted. While all servers are
/// unavailable, clients cycle through them within milliseconds, which should not restart every
/// watch.
const FAILOVER_GRACE: Duration = Duration::from_millis(500);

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
    pub fn current(&self) -> CurrentServer {
        self.0.borrow().current().clone()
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
    pub fn fail_over(&self, failed: &CurrentServer, reason: &str) {
        let switched = self
            .0
            .send_if_modified(|list| list.fail_over(failed, reason));
        if switched {
            tracing::debug!(
                server = failed.url,
                reason,
                "failing over to another server"
            );
        }
    }

    /// Records a successful response from the server.
    pub fn record_success(&self, server: &CurrentServer) {
        // Usually nothing changes, so check under the read lock first.
        let has_failed = self.0.borrow().has_failed(server);
        if has_failed {
            self.0.send_if_modified(|list| {
                list.record_success(server);
                false
            });
        }
    }

    /// Records the outcome of a probe, as [`ServerList::set_reachable`] does.
    pub fn set_reachable(&self, url: &str, is_reachable: bool) {
        self.0.send_if_modified(|list| {
            list.set_reachable(url, is_reachable);
            false
        });
    }

    /// Updates the list with the cluster's current servers.
    pub fn set_discovered(&self, discovered: &[String]) {
        self.0
            .send_if_modified(|list| list.set_discovered(discovered));
    }

    /// Returns the preferred server, unless it is the current one.
    #[must_use]
    pub fn failback_target(&self) -> Option<String> {
        self.0.borrow().failback_target().map(str::to_owned)
    }

    /// Makes this server the current one.
    pub fn switch_to(&self, url: &str) {
        self.0.send_if_modified(|list| list.switch_to(url));
    }

    /// Formats the servers whose last request failed, with the reasons, for logging.
    #[must_use]
    pub fn failure_summary(&self) -> String {
        let list = self.0.borrow();
        let failures = list.failed_servers().into_iter();
        let failures: Vec<String> = failures
            .map(|(url, reason)| format!("{url}: {reason}"))
            .collect();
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
        let mut changes = self.subscribe();
        loop {
            let is_elsewhere = |list: &ServerList| list.current().url != url;
            if changes.wait_for(is_elsewhere).await.is_err() {
                return;
            }
            let is_back = |list: &ServerList| list.current().url == url;
            let returned = timeout(FAILOVER_GRACE, changes.wait_for(is_back))
                .await
                .is_ok();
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
    async fn responses_are_aborted_after_failover() {
        let urls = ["https://a:1", "https://b:1"].map(str::to_owned);
        let servers = SharedServerList::new("a1", &urls);
        let first = servers.current();
        let mut left = Box::pin(servers.clone().failed_over_from(first.url.clone()));
        servers.fail_over(&first, "busy");
        assert!((&mut left).now_or_never().is_none(), "it may be back soon");
        servers.switch_to(&first.url);
        assert!((&mut left).now_or_never().is_none(), "it is in use");
        servers.fail_over(&servers.current(), "gone");
        let ended = timeout(Duration::from_secs(30), left).await;
        assert!(ended.is_ok());
    }
}
