//! The change from one cluster authority to the next, in stages between which every server may stop and
//! start. At each stage, servers that are one stage apart trust each other.
//!
//! | stage | servers show a certificate of | agents and people get one of | trusted |
//! |---|---|---|---|
//! | `Trust` | the old authority | the old one | both |
//! | `Issue` | the old one | the new one | both |
//! | `Show` | the new one | the new one | both |
//! | `Done` | the new one | the new one | the new one |

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::tls::{id_of, public_key};
use super::{Authority, Pair, PkiError, Subject};

/// Most authorities before the old one that a change remembers.
const OLDER_MAX: usize = 8;

/// How far the change has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Stage {
    /// Every server comes to trust the new authority.
    Trust,
    /// Agents, people and programs come by new certificates.
    Issue,
    /// Every server comes to show a certificate of the new authority.
    Show,
    /// The old authority counts no more.
    Done,
}

impl Stage {
    /// What follows by itself once every server has reached this stage. After `Issue` an operator decides,
    /// because only people know whether they have replaced their kubeconfigs.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        match self {
            Self::Trust => Some(Self::Issue),
            Self::Show => Some(Self::Done),
            Self::Issue | Self::Done => None,
        }
    }

    /// The word for it in answers.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Trust => "Trust",
            Self::Issue => "Issue",
            Self::Show => "Show",
            Self::Done => "Done",
        }
    }
}

/// A change of the authority: everything that a server needs to follow it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Succession {
    /// How far it has come.
    pub stage: Stage,
    /// The second in which it began.
    pub began_s: u64,
    /// The hash of the old authority.
    pub from: String,
    /// The hash of the new one.
    pub to: String,
    /// The id of the old authority's key, as certificates name it. Servers of the previous release need it.
    from_id: String,
    old: Keys,
    new: Keys,
    /// The new authority's certificate as the old one signed it.
    link: String,
    /// Certificates of authorities before the old one, the latest first.
    #[serde(default)]
    older: Vec<String>,
}

/// An authority in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Keys {
    certificate: String,
    /// Empty when it is needed no more.
    key: String,
}

impl Keys {
    fn of(authority: &Authority) -> Self {
        Self {
            certificate: authority.certificate_pem().to_owned(),
            key: authority.key_pem().to_owned(),
        }
    }

    /// This authority. If it is the server's `own`, its key need not be here.
    fn authority(&self, hash: &str, own: &Authority) -> Result<Authority, PkiError> {
        if own.hash() == hash && self.key.is_empty() {
            return Ok(own.clone());
        }
        Authority::from_pem(&self.certificate, &self.key)
    }
}

impl fmt::Debug for Succession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Succession")
            .field("stage", &self.stage)
            .field("from", &self.from)
            .field("to", &self.to)
            .finish_non_exhaustive()
    }
}

impl Succession {
    /// The first stage of a change that gives the cluster a fresh authority, after an earlier change perhaps.
    ///
    /// # Errors
    /// The cryptography library fails.
    pub fn begin(old: &Authority, earlier: Option<&Self>, now_s: u64) -> Result<Self, PkiError> {
        let (new, link) = old.successor(now_s)?;
        let older = earlier.into_iter().flat_map(Self::certificates);
        Ok(Self {
            stage: Stage::Trust,
            began_s: now_s,
            from: old.hash().to_owned(),
            to: new.hash().to_owned(),
            from_id: id_of(old),
            old: Keys::of(old),
            new: Keys::of(&new),
            link,
            older: older.take(OLDER_MAX).cloned().collect(),
        })
    }

    /// The certificates of the old authority and of those before it.
    fn certificates(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.old.certificate).chain(&self.older)
    }

    /// The same change at this stage. When it is done, nobody keeps the old authority's key.
    #[must_use]
    pub fn at(mut self, stage: Stage) -> Self {
        self.stage = stage;
        if stage == Stage::Done {
            self.old.key.clear();
        }
        self
    }

    /// The rotation as a server follows it that trusts `present`. A server that has retired the old CA never goes
    /// back to an earlier stage, whatever a restored snapshot or a replayed log says.
    #[must_use]
    pub fn not_behind(self, present: &Trust) -> Self {
        match present.trusts(&self.to) && !present.trusts(&self.from) {
            true => self.at(Stage::Done),
            false => self,
        }
    }

    /// The change without any key, for the time when every server has the new authority.
    #[must_use]
    pub fn without_keys(mut self) -> Self {
        self.old.key.clear();
        self.new.key.clear();
        self
    }

    /// True while the new authority's key is a part of it.
    #[must_use]
    pub fn has_keys(&self) -> bool {
        !self.new.key.is_empty()
    }

    /// True for a server that has one of the two authorities. Another one has its keys from elsewhere.
    #[must_use]
    pub fn concerns(&self, authority: &Authority) -> bool {
        [&self.from, &self.to]
            .into_iter()
            .any(|hash| hash == authority.hash())
    }

    /// What a server signs with and trusts at this stage, if `own` is the authority that it has.
    ///
    /// # Errors
    /// The texts are no certificates and keys.
    pub fn trust(&self, own: &Authority) -> Result<Trust, PkiError> {
        let new = self.new.authority(&self.to, own)?;
        let links = format!("{}{}", self.link, self.old.certificate);
        if self.stage == Stage::Done {
            return Ok(Trust {
                links,
                retired: public_keys(self.certificates()),
                ..Trust::of(new)
            });
        }
        let old = self.old.authority(&self.from, own)?;
        let both = |shown: &Authority, issuing: &Authority, links, leaving| Trust {
            trusted: vec![old.clone(), new.clone()],
            shown: shown.clone(),
            issuing: issuing.clone(),
            links,
            leaving,
            retired: public_keys(self.older.iter()),
        };
        Ok(match self.stage {
            Stage::Trust => both(&old, &old, String::new(), String::new()),
            Stage::Issue => both(&old, &new, String::new(), self.from.clone()),
            Stage::Show | Stage::Done => both(&new, &new, links, self.from.clone()),
        })
    }
}

fn public_keys<'a>(certificates: impl Iterator<Item = &'a String>) -> Vec<Vec<u8>> {
    certificates.filter_map(|pem| public_key(pem)).collect()
}

/// What a server signs with and trusts.
#[derive(Clone, Debug)]
pub struct Trust {
    /// Signs the certificates of servers and join tokens.
    pub shown: Authority,
    /// Signs all other certificates, and the tokens of service accounts.
    pub issuing: Authority,
    /// Certificates and tokens of each of these count.
    pub trusted: Vec<Authority>,
    /// Certificates in PEM that servers send after their own, for agents and join tokens that know an older
    /// authority.
    pub links: String,
    /// The hash of the authority whose certificates will soon count no more; empty if there is none.
    pub leaving: String,
    /// Public keys of earlier authorities. Tokens that they signed count while a Secret holds them.
    pub retired: Vec<Vec<u8>>,
}

impl Trust {
    /// A single authority does everything.
    #[must_use]
    pub fn of(authority: Authority) -> Self {
        Self {
            shown: authority.clone(),
            issuing: authority.clone(),
            trusted: vec![authority],
            links: String::new(),
            leaving: String::new(),
            retired: Vec::new(),
        }
    }

    /// True if certificates of the CA with this hash count.
    #[must_use]
    pub fn trusts(&self, hash: &str) -> bool {
        self.trusted.iter().any(|one| one.hash() == hash)
    }

    /// True if the CA that signs for agents has taken the place of another one.
    #[must_use]
    pub fn is_rotated(&self) -> bool {
        !self.leaving.is_empty() || !self.retired.is_empty()
    }

    /// The certificates that others are to trust, in PEM. The first is the one that servers show: programs of
    /// earlier releases read no other.
    #[must_use]
    pub fn bundle(&self) -> String {
        let others = self.trusted.iter();
        let others = others.filter(|one| one.hash() != self.shown.hash());
        let all = std::iter::once(&self.shown).chain(others);
        all.map(Authority::certificate_pem).collect()
    }

    /// A certificate for this server.
    ///
    /// # Errors
    /// A name is unusable, or the cryptography library fails.
    pub fn server(&self, name: &str, sans: &[String], now_s: u64) -> Result<Pair, PkiError> {
        let subject = Subject::Server(name.to_owned());
        let mut pair = self.shown.issue(&subject, sans, now_s)?;
        pair.certificate += &self.links;
        Ok(pair)
    }
}

/// How far a server follows a change. It notes that in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Standing {
    /// The hash of the new authority.
    pub to: String,
    /// The stage that it has reached; none if it cannot follow.
    pub stage: Option<Stage>,
    /// Why it does not get further; empty if it does.
    pub problem: String,
    /// Users other than agents that still show a certificate of the old authority: some of them, by name.
    pub late: Vec<String>,
    /// Their number.
    pub late_count: usize,
}

/// The servers that have not reached the present stage, each with the reason.
#[must_use]
pub fn missing(
    change: &Succession,
    members: &[String],
    standings: &BTreeMap<String, Standing>,
) -> Vec<(String, String)> {
    let why = |name: &String| {
        let own = standings.get(name).filter(|own| own.to == change.to);
        let Some(own) = own else {
            return Some("it has not been heard of since the change began".to_owned());
        };
        let behind = own.stage.is_none_or(|stage| stage < change.stage);
        let word = match own.problem.as_str() {
            "" => "it has not got there yet",
            problem => problem,
        };
        behind.then(|| word.to_owned())
    };
    let each = members.iter();
    each.filter_map(|name| Some((name.clone(), why(name)?)))
        .collect()
}

#[cfg(test)]
mod tests;
