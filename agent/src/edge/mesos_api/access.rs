//! Has the servers authenticate and authorise the clients of the agent's Mesos API. The agent itself
//! only recognises local clients.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, Request, StatusCode};
use stoa_client::error_chain;
use stoa_manifests::wire::{
    MESOS_AUTHORIZATION_HEADER, MesosAccessRequest, MesosAccessResponse, MesosGrant,
    MesosTaskPermission,
};
use stoa_mesos_listener::{LocalTrustPolicy, MesosRequest, text};
use tokio::sync::{Mutex, Semaphore};
use tokio::time::{Instant, sleep, timeout};
use tracing::debug;

use super::ApiResult;

/// Maximum number of concurrent reviews. Anybody can cause one, and they must not delay the agent's
/// heartbeats in the servers' queue.
const REVIEWS_MAX: usize = 4;

const REVIEW_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the agent remembers whether the cluster serves the Mesos API.
const ENABLED_TTL: Duration = Duration::from_secs(2);

/// Interval at which the client of a stream is reviewed again.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Sends reviews to the servers.
pub(super) struct AccessReviewer {
    client: kube::Client,
    path: String,
    local: LocalTrustPolicy,
    slots: Semaphore,
    /// Whether the cluster serves the Mesos API, and when the agent last checked.
    enabled: Mutex<Option<(bool, Instant)>>,
}

impl std::fmt::Debug for AccessReviewer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AccessReviewer").finish_non_exhaustive()
    }
}

/// What a request presents to identify its client.
#[derive(Clone, Debug)]
struct ClientProof {
    authorization: Option<HeaderValue>,
    distrust_reason: Option<&'static str>,
}

/// An authenticated client.
#[derive(Clone, Debug)]
pub(super) struct AgentApiClient {
    pub(super) grant: MesosGrant,
    proof: ClientProof,
    reviewer: Arc<AccessReviewer>,
}

impl AccessReviewer {
    pub(super) fn new(client: kube::Client, agent: &str) -> Self {
        Self {
            client,
            path: format!("/apis/stoa.dev/v1/agents/{agent}/mesosaccess"),
            local: LocalTrustPolicy::for_this_host(),
            slots: Semaphore::new(REVIEWS_MAX),
            enabled: Mutex::default(),
        }
    }

    /// Returns true if the cluster serves the Mesos API, or did when a server last responded.
    pub(super) async fn is_enabled(&self) -> bool {
        let mut known = self.enabled.lock().await;
        let was_enabled = known.is_some_and(|(is_enabled, _)| is_enabled);
        if known.is_some_and(|(_, at)| at.elapsed() < ENABLED_TTL) {
            return was_enabled;
        }
        let nobody = ClientProof {
            authorization: None,
            distrust_reason: Some("it has no client"),
        };
        let response = self.review(&nobody, MesosAccessRequest::default()).await;
        let is_enabled = response.map_or(was_enabled, |one| one != MesosAccessResponse::Disabled);
        *known = Some((is_enabled, Instant::now()));
        is_enabled
    }

    /// Identifies the client of a request, with its permissions in these namespaces.
    pub(super) async fn authenticate<'a>(
        self: &Arc<Self>,
        request: &MesosRequest,
        namespaces: impl IntoIterator<Item = &'a str>,
    ) -> ApiResult<AgentApiClient> {
        let proof = ClientProof {
            authorization: request.headers.get(AUTHORIZATION).cloned(),
            distrust_reason: self.local.distrust_reason(request),
        };
        let namespaces: BTreeSet<String> = namespaces.into_iter().map(str::to_owned).collect();
        let wanted = MesosAccessRequest {
            wants_reservations: super::endpoint(request) == "/state",
            ..in_namespaces(namespaces)
        };
        Ok(AgentApiClient {
            grant: self.grant(&proof, wanted).await?,
            proof,
            reviewer: Arc::clone(self),
        })
    }

    async fn grant(
        &self,
        proof: &ClientProof,
        wanted: MesosAccessRequest,
    ) -> ApiResult<MesosGrant> {
        match self.review(proof, wanted).await {
            Some(MesosAccessResponse::Granted(grant)) => Ok(grant),
            Some(MesosAccessResponse::Unauthenticated(message)) => {
                let mut response = text(StatusCode::UNAUTHORIZED, message);
                let challenge = HeaderValue::from_static("Basic realm=\"mesos-agent-readwrite\"");
                response.headers_mut().insert(WWW_AUTHENTICATE, challenge);
                Err(response)
            }
            Some(MesosAccessResponse::Disabled) => Err(text(
                StatusCode::NOT_FOUND,
                "this cluster does not serve the Mesos API: start a server with --mesos-listen",
            )),
            None => Err(text(
                StatusCode::SERVICE_UNAVAILABLE,
                "the servers cannot verify credentials right now: try again",
            )),
        }
    }

    /// Returns `None` if no server has decided.
    async fn review(
        &self,
        proof: &ClientProof,
        wanted: MesosAccessRequest,
    ) -> Option<MesosAccessResponse> {
        let body = MesosAccessRequest {
            distrust_reason: proof.distrust_reason.map(str::to_owned),
            ..wanted
        };
        let mut request = Request::post(&self.path).header(CONTENT_TYPE, "application/json");
        if let Some(credentials) = &proof.authorization {
            request = request.header(MESOS_AUTHORIZATION_HEADER, credentials);
        }
        let request = request.body(serde_json::to_vec(&body).ok()?).ok()?;
        let sent = async {
            let _slot = self.slots.acquire().await;
            Box::pin(self.client.request(request)).await
        };
        let response = timeout(REVIEW_TIMEOUT, sent).await.ok()?;
        let log =
            |error: &kube::Error| debug!(error = %error_chain(error), "cannot review a client");
        response.inspect_err(log).ok()
    }
}

/// Returns a request for the client's permissions in these namespaces.
fn in_namespaces(namespaces: impl IntoIterator<Item = String>) -> MesosAccessRequest {
    MesosAccessRequest {
        namespaces: namespaces.into_iter().collect(),
        ..MesosAccessRequest::default()
    }
}

impl AgentApiClient {
    /// Checks a permission, also in a namespace that the first review did not cover.
    pub(super) async fn may(
        &self,
        permission: MesosTaskPermission,
        namespace: &str,
    ) -> ApiResult<bool> {
        if self.grant.namespaces.contains_key(namespace) {
            return Ok(self.grant.allows(permission, namespace));
        }
        let grant = self
            .reviewer
            .grant(&self.proof, in_namespaces([namespace.to_owned()]));
        Ok(grant.await?.allows(permission, namespace))
    }

    /// Completes when the client's credentials become invalid or it loses the permission. While no
    /// server responds, it keeps both.
    pub(super) async fn access_ended(&self, permission: MesosTaskPermission, namespace: &str) {
        loop {
            sleep(RECHECK_INTERVAL).await;
            let wanted = in_namespaces([namespace.to_owned()]);
            match self.reviewer.review(&self.proof, wanted).await {
                Some(MesosAccessResponse::Granted(grant))
                    if grant.allows(permission, namespace) => {}
                Some(_) => return,
                None => {}
            }
        }
    }
}
