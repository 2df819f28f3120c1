//! Holds stored objects to the budget of values, so that none grows beyond it by patches or defaults.

use serde_json::Value;
use stoa_manifests::value_budget::{TooManyValues, VALUES_MAX, count};
use stoa_objects::status::StatusError;

use crate::write::WriteContext;

/// Checks an object that will replace `old`.
///
/// # Errors
/// 413.
pub(super) fn check(
    new: &Value,
    old: Option<&Value>,
    context: &WriteContext<'_>,
) -> Result<(), StatusError> {
    let values = count(new);
    // The controllers must be able to write the status of an object that is just within the budget.
    // That can take it beyond, and its users must still be able to remove its finalizers.
    if values <= VALUES_MAX
        || context.user.is_system()
        || old.is_some_and(|old| values <= count(old))
    {
        return Ok(());
    }
    let what = "the object, with its defaults and managedFields,";
    Err(StatusError::too_many_values(
        what,
        TooManyValues(VALUES_MAX),
    ))
}
