//! Secrets that are credentials of a ServiceAccount: logins for the Mesos API, and token Secrets.
//!
//! A user who writes one can act as the account, so the write requires that permission. The server
//! records when a login was issued and for which account, so that a Revocation or the deletion of
//! the account invalidates it.

use objects::registry::SpecialKind;
use objects::status::StatusError;
use objects::user::RequestAttributes;
use objects::{keys, metadata};
use serde_json::Value;

use crate::kinds::secret::token::{self, NAME_ANNOTATION, UID_ANNOTATION};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// The type of a login.
const TYPE: &str = "kubernetes.io/basic-auth";

/// Annotation with the time at which the username, the password or the account of a login was last written.
const ISSUED_AT: &str = "stoa.dev/login-issued-at";

const ACCOUNTS: &str = "serviceaccounts";

/// Checks the permission to write a credential, and sets the server's annotations of a login.
///
/// # Errors
/// 403 if the user may not act as the account.
pub(crate) fn admit(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    secret: &mut Value,
    old: Option<&Value>,
) -> Result<(), StatusError> {
    let is_login = secret["type"] == TYPE;
    if write.resource.special != SpecialKind::Secret || !is_login && secret["type"] != token::TYPE {
        return Ok(());
    }
    let Some(account) = annotation(secret, NAME_ANNOTATION).map(str::to_owned) else {
        return Ok(());
    };
    let unchanged = old.filter(|old| credential(old) == credential(secret));
    if unchanged.is_none() {
        authorize(write, context, secret, &account)?;
    }
    if !is_login {
        return Ok(());
    }
    let (issued_at, uid) = match unchanged {
        Some(old) => {
            let kept = |name| annotation(old, name).map(str::to_owned);
            (kept(ISSUED_AT), kept(UID_ANNOTATION))
        }
        None => (
            Some(context.now.to_string()),
            account_uid(staged, secret, &account),
        ),
    };
    annotate(secret, ISSUED_AT, issued_at);
    annotate(secret, UID_ANNOTATION, uid);
    Ok(())
}

/// The account of a login that has no uid yet: it was written before its account, or by a release
/// up to cc235a3.
#[must_use]
pub(crate) fn unbound_account(secret: &Value) -> Option<&str> {
    annotation(secret, NAME_ANNOTATION)
        .filter(|_| secret["type"] == TYPE && annotation(secret, UID_ANNOTATION).is_none())
}

/// The login with the uid of its account. None if it has one already, or the account does not exist.
pub(crate) fn with_account_uid(staged: &mut StagedTxn, secret: &Value) -> Option<Value> {
    let uid = account_uid(staged, secret, unbound_account(secret)?)?;
    let mut bound = secret.clone();
    annotate(&mut bound, UID_ANNOTATION, Some(uid));
    Some(bound)
}

/// The fields that determine who can act as which account.
fn credential(secret: &Value) -> [&Value; 4] {
    let (annotations, data) = (&secret["metadata"]["annotations"], &secret["data"]);
    let (holder, proof) = if secret["type"] == TYPE {
        (&data["username"], &data["password"])
    } else {
        (&annotations[UID_ANNOTATION], &data["token"])
    };
    [
        &secret["type"],
        &annotations[NAME_ANNOTATION],
        holder,
        proof,
    ]
}

fn authorize(
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    secret: &Value,
    account: &str,
) -> Result<(), StatusError> {
    let namespace = write.namespace.as_deref().unwrap_or_default();
    let may = |verb: &str, subresource: &str| {
        let attributes = RequestAttributes {
            verb: verb.to_owned(),
            version: "v1".to_owned(),
            resource: ACCOUNTS.to_owned(),
            subresource: subresource.to_owned(),
            namespace: namespace.to_owned(),
            name: account.to_owned(),
            ..RequestAttributes::default()
        };
        context
            .authorizer
            .allow_reason(context.user, &attributes)
            .is_some()
    };
    if may("impersonate", "") || may("create", "token") {
        return Ok(());
    }
    let text = format!(
        "it is a credential of the ServiceAccount {account:?}, and user {:?} may not act as that account in namespace \
         {namespace:?}; a role grants it by the verb impersonate on serviceaccounts, or create on serviceaccounts/token",
        context.user.name,
    );
    let name = metadata::text(secret, "name");
    Err(StatusError::forbidden(
        &write.resource.group_resource(),
        name,
        &text,
    ))
}

fn account_uid(staged: &mut StagedTxn, secret: &Value, account: &str) -> Option<String> {
    let namespace = metadata::text(secret, "namespace");
    let account = staged.read(&keys::object("", ACCOUNTS, Some(namespace), account))?;
    Some(metadata::text(&account, "uid").to_owned())
}

fn annotation<'a>(secret: &'a Value, name: &str) -> Option<&'a str> {
    let value = secret["metadata"]["annotations"][name].as_str();
    value.filter(|value| !value.is_empty())
}

fn annotate(secret: &mut Value, name: &str, value: Option<String>) {
    if let Some(annotations) = secret["metadata"]["annotations"].as_object_mut() {
        match value {
            Some(value) => annotations.insert(name.to_owned(), value.into()),
            None => annotations.remove(name),
        };
    }
}
