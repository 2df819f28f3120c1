//! The structural schema of a type of k8s-openapi.

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::{Map, Value};

const DEFINITIONS: &str = "definitions";

/// Returns the schema with every reference inlined. schemars can do that too, but it copies each
/// level once for every level above it, which takes a noticeable part of a server's start.
pub(super) fn schema_of<T: JsonSchema>() -> Value {
    let settings = SchemaSettings::openapi3().with(|settings| {
        settings.definitions_path = format!("/{DEFINITIONS}").into();
        settings.meta_schema = None;
        settings.transforms.clear();
    });
    let root = settings.into_generator().into_root_schema_for::<T>();
    let mut root = root.to_value();
    let definitions = root.as_object_mut().and_then(|own| own.remove(DEFINITIONS));
    inline(&root, &definitions.unwrap_or_default())
}

/// The keywords beside a reference, such as the description of a field, replace those of its type.
fn inline(schema: &Value, definitions: &Value) -> Value {
    let fields = match schema {
        Value::Object(fields) => fields,
        Value::Array(items) => return items.iter().map(|item| inline(item, definitions)).collect(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            return schema.clone();
        }
    };
    let name = schema["$ref"]
        .as_str()
        .and_then(|path| path.rsplit('/').next());
    let mut inlined = match name.map(|name| inline(&definitions[name], definitions)) {
        Some(Value::Object(referenced)) => referenced,
        Some(_) | None => Map::new(),
    };
    for (keyword, value) in fields.iter().filter(|(keyword, _)| *keyword != "$ref") {
        inlined.insert(keyword.clone(), inline(value, definitions));
    }
    inlined.into()
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::admissionregistration::v1::ValidatingAdmissionPolicy;
    use k8s_openapi::api::batch::v1::CronJob;
    use k8s_openapi::api::certificates::v1::CertificateSigningRequest;
    use k8s_openapi::api::core::v1::{Node, Secret, Service};

    use super::*;

    fn assert_same<T: JsonSchema>() {
        let settings = SchemaSettings::openapi3().with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        });
        let expected = settings.into_generator().into_root_schema_for::<T>();
        assert!(
            schema_of::<T>() == expected.to_value(),
            "{}",
            T::schema_name()
        );
    }

    #[test]
    fn equals_the_schema_that_schemars_inlines() {
        assert_same::<CronJob>();
        assert_same::<CertificateSigningRequest>();
        assert_same::<Node>();
        assert_same::<Secret>();
        assert_same::<Service>();
        assert_same::<ValidatingAdmissionPolicy>();
    }
}
