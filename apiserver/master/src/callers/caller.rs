//! `Caller`: who sends a request, what they may do, and when that ends.

use std::sync::Arc;
use std::time::Duration;

use kube::Client;

use super::credentials::Credentials;
use super::verifier::Verifier;
use super::{Identity, LOCAL_USER};
use crate::office::{Authorize, Office};

/// Interval at which the credentials and permissions of a stream are checked again.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Who sends a request, and what it may do.
#[derive(Clone)]
pub struct Caller {
    /// The principal as Mesos knows it. None without credentials.
    pub principal: Option<String>,
    /// Where its frameworks are.
    pub namespace: String,
    /// Acts with its permissions.
    pub client: Client,
    identity: Identity,
    authorize: Authorize,
    credentials: Option<(Arc<Verifier>, Credentials)>,
}

impl std::fmt::Debug for Caller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Caller")
            .field("principal", &self.principal)
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

impl Caller {
    /// A user whose credentials were checked elsewhere.
    #[must_use]
    pub fn authenticated(office: &Office, user: &str, groups: &[String]) -> Self {
        let identity = Identity::user(user.to_owned(), groups.to_vec());
        Self::new(office, identity, (office.acting)(user, groups))
    }

    pub(super) fn new(office: &Office, identity: Identity, client: Client) -> Self {
        Self {
            principal: identity.principal.clone(),
            namespace: identity.namespace.clone(),
            client,
            identity,
            authorize: Arc::clone(&office.authorize),
            credentials: None,
        }
    }

    pub(super) fn verified_by(mut self, verifier: Arc<Verifier>, shown: Credentials) -> Self {
        self.credentials = Some((verifier, shown));
        self
    }

    /// True for a local program without credentials.
    pub(crate) fn is_local(&self) -> bool {
        self.identity.user == LOCAL_USER
    }

    /// The permission check of the Mesos API: whether the caller may use `verb` on an object, given by its namespace
    /// and name. Empty ones mean all.
    pub(crate) fn may(&self, verb: &str, plural: &str, object: (&str, &str)) -> bool {
        // Stored bindings may grant a local program more than its own namespace.
        let reads_cluster =
            matches!(plural, "agents" | "resourcepools") && matches!(verb, "list" | "watch");
        if self.is_local() && object.0 != self.namespace && !reads_cluster {
            return false;
        }
        let Identity { user, groups, .. } = &self.identity;
        (self.authorize)(user, groups, verb, plural, object)
    }

    /// The same for an object in the caller's namespace.
    ///
    /// # Errors
    /// The message for a 403.
    pub(crate) fn require(&self, verb: &str, plural: &str, name: &str) -> Result<(), String> {
        self.require_in(verb, plural, (&self.namespace, name))
    }

    /// Like [`Self::may`].
    ///
    /// # Errors
    /// The message for a 403. It names neither the object nor another namespace.
    pub(crate) fn require_in(
        &self,
        verb: &str,
        plural: &str,
        object: (&str, &str),
    ) -> Result<(), String> {
        if self.may(verb, plural, object) {
            return Ok(());
        }
        let scope = match object.0 {
            "" => "at the cluster scope".to_owned(),
            own if own == self.namespace => format!("in the namespace {own:?}"),
            _ => "in a namespace that this call affects".to_owned(),
        };
        let remedy = if self.is_local() {
            "send the credentials of a principal that may"
        } else {
            "ask an administrator for a role that grants it"
        };
        let user = &self.identity.user;
        Err(format!(
            "User {user:?} cannot {verb} {plural} {scope}: {remedy}"
        ))
    }

    /// Completes when the caller's credentials have ended or `is_permitted` returns false. Credentials that cannot be
    /// checked, as during a leader election, stay valid.
    pub(crate) async fn access_ended(&self, is_permitted: impl Fn() -> bool) {
        let permission_lost = async {
            while is_permitted() {
                tokio::time::sleep(RECHECK_INTERVAL).await;
            }
        };
        tokio::select! {
            () = permission_lost => {}
            () = self.credentials_ended() => {}
        }
    }

    async fn credentials_ended(&self) {
        let Some((verifier, shown)) = &self.credentials else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            let verified = verifier.identify(shown).await;
            if verified.is_ok_and(|identity| identity.as_ref() != Some(&self.identity)) {
                return;
            }
        }
    }
}
