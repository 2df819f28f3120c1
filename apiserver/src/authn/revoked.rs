//! Revoked credentials, from the Revocation objects.
//!
//! A revocation names the serial number of a certificate or the id of a token, never a hash of the
//! whole credential: a signature can be encoded in more than one way, so its holder could change
//! the hash.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use stoa_manifests::kinds::GROUP;
use stoa_objects::derived::{Derive, KeyRevision};
use stoa_objects::{keys, metadata, object};
use stoa_store::KvItem;

use super::ISSUE_SKEW_S;
use crate::pki::normalize_serial;

/// The plural name of the Revocation resource.
pub(crate) const PLURAL: &str = "revocations";

/// All revocations at one revision.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct RevocationList {
    serials: HashSet<String>,
    tokens: HashSet<String>,
    /// Per user, the time in Unix seconds up to which all issued credentials are revoked.
    users: HashMap<String, u64>,
    version: u64,
}

impl Derive for RevocationList {
    /// The Revocation object.
    type Part = Value;

    fn prefix() -> Bytes {
        keys::resource_prefix(GROUP, PLURAL)
    }

    fn part(item: &KvItem) -> Value {
        object::decode(item)
    }

    fn whole(objects: &[(KeyRevision, Arc<Value>)]) -> Self {
        let revisions = objects.iter().map(|((_, revision), _)| *revision);
        Self {
            version: revisions.fold(0, |hash, revision| {
                hash.wrapping_mul(1_000_003).wrapping_add(revision)
            }),
            ..Self::from_objects(objects.iter().map(|(_, object)| &**object))
        }
    }
}

impl RevocationList {
    /// Combines Revocation objects.
    #[must_use]
    pub(crate) fn from_objects<'a>(objects: impl IntoIterator<Item = &'a Value>) -> Self {
        let mut all = Self::default();
        for object in objects {
            all.add(object);
        }
        all
    }

    /// Returns a number that changes with the Revocations, and is the same on all servers. It is 0 if there
    /// are none.
    pub(crate) const fn version(&self) -> u64 {
        self.version
    }

    fn add(&mut self, object: &Value) {
        let text = |field: &str| object["spec"][field].as_str();
        if let Some(serial) = text("serial") {
            self.serials.insert(normalize_serial(serial));
        }
        if let Some(token) = text("token") {
            self.tokens.insert(token.to_owned());
        }
        if let Some(user) = text("user") {
            let created = Some(metadata::text(object, "creationTimestamp"));
            // An unparsable time revokes all of the user's credentials.
            let until_s = parse_unix_seconds(text("issuedBefore").or(created)).unwrap_or(u64::MAX);
            let last = self.users.entry(user.to_owned()).or_default();
            *last = until_s.max(*last);
        }
    }

    /// True if this certificate is revoked.
    #[must_use]
    pub(crate) fn revokes_certificate(
        &self,
        serial: &str,
        user: &str,
        issued_s: u64,
        now_s: u64,
    ) -> bool {
        self.serials.contains(serial) || self.revokes_user(user, Some(issued_s), now_s)
    }

    /// True if this token is revoked. A token without id and time can only be revoked with its
    /// user.
    #[must_use]
    pub(crate) fn revokes_token(
        &self,
        id: Option<&str>,
        user: &str,
        issued_s: Option<u64>,
        now_s: u64,
    ) -> bool {
        id.is_some_and(|id| self.tokens.contains(id)) || self.revokes_user(user, issued_s, now_s)
    }

    /// Credentials issued in the same second as the revocation are revoked too, because the order
    /// of the two is unknown. The same holds for one that was issued while a clock was ahead.
    fn revokes_user(&self, user: &str, issued_s: Option<u64>, now_s: u64) -> bool {
        let Some(&until_s) = self.users.get(user) else {
            return false;
        };
        let issued_s = issued_s.unwrap_or(0);
        issued_s <= until_s || issued_s > now_s + ISSUE_SKEW_S
    }
}

fn parse_unix_seconds(text: Option<&str>) -> Option<u64> {
    let time: Timestamp = text?.parse().ok()?;
    u64::try_from(time.as_second()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const CREATED: &str = "2027-01-15T08:00:00Z";
    const CREATED_S: u64 = 1_800_000_000;

    fn revoked(specs: &[Value]) -> RevocationList {
        let object =
            |spec: &Value| json!({"metadata": {"creationTimestamp": CREATED}, "spec": spec});
        let objects: Vec<Value> = specs.iter().map(object).collect();
        RevocationList::from_objects(&objects)
    }

    #[test]
    fn single_credentials() {
        let all = revoked(&[json!({"serial": "0A:1b"}), json!({"token": "t"})]);
        assert!(all.revokes_certificate("a1b", "u", CREATED_S + 9, CREATED_S));
        assert!(!all.revokes_certificate("a1c", "u", 0, CREATED_S));
        assert!(!all.revokes_certificate("", "u", 0, CREATED_S));
        assert!(all.revokes_token(Some("t"), "u", Some(CREATED_S + 9), CREATED_S));
        assert!(!all.revokes_token(Some("T"), "u", None, CREATED_S));
        assert!(!all.revokes_token(None, "u", None, CREATED_S));
    }

    #[test]
    fn user_revocation_covers_credentials_issued_until_then() {
        for (spec, until_s) in [
            (json!({"user": "u"}), CREATED_S),
            (
                json!({"user": "u", "issuedBefore": "2027-01-15T09:00:00+01:00"}),
                CREATED_S,
            ),
            (
                json!({"user": "u", "issuedBefore": "2027-01-15T07:59:00Z"}),
                CREATED_S - 60,
            ),
            (json!({"user": "u", "issuedBefore": "soon"}), u64::MAX - 1),
        ] {
            let all = revoked(&[
                spec.clone(),
                json!({"user": "u", "issuedBefore": "1999-01-01T00:00:00Z"}),
            ]);
            assert!(
                all.revokes_certificate("1", "u", until_s, CREATED_S),
                "{spec}"
            );
            assert!(
                all.revokes_token(Some("x"), "u", Some(until_s), CREATED_S),
                "{spec}"
            );
            assert!(all.revokes_token(None, "u", None, CREATED_S), "{spec}");
            assert!(!all.revokes_certificate("1", "v", 0, CREATED_S), "{spec}");
            if until_s < CREATED_S + 1 {
                assert!(
                    !all.revokes_certificate("1", "u", until_s + 1, CREATED_S),
                    "{spec}"
                );
            }
        }
    }

    #[test]
    fn user_revocation_covers_what_a_clock_far_ahead_has_issued() {
        let all = revoked(&[json!({"user": "u"})]);
        let issued_s = CREATED_S + 10 * ISSUE_SKEW_S;
        assert!(all.revokes_certificate("1", "u", issued_s, CREATED_S));
        assert!(!all.revokes_certificate("1", "v", issued_s, CREATED_S));
    }

    #[test]
    fn serials_are_compared_however_they_are_written() {
        for text in ["0a1B", "00:0A:1B", "a1b"] {
            assert_eq!(normalize_serial(text), "a1b");
        }
    }
}
