//! Kubernetes structural schemas: validation, pruning and defaulting.
//!
//! The server and `stoa apply` use the same four functions: [`validate`], [`unknown_fields`],
//! [`prune`] and [`apply_defaults`]. A schema is the JSON of a `JSONSchemaProps`. Rules and
//! messages follow `k8s.io/apiextensions-apiserver`.

mod check;
mod defaults;
mod error;
mod format;
mod keywords;
mod known;
mod path;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::Value;

pub use check::{validate, validate_at};
pub use defaults::{apply_defaults, prune_null_values};
pub use error::{FieldError, FieldErrorReason};
pub use known::{prune, strip, unknown_fields};
pub use path::{LazyFieldPath, PATH_NAME_CHARS_MAX};

/// A search for invalid or unknown fields stops after this many.
pub const ERRORS_MAX: usize = 1_000;

/// Returns the schema of one version of a CRD as JSON, or `None` if the version does not exist or
/// has no schema.
#[must_use]
pub fn structural(definition: &CustomResourceDefinition, version: &str) -> Option<Value> {
    let version = definition
        .spec
        .versions
        .iter()
        .find(|v| v.name == version)?;
    let schema = version.schema.as_ref()?.open_api_v3_schema.as_ref()?;
    serde_json::to_value(schema).ok()
}

/// Returns the schema of a request body that is not an object of a kind, for [`unknown_fields`].
#[must_use]
pub fn of_body<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::openapi3().with(|own| own.inline_subschemas = true);
    settings.into_generator().into_root_schema_for::<T>().into()
}

/// Returns the schema of an object with arbitrary fields.
#[must_use]
pub(crate) fn any_object(_: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true })
}

/// Returns the schema of a list of objects with arbitrary fields.
#[must_use]
pub(crate) fn any_objects(generator: &mut SchemaGenerator) -> Schema {
    json_schema!({ "type": "array", "items": any_object(generator) })
}

/// Returns true if a string has one of the Kubernetes formats. Unknown formats accept everything.
#[must_use]
pub fn has_format(format: &str, text: &str) -> bool {
    format::string_has_format(format, text)
}

fn is_true(schema: &Value, keyword: &str) -> bool {
    schema.get(keyword) == Some(&Value::Bool(true))
}

/// Returns true for a null that means "unset", because the schema is not `nullable`.
fn is_unset_null(schema: &Value, value: &Value) -> bool {
    value.is_null() && !is_true(schema, "nullable")
}
