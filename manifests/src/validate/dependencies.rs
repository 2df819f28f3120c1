//! Validates the parents that a Task, TaskGroup or Job names.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{SemanticValidator, ValueAtPath};
use crate::dependency::{Dependency, PARENTS_MAX, RequiredEnd, WorkKind, annotation_entries};
use crate::schema::FieldError;

/// Returns the errors in the annotations with which a Job names its parents.
#[must_use]
pub fn job_dependency_errors(job: &Value) -> Vec<FieldError> {
    let entries = RequiredEnd::ALL.into_iter().flat_map(|required| {
        let key = required.annotation();
        let text = job["metadata"]["annotations"][key].as_str();
        let path = move || format!("metadata.annotations[{key}]");
        annotation_entries(text.unwrap_or_default()).map(move |entry| (path(), entry))
    });
    entry_errors(entries, WorkKind::Job)
}

/// Checks references, each given with its path.
fn entry_errors<'a>(
    entries: impl Iterator<Item = (String, &'a str)>,
    own: WorkKind,
) -> Vec<FieldError> {
    let mut seen = BTreeSet::new();
    let errors = entries.enumerate().filter_map(|(index, (path, text))| {
        let parsed = Dependency::parse(text, own, RequiredEnd::Any);
        let reason = match parsed.map(|dependency| dependency.label()) {
            Err(problem) => problem,
            Ok(_) if index == PARENTS_MAX => format!(
                "at most {PARENTS_MAX} parents are allowed; depend on a group or Job of them instead"
            ),
            Ok(parent) if seen.insert(parent.clone()) => return None,
            Ok(parent) => format!("{parent} is named twice"),
        };
        Some(FieldError::invalid(path, &Value::from(text), &reason))
    });
    errors.collect()
}

impl SemanticValidator {
    pub(super) fn after(&mut self, spec: &ValueAtPath<'_>, own: WorkKind) {
        let after = spec.field("after");
        if after.value.is_null() {
            return;
        }
        let lists = RequiredEnd::ALL.map(|required| after.field(required.field()));
        let entries = lists.iter().flat_map(ValueAtPath::items);
        let entries = entries.filter_map(|entry| Some((entry.path.clone(), entry.text()?)));
        self.errors.extend(entry_errors(entries, own));
    }
}
