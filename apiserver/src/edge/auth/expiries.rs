//! What a server knows to end soon: the CAs, its own certificate, and its clients' credentials.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use stoa_client::clock::Validity;
use stoa_manifests::client_load::ServerWarning;
use tokio::time::Instant;

use super::authenticator::Authenticator;
use crate::ambient;
use crate::authn::VerifiedToken;
use crate::clock_record::ClockBehind;
use crate::credential_expiry::{
    CredentialOwner, CredentialUses, EndingCredential, PresentedCredential,
};
use crate::pki::{CertFiles, CertIdentity};

#[derive(Debug, Default)]
pub(crate) struct CredentialExpiries {
    own: Mutex<Option<Validity>>,
    files: OnceLock<Arc<CertFiles>>,
    clients: Mutex<CredentialUses>,
}

impl CredentialExpiries {
    pub(crate) fn set_own(&self, validity: Option<Validity>) {
        *self.own.lock().unwrap_or_else(PoisonError::into_inner) = validity;
    }

    pub(crate) fn set_files(&self, files: Arc<CertFiles>) {
        self.files.get_or_init(|| files);
    }

    pub(crate) fn observe_certificate(&self, certificate: &CertIdentity) {
        self.observe(PresentedCredential::of_certificate(certificate));
    }

    pub(crate) fn observe_token(&self, token: &VerifiedToken) {
        self.observe(PresentedCredential::of_token(token));
    }

    fn observe(&self, credential: Option<PresentedCredential<'_>>) {
        if let Some(credential) = credential {
            let now_s = ambient::now_s();
            let mut clients = self.clients.lock().unwrap_or_else(PoisonError::into_inner);
            clients.observe(credential, now_s);
        }
    }
}

/// Returns the credentials that end soon, or have ended and are still tried.
pub(crate) fn ending(authenticator: &Authenticator, now_s: u64) -> Vec<EndingCredential> {
    // By a clock that is far ahead, everything has ended. `member list` shows that clock.
    if !authenticator.is_clock_trusted() {
        return Vec::new();
    }
    let mut ending = EndingCredential::of_cas(&authenticator.cas.current(), now_s);
    let expiries = &authenticator.expiries;
    let own = *expiries.own.lock().unwrap_or_else(PoisonError::into_inner);
    let of_files = expiries.files.get().and_then(|files| files.validity());
    let name = authenticator.store().status().name;
    for (validity, owner) in [
        (own, CredentialOwner::Server(name.clone())),
        (of_files, CredentialOwner::ServerFiles(name)),
    ] {
        if let Some(validity) = validity.filter(|it| it.ends_soon(now_s.cast_signed())) {
            ending.push(EndingCredential {
                owner,
                ends_s: validity.not_after_s.cast_unsigned(),
                used_s: None,
            });
        }
    }
    let revoked = authenticator.engine.revoked();
    let mut clients = expiries
        .clients
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    ending.extend(clients.ending(&revoked, now_s));
    ending
}

/// Returns this server's part of the list of problems.
pub(crate) fn warnings(authenticator: &Authenticator) -> Vec<ServerWarning> {
    let now_s = ambient::now_s();
    let ending = ending(authenticator, now_s);
    let mut warnings = Vec::from_iter(ending.iter().map(|credential| credential.warning(now_s)));
    if let Err(behind) = authenticator.cas.clock.issue_time(now_s) {
        warnings.push(ServerWarning {
            reason: "ClockBehind".to_owned(),
            kind: "server".to_owned(),
            name: authenticator.store().status().name,
            message: behind.to_string(),
            advice: ClockBehind::ADVICE.to_owned(),
        });
    }

    let tokens = authenticator.file.as_ref();
    let certificate = authenticator.expiries.files.get();
    let problems = [
        tokens.and_then(|file| file.problem(Instant::now())),
        certificate.and_then(|files| files.problem()),
    ];
    for message in problems.into_iter().flatten() {
        warnings.push(ServerWarning {
            reason: "InvalidCredentialFile".to_owned(),
            kind: "server".to_owned(),
            name: authenticator.store().status().name,
            message,
            advice: "correct the file; the server then reads it within a second".to_owned(),
        });
    }
    warnings
}
