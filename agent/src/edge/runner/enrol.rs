//! Obtains the agent's certificate by joining the cluster, and renews it before expiry and on CA
//! rotation.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{Request, header};
use stoa_client::{Backoff, SharedServerList, error_chain, random_u64};
use stoa_log_throttle::LogThrottle;
use stoa_manifests::token::{JoinRole, JoinToken};
use stoa_manifests::wire::{JoinRequest, JoinResponse};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::kernel::clock;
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

/// Maximum backoff between renewals. A CA rotation cannot finish until this agent has renewed.
const RENEWAL_BACKOFF_MAX_MS: u64 = 60_000;

/// How often the certificate's dates are compared with the clock. The clock may be stepped, and the
/// host may have been suspended for months.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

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
        let Some(identity) = self.load()? else {
            let token = self.token.as_ref().ok_or(AgentRunError::NoToken)?;
            self.join(token).await?;
            return self.load_stored();
        };
        let Some(problem) = identity.validity_error(clock::now_us() / 1_000_000) else {
            return Ok(identity);
        };
        warn!("{problem}; with a join token the agent gets a new one");
        // The clock may be wrong, and be corrected soon. So the agent starts in any case: its Pods
        // run, and the servers see its certificate and can say why they refuse it.
        if let Some(token) = &self.token
            && let Err(error) = self.join_once(token).await
        {
            warn!(error = %error_chain(&error), "cannot renew the certificate yet");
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
        let mut backoff = Backoff::exponential(1_000, RENEWAL_BACKOFF_MAX_MS);
        loop {
            if is_renewal_due(&identity, &ca_version.borrow_and_update()) {
                match self.renew(&client, &tls_configs).await {
                    Ok(renewed) => {
                        identity = renewed;
                        // Send a request now, because the servers only consider the renewal
                        // complete once they see a request with the new certificate. The next
                        // heartbeat would have the same effect.
                        is_accepted(&client).await;
                        log_throttle.clear(Instant::now());
                        info!(
                            "renewed the agent's certificate, which {}",
                            describe_end(&identity)
                        );
                    }
                    Err(error) if log_throttle.observe((), Instant::now()).is_some() => warn!(
                        error = error_chain(&*error),
                        "cannot renew the agent's certificate, which {}",
                        describe_end(&identity)
                    ),
                    Err(error) => {
                        debug!(error = %error_chain(&*error), "cannot renew the certificate yet")
                    }
                }
            }
            // Even a new certificate is due if this host's clock is ahead of the server's.
            if is_renewal_due(&identity, &ca_version.borrow()) {
                backoff.sleep().await;
                continue;
            }
            backoff = Backoff::exponential(1_000, RENEWAL_BACKOFF_MAX_MS);
            let jitter = Duration::from_millis(RENEWAL_DELAY_MS + random_u64() % RENEWAL_JITTER_MS);
            tokio::select! {
                biased;
                Ok(()) = ca_version.changed() => sleep(jitter).await,
                () = sleep(CHECK_INTERVAL) => {}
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
    /// token, because the certificate may have expired while no server was reachable.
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
        match stoa_client::join(&server.url, token, &request, JOIN_TIMEOUT).await {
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
            ..JoinRequest::default()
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

/// `ca_version` is the servers' current CA fingerprint.
fn is_renewal_due(identity: &AgentIdentity, ca_version: &str) -> bool {
    let now_s = clock::now_us() / 1_000_000;
    identity.validity.is_renewal_due(now_s) || identity.is_outdated(ca_version)
}

fn describe_end(identity: &AgentIdentity) -> String {
    stoa_client::clock::describe_end(identity.validity.not_after_s, clock::now_us() / 1_000_000)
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
