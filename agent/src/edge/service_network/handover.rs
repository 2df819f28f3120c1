//! Takes DNS and the Ingress over from the standby of the previous agent process, and hands them to this
//! one's.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;
use tokio::time::timeout;
use tracing::{info, warn};

use super::{ServiceNetwork, lock};
use crate::edge::standby::{StandbyConfig, StandbyLink, TrafficSockets};

/// How long a stopping agent waits for its last requests. systemd allows 90 seconds for the whole stop.
const DRAIN_MAX: Duration = Duration::from_secs(30);

/// How long a stopping agent waits for the disk to take the latest Services and Ingresses.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// The sockets that an agent starts with.
#[derive(Debug, Default)]
pub(crate) struct StartingSockets {
    pub(crate) sockets: TrafficSockets,
    /// The standby that serves on them until this agent does.
    pub(crate) predecessor: Option<StandbyLink>,
}

impl ServiceNetwork {
    /// Waits until the listeners serve, and then replaces the standby. `command` starts the new one.
    pub(super) async fn take_over(
        self: Arc<Self>,
        starting: StartingSockets,
        command: Vec<String>,
        config: StandbyConfig,
    ) {
        self.routes.listening().await;
        let StartingSockets {
            sockets,
            predecessor,
        } = starting;
        let replaced = spawn_blocking(move || {
            if !command.is_empty() && (sockets.has_ingress() || sockets.dns.is_some()) {
                let started = StandbyLink::spawn(&command, &config, &sockets);
                let started = started.inspect_err(|error| warn!(%error, "cannot start the standby; DNS and the Ingress stop while the agent restarts"));
                *lock(&self.standby) = started.ok();
            }
            predecessor.into_iter().for_each(StandbyLink::dismiss);
        });
        let _has_panicked = replaced.await;
    }

    /// Lets the standby serve, and finishes the requests that this process has taken.
    pub(crate) async fn hand_over(&self) {
        let _disk_is_stalled = timeout(SAVE_TIMEOUT, self.routes.finish_saving()).await;
        let standby = lock(&self.standby).take();
        if let Some(standby) = standby
            && standby.activate().await
        {
            info!("the standby serves DNS and the Ingress; finishing the open requests");
            self.routes.close_listeners();
            if timeout(DRAIN_MAX, self.routes.requests_ended())
                .await
                .is_err()
            {
                warn!("closing the connections that are still busy after {DRAIN_MAX:?}");
            }
        }
    }

    /// Ends the standby, because the agent stops together with its tasks.
    pub(crate) async fn dismiss_standby(&self) {
        let standby = lock(&self.standby).take();
        let _has_panicked =
            spawn_blocking(|| standby.into_iter().for_each(StandbyLink::dismiss)).await;
    }
}
