//! The marks of objects that the server derives from others: a Pod's Task, a claim's Volume and an
//! Agent's PodBlock. Tools that prune skip an object with an owner, and Velero one with its label.
//!
//! The server removes these objects itself, so the garbage collector ignores their owners.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, OwnerReference};

use crate::storage::VOLUME_NAMESPACE;

/// The label that keeps an object out of Velero's backups.
pub const NO_BACKUP_LABEL: &str = "velero.io/exclude-from-backup";

/// Sets [`NO_BACKUP_LABEL`] on a new object.
pub fn exclude_from_backup(object: &mut ObjectMeta) {
    let labels = object.labels.get_or_insert_default();
    labels.insert(NO_BACKUP_LABEL.to_owned(), "true".to_owned());
}

/// Marks an object as derived from one of the core group.
pub fn mark(object: &mut ObjectMeta, kind: &str, name: &str, uid: &str) {
    object.owner_references = Some(vec![OwnerReference {
        api_version: "v1".to_owned(),
        kind: kind.to_owned(),
        name: name.to_owned(),
        uid: uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: None,
    }]);
}

/// Returns true if the Volume with this metadata is marked as derived from its PersistentVolume.
#[must_use]
pub fn has_persistent_volume_owner(volume: &ObjectMeta) -> bool {
    let mut owners = volume.owner_references.iter().flatten();
    volume.namespace.as_deref() == Some(VOLUME_NAMESPACE)
        && owners.any(|it| it.kind == "PersistentVolume" && Some(&it.name) == volume.name.as_ref())
}

/// Whether the Task of a Pod has outlived that Pod, as the record of a Job's run. The garbage collector
/// then removes it with the Job.
#[must_use]
pub fn is_run_record(task: &ObjectMeta) -> bool {
    let mut owners = task.owner_references.iter().flatten();
    owners.any(|owner| owner.kind == "Job")
}
