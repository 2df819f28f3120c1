//! `SchemaKeywords`: the validation keywords of one node of a schema.

use serde_json::Value;

/// A keyword whose value has the wrong type counts as absent.
#[derive(Default)]
pub(super) struct SchemaKeywords<'a> {
    pub(super) type_: Option<&'a str>,
    pub(super) format: Option<&'a str>,
    pub(super) pattern: Option<&'a str>,
    pub(super) list_type: Option<&'a str>,
    pub(super) nullable: bool,
    pub(super) int_or_string: bool,
    pub(super) embedded_resource: bool,
    pub(super) exclusive_minimum: bool,
    pub(super) exclusive_maximum: bool,
    pub(super) minimum: Option<f64>,
    pub(super) maximum: Option<f64>,
    pub(super) multiple_of: Option<f64>,
    pub(super) min_length: Option<u64>,
    pub(super) max_length: Option<u64>,
    pub(super) min_items: Option<u64>,
    pub(super) max_items: Option<u64>,
    pub(super) min_properties: Option<u64>,
    pub(super) max_properties: Option<u64>,
    pub(super) enum_: Option<&'a Vec<Value>>,
    pub(super) required: Option<&'a Vec<Value>>,
    pub(super) list_map_keys: Option<&'a Vec<Value>>,
    pub(super) all_of: Option<&'a Vec<Value>>,
    pub(super) any_of: Option<&'a Vec<Value>>,
    pub(super) one_of: Option<&'a Vec<Value>>,
    pub(super) not: Option<&'a Value>,
    pub(super) items: Option<&'a Value>,
    pub(super) properties: Option<&'a Value>,
    pub(super) additional_properties: Option<&'a Value>,
}

impl<'a> SchemaKeywords<'a> {
    /// Reads a node in one pass. Most nodes have two or three keywords, so looking up each possible
    /// one would cost more than the checks.
    pub(super) fn read(schema: &'a Value) -> Self {
        let mut all = Self::default();
        for (name, value) in schema.as_object().into_iter().flatten() {
            match name.as_str() {
                "type" => all.type_ = value.as_str(),
                "format" => all.format = value.as_str(),
                "pattern" => all.pattern = value.as_str(),
                "x-kubernetes-list-type" => all.list_type = value.as_str(),
                "nullable" => all.nullable = *value == true,
                "x-kubernetes-int-or-string" => all.int_or_string = *value == true,
                "x-kubernetes-embedded-resource" => all.embedded_resource = *value == true,
                "exclusiveMinimum" => all.exclusive_minimum = *value == true,
                "exclusiveMaximum" => all.exclusive_maximum = *value == true,
                "minimum" => all.minimum = value.as_f64(),
                "maximum" => all.maximum = value.as_f64(),
                "multipleOf" => all.multiple_of = value.as_f64(),
                "minLength" => all.min_length = value.as_u64(),
                "maxLength" => all.max_length = value.as_u64(),
                "minItems" => all.min_items = value.as_u64(),
                "maxItems" => all.max_items = value.as_u64(),
                "minProperties" => all.min_properties = value.as_u64(),
                "maxProperties" => all.max_properties = value.as_u64(),
                "enum" => all.enum_ = value.as_array(),
                "required" => all.required = value.as_array(),
                "x-kubernetes-list-map-keys" => all.list_map_keys = value.as_array(),
                "allOf" => all.all_of = value.as_array(),
                "anyOf" => all.any_of = value.as_array(),
                "oneOf" => all.one_of = value.as_array(),
                "not" => all.not = Some(value),
                "items" => all.items = Some(value),
                "properties" => all.properties = Some(value),
                "additionalProperties" => all.additional_properties = Some(value),
                _ => {}
            }
        }
        all
    }
}
