//! Redacts a Secret's data from errors and warnings, wherever they come from: a schema, a patch, a
//! policy, or a webhook that echoes its input.

use stoa_objects::status::StatusError;

use super::PlannedResult;
use crate::kinds;
use crate::secret_values::SecretValues;
use crate::staged_txn::StagedTxn;
use crate::write::ObjectWrite;

/// Returns the result of a write with the Secret's values redacted.
///
/// # Errors
/// The result's own error, redacted.
pub(crate) fn redact(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    result: Result<PlannedResult, StatusError>,
) -> Result<PlannedResult, StatusError> {
    let is_silent = result
        .as_ref()
        .is_ok_and(|planned| planned.warnings.is_empty());
    if is_silent || !kinds::strategy(write.resource.id()).is_confidential {
        return result;
    }
    let mut values = SecretValues::default();
    values.add_body(&write.input.value);
    if !write.name.is_empty()
        && let Some(old) = staged.read(&write.key())
    {
        values.add_body(&old);
    }
    match result {
        Ok(mut planned) => {
            for warning in &mut planned.warnings {
                *warning = values.hide(warning);
            }
            Ok(planned)
        }
        Err(failure) => Err(failure.map_messages(|text| values.hide(text))),
    }
}
