//! JSON key order for responses that are not stored objects: Status, Table, Scale and discovery. Go
//! writes fields in declaration order. Parsers do not care, but people compare responses with
//! Kubernetes'.

use bytes::Bytes;
use serde_json::Value;

/// The key order of the response itself and of the objects in it.
const ROOT_KEYS: &str = "kind apiVersion metadata spec status message reason details code \
    groupVersion name versions preferredVersion resources columnDefinitions rows \
    major minor gitVersion gitCommit gitTreeState buildDate goVersion compiler platform";

/// The key order of nested maps, by their parent key. All other keys follow alphabetically.
const ORDER: [(&str, &str); 13] = [
    ("", ROOT_KEYS),
    ("items", ROOT_KEYS),
    ("object", ROOT_KEYS),
    ("groups", ROOT_KEYS),
    ("details", "name group kind uid causes retryAfterSeconds"),
    ("causes", "reason message field"),
    ("versions", "groupVersion version resources freshness"),
    ("preferredVersion", "groupVersion version"),
    (
        "resources",
        "name singularName namespaced group version kind resource responseKind scope \
         singularResource verbs shortNames categories subresources",
    ),
    ("subresources", "subresource responseKind verbs"),
    ("responseKind", "group version kind"),
    ("columnDefinitions", "name type format description priority"),
    (
        "metadata",
        "name generateName namespace uid resourceVersion generation creationTimestamp continue",
    ),
];

/// Encodes a response as one line of JSON with a trailing newline, like Go's encoder.
#[must_use]
pub fn to_json_line(response: &Value) -> Bytes {
    let mut out = Vec::with_capacity(256);
    append(&mut out, response);
    out.push(b'\n');
    out.into()
}

/// Appends a response as JSON.
pub fn append(out: &mut Vec<u8>, response: &Value) {
    write_ordered(out, "", response);
}

fn write_ordered(out: &mut Vec<u8>, parent_key: &str, value: &Value) {
    match value {
        Value::Object(map) => {
            let order = ORDER.iter().find(|(own, _)| *own == parent_key);
            let order = order.map_or("", |(_, keys)| keys);
            let words = || order.split_ascii_whitespace();
            let first = words().filter_map(|key| map.get_key_value(key));
            let rest = map.iter().filter(|(key, _)| words().all(|own| own != *key));
            out.push(b'{');
            for (n, (key, value)) in first.chain(rest).enumerate() {
                if n > 0 {
                    out.push(b',');
                }
                write_scalar(out, &Value::from(key.as_str()));
                out.push(b':');
                write_ordered(out, key, value);
            }
            out.push(b'}');
        }
        Value::Array(items) => {
            out.push(b'[');
            for (n, item) in items.iter().enumerate() {
                if n > 0 {
                    out.push(b',');
                }
                write_ordered(out, parent_key, item);
            }
            out.push(b']');
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {
            write_scalar(out, value)
        }
    }
}

fn write_scalar(out: &mut Vec<u8>, value: &Value) {
    serde_json::to_writer(out, value).expect("a JSON value always encodes");
}

/// Pretty-prints JSON without changing its key order. `json` must be valid and compact.
#[must_use]
pub fn indented(json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(2 * json.len());
    let mut depth = 0_usize;
    let mut is_text = false;
    let mut is_escaped = false;
    let new_line = |out: &mut Vec<u8>, depth: usize| {
        out.push(b'\n');
        out.resize(out.len() + 2 * depth, b' ');
    };
    for (n, &byte) in json.trim_ascii_end().iter().enumerate() {
        if is_text {
            is_text = is_escaped || byte != b'"';
            is_escaped = !is_escaped && byte == b'\\';
            out.push(byte);
            continue;
        }
        match byte {
            b'{' | b'[' => {
                depth += 1;
                out.push(byte);
                if !matches!(json.get(n + 1), Some(b'}' | b']')) {
                    new_line(&mut out, depth);
                }
            }
            b'}' | b']' => {
                depth = depth.saturating_sub(1);
                if !matches!(out.last(), Some(b'{' | b'[')) {
                    new_line(&mut out, depth);
                }
                out.push(byte);
            }
            b',' => {
                out.push(byte);
                new_line(&mut out, depth);
            }
            b':' => out.extend_from_slice(b": "),
            other => {
                is_text = other == b'"';
                out.push(other);
            }
        }
    }
    out.push(b'\n');
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn keys_are_ordered_as_in_go() {
        for (response, expected) in [
            (
                json!({"code": 404, "kind": "Status", "message": "m", "apiVersion": "v1", "metadata": {}, "reason": "r", "status": "Failure",
                       "details": {"causes": [{"field": "f", "message": "m", "reason": "r"}], "kind": "k", "group": "g", "name": "n",
                                   "retryAfterSeconds": 1, "uid": "u"}}),
                r#"{"kind":"Status","apiVersion":"v1","metadata":{},"status":"Failure","message":"m","reason":"r","details":{"name":"n","group":"g","kind":"k","uid":"u","causes":[{"reason":"r","message":"m","field":"f"}],"retryAfterSeconds":1},"code":404}"#,
            ),
            (
                json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": "v1",
                       "resources": [{"kind": "Pod", "name": "pods", "namespaced": true, "singularName": "pod", "verbs": ["get"]}]}),
                r#"{"kind":"APIResourceList","apiVersion":"v1","groupVersion":"v1","resources":[{"name":"pods","singularName":"pod","namespaced":true,"kind":"Pod","verbs":["get"]}]}"#,
            ),
            (
                json!({"status": {"replicas": 1}, "spec": {"replicas": 2}, "kind": "Scale", "x": [1, {"b": 1, "a": "\"\n"}]}),
                r#"{"kind":"Scale","spec":{"replicas":2},"status":{"replicas":1},"x":[1,{"a":"\"\n","b":1}]}"#,
            ),
        ] {
            assert_eq!(to_json_line(&response), format!("{expected}\n"));
            assert_eq!(
                serde_json::from_slice::<Value>(&to_json_line(&response)).unwrap(),
                response
            );
        }
    }

    #[test]
    fn indenting_changes_only_whitespace() {
        let value = json!({"a": [], "b": {}, "c": [1, {"d": "x\\\",:{}[]\\"}], "e": [[]], "f": {"g": null}});
        let expected = serde_json::to_string_pretty(&value).unwrap();
        let found = indented(value.to_string().as_bytes());
        assert_eq!(String::from_utf8(found).unwrap(), format!("{expected}\n"));
        assert_eq!(indented(b"{}\n"), b"{}\n");
    }
}
