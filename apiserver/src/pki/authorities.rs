//! The authorities of the cluster as the whole server shares them, while one follows another.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use client::clock::Validity;
use manifests::token::JoinRole;
use objects::user::AGENTS;
use rustls_pki_types::CertificateDer;
use tokio::sync::watch;

use super::tls::is_issued_by;
use super::{Authority, Certified, PkiError, Subject, Trust, certified};

const DAY_S: u64 = 24 * 60 * 60;

/// People are warned so long before a certificate ends that they or a program of ours should have renewed.
const SOON_S: u64 = 30 * DAY_S;

/// The same for an authority, whose end takes planning.
const SOON_CA_S: u64 = 180 * DAY_S;

/// Most users whose certificates' ends are noted.
const DATES_MAX: usize = 1_000;

/// A certificate that nobody has shown for so many seconds may have been replaced.
const FORGOTTEN_S: u64 = 60 * 60;

/// Most users that are noted for their old certificates. The sum is a hint for people, not a count.
const LATE_MAX: usize = 20_000;

/// What this server signs with and trusts now. Clones share it.
#[derive(Clone, Debug)]
pub struct Authorities {
    now: Arc<watch::Sender<Arc<Trust>>>,
    /// Users seen with a certificate of the authority that is leaving. Agents are tracked in the store instead.
    late: Arc<Mutex<BTreeSet<String>>>,
    /// When certificates end, by their owner.
    dates: Arc<Mutex<BTreeMap<String, Date>>>,
}

/// The end of a certificate, in seconds since 1970.
#[derive(Clone, Copy, Debug)]
struct Date {
    ends_s: u64,
    /// For a user's certificate: when it was shown last.
    seen_s: Option<u64>,
}

impl From<Trust> for Authorities {
    fn from(trust: Trust) -> Self {
        Self {
            now: Arc::new(watch::Sender::new(Arc::new(trust))),
            late: Arc::default(),
            dates: Arc::default(),
        }
    }
}

impl From<Authority> for Authorities {
    fn from(authority: Authority) -> Self {
        Trust::of(authority).into()
    }
}

impl Authorities {
    /// The present state.
    #[must_use]
    pub fn now(&self) -> Arc<Trust> {
        Arc::clone(&self.now.borrow())
    }

    /// Tells when the state changes.
    #[must_use]
    pub fn changes(&self) -> watch::Receiver<Arc<Trust>> {
        self.now.subscribe()
    }

    /// Replaces it.
    pub fn replace(&self, trust: Trust) {
        self.late().clear();
        self.now.send_replace(Arc::new(trust));
    }

    /// The certificates that others are to trust, in PEM.
    #[must_use]
    pub fn certificate_pem(&self) -> String {
        self.now().bundle()
    }

    /// The key of the authority whose certificate is the first of them, in PEM. Only servers may hold it.
    #[must_use]
    pub fn key_pem(&self) -> String {
        self.now().shown.key_pem().to_owned()
    }

    /// As [`Authority::sign_request`].
    ///
    /// # Errors
    /// The request is malformed, its signature is wrong, or a name is unusable.
    pub fn sign_request(
        &self,
        request_pem: &str,
        subject: &Subject,
        sans: &[String],
        now_s: u64,
    ) -> Result<String, PkiError> {
        let now = self.now();
        now.issuing.sign_request(request_pem, subject, sans, now_s)
    }

    /// As [`Authority::sign_client`].
    ///
    /// # Errors
    /// The request is malformed or not signed by its key, or the cryptography library fails.
    pub fn sign_client(
        &self,
        pem: &str,
        lasts_s: u64,
        now_s: u64,
        serial: u64,
    ) -> Result<String, PkiError> {
        self.now().issuing.sign_client(pem, lasts_s, now_s, serial)
    }

    /// As [`Authority::mint`]. The token names the authority whose certificates servers show.
    #[must_use]
    pub fn mint(&self, role: JoinRole, period: (u64, u64), dice: u32) -> String {
        self.now().shown.mint(role, period, dice)
    }

    /// Notes when a certificate of this server's own ends.
    pub fn date(&self, whose: &str, ends_s: u64) {
        let seen_s = None;
        self.dates()
            .insert(whose.to_owned(), Date { ends_s, seen_s });
    }

    /// Notes when a user's certificate ends, if that is soon: in the last quarter of its life. Agents renew
    /// theirs in the last third, and nobody is told of the old one then.
    pub fn see(&self, shown: &Certified, now_s: u64) {
        let lasts_s = shown.expires_s.saturating_sub(shown.issued_s);
        // A certificate with a short life is renewed by a habit of its owner.
        if shown.expires_s.saturating_sub(now_s) >= lasts_s / 4 || lasts_s < SOON_S {
            let mut dates = self.dates();
            let old = dates.get(&shown.user.name);
            if old.is_some_and(|old| old.seen_s.is_some() && old.ends_s < shown.expires_s) {
                dates.remove(&shown.user.name);
            }
            return;
        }
        let mut dates = self.dates();
        if dates.len() < DATES_MAX || dates.contains_key(&shown.user.name) {
            let (ends_s, seen_s) = (shown.expires_s, Some(now_s));
            dates.insert(shown.user.name.clone(), Date { ends_s, seen_s });
        }
    }

    /// Whose certificates end when, in seconds since 1970: this server's, the authorities', and those of users
    /// that end soon and were shown to this server within the hour.
    #[must_use]
    pub fn expiries(&self, now_s: u64) -> Vec<(String, u64)> {
        let mut dates = self.dates();
        dates.retain(|_, date| {
            date.seen_s
                .is_none_or(|seen_s| seen_s + FORGOTTEN_S > now_s)
        });
        let own = dates
            .iter()
            .map(|(whose, date)| (whose.clone(), date.ends_s));
        let now = self.now();
        let authorities = now.trusted.iter().filter_map(|one| {
            let ends_s = u64::try_from(Validity::of(one.certificate())?.ends_s).ok()?;
            let is_own = one.hash() == now.shown.hash();
            let whose = if is_own { "CA" } else { "other CA" };
            Some((whose.to_owned(), ends_s))
        });
        own.chain(authorities).collect()
    }

    /// Whose certificates end soon, and in how many days.
    #[must_use]
    pub fn ending(&self, now_s: u64) -> Vec<(String, u64)> {
        let all = self.expiries(now_s).into_iter();
        let ending = all.filter_map(|(whose, ends_s)| {
            let soon_s = if whose.ends_with("CA") {
                SOON_CA_S
            } else {
                SOON_S
            };
            let left_s = ends_s.saturating_sub(now_s);
            (left_s < soon_s).then_some((whose, left_s / DAY_S))
        });
        ending.collect()
    }

    /// A sentence on each certificate that ends soon.
    #[must_use]
    pub fn warnings(&self, now_s: u64) -> Vec<String> {
        let ending = self.ending(now_s).into_iter();
        let sentence = |(whose, days)| format!("the certificate of {whose} ends in {days} days");
        ending.map(sentence).collect()
    }

    /// Reads the chain of a new connection, and finds the trusted CA that signed it. The signature decides: TLS
    /// does not verify a resumed session, and the issuer that a certificate names may be missing or false.
    #[must_use]
    pub fn certified(&self, chain: &[CertificateDer<'_>], now_s: u64) -> Option<Certified> {
        let mut found = certified(chain.first()?)?;
        let now = self.now();
        let mut newest_first = now.trusted.iter().rev();
        if let Some(ca) = newest_first.find(|ca| is_issued_by(chain, ca, now_s)) {
            ca.hash().clone_into(&mut found.authority);
        }
        Some(found)
    }

    /// True while the CA that signed a certificate is trusted. A connection may outlive its CA.
    #[must_use]
    pub fn admits(&self, shown: &Certified) -> bool {
        let now = self.now.borrow();
        let is_trusted = now.trusts(&shown.authority);
        if is_trusted && !now.leaving.is_empty() && !shown.user.is_in(AGENTS) {
            let is_old = shown.authority == now.leaving;
            drop(now);
            self.note(&shown.user.name, is_old);
        }
        is_trusted
    }

    /// Notes whether a user still shows an old certificate.
    fn note(&self, user: &str, is_old: bool) {
        let mut late = self.late();
        if !is_old {
            late.remove(user);
        } else if late.len() < LATE_MAX && !late.contains(user) {
            late.insert(user.to_owned());
        }
    }

    /// A word that changes with whatever agents have to follow: who signs for them, and whom they trust.
    #[must_use]
    pub fn word(&self) -> String {
        let now = self.now();
        let all = [&now.issuing, &now.shown].into_iter().chain(&now.trusted);
        let parts: Vec<&str> = all.filter_map(|one| one.hash().get(..16)).collect();
        parts.join(".")
    }

    /// Users that this server has seen with a certificate of the leaving authority: the first of them, and
    /// their number.
    #[must_use]
    pub fn late_users(&self, most: usize) -> (Vec<String>, usize) {
        let late = self.late();
        (late.iter().take(most).cloned().collect(), late.len())
    }

    fn dates(&self) -> MutexGuard<'_, BTreeMap<String, Date>> {
        self.dates.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn late(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.late.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Stage, Succession};
    use super::*;

    const NOW_S: u64 = 1_800_000_000;

    fn shown(authority: &Authority, subject: &Subject) -> Certified {
        let chain = authority.issue(subject, &[], NOW_S).unwrap().chain();
        let ours = Authorities::from(authority.clone());
        ours.certified(&chain.unwrap(), NOW_S).unwrap()
    }

    #[test]
    fn old_certificates_are_noted_and_then_refused() {
        let shown = |authority: &Authority| shown(authority, &Subject::Admin);
        let old = Authority::create(NOW_S).unwrap();
        let ours = Authorities::from(old.clone());
        let change = Succession::begin(&old, None, NOW_S).unwrap();
        let trust = |stage| change.clone().at(stage).trust(&old).unwrap();
        let new = trust(Stage::Done).shown;
        assert!(!shown(&old).authority.is_empty());
        let mut words = BTreeSet::new();
        for (stage, admits_old, is_late) in [
            (Stage::Trust, true, false),
            (Stage::Issue, true, true),
            (Stage::Show, true, true),
            (Stage::Done, false, false),
        ] {
            ours.replace(trust(stage));
            assert_eq!(ours.admits(&shown(&old)), admits_old, "{stage:?}");
            assert_eq!(ours.late_users(1).1, usize::from(is_late), "{stage:?}");
            assert!(words.insert(ours.word()), "agents follow each stage");
            assert!(ours.admits(&shown(&new)));
            assert_eq!(ours.late_users(1), (Vec::new(), 0), "the user has renewed");
        }
    }

    #[test]
    fn people_are_warned_of_certificates_that_end() {
        let authority = Authority::create(NOW_S).unwrap();
        let ours = Authorities::from(authority.clone());
        let agent = shown(&authority, &Subject::Agent("a1".to_owned()));
        let at = |days: u64| agent.expires_s - days * DAY_S;
        ours.date("server s1", at(0));
        for (now_s, words) in [
            (at(200), &[][..]),
            (
                at(20),
                &["server s1 ends in 20", "stoa:agent:a1 ends in 20"][..],
            ),
            (at(20) + FORGOTTEN_S, &["server s1 ends in 19"][..]),
        ] {
            if now_s <= at(20) {
                ours.see(&agent, now_s);
            }
            let told = ours.warnings(now_s);
            assert_eq!(told.len(), words.len(), "{told:?}");
            assert!(
                told.iter().zip(words).all(|(one, word)| one.contains(word)),
                "{told:?}"
            );
        }
        assert!(ours.expiries(NOW_S).iter().any(|(whose, _)| whose == "CA"));
        ours.see(&agent, at(20));
        let later_s = at(20) + 60;
        let renewed = Certified {
            issued_s: later_s,
            expires_s: later_s + (agent.expires_s - agent.issued_s),
            ..agent.clone()
        };
        ours.see(&renewed, later_s);
        assert_eq!(ours.warnings(later_s).len(), 1, "of the server alone");
    }
}
