//! The ServiceAccount tokens of a Pod's projected volumes: which are needed, how they are requested,
//! and when they are renewed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::ServiceAccountTokenProjection;
use stoa_runtime::container_spec::RunContainers;

use super::DownwardIdentity;

/// Kubernetes' default lifetime of a projected token.
const LIFETIME_DEFAULT_S: i64 = 3_600;

/// The kubelet renews a token after a day, however long it is valid.
const AGE_MAX_S: i64 = 24 * 3_600;

/// The properties of a token. Projections with the same properties share a token.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ProjectedToken {
    /// `None` stands for the API server.
    audience: Option<String>,
    lifetime_s: i64,
}

/// A token that the servers have issued.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct IssuedPodToken {
    pub(super) token: String,
    /// The Unix time at which it was received.
    issued_at_s: i64,
    /// The Unix time at which to renew it.
    renew_at_s: i64,
}

/// The debug output omits the token.
impl fmt::Debug for IssuedPodToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "token to renew at {}", self.renew_at_s)
    }
}

/// The tokens of one Pod.
pub(crate) type IssuedTokens = BTreeMap<ProjectedToken, IssuedPodToken>;

impl ProjectedToken {
    pub(super) fn new(projection: &ServiceAccountTokenProjection) -> Self {
        Self {
            audience: projection.audience.clone().filter(|one| !one.is_empty()),
            lifetime_s: projection.expiration_seconds.unwrap_or(LIFETIME_DEFAULT_S),
        }
    }

    /// Builds the request for this token. The token is only valid while the Pod exists.
    pub(crate) fn request(&self, pod: &DownwardIdentity) -> TokenRequest {
        TokenRequest {
            spec: Some(TokenRequestSpec {
                audiences: Some(self.audience.iter().cloned().collect()),
                expiration_seconds: Some(self.lifetime_s),
                bound_object_ref: Some(BoundObjectReference {
                    api_version: Some("v1".to_owned()),
                    kind: Some("Pod".to_owned()),
                    name: Some(pod.name.clone()),
                    uid: pod.pod_uid.clone(),
                }),
            }),
            ..TokenRequest::default()
        }
    }

    /// Takes the token from the servers' response. It is renewed after 80 % of its lifetime, which
    /// the servers may have shortened.
    pub(crate) fn issued(&self, response: TokenRequest, now_s: i64) -> Option<IssuedPodToken> {
        let status = response.status?;
        let expiry = status.expiration_timestamp.map(|at| at.0.as_second());
        let lifetime_s = expiry.map_or(self.lifetime_s, |at_s| self.lifetime_s.min(at_s - now_s));
        Some(IssuedPodToken {
            token: status.token?,
            issued_at_s: now_s,
            renew_at_s: now_s + (lifetime_s / 5 * 4).min(AGE_MAX_S),
        })
    }
}

/// Returns the tokens that a run's volumes hold. Only a Pod has any.
pub(super) fn projected_tokens(run: &RunContainers) -> BTreeSet<ProjectedToken> {
    if run.pod.is_none() {
        return BTreeSet::new();
    }

    let tokens = run
        .volumes
        .iter()
        .filter_map(|volume| volume.projected.as_ref()?.sources.as_ref())
        .flatten()
        .filter_map(|source| source.service_account_token.as_ref());
    tokens.map(ProjectedToken::new).collect()
}

/// Returns the tokens of a run that are missing or must be renewed.
pub(crate) fn due_tokens(
    run: &RunContainers,
    issued: &IssuedTokens,
    now_s: i64,
) -> BTreeSet<ProjectedToken> {
    let mut due = projected_tokens(run);
    // After the clock was set back, a token's age is unknown.
    let is_fresh = |token: &IssuedPodToken| (token.issued_at_s..token.renew_at_s).contains(&now_s);
    due.retain(|projected| !issued.get(projected).is_some_and(is_fresh));
    due
}

/// Returns the owner of a Pod's token files: the user that all its containers run as, if the Pod
/// names one.
pub(super) fn token_owner(run: &RunContainers) -> Option<u32> {
    let mut users = run.containers.iter().map(|container| {
        let own = container.spec.security_context.as_ref();
        own.and_then(|own| own.run_as_user)
            .or(run.security.run_as_user)
    });
    let first = users.next()??;
    let is_shared = users.all(|user| user == Some(first));
    if !is_shared {
        return None;
    }
    u32::try_from(first).ok()
}
