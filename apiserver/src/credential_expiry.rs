//! `CredentialUses`: the certificates and tokens that a server has seen, and that end soon.

use std::collections::BTreeMap;

use stoa_client::clock::{Validity, describe_end, format_time};
use stoa_manifests::client_load::ServerWarning;
use stoa_objects::user::{AGENTS, JOINERS, SERVERS, User};

use crate::authn::VerifiedToken;
use crate::authn::claims::{POD_NAME_KEY, parse_user_name};
use crate::authn::revoked::RevocationList;
use crate::pki::{CertIdentity, TrustState};

const DAY_S: u64 = 24 * 60 * 60;

/// A CA is warned of this long before its end, because its replacement takes planning.
const CA_WARNING_S: u64 = 180 * DAY_S;

/// The most credentials that are remembered.
const USES_MAX: usize = 1_000;

/// A user's credential counts as in use for this long, so that a weekly job is not overlooked.
const USER_IDLE_MAX_S: u64 = 8 * DAY_S;

/// The same once it has expired. Its user has then noticed, and either renews it or goes on trying.
const EXPIRED_IDLE_MAX_S: u64 = 60 * 60;

/// The same for an agent, which sends heartbeats. It may have renewed through another server.
const AGENT_IDLE_MAX_S: u64 = 60;

/// Whose credential it is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CredentialOwner {
    /// The CA that signs the servers' certificates.
    Ca,
    /// A CA that a rotation has not removed yet.
    OutgoingCa,
    /// A server's own certificate, with which it issues its kubeconfig.
    Server(String),
    /// The certificate in a server's `--tls-cert-file`.
    ServerFiles(String),
    /// An agent's certificate.
    Agent(String),
    /// A user's certificate.
    User(String),
    /// A user's token.
    Token(String),
}

/// A credential that ends soon, or has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EndingCredential {
    pub(crate) owner: CredentialOwner,
    pub(crate) ends_s: u64,
    /// When a client last presented it.
    pub(crate) used_s: Option<u64>,
}

/// A credential that a client has presented.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PresentedCredential<'a> {
    user: &'a User,
    is_token: bool,
    /// A certificate's serial number, or a token's id.
    id: Option<&'a str>,
    issued_s: u64,
    ends_s: u64,
}

/// At most one certificate and one token for each user.
#[derive(Debug, Default)]
pub(crate) struct CredentialUses {
    certificates: BTreeMap<String, CredentialUse>,
    tokens: BTreeMap<String, CredentialUse>,
}

#[derive(Clone, Debug)]
struct CredentialUse {
    owner: CredentialOwner,
    id: Option<String>,
    issued_s: u64,
    ends_s: u64,
    first_used_s: u64,
    last_used_s: u64,
}

impl<'a> PresentedCredential<'a> {
    /// Returns `None` for a server's, which reports its own.
    pub(crate) fn of_certificate(certificate: &'a CertIdentity) -> Option<Self> {
        if certificate.user.is_in(SERVERS) {
            return None;
        }
        Some(Self {
            user: &certificate.user,
            is_token: false,
            id: Some(&certificate.serial),
            issued_s: certificate.issued_s,
            ends_s: certificate.expires_s,
        })
    }

    /// Returns `None` for a token that nobody has to renew.
    pub(crate) fn of_token(token: &'a VerifiedToken) -> Option<Self> {
        // A host needs its join token only once, and an agent renews the tokens of its Pods.
        let is_of_pod = token.user.extra.iter().any(|(key, _)| key == POD_NAME_KEY);
        if token.user.is_in(JOINERS) || is_of_pod {
            return None;
        }
        Some(Self {
            user: &token.user,
            is_token: true,
            id: token.id.as_deref(),
            issued_s: token.issued_s?,
            ends_s: token.expires_s?,
        })
    }

    fn owner(&self) -> CredentialOwner {
        let name = &self.user.name;
        match name.strip_prefix("stoa:agent:") {
            _ if self.is_token => CredentialOwner::Token(name.clone()),
            Some(agent) if self.user.is_in(AGENTS) => CredentialOwner::Agent(agent.to_owned()),
            Some(_) | None => CredentialOwner::User(name.clone()),
        }
    }
}

impl CredentialUses {
    /// Notes a request with a credential. Every request passes here, so the usual case allocates nothing.
    pub(crate) fn observe(&mut self, credential: PresentedCredential<'_>, now_s: u64) {
        let uses = if credential.is_token {
            &mut self.tokens
        } else {
            &mut self.certificates
        };
        let name = &credential.user.name;
        if let Some(known) = uses.get_mut(name) {
            if known.ends_s == credential.ends_s {
                known.last_used_s = now_s;
                return;
            }
            // A user may hold several credentials, as the administrators of several servers do. Only
            // one that was issued after the warning began can be the replacement. If the old one is
            // used again, its warning begins again.
            let is_replaced =
                credential.ends_s > known.ends_s && credential.issued_s >= known.first_used_s;
            if is_replaced || !known.is_in_use(now_s) {
                uses.remove(name);
            } else if known.ends_s < credential.ends_s {
                return;
            }
        }

        let validity = Validity {
            not_before_s: credential.issued_s.cast_signed(),
            not_after_s: credential.ends_s.cast_signed(),
        };
        if !validity.ends_soon(now_s.cast_signed()) {
            return;
        }
        if uses.len() < USES_MAX || uses.contains_key(name) {
            let used = CredentialUse {
                owner: credential.owner(),
                id: credential.id.map(str::to_owned),
                issued_s: credential.issued_s,
                ends_s: credential.ends_s,
                first_used_s: now_s,
                last_used_s: now_s,
            };
            uses.insert(name.clone(), used);
        }
    }

    /// Returns the credentials that are still in use, and forgets the others.
    pub(crate) fn ending(&mut self, revoked: &RevocationList, now_s: u64) -> Vec<EndingCredential> {
        self.certificates.retain(|user, used| {
            let serial = used.id.as_deref().unwrap_or_default();
            used.is_in_use(now_s)
                && !revoked.revokes_certificate(serial, user, used.issued_s, now_s)
        });
        self.tokens.retain(|user, used| {
            let id = used.id.as_deref();
            used.is_in_use(now_s) && !revoked.revokes_token(id, user, Some(used.issued_s), now_s)
        });
        let uses = self.certificates.values().chain(self.tokens.values());
        uses.map(|used| EndingCredential {
            owner: used.owner.clone(),
            ends_s: used.ends_s,
            used_s: Some(used.last_used_s),
        })
        .collect()
    }
}

impl CredentialUse {
    fn is_in_use(&self, now_s: u64) -> bool {
        let idle_max_s = if matches!(self.owner, CredentialOwner::Agent(_)) {
            AGENT_IDLE_MAX_S
        } else if self.ends_s <= now_s {
            EXPIRED_IDLE_MAX_S
        } else {
            USER_IDLE_MAX_S
        };
        // After a clock that was ahead, the last use is in the future, and the end may be far away.
        let validity = Validity {
            not_before_s: self.issued_s.cast_signed(),
            not_after_s: self.ends_s.cast_signed(),
        };
        self.last_used_s.abs_diff(now_s) < idle_max_s && validity.ends_soon(now_s.cast_signed())
    }
}

impl EndingCredential {
    /// Returns the trusted CAs that end soon.
    pub(crate) fn of_cas(trust: &TrustState, now_s: u64) -> Vec<Self> {
        let mut ending = Vec::new();
        for (index, ca) in trust.trusted.iter().enumerate() {
            let validity = Validity::from_certificate(ca.certificate());
            let ends_s = validity.map_or(u64::MAX, |validity| validity.not_after_s.cast_unsigned());
            if ends_s.saturating_sub(now_s) >= CA_WARNING_S {
                continue;
            }
            let has_successor = index + 1 < trust.trusted.len();
            let owner = if has_successor {
                CredentialOwner::OutgoingCa
            } else {
                CredentialOwner::Ca
            };
            ending.push(Self {
                owner,
                ends_s,
                used_s: None,
            });
        }
        ending
    }

    /// Describes it, with the command that renews it.
    pub(crate) fn warning(&self, now_s: u64) -> ServerWarning {
        let (kind, name, credential) = match &self.owner {
            CredentialOwner::Ca => ("cluster", "CA", "the certificate of CA".to_owned()),
            CredentialOwner::OutgoingCa => {
                ("cluster", "CA", "the certificate of the old CA".to_owned())
            }
            CredentialOwner::Server(name) => (
                "server",
                &**name,
                format!("the certificate of server {name}"),
            ),
            CredentialOwner::ServerFiles(name) => (
                "server",
                &**name,
                format!("the --tls-cert-file of server {name}"),
            ),
            CredentialOwner::Agent(name) => {
                ("agent", &**name, format!("the certificate of agent {name}"))
            }
            CredentialOwner::User(name) => ("user", &**name, format!("the certificate of {name}")),
            CredentialOwner::Token(name) => ("user", &**name, format!("a token of {name}")),
        };
        let is_token = matches!(self.owner, CredentialOwner::Token(_));
        let reason = match (is_token, self.ends_s <= now_s) {
            (false, false) => "CertificateExpiring",
            (false, true) => "CertificateExpired",
            (true, false) => "TokenExpiring",
            (true, true) => "TokenExpired",
        };

        let end = describe_end(self.ends_s.cast_signed(), now_s.cast_signed());
        let mut message = format!("{credential} {end}");
        if let Some(used_s) = self.used_s {
            message += &format!(
                ", and was last used at {}",
                format_time(used_s.cast_signed())
            );
        }
        ServerWarning {
            reason: reason.to_owned(),
            kind: kind.to_owned(),
            name: name.to_owned(),
            message,
            advice: self.owner.renewal(),
        }
    }
}

impl CredentialOwner {
    /// Says how to renew the credential.
    #[must_use]
    pub fn renewal(&self) -> String {
        match self {
            Self::Ca => "`stoa auth rotate-ca` replaces it without downtime".to_owned(),
            Self::OutgoingCa => {
                "a rotation has begun: replace what `stoa auth rotate-ca --status` \
                 lists, then run `stoa auth rotate-ca --finish`"
                    .to_owned()
            }
            Self::Server(_) => "the server should have renewed it and its kubeconfig; its log has \
                 the reason, and `systemctl restart stoa-server` issues new ones"
                .to_owned(),
            Self::ServerFiles(_) => "replace that file and its key; the server reads them without \
                 a restart, and logs why if it cannot"
                .to_owned(),
            Self::Agent(_) => "the agent should have renewed it; its log has the reason, and \
                 `systemctl restart stoa-agent` tries again"
                .to_owned(),
            Self::User(name) if name == "admin" => {
                "copy the file `kubeconfig` again from a server's data directory".to_owned()
            }
            Self::User(name) => format!(
                "an administrator issues a new one with `stoa auth kubeconfig {name}`, and a \
                 --group for each group"
            ),
            Self::Token(name) => match parse_user_name(name) {
                Some((namespace, account)) => format!(
                    "`stoa auth token {account} -n {namespace} --duration 8760h` creates a new one"
                ),
                None => "get a new one from its issuer".to_owned(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pki::{CaRotation, CaRotationStage, ClusterCa};

    /// Presents a certificate of `ann` that was issued on one day, for a year.
    fn present(uses: &mut CredentialUses, issued: u64, day: u64) {
        let user = User::new("ann", "team");
        let credential = PresentedCredential {
            user: &user,
            is_token: false,
            id: None,
            issued_s: issued * DAY_S,
            ends_s: (issued + 365) * DAY_S,
        };
        uses.observe(credential, day * DAY_S);
    }

    #[test]
    fn a_credential_is_listed_until_it_is_replaced_or_idle() {
        // The uses, as the day of issue and the day of use; a day; and the end that is listed then.
        type Uses = &'static [(u64, u64)];
        let table: [(&str, Uses, u64, Option<u64>); 9] = [
            ("early", &[(0, 330)], 330, None),
            ("late", &[(0, 340)], 347, Some(365)),
            ("idle", &[(0, 340)], 349, None),
            ("replaced", &[(0, 340), (341, 342)], 342, None),
            ("beside another", &[(0, 340), (200, 341)], 341, Some(365)),
            (
                "still used",
                &[(0, 340), (341, 341), (0, 342), (341, 343)],
                343,
                Some(365),
            ),
            (
                "the earlier of two",
                &[(5, 345), (0, 345), (5, 346)],
                346,
                Some(365),
            ),
            ("expired and tried", &[(0, 400)], 400, Some(365)),
            ("used while the clock was ahead", &[(0, 4_000)], 10, None),
        ];
        for (name, presented, day, expected) in table {
            let mut uses = CredentialUses::default();
            for &(issued, day) in presented {
                present(&mut uses, issued, day);
            }
            let ending = uses.ending(&RevocationList::default(), day * DAY_S);
            let ends = Vec::from_iter(ending.iter().map(|ending| ending.ends_s / DAY_S));
            assert_eq!(ends, Vec::from_iter(expected), "{name}");
        }
    }

    #[test]
    fn a_ca_is_warned_of_until_its_rotation_is_done() {
        let late_s = 3_500 * DAY_S;
        let old = ClusterCa::create(0).unwrap();
        let owners = |trust: TrustState, now_s| {
            let ending = EndingCredential::of_cas(&trust, now_s);
            Vec::from_iter(ending.into_iter().map(|ending| ending.owner))
        };
        assert_eq!(owners(TrustState::single(old.clone()), 0), []);
        assert_eq!(
            owners(TrustState::single(old.clone()), late_s),
            [CredentialOwner::Ca]
        );

        let change = CaRotation::begin(&old, None, late_s).unwrap();
        let at = |stage| {
            owners(
                change.clone().with_stage(stage).trust(&old).unwrap(),
                late_s,
            )
        };
        assert_eq!(at(CaRotationStage::Issue), [CredentialOwner::OutgoingCa]);
        assert_eq!(at(CaRotationStage::Done), []);
    }

    #[test]
    fn a_warning_has_the_command_that_renews() {
        let token = EndingCredential {
            owner: CredentialOwner::Token("system:serviceaccount:ops:prometheus".to_owned()),
            ends_s: 10 * DAY_S,
            used_s: Some(0),
        };
        let warning = token.warning(0);
        assert_eq!(warning.reason, "TokenExpiring");
        assert!(
            warning.message.contains("expires in 10 days"),
            "{warning:?}"
        );
        assert!(warning.advice.contains("stoa auth token prometheus -n ops"));
        assert_eq!(token.warning(11 * DAY_S).reason, "TokenExpired");
    }
}
