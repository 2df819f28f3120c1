//! The status of a ValidatingAdmissionPolicy.

use serde_json::json;
use stoa_objects::status::StatusError;

use crate::admission::type_checking;
use crate::plugins::AdmissionAttributes;

/// Records the type errors of the policy's expressions for the kinds that are served now.
pub(crate) fn fill(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let object = request.object.json_mut();
    let checked = match type_checking::warnings(&object["spec"], request.context.registry) {
        warnings if warnings.is_empty() => json!({}),
        warnings => json!({"expressionWarnings": warnings}),
    };
    let generation = &object["metadata"]["generation"];
    object["status"] = json!({"observedGeneration": generation, "typeChecking": checked});
    Ok(())
}
