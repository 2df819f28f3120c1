//! Obtains the agent's certificate by joining the cluster, and renews it before expiry and on CA
//! rotation.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use client::{Backoff, SharedServerList, error_chain, random_u64};
use http::{Request, header};
use log_throttle::LogThrottle;
use manifests::token::{JoinRole, JoinToken};
use manifests::wire::{JoinRequest, JoinResponse};
use runtime::edge::files::data_dir::AgentDataDir;
use runtime::edge::kernel::clock;
use tokio::sync::watch;
use tokio::time::sleep;
use tower::BoxError;
use tracing::{debug, info, warn};

use super::AgentRunError;
use crate::edge::sync::identity::{self, AgentIdentity};
use crate::edge::sync::tls::AgentTlsConfigs;

/// Maximum backoff between join attempts.
const BACKOFF_MAX_MS: u64 = 5_000;

/// Timeout of one join request.
const JOIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum jitter of renewals after a CA rotation, so that agents do not all renew at once.
const RENEWAL_JITTER_MS: u64 = 55_000;

/// Minimum delay before a renewal after a CA rotation. The first stage of a rotation takes a few
/// seconds and issues no new certificates.
const RENEWAL_DELAY_MS: u64 = 5_000;

/// The settings needed to obtain a certificate.
#[derive(Debug)]
pub(super) struct Enrolment {
    pub(super) data_dir: Arc<AgentDataDir>,
    pub(super) token: Option<String>,
    pub(super) name: String,
    pub(super) address: String,
    pub(super) servers: SharedServerList,
}

impl Enrolment {
    /// Loads the agent's key and certificates from disk. On the first start, obtains them by
    /// joining the cluster. A certificate that is about to expire is renewed later, in the
    /// background.
    pub(super) async fn ensure_identity(&self) -> Result<AgentIdentity, AgentRunError> {
        let present = self.load()?;
        let now_s = clock::now_us() / 1_000_000;
        let error = present
            .as_ref()
            .and_then(|present| present.validity_error(now_s));
        if let Some(error) = &error {
            warn!("{error}; with a join token the agent gets a new one");
        }
        match (present, &self.token) {
            (Some(identity), _) if error.is_none() => return Ok(identity),
            (Some(identity), None) => return Ok(identity),
            (None, None) => return Err(AgentRunError::NoToken),
            // No server accepts a certificate outside its validity period, so the agent loses
            // nothing by waiting here for a new certificate.
            (Some(identity), Some(token)) => match self.join(token).await {
                Ok(()) => {}
                Err(error) if identity.expires_s > now_s => {
                    warn!(error = %error_chain(&error), "cannot renew the certificate yet");
                    return Ok(identity);
                }
                Err(error) => return Err(error),
            },
            (None, Some(token)) => self.join(token).await?,
        }
        self.load_stored()
    }

    /// Runs forever, renewing the certificate in the last third of its lifetime and after a CA
    /// rotation. Only connections opened after a renewal use the new certificate. `ca_version`
    /// carries the servers' current CA fingerprint.
    pub(super) async fn run_renewal(
        self,
        mut identity: AgentIdentity,
        client: kube::Client,
        tls_configs: AgentTlsConfigs,
        mut ca_version: watch::Receiver<String>,
    ) {
        match self.rejoin(&identity, &client, &tls_configs).await {
            Ok(Some(renewed)) => identity = renewed,
            Ok(None) => {}
            Err(error) => warn!(
                error = %error_chain(&error),
                "the servers accept neither this agent's certificate nor its join token: restart the agent with a fresh join token (`stoa token create`); it rejoins under its name and keeps its running tasks"
            ),
        }
        let mut log_throttle = LogThrottle::new();
        loop {
            let now_s = clock::now_us() / 1_000_000;
            let is_outdated = identity.is_outdated(&ca_version.borrow_and_update());
            if identity.needs_renewal(now_s) || is_outdated {
                match self.renew(&client, &tls_configs).await {
                    Ok(renewed) => {
                        identity = renewed;
                        // Send a request now, because the servers only consider the renewal
                        // complete once they see a request with the new certificate. The next
                        // heartbeat would have the same effect.
                        is_accepted(&client).await;
                        log_throttle.clear(Instant::now());
                        let days = (identity.expires_s - now_s) / 86_400;
                        info!(days, "renewed the agent's certificate");
                    }
                    Err(error) if log_throttle.observe((), Instant::now()).is_some() => {
                        let days = (identity.expires_s - now_s) / 86_400;
                        let error = error_chain(&*error);
                        warn!(
                            days,
                            error, "the certificate is due for renewal but cannot be renewed yet"
                        );
                    }
                    Err(error) => {
                        debug!(error = %error_chain(&*error), "cannot renew the certificate yet")
                    }
                }
            }
            let jitter = Duration::from_millis(RENEWAL_DELAY_MS + random_u64() % RENEWAL_JITTER_MS);
            // A CA rotation cannot finish until this agent has renewed, so retry soon if the
            // certificate is still outdated.
            let interval = if identity.is_outdated(&ca_version.borrow()) {
                jitter
            } else {
                identity.check_interval()
            };
            tokio::select! {
                () = sleep(interval) => {}
                Ok(()) = ca_version.changed() => sleep(jitter).await,
            }
        }
    }

    /// Joins the cluster again with the same key and name, after the cluster's CA was replaced.
    /// This happens only if the join token names a CA other than the certificate's issuer, and the
    /// servers reject the certificate.
    ///
    /// Returns `None` if rejoining is unnecessary or there is no such token. Otherwise waits until
    /// a server responds.
    async fn rejoin(
        &self,
        identity: &AgentIdentity,
        client: &kube::Client,
        tls_configs: &AgentTlsConfigs,
    ) -> Result<Option<AgentIdentity>, AgentRunError> {
        let is_of_another_ca = |token: &&str| {
            let token = JoinToken::parse(token);
            !identity.issuer.is_empty() && token.is_ok_and(|token| token.ca_hash != identity.issuer)
        };
        let Some(token) = self.token.as_deref().filter(is_of_another_ca) else {
            return Ok(None);
        };
        let mut backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
        // Try the certificate first. The token, rather than the certificate, may be outdated, for
        // example if it was left in a systemd unit file.
        while !is_accepted(client).await {
            match self.join_once(token).await {
                Ok(()) => {
                    let renewed = self.load_stored()?;
                    tls_configs.reload(&renewed)?;
                    info!(
                        "rejoined under the same name with a certificate of the new CA; running tasks are kept"
                    );
                    return Ok(Some(renewed));
                }
                Err(AgentRunError::Join(error)) if error.is_transient() => backoff.sleep().await,
                // The join failed, but the server now accepts the certificate. It had only just
                // started when the certificate was first tried.
                Err(_) if is_accepted(client).await => break,
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Renews the certificate, authenticating with the current one. If that fails, uses the join
    /// token, because servers of Stoa releases before bc575d0 require the token.
    async fn renew(
        &self,
        client: &kube::Client,
        tls_configs: &AgentTlsConfigs,
    ) -> Result<AgentIdentity, BoxError> {
        match request_certificate(client, &self.join_request()?).await {
            Ok(issued) => identity::store(&self.data_dir.pki(), &issued)?,
            Err(error) => {
                let Some(token) = &self.token else {
                    return Err(error.into());
                };
                debug!(error = %error_chain(&error), "renewal with the current certificate failed; trying the join token");
                self.join_once(token).await?;
            }
        }
        let renewed = self.load_stored()?;
        tls_configs.reload(&renewed)?;
        Ok(renewed)
    }

    /// Joins the cluster, retrying until a server responds. An agent may start before the cluster's
    /// servers do.
    async fn join(&self, token: &str) -> Result<(), AgentRunError> {
        let mut backoff = Backoff::exponential(100, BACKOFF_MAX_MS);
        let mut log_throttle = LogThrottle::new();
        loop {
            match self.join_once(token).await {
                Err(AgentRunError::Join(error)) if error.is_transient() => {
                    if log_throttle.observe((), Instant::now()).is_some() {
                        let servers = self.servers.failure_summary();
                        info!(servers, error = %error_chain(&error), "cannot join yet; retrying");
                    }
                    backoff.sleep().await;
                }
                other => return other,
            }
        }
    }

    async fn join_once(&self, token: &str) -> Result<(), AgentRunError> {
        let request = self.join_request()?;
        let server = self.servers.current();
        match client::join(&server.url, token, &request, JOIN_TIMEOUT).await {
            Ok(issued) => {
                self.servers.record_success(&server);
                self.servers.set_discovered(&issued.servers);
                let stored = identity::store(&self.data_dir.pki(), &issued);
                stored.map_err(|source| self.identity_error(source))?;
                info!(server = server.url, "joined the cluster");
                Ok(())
            }
            Err(error) => {
                self.servers.fail_over(&server, &error_chain(&error));
                Err(AgentRunError::Join(error))
            }
        }
    }

    fn join_request(&self) -> Result<JoinRequest, AgentRunError> {
        let key = identity::ensure_key(&self.data_dir.pki());
        let csr = key.and_then(|key| identity::signing_request(&key));
        Ok(JoinRequest {
            role: JoinRole::Agent.as_str().to_owned(),
            name: self.name.clone(),
            csr: csr.map_err(|source| self.identity_error(source))?,
            address: self.address.clone(),
            peer_address: String::new(),
        })
    }

    fn load(&self) -> Result<Option<AgentIdentity>, AgentRunError> {
        identity::load(&self.data_dir.pki()).map_err(|source| self.identity_error(source))
    }

    /// Loads the identity that was just stored.
    fn load_stored(&self) -> Result<AgentIdentity, AgentRunError> {
        let missing = || {
            self.identity_error(io::Error::other(
                "the certificate is missing after it was stored",
            ))
        };
        self.load()?.ok_or_else(missing)
    }

    fn identity_error(&self, source: io::Error) -> AgentRunError {
        AgentRunError::Identity {
            path: self.data_dir.pki(),
            source,
        }
    }
}

/// Returns true if a server accepts a request made with the current certificate.
async fn is_accepted(client: &kube::Client) -> bool {
    let Ok(request) = Request::get("/version").body(Vec::new()) else {
        return false;
    };
    client.request_text(request).await.is_ok()
}

/// Requests a new certificate, authenticated by the client's current one.
async fn request_certificate(
    client: &kube::Client,
    request: &JoinRequest,
) -> kube::Result<JoinResponse> {
    let body = serde_json::to_vec(request).map_err(kube::Error::SerdeError)?;
    let request = Request::post("/apis/stoa.dev/v1/join")
        .header(header::CONTENT_TYPE, "application/json")
        .body(body)
        .map_err(kube::Error::HttpError)?;
    client.request(request).await
}
