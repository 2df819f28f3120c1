//! What a long-running request's access rests on: a credential, possibly the permission to
//! impersonate, and the permission on the resource. It is checked at the start, and again whenever
//! any of these may have changed.

use std::sync::Arc;

use jiff::Timestamp;
use objects::status::StatusError;
use objects::user::{RequestAttributes, User};
use store::StoreView;

use super::token_auth;
use crate::authorize::Authorizer;
use crate::edge::context::ApiContext;
use crate::edge::handlers::join;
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
}

/// A user's credential, and the user that they impersonate, if any.
#[derive(Clone, Debug)]
pub(crate) struct Authentication {
    credential: Credential,
    /// The impersonated user.
    impersonation: Option<Arc<Impersonation>>,
}

impl Authentication {
    /// An authentication without impersonation.
    pub(crate) fn plain(credential: Credential) -> Self {
        Self {
            credential,
            impersonation: None,
        }
    }

    /// A user who impersonates another.
    pub(crate) fn impersonating(credential: Credential, wanted: Impersonation) -> Self {
        Self {
            credential,
            impersonation: Some(Arc::new(wanted)),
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
}

impl AuthChanges {
    /// Everything may have changed.
    pub(crate) const ALL: Self = Self {
        rbac: true,
        revoked: true,
        agent_names: true,
        tokens: true,
    };

    /// True if nothing has changed.
    pub(crate) fn is_none(self) -> bool {
        self == Self::default()
    }
}

/// The state against which permissions are checked.
pub(crate) struct ReauthorizationState<'a> {
    pub(crate) context: &'a ApiContext,
    pub(crate) view: StoreView,
    pub(crate) authorizer: Authorizer,
    pub(crate) now_s: u64,
}

/// The credential and attributes that one request was authorized with.
#[derive(Debug)]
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
            } => Some(&certificate.user),
            Authentication { .. } => None,
        }
    }

    /// Returns the credential's expiry time in Unix seconds.
    pub(crate) fn expires_s(&self) -> Option<u64> {
        match &self.authentication.credential {
            Credential::Anonymous | Credential::InProcess => None,
            Credential::Certificate(certificate) => Some(certificate.expires_s),
            Credential::Token(_, expires_s) => *expires_s,
        }
    }

    /// Returns false if the changes cannot affect this grant.
    pub(crate) fn is_affected_by(&self, changed: AuthChanges) -> bool {
        let by_credential = match &self.authentication.credential {
            Credential::Anonymous | Credential::InProcess => false,
            Credential::Certificate(_) => changed.agent_names,
            Credential::Token(..) => changed.tokens,
        };
        by_credential || changed.rbac || changed.revoked
    }

    /// Checks the permission.
    ///
    /// # Errors
    /// 401 if the credential is no longer valid, 403 if the permission is lost.
    pub(crate) fn check(&self, state: &ReauthorizationState<'_>) -> Result<(), StatusError> {
        let user = self.user(state)?;
        let Some(acting) = &self.authentication.impersonation else {
            return state.authorizer.authorize(&user, &self.attributes);
        };
        for need in &acting.required_permissions {
            state.authorizer.authorize(&user, need)?;
        }
        state.authorizer.authorize(&acting.user, &self.attributes)
    }

    fn user(&self, state: &ReauthorizationState<'_>) -> Result<User, StatusError> {
        match &self.authentication.credential {
            Credential::Anonymous => Err(StatusError::unauthorized()),
            Credential::InProcess => Ok(User::controllers()),
            Credential::Certificate(certificate) => {
                check_certificate(state.context, certificate, state.now_s)?;
                join::recheck_name(&state.view, certificate)?;
                Ok(certificate.user.clone())
            }
            Credential::Token(token, _) => {
                let verified = token_auth::reverify(state.context, token)?;
                Ok(verified.user.authenticated())
            }
        }
    }
}

/// Re-checks a certificate, which TLS verifies only when the connection is established.
///
/// # Errors
/// 401 if it has expired, is revoked, or is from a retired CA.
pub(crate) fn check_certificate(
    context: &ApiContext,
    certificate: &CertIdentity,
    now_s: u64,
) -> Result<(), StatusError> {
    if now_s >= certificate.expires_s {
        let time = |s| {
            i64::try_from(s)
                .ok()
                .and_then(|s| Timestamp::from_second(s).ok())
        };
        let (end, now) = (time(certificate.expires_s), time(now_s));
        return Err(StatusError::unauthorized_text(format!(
            "the certificate has expired: it was valid until {}, and this server's clock says {}",
            end.unwrap_or_default(),
            now.unwrap_or_default(),
        )));
    }
    context.cas.observe(certificate, now_s);
    if !context.cas.admits(certificate) {
        return Err(StatusError::unauthorized_text(
            "the certificate is from a CA that this cluster has replaced. For an agent, restart \
             it with a new join token (`stoa token create`); it rejoins under its name and keeps \
             its running tasks. For a user, copy a new kubeconfig from a server's data directory",
        ));
    }
    let revoked = context.engine.revoked();
    match revoked.revokes_certificate(
        &certificate.serial,
        &certificate.user.name,
        certificate.issued_s,
    ) {
        true => Err(token_auth::revoked_error()),
        false => Ok(()),
    }
}
