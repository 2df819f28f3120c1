//! Encodes and decodes FieldsV1: a field set as nested JSON maps, `{"f:spec":{".":{},"f:x":{}}}`.

use serde_json::{Map, Value};

use super::element::{Element, ElementError};
use super::set::{FieldSet, FieldSetNode};
use crate::object::DEPTH_MAX;

/// Why a JSON value is not valid FieldsV1.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldsError {
    /// A value is not an object.
    #[error("{0:?} must be an object")]
    NotAnObject(String),
    /// A key is not a path element.
    #[error("{0}")]
    Element(ElementError),
    /// Nested too deeply.
    #[error("deeper than {DEPTH_MAX} levels")]
    Depth,
}

/// Decodes a set. Unknown kinds of elements are skipped, as in Kubernetes.
///
/// # Errors
/// The set is malformed.
pub fn decode(fields: &Value) -> Result<FieldSet, FieldsError> {
    decode_level(fields, "fieldsV1", 0).map(|(set, _)| set)
}

/// Decodes the set below a path, and whether the path itself is a member. It is one if the map
/// contains `.` or is empty.
fn decode_level(fields: &Value, name: &str, depth: usize) -> Result<(FieldSet, bool), FieldsError> {
    if depth > DEPTH_MAX {
        return Err(FieldsError::Depth);
    }
    let map = match fields {
        Value::Object(map) => map,
        Value::Null => return Ok((FieldSet::default(), true)),
        Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Array(_) => {
            return Err(FieldsError::NotAnObject(name.to_owned()));
        }
    };
    let mut nodes = Vec::with_capacity(map.len());
    let mut member = false;
    for (key, value) in map {
        if key == "." {
            member = true;
            continue;
        }
        match Element::parse(key) {
            Ok(element) => {
                let (below, is_member) = decode_level(value, key, depth + 1)?;
                nodes.push(FieldSetNode {
                    element,
                    member: is_member,
                    below,
                });
            }
            Err(ElementError::Unknown) => {}
            Err(error @ ElementError::Malformed(_)) => return Err(FieldsError::Element(error)),
        }
    }
    member |= nodes.is_empty();
    Ok((FieldSet::from_nodes(nodes), member))
}

/// Encodes a set.
#[must_use]
pub fn encode(set: &FieldSet) -> Value {
    Value::Object(set.nodes().iter().map(entry).collect())
}

fn entry(node: &FieldSetNode) -> (String, Value) {
    let mut below: Map<String, Value> = node.below.nodes().iter().map(entry).collect();
    if node.member && !below.is_empty() {
        below.insert(".".to_owned(), Value::Object(Map::new()));
    }
    (node.element.encode(), Value::Object(below))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn field_sets_round_trip() {
        for (fields, members) in [
            (json!({}), vec![]),
            (json!({"f:a": {}}), vec![".a"]),
            (json!({"f:a": {".": {}, "f:b": {}}}), vec![".a", ".a.b"]),
            (
                json!({"f:a": {"f:b": {}, "f:c": {"v:1": {}}}}),
                vec![".a.b", ".a.c[=1]"],
            ),
            (
                json!({"f:l": {".": {}, "k:{\"name\":\"x\"}": {".": {}, "f:name": {}}, "i:0": {}}}),
                vec![".l", ".l[0]", ".l[name=\"x\"]", ".l[name=\"x\"].name"],
            ),
        ] {
            let set = decode(&fields).unwrap();
            let mut found = set.to_strings();
            found.sort();
            assert_eq!(found, members);
            assert_eq!(encode(&set), fields);
        }
    }

    #[test]
    fn unknown_elements_are_skipped_and_malformed_ones_rejected() {
        let set = decode(&json!({"x:new": {"f:a": {}}, "f:b": null})).unwrap();
        assert_eq!(set.to_strings(), [".b"]);
        for broken in [
            json!(1),
            json!({"f:a": []}),
            json!({"a": {}}),
            json!({"k:1": {}}),
        ] {
            assert!(decode(&broken).is_err(), "{broken}");
        }
        let deep = (0..200).fold(json!({}), |below, _| json!({ "f:a": below }));
        assert_eq!(decode(&deep), Err(FieldsError::Depth));
    }
}
