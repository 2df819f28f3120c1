//! Rewrites a Task from its entry in a TaskGroup. Only the controllers do this, in a transaction.

use manifests::kinds::group;
use objects::body::ParsedBody;
use objects::status::StatusError;
use serde_json::Value;

use super::{PlannedResult, update, validation, versions};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

/// Replaces the task's spec. The body has the entry as `spec`, and preconditions as `metadata`.
///
/// # Errors
/// As for an update.
pub(super) fn rewrite(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
) -> Result<PlannedResult, StatusError> {
    let old = versions::existing(staged, write, context)?;
    let mut new = Value::clone(&old);
    group::clear_member_spec(&mut new);
    json_patch::merge(&mut new, &write.input.value);
    let (new, warnings) = validation::decode(
        &write.resource,
        ParsedBody::from_value(new),
        write.validation,
    )?;
    update::replace(staged, write, &old, new, warnings, context)
}
