//! The principals and their secrets, as the API's Secrets name them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::hint::black_box;

use client::Change;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;

/// The type of the Secrets that may be principals.
pub(super) const TYPE: &str = "kubernetes.io/basic-auth";

/// The annotation that names the ServiceAccount. A Secret without it is none of ours, such as one for Git.
pub(super) const ACCOUNT: &str = "kubernetes.io/service-account.name";

/// The annotation in which the server records the uid of the account.
const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";

/// The annotation in which the server records when the password was written.
const ISSUED_AT: &str = "stoa.dev/login-issued-at";

/// Most former logins that are remembered.
const FORMER_MAX: usize = 4_096;

/// What a password stands for.
#[derive(Clone, Debug)]
pub(super) struct Login {
    pub(super) account: Account,
    /// None until the account exists.
    pub(super) account_uid: Option<String>,
    pub(super) issued_at: Timestamp,
}

/// A ServiceAccount.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Account {
    pub(super) namespace: String,
    pub(super) name: String,
}

/// All principals, by the namespaces and names of their Secrets.
#[derive(Default)]
pub(super) struct Principals {
    known: BTreeMap<(String, String), Principal>,
    /// What the list has named so far, while one is read.
    listing: Option<BTreeSet<(String, String)>>,
    is_listed: bool,
    /// Digests of the names and secrets of logins that were changed or deleted, newest first.
    former: VecDeque<u64>,
    hasher: RandomState,
}

struct Principal {
    name: Vec<u8>,
    secret: Vec<u8>,
    login: Login,
}

impl Principals {
    /// True once all Secrets have been read.
    pub(super) fn is_listed(&self) -> bool {
        self.is_listed
    }

    /// Takes in a change of the Secrets.
    pub(super) fn take(&mut self, change: Change<Secret>) {
        match change {
            Change::Reset => self.listing = Some(BTreeSet::new()),
            Change::Item(secret) => {
                let place = place(&secret);
                if let Some(listing) = &mut self.listing {
                    listing.insert(place.clone());
                }
                let replaced = match principal(secret) {
                    Some(principal) => self.known.insert(place, principal),
                    None => self.known.remove(&place),
                };
                self.retire(replaced);
            }
            Change::Gone(secret) => {
                let removed = self.known.remove(&place(&secret));
                self.retire(removed);
            }
            Change::Synced(_) => {
                if let Some(listing) = self.listing.take() {
                    self.known.retain(|place, _| listing.contains(place));
                }
                self.is_listed = true;
            }
        }
    }

    /// Whether there is a principal of this name, whatever its secret.
    pub(super) fn has(&self, name: &str) -> bool {
        let mut known = self.known.values();
        known.any(|known| known.name == name.as_bytes())
    }

    /// Whether this server has seen a login with this name and secret end.
    pub(super) fn had(&self, name: &str, secret: &str) -> bool {
        let digest = self.hasher.hash_one((name.as_bytes(), secret.as_bytes()));
        self.former.contains(&digest)
    }

    /// The logins with this name and this secret, oldest first. Several namespaces may have principals of one name: the
    /// secret tells them apart. If that is the same too, only the namespace that had it first counts.
    pub(super) fn find(&self, name: &str, secret: &str) -> Vec<Login> {
        let named = self
            .known
            .values()
            .filter(|known| known.name == name.as_bytes());
        let matching = named.filter(|known| is_same(&known.secret, secret.as_bytes()));
        let mut logins: Vec<Login> = matching.map(|known| known.login.clone()).collect();
        logins.sort_by_key(|login| login.issued_at);
        let first = logins.first().map(|login| login.account.namespace.clone());
        logins.retain(|login| Some(&login.account.namespace) == first.as_ref());
        logins
    }

    fn retire(&mut self, principal: Option<Principal>) {
        if let Some(Principal { name, secret, .. }) = principal {
            self.former.truncate(FORMER_MAX - 1);
            self.former
                .push_front(self.hasher.hash_one((name.as_slice(), secret.as_slice())));
        }
    }
}

fn place(secret: &Secret) -> (String, String) {
    let metadata = &secret.metadata;
    let text = |field: &Option<String>| field.clone().unwrap_or_default();
    (text(&metadata.namespace), text(&metadata.name))
}

/// The principal that a Secret describes. None without a name, a secret or an account.
fn principal(secret: Secret) -> Option<Principal> {
    let mut annotations = secret.metadata.annotations?;
    let account = Account {
        namespace: secret.metadata.namespace?,
        name: annotations
            .remove(ACCOUNT)
            .filter(|name| !name.is_empty())?,
    };
    // Logins that an older release stored do not have the annotation.
    let issued_at = annotations
        .get(ISSUED_AT)
        .and_then(|time| time.parse().ok());
    let created_at = secret.metadata.creation_timestamp.map(|time| time.0);
    let mut data = secret.data?;
    let mut field = |name: &str| data.remove(name).map(|value| value.0);
    Some(Principal {
        name: field("username")?,
        secret: field("password").filter(|secret| !secret.is_empty())?,
        login: Login {
            account,
            account_uid: annotations
                .remove(ACCOUNT_UID)
                .filter(|uid| !uid.is_empty()),
            issued_at: issued_at.or(created_at).unwrap_or_default(),
        },
    })
}

/// Compares secrets in a time that does not tell where they differ.
fn is_same(known: &[u8], shown: &[u8]) -> bool {
    let pairs = known.iter().zip(shown);
    let differences = pairs.fold(0, |differences, (a, b)| black_box(differences | (a ^ b)));
    known.len() == shown.len() && differences == 0
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn secret(namespace: &str, name: &str, password: &str, account: &str) -> Secret {
        serde_json::from_value(json!({
            "metadata": {"namespace": namespace, "name": name, "annotations": {ACCOUNT: account}},
            "type": TYPE,
            // "spark" in both.
            "data": {"username": "c3Bhcms=", "password": password},
        }))
        .unwrap()
    }

    fn found_in(known: &Principals, name: &str, secret: &str) -> Option<Account> {
        known.find(name, secret).pop().map(|login| login.account)
    }

    fn account(namespace: &str, name: &str) -> Account {
        Account {
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    #[test]
    fn the_secret_tells_principals_of_one_name_apart() {
        let mut known = Principals::default();
        known.take(Change::Reset);
        // "one", "two", and an empty one.
        known.take(Change::Item(secret("a", "s", "b25l", "first")));
        known.take(Change::Item(secret("b", "s", "dHdv", "second")));
        known.take(Change::Item(secret("c", "s", "", "third")));
        assert!(!known.is_listed());
        known.take(Change::Synced("1".to_owned()));
        assert!(known.is_listed());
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
        assert!(known.has("spark") && !known.has("flink"));
    }

    #[test]
    fn changes_hold_at_once() {
        let mut known = Principals::default();
        let old = secret("a", "s", "b25l", "first");
        known.take(Change::Item(old.clone()));
        known.take(Change::Item(secret("a", "s", "dHdv", "first")));
        assert_eq!(found_in(&known, "spark", "one"), None);
        assert!(found_in(&known, "spark", "two").is_some());
        // Without its annotation it is no principal any more.
        let mut bare = old.clone();
        bare.metadata.annotations = None;
        known.take(Change::Item(bare));
        assert_eq!(found_in(&known, "spark", "two"), None);
        known.take(Change::Item(old.clone()));
        known.take(Change::Gone(old.clone()));
        assert_eq!(found_in(&known, "spark", "one"), None);
        // A new list does not name it.
        known.take(Change::Item(old));
        known.take(Change::Reset);
        assert!(
            found_in(&known, "spark", "one").is_some(),
            "it holds until the list is read"
        );
        known.take(Change::Synced("2".to_owned()));
        assert_eq!(found_in(&known, "spark", "one"), None);
    }
}
