//! Sends the agent's heartbeats. Their results determine which server the agent uses and whether
//! any server is reachable.

use std::sync::Arc;
use std::time::{Duration, Instant};

use http::Request;
use stoa_client::{
    Api, Backoff, FailureStatus, RequestRouting, SharedServerList, error_chain, random_u64,
};
use stoa_log_throttle::LogThrottle;
use stoa_manifests::kinds::Agent;
use stoa_manifests::wire::{Heartbeat, HeartbeatAck};
use stoa_runtime::edge::kernel::clock;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tracing::{debug, error, info, warn};

use super::address::AdvertisedAddress;
use super::candidacy::Candidacy;
use super::inventory::InventoryUploader;
use super::loaded_images::LoadedImageSync;
use super::register::{AgentRegistration, ensure_registered};
use super::revocations::KeptRevocations;
use super::routing::RoutingExchange;
use crate::failback::FailbackTimer;
use crate::takeover::TakeoverVerdict;

/// Maximum backoff between registration attempts.
const BACKOFF_MAX_MS: u64 = 5_000;

/// Interval between observations of another process that holds the agent's identity.
const HOLDER_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Initial heartbeat timeout. A heartbeat needs the leader, and a server without quorum responds
/// with an error within this time. A server that takes longer is hung or unreachable.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum heartbeat timeout. The timeout doubles after each failed heartbeat, since all servers
/// may be overloaded by thousands of agents connecting at once.
pub(super) const HEARTBEAT_TIMEOUT_MAX: Duration = Duration::from_secs(15);

/// TLS error messages that show that the agent and the server do not trust each other's CA. They
/// are matched as text because HTTP/2 preserves only the text of such errors. A match only changes
/// which message is logged.
const CA_MISMATCHES: [&str; 4] = [
    "fatal alert: UnknownCA",
    "fatal alert: DecryptError",
    "peer certificate: UnknownIssuer",
    "peer certificate: BadSignature",
];

/// Whether the agent's heartbeats reach a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HeartbeatState {
    /// The agent has not joined or registered yet.
    Starting,
    /// The server with this URL acknowledged the last heartbeat.
    Acknowledged(String),
    /// The last heartbeat or registration failed with this error.
    Failed(String),
    /// Another host has the agent's identity. The text says what to do.
    Duplicate(String),
}

/// State of the heartbeat loop.
struct HeartbeatLoop {
    client: kube::Client,
    registration: AgentRegistration,
    servers: SharedServerList,
    inventory: Arc<InventoryUploader>,
    /// The inventory upload in progress, if any.
    inventory_upload: JoinSet<()>,
    /// The servers' fingerprint of the cluster's current CAs.
    ca_version: watch::Sender<String>,
    revocations: KeptRevocations,
    routing: Arc<RoutingExchange>,
    loaded_images: Arc<LoadedImageSync>,
    /// The reconciliation of loaded images in progress, if any.
    image_sync: JoinSet<()>,
    /// Throttles log messages about failing heartbeats. The key is a pair: whether the servers
    /// rejected the request, and the value of `is_locked_out`.
    outage_log: LogThrottle<(bool, bool)>,
    /// Whether a CA mismatch has occurred since the last successful heartbeat. It is remembered
    /// because not every failed attempt reports the mismatch.
    is_locked_out: bool,
    duplicate_log: LogThrottle,
    interval_ms: u64,
    failback: FailbackTimer,
    /// Timeout of the next heartbeat.
    request_timeout: Duration,
    /// The server that acknowledged the last heartbeat.
    served_by: String,
    /// The address that was last published since the registration.
    published: Option<AdvertisedAddress>,
    state: watch::Sender<HeartbeatState>,
}

/// Registers the agent, then sends heartbeats forever. Registers again if the Agent object is
/// deleted.
pub(crate) async fn run(
    client: kube::Client,
    registration: AgentRegistration,
    servers: SharedServerList,
    inventory: Arc<InventoryUploader>,
    (ca_version, state): (watch::Sender<String>, watch::Sender<HeartbeatState>),
    (routing, loaded_images): (Arc<RoutingExchange>, Arc<LoadedImageSync>),
    interval_ms: u64,
) {
    let mut heartbeats = HeartbeatLoop {
        client,
        registration,
        servers,
        inventory,
        inventory_upload: JoinSet::new(),
        ca_version,
        revocations: KeptRevocations::default(),
        routing,
        loaded_images,
        image_sync: JoinSet::new(),
        outage_log: LogThrottle::new(),
        is_locked_out: false,
        duplicate_log: LogThrottle::new(),
        interval_ms,
        failback: FailbackTimer::at_start(),
        request_timeout: HEARTBEAT_TIMEOUT,
        served_by: String::new(),
        published: None,
        state,
    };
    heartbeats.register().await;
    let mut ticks = interval(Duration::from_millis(interval_ms.max(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let address = heartbeats.registration.address.clone();
    let beat = async {
        loop {
            tokio::select! {
                _ = ticks.tick() => {}
                () = heartbeats.routing.early_heartbeat() => {}
            }
            heartbeats.send_heartbeat().await;
        }
    };
    tokio::select! {
        () = Box::pin(beat) => {}
        () = address.follow() => {}
    }
}

impl HeartbeatLoop {
    async fn send_heartbeat(&mut self) {
        let AgentRegistration { name, instance, .. } = &self.registration;
        let body = Heartbeat {
            routing_revision: self.routing.take_own(),
            ..self.revocations.add_to(instance.heartbeat())
        };
        match send(&self.client, name, &body, self.request_timeout).await {
            Ok(ack) if ack.holder.is_some() => {
                warn!("the servers know another process as this agent; registering again");
                instance.become_candidate();
                self.register().await;
            }
            Ok(ack) => {
                instance.on_acknowledged();
                self.revocations.on_ack(&ack.cluster, ack.revocations);
                if let Some(progress) = ack.routing {
                    self.routing.on_ack(progress);
                }
                self.on_success();
                self.servers.set_discovered(&ack.servers);
                self.ca_version.send_if_modified(|known| {
                    let is_new = *known != ack.ca_set_id;
                    known.clone_from(&ack.ca_set_id);
                    is_new
                });
                self.upload_inventory(ack.cluster);
                self.reconcile_images(ack.archives_version);
                self.publish_address().await;
                self.fail_back().await;
            }
            Err(kube::Error::Api(status)) if status.code == 404 => {
                let agent = &self.registration.name;
                warn!(
                    agent,
                    "this agent's object was deleted; registering again and stopping the tasks \
                     that the cluster has abandoned or moved"
                );
                self.register().await;
            }
            Err(error) => {
                self.routing.on_failure();
                self.request_timeout = (self.request_timeout * 2).min(HEARTBEAT_TIMEOUT_MAX);
                self.on_failure(&error);
            }
        }
    }

    /// Uploads the run inventory in the background, unless the cluster identified by `cluster`
    /// already has it. After a cluster is restored from a backup, thousands of agents upload at
    /// once, and heartbeats must not wait for the upload.
    fn upload_inventory(&mut self, cluster: String) {
        while self.inventory_upload.try_join_next().is_some() {}
        if self.inventory_upload.is_empty() {
            let inventory = Arc::clone(&self.inventory);
            let client = self.client.clone();
            self.inventory_upload.spawn(async move {
                // Failures are logged, and the next heartbeat retries.
                inventory.upload(&client, &cluster).await.ok();
            });
        }
    }

    /// Compares the loaded images with the servers' archives in the background, if those may have
    /// changed.
    fn reconcile_images(&mut self, version: String) {
        self.loaded_images.on_ack(version);
        while self.image_sync.try_join_next().is_some() {}
        if self.image_sync.is_empty() && !self.loaded_images.is_current() {
            let images = Arc::clone(&self.loaded_images);
            self.image_sync
                .spawn(async move { images.reconcile().await });
        }
    }

    async fn register(&mut self) {
        let mut backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
        let mut candidacy = Candidacy::new(self.interval_ms);
        let synced_cluster = loop {
            match Box::pin(self.try_register(&mut candidacy)).await {
                Ok(Some(synced_cluster)) => break synced_cluster,
                Ok(None) => {
                    backoff.reset();
                    sleep(HOLDER_POLL_INTERVAL).await;
                    continue;
                }
                // Conflict: the servers updated the object concurrently.
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(error) => {
                    candidacy.on_failure();
                    self.on_failure(&error);
                }
            }
            backoff.sleep().await;
        };
        self.inventory.reconcile_synced(&synced_cluster);
        self.registration.instance.become_holder();
        let AgentRegistration { name, address, .. } = &self.registration;
        info!(agent = name, address = address.host(), "registered");
        self.published = None;
    }

    /// Returns `None` while another process may hold the agent's identity.
    async fn try_register(&mut self, candidacy: &mut Candidacy) -> kube::Result<Option<String>> {
        let client = &self.client;
        let own = &self.registration;
        let present = Api::<Agent>::all(client.clone()).get_opt(&own.name).await?;
        match candidacy.decide(client, own, present.as_ref()).await? {
            TakeoverVerdict::TakeOver => ensure_registered(client, own, present).await.map(Some),
            TakeoverVerdict::Wait => Ok(None),
            TakeoverVerdict::Duplicate => {
                self.on_duplicate(present);
                Ok(None)
            }
        }
    }

    fn on_duplicate(&mut self, agent: Option<Agent>) {
        let status = agent.and_then(|agent| agent.status).unwrap_or_default();
        let text = format!(
            "another host ({}) runs as agent {} with a copy of the same data directory, so this one \
             gets no work. {}",
            status.ip.or(status.address).as_deref().unwrap_or("unknown"),
            self.registration.name,
            self.registration.instance.remedy()
        );
        if self.duplicate_log.observe((), Instant::now()).is_some() {
            error!("{text}");
        }
        self.set_state(HeartbeatState::Duplicate(text));
    }

    /// Publishes a changed address. After a failure, the next heartbeat tries again.
    async fn publish_address(&mut self) {
        let current = self.registration.address.current();
        let Some(new) = current.filter(|new| self.published.as_ref() != Some(new)) else {
            return;
        };
        let write = Box::pin(new.publish(&self.client, &self.registration.name));
        let written = timeout(HEARTBEAT_TIMEOUT, write).await;
        self.published = matches!(written, Ok(Ok(()))).then_some(new);
    }

    fn on_success(&mut self) {
        self.request_timeout = HEARTBEAT_TIMEOUT;
        self.is_locked_out = false;
        let server = self.servers.current().url;
        if let Some(outage) = self.outage_log.clear(Instant::now()) {
            let lasted_s = outage.as_secs();
            info!(server, lasted_s, "connection to the servers restored");
        } else if server != self.served_by {
            let log_throttles = self.servers.failure_summary();
            info!(server, log_throttles, "connected to a server");
        }
        self.set_state(HeartbeatState::Acknowledged(server.clone()));
        self.served_by = server;
    }

    fn set_state(&self, state: HeartbeatState) {
        if *self.state.borrow() != state {
            self.state.send_replace(state);
        }
    }

    /// Logs a failed heartbeat or registration, with throttling. No other part of the agent logs
    /// that no server is reachable.
    fn on_failure(&mut self, error: &kube::Error) {
        let (is_refused, error) = if let kube::Error::Api(status) = error {
            let failure = FailureStatus::from(kube::core::Status::clone(status));
            let is_of_webhook = failure.code == 500 && failure.is_dynamic_admission;
            (failure.code < 500 || is_of_webhook, failure.to_string())
        } else {
            (false, error_chain(error))
        };
        self.set_state(HeartbeatState::Failed(error.clone()));
        self.loaded_images.on_failure();
        self.is_locked_out |= CA_MISMATCHES.iter().any(|text| error.contains(text));
        let cause = (is_refused, self.is_locked_out);
        let Some(outage) = self.outage_log.observe(cause, Instant::now()) else {
            return;
        };
        let lasts_s = outage.as_secs();
        if self.is_locked_out && !is_refused {
            warn!(
                lasts_s,
                error,
                "the servers refuse this agent: its certificate is not from the cluster's CA. \
                 Restart the agent with a fresh join token (`stoa token create`); it rejoins under \
                 its name and keeps its running tasks"
            );
        } else if is_refused {
            warn!(
                lasts_s,
                error, "the servers refuse this agent; tasks keep running while it retries"
            );
        } else {
            let servers = self.servers.failure_summary();
            warn!(
                lasts_s,
                servers,
                error,
                "no server is available; tasks keep running while the agent retries"
            );
        }
    }

    /// Switches back to the agent's preferred server once that server is ready.
    async fn fail_back(&mut self) {
        let preferred = self.servers.failback_target();
        let is_due = self
            .failback
            .is_due(preferred.is_some(), clock::now_ms(), random_u64());
        if !is_due {
            return;
        }
        let Some(preferred) = preferred else {
            return;
        };

        match self.check_readiness(&preferred).await {
            Ok(_checks) => self.servers.switch_to(&preferred),
            Err(error) => {
                debug!(server = preferred, error = %error_chain(&error), "the preferred server is not ready yet");
            }
        }
    }

    async fn check_readiness(&self, server: &str) -> kube::Result<String> {
        let request = Request::get("/readyz")
            .extension(RequestRouting::Pinned(server.to_owned(), HEARTBEAT_TIMEOUT))
            .body(Vec::new())
            .map_err(kube::Error::HttpError)?;
        self.client.request_text(request).await
    }
}

/// Sends one heartbeat. Each server gets `request_timeout` to respond before the next one is tried.
pub(super) async fn send(
    client: &kube::Client,
    agent: &str,
    heartbeat: &Heartbeat,
    request_timeout: Duration,
) -> kube::Result<HeartbeatAck> {
    let body = serde_json::to_vec(heartbeat);
    let request = Request::post(format!("/apis/stoa.dev/v1/agents/{agent}/heartbeat"))
        .header(http::header::CONTENT_TYPE, "application/json")
        .extension(RequestRouting::FastFailover(request_timeout))
        .body(body.map_err(kube::Error::SerdeError)?)
        .map_err(kube::Error::HttpError)?;
    client.request(request).await
}
