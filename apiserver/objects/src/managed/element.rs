//! Path elements: a field, or a list entry identified by its key, its value or its index.

use std::fmt;

use serde_json::{Map, Value};
use stoa_manifests::codec;

use super::literal::OrderedJson;

/// One element of a field path. Elements sort as in structured-merge-diff, because sets are
/// serialised in that order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Element {
    /// `f:name`: a field of a map.
    Field(Box<str>),
    /// `k:{"name":"x"}`: the list entry with these key field values, sorted by name.
    Key(Vec<(Box<str>, OrderedJson)>),
    /// `v:"x"`: the entry of a set.
    Value(OrderedJson),
    /// `i:0`: an index in a list. This server never writes these; other servers may have.
    Index(i64),
}

/// Why a path element cannot be parsed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ElementError {
    /// An unknown kind of element. Kubernetes skips these.
    #[error("unknown path element type")]
    Unknown,
    /// A malformed element.
    #[error("{0:?} is not a valid path element")]
    Malformed(String),
}

impl Element {
    /// Creates a field element.
    #[must_use]
    pub fn field(name: &str) -> Self {
        Self::Field(name.into())
    }

    /// Parses an element of FieldsV1.
    ///
    /// # Errors
    /// The text is malformed, or its kind is unknown.
    pub fn parse(text: &str) -> Result<Self, ElementError> {
        let broken = || ElementError::Malformed(text.to_owned());
        let (kind, rest) = text.split_at_checked(2).ok_or_else(broken)?;
        match kind {
            "f:" => Ok(Self::field(rest)),
            "v:" => value(rest)
                .map(|value| Self::Value(OrderedJson(value)))
                .ok_or_else(broken),
            "k:" => key(rest).ok_or_else(broken),
            "i:" => rest.parse().ok().map(Self::Index).ok_or_else(broken),
            _ if kind.ends_with(':') => Err(ElementError::Unknown),
            _ => Err(broken()),
        }
    }

    /// Encodes the element for FieldsV1.
    #[must_use]
    pub fn encode(&self) -> String {
        match self {
            Self::Field(name) => format!("f:{name}"),
            Self::Key(fields) => {
                let pair = |(name, value): &(Box<str>, OrderedJson)| {
                    format!("{}:{}", Value::from(&**name), value.0)
                };
                let pairs: Vec<String> = fields.iter().map(pair).collect();
                format!("k:{{{}}}", pairs.join(","))
            }
            Self::Value(value) => format!("v:{}", value.0),
            Self::Index(index) => format!("i:{index}"),
        }
    }
}

/// Parses a literal. serde_json bounds its depth.
fn value(text: &str) -> Option<Value> {
    codec::from_str(text).ok()
}

fn key(text: &str) -> Option<Element> {
    let fields: Map<String, Value> = codec::from_str(text).ok()?;
    let mut fields: Vec<_> = fields
        .into_iter()
        .map(|(name, value)| (name.into_boxed_str(), OrderedJson(value)))
        .collect();
    fields.sort();
    Some(Element::Key(fields))
}

/// Formats the element as conflict messages do: `.spec`, `[name="x"]`, `[="x"]`, `[0]`.
impl fmt::Display for Element {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Field(name) => write!(f, ".{name}"),
            Self::Key(fields) => {
                let pairs: Vec<String> = fields
                    .iter()
                    .map(|(name, value)| format!("{name}={value}"))
                    .collect();
                write!(f, "[{}]", pairs.join(","))
            }
            Self::Value(value) => write!(f, "[={value}]"),
            Self::Index(index) => write!(f, "[{index}]"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn elements_round_trip() {
        for (text, shown) in [
            ("f:spec", ".spec"),
            ("f:", "."),
            ("f:a.b/c:d", ".a.b/c:d"),
            (
                r#"k:{"containerPort":80,"protocol":"TCP"}"#,
                r#"[containerPort=80,protocol="TCP"]"#,
            ),
            (r#"v:"a\"b""#, r#"[="a\"b"]"#),
            ("v:1", "[=1]"),
            ("i:3", "[3]"),
        ] {
            let element = Element::parse(text).unwrap();
            assert_eq!(
                (element.encode().as_str(), element.to_string().as_str()),
                (text, shown)
            );
        }
        let sorted = Element::parse(r#"k:{"b":1,"a":2}"#).unwrap();
        assert_eq!(sorted.encode(), r#"k:{"a":2,"b":1}"#);
    }

    #[test]
    fn malformed_elements_are_rejected() {
        for text in [
            "",
            "f",
            "é",
            "fx",
            "k:[]",
            "k:{",
            "k:{} x",
            "v:",
            "v:1 2",
            "i:x",
            "i:99999999999999999999",
        ] {
            assert!(
                matches!(Element::parse(text), Err(ElementError::Malformed(_))),
                "{text}"
            );
        }
        assert_eq!(Element::parse("x:1"), Err(ElementError::Unknown));
        let deep = format!("v:{}", "[".repeat(100_000));
        assert!(Element::parse(&deep).is_err());
    }
}
