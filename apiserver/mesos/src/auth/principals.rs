//! A cache of Mesos principals and their passwords, built from basic-auth Secrets.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::hint::black_box;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use stoa_client::{ListWatchUpdate, Reflector};

/// The type of the Secrets that can define principals.
pub(super) const SECRET_TYPE: &str = "kubernetes.io/basic-auth";

/// The annotation that names the ServiceAccount. Secrets without it, such as Git credentials, are
/// ignored.
pub(super) const ACCOUNT_NAME: &str = "kubernetes.io/service-account.name";

/// The annotation in which the server records the uid of the account.
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// The annotation in which the server records the time at which the password was written.
const ISSUED_AT: &str = "stoa.dev/login-issued-at";

/// Maximum number of changed or deleted logins that are remembered.
const FORMER_MAX: usize = 4_096;

/// The account that a password authenticates.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct PrincipalLogin {
    pub(super) account: PrincipalAccount,
    /// `None` until the account exists.
    pub(super) account_uid: Option<String>,
    pub(super) issued_at: Timestamp,
}

/// A ServiceAccount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PrincipalAccount {
    pub(super) namespace: String,
    pub(super) name: String,
}

/// All principals, keyed by the namespace and name of their Secret.
#[derive(Default)]
pub(super) struct Principals {
    by_secret: Reflector<Principal>,
    /// Hashes of the names and passwords of changed or deleted logins, newest first.
    former: VecDeque<u64>,
    hasher: RandomState,
}

#[derive(PartialEq)]
struct Principal {
    name: Vec<u8>,
    secret: Vec<u8>,
    login: PrincipalLogin,
}

impl Principals {
    /// Returns true once the initial list of Secrets is complete.
    pub(super) fn is_synced(&self) -> bool {
        self.by_secret.is_synced()
    }

    /// Applies a change to a Secret.
    pub(super) fn apply(&mut self, change: &ListWatchUpdate<Secret>) {
        let parse = |secret: &Secret| parse_principal(secret.clone());
        for (_, replaced) in self.by_secret.apply(change, parse) {
            self.remember_former(replaced);
        }
    }

    /// Returns true if a principal with this name exists.
    pub(super) fn has_name(&self, name: &str) -> bool {
        let mut known = self.by_secret.records().values();
        known.any(|known| known.name == name.as_bytes())
    }

    /// Returns true if this server saw a login with this name and password being changed or
    /// deleted.
    pub(super) fn is_former_login(&self, name: &str, secret: &str) -> bool {
        let digest = self.hasher.hash_one((name.as_bytes(), secret.as_bytes()));
        self.former.contains(&digest)
    }

    /// Returns the logins with this name and password, oldest first. Principals in different
    /// namespaces may share a name and are distinguished by password. If they also share the
    /// password, only the logins in the namespace of the oldest login are returned.
    pub(super) fn find(&self, name: &str, secret: &str) -> Vec<PrincipalLogin> {
        let named = self
            .by_secret
            .records()
            .values()
            .filter(|known| known.name == name.as_bytes());
        let matching = named.filter(|known| constant_time_eq(&known.secret, secret.as_bytes()));
        let mut logins: Vec<PrincipalLogin> = matching.map(|known| known.login.clone()).collect();
        logins.sort_by_key(|login| login.issued_at);
        let first = logins.first().map(|login| login.account.namespace.clone());
        logins.retain(|login| Some(&login.account.namespace) == first.as_ref());
        logins
    }

    fn remember_former(&mut self, principal: Option<Principal>) {
        if let Some(Principal { name, secret, .. }) = principal {
            self.former.truncate(FORMER_MAX - 1);
            self.former
                .push_front(self.hasher.hash_one((name.as_slice(), secret.as_slice())));
        }
    }
}

/// Parses a Secret into a principal. Returns `None` if the name, password or account is missing.
fn parse_principal(secret: Secret) -> Option<Principal> {
    let mut annotations = secret.metadata.annotations?;
    let account = PrincipalAccount {
        namespace: secret.metadata.namespace?,
        name: annotations
            .remove(ACCOUNT_NAME)
            .filter(|name| !name.is_empty())?,
    };
    let issued_at = annotations
        .get(ISSUED_AT)
        .and_then(|time| time.parse().ok());
    let mut data = secret.data?;
    let mut field = |name: &str| data.remove(name).map(|value| value.0);
    Some(Principal {
        name: field("username")?,
        secret: field("password").filter(|secret| !secret.is_empty())?,
        login: PrincipalLogin {
            account,
            account_uid: annotations
                .remove(ACCOUNT_UID)
                .filter(|uid| !uid.is_empty()),
            issued_at: issued_at.unwrap_or_default(),
        },
    })
}

/// Compares passwords in constant time.
fn constant_time_eq(expected: &[u8], presented: &[u8]) -> bool {
    let pairs = expected.iter().zip(presented);
    let differences = pairs.fold(0, |differences, (a, b)| black_box(differences | (a ^ b)));
    expected.len() == presented.len() && differences == 0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn secret(namespace: &str, name: &str, password: &str, account: &str) -> Secret {
        serde_json::from_value(json!({
            "metadata": {"namespace": namespace, "name": name, "annotations": {ACCOUNT_NAME: account}},
            "type": SECRET_TYPE,
            // "spark" in both.
            "data": {"username": "c3Bhcms=", "password": password},
        }))
        .unwrap()
    }

    fn found_in(known: &Principals, name: &str, secret: &str) -> Option<PrincipalAccount> {
        known.find(name, secret).pop().map(|login| login.account)
    }

    fn account(namespace: &str, name: &str) -> PrincipalAccount {
        PrincipalAccount {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    #[test]
    fn the_password_distinguishes_principals_with_the_same_name() {
        let mut known = Principals::default();
        known.apply(&ListWatchUpdate::Reset);
        // "one", "two", and an empty one.
        known.apply(&ListWatchUpdate::Item(secret("a", "s", "b25l", "first")));
        known.apply(&ListWatchUpdate::Item(secret("b", "s", "dHdv", "second")));
        known.apply(&ListWatchUpdate::Item(secret("c", "s", "", "third")));
        assert!(!known.is_synced());
        known.apply(&ListWatchUpdate::Synced("1".to_owned()));
        assert!(known.is_synced());
        let table = [
            ("spark", "one", Some(account("a", "first"))),
            ("spark", "two", Some(account("b", "second"))),
            ("spark", "", None),
            ("spark", "on", None),
            ("spark", "ones", None),
            ("flink", "one", None),
        ];
        for (name, secret, found) in table {
            assert_eq!(found_in(&known, name, secret), found, "{name} {secret}");
        }
        assert!(known.has_name("spark") && !known.has_name("flink"));
    }

    #[test]
    fn secret_changes_apply_immediately() {
        let mut known = Principals::default();
        let old = secret("a", "s", "b25l", "first");
        known.apply(&ListWatchUpdate::Item(old.clone()));
        known.apply(&ListWatchUpdate::Item(secret("a", "s", "dHdv", "first")));
        assert_eq!(found_in(&known, "spark", "one"), None);
        assert!(found_in(&known, "spark", "two").is_some());
        // Without the annotation it is no longer a principal.
        let mut bare = old.clone();
        bare.metadata.annotations = None;
        known.apply(&ListWatchUpdate::Item(bare));
        assert_eq!(found_in(&known, "spark", "two"), None);
        known.apply(&ListWatchUpdate::Item(old.clone()));
        known.apply(&ListWatchUpdate::Deleted(old.clone()));
        assert_eq!(found_in(&known, "spark", "one"), None);
        // It is missing from a relist.
        known.apply(&ListWatchUpdate::Item(old));
        known.apply(&ListWatchUpdate::Reset);
        assert!(
            found_in(&known, "spark", "one").is_some(),
            "it holds until the list is read"
        );
        known.apply(&ListWatchUpdate::Synced("2".to_owned()));
        assert_eq!(found_in(&known, "spark", "one"), None);
    }
}
