//! How an agent comes by its certificate, and keeps one that is valid.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Backoff, Servers, chain, dice};
use http::{Request, header};
use lasting::Lasting;
use manifests::token::{JoinRole, JoinToken};
use manifests::wire::{JoinRequest, JoinResponse};
use tokio::sync::watch;
use tokio::time::sleep;
use tower::BoxError;
use tracing::{debug, info, warn};

use super::RunError;
use crate::edge::files::home::Home;
use crate::edge::kernel::clock;
use crate::edge::server::identity::{self, Identity};
use crate::edge::server::tls::Worn;

/// Longest pause between tries to join.
const PAUSE_MAX_MS: u64 = 5_000;

/// Bound of one attempt at one server.
const ATTEMPT: Duration = Duration::from_secs(10);

/// When the cluster changes its authority, agents ask for certificates within this time, not all at once.
const SPREAD_MS: u64 = 55_000;

/// They wait at least this long: the first stage of a rotation takes seconds, and issues no new certificates.
const SETTLE_MS: u64 = 5_000;

/// Everything it takes to come by a certificate.
#[derive(Debug)]
pub(super) struct Enrolment {
    pub(super) home: Arc<Home>,
    pub(super) token: Option<String>,
    pub(super) name: String,
    pub(super) address: String,
    pub(super) servers: Servers,
}

impl Enrolment {
    /// The identity on disk, or a new one at the first start. One that is about to expire is renewed later, while
    /// the agent works.
    pub(super) async fn ensure_identity(&self) -> Result<Identity, RunError> {
        let present = self.load()?;
        let now_s = clock::now_us() / 1_000_000;
        let problem = present
            .as_ref()
            .and_then(|present| present.clock_problem(now_s));
        if let Some(problem) = &problem {
            warn!("{problem}; with a join token the agent gets a new one");
        }
        match (present, &self.token) {
            (Some(identity), _) if problem.is_none() => return Ok(identity),
            (Some(identity), None) => return Ok(identity),
            (None, None) => return Err(RunError::NoToken),
            // No server takes a certificate that does not hold now, so waiting for a new one costs nothing.
            (Some(identity), Some(token)) => match self.join(token).await {
                Ok(()) => {}
                Err(error) if identity.expires_s > now_s => {
                    warn!(error = %chain(&error), "cannot renew the certificate yet");
                    return Ok(identity);
                }
                Err(error) => return Err(error),
            },
            (None, Some(token)) => self.join(token).await?,
        }
        self.kept()
    }

    /// Renews the certificate in its last third, and when the cluster has another authority, for ever. The new one
    /// serves from the next connection on. `authority` is the servers' word of the moment.
    pub(super) async fn keep(
        self,
        mut identity: Identity,
        client: kube::Client,
        worn: Worn,
        mut authority: watch::Receiver<String>,
    ) {
        match self.rejoin(&identity, &client, &worn).await {
            Ok(Some(renewed)) => identity = renewed,
            Ok(None) => {}
            Err(error) => warn!(
                error = %chain(&error),
                "the servers accept neither this agent's certificate nor its join token: restart the agent with a fresh join token (`stoa token create`); it rejoins under its name and keeps its running tasks"
            ),
        }
        let mut trouble = Lasting::new();
        loop {
            let now_s = clock::now_us() / 1_000_000;
            let is_outdated = identity.is_outdated(&authority.borrow_and_update());
            if identity.is_due(now_s) || is_outdated {
                match self.renew(&client, &worn).await {
                    Ok(renewed) => {
                        identity = renewed;
                        // The servers count the agent as renewed from its first request on. A heartbeat does as well.
                        is_accepted(&client).await;
                        trouble.ends(Instant::now());
                        let days = (identity.expires_s - now_s) / 86_400;
                        info!(days, "the certificate is renewed, and in use");
                    }
                    Err(error) if trouble.holds((), Instant::now()).is_some() => {
                        let days = (identity.expires_s - now_s) / 86_400;
                        let error = chain(&*error);
                        warn!(
                            days,
                            error, "the certificate is due for renewal, and cannot be renewed yet"
                        );
                    }
                    Err(error) => {
                        debug!(error = %chain(&*error), "cannot renew the certificate yet")
                    }
                }
            }
            let spread = Duration::from_millis(SETTLE_MS + dice() % SPREAD_MS);
            // A rotation waits for this agent, so a failed renewal is retried soon.
            let interval = match identity.is_outdated(&authority.borrow()) {
                true => spread,
                false => identity.pause(),
            };
            tokio::select! {
                () = sleep(interval) => {}
                Ok(()) = authority.changed() => sleep(spread).await,
            }
        }
    }

    /// Joins again, with the same key and name, if the servers refuse the certificate and the token names another
    /// CA than the one that signed it. Returns `None` if there is no need or no such token. Waits for a server.
    async fn rejoin(
        &self,
        identity: &Identity,
        client: &kube::Client,
        worn: &Worn,
    ) -> Result<Option<Identity>, RunError> {
        let is_of_another_ca = |token: &&str| {
            let token = JoinToken::parse(token);
            !identity.issuer.is_empty() && token.is_ok_and(|token| token.ca_hash != identity.issuer)
        };
        let Some(token) = self.token.as_deref().filter(is_of_another_ca) else {
            return Ok(None);
        };
        let mut backoff = Backoff::doubling(100, PAUSE_MAX_MS);
        // The token may be the outdated one of the two, left in a unit file.
        while !is_accepted(client).await {
            match self.join_once(token).await {
                Ok(()) => {
                    let renewed = self.kept()?;
                    worn.change(&renewed)?;
                    info!(
                        "rejoined under the same name with a certificate of the new CA; running tasks are kept"
                    );
                    return Ok(Some(renewed));
                }
                Err(RunError::Join(error)) if error.is_passing() => backoff.pause().await,
                // The server has only just come up.
                Err(_) if is_accepted(client).await => break,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// The present certificate vouches for the next one. Servers of the release before want a token.
    async fn renew(&self, client: &kube::Client, worn: &Worn) -> Result<Identity, BoxError> {
        match ask(client, &self.request()?).await {
            Ok(issued) => identity::store(&self.home.pki(), &issued)?,
            Err(error) => {
                let Some(token) = &self.token else {
                    return Err(error.into());
                };
                debug!(error = %chain(&error), "the certificate does not renew itself; the token may");
                self.join_once(token).await?;
            }
        }
        let renewed = self.kept()?;
        worn.change(&renewed)?;
        Ok(renewed)
    }

    /// Joins as soon as a server answers: an agent may well be started before its cluster.
    async fn join(&self, token: &str) -> Result<(), RunError> {
        let mut backoff = Backoff::doubling(100, PAUSE_MAX_MS);
        let mut trouble = Lasting::new();
        loop {
            match self.join_once(token).await {
                Err(RunError::Join(error)) if error.is_passing() => {
                    if trouble.holds((), Instant::now()).is_some() {
                        let servers = self.servers.troubles();
                        info!(servers, error = %chain(&error), "cannot join yet; trying again");
                    }
                    backoff.pause().await;
                }
                other => return other,
            }
        }
    }

    async fn join_once(&self, token: &str) -> Result<(), RunError> {
        let request = self.request()?;
        let server = self.servers.in_use();
        match client::join(&server.url, token, &request, ATTEMPT).await {
            Ok(issued) => {
                self.servers.served(&server);
                self.servers.learn(&issued.servers);
                let stored = identity::store(&self.home.pki(), &issued);
                stored.map_err(|source| self.damaged(source))?;
                info!(server = server.url, "joined the cluster");
                Ok(())
            }
            Err(error) => {
                self.servers.leave(&server, &chain(&error));
                Err(RunError::Join(error))
            }
        }
    }

    fn request(&self) -> Result<JoinRequest, RunError> {
        let key = identity::ensure_key(&self.home.pki());
        let csr = key.and_then(|key| identity::request(&key));
        Ok(JoinRequest {
            role: JoinRole::Agent.as_str().to_owned(),
            name: self.name.clone(),
            csr: csr.map_err(|source| self.damaged(source))?,
            address: self.address.clone(),
            peer_address: String::new(),
        })
    }

    fn load(&self) -> Result<Option<Identity>, RunError> {
        identity::load(&self.home.pki()).map_err(|source| self.damaged(source))
    }

    /// The identity that was just written.
    fn kept(&self) -> Result<Identity, RunError> {
        let missing = || self.damaged(io::Error::other("the certificate was not kept"));
        self.load()?.ok_or_else(missing)
    }

    fn damaged(&self, source: io::Error) -> RunError {
        RunError::Identity {
            path: self.home.pki(),
            source,
        }
    }
}

/// True if a server responds to a request that is made with the present certificate.
async fn is_accepted(client: &kube::Client) -> bool {
    let Ok(request) = Request::get("/version").body(Vec::new()) else {
        return false;
    };
    client.request_text(request).await.is_ok()
}

/// Asks for a certificate as the agent that this client shows itself to be.
async fn ask(client: &kube::Client, request: &JoinRequest) -> kube::Result<JoinResponse> {
    let body = serde_json::to_vec(request).map_err(kube::Error::SerdeError)?;
    let request = Request::post("/apis/stoa.dev/v1/join")
        .header(header::CONTENT_TYPE, "application/json")
        .body(body)
        .map_err(kube::Error::HttpError)?;
    client.request(request).await
}
