//! When DNS and the Ingress start and stop taking from their sockets. While an agent restarts, two
//! processes share each socket, and whichever takes a query or a connection must be able to serve it.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::handle::ServicesHandle;

/// The state that the listeners share.
#[derive(Debug, Default)]
pub(super) struct ListenerState {
    /// How long they wait for current objects. Unset means not at all.
    start_delay_max: OnceLock<Duration>,
    /// Cancelled once the Ingress has its rules and its Secrets, or if there is none.
    pub(super) ingress_loaded: CancellationToken,
    /// Cancelled when they must take nothing further.
    pub(super) closing: CancellationToken,
    pub(super) in_flight: TaskTracker,
    /// Cancelled when the copies on disk must be written for the last time.
    pub(super) finishing_saves: CancellationToken,
    pub(super) saves: TaskTracker,
}

impl ServicesHandle {
    /// Makes the listeners wait for the first lists, but at most for `limit`. Call it before they start.
    pub fn delay_listeners(&self, limit: Duration, has_ingress: bool) {
        self.listeners().start_delay_max.get_or_init(|| limit);
        if !has_ingress {
            self.listeners().ingress_loaded.cancel();
        }
    }

    /// Waits until the listeners take from their sockets.
    pub async fn listening(&self) {
        if let Some(limit) = self.listeners().start_delay_max.get() {
            let loaded =
                async { tokio::join!(self.synced(), self.listeners().ingress_loaded.cancelled()) };
            let _without_servers = timeout(*limit, loaded).await;
        }
    }

    /// Writes the latest changes to the copies on disk, for the next process, and then no more.
    pub async fn finish_saving(&self) {
        self.listeners().finishing_saves.cancel();
        self.listeners().saves.close();
        self.listeners().saves.wait().await;
    }

    /// Closes the listeners.
    pub fn close_listeners(&self) {
        self.listeners().closing.cancel();
        self.listeners().in_flight.close();
    }

    /// Waits until the listeners are closed, and the queries and requests that they took have their responses.
    pub async fn requests_ended(&self) {
        self.listeners().in_flight.wait().await;
    }

    /// Runs a listener's loop while it may take from its socket.
    pub(super) async fn while_listening(&self, accept: impl Future<Output = ()>) {
        let listeners = self.listeners();
        let listen = async {
            self.listening().await;
            accept.await;
        };
        listeners
            .in_flight
            .track_future(listeners.closing.run_until_cancelled(listen))
            .await;
    }
}
