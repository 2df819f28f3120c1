//! Authentication for the Mesos APIs. A Mesos principal maps to a ServiceAccount and has its
//! permissions. Local programs need no credentials.
//!
//! `credentials.rs` parses a request's credentials, `verifier.rs` checks them against
//! `principals.rs` and `revocations.rs`, and `caller.rs` checks permissions. `agent_client.rs`
//! applies the same rules to the clients of agents.

mod agent_client;
mod caller;
mod credentials;
mod principals;
mod revocations;
mod verifier;

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use http::{HeaderValue, StatusCode, header};
use jiff::Timestamp;
use kube::Client;
use stoa_mesos_listener::{LocalTrustPolicy, MesosRequest, MesosResponse, text};

pub use self::caller::MesosCaller;
use self::credentials::Credentials;
use self::principals::PrincipalAccount;
use self::verifier::{Unavailable, Verifier};
use crate::context::{AuthorizeFn, MasterContext};

/// The user name of local programs that send no credentials.
const LOCAL_USER: &str = "mesos:local";

/// Delay before a 503 is sent, because some clients retry immediately.
const UNAVAILABLE_DELAY: Duration = Duration::from_secs(2);

/// Maximum number of cached credentials or clients. A full cache is cleared.
const CACHE_ENTRIES_MAX: usize = 1024;

/// Authenticates requests.
pub struct MesosAuthenticator {
    local: LocalTrustPolicy,
    verifier: Arc<Verifier>,
    clients: ClearOnFullCache<(String, Vec<String>), Client>,
}

impl std::fmt::Debug for MesosAuthenticator {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MesosAuthenticator").finish_non_exhaustive()
    }
}

/// An authenticated identity, without an API client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CallerIdentity {
    principal: Option<String>,
    namespace: String,
    user: String,
    groups: Vec<String>,
    /// When the password was issued. If the same password is issued again later, it counts as a
    /// different credential.
    issued_at: Option<Timestamp>,
}

/// Why a client has no identity.
#[derive(Debug)]
enum AuthRejection {
    /// Holds the message for a 401.
    Unauthenticated(String),
    /// The credentials cannot be verified right now.
    Unavailable(String),
}

impl MesosAuthenticator {
    /// Creates the authenticator. It watches the principals until it is dropped.
    #[must_use]
    pub fn new(context: &MasterContext) -> Self {
        Self::with_client(&context.client)
    }

    /// Like [`Self::new`], given a client with system permissions.
    pub(crate) fn with_client(client: &Client) -> Self {
        Self {
            local: LocalTrustPolicy::for_this_host(),
            verifier: Arc::new(Verifier::new(client)),
            clients: ClearOnFullCache::default(),
        }
    }

    /// Authenticates a request. `realm` is the Mesos authentication realm of the endpoint.
    ///
    /// # Errors
    /// Returns the response to send: 401, or 503 while credentials cannot be verified.
    pub async fn authenticate(
        &self,
        context: &MasterContext,
        request: &MesosRequest,
        realm: &str,
    ) -> Result<MesosCaller, MesosResponse> {
        let distrust_reason = self.local.distrust_reason(request);
        match self
            .identify(request.header("authorization"), distrust_reason)
            .await
        {
            Ok((identity, None)) => Ok(self.caller(context, identity)),
            Ok((identity, Some(presented))) => {
                let caller = self.caller(context, identity);
                Ok(caller.verified_by(Arc::clone(&self.verifier), presented))
            }
            Err(AuthRejection::Unauthenticated(message)) => Err(unauthorized(message, realm)),
            Err(AuthRejection::Unavailable(error)) => {
                tracing::debug!(error, "cannot verify credentials right now");
                tokio::time::sleep(UNAVAILABLE_DELAY).await;
                let message = "Stoa cannot verify credentials right now: try again";
                Err(text(StatusCode::SERVICE_UNAVAILABLE, message))
            }
        }
    }

    /// Returns a client's identity, and the credentials that prove it unless it is a local client.
    async fn identify(
        &self,
        authorization: Option<&str>,
        distrust_reason: Option<&str>,
    ) -> Result<(CallerIdentity, Option<Credentials>), AuthRejection> {
        let presented = Credentials::from_header(authorization);
        let mut reason = "it has no credentials";
        if let Some(credentials) = &presented {
            match self.verifier.identify(credentials).await {
                Ok(Some(identity)) => return Ok((identity, presented)),
                Ok(None) => reason = "its credentials are wrong, expired or revoked",
                Err(Unavailable(error)) => return Err(AuthRejection::Unavailable(error)),
            }
        }
        // Some clients send placeholder credentials even when none are needed.
        let also = match distrust_reason {
            Some(also) => also,
            None if self
                .verifier
                .may_be_real_credentials(presented.as_ref())
                .await =>
            {
                "they may be meant for a principal or an account of this cluster (a local program can send none instead)"
            }
            None => return Ok((CallerIdentity::local(), None)),
        };
        // A scheduler gives up after a 401, but retries after a 503.
        if presented.is_some() && self.verifier.holds_credentials().await {
            let reason =
                "a restore holds earlier credentials until `stoa recovery keep credentials`";
            return Err(AuthRejection::Unavailable(reason.to_owned()));
        }
        Err(AuthRejection::Unauthenticated(unauthorized_text(
            reason, also,
        )))
    }

    fn caller(&self, context: &MasterContext, identity: CallerIdentity) -> MesosCaller {
        let key = (identity.user.clone(), identity.groups.clone());
        let client = self.clients.get(&key).unwrap_or_else(|| {
            let client = (context.impersonate)(&key.0, &key.1);
            self.clients.put(key, client.clone());
            client
        });
        MesosCaller::new(context, identity, client)
    }
}

impl CallerIdentity {
    /// The identity of local programs that send no credentials. A role binding allows this
    /// identity's group to run frameworks.
    fn local() -> Self {
        Self {
            principal: None,
            namespace: "default".to_owned(),
            user: LOCAL_USER.to_owned(),
            issued_at: None,
            groups: vec!["stoa:mesos-frameworks".to_owned()],
        }
    }

    /// The identity of a ServiceAccount, with the same groups as its tokens.
    fn account(principal: &str, account: PrincipalAccount, issued_at: Timestamp) -> Self {
        let PrincipalAccount { namespace, name } = account;
        Self {
            principal: Some(principal.to_owned()),
            issued_at: Some(issued_at),
            user: format!("{SERVICE_ACCOUNT_PREFIX}{namespace}:{name}"),
            groups: vec![
                "system:serviceaccounts".to_owned(),
                format!("system:serviceaccounts:{namespace}"),
                "system:authenticated".to_owned(),
            ],
            namespace,
        }
    }

    /// The identity of a user with a valid token. Users other than ServiceAccounts run their
    /// frameworks in `default`.
    fn user(user: String, groups: Vec<String>) -> Self {
        let account = user.strip_prefix(SERVICE_ACCOUNT_PREFIX);
        let account = account.and_then(|account| account.split_once(':'));
        let (namespace, name) = account.unwrap_or(("default", user.as_str()));
        Self {
            principal: Some(name.to_owned()),
            namespace: namespace.to_owned(),
            user,
            groups,
            issued_at: None,
        }
    }

    /// See [`MesosCaller::may`].
    pub(crate) fn may(
        &self,
        authorize: &AuthorizeFn,
        verb: &str,
        plural: &str,
        object: (&str, &str),
    ) -> bool {
        // Local programs are confined to their namespace, even if stored role bindings grant more.
        let reads_cluster =
            matches!(plural, "agents" | "resourcepools") && matches!(verb, "list" | "watch");
        if self.user == LOCAL_USER && object.0 != self.namespace && !reads_cluster {
            return false;
        }
        authorize(&self.user, &self.groups, verb, plural, object)
    }

    /// Returns the identity only if `name`, which the client sent, is its user name or principal.
    /// Frameworks are distinguished by this name.
    fn filter_by_name(self, name: &str) -> Option<Self> {
        let is_own = self.user == name || self.principal.as_deref() == Some(name);
        is_own.then_some(self)
    }
}

/// Prefix of ServiceAccount user names.
const SERVICE_ACCOUNT_PREFIX: &str = "system:serviceaccount:";

fn unauthorized_text(reason: &str, also: &str) -> String {
    format!(
        "Stoa cannot authenticate this request: {reason}, and {also}.\nSend a principal and its \
         secret with HTTP Basic. To create a principal for the ServiceAccount NAME:\nkubectl \
         create secret generic NAME-login --type=kubernetes.io/basic-auth \
         --from-literal=username=NAME --from-literal=password=SECRET\nkubectl annotate secret \
         NAME-login {}=NAME\n",
        principals::ACCOUNT_NAME
    )
}

fn unauthorized(message: String, realm: &str) -> MesosResponse {
    let mut response = text(StatusCode::UNAUTHORIZED, message);
    let challenge = HeaderValue::from_str(&format!("Basic realm=\"{realm}\""));
    let challenge = challenge.unwrap_or(HeaderValue::from_static("Basic"));
    response
        .headers_mut()
        .insert(header::WWW_AUTHENTICATE, challenge);
    response
}

/// A small cache that is cleared when it is full.
#[derive(Debug)]
struct ClearOnFullCache<K, V>(Mutex<HashMap<K, V>>);

impl<K, V> Default for ClearOnFullCache<K, V> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash, V: Clone> ClearOnFullCache<K, V> {
    fn get(&self, key: &K) -> Option<V> {
        let entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.get(key).cloned()
    }

    fn put(&self, key: K, value: V) {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if entries.len() >= CACHE_ENTRIES_MAX {
            entries.clear();
        }
        entries.insert(key, value);
    }

    fn remove(&self, key: &K) {
        let mut entries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        entries.remove(key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_users_map_to_principal_and_namespace() {
        let identity = |user: &str| CallerIdentity::user(user.to_owned(), Vec::new());
        let account = identity("system:serviceaccount:eng:spark");
        assert_eq!(account.namespace, "eng");
        assert_eq!(account.principal.as_deref(), Some("spark"));
        for (name, is_own) in [
            ("spark", true),
            ("system:serviceaccount:eng:spark", true),
            ("other", false),
        ] {
            assert_eq!(
                account.clone().filter_by_name(name).is_some(),
                is_own,
                "{name}"
            );
        }
        let person = identity("jane");
        assert_eq!(
            (person.namespace.as_str(), person.principal.as_deref()),
            ("default", Some("jane"))
        );
    }

    #[test]
    fn a_full_cache_is_cleared() {
        let entries = ClearOnFullCache::default();
        for number in 0..=CACHE_ENTRIES_MAX {
            entries.put(number, ());
        }
        assert_eq!(
            (entries.get(&0), entries.get(&CACHE_ENTRIES_MAX)),
            (None, Some(()))
        );
    }

    #[test]
    fn a_401_explains_how_to_create_a_principal() {
        let response = unauthorized(unauthorized_text("a", "b"), "mesos-master-scheduler");
        assert_eq!(response.status(), StatusCode::UNAUTHORIZED);
        assert_eq!(
            response.headers()[header::WWW_AUTHENTICATE],
            "Basic realm=\"mesos-master-scheduler\""
        );
    }
}
