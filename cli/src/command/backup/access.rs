//! Keeps a restore from giving back access that somebody has taken away since the backup.

use apiserver::backup::export::ExportedObject;

use super::objects::RestoredObject;
use crate::exit::{CliError, CliResult};
use crate::header::object_meta;

/// Fails if the restore would write such an object. `is_same_namespace` means that the namespace has
/// existed since the backup.
pub(super) fn check(objects: &[RestoredObject<'_>], is_same_namespace: bool) -> CliResult {
    let written = objects
        .iter()
        .filter(|object| object.present.is_none() || object.replacement.is_some());
    let granting = written.filter(|object| may_be_withdrawn(object.saved, is_same_namespace));
    let labels = Vec::from_iter(granting.map(|object| object.saved.label()));
    if labels.is_empty() {
        return Ok(());
    }
    let labels = labels.join(",");
    Err(CliError::new(format!(
        "the backup would give back access that may have been withdrawn since: {labels}; nothing was written"
    ))
    .hint(format!("add --restore-access, or --exclude {labels}")))
}

fn may_be_withdrawn(saved: &ExportedObject, is_same_namespace: bool) -> bool {
    match saved.resource() {
        // A namespace that was lost as a whole needs them, and nothing shows that one was deleted before.
        ("rbac.authorization.k8s.io", _) => is_same_namespace,
        // A login that is written again counts as newly issued, so it also escapes its Revocation.
        ("", "secrets") => {
            let annotations = object_meta(&saved.object).annotations.unwrap_or_default();
            saved.object["type"] == "kubernetes.io/basic-auth"
                && annotations.contains_key("kubernetes.io/service-account.name")
        }
        _ => false,
    }
}
