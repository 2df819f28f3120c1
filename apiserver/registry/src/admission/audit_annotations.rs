//! Audit annotations from policies: their `auditAnnotations`, and failed validations whose binding
//! has the `Audit` action. Keys and texts are Kubernetes'
//! (`pkg/admission/plugin/policy/validating/dispatcher.go`).

use std::collections::BTreeMap;

use serde::Serialize;

/// The key for failed validations.
const FAILURES_KEY: &str = "validation.policy.admission.k8s.io/validation_failure";

/// Longest value of an annotation, as in Kubernetes.
const VALUE_BYTES_MAX: usize = 10 << 10;

/// Maximum number of failures, and of values per key. A transaction may contain thousands of
/// writes.
const ENTRIES_MAX: usize = 100;

/// A failed validation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ValidationFailure {
    /// Its message.
    pub message: String,
    /// The policy's name.
    pub policy: String,
    /// The binding's name.
    pub binding: String,
    /// The index of the validation in the policy.
    pub expression_index: usize,
    /// The binding's actions.
    pub validation_actions: Vec<String>,
}

/// The audit annotations of one request.
#[derive(Clone, Debug, Default)]
pub struct AuditAnnotations {
    values: BTreeMap<String, Vec<String>>,
    failures: Vec<ValidationFailure>,
}

impl AuditAnnotations {
    /// Adds a policy's annotation. Different values under one key, from several bindings or
    /// objects, are joined.
    pub fn add(&mut self, policy: &str, key: &str, value: &str) {
        let value = truncate(value);
        let values = self.values.entry(format!("{policy}/{key}")).or_default();
        if values.len() < ENTRIES_MAX && !values.iter().any(|own| own == value) {
            values.push(value.to_owned());
        }
    }

    /// Adds a failed validation.
    pub(crate) fn add_failure(&mut self, failure: ValidationFailure) {
        if self.failures.len() < ENTRIES_MAX {
            self.failures.push(failure);
        }
    }

    /// The annotations for the audit log.
    #[must_use]
    pub fn annotations(&self) -> BTreeMap<String, String> {
        let values = self.values.iter();
        let mut made: BTreeMap<String, String> = values
            .map(|(key, values)| (key.clone(), values.join(", ")))
            .collect();
        if !self.failures.is_empty() {
            let text = serde_json::to_string(&self.failures).unwrap_or_default();
            made.insert(FAILURES_KEY.to_owned(), text);
        }
        made
    }
}

fn truncate(value: &str) -> &str {
    &value[..value.floor_char_boundary(VALUE_BYTES_MAX)]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_and_failures_become_annotations() {
        let mut notes = AuditAnnotations::default();
        assert!(notes.annotations().is_empty());
        for value in ["a", "b", "a"] {
            notes.add("p.example.com", "k", value);
        }
        notes.add("p.example.com", "long", &"é".repeat(VALUE_BYTES_MAX));
        for n in 0..2 * ENTRIES_MAX {
            notes.add("p.example.com", "many", &n.to_string());
            notes.add_failure(ValidationFailure {
                message: "no".into(),
                policy: "p.example.com".into(),
                binding: "b".into(),
                expression_index: n,
                validation_actions: vec!["Warn".into(), "Audit".into()],
            });
        }
        let made = notes.annotations();
        assert_eq!(made["p.example.com/k"], "a, b");
        assert_eq!(made["p.example.com/long"].len(), VALUE_BYTES_MAX);
        assert!(made["p.example.com/many"].ends_with(", 99"));
        let failures = &made[FAILURES_KEY];
        let first = r#"[{"message":"no","policy":"p.example.com","binding":"b","expressionIndex":0,"validationActions":["Warn","Audit"]},"#;
        assert!(failures.starts_with(first), "{failures}");
        assert_eq!(failures.matches("expressionIndex").count(), ENTRIES_MAX);
    }
}
