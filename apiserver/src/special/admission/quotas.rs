//! ResourceQuota.

use objects::status::StatusCause;
use serde_json::Value;

use super::amounts_as_text;
use crate::admission::quota::QuotaMeasure;

/// Converts quantities to strings.
pub(super) fn complete(object: &mut Value) {
    amounts_as_text(object.pointer_mut("/spec/hard"));
}

/// Checks that every entry names something countable, and has a valid amount.
pub(super) fn check(object: &Value) -> Vec<StatusCause> {
    let mut causes = Vec::new();
    let hard = object.pointer("/spec/hard").and_then(Value::as_object);
    for (name, amount) in hard.into_iter().flatten() {
        let path = format!("spec.hard[{name}]");
        match QuotaMeasure::parse(name) {
            None => {
                const TEXT: &str = "must be a standard resource for quota";
                causes.push(StatusCause::invalid(path, &name.as_str().into(), TEXT));
            }
            Some(measure) => {
                if let Err(problem) = measure.parse_amount(amount) {
                    causes.push(StatusCause::invalid(path, amount, &problem));
                }
            }
        }
    }
    let spec = &object["spec"];
    for field in ["scopes", "scopeSelector"] {
        let empty = spec
            .get(field)
            .is_none_or(|value| value.is_null() || value.as_array().is_some_and(Vec::is_empty));
        if !empty {
            const TEXT: &str = "scopes are not supported; use one namespace for each quota";
            causes.push(StatusCause::forbidden(format!("spec.{field}"), TEXT));
        }
    }
    causes
}
