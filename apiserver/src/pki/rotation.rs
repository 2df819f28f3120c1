//! CA rotation, in stages between which any server may restart. Servers that are one stage apart
//! always trust each other.
//!
//! | stage | serving certificates are from | agent and user certificates are from | trusted |
//! |---|---|---|---|
//! | `Trust` | the old CA | the old CA | both |
//! | `Issue` | the old CA | the new CA | both |
//! | `Show` | the new CA | the new CA | both |
//! | `Done` | the new CA | the new CA | the new CA |

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::tls::{public_key, subject_key_id};
use super::{CertAndKey, CertSubject, ClusterCa, PkiError};

/// Maximum number of CAs before the old one that a rotation remembers.
const OLDER_MAX: usize = 8;

/// The stage of a CA rotation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum CaRotationStage {
    /// Every server starts trusting the new CA.
    Trust,
    /// Agents, users and programs get certificates from the new CA.
    Issue,
    /// Every server starts presenting a certificate from the new CA.
    Show,
    /// The old CA is no longer trusted.
    Done,
}

impl CaRotationStage {
    /// Returns the stage that follows automatically once every server has reached this one. After
    /// `Issue` an operator decides, because only users know whether they have replaced their
    /// kubeconfigs.
    #[must_use]
    pub const fn next(self) -> Option<Self> {
        match self {
            Self::Trust => Some(Self::Issue),
            Self::Show => Some(Self::Done),
            Self::Issue | Self::Done => None,
        }
    }

    /// Its name in API responses.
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

/// A CA rotation: everything that a server needs to apply it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct CaRotation {
    /// The current stage.
    pub stage: CaRotationStage,
    /// The start time in Unix seconds.
    pub began_s: u64,
    /// The hash of the old CA.
    pub from: String,
    /// The hash of the new CA.
    pub to: String,
    /// The old CA's key identifier, as certificates name it. Servers of release cc235a3 need it.
    from_id: String,
    old: CaPem,
    new: CaPem,
    /// The new CA's certificate, cross-signed by the old CA.
    link: String,
    /// Certificates of the CAs before the old one, latest first.
    #[serde(default)]
    older: Vec<String>,
}

/// A CA's certificate and key in PEM.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CaPem {
    certificate: String,
    /// Empty once it is no longer needed.
    key: String,
}

impl CaPem {
    fn from_ca(ca: &ClusterCa) -> Self {
        Self {
            certificate: ca.certificate_pem().to_owned(),
            key: ca.key_pem().to_owned(),
        }
    }

    /// Loads this CA. If it is the server's `own`, its key need not be present here.
    fn load(&self, hash: &str, own: &ClusterCa) -> Result<ClusterCa, PkiError> {
        if own.hash() == hash && self.key.is_empty() {
            return Ok(own.clone());
        }
        ClusterCa::from_pem(&self.certificate, &self.key)
    }
}

impl fmt::Debug for CaRotation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CaRotation")
            .field("stage", &self.stage)
            .field("from", &self.from)
            .field("to", &self.to)
            .finish_non_exhaustive()
    }
}

impl CaRotation {
    /// Creates a new CA and the first stage of a rotation to it. `earlier` is the previous
    /// rotation, if any.
    ///
    /// # Errors
    /// The cryptography library fails.
    pub fn begin(old: &ClusterCa, earlier: Option<&Self>, now_s: u64) -> Result<Self, PkiError> {
        let (new, link) = old.successor(now_s)?;
        let older = earlier.into_iter().flat_map(Self::certificates);
        Ok(Self {
            stage: CaRotationStage::Trust,
            began_s: now_s,
            from: old.hash().to_owned(),
            to: new.hash().to_owned(),
            from_id: subject_key_id(old),
            old: CaPem::from_ca(old),
            new: CaPem::from_ca(&new),
            link,
            older: older.take(OLDER_MAX).cloned().collect(),
        })
    }

    /// Returns the certificates of the old CA and of those before it.
    fn certificates(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.old.certificate).chain(&self.older)
    }

    /// Returns the same rotation at this stage. At `Done`, the old CA's key is dropped.
    #[must_use]
    pub fn with_stage(mut self, stage: CaRotationStage) -> Self {
        self.stage = stage;
        if stage == CaRotationStage::Done {
            self.old.key.clear();
        }
        self
    }

    /// Returns the rotation as it applies to a server whose trust state is `present`. A server that
    /// has retired the old CA never goes back to an earlier stage, whatever a restored snapshot or
    /// a replayed log says.
    #[must_use]
    pub(crate) fn not_behind(self, present: &TrustState) -> Self {
        if present.trusts(&self.to) && !present.trusts(&self.from) {
            self.with_stage(CaRotationStage::Done)
        } else {
            self
        }
    }

    /// Returns the rotation without any keys, for when every server has the new CA.
    #[must_use]
    pub(crate) fn without_keys(mut self) -> Self {
        self.old.key.clear();
        self.new.key.clear();
        self
    }

    /// Returns true while the rotation contains the new CA's key.
    #[must_use]
    pub(crate) fn has_keys(&self) -> bool {
        !self.new.key.is_empty()
    }

    /// Returns true if this is the old or the new CA. A server with any other CA got its keys from
    /// elsewhere.
    #[must_use]
    pub(crate) fn involves(&self, ca: &ClusterCa) -> bool {
        [&self.from, &self.to]
            .into_iter()
            .any(|hash| hash == ca.hash())
    }

    /// Returns the trust state at this stage for a server whose current CA is `own`.
    ///
    /// # Errors
    /// A certificate or key is not valid PEM.
    pub fn trust(&self, own: &ClusterCa) -> Result<TrustState, PkiError> {
        let new = self.new.load(&self.to, own)?;
        let cross_signed = format!("{}{}", self.link, self.old.certificate);
        if self.stage == CaRotationStage::Done {
            return Ok(TrustState {
                cross_signed,
                retired: public_keys(self.certificates()),
                ..TrustState::single(new)
            });
        }
        let old = self.old.load(&self.from, own)?;
        let both = |shown: &ClusterCa, issuing: &ClusterCa, cross_signed, outgoing| TrustState {
            trusted: vec![old.clone(), new.clone()],
            serving: shown.clone(),
            issuing: issuing.clone(),
            cross_signed,
            outgoing,
            retired: public_keys(self.older.iter()),
        };
        Ok(match self.stage {
            CaRotationStage::Trust => both(&old, &old, String::new(), String::new()),
            CaRotationStage::Issue => both(&old, &new, String::new(), self.from.clone()),
            CaRotationStage::Show | CaRotationStage::Done => {
                both(&new, &new, cross_signed, self.from.clone())
            }
        })
    }
}

fn public_keys<'a>(certificates: impl Iterator<Item = &'a String>) -> Vec<Vec<u8>> {
    certificates.filter_map(|pem| public_key(pem)).collect()
}

/// The CAs that a server signs with and trusts.
#[derive(Clone, Debug)]
pub struct TrustState {
    /// Signs the certificates of servers and join tokens.
    pub serving: ClusterCa,
    /// Signs all other certificates, and the tokens of service accounts.
    pub issuing: ClusterCa,
    /// Certificates and tokens from any of these are accepted.
    pub trusted: Vec<ClusterCa>,
    /// Cross-signed certificates in PEM that servers send after their own, for agents and join
    /// tokens that know an older CA.
    pub cross_signed: String,
    /// The hash of the outgoing CA; empty if there is none.
    pub outgoing: String,
    /// Public keys of earlier CAs. Tokens that they signed are accepted while a Secret contains
    /// them.
    pub retired: Vec<Vec<u8>>,
}

impl TrustState {
    /// The trust state with a single CA.
    #[must_use]
    pub fn single(ca: ClusterCa) -> Self {
        Self {
            serving: ca.clone(),
            issuing: ca.clone(),
            trusted: vec![ca],
            cross_signed: String::new(),
            outgoing: String::new(),
            retired: Vec::new(),
        }
    }

    /// Returns true if the CA with this hash is trusted.
    #[must_use]
    pub fn trusts(&self, hash: &str) -> bool {
        self.trusted.iter().any(|one| one.hash() == hash)
    }

    /// Returns true if the CA that signs for agents has replaced another one.
    #[must_use]
    pub(crate) fn is_rotated(&self) -> bool {
        !self.outgoing.is_empty() || !self.retired.is_empty()
    }

    /// Returns the CA bundle that clients should trust, in PEM. The serving CA comes first.
    #[must_use]
    pub fn bundle(&self) -> String {
        let others = self.trusted.iter();
        let others = others.filter(|one| one.hash() != self.serving.hash());
        let all = std::iter::once(&self.serving).chain(others);
        all.map(ClusterCa::certificate_pem).collect()
    }

    /// A certificate for this server. It ends no earlier than a `previous` one of the same CA.
    ///
    /// # Errors
    /// A name is unusable, or the cryptography library fails.
    pub fn issue_server_cert(
        &self,
        name: &str,
        sans: &[String],
        now_s: u64,
        previous: Option<&CertAndKey>,
    ) -> Result<CertAndKey, PkiError> {
        let subject = CertSubject::Server(name.to_owned());
        let mut pair = self.serving.reissue(&subject, sans, now_s, previous)?;
        pair.certificate += &self.cross_signed;
        Ok(pair)
    }
}

/// A server's progress in a CA rotation, which it records in the store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct CaRotationProgress {
    /// The hash of the new CA.
    pub to: String,
    /// The stage that the server has reached; `None` if it cannot apply the rotation.
    pub stage: Option<CaRotationStage>,
    /// Why the server cannot advance; empty if it can.
    pub problem: String,
    /// The names of some users, other than agents, that still present a certificate from the old
    /// CA.
    pub late: Vec<String>,
    /// The total number of such users.
    pub late_count: usize,
}

/// The servers that have not reached the present stage, each with the reason.
#[must_use]
pub(crate) fn lagging_servers(
    change: &CaRotation,
    members: &[String],
    progress: &BTreeMap<String, CaRotationProgress>,
) -> Vec<(String, String)> {
    let reason = |name: &String| {
        let own = progress.get(name).filter(|own| own.to == change.to);
        let Some(own) = own else {
            return Some("it has not reported since the rotation started".to_owned());
        };
        let behind = own.stage.is_none_or(|stage| stage < change.stage);
        let word = match own.problem.as_str() {
            "" => "it has not reached this stage yet",
            problem => problem,
        };
        behind.then(|| word.to_owned())
    };
    let each = members.iter();
    each.filter_map(|name| Some((name.clone(), reason(name)?)))
        .collect()
}

#[cfg(test)]
mod tests;
