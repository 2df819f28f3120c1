//! Service account token Secrets: what the server adds to them, and when it deletes them.
//! `reconcilers/tokens.rs` applies these rules.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_objects::{keys, metadata};

use super::SecretFields;
use crate::staged_txn::StagedTxn;

/// The type of such a Secret.
pub(crate) const TYPE: &str = "kubernetes.io/service-account-token";

/// Annotation with the name of the account.
pub(crate) const NAME_ANNOTATION: &str = "kubernetes.io/service-account.name";

/// Annotation with the uid of the account. The server adds it.
pub(crate) const UID_ANNOTATION: &str = "kubernetes.io/service-account.uid";

/// How long a Secret waits for its account, which may come later in the same file. Kubernetes does not wait.
const TIMEOUT_S: i64 = 5;

fn account_uid(secret: &Value) -> &str {
    SecretFields::of(secret).metadata.annotations.account_uid
}

/// Returns the account whose token belongs in this Secret, or `None` for other Secrets.
#[must_use]
pub fn account(secret: &Value) -> Option<&str> {
    let fields = SecretFields::of(secret);
    let requests = fields.r#type == TYPE && !metadata::is_deleting(secret);
    requests.then_some(fields.metadata.annotations.account)
}

/// True if the account is the one that the Secret belongs to, not a later one with the same name.
#[must_use]
pub fn belongs_to(secret: &Value, account: &Value) -> bool {
    ["", metadata::text(account, "uid")].contains(&account_uid(secret))
}

/// Returns true if the Secret's account may still be created in time.
#[must_use]
pub fn is_waiting_for_account(secret: &Value, now: Timestamp) -> bool {
    let made = metadata::text(secret, "creationTimestamp").parse::<Timestamp>();
    let is_young = made.is_ok_and(|made| now.as_second() - made.as_second() < TIMEOUT_S);
    is_young && account_uid(secret).is_empty()
}

/// Returns true if a Secret has no token. Removing the old token causes a new one to be issued.
#[must_use]
pub fn lacks_token(secret: &Value) -> bool {
    SecretFields::of(secret).data.token.is_empty()
}

/// Returns true if a user put their own token into a Secret that the server has not touched yet.
/// Nobody could issue that token again, so the Secret is not deleted for lack of an account.
#[must_use]
pub fn is_foreign(secret: &Value) -> bool {
    account_uid(secret).is_empty() && !lacks_token(secret)
}

/// Adds everything but the token. `ca` is the cluster's CA certificate in PEM.
pub fn complete(secret: &mut Value, account: &Value, ca: &str) {
    let annotations = metadata::map_mut(secret).entry("annotations");
    annotations.or_insert_with(|| json!({}))[UID_ANNOTATION] =
        metadata::text(account, "uid").into();
    let namespace = metadata::text(secret, "namespace").to_owned();
    if SecretFields::of(secret).data.namespace.is_empty() {
        secret["data"]["namespace"] = STANDARD.encode(namespace).into();
    }
    secret["data"]["ca.crt"] = STANDARD.encode(ca).into();
}

/// Returns a warning if a new Secret will be deleted. Guards the commit on the account.
pub(crate) fn deletion_warning(staged: &mut StagedTxn, secret: &Value) -> Option<String> {
    let name = account(secret)?;
    let namespace = metadata::text(secret, "namespace");
    let found = staged.read(&keys::object("", "serviceaccounts", Some(namespace), name));
    match found {
        None if is_foreign(secret) => None,
        None => Some(format!(
            "serviceaccounts \"{name}\" not found: this Secret gets its token once the account exists, and is \
             deleted if that takes more than {TIMEOUT_S} seconds"
        )),
        Some(found) if !belongs_to(secret, &found) => Some(format!(
            "serviceaccounts \"{name}\" has a different uid from the annotation {UID_ANNOTATION}, so this \
             Secret will be deleted: leave the annotation out"
        )),
        Some(_) => None,
    }
}

/// Removes the token Secret under this key from the `secrets` of its account, as Kubernetes' token
/// controller does. That happens with the removal, because nothing shows the Secret's type afterwards.
pub(crate) fn remove_reference(staged: &mut StagedTxn, key: &Bytes) {
    let Some(secret) = staged.read(key) else {
        return;
    };
    let fields = SecretFields::of(&secret);
    if fields.r#type != TYPE {
        return;
    }
    let namespace = Some(fields.metadata.namespace);
    let account_name = fields.metadata.annotations.account;
    let account_key = keys::object("", "serviceaccounts", namespace, account_name);
    let found = staged.read(&account_key);
    let Some(account) = found.filter(|account| belongs_to(&secret, account)) else {
        return;
    };

    let name = metadata::text(&secret, "name");
    let references = account["secrets"].as_array().into_iter().flatten();
    let (removed, kept): (Vec<&Value>, Vec<&Value>) =
        references.partition(|reference| reference["name"] == name);
    if removed.is_empty() {
        return;
    }
    let mut updated = Value::clone(&account);
    if !kept.is_empty() {
        updated["secrets"] = json!(kept);
    } else if let Some(object) = updated.as_object_mut() {
        object.remove("secrets");
    }
    staged.put(&account_key, updated);
}

/// Puts a token into its Secret.
pub fn store_token(secret: &mut Value, token: &str) {
    secret["data"]["token"] = STANDARD.encode(token).into();
}

/// True if the Secret holds this token.
#[must_use]
pub fn contains_token(secret: &Value, token: &str) -> bool {
    SecretFields::of(secret).data.token == STANDARD.encode(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn secret(annotations: &Value, data: &Value) -> Value {
        let metadata = json!({
            "namespace": "ns", "annotations": annotations, "creationTimestamp": "2026-01-01T00:00:00Z",
        });
        json!({"type": TYPE, "metadata": metadata, "data": data})
    }

    #[test]
    fn a_secret_belongs_to_one_account() {
        let account = json!({"metadata": {"name": "robot", "uid": "u1"}});
        for (annotations, is_own, may_come) in [
            (json!({NAME_ANNOTATION: "robot"}), true, true),
            (
                json!({NAME_ANNOTATION: "robot", UID_ANNOTATION: "u1"}),
                true,
                false,
            ),
            (
                json!({NAME_ANNOTATION: "robot", UID_ANNOTATION: "u0"}),
                false,
                false,
            ),
        ] {
            let secret = secret(&annotations, &json!({}));
            assert_eq!(super::account(&secret), Some("robot"));
            assert_eq!(belongs_to(&secret, &account), is_own, "{secret}");
            for (time, is_young) in [
                ("2026-01-01T00:00:04Z", true),
                ("2026-01-01T00:00:05Z", false),
            ] {
                let now = time.parse().unwrap();
                assert_eq!(
                    is_waiting_for_account(&secret, now),
                    may_come && is_young,
                    "{secret} {time}"
                );
            }
        }
        assert_eq!(super::account(&json!({"type": "Opaque"})), None);
    }

    #[test]
    fn managed_fields_are_filled_in() {
        let account = json!({"metadata": {"name": "robot", "uid": "u1"}});
        let mut secret = secret(&json!({NAME_ANNOTATION: "robot"}), &Value::Null);
        assert!(lacks_token(&secret) && !is_foreign(&secret));
        let theirs = self::secret(
            &json!({NAME_ANNOTATION: "robot"}),
            &json!({"token": "dA=="}),
        );
        assert!(is_foreign(&theirs));
        complete(&mut secret, &account, "PEM");
        store_token(&mut secret, "t");
        assert!(
            !lacks_token(&secret) && contains_token(&secret, "t") && !contains_token(&secret, "T")
        );
        assert_eq!(
            secret["data"],
            json!({"token": "dA==", "namespace": "bnM=", "ca.crt": "UEVN"})
        );
        assert_eq!(
            secret["metadata"]["annotations"],
            json!({NAME_ANNOTATION: "robot", UID_ANNOTATION: "u1"})
        );
        assert!(!is_foreign(&secret));
        let done = secret.clone();
        complete(&mut secret, &account, "PEM");
        assert_eq!(secret, done);
    }
}
