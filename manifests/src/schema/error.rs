//! `FieldError`: a validation error with its path, reason and Kubernetes-style message.

use super::{ERRORS_MAX, LazyFieldPath};

use std::fmt;

use serde_json::Value;

/// A validation error for one field.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct FieldError {
    /// Path from the root of the object, e.g. `spec.tasks[0].name`.
    pub path: String,
    /// The kind of error, for `details.causes[].reason`.
    pub reason: FieldErrorReason,
    /// What is wrong, e.g. `Required value`.
    pub message: String,
}

/// Kinds of field error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FieldErrorReason {
    /// The field is missing.
    Required,
    /// The value breaks a rule.
    Invalid,
    /// The value has the wrong type.
    TypeInvalid,
    /// The value is not one of the enum values.
    NotSupported,
    /// The value occurs twice.
    Duplicate,
    /// The string is too long.
    TooLong,
    /// There are too many entries.
    TooMany,
    /// The field may not be set here.
    Forbidden,
    /// The value refers to nothing.
    NotFound,
}

impl FieldErrorReason {
    /// Returns true if this error prevents evaluating CEL rules (`x-kubernetes-validations`). As in
    /// Kubernetes, they are skipped because their inputs may be invalid.
    #[must_use]
    pub const fn blocks_cel_rules(self) -> bool {
        match self {
            Self::Required
            | Self::TypeInvalid
            | Self::NotSupported
            | Self::TooLong
            | Self::TooMany => true,
            Self::Invalid | Self::Duplicate | Self::Forbidden | Self::NotFound => false,
        }
    }

    /// Returns the value for `details.causes[].reason`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Required => "FieldValueRequired",
            Self::Invalid => "FieldValueInvalid",
            Self::TypeInvalid => "FieldValueTypeInvalid",
            Self::NotSupported => "FieldValueNotSupported",
            Self::Duplicate => "FieldValueDuplicate",
            Self::TooLong => "FieldValueTooLong",
            Self::TooMany => "FieldValueTooMany",
            Self::Forbidden => "FieldValueForbidden",
            Self::NotFound => "FieldValueNotFound",
        }
    }
}

impl FieldError {
    pub(crate) fn new(
        path: impl Into<String>,
        reason: FieldErrorReason,
        message: impl Into<String>,
    ) -> Self {
        Self {
            path: path.into(),
            reason,
            message: message.into(),
        }
    }

    /// The last error of a list that is incomplete. An update is rejected for it even if the stored
    /// object has it too, because it may stand for a new error.
    #[must_use]
    pub fn truncation() -> Self {
        Self::new(
            "",
            FieldErrorReason::TooMany,
            "Too many: errors; the remaining fields were not checked",
        )
    }

    /// Appends the error, unless the list is full.
    pub(crate) fn add_to(self, errors: &mut Vec<Self>) {
        if errors.len() < ERRORS_MAX {
            errors.push(self);
        } else if errors.last() != Some(&Self::truncation()) {
            errors.push(Self::truncation());
        }
    }

    /// `Required value: DETAIL`. The detail is omitted if it is empty.
    #[must_use]
    pub fn required(path: impl Into<String>, reason: &str) -> Self {
        Self::new(
            path,
            FieldErrorReason::Required,
            with_detail("Required value", reason),
        )
    }

    /// `Invalid value: VALUE: DETAIL`.
    #[must_use]
    pub fn invalid(path: impl Into<String>, value: &Value, reason: &str) -> Self {
        Self::new(
            path,
            FieldErrorReason::Invalid,
            with_detail(&format!("Invalid value: {value}"), reason),
        )
    }

    /// `Duplicate value: VALUE`.
    #[must_use]
    pub fn duplicate(path: impl Into<String>, value: &Value) -> Self {
        Self::new(
            path,
            FieldErrorReason::Duplicate,
            format!("Duplicate value: {value}"),
        )
    }

    /// `Forbidden: DETAIL`.
    #[must_use]
    pub fn forbidden(path: impl Into<String>, reason: &str) -> Self {
        Self::new(
            path,
            FieldErrorReason::Forbidden,
            with_detail("Forbidden", reason),
        )
    }

    /// `Unsupported value: VALUE: supported values: ...`.
    #[must_use]
    pub fn unsupported(path: impl Into<String>, value: &Value, supported: &[Value]) -> Self {
        let supported: Vec<String> = supported.iter().map(quoted).collect();
        let values = supported.join(", ");
        let message = format!("Unsupported value: {value}: supported values: {values}");
        Self::new(path, FieldErrorReason::NotSupported, message)
    }

    /// A value of type `found` where `wanted` is expected.
    pub(super) fn type_invalid(path: LazyFieldPath<'_>, wanted: &str, found: &str) -> Self {
        let message = format!(
            "Invalid value: \"{found}\": {path} in body must be of type {wanted}: \"{found}\""
        );
        Self::new(path, FieldErrorReason::TypeInvalid, message)
    }

    /// A value that violates a schema keyword.
    pub(super) fn violates(path: LazyFieldPath<'_>, value: &Value, rule: &str) -> Self {
        Self::invalid(path, value, &format!("{path} in body {rule}"))
    }

    pub(super) fn too_long(path: LazyFieldPath<'_>, max: u64) -> Self {
        Self::new(
            path,
            FieldErrorReason::TooLong,
            format!("Too long: may not be more than {max} bytes"),
        )
    }

    pub(super) fn too_many(path: LazyFieldPath<'_>, count: usize, max: u64) -> Self {
        let message = format!("Too many: {count}: must have at most {max} items");
        Self::new(path, FieldErrorReason::TooMany, message)
    }
}

fn with_detail(prefix: &str, detail: &str) -> String {
    if detail.is_empty() {
        prefix.to_owned()
    } else {
        format!("{prefix}: {detail}")
    }
}

/// Kubernetes quotes enum values regardless of their type.
fn quoted(value: &Value) -> String {
    if value.is_string() {
        value.to_string()
    } else {
        format!("\"{value}\"")
    }
}

impl fmt::Display for FieldError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.path.is_empty() {
            return f.write_str(&self.message);
        }
        write!(f, "{}: {}", self.path, self.message)
    }
}

impl std::error::Error for FieldError {}
