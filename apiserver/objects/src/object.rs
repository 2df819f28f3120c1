//! The stored form of an object: its JSON without `resourceVersion`. A header gives the offset at
//! which to insert the version, so that readers need not parse the JSON.
//!
//! ```text
//! byte 0      layout version, 1
//! bytes 1..4  u24: offset of the text after `"metadata":{`
//! bytes 4..8  u32: offset of metadata's closing brace
//! bytes 8..   {"kind":"Task","apiVersion":"stoa.dev/v1","metadata":{"name":...},"spec":...}
//! ```
//!
//! Offsets count from the first byte of the JSON. Metadata is never empty, since every object has a
//! name.

mod sorted;
mod text;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use stoa_manifests::codec;
use stoa_manifests::kinds::{API_VERSION, Task};
use stoa_store::KvItem;

use self::sorted::write_sorted;
pub use self::text::{FieldNames, ObjectText};

const LAYOUT_VERSION: u8 = 1;
const HEADER_BYTES: usize = 8;

/// Most objects are smaller, so their buffer never grows.
const TYPICAL_BYTES: usize = 2_048;

/// The most that inserting the resourceVersion adds to an object.
pub const VERSION_BYTES_MAX: usize = 48;

/// Maximum nesting depth. serde_json could not read a deeper object back from the store.
pub const DEPTH_MAX: usize = 127;

/// Returns the nesting depth of a value.
#[must_use]
pub fn depth(value: &Value) -> usize {
    let below = match value {
        Value::Array(items) => items.iter().map(depth).max(),
        Value::Object(map) => map.values().map(depth).max(),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => return 0,
    };
    below.unwrap_or(0) + 1
}

/// An object in a response.
#[derive(Clone, Debug, PartialEq)]
pub enum ResponseObject {
    /// A stored object.
    Stored(KvItem),
    /// An object built for this response, such as a dry-run result or a Scale.
    Value(Value),
}

impl ResponseObject {
    /// The parsed object, with its resourceVersion.
    #[must_use]
    pub fn to_value(&self) -> Value {
        match self {
            Self::Stored(item) => decode(item),
            Self::Value(value) => value.clone(),
        }
    }
}

/// Encodes an object for the store. `metadata.resourceVersion` is left out.
#[must_use]
pub fn encode(object: &Value) -> Bytes {
    let mut out = Vec::with_capacity(TYPICAL_BYTES);
    out.resize(HEADER_BYTES, LAYOUT_VERSION);
    let field = |name: &str| object.get(name).and_then(Value::as_str).unwrap_or_default();
    write_prefix(&mut out, field("kind"), field("apiVersion"));
    let start = out.len();
    write_metadata(&mut out, object);
    let end = out.len();
    out.push(b'}');
    write_rest(&mut out, object);
    finish(out, start, end)
}

/// Like [`encode`], for a typed Task that has no resourceVersion.
#[must_use]
pub fn encode_task(task: &Task) -> Bytes {
    let mut out = Vec::with_capacity(TYPICAL_BYTES);
    out.resize(HEADER_BYTES, LAYOUT_VERSION);
    write_prefix(&mut out, "Task", API_VERSION);
    let start = out.len();
    out.pop();
    write_sorted(&mut out, &task.metadata);
    let end = out.len() - 1;
    out.extend_from_slice(b",\"spec\":");
    write_sorted(&mut out, &task.spec);
    if let Some(status) = &task.status {
        out.extend_from_slice(b",\"status\":");
        write_sorted(&mut out, status);
    }
    finish(out, start, end)
}

/// Closes the object and fills in the header. `start` and `end` delimit the metadata's fields in `out`.
fn finish(mut out: Vec<u8>, start: usize, end: usize) -> Bytes {
    let start = start - HEADER_BYTES;
    let end = end - HEADER_BYTES;
    out.push(b'}');
    out[1..4].copy_from_slice(&(start as u32).to_be_bytes()[1..]);
    out[4..8].copy_from_slice(&(end as u32).to_be_bytes());
    out.into()
}

fn write_prefix(out: &mut Vec<u8>, kind: &str, api_version: &str) {
    out.extend_from_slice(b"{\"kind\":");
    write_json(out, &kind);
    out.extend_from_slice(b",\"apiVersion\":");
    write_json(out, &api_version);
    out.extend_from_slice(b",\"metadata\":{");
}

fn write_metadata(out: &mut Vec<u8>, object: &Value) {
    let empty = Map::new();
    let metadata = object
        .get("metadata")
        .and_then(Value::as_object)
        .unwrap_or(&empty);
    let kept = metadata.iter().filter(|(key, _)| *key != "resourceVersion");
    for (n, (key, value)) in kept.enumerate() {
        if n > 0 {
            out.push(b',');
        }
        write_json(out, key);
        out.push(b':');
        write_json(out, value);
    }
}

fn write_rest(out: &mut Vec<u8>, object: &Value) {
    for (key, value) in object.as_object().into_iter().flatten() {
        if !matches!(key.as_str(), "kind" | "apiVersion" | "metadata") {
            out.push(b',');
            write_json(out, key);
            out.push(b':');
            write_json(out, value);
        }
    }
}

fn write_json<T: Serialize + ?Sized>(out: &mut Vec<u8>, value: &T) {
    serde_json::to_writer(out, value).expect("a string or a JSON value always encodes");
}

/// The stored JSON, and the two offsets from its header.
fn parts(value: &[u8]) -> Option<(&[u8], usize, usize)> {
    let (header, json) = value.split_at_checked(HEADER_BYTES)?;
    let start = u32::from_be_bytes([0, header[1], header[2], header[3]]) as usize;
    let end = u32::from_be_bytes([header[4], header[5], header[6], header[7]]) as usize;
    (header[0] == LAYOUT_VERSION && start <= end && end < json.len()).then_some((json, start, end))
}

/// True if the object was stored with this kind, group and version.
#[must_use]
pub fn has_type(item: &KvItem, kind: &str, group: &str, version: &str) -> bool {
    let (group, slash) = if group.is_empty() {
        ("", "")
    } else {
        (group, "/")
    };
    let words = [
        "{\"kind\":\"",
        kind,
        "\",\"apiVersion\":\"",
        group,
        slash,
        version,
        "\"",
    ];
    let mut rest = stored_json(item);
    words.iter().all(|word| {
        let after = rest.strip_prefix(word.as_bytes());
        rest = after.unwrap_or_default();
        after.is_some()
    })
}

/// Appends the object's JSON, resourceVersion included.
pub fn append_to(out: &mut Vec<u8>, item: &KvItem) {
    if let Some((json, start, _)) = parts(&item.value) {
        out.reserve(json.len() + VERSION_BYTES_MAX);
        out.extend_from_slice(&json[..start]);
        append_version(out, item.mod_revision, &json[start..]);
        out.extend_from_slice(&json[start..]);
    } else {
        // This server did not write it. An empty object keeps the list well-formed.
        out.extend_from_slice(b"{}");
    }
}

/// Appends an object that is not stored. Its kind comes first, as Go writes it.
pub fn append_value(out: &mut Vec<u8>, object: &Value) {
    let Some(map) = object.as_object() else {
        return write_json(out, object);
    };
    out.push(b'{');
    let first = ["kind", "apiVersion", "metadata"];
    let head = first.iter().filter_map(|key| map.get_key_value(*key));
    let rest = map.iter().filter(|(key, _)| !first.contains(&key.as_str()));
    for (n, (key, value)) in head.chain(rest).enumerate() {
        if n > 0 {
            out.push(b',');
        }
        write_json(out, key);
        out.push(b':');
        write_json(out, value);
    }
    out.push(b'}');
}

/// Appends the object with another kind or version, as the conversion strategy `None` does.
pub fn append_as(out: &mut Vec<u8>, item: &KvItem, kind: &str, api_version: &str) {
    let Some((json, start, _)) = parts(&item.value) else {
        return out.extend_from_slice(b"{}");
    };
    write_prefix(out, kind, api_version);
    append_version(out, item.mod_revision, &json[start..]);
    out.extend_from_slice(&json[start..]);
}

/// Appends the object's PartialObjectMetadata.
pub fn append_partial(out: &mut Vec<u8>, item: &KvItem) {
    let Some((json, start, end)) = parts(&item.value) else {
        return out.extend_from_slice(b"{}");
    };
    write_prefix(out, "PartialObjectMetadata", "meta.k8s.io/v1");
    append_version(out, item.mod_revision, &json[start..]);
    out.extend_from_slice(&json[start..end]);
    out.extend_from_slice(b"}}");
}

/// Appends `resourceVersion` as the first field of the metadata. `rest` is the text that follows
/// it.
fn append_version(out: &mut Vec<u8>, revision: u64, rest: &[u8]) {
    out.extend_from_slice(b"\"resourceVersion\":\"");
    out.extend_from_slice(revision.to_string().as_bytes());
    out.push(b'"');
    if rest.first() != Some(&b'}') {
        out.push(b',');
    }
}

/// The object's JSON, resourceVersion included.
#[must_use]
pub fn to_json(item: &KvItem) -> Bytes {
    let mut out = Vec::new();
    append_to(&mut out, item);
    out.into()
}

/// The stored JSON without the resourceVersion, for cheap searches before parsing.
#[must_use]
pub fn stored_json(item: &KvItem) -> &[u8] {
    parts(&item.value).map_or(&[], |(json, ..)| json)
}

/// Returns the JSON of an object without its type and metadata, which are often the larger part.
#[must_use]
pub fn json_without_metadata(item: &KvItem) -> Vec<u8> {
    let rest = parts(&item.value).and_then(|(json, _, end)| json[end..].strip_prefix(b"},"));
    [b"{", rest.unwrap_or(b"}")].concat()
}

/// Returns the uid of a stored object. It sorts last among the fields of the metadata.
#[must_use]
pub fn uid(item: &KvItem) -> Option<&str> {
    let (json, start, end) = parts(&item.value)?;
    let mut words = json[start..end].rsplit(|byte| *byte == b'"');
    let after = words.next()?;
    let uid = words.next()?;
    let colon = words.next()?;
    let name = words.next()?;
    if name != b"uid" || colon != b":" || !after.is_empty() {
        return None;
    }
    std::str::from_utf8(uid).ok()
}

/// Parses a stored object and inserts its resourceVersion. Revision 0 stands for an object that is
/// not stored yet, and has none.
#[must_use]
pub fn decode(item: &KvItem) -> Value {
    let mut object = decode_without_version(&item.value);
    if item.mod_revision > 0
        && let Some(metadata) = object.get_mut("metadata").and_then(Value::as_object_mut)
    {
        metadata.insert(
            "resourceVersion".into(),
            item.mod_revision.to_string().into(),
        );
    }
    object
}

/// Returns a stored object with nothing but its labels.
#[must_use]
pub fn decode_labels(item: &KvItem) -> Value {
    #[derive(serde::Deserialize)]
    struct StoredLabels {
        labels: Value,
    }
    let metadata =
        parts(&item.value).and_then(|(json, start, end)| json.get(start.checked_sub(1)?..=end));
    let found = metadata.and_then(|json| codec::from_slice::<StoredLabels>(json).ok());
    let labels = found.map(|found| found.labels).unwrap_or_default();
    Value::from_iter([("metadata", Value::from_iter([("labels", labels)]))])
}

/// Parses a stored value without a resourceVersion; `null` if this server did not write it.
#[must_use]
pub(crate) fn decode_without_version(value: &[u8]) -> Value {
    parts(value)
        .and_then(|(json, ..)| codec::from_slice(json).ok())
        .unwrap_or_default()
}

/// Deserialises only the fields that `T` has, which is much faster than a full parse when reading
/// thousands of objects. Returns `None` if the value does not match `T`, or this server did not
/// write it.
#[must_use]
pub fn decode_as<T: DeserializeOwned>(value: &[u8]) -> Option<T> {
    let (json, ..) = parts(value)?;
    codec::from_slice(json).ok()
}

/// The Go type of a JSON value, as Kubernetes' error texts name it.
#[must_use]
pub(crate) fn go_type(value: &Value) -> &'static str {
    match value {
        Value::Null => "<nil>",
        Value::Bool(_) => "bool",
        Value::Number(number) if number.is_f64() => "float64",
        Value::Number(_) => "int64",
        Value::String(_) => "string",
        Value::Array(_) => "[]interface {}",
        Value::Object(_) => "map[string]interface {}",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn item(object: &Value, revision: u64) -> KvItem {
        let value = encode(object);
        let key = Bytes::from_static(b"/core/configmaps/a/x");
        KvItem {
            key,
            value,
            create_revision: 1,
            mod_revision: revision,
            version: 1,
        }
    }

    #[test]
    fn inserting_the_version_equals_decoding() {
        for object in [
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "x"}}),
            json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"resourceVersion": "stale"}}),
            json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"\"metadata\":{": "}"},
                   "metadata": {"name": "x", "resourceVersion": "stale", "labels": {"é": "\u{1}"}}}),
        ] {
            let item = item(&object, 42);
            let spliced: Value = serde_json::from_slice(&to_json(&item)).unwrap();
            assert_eq!(spliced, decode(&item));
            assert_eq!(spliced["metadata"]["resourceVersion"], "42");
            assert_eq!(spliced["data"], object["data"]);
            let mut partial = Vec::new();
            append_partial(&mut partial, &item);
            let partial: Value = serde_json::from_slice(&partial).unwrap();
            assert_eq!(partial["kind"], "PartialObjectMetadata");
            assert_eq!(partial["metadata"], spliced["metadata"]);
            assert!(has_type(&item, "ConfigMap", "", "v1"));
            assert!(
                !has_type(&item, "ConfigMap", "", "v") && !has_type(&item, "ConfigMap", "v1", "")
            );
            let mut other = Vec::new();
            append_as(&mut other, &item, "ConfigMap", "v2");
            let other: Value = serde_json::from_slice(&other).unwrap();
            assert_eq!(
                (&other["apiVersion"], &other["data"]),
                (&json!("v2"), &spliced["data"])
            );
        }
    }

    #[test]
    fn values_in_an_unknown_layout_are_harmless() {
        for value in [&b""[..], b"{}", b"\x01\x00\x00\xff\x00\x00\x00\xff{}"] {
            let key = Bytes::from_static(b"k");
            let value = Bytes::copy_from_slice(value);
            let item = KvItem {
                key,
                value,
                create_revision: 1,
                mod_revision: 1,
                version: 1,
            };
            assert_eq!(decode(&item), Value::Null);
            assert_eq!(to_json(&item), "{}");
        }
    }
}
