//! Applies LimitRanges to Tasks. `pod.rs` and `storage.rs` apply them to Pods and claims.

use objects::status::StatusError;

use crate::admission::limits;
use crate::plugins::AdmissionAttributes;
use crate::write::WriteAction;

/// Fills in the resources that a new or rewritten task leaves out.
pub(crate) fn set_defaults(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if request.old.is_none() || request.write.action == WriteAction::RewriteMember {
        let items = limits::items_of(request.staged.view(), request.namespace(), limits::TASK);
        limits::apply_defaults(&items, request.object.json_mut());
    }
    Ok(())
}

/// Rejects new or changed resources that are outside a range.
pub(crate) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let is_kept = |field| {
        request
            .old
            .is_some_and(|old| old["spec"][field] == request.object["spec"][field])
    };
    if !request.is_enforced() || is_kept("resources") && is_kept("limits") {
        return Ok(());
    }
    let items = limits::items_of(request.staged.view(), request.namespace(), limits::TASK);
    if items.is_empty() {
        return Ok(());
    }
    match &*limits::violations(&items, &request.object) {
        [] => Ok(()),
        problems => Err(request.forbidden(&limits::aggregate(problems))),
    }
}
