//! `FieldCauses`: collects the invalid fields of an object, with Kubernetes' paths and wording.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use crate::names;
use crate::schema::{FieldError, FieldErrorReason};

use serde::Serialize;
use serde_json::json;

/// Checks a name. Returns the problem, if any.
pub type NameRule = fn(&str) -> Option<String>;

/// The invalid fields of an object.
#[derive(Debug, Default)]
pub struct FieldCauses {
    errors: Vec<FieldError>,
}

impl From<FieldCauses> for Vec<FieldError> {
    fn from(causes: FieldCauses) -> Self {
        causes.errors
    }
}

impl FieldCauses {
    fn push(&mut self, error: FieldError) {
        error.add_to(&mut self.errors);
    }

    /// Whether every field is valid so far.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.errors.is_empty()
    }

    /// Returns the number of errors so far.
    #[must_use]
    pub fn len(&self) -> usize {
        self.errors.len()
    }

    /// Reports a missing field.
    pub fn required(&mut self, path: impl Into<String>, detail: &str) {
        self.push(FieldError::required(path, detail));
    }

    /// Reports a field that may not be set.
    pub fn forbidden(&mut self, path: impl Into<String>, detail: &str) {
        self.push(FieldError::forbidden(path, detail));
    }

    /// Reports a value that breaks a rule.
    pub fn invalid(&mut self, path: impl Into<String>, value: impl Serialize, detail: &str) {
        self.push(FieldError::invalid(path, &json!(value), detail));
    }

    /// Reports a value that occurs twice.
    pub fn duplicate(&mut self, path: impl Into<String>, value: &str) {
        self.push(FieldError::new(
            path,
            FieldErrorReason::Duplicate,
            format!("Duplicate value: {value:?}"),
        ));
    }

    /// Reports an error whose message has none of the usual forms.
    pub fn other(&mut self, path: impl Into<String>, reason: FieldErrorReason, message: String) {
        self.push(FieldError::new(path, reason, message));
    }

    /// Reports a name that refers to nothing.
    pub fn not_found(&mut self, path: impl Into<String>, value: &str) {
        self.push(FieldError::new(
            path,
            FieldErrorReason::NotFound,
            format!("Not found: {value:?}"),
        ));
    }

    /// Runs checks whose paths are relative to `path`.
    pub fn below(&mut self, path: &str, check: impl FnOnce(&mut Self)) {
        let known = self.len();
        check(self);
        for cause in &mut self.errors[known..] {
            cause.path = format!("{path}.{}", cause.path);
        }
    }

    /// Checks that an update leaves a field as it is.
    pub fn immutable<T: PartialEq + Serialize>(
        &mut self,
        path: impl Into<String>,
        new: &T,
        old: &T,
    ) {
        if new != old {
            self.invalid(path, new, "field is immutable");
        }
    }

    /// Checks the length of a list.
    pub fn at_most(&mut self, path: impl Into<String>, count: usize, count_max: usize) {
        if count > count_max {
            let text = format!("Too many: {count}: must have at most {count_max} items");
            self.push(FieldError::new(path, FieldErrorReason::TooMany, text));
        }
    }

    /// Checks the length of a text.
    pub fn at_most_bytes(&mut self, path: impl Into<String>, bytes: usize, bytes_max: usize) {
        if bytes > bytes_max {
            let text = format!("Too long: may not be more than {bytes_max} bytes");
            self.push(FieldError::new(path, FieldErrorReason::TooLong, text));
        }
    }

    /// Rejects a field that Kubernetes has and Stoa does not act on, if it is set.
    pub fn unsupported(&mut self, path: impl Into<String>, is_set: bool, advice: &str) {
        if is_set {
            self.forbidden(path, &format!("not supported by Stoa; {advice}"));
        }
    }

    /// Checks that a value, if present, is one of `allowed`.
    pub fn one_of(&mut self, path: impl Into<String>, value: Option<&str>, allowed: &[&str]) {
        if let Some(value) = value.filter(|value| !allowed.contains(value)) {
            let allowed = allowed.join("\", \"");
            let text = format!("Unsupported value: {value:?}: supported values: \"{allowed}\"");
            self.push(FieldError::new(path, FieldErrorReason::NotSupported, text));
        }
    }

    /// Checks a name, if present.
    pub fn name(&mut self, path: impl Into<String>, value: Option<&str>, rule: NameRule) {
        if let Some(problem) = value.and_then(rule) {
            self.invalid(path, value, &problem);
        }
    }

    /// Checks a name that must not be empty.
    pub fn required_name(&mut self, path: impl Into<String>, value: &str, rule: NameRule) {
        match value {
            "" => self.required(path, ""),
            _ => self.name(path, Some(value), rule),
        }
    }

    /// Checks that a number, if present, is within a range.
    pub fn within(
        &mut self,
        path: impl Into<String>,
        value: Option<impl Into<i64>>,
        range: RangeInclusive<i64>,
    ) {
        let outside = value.map(Into::into).filter(|value| !range.contains(value));
        if let Some(value) = outside {
            let detail = match range.into_inner() {
                (min, i64::MAX) => format!("must be greater than or equal to {min}"),
                (min, max) => format!("must be between {min} and {max}, inclusive"),
            };
            self.invalid(path, value, &detail);
        }
    }

    /// Checks the keys and values of labels.
    pub fn labels(&mut self, path: &str, labels: Option<&BTreeMap<String, String>>) {
        for (key, value) in labels.into_iter().flatten() {
            self.name(path, Some(key), names::label_key);
            self.name(path, Some(value), names::label_value);
        }
    }
}

/// Iterates over an optional list, with the path of each item.
pub fn indexed<'a, T>(
    path: &str,
    list: Option<&'a Vec<T>>,
) -> impl Iterator<Item = (String, &'a T)> + use<'a, T> {
    let path = path.to_owned();
    let items = list.into_iter().flatten().enumerate();
    items.map(move |(n, item)| (format!("{path}[{n}]"), item))
}
