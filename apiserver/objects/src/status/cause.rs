//! The details of an API error: the group and resource, and the errors of individual fields.

use std::collections::HashSet;

use serde_json::Value;
use stoa_manifests::schema::{FieldError, FieldErrorReason};
use stoa_manifests::validate::causes::FieldCauses;

/// The API group and plural of a resource, as error messages name it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupResource {
    /// API group; empty for the core group.
    pub group: String,
    /// Plural, e.g. `tasks`.
    pub resource: String,
}

impl GroupResource {
    /// Creates a reference to the resource with this group and plural.
    #[must_use]
    pub fn new(group: &str, resource: &str) -> Self {
        Self {
            group: group.to_owned(),
            resource: resource.to_owned(),
        }
    }
}

impl std::fmt::Display for GroupResource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write_dotted(f, &self.resource, &self.group)
    }
}

pub(super) fn write_dotted(
    f: &mut dyn std::fmt::Write,
    name: &str,
    group: &str,
) -> std::fmt::Result {
    if group.is_empty() {
        f.write_str(name)
    } else {
        write!(f, "{name}.{group}")
    }
}

/// An error in one field.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct StatusCause {
    /// The reason, such as `FieldValueInvalid`.
    pub reason: &'static str,
    /// The error message, without the field's name.
    pub message: String,
    /// JSON path, e.g. `spec.resources.cpus`.
    pub field: String,
}

impl From<FieldError> for StatusCause {
    fn from(error: FieldError) -> Self {
        Self {
            reason: error.reason.as_str(),
            message: error.message,
            field: error.path,
        }
    }
}

impl StatusCause {
    /// The field of a cause that is about the whole object. It is not empty, because kubectl prints
    /// `field: message` in any case.
    pub const ROOT_FIELD: &str = "<root>";

    /// Converts what a validator has collected.
    #[must_use]
    pub fn all(causes: FieldCauses) -> Vec<Self> {
        Vec::from(causes).into_iter().map(Self::from).collect()
    }

    /// Removes the causes that the stored object has too (ratcheting).
    pub fn retain_new(causes: &mut Vec<Self>, known: &[Self]) {
        let truncation = FieldError::truncation().message;
        let known: HashSet<_> = known.iter().filter(|it| it.message != truncation).collect();
        causes.retain(|cause| !known.contains(cause));
    }

    /// Creates a cause. The message starts with Kubernetes' phrase for the reason.
    #[must_use]
    pub fn new(
        field: impl Into<String>,
        reason: FieldErrorReason,
        message: impl Into<String>,
    ) -> Self {
        Self {
            reason: reason.as_str(),
            message: message.into(),
            field: field.into(),
        }
    }

    /// Creates the cause `field: Invalid value: detail`, which does not quote the value.
    #[must_use]
    pub fn invalid_because(field: impl Into<String>, detail: impl std::fmt::Display) -> Self {
        Self::new(
            field,
            FieldErrorReason::Invalid,
            format!("Invalid value: {detail}"),
        )
    }

    /// Creates the cause `field: Invalid value: "value": detail`.
    #[must_use]
    pub fn invalid(field: impl Into<String>, value: &Value, detail: &str) -> Self {
        Self::invalid_because(field, format!("{value}: {detail}"))
    }

    /// Creates the cause `field: Required value: detail`.
    #[must_use]
    pub fn required(field: impl Into<String>, detail: &str) -> Self {
        FieldError::required(field, detail).into()
    }

    /// Creates the cause `field: Forbidden: detail`.
    #[must_use]
    pub fn forbidden(field: impl Into<String>, detail: &str) -> Self {
        FieldError::forbidden(field, detail).into()
    }

    pub(crate) fn to_line(&self) -> String {
        if self.field.is_empty() {
            self.message.clone()
        } else {
            format!("{}: {}", self.field, self.message)
        }
    }
}
