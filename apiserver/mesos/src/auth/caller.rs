//! `MesosCaller`: the authenticated sender of a request, with permission checks and
//! re-authorization of streams.

use std::sync::Arc;
use std::time::Duration;

use kube::Client;

use super::credentials::Credentials;
use super::verifier::Verifier;
use super::{CallerIdentity, LOCAL_USER};
use crate::context::{AuthorizeFn, MasterContext};

/// Interval at which a stream's credentials and permissions are rechecked.
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The authenticated sender of a request.
#[derive(Clone)]
pub struct MesosCaller {
    /// The Mesos principal, or `None` without credentials.
    pub principal: Option<String>,
    /// The namespace of the caller's frameworks.
    pub namespace: String,
    /// An API client with the caller's permissions.
    pub client: Client,
    identity: CallerIdentity,
    authorize: AuthorizeFn,
    credentials: Option<(Arc<Verifier>, Credentials)>,
}

impl std::fmt::Debug for MesosCaller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Caller")
            .field("principal", &self.principal)
            .field("namespace", &self.namespace)
            .finish_non_exhaustive()
    }
}

impl MesosCaller {
    /// Creates a caller for a user who was authenticated elsewhere.
    #[must_use]
    pub fn authenticated(context: &MasterContext, user: &str, groups: &[String]) -> Self {
        let identity = CallerIdentity::user(user.to_owned(), groups.to_vec());
        Self::new(context, identity, (context.impersonate)(user, groups))
    }

    pub(super) fn new(context: &MasterContext, identity: CallerIdentity, client: Client) -> Self {
        Self {
            principal: identity.principal.clone(),
            namespace: identity.namespace.clone(),
            client,
            identity,
            authorize: Arc::clone(&context.authorize),
            credentials: None,
        }
    }

    pub(super) fn verified_by(mut self, verifier: Arc<Verifier>, credentials: Credentials) -> Self {
        self.credentials = Some((verifier, credentials));
        self
    }

    /// Returns true for a local program without credentials.
    pub(crate) fn is_local(&self) -> bool {
        self.identity.user == LOCAL_USER
    }

    /// Returns true if the caller may use `verb` on an object, given as namespace and name. An
    /// empty namespace means all namespaces, and an empty name means all objects.
    pub(crate) fn may(&self, verb: &str, plural: &str, object: (&str, &str)) -> bool {
        self.identity.may(&self.authorize, verb, plural, object)
    }

    /// Like [`Self::may`], for an object in the caller's namespace.
    ///
    /// # Errors
    /// Returns the message for a 403.
    pub(crate) fn require(&self, verb: &str, plural: &str, name: &str) -> Result<(), String> {
        self.require_in(verb, plural, (&self.namespace, name))
    }

    /// Like [`Self::may`].
    ///
    /// # Errors
    /// Returns the message for a 403. It reveals neither the object's name nor another namespace.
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
            "send the credentials of a principal that has this permission"
        } else {
            "an administrator must bind a role that grants this permission"
        };
        let user = &self.identity.user;
        Err(format!(
            "User {user:?} cannot {verb} {plural} {scope}: {remedy}"
        ))
    }

    /// Completes when the caller's credentials become invalid or `is_permitted` returns false.
    /// While credentials cannot be verified, for example during a leader election, they count as
    /// valid.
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
        let Some((verifier, credentials)) = &self.credentials else {
            return std::future::pending().await;
        };
        loop {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            let verified = verifier.identify(credentials).await;
            if verified.is_ok_and(|identity| identity.as_ref() != Some(&self.identity)) {
                return;
            }
        }
    }
}
