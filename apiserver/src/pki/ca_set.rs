//! The CAs that this server currently signs with and trusts, shared by the whole server. There are
//! two during a CA rotation. Also tracks certificate expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use client::clock::Validity;
use manifests::token::JoinRole;
use objects::user::AGENTS;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

use super::tls::is_issued_by;
use super::{CertIdentity, CertSubject, ClusterCa, PkiError, TrustState, cert_identity};

const DAY_S: u64 = 24 * 60 * 60;

/// Users are warned this long before a certificate expires that should already have been renewed.
const EXPIRY_WARNING_S: u64 = 30 * DAY_S;

/// The same for a CA, whose replacement takes planning.
const CA_EXPIRY_WARNING_S: u64 = 180 * DAY_S;

/// Maximum number of users whose certificate expiry is tracked.
const EXPIRIES_MAX: usize = 1_000;

/// A certificate that has not been presented for this many seconds may have been replaced.
const UNSEEN_TTL_S: u64 = 60 * 60;

/// Maximum number of users tracked as having old certificates. The total is a hint, not an exact
/// count.
const LATE_USERS_MAX: usize = 20_000;

/// The CAs that this server currently signs with and trusts. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct CaSet {
    state: Arc<watch::Sender<Arc<TrustState>>>,
    /// Users seen with a certificate from the outgoing CA. Agents are tracked in the store instead.
    late_users: Arc<Mutex<BTreeSet<String>>>,
    /// Certificate expiry times, by owner.
    expiry_by_owner: Arc<Mutex<BTreeMap<String, CertExpiry>>>,
}

/// A certificate's expiry time, in Unix seconds.
#[derive(Clone, Copy, Debug)]
struct CertExpiry {
    expires_s: u64,
    /// For a user's certificate, when it was last presented.
    seen_s: Option<u64>,
}

impl From<TrustState> for CaSet {
    fn from(trust: TrustState) -> Self {
        Self {
            state: Arc::new(watch::Sender::new(Arc::new(trust))),
            late_users: Arc::default(),
            expiry_by_owner: Arc::default(),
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

    /// Records the expiry of one of this server's own certificates.
    pub(crate) fn record_expiry(&self, owner: &str, expires_s: u64) {
        let seen_s = None;
        self.lock_expiries()
            .insert(owner.to_owned(), CertExpiry { expires_s, seen_s });
    }

    /// Records the expiry of a user's certificate if it is in the last quarter of its lifetime.
    /// Agents renew in the last third, so their old certificates cause no warning.
    pub(crate) fn observe(&self, certificate: &CertIdentity, now_s: u64) {
        let lifetime_s = certificate.expires_s.saturating_sub(certificate.issued_s);
        // A short-lived certificate is assumed to be renewed routinely.
        if certificate.expires_s.saturating_sub(now_s) >= lifetime_s / 4
            || lifetime_s < EXPIRY_WARNING_S
        {
            let mut dates = self.lock_expiries();
            let old = dates.get(&certificate.user.name);
            if old.is_some_and(|old| old.seen_s.is_some() && old.expires_s < certificate.expires_s)
            {
                dates.remove(&certificate.user.name);
            }
            return;
        }
        let mut dates = self.lock_expiries();
        if dates.len() < EXPIRIES_MAX || dates.contains_key(&certificate.user.name) {
            let expires_s = certificate.expires_s;
            let seen_s = Some(now_s);
            dates.insert(
                certificate.user.name.clone(),
                CertExpiry { expires_s, seen_s },
            );
        }
    }

    /// Returns owners and expiry times in Unix seconds: of this server's certificates, of the CAs,
    /// and of user certificates that expire soon and were presented within the last hour.
    #[must_use]
    pub(crate) fn expiries(&self, now_s: u64) -> Vec<(String, u64)> {
        let mut dates = self.lock_expiries();
        dates.retain(|_, date| {
            date.seen_s
                .is_none_or(|seen_s| seen_s + UNSEEN_TTL_S > now_s)
        });
        let own = dates
            .iter()
            .map(|(owner, date)| (owner.clone(), date.expires_s));
        let now = self.current();
        let cas = now.trusted.iter().filter_map(|one| {
            let expires_s =
                u64::try_from(Validity::from_certificate(one.certificate())?.not_after_s).ok()?;
            let is_own = one.hash() == now.serving.hash();
            let owner = if is_own { "CA" } else { "other CA" };
            Some((owner.to_owned(), expires_s))
        });
        own.chain(cas).collect()
    }

    /// Returns the owners of certificates that expire soon, and the days left.
    #[must_use]
    pub(crate) fn expiring(&self, now_s: u64) -> Vec<(String, u64)> {
        let all = self.expiries(now_s).into_iter();
        let ending = all.filter_map(|(owner, expires_s)| {
            let soon_s = if owner.ends_with("CA") {
                CA_EXPIRY_WARNING_S
            } else {
                EXPIRY_WARNING_S
            };
            let left_s = expires_s.saturating_sub(now_s);
            (left_s < soon_s).then_some((owner, left_s / DAY_S))
        });
        ending.collect()
    }

    /// Returns a warning for each certificate that expires soon.
    #[must_use]
    pub(crate) fn warnings(&self, now_s: u64) -> Vec<String> {
        let ending = self.expiring(now_s).into_iter();
        let sentence = |(owner, days)| format!("the certificate of {owner} expires in {days} days");
        ending.map(sentence).collect()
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
        if is_trusted && !now.outgoing.is_empty() && !certificate.user.is_in(AGENTS) {
            let is_old = certificate.ca_hash == now.outgoing;
            drop(now);
            self.record_user(&certificate.user.name, is_old);
        }
        is_trusted
    }

    /// Records whether a user still presents an old certificate.
    fn record_user(&self, user: &str, is_old: bool) {
        let mut late = self.lock_late_users();
        if !is_old {
            late.remove(user);
        } else if late.len() < LATE_USERS_MAX && !late.contains(user) {
            late.insert(user.to_owned());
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

    /// Returns the first `max` users that this server has seen with a certificate from the outgoing
    /// CA, and their total number.
    #[must_use]
    pub(crate) fn late_users(&self, max: usize) -> (Vec<String>, usize) {
        let late = self.lock_late_users();
        (late.iter().take(max).cloned().collect(), late.len())
    }

    fn lock_expiries(&self) -> MutexGuard<'_, BTreeMap<String, CertExpiry>> {
        self.expiry_by_owner
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_late_users(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.late_users
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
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
            assert_eq!(ours.late_users(1).1, usize::from(is_late), "{stage:?}");
            assert!(words.insert(ours.version()), "agents follow each stage");
            assert!(ours.admits(&shown(&new)));
            assert_eq!(ours.late_users(1), (Vec::new(), 0), "the user has renewed");
        }
    }

    #[test]
    fn users_are_warned_of_expiring_certificates() {
        let ca = ClusterCa::create(NOW_S).unwrap();
        let ours = CaSet::from(ca.clone());
        let agent = identity(&ca, &CertSubject::Agent("a1".to_owned()));
        let at = |days: u64| agent.expires_s - days * DAY_S;
        ours.record_expiry("server s1", at(0));
        for (now_s, words) in [
            (at(200), &[][..]),
            (
                at(20),
                &["server s1 expires in 20", "stoa:agent:a1 expires in 20"][..],
            ),
            (at(20) + UNSEEN_TTL_S, &["server s1 expires in 19"][..]),
        ] {
            if now_s <= at(20) {
                ours.observe(&agent, now_s);
            }
            let reported = ours.warnings(now_s);
            assert_eq!(reported.len(), words.len(), "{reported:?}");
            assert!(
                reported
                    .iter()
                    .zip(words)
                    .all(|(one, word)| one.contains(word)),
                "{reported:?}"
            );
        }
        assert!(ours.expiries(NOW_S).iter().any(|(owner, _)| owner == "CA"));
        ours.observe(&agent, at(20));
        let later_s = at(20) + 60;
        let renewed = CertIdentity {
            issued_s: later_s,
            expires_s: later_s + (agent.expires_s - agent.issued_s),
            ..agent.clone()
        };
        ours.observe(&renewed, later_s);
        assert_eq!(ours.warnings(later_s).len(), 1, "of the server alone");
    }
}
