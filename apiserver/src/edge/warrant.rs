//! The permission of a long answer: a credential, perhaps the right to impersonate, and the right
//! to read the resource. It is checked at the beginning, and again when any of these may have
//! changed.

use std::sync::Arc;

use jiff::Timestamp;
use objects::status::Failure;
use objects::user::{Attributes, User};
use store::View;

use super::context::Context;
use super::{identity, join};
use crate::authorize::Authorizer;
use crate::impersonation::Wanted;
use crate::pki::Certified;

/// The credential of a request.
#[derive(Clone, Debug)]
pub(crate) enum Credential {
    /// Nothing.
    Nothing,
    /// None: the request comes from inside this process.
    Own,
    /// A client certificate that TLS has verified.
    Certificate(Arc<Certified>),
    /// A bearer token, and the second of its end.
    Token(Arc<str>, Option<u64>),
}

/// The credential of a user, and whom they impersonate.
#[derive(Clone, Debug)]
pub(crate) struct Standing {
    credential: Credential,
    /// The impersonated user.
    acting: Option<Arc<Wanted>>,
}

impl Standing {
    /// A user who impersonates nobody.
    pub(crate) fn plain(credential: Credential) -> Self {
        Self {
            credential,
            acting: None,
        }
    }

    /// A user who impersonates another.
    pub(crate) fn acting(credential: Credential, wanted: Wanted) -> Self {
        Self {
            credential,
            acting: Some(Arc::new(wanted)),
        }
    }
}

/// Which kinds of objects have changed that permissions depend on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct News {
    /// Roles and bindings.
    pub(crate) rights: bool,
    /// Revocations.
    pub(crate) revoked: bool,
    /// Owners of agents' names.
    pub(crate) names: bool,
    /// Objects that tokens depend on.
    pub(crate) tokens: bool,
}

impl News {
    /// Everything may have changed.
    pub(crate) const ALL: Self = Self {
        rights: true,
        revoked: true,
        names: true,
        tokens: true,
    };

    /// True if nothing has changed.
    pub(crate) fn is_none(self) -> bool {
        self == Self::default()
    }
}

/// The state against which permissions are checked.
pub(crate) struct Law<'a> {
    pub(crate) context: &'a Context,
    pub(crate) view: View,
    pub(crate) authorizer: Authorizer,
    pub(crate) now_s: u64,
}

/// The permission of one answer.
#[derive(Debug)]
pub(crate) struct Warrant {
    standing: Standing,
    attributes: Attributes,
}

impl Warrant {
    pub(crate) fn new(standing: Standing, attributes: Attributes) -> Self {
        Self {
            standing,
            attributes,
        }
    }

    /// What the request was authorised for.
    pub(crate) fn attributes(&self) -> &Attributes {
        &self.attributes
    }

    /// The user of a client certificate. None for another credential, and for one who impersonates.
    pub(crate) fn certified(&self) -> Option<&User> {
        match &self.standing {
            Standing {
                credential: Credential::Certificate(certificate),
                acting: None,
            } => Some(&certificate.user),
            Standing { .. } => None,
        }
    }

    /// The second at which the credential ends.
    pub(crate) fn expires_s(&self) -> Option<u64> {
        match &self.standing.credential {
            Credential::Nothing | Credential::Own => None,
            Credential::Certificate(certificate) => Some(certificate.expires_s),
            Credential::Token(_, expires_s) => *expires_s,
        }
    }

    /// False if the changes cannot concern it.
    pub(crate) fn is_touched_by(&self, news: News) -> bool {
        let by_credential = match &self.standing.credential {
            Credential::Nothing | Credential::Own => false,
            Credential::Certificate(_) => news.names,
            Credential::Token(..) => news.tokens,
        };
        by_credential || news.rights || news.revoked
    }

    /// Checks the permission.
    ///
    /// # Errors
    /// 401 if the credential is no longer valid, 403 if the permission is lost.
    pub(crate) fn check(&self, law: &Law<'_>) -> Result<(), Failure> {
        let user = self.user(law)?;
        let Some(acting) = &self.standing.acting else {
            return law.authorizer.authorize(&user, &self.attributes);
        };
        for need in &acting.needs {
            law.authorizer.authorize(&user, need)?;
        }
        law.authorizer.authorize(&acting.user, &self.attributes)
    }

    fn user(&self, law: &Law<'_>) -> Result<User, Failure> {
        match &self.standing.credential {
            Credential::Nothing => Err(Failure::unauthorized()),
            Credential::Own => Ok(User::controllers()),
            Credential::Certificate(certificate) => {
                check_certificate(law.context, certificate, law.now_s)?;
                join::still_named(&law.view, certificate)?;
                Ok(certificate.user.clone())
            }
            Credential::Token(token, _) => {
                let verified = identity::still(law.context, token)?;
                Ok(verified.user.authenticated())
            }
        }
    }
}

/// Checks a certificate again. TLS verifies it only when the connection begins.
///
/// # Errors
/// 401 if it has expired or was revoked.
pub(crate) fn check_certificate(
    context: &Context,
    shown: &Certified,
    now_s: u64,
) -> Result<(), Failure> {
    if now_s >= shown.expires_s {
        let time = |s| {
            i64::try_from(s)
                .ok()
                .and_then(|s| Timestamp::from_second(s).ok())
        };
        let (end, now) = (time(shown.expires_s), time(now_s));
        return Err(Failure::unauthorized_text(format!(
            "the certificate has expired: it held until {}, and this server's clock says {}",
            end.unwrap_or_default(),
            now.unwrap_or_default(),
        )));
    }
    context.authority.see(shown, now_s);
    if !context.authority.admits(shown) {
        return Err(Failure::unauthorized_text(
            "the certificate is of a CA that this cluster has replaced: restart an agent with a fresh join token \
             (`stoa token create`), and it rejoins under its name and keeps its running tasks; people take a new \
             kubeconfig from a server's data directory",
        ));
    }
    let revoked = context.engine.revoked();
    match revoked.certificate(&shown.serial, &shown.user.name, shown.issued_s) {
        true => Err(identity::revoked()),
        false => Ok(()),
    }
}
