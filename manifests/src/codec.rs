//! The two ways to decode JSON into a type: from text and from a tree.
//!
//! serde compiles a type's decoder again for each kind of input and, with optimisation, in each
//! crate that uses it. The decoder of a Pod is megabytes of code. These functions keep the inputs
//! at two, and rustc reuses an `#[inline(never)]` instance that a dependency already has.
//! `codec/instances.rs` has those of the types that several crates decode.

pub mod instances;
mod text;
mod tree;

use std::cell::OnceCell;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Error, Result, Value};

pub use text::{JsonFields, JsonItems, first_value, is_one_value, join_fields};
use tree::TreeReader;

/// Decodes JSON text.
#[inline(never)]
pub fn from_str<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T> {
    serde_json::from_str(text)
}

/// Decodes JSON text, after checking that all of it is UTF-8.
pub fn from_slice<'a, T: Deserialize<'a>>(text: &'a [u8]) -> Result<T> {
    from_str(str::from_utf8(text).map_err(Error::custom)?)
}

/// Decodes a JSON tree.
pub fn from_value<'a, T: Deserialize<'a>>(tree: &'a Value) -> Result<T> {
    read_tree(tree, &OnceCell::new())
}

/// Like [`from_value`], but an error starts with the path of the field, as in `spec.ports[0]: `.
pub fn from_value_with_path<'a, T: Deserialize<'a>>(tree: &'a Value) -> Result<T> {
    let failed = OnceCell::new();
    read_tree(tree, &failed).map_err(|error| with_path(error, tree, failed.get().copied()))
}

/// For `deserialize_with`: a field of the wrong type counts as absent. Works only on a tree, because
/// a decoder of text cannot continue after an error.
pub fn or_default<'a, D: Deserializer<'a>, T: Deserialize<'a> + Default>(
    field: D,
) -> std::result::Result<T, D::Error> {
    Ok(T::deserialize(field).unwrap_or_default())
}

#[inline(never)]
fn read_tree<'a, T: Deserialize<'a>>(value: &'a Value, failed: &OnceCell<&'a Value>) -> Result<T> {
    T::deserialize(TreeReader { value, failed })
}

fn with_path(error: Error, tree: &Value, failed: Option<&Value>) -> Error {
    match failed.and_then(|failed| tree::path_to(tree, failed)) {
        Some(path) => Error::custom(format_args!("{}: {error}", path.trim_start_matches('.'))),
        None => error,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;

    use super::*;

    #[test]
    fn an_error_names_the_innermost_field() {
        let wrong = [
            (json!({"name": 1}), ".name: invalid type: integer `1`"),
            (json!({"args": "x"}), ".args: invalid type: string \"x\""),
            (json!({"args": ["x", {}]}), ".args[1]: invalid type: map"),
            (
                json!({"resources": {"limits": {"cpu": []}}}),
                ".resources.limits.cpu: ",
            ),
            (json!([]), ": invalid type: sequence"),
        ];
        for (container, expected) in wrong {
            let pod = json!({"spec": {"containers": [{"name": "a"}, container]}});
            let error = from_value_with_path::<Pod>(&pod).unwrap_err().to_string();
            assert!(
                error.starts_with(&format!("spec.containers[1]{expected}")),
                "{error}"
            );
        }
        let error = from_value_with_path::<Pod>(&json!(true)).unwrap_err();
        assert_eq!(
            error.to_string(),
            "invalid type: boolean `true`, expected Pod"
        );
    }

    #[test]
    fn a_tree_decodes_like_its_text() {
        #[derive(Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
        enum Choice {
            Unit,
            Fields { a: u8 },
        }
        #[derive(Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
        struct Id(u64);
        #[derive(Debug, Default, Deserialize, PartialEq)]
        #[serde(default)]
        struct Sample<'a> {
            text: Option<&'a str>,
            by_id: BTreeMap<Id, Choice>,
            by_choice: BTreeMap<Choice, (i8, f64)>,
            any: Vec<Value>,
        }
        for (tree, is_valid) in [
            (json!({"text": null, "unknown": [1]}), true),
            (json!({"text": "a", "any": [null, {"b": [2]}]}), true),
            (
                json!({"by_id": {"7": "Unit", "8": {"Fields": {"a": 1}}}}),
                true,
            ),
            (json!({"by_choice": {"Unit": [-1, 2]}}), true),
            (json!({"by_choice": {"Unit": [1, 2, 3]}}), false),
            (json!({"by_id": {"x": "Unit"}}), false),
            (json!({"by_id": {"-1": "Unit"}}), false),
            (json!({"any": null}), false),
        ] {
            let text = tree.to_string();
            let decoded = from_value::<Sample>(&tree).ok();
            assert_eq!(decoded.is_some(), is_valid, "{tree}");
            assert_eq!(decoded, from_str(&text).ok(), "{tree}");
        }
    }
}
