//! Authentication: maps a request's credentials to a user. Each kind of token has its own file;
//! `pki` handles certificates. Nothing here does I/O: `edge/token_auth.rs` supplies the clock, the
//! store and the static token file.

pub(crate) mod bootstrap;

pub(crate) mod cache;

pub(crate) mod claims;

pub(crate) mod static_tokens;

pub mod issuer;

pub mod jws;

pub(crate) mod request;

pub(crate) mod restored;

pub(crate) mod revoked;

pub mod session;

use std::collections::BTreeMap;

use aws_lc_rs::hmac;
use bytes::Bytes;
use stoa_client::clock::format_time;
use stoa_manifests::token::{JoinRole, JoinToken};
use stoa_objects::user::{JOINERS, User};

use crate::pki::ClusterCa;

/// The group of all authenticated users.
pub(crate) const AUTHENTICATED: &str = "system:authenticated";

/// Allowed clock skew for the issue time of a join token.
const SKEW_S: u64 = 5 * 60;

/// How far in the future a credential may have been issued. It is a day, so that what was issued at
/// the first start stays valid after local time was mistaken for UTC. Every credential is meant for
/// immediate use, so the skew admits none too early.
pub(crate) const ISSUE_SKEW_S: u64 = 24 * 60 * 60;

/// Longer tokens are rejected without being parsed. A service account token is under 1 KiB.
pub(crate) const TOKEN_BYTES_MAX: usize = 16 << 10;

/// The content of a verified token.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VerifiedToken {
    /// Its user.
    pub user: User,
    /// Its audiences; empty means this API alone.
    pub audiences: Vec<String>,
    /// The expiry time in Unix seconds; `None` if it never expires.
    pub expires_s: Option<u64>,
    /// The token's id, if it has one.
    pub id: Option<String>,
    /// The issue time in Unix seconds, if the token has one.
    pub issued_s: Option<u64>,
    /// Store keys of the objects that it depends on, each with the revision at which it was
    /// verified.
    pub dependencies: Vec<(Bytes, u64)>,
}

impl VerifiedToken {
    /// A token that depends on no object and is meant for this API.
    #[must_use]
    pub fn for_user(user: User) -> Self {
        Self {
            user,
            ..Self::default()
        }
    }
}

/// The bearer token of an `Authorization` header.
#[must_use]
pub fn bearer(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Verifies a join token.
#[must_use]
pub(crate) fn verify_join_token(token: &str, ca: &ClusterCa, now_s: u64) -> Option<VerifiedToken> {
    let token = ca.verify_token(token)?;
    if join_token_problem(&token, now_s).is_some() {
        return None;
    }
    let name = format!("stoa:joiner:{}", token.role.as_str());
    // Ignore an issue time in the future.
    let issued_s = token.issued_s().filter(|&made_s| made_s <= now_s + SKEW_S);
    Some(VerifiedToken {
        user: User::new(&name, JOINERS),
        expires_s: Some(token.expires_s),
        issued_s,
        id: Some(token.nonce),
        ..VerifiedToken::default()
    })
}

/// Says why a genuine join token is not valid at this time.
pub(crate) fn join_token_problem(token: &JoinToken, now_s: u64) -> Option<String> {
    let time = |second: u64| format_time(second.cast_signed());
    if token.expires_s <= now_s {
        return Some(format!(
            "the join token expired at {}; create another with `stoa token create`",
            time(token.expires_s)
        ));
    }
    // Otherwise an expired token would work again while the clock is behind, and one that a clock
    // far ahead has issued would last for years.
    let issued_s = token
        .issued_s()
        .filter(|&issued_s| issued_s > now_s + ISSUE_SKEW_S)?;
    Some(format!(
        "the join token was issued at {}, and this server's clock says {}; correct the clock, or \
         create another with `stoa token create`",
        time(issued_s),
        time(now_s)
    ))
}

/// The role that a join token grants.
#[must_use]
pub(crate) fn joiner_role(user: &User) -> Option<JoinRole> {
    if !user.is_in(JOINERS) {
        return None;
    }

    let word = user.name.strip_prefix("stoa:joiner:")?;
    JoinRole::parse(word)
}

/// The user as `UserInfo` of authentication.k8s.io, which certificate requests also use.
#[must_use]
pub(crate) fn user_info(user: &User) -> serde_json::Map<String, serde_json::Value> {
    let mut info = serde_json::Map::new();
    info.insert("username".into(), user.name.as_str().into());
    if !user.uid.is_empty() {
        info.insert("uid".into(), user.uid.as_str().into());
    }
    if !user.groups.is_empty() {
        info.insert("groups".into(), user.groups.clone().into());
    }
    if !user.extra.is_empty() {
        let extra: BTreeMap<_, _> = user.extra.iter().collect();
        info.insert("extra".into(), serde_json::json!(extra));
    }
    info
}

/// Compares two secrets in constant time.
pub(crate) fn constant_time_eq(a: &[u8], b: &[u8]) -> bool {
    let key = hmac::Key::new(hmac::HMAC_SHA256, b"compare");
    hmac::verify(&key, a, hmac::sign(&key, b).as_ref()).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use stoa_objects::user::MASTERS;

    #[test]
    fn join_tokens() {
        let ca = ClusterCa::create(1_000).unwrap();
        let token = ca.issue_token(JoinRole::Agent, (500, 2_000), 1);
        let agent = User::new("stoa:joiner:agent", JOINERS);
        let known = verify_join_token(&token, &ca, 1_000).unwrap();
        assert_eq!((&known.user, known.issued_s), (&agent, Some(500)));
        assert_eq!(known.id.as_deref(), Some("000001f400000001"));
        assert_eq!(verify_join_token(&token, &ca, 2_000), None);
        let from_the_future = ca.issue_token(JoinRole::Agent, (900_000, 990_000), 1);
        assert_eq!(verify_join_token(&from_the_future, &ca, 1_000), None);
        assert_eq!(verify_join_token("nonsense", &ca, 1_000), None);
        assert_eq!(joiner_role(&agent), Some(JoinRole::Agent));
        assert_eq!(joiner_role(&User::new("stoa:joiner:agent", MASTERS)), None);
    }

    #[test]
    fn bearer_headers() {
        for (header, token) in [
            ("Bearer x.y", Some("x.y")),
            ("bearer  x", Some("x")),
            ("Basic YTpi", None),
            ("Bearer", None),
            ("", None),
        ] {
            assert_eq!(bearer(header), token, "{header}");
        }
        assert!(constant_time_eq(b"secret", b"secret"));
        assert!(!constant_time_eq(b"secret", b"secreT") && !constant_time_eq(b"secret", b"secre"));
    }
}
