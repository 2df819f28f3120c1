//! What a long-running request's access rests on: a credential, possibly the permission to
//! impersonate, and the permission on the resource. It is checked at the start, and again whenever
//! any of these may have changed.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use jiff::Timestamp;
use stoa_objects::status::StatusError;
use stoa_objects::user::{RequestAttributes, User};
use stoa_registry::authorize::Authorizer;
use stoa_store::StoreView;

use super::authenticator::Authenticator;
use super::{agent_names, restored, token_auth};
use crate::ambient;
use crate::authn::ISSUE_SKEW_S;
use crate::authn::session::{
    ConsoleSession, ParentCredential, RenewableToken, SessionParent, SessionRecord, SessionStage,
};
use crate::impersonation::Impersonation;
use crate::pki::CertIdentity;

/// The credential of a request.
#[derive(Clone, Debug)]
pub(crate) enum Credential {
    /// No credential: an anonymous request.
    Anonymous,
    /// No credential is needed: the request comes from inside this process.
    InProcess,
    /// A client certificate that TLS has verified.
    Certificate(Arc<CertIdentity>),
    /// A bearer token and its expiry time in Unix seconds.
    Token(Arc<str>, Option<u64>),
    /// The ID token of a console session, which other requests of that session replace.
    Renewable(Arc<RenewableCredential>),
}

pub(crate) struct RenewableCredential {
    /// The one with which the request began.
    first: RenewableToken,
    /// The end of the latest token that was verified.
    expires_s: AtomicU64,
}

/// The console session or link that holds a credential.
pub(crate) struct HoldingSession {
    stage: SessionStage,
    session: ConsoleSession,
    /// Opens its record.
    secret: String,
}

impl RenewableCredential {
    pub(crate) fn new(first: RenewableToken) -> Self {
        let expires_s = first.expires_s.into();
        Self { first, expires_s }
    }
}

impl fmt::Debug for RenewableCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RenewableCredential")
            .finish_non_exhaustive()
    }
}

impl HoldingSession {
    pub(crate) fn new(stage: SessionStage, session: ConsoleSession, secret: String) -> Self {
        Self {
            stage,
            session,
            secret,
        }
    }

    /// Returns the ID token that the record has now.
    fn id_token(&self, state: &ReauthorizationState<'_>) -> Option<String> {
        let item = state.view.get(&self.stage.key(&self.session.name))?;
        let parent = SessionRecord::decode(&item.value, state.now_s)?.open(&self.secret)?;
        match parent.credential {
            ParentCredential::Renewable(token) => Some(token.id_token),
            ParentCredential::Token(token) => Some(token),
            ParentCredential::Certificate(_) => None,
        }
    }
}

impl fmt::Debug for HoldingSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.session.fmt(f)
    }
}

/// A user's credential, and the user that they impersonate, if any.
#[derive(Clone, Debug)]
pub(crate) struct Authentication {
    credential: Credential,
    /// The impersonated user.
    impersonation: Option<Arc<Impersonation>>,
    /// The console session or link that holds the credential.
    session: Option<Arc<HoldingSession>>,
}

impl Authentication {
    /// An authentication without impersonation.
    pub(crate) fn plain(credential: Credential) -> Self {
        Self {
            credential,
            impersonation: None,
            session: None,
        }
    }

    /// A user who impersonates another.
    pub(crate) fn impersonating(credential: Credential, wanted: Impersonation) -> Self {
        Self {
            credential,
            impersonation: Some(Arc::new(wanted)),
            session: None,
        }
    }

    /// A credential that the console presents, through a session or link if there is one.
    pub(crate) fn console(
        credential: Credential,
        impersonation: Option<Impersonation>,
        session: Option<HoldingSession>,
    ) -> Self {
        Self {
            credential,
            impersonation: impersonation.map(Arc::new),
            session: session.map(Arc::new),
        }
    }

    pub(crate) fn impersonated(&self) -> Option<&User> {
        self.impersonation.as_ref().map(|acting| &acting.user)
    }

    pub(crate) fn session(&self) -> Option<&ConsoleSession> {
        self.session.as_deref().map(|holding| &holding.session)
    }

    /// Returns what a new session or link holds. Returns `None` for a session, which must not extend
    /// itself, and for a request without a credential.
    pub(crate) fn as_parent(&self) -> Option<SessionParent> {
        if self
            .session
            .as_ref()
            .is_some_and(|it| it.stage == SessionStage::Session)
        {
            return None;
        }
        let credential = match &self.credential {
            Credential::Anonymous | Credential::InProcess => return None,
            Credential::Certificate(own) => ParentCredential::Certificate((**own).clone()),
            Credential::Token(token, _) => ParentCredential::Token(token.to_string()),
            Credential::Renewable(token) => ParentCredential::Renewable(token.first.clone()),
        };
        Some(SessionParent {
            credential,
            impersonation: self.impersonation.as_deref().cloned(),
        })
    }

    pub(crate) fn is_renewable(&self) -> bool {
        matches!(self.credential, Credential::Renewable(_))
    }

    /// Returns the credential's expiry time in Unix seconds, unless it is renewed.
    pub(crate) fn credential_expires_s(&self) -> Option<u64> {
        match &self.credential {
            Credential::Anonymous | Credential::InProcess | Credential::Renewable(_) => None,
            Credential::Certificate(certificate) => Some(certificate.expires_s),
            Credential::Token(_, expires_s) => *expires_s,
        }
    }

    /// Checks the session, the credential and the permission to impersonate. Returns the credential's
    /// user.
    ///
    /// # Errors
    /// 401 if the session or the credential is no longer valid, 403 if the permission is lost.
    pub(crate) fn verify(&self, state: &ReauthorizationState<'_>) -> Result<User, StatusError> {
        if let Some(HoldingSession { stage, session, .. }) = self.session.as_deref() {
            let exists = state.view.revision_of(&stage.key(&session.name)).is_some();
            // Revoking a user also ends the sessions that impersonate them.
            let revoked = state.authenticator.engine.revoked();
            let is_revoked =
                revoked.revokes_token(None, &session.user, Some(session.created_s()), state.now_s);
            // A session that began while the clock was ahead would last for years.
            let is_current = (session.created_s().saturating_sub(ISSUE_SKEW_S)
                ..session.expires_s())
                .contains(&state.now_s);
            // It may have ended after the snapshot, and signing in again costs little.
            let is_restored = restored::is_older(state.authenticator, session.created_s());
            if !exists || is_revoked || !is_current || is_restored {
                return Err(ended_session());
            }
        }
        let user = self.credential_user(state)?;
        let impersonation = self.impersonation.iter();
        for need in impersonation.flat_map(|acting| &acting.required_permissions) {
            state.authorizer.authorize(&user, need)?;
        }
        Ok(user)
    }

    fn credential_user(&self, state: &ReauthorizationState<'_>) -> Result<User, StatusError> {
        match &self.credential {
            Credential::Anonymous => Err(StatusError::unauthorized()),
            Credential::InProcess => Ok(User::controllers()),
            Credential::Certificate(certificate) => {
                check_certificate(state.authenticator, certificate, state.now_s)?;
                agent_names::recheck_name(&state.view, certificate)?;
                Ok(certificate.user.clone())
            }
            Credential::Token(token, _) => {
                let verified = token_auth::reverify(state.authenticator, token)?;
                Ok(verified.user.authenticated())
            }
            Credential::Renewable(token) => {
                let verified = token_auth::reverify(state.authenticator, &token.first.id_token);
                let verified = verified.or_else(|failure| {
                    let current = self.session.as_ref().and_then(|it| it.id_token(state));
                    token_auth::reverify(state.authenticator, &current.ok_or(failure)?)
                })?;
                let expires_s = verified.expires_s.unwrap_or_default();
                token.expires_s.store(expires_s, Ordering::Relaxed);
                Ok(verified.user.authenticated())
            }
        }
    }
}

/// Which of the inputs to authentication and authorization have changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct AuthChanges {
    /// Roles and bindings.
    pub(crate) rbac: bool,
    /// Revocations.
    pub(crate) revoked: bool,
    /// Which key owns an agent's name.
    pub(crate) agent_names: bool,
    /// Objects that tokens depend on.
    pub(crate) tokens: bool,
    /// Console sessions, or the Pods that their tokens may be bound to.
    pub(crate) sessions: bool,
}

impl AuthChanges {
    /// Everything may have changed.
    pub(crate) const ALL: Self = Self {
        rbac: true,
        revoked: true,
        agent_names: true,
        tokens: true,
        sessions: true,
    };

    /// True if nothing has changed.
    pub(crate) fn is_none(self) -> bool {
        self == Self::default()
    }
}

/// The state against which permissions are checked.
pub(crate) struct ReauthorizationState<'a> {
    pub(crate) authenticator: &'a Authenticator,
    pub(crate) view: StoreView,
    pub(crate) authorizer: Authorizer,
    pub(crate) now_s: u64,
}

impl<'a> ReauthorizationState<'a> {
    pub(crate) fn current(authenticator: &'a Authenticator) -> Self {
        Self {
            authenticator,
            view: authenticator.store().view(),
            authorizer: authenticator.engine.authorizer(),
            now_s: ambient::now_s(),
        }
    }
}

/// The credential and attributes that one request was authorized with.
#[derive(Clone, Debug)]
pub(crate) struct AccessGrant {
    authentication: Authentication,
    attributes: RequestAttributes,
}

impl AccessGrant {
    pub(crate) fn new(authentication: Authentication, attributes: RequestAttributes) -> Self {
        Self {
            authentication,
            attributes,
        }
    }

    /// A grant of another permission to the same credential.
    pub(crate) fn with_attributes(&self, attributes: RequestAttributes) -> Self {
        Self::new(self.authentication.clone(), attributes)
    }

    pub(crate) fn authentication(&self) -> &Authentication {
        &self.authentication
    }

    /// What the request was authorised for.
    pub(crate) fn attributes(&self) -> &RequestAttributes {
        &self.attributes
    }

    /// Returns the user of the client certificate. Returns `None` for any other credential, and
    /// under impersonation.
    pub(crate) fn certificate_user(&self) -> Option<&User> {
        match &self.authentication {
            Authentication {
                credential: Credential::Certificate(certificate),
                impersonation: None,
                session: None,
            } => Some(&certificate.user),
            Authentication { .. } => None,
        }
    }

    /// Returns the expiry time of the session or the credential, in Unix seconds.
    pub(crate) fn expires_s(&self) -> Option<u64> {
        let session = self.authentication.session().map(ConsoleSession::expires_s);
        let credential = match &self.authentication.credential {
            Credential::Renewable(token) => Some(token.expires_s.load(Ordering::Relaxed)),
            Credential::Anonymous
            | Credential::InProcess
            | Credential::Certificate(_)
            | Credential::Token(..) => self.authentication.credential_expires_s(),
        };
        session.into_iter().chain(credential).min()
    }

    /// Returns false if the changes cannot affect this grant.
    pub(crate) fn is_affected_by(&self, changed: AuthChanges) -> bool {
        let by_credential = match &self.authentication.credential {
            Credential::Anonymous | Credential::InProcess => false,
            Credential::Certificate(_) => changed.agent_names,
            Credential::Token(..) | Credential::Renewable(_) => changed.tokens,
        };
        let by_session = changed.sessions && self.authentication.session.is_some();
        by_credential || by_session || changed.rbac || changed.revoked
    }

    /// Checks the permission.
    ///
    /// # Errors
    /// 401 if the credential is no longer valid, 403 if the permission is lost.
    pub(crate) fn check(&self, state: &ReauthorizationState<'_>) -> Result<(), StatusError> {
        let user = self.authentication.verify(state)?;
        let user = self.authentication.impersonated().unwrap_or(&user);
        state.authorizer.authorize(user, &self.attributes)
    }
}

/// Re-checks a certificate, which TLS verifies only when the connection is established.
///
/// # Errors
/// 401 if it has expired, is revoked, is held after a restore, or is from a retired CA.
pub(crate) fn check_certificate(
    authenticator: &Authenticator,
    certificate: &CertIdentity,
    now_s: u64,
) -> Result<(), StatusError> {
    if now_s >= certificate.expires_s {
        let time = |s| {
            i64::try_from(s)
                .ok()
                .and_then(|s| Timestamp::from_second(s).ok())
        };
        let end = time(certificate.expires_s);
        let now = time(now_s);
        return Err(StatusError::unauthorized_text(format!(
            "the certificate has expired: it was valid until {}, and this server's clock says {}",
            end.unwrap_or_default(),
            now.unwrap_or_default(),
        )));
    }
    if !authenticator.cas.admits(certificate) {
        return Err(StatusError::unauthorized_text(
            "the certificate is from a CA that this cluster has replaced. For an agent, restart \
             it with a new join token (`stoa token create`); it rejoins under its name and keeps \
             its running tasks. For a user, copy a new kubeconfig from a server's data directory",
        ));
    }
    let revoked = authenticator.engine.revoked();
    if revoked.revokes_certificate(
        &certificate.serial,
        &certificate.user.name,
        certificate.issued_s,
        now_s,
    ) {
        return Err(token_auth::revoked_error());
    }
    restored::check_certificate(authenticator, certificate)
}

/// The failure for a session that does not exist, or no longer does.
pub(crate) fn ended_session() -> StatusError {
    StatusError::unauthorized_text("the console session has ended: sign in again")
}
