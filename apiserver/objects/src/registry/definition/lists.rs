//! Validates the list and map types in a CRD's schema.

use serde_json::Value;
use stoa_cel::flag;

use crate::status::StatusCause;

const LIST_TYPE: &str = "x-kubernetes-list-type";

const MAP_TYPE: &str = "x-kubernetes-map-type";

const KEYS: &str = "x-kubernetes-list-map-keys";

fn string_keyword<'s>(schema: &'s Value, name: &str) -> Option<&'s str> {
    schema.get(name).and_then(Value::as_str)
}

/// Checks `x-kubernetes-list-type`, `-map-type` and `-list-map-keys` of a node.
pub(super) fn check(schema: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    check_extension(
        schema,
        field,
        MAP_TYPE,
        ("object", &["atomic", "granular"]),
        causes,
    );
    check_extension(
        schema,
        field,
        LIST_TYPE,
        ("array", &["atomic", "set", "map"]),
        causes,
    );
    let list = string_keyword(schema, LIST_TYPE);
    if list == Some("set") {
        check_atomic_items(schema, field, causes);
    }
    let keys = schema
        .get(KEYS)
        .and_then(Value::as_array)
        .filter(|keys| !keys.is_empty());
    if keys.is_some() && list != Some("map") {
        const TEXT: &str = "must be map if x-kubernetes-list-map-keys is non-empty";
        let field_path = format!("{field}.{LIST_TYPE}");
        causes.push(match list {
            None => StatusCause::required(field_path, TEXT),
            Some(list) => StatusCause::invalid(field_path, &list.into(), TEXT),
        });
    }
    if list == Some("map") {
        let keys = keys.map_or(&[][..], Vec::as_slice);
        check_map_list(schema, field, keys, causes);
    }
    if let Some(list @ ("set" | "map")) = list
        && schema
            .get("items")
            .is_some_and(|items| flag(items, "nullable"))
    {
        let text = format!("cannot be nullable when x-kubernetes-list-type is {list}");
        causes.push(StatusCause::forbidden(
            format!("{field}.items.nullable"),
            &text,
        ));
    }
}

/// Checks that an extension is on a node of the required type, and has one of the allowed values.
fn check_extension(
    schema: &Value,
    field: &str,
    extension: &str,
    (wanted, values): (&str, &[&str]),
    causes: &mut Vec<StatusCause>,
) {
    let Some(value) = string_keyword(schema, extension) else {
        return;
    };
    let text = format!("must be {wanted} if {extension} is specified");
    match string_keyword(schema, "type") {
        Some(kind) if kind == wanted => {}
        None | Some("") => causes.push(StatusCause::required(format!("{field}.type"), &text)),
        Some(kind) => causes.push(StatusCause::invalid(
            format!("{field}.type"),
            &kind.into(),
            &text,
        )),
    }
    if !values.contains(&value) {
        causes.push(super::unsupported_value(
            format!("{field}.{extension}"),
            value,
            values,
        ));
    }
}

fn check_atomic_items(schema: &Value, field: &str, causes: &mut Vec<StatusCause>) {
    const TEXT: &str = "must be atomic as item of a list with x-kubernetes-list-type=set";
    let Some(items) = schema.get("items") else {
        return;
    };
    let (extension, atomic) = match string_keyword(items, "type") {
        Some("array") => (
            LIST_TYPE,
            matches!(string_keyword(items, LIST_TYPE), None | Some("atomic")),
        ),
        Some("object") => (MAP_TYPE, string_keyword(items, MAP_TYPE) == Some("atomic")),
        Some(_) | None => return,
    };
    if !atomic {
        let value = items.get(LIST_TYPE).cloned().unwrap_or_default();
        causes.push(StatusCause::invalid(
            format!("{field}.items.{extension}"),
            &value,
            TEXT,
        ));
    }
}

fn check_map_list(schema: &Value, field: &str, keys: &[Value], causes: &mut Vec<StatusCause>) {
    let field_path = format!("{field}.{KEYS}");
    if keys.is_empty() {
        const TEXT: &str = "must not be empty if x-kubernetes-list-type is map";
        causes.push(StatusCause::required(&field_path, TEXT));
    }
    let Some(items) = schema.get("items") else {
        const TEXT: &str = "must have a schema if x-kubernetes-list-type is map";
        causes.push(StatusCause::required(format!("{field}.items"), TEXT));
        return;
    };
    if string_keyword(items, "type") != Some("object") {
        const TEXT: &str = "must be object if parent array's x-kubernetes-list-type is map";
        let kind = string_keyword(items, "type").unwrap_or_default().into();
        causes.push(StatusCause::invalid(
            format!("{field}.items.type"),
            &kind,
            TEXT,
        ));
        return;
    }
    let shown = Value::from(keys.to_vec());
    for (n, key) in keys.iter().enumerate() {
        let name = key.as_str().unwrap_or_default();
        match items.get("properties").and_then(|all| all.get(name)) {
            Some(own) => check_key_field(items, own, name, field, causes),
            None => {
                const TEXT: &str = "entries must all be names of item properties";
                causes.push(StatusCause::invalid(&field_path, &shown, TEXT));
            }
        }
        if keys[..n].contains(key) {
            causes.push(StatusCause::invalid(
                &field_path,
                &shown,
                "must not contain duplicate entries",
            ));
        }
    }
}

fn check_key_field(
    items: &Value,
    own: &Value,
    name: &str,
    field: &str,
    causes: &mut Vec<StatusCause>,
) {
    let field_path = format!("{field}.items.properties[{name}]");
    if matches!(string_keyword(own, "type"), Some("array" | "object")) {
        const TEXT: &str = "must be a scalar type if parent array's x-kubernetes-list-type is map";
        causes.push(StatusCause::invalid(
            format!("{field_path}.type"),
            &"object".into(),
            TEXT,
        ));
    }
    let required = items.get("required").and_then(Value::as_array);
    let required = required.is_some_and(|all| all.contains(&name.into()));
    if !required && own.get("default").is_none() {
        const TEXT: &str = "this property is in x-kubernetes-list-map-keys, so it must have a default or be a required property";
        causes.push(StatusCause::required(format!("{field_path}.default"), TEXT));
    }
    if flag(own, "nullable") {
        const TEXT: &str =
            "this property is in x-kubernetes-list-map-keys, so it cannot be nullable";
        causes.push(StatusCause::forbidden(
            format!("{field_path}.nullable"),
            TEXT,
        ));
    }
}
