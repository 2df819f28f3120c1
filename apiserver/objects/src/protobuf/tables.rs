//! The types of the built-in kinds. `generate.py` derives `kinds.txt` from Kubernetes' definitions,
//! in the format of `stoa_proto_codec::table`. Field names are those of JSON. The options are:
//!
//! | on | option | meaning |
//! |---|---|---|
//! | type | `kind=v1/Pod` | the apiVersion and kind of a whole object |
//! | type | `json=time` | JSON does not have the type's fields, but this form (`message.rs`) |
//! | field | `omitempty` | JSON omits the zero value, which protobuf always has |
//! | field | `inline` | JSON has the fields of this message in its place |
//! | both | `atomic` | `+mapType=atomic` or `+structType=atomic` |
//! | field | `set` | `+listType=set` |
//! | field | `keys=port+protocol:"TCP"` | `+listType=map`: the keys, with their defaults in JSON |
//! | field | `patch=merge`, `merge-key=name` | `patchStrategy` and `patchMergeKey` |

use std::collections::BTreeMap;
use std::sync::LazyLock;

use stoa_proto_codec::table::{
    self, ProtoField, ProtoFieldType, ProtoMessageLayout, ProtoSchemaTable,
};

/// Returns the parsed `kinds.txt`.
pub(crate) fn table() -> &'static ProtoSchemaTable {
    static TABLE: LazyLock<ProtoSchemaTable> = LazyLock::new(|| {
        table::parse(include_str!("kinds.txt")).expect("the table is constant, and a test reads it")
    });
    &TABLE
}

/// Returns the type of a kind. The kinds of `meta.k8s.io` exist in every group.
pub(crate) fn kind(api_version: &str, kind: &str) -> Option<&'static ProtoMessageLayout> {
    static KINDS: LazyLock<BTreeMap<(&str, &str), &ProtoMessageLayout>> = LazyLock::new(|| {
        let layouts = table().layouts().iter();
        layouts
            .filter_map(|layout| Some((layout.options.get("kind")?.rsplit_once('/')?, layout)))
            .collect()
    });
    let mut versions = [api_version, "meta.k8s.io/v1"].into_iter();
    versions.find_map(|version| KINDS.get(&(version, kind)).copied())
}

/// Returns the type of a field or of its entries, unless it is a scalar.
pub(crate) fn message_of(field: &ProtoField) -> Option<&'static ProtoMessageLayout> {
    let ProtoFieldType::Message(at) = field.type_ else {
        return None;
    };
    Some(table().layout(at))
}

/// Returns the field with this name in JSON, which may belong to an inlined type.
pub(crate) fn json_field(
    layout: &'static ProtoMessageLayout,
    name: &str,
) -> Option<&'static ProtoField> {
    layout.fields.iter().find_map(|field| {
        if field.options.has("inline") {
            json_field(message_of(field)?, name)
        } else {
            (field.name == name).then_some(field)
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::registry::builtin;

    fn find_missing(layout: &'static ProtoMessageLayout, schema: &Value, found: &mut Vec<String>) {
        let entry = schema.get("items").or(schema.get("additionalProperties"));
        let properties = entry.unwrap_or(schema)["properties"].as_object();
        for (name, below) in properties.into_iter().flatten() {
            match json_field(layout, name).map(message_of) {
                Some(Some(inner)) => find_missing(inner, below, found),
                None if name != "apiVersion" && name != "kind" => found.push(name.clone()),
                Some(None) | None => {}
            }
        }
    }

    /// k8s-openapi is generated independently. After upgrading it, run `generate.py` too.
    #[test]
    fn every_field_of_every_writable_kind_is_in_the_table() {
        for resource in builtin::descriptors() {
            if resource.serves("create") || resource.serves("update") {
                let name = &resource.kind;
                let layout = kind(&resource.api_version(), name);
                let layout = layout.unwrap_or_else(|| panic!("add {name} to generate.py"));
                let mut missing = Vec::new();
                find_missing(layout, resource.schema().unwrap(), &mut missing);
                assert_eq!(missing, [""; 0], "{name}");
            }
        }
    }
}
