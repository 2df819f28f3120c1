//! The CAs that this server currently signs with and trusts, shared by the whole server. There are
//! two during a CA rotation.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use rustls_pki_types::CertificateDer;
use stoa_manifests::token::JoinRole;
use stoa_objects::user::{AGENTS, SERVERS};
use tokio::sync::watch;

use super::tls::is_issued_by;
use super::{CertIdentity, CertSubject, ClusterCa, PkiError, TrustState, cert_identity};
use crate::clock_record::SharedClockRecord;

/// Maximum number of users tracked as having old certificates. The total is a hint, not an exact
/// count.
const LATE_USERS_MAX: usize = 20_000;

/// The CAs that this server currently signs with and trusts. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct CaSet {
    state: Arc<watch::Sender<Arc<TrustState>>>,
    /// Users seen with a credential from the outgoing CA, and when that ends in Unix seconds. Agents
    /// are tracked in the store instead.
    late_users: Arc<Mutex<BTreeMap<String, u64>>>,
    /// Whoever signs with these CAs takes the issue time from it.
    pub(crate) clock: SharedClockRecord,
}

impl From<TrustState> for CaSet {
    fn from(trust: TrustState) -> Self {
        Self {
            state: Arc::new(watch::Sender::new(Arc::new(trust))),
            late_users: Arc::default(),
            clock: SharedClockRecord::default(),
        }
    }
}

impl From<ClusterCa> for CaSet {
    fn from(ca: ClusterCa) -> Self {
        TrustState::single(ca).into()
    }
}

impl CaSet {
    /// Returns the current trust state.
    #[must_use]
    pub(crate) fn current(&self) -> Arc<TrustState> {
        Arc::clone(&self.state.borrow())
    }

    /// Subscribes to changes of the trust state.
    #[must_use]
    pub(crate) fn changes(&self) -> watch::Receiver<Arc<TrustState>> {
        self.state.subscribe()
    }

    /// Replaces the trust state.
    pub(crate) fn replace(&self, trust: TrustState) {
        self.lock_late_users().clear();
        self.state.send_replace(Arc::new(trust));
    }

    /// Returns the CA bundle that clients should trust, in PEM.
    #[must_use]
    pub(crate) fn certificate_pem(&self) -> String {
        self.current().bundle()
    }

    /// Returns the key of the first CA in the bundle, in PEM. Only servers may hold it.
    #[must_use]
    pub(crate) fn key_pem(&self) -> String {
        self.current().serving.key_pem().to_owned()
    }

    /// Like [`ClusterCa::sign_request`].
    ///
    /// # Errors
    /// The request is malformed, its signature is wrong, or a name is invalid.
    pub(crate) fn sign_request(
        &self,
        request_pem: &str,
        subject: &CertSubject,
        sans: &[String],
        now_s: u64,
    ) -> Result<String, PkiError> {
        let now = self.current();
        now.issuing.sign_request(request_pem, subject, sans, now_s)
    }

    /// Like [`ClusterCa::sign_client`].
    ///
    /// # Errors
    /// The request is malformed or not signed by its key, or the cryptography library fails.
    pub(crate) fn sign_client(
        &self,
        pem: &str,
        lifetime_s: u64,
        now_s: u64,
        serial: u64,
    ) -> Result<String, PkiError> {
        self.current()
            .issuing
            .sign_client(pem, lifetime_s, now_s, serial)
    }

    /// Like [`ClusterCa::issue_token`]. The token pins the CA that signs the serving certificates.
    #[must_use]
    pub(crate) fn issue_token(&self, role: JoinRole, period: (u64, u64), random: u32) -> String {
        self.current().serving.issue_token(role, period, random)
    }

    /// Reads the chain of a new connection, and finds the trusted CA that signed it. The signature decides: TLS
    /// does not verify a resumed session, and the issuer that a certificate names may be missing or false.
    #[must_use]
    pub(crate) fn identify(
        &self,
        chain: &[CertificateDer<'_>],
        now_s: u64,
    ) -> Option<CertIdentity> {
        let mut found = cert_identity(chain.first()?)?;
        let now = self.current();
        let mut newest_first = now.trusted.iter().rev();
        if let Some(ca) = newest_first.find(|ca| is_issued_by(chain, ca, now_s)) {
            ca.hash().clone_into(&mut found.ca_hash);
        }
        Some(found)
    }

    /// Returns true while the CA that signed a certificate is trusted. A connection may outlive its
    /// CA.
    #[must_use]
    pub(crate) fn admits(&self, certificate: &CertIdentity) -> bool {
        let now = self.state.borrow();
        let is_trusted = now.trusts(&certificate.ca_hash);
        // Agents have records of their own, and servers keep their certificates until the rotation finishes.
        let is_user = !certificate.user.is_in(AGENTS) && !certificate.user.is_in(SERVERS);
        if is_trusted && !now.outgoing.is_empty() && is_user {
            let is_old = certificate.ca_hash == now.outgoing;
            drop(now);
            self.record_user(&certificate.user.name, is_old, certificate.expires_s);
        }
        is_trusted
    }

    /// Whether a rotation has begun to issue from the new CA, and still trusts the old one.
    pub(crate) fn has_outgoing(&self) -> bool {
        !self.state.borrow().outgoing.is_empty()
    }

    /// Records whether a user still presents a certificate or a token of the outgoing CA.
    pub(crate) fn record_user(&self, user: &str, is_old: bool, ends_s: u64) {
        let mut late = self.lock_late_users();
        if !is_old {
            late.remove(user);
        } else if late.len() < LATE_USERS_MAX && late.get(user) < Some(&ends_s) {
            late.insert(user.to_owned(), ends_s);
        }
    }

    /// Returns an opaque string that changes whenever the CA that signs for agents, or the CAs that
    /// they must trust, change.
    #[must_use]
    pub(crate) fn version(&self) -> String {
        let now = self.current();
        let all = [&now.issuing, &now.serving].into_iter().chain(&now.trusted);
        let parts: Vec<&str> = all.filter_map(|one| one.hash().get(..16)).collect();
        parts.join(".")
    }

    /// Returns the first `max` users that this server has seen with a credential from the outgoing
    /// CA that is still valid, and their total number.
    #[must_use]
    pub(crate) fn late_users(&self, max: usize, now_s: u64) -> (Vec<String>, usize) {
        let mut late = self.lock_late_users();
        late.retain(|_, ends_s| *ends_s > now_s);
        (late.keys().take(max).cloned().collect(), late.len())
    }

    fn lock_late_users(&self) -> MutexGuard<'_, BTreeMap<String, u64>> {
        self.late_users
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::super::{CaRotation, CaRotationStage};
    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    fn identity(ca: &ClusterCa, subject: &CertSubject) -> CertIdentity {
        let chain = ca.issue(subject, &[], NOW_S).unwrap().chain();
        let ours = CaSet::from(ca.clone());
        ours.identify(&chain.unwrap(), NOW_S).unwrap()
    }

    #[test]
    fn old_certificates_are_recorded_and_then_rejected() {
        let shown = |ca: &ClusterCa| identity(ca, &CertSubject::Admin);
        let old = ClusterCa::create(NOW_S).unwrap();
        let ours = CaSet::from(old.clone());
        let change = CaRotation::begin(&old, None, NOW_S).unwrap();
        let trust = |stage| change.clone().with_stage(stage).trust(&old).unwrap();
        let new = trust(CaRotationStage::Done).serving;
        assert!(!shown(&old).ca_hash.is_empty());
        let mut words = BTreeSet::new();
        for (stage, admits_old, is_late) in [
            (CaRotationStage::Trust, true, false),
            (CaRotationStage::Issue, true, true),
            (CaRotationStage::Show, true, true),
            (CaRotationStage::Done, false, false),
        ] {
            ours.replace(trust(stage));
            assert_eq!(ours.admits(&shown(&old)), admits_old, "{stage:?}");
            assert_eq!(
                ours.late_users(1, NOW_S).1,
                usize::from(is_late),
                "{stage:?}"
            );
            assert!(words.insert(ours.version()), "agents follow each stage");
            assert!(ours.admits(&shown(&new)));
            let server = identity(&old, &CertSubject::Server("s2".to_owned()));
            assert_eq!(ours.admits(&server), admits_old);
            assert_eq!(
                ours.late_users(1, NOW_S),
                (Vec::new(), 0),
                "the user has renewed"
            );
        }
    }
}
