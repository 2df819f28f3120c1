//! Secrets that are credentials of a ServiceAccount: logins for the Mesos API, and token Secrets.
//!
//! A user who writes one can act as the account, so the write requires that permission. The server
//! records when a login was issued and for which account, so that a Revocation or the deletion of
//! the account invalidates it.

use serde_json::Value;
use stoa_objects::status::StatusError;
use stoa_objects::user::RequestAttributes;
use stoa_objects::{keys, metadata};

use crate::kinds::secret::SecretFields;
use crate::kinds::secret::token::{self, UID_ANNOTATION};
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// The type of a login.
const TYPE: &str = "kubernetes.io/basic-auth";

/// Annotation with the time at which the username, the password or the account of a login was last written.
pub const ISSUED_AT: &str = "stoa.dev/login-issued-at";

const ACCOUNTS: &str = "serviceaccounts";

/// Checks the permission to write a credential, and sets the server's annotations of a login.
///
/// # Errors
/// 403 if the user may not act as the account.
pub(crate) fn admit(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let secret = SecretFields::of(&request.object);
    let account = secret.metadata.annotations.account;
    if !matches!(secret.r#type, TYPE | token::TYPE) || account.is_empty() {
        return Ok(());
    }
    let old = request.old.map(SecretFields::of);
    let unchanged = old.filter(|old| credential(old) == credential(&secret));
    if unchanged.is_none() {
        authorize(request.write, request.context, &request.object, account)?;
    }
    if secret.r#type != TYPE {
        return Ok(());
    }
    let kept = |text: &str| (!text.is_empty()).then(|| text.to_owned());
    let (issued_at, uid) = match unchanged.map(|old| old.metadata.annotations) {
        Some(old) => (kept(old.issued_at), kept(old.account_uid)),
        None => (
            Some(request.context.now.to_string()),
            account_uid(request.staged, &secret),
        ),
    };
    annotate(request.object.json_mut(), ISSUED_AT, issued_at);
    annotate(request.object.json_mut(), UID_ANNOTATION, uid);
    Ok(())
}

/// Warns if a new token Secret will be deleted.
pub(crate) fn warn_of_deletion(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let warning = token::deletion_warning(request.staged, &request.object);
    request.warnings.extend(warning);
    Ok(())
}

/// The account of a login that has no uid yet: it was written before its account.
#[must_use]
pub fn unbound_account(secret: &Value) -> Option<&str> {
    let secret = SecretFields::of(secret);
    let own = secret.metadata.annotations;
    (secret.r#type == TYPE && own.account_uid.is_empty() && !own.account.is_empty())
        .then_some(own.account)
}

/// The login with the uid of its account. None if it has one already, or the account does not exist.
pub fn with_account_uid(staged: &mut StagedTxn, secret: &Value) -> Option<Value> {
    unbound_account(secret)?;
    let uid = account_uid(staged, &SecretFields::of(secret))?;
    let mut bound = secret.clone();
    annotate(&mut bound, UID_ANNOTATION, Some(uid));
    Some(bound)
}

/// The fields that determine who can act as which account.
fn credential<'a>(secret: &SecretFields<'a>) -> [Option<&'a str>; 4] {
    let annotations = &secret.metadata.annotations;
    let data = &secret.data;
    let (holder, proof) = match secret.r#type {
        TYPE => (data.username, data.password),
        _ => (Some(annotations.account_uid), Some(data.token)),
    };
    [
        Some(secret.r#type),
        Some(annotations.account),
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
    Err(write.resource.forbidden(secret, &text))
}

fn account_uid(staged: &mut StagedTxn, secret: &SecretFields<'_>) -> Option<String> {
    let namespace = secret.metadata.namespace;
    let account = secret.metadata.annotations.account;
    let account = staged.read(&keys::object("", ACCOUNTS, Some(namespace), account))?;
    Some(metadata::text(&account, "uid").to_owned())
}

fn annotate(secret: &mut Value, name: &str, value: Option<String>) {
    if let Some(annotations) = secret["metadata"]["annotations"].as_object_mut() {
        match value {
            Some(value) => annotations.insert(name.to_owned(), value.into()),
            None => annotations.remove(name),
        };
    }
}
