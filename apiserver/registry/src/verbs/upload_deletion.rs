//! Keeps users from deleting an Upload under the work that needs it.

use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::upload::Upload;
use stoa_objects::user::User;
use stoa_objects::{keys, metadata, object};

use crate::authorize::is_superuser;
use crate::ended_work::has_finished;
use crate::plugins::workload;
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pilot;
use crate::uploads::PLURAL;
use crate::write::ObjectWrite;

/// Returns why this user may not delete the object, if it is an Upload.
pub(super) fn problem(
    staged: &StagedTxn,
    write: &ObjectWrite,
    user: &User,
) -> Option<&'static str> {
    if write.resource.id() != (GROUP, PLURAL) {
        return None;
    }
    // The namespace is being deleted, with all its work.
    if user.is_system() {
        return None;
    }
    let mut is_named = false;
    for (group, plural) in workload::resources().chain([(GROUP, "tasks"), (GROUP, "taskgroups")]) {
        let prefix = keys::object(group, plural, write.namespace.as_deref(), "");
        for item in staged.view().prefix(&prefix) {
            if !String::from_utf8_lossy(object::stored_json(&item)).contains(&*write.name) {
                continue;
            }
            let work = object::decode(&item);
            // A pilot's Job names it too, and the pilots of a deleted Job are about to go.
            if is_pilot(&work) || metadata::is_deleting(&work) {
                continue;
            }
            if has_finished((group, plural), &work) != Some(true) {
                return Some("work that has not ended needs it; cancel or delete that work first");
            }
            is_named = true;
        }
    }

    let upload: Upload = staged.peek(&write.key())?;
    if is_named && upload.spec.user != user.name && !is_superuser(user) {
        return Some(
            "a rerun of ended work would need it, so only its sender may delete it; or delete that work first",
        );
    }
    None
}
