//! Only the server writes the spec of a pilot. It runs as its Job's author, with that user's script and
//! variables, so nobody else may decide what it runs.

use serde_json::Value;
use stoa_manifests::kinds::{Task, TaskSpec};
use stoa_objects::status::StatusCause;

use crate::field::field;
use crate::task_fields::{SUBMISSION_DIGEST_ANNOTATION, is_pilot};

/// Returns why a user may not make this write. She may kill a pilot, and choose its grace period.
pub(super) fn user_write_cause(task: &Value, old: &Value) -> Option<StatusCause> {
    if !is_pilot(old) {
        let text = "only the server sets it; submit an array instead";
        return is_pilot(task).then(|| StatusCause::forbidden("spec.pilot", text));
    }

    let killed = field!(Task, spec.killed);
    let is_revived = killed.is_true(old) && !killed.is_true(task);
    let [digest_before, digest] =
        [old, task].map(|own| &own["metadata"]["annotations"][SUBMISSION_DIGEST_ANNOTATION]);
    let is_changed = digest != digest_before || !fixed_fields(old).eq(fixed_fields(task));
    let text = "a pilot can only be killed or deleted; change or rerun its Job instead";
    (is_revived || is_changed).then(|| StatusCause::forbidden("spec", text))
}

fn fixed_fields(task: &Value) -> impl Iterator<Item = (&String, &Value)> {
    let stopping = [
        field!(TaskSpec, killed).path(),
        field!(TaskSpec, kill_policy).path(),
    ];
    let spec = field!(Task, spec).json(task).as_object();
    let mut fields = Vec::from_iter(spec.into_iter().flatten());
    fields.retain(|(name, _)| !stopping.contains(&name.as_str()));
    // A client may write the fields in any order.
    fields.sort_by_key(|(name, _)| *name);
    fields.into_iter()
}
