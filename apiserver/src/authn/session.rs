//! The stored form of console sessions, and of the links that start them.
//!
//! A session has no identity of its own. Its record holds the credential that created it, encrypted
//! with the session's secret, which the server does not keep. Every request authenticates that
//! credential again (docs/decisions/043-console-sessions.md).

use std::net::SocketAddr;

use aws_lc_rs::digest;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use stoa_objects::status::StatusError;
use stoa_registry::vault::seal::DataKey;
use stoa_store::StoreView;

use super::claims;
use crate::impersonation::Impersonation;
use crate::pki::CertIdentity;

/// How many sessions a user may have, and how many unused links. One more ends the oldest.
pub(crate) const PER_USER_MAX: usize = 16;

/// How many sessions the cluster may have, and how many links. Only administrators get further ones.
pub(crate) const TOTAL_MAX: usize = 10_000;

/// Maximum size of a credential with its refresh token and its impersonation. It is the size of a
/// request's headers. An ID token with 200 groups has 11 KiB if they are GUIDs, and more if they are names.
pub(crate) const PARENT_BYTES_MAX: usize = 64 << 10;

/// The same for a service account, whose token is under 1 KiB. A tenant can create any number of
/// accounts, and so fill all the cluster's sessions.
const ACCOUNT_PARENT_BYTES_MAX: usize = 8 << 10;

/// A session as the API shows it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConsoleSession {
    /// Its name, which is no secret.
    pub name: String,
    /// The user whose permissions it has.
    pub user: String,
    /// The user who created it, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub impersonated_by: Option<String>,
    /// When it started.
    pub creation_timestamp: Time,
    /// When it ends at the latest.
    pub expiration_timestamp: Time,
}

/// The response of `POST /apis/stoa.dev/v1/consolelinks`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConsoleLink {
    /// Starts one session, on any replica.
    pub code: String,
    /// When the code expires.
    pub expiration_timestamp: Time,
    /// `host:port` of the responding server's API.
    pub address: String,
    /// Its plain HTTP listener, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loopback_address: Option<SocketAddr>,
}

/// What a record stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SessionStage {
    /// A link that has not been used.
    Link,
    /// A browser that has signed in.
    Session,
}

/// The credential that created a session.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ParentCredential {
    Certificate(CertIdentity),
    Token(String),
    Renewable(RenewableToken),
}

/// An ID token from the OIDC provider, which the server replaces as long as the provider agrees.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RenewableToken {
    pub(crate) id_token: String,
    pub(crate) refresh_token: String,
    pub(crate) expires_s: u64,
    /// From this time on, the next request renews it.
    pub(crate) renew_s: u64,
}

impl ParentCredential {
    /// Returns the credential for an ID token. With a refresh token it is renewed at half its lifetime.
    pub(crate) fn of_provider(
        (id_token, refresh_token): (String, Option<String>),
        expires_s: Option<u64>,
        now_s: u64,
    ) -> Self {
        match refresh_token.zip(expires_s) {
            Some((refresh_token, expires_s)) => Self::Renewable(RenewableToken {
                id_token,
                refresh_token,
                expires_s,
                renew_s: now_s.midpoint(expires_s),
            }),
            None => Self::Token(id_token),
        }
    }
}

/// The encrypted part of a record.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SessionParent {
    pub(crate) credential: ParentCredential,
    pub(crate) impersonation: Option<Impersonation>,
}

/// A session or a link in the store.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct SessionRecord {
    pub(crate) session: ConsoleSession,
    /// The encrypted [`SessionParent`], in base64.
    parent: String,
}

impl SessionStage {
    /// The prefix of the store keys. They have two parts, so no release takes one for an object's.
    pub(crate) const fn prefix(self) -> &'static str {
        match self {
            Self::Link => "/console-links/",
            Self::Session => "/console-sessions/",
        }
    }

    pub(crate) fn key(self, name: &str) -> Bytes {
        format!("{}{name}", self.prefix()).into()
    }

    /// Returns the keys of the records that have expired.
    pub(crate) fn expired_keys(self, view: &StoreView, now_s: u64) -> Vec<Bytes> {
        let stored = view.prefix(self.prefix().as_bytes());
        let expired = stored.filter(|item| SessionRecord::decode(&item.value, now_s).is_none());
        expired.map(|item| item.key).collect()
    }

    const fn lifetime_s(self) -> u64 {
        match self {
            Self::Link => 60,
            Self::Session => 12 * 60 * 60,
        }
    }
}

/// The start of the names of all sessions that this user created.
pub(crate) fn owner_prefix(user: &str) -> String {
    let hash = digest::digest(&digest::SHA256, user.as_bytes());
    let start = hash.as_ref().first_chunk().copied().unwrap_or_default();
    format!("{:016x}-", u64::from_be_bytes(start))
}

impl ConsoleSession {
    /// Describes a new session or link. It ends with the credential, if that expires first.
    pub(crate) fn new(
        stage: SessionStage,
        (owner, impersonated): (&str, Option<&str>),
        (now_s, credential_expires_s): (u64, Option<u64>),
        random: u32,
    ) -> Self {
        let expires_s = (now_s + stage.lifetime_s()).min(credential_expires_s.unwrap_or(u64::MAX));
        let time = |s: u64| Time(Timestamp::from_second(s.cast_signed()).unwrap_or_default());
        Self {
            name: format!("{}{random:08x}", owner_prefix(owner)),
            user: impersonated.unwrap_or(owner).to_owned(),
            impersonated_by: impersonated.map(|_| owner.to_owned()),
            creation_timestamp: time(now_s),
            expiration_timestamp: time(expires_s),
        }
    }

    /// The user whose credential created it.
    pub(crate) fn owner(&self) -> &str {
        self.impersonated_by.as_deref().unwrap_or(&self.user)
    }

    pub(crate) fn created_s(&self) -> u64 {
        u64::try_from(self.creation_timestamp.0.as_second()).unwrap_or(0)
    }

    pub(crate) fn expires_s(&self) -> u64 {
        u64::try_from(self.expiration_timestamp.0.as_second()).unwrap_or(0)
    }
}

impl SessionRecord {
    /// Encrypts the parent with a random secret.
    ///
    /// # Errors
    /// 400 if the parent is too large.
    pub(crate) fn seal(
        session: ConsoleSession,
        parent: &SessionParent,
        secret: &str,
    ) -> Result<Self, StatusError> {
        let plain = serde_json::to_vec(parent).map_err(StatusError::internal)?;
        let bytes_max = if session.owner().starts_with(claims::PREFIX) {
            ACCOUNT_PARENT_BYTES_MAX
        } else {
            PARENT_BYTES_MAX
        };
        if plain.len() > bytes_max {
            return Err(StatusError::bad_request(format!(
                "the credential has {} bytes, and a console session holds at most {bytes_max}: use \
                 one with fewer groups or claims",
                plain.len()
            )));
        }
        let sealed = DataKey::new(0, secret.as_bytes()).seal(session.name.as_bytes(), &plain);
        let parent = STANDARD.encode(sealed);
        Ok(Self { session, parent })
    }

    /// Decodes a stored value. Returns `None` if it is malformed or has expired.
    pub(crate) fn decode(value: &[u8], now_s: u64) -> Option<Self> {
        let record: Self = codec::from_slice(value).ok()?;
        (now_s < record.session.expires_s()).then_some(record)
    }

    /// Returns the parent if this is the record's secret.
    pub(crate) fn open(&self, secret: &str) -> Option<SessionParent> {
        let sealed = STANDARD.decode(&self.parent).ok()?;
        let key = DataKey::new(0, secret.as_bytes());
        codec::from_slice(&key.open(self.session.name.as_bytes(), &sealed)?).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parent(token: &str) -> SessionParent {
        SessionParent {
            credential: ParentCredential::Token(token.to_owned()),
            impersonation: None,
        }
    }

    fn session(stage: SessionStage, credential_expires_s: Option<u64>) -> ConsoleSession {
        ConsoleSession::new(stage, ("ann", None), (1_000, credential_expires_s), 7)
    }

    #[test]
    fn a_record_ends_with_its_lifetime_or_its_credential() {
        for (stage, credential_expires_s, end_s) in [
            (SessionStage::Link, None, 1_060),
            (SessionStage::Link, Some(1_010), 1_010),
            (SessionStage::Session, Some(u64::MAX), 44_200),
            (SessionStage::Session, Some(1_600), 1_600),
        ] {
            let session = session(stage, credential_expires_s);
            let record = SessionRecord::seal(session, &parent("t"), "secret").unwrap();
            let stored = serde_json::to_vec(&record).unwrap();
            assert_eq!(SessionRecord::decode(&stored, end_s - 1), Some(record));
            assert_eq!(SessionRecord::decode(&stored, end_s), None);
        }
        assert_eq!(SessionRecord::decode(b"{", 0), None);
    }

    #[test]
    fn only_the_secret_opens_a_record() {
        let session = session(SessionStage::Session, None);
        let mut record = SessionRecord::seal(session, &parent("the-token"), "secret").unwrap();
        assert!(record.open("secret") == Some(parent("the-token")));
        assert!(record.open("secreT").is_none() && record.open("").is_none());
        let sealed = STANDARD.decode(&record.parent).unwrap();
        assert!(!String::from_utf8_lossy(&sealed).contains("the-token"));
        record.session.name.push('0');
        assert!(record.open("secret").is_none());
    }

    #[test]
    fn a_user_may_have_a_larger_credential_than_a_service_account() {
        for (owner, bytes_max) in [
            ("ann", PARENT_BYTES_MAX),
            ("system:serviceaccount:a:b", ACCOUNT_PARENT_BYTES_MAX),
        ] {
            let seal = |bytes| {
                let session = ConsoleSession::new(SessionStage::Link, (owner, None), (0, None), 7);
                SessionRecord::seal(session, &parent(&"x".repeat(bytes)), "secret")
            };
            assert!(seal(bytes_max - 100).is_ok(), "{owner}");
            assert_eq!(seal(bytes_max).unwrap_err().code(), 400, "{owner}");
        }
    }

    #[test]
    fn a_session_belongs_to_the_impersonator_and_is_no_object() {
        let stage = SessionStage::Session;
        let session = ConsoleSession::new(stage, ("a/b/c", Some("bob")), (0, None), 7);
        assert_eq!((session.owner(), &*session.user), ("a/b/c", "bob"));
        assert!(session.name.starts_with(&owner_prefix("a/b/c")));
        assert_eq!(stoa_objects::keys::parse(&stage.key(&session.name)), None);
    }
}
