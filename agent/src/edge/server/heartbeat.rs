//! Signs of life. What becomes of them says which server can serve this agent, and whether any can.

use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Backoff, Servers, Way, chain, dice};
use http::Request;
use lasting::Lasting;
use manifests::wire::{Heartbeat, HeartbeatAck};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{debug, info, warn};

use super::inventory::Inventory;
use super::register::{Facts, ensure_registered};
use crate::edge::kernel::clock;
use crate::homeward::Homeward;

/// Longest pause between tries to register.
const PAUSE_MAX_MS: u64 = 5_000;

/// How long a server may take over a heartbeat, which needs the leader. One that has lost the others says so
/// within this time; one that is silent for longer is frozen or out of reach.
const PATIENCE: Duration = Duration::from_secs(2);

/// After a heartbeat that no server has answered, the next one has twice the time, up to this: perhaps all of
/// them are busy, because thousands of agents came at once.
pub(super) const PATIENCE_MAX: Duration = Duration::from_secs(15);

/// How TLS reports that one side does not trust the other's CA. HTTP/2 keeps only the text of such an error. It
/// selects a log message and nothing else.
const CA_MISMATCHES: [&str; 4] = [
    "fatal alert: UnknownCA",
    "fatal alert: DecryptError",
    "peer certificate: UnknownIssuer",
    "peer certificate: BadSignature",
];

/// The agent's heart.
struct Heart {
    client: kube::Client,
    facts: Facts,
    servers: Servers,
    inventory: Arc<Inventory>,
    /// Empty, unless a cluster is being told all runs.
    telling: JoinSet<()>,
    /// The servers' word for the cluster's authorities.
    authority: watch::Sender<String>,
    /// No server serves the agent: whether they refuse its requests, and whether it is locked out.
    silence: Lasting<(bool, bool)>,
    /// TLS has failed for a CA since the last heartbeat that succeeded. Not every attempt reports that.
    is_locked_out: bool,
    homeward: Homeward,
    /// How long a server may take over the next heartbeat.
    patience: Duration,
    /// The server that has answered the last heartbeat.
    served_by: String,
}

/// Registers, then beats for ever; registers again when somebody has deleted the agent's object.
pub(crate) async fn beat(
    client: kube::Client,
    facts: Facts,
    servers: Servers,
    inventory: Arc<Inventory>,
    authority: watch::Sender<String>,
    every_ms: u64,
) {
    let mut heart = Heart {
        client,
        facts,
        servers,
        inventory,
        telling: JoinSet::new(),
        authority,
        silence: Lasting::new(),
        is_locked_out: false,
        homeward: Homeward::at_start(),
        patience: PATIENCE,
        served_by: String::new(),
    };
    heart.register().await;
    let mut ticks = interval(Duration::from_millis(every_ms.max(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        heart.beat().await;
    }
}

impl Heart {
    async fn beat(&mut self) {
        match send(&self.client, &self.facts, self.patience).await {
            Ok(ack) => {
                self.heard();
                self.servers.learn(&ack.servers);
                self.authority.send_if_modified(|known| {
                    let is_new = *known != ack.authority;
                    known.clone_from(&ack.authority);
                    is_new
                });
                self.tell(ack.cluster);
                self.go_home().await;
            }
            Err(kube::Error::Api(status)) if status.code == 404 => {
                let agent = &self.facts.name;
                warn!(
                    agent,
                    "somebody has deleted this agent's object: the agent registers anew, and stops the tasks that the cluster has given up or moved"
                );
                self.register().await;
            }
            Err(error) => {
                self.patience = (self.patience * 2).min(PATIENCE_MAX);
                self.unheard(&error);
            }
        }
    }

    /// Tells this cluster all runs, unless it knows them. After a restore thousands of agents do so at once, and
    /// no heartbeat may wait for that.
    fn tell(&mut self, cluster: String) {
        while self.telling.try_join_next().is_some() {}
        if self.telling.is_empty() {
            let (inventory, client) = (Arc::clone(&self.inventory), self.client.clone());
            self.telling.spawn(async move {
                // What fails is in the log, and the next heartbeat tries again.
                inventory.tell(&client, &cluster).await.ok();
            });
        }
    }

    async fn register(&mut self) {
        let mut backoff = Backoff::doubling(100, PAUSE_MAX_MS);
        let told = loop {
            match ensure_registered(&self.client, &self.facts).await {
                Ok(told) => break told,
                // The servers changed the object meanwhile.
                Err(kube::Error::Api(status)) if status.code == 409 => {}
                Err(error) => self.unheard(&error),
            }
            backoff.pause().await;
        };
        self.inventory.believe(&told);
        let Facts { name, address, .. } = &self.facts;
        info!(agent = name, address, "registered");
    }

    fn heard(&mut self) {
        self.patience = PATIENCE;
        self.is_locked_out = false;
        let server = self.servers.in_use().url;
        if let Some(lasted) = self.silence.ends(Instant::now()) {
            let lasted_s = lasted.as_secs();
            info!(server, lasted_s, "a server serves this agent again");
        } else if server != self.served_by {
            let troubles = self.servers.troubles();
            info!(server, troubles, "this server serves the agent now");
        }
        self.served_by = server;
    }

    /// The log has this once and then now and then. Other parts of the agent that find no server leave it to
    /// this one to say so.
    fn unheard(&mut self, error: &kube::Error) {
        let is_refused = matches!(error, kube::Error::Api(status) if status.code < 500);
        let error = chain(error);
        self.is_locked_out |= CA_MISMATCHES.iter().any(|text| error.contains(text));
        let cause = (is_refused, self.is_locked_out);
        let Some(lasts) = self.silence.holds(cause, Instant::now()) else {
            return;
        };
        let lasts_s = lasts.as_secs();
        if self.is_locked_out && !is_refused {
            warn!(
                lasts_s,
                error,
                "the servers refuse this agent: the cluster has another CA than the agent's certificate. Restart the agent with a fresh join token (`stoa token create`); it rejoins under its name and keeps its running tasks"
            );
        } else if is_refused {
            warn!(
                lasts_s,
                error, "the servers refuse this agent; its tasks go on, and it keeps trying"
            );
        } else {
            let servers = self.servers.troubles();
            warn!(
                lasts_s,
                servers,
                error,
                "no server can serve this agent; its tasks go on, and it keeps trying"
            );
        }
    }

    /// Returns to the server that this agent prefers, once that can serve it.
    async fn go_home(&mut self) {
        let home = self.servers.home();
        let is_due = self
            .homeward
            .is_due(home.is_some(), clock::now_ms(), dice());
        let Some(home) = home.filter(|_| is_due) else {
            return;
        };
        match self.ask_readiness(&home).await {
            Ok(_checks) => self.servers.turn_to(&home),
            Err(error) => {
                debug!(server = home, error = %chain(&error), "the preferred server cannot serve yet");
            }
        }
    }

    async fn ask_readiness(&self, server: &str) -> kube::Result<String> {
        let request = Request::get("/readyz")
            .extension(Way::To(server.to_owned(), PATIENCE))
            .body(Vec::new())
            .map_err(kube::Error::HttpError)?;
        self.client.request_text(request).await
    }
}

/// One sign of life. Each server has so long to answer before the next one is asked.
pub(super) async fn send(
    client: &kube::Client,
    facts: &Facts,
    patience: Duration,
) -> kube::Result<HeartbeatAck> {
    let body = serde_json::to_vec(&Heartbeat {
        boot_id: facts.boot_id.clone(),
    });
    let request = Request::post(format!("/apis/stoa.dev/v1/agents/{}/heartbeat", facts.name))
        .header(http::header::CONTENT_TYPE, "application/json")
        .extension(Way::Quick(patience))
        .body(body.map_err(kube::Error::SerdeError)?)
        .map_err(kube::Error::HttpError)?;
    client.request(request).await
}
