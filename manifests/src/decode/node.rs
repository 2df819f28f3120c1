//! The YAML tree, with line numbers.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::value_budget::{MAP_VALUES, VALUE_BYTES};

/// No valid `apiVersion` or `kind` is longer.
const TYPE_BYTES_MAX: usize = 317;

/// Fields below a longer path get its line, because each of them would store a copy of the path.
const RECORDED_PATH_BYTES_MAX: usize = 256;

/// A value and the line on which it starts.
#[derive(Clone, Debug)]
pub(super) struct YamlNode {
    pub(super) line: usize,
    pub(super) kind: YamlNodeKind,
    /// Number of nodes in the subtree, including this one. A long string counts as several.
    pub(super) size: usize,
    /// Height of the subtree, including this node.
    pub(super) depth: usize,
}

#[derive(Clone, Debug)]
pub(super) enum YamlNodeKind {
    Scalar(Value),
    Seq(Vec<YamlNode>),
    Map(Vec<YamlMapEntry>),
}

/// One field of a mapping.
#[derive(Clone, Debug)]
pub(super) struct YamlMapEntry {
    pub(super) key: String,
    pub(super) line: usize,
    pub(super) node: YamlNode,
}

impl YamlNode {
    pub(super) fn new(line: usize, mut kind: YamlNodeKind) -> Self {
        match &mut kind {
            YamlNodeKind::Seq(items) => items.shrink_to_fit(),
            YamlNodeKind::Map(entries) => entries.shrink_to_fit(),
            YamlNodeKind::Scalar(_) => {}
        }
        let inner: Vec<&Self> = match &kind {
            YamlNodeKind::Seq(items) => items.iter().collect(),
            YamlNodeKind::Map(entries) => entries.iter().map(|entry| &entry.node).collect(),
            YamlNodeKind::Scalar(_) => Vec::new(),
        };
        let text_bytes = match &kind {
            YamlNodeKind::Seq(_) => 0,
            YamlNodeKind::Map(entries) => entries.iter().map(|entry| entry.key.len()).sum(),
            YamlNodeKind::Scalar(value) => value.as_str().map_or(0, str::len),
        };
        let size = 1 + text_bytes / VALUE_BYTES + inner.iter().map(|node| node.size).sum::<usize>();
        let depth = 1 + inner.iter().map(|node| node.depth).max().unwrap_or(0);
        Self {
            line,
            kind,
            size,
            depth,
        }
    }

    pub(super) fn scalar(line: usize, value: Value) -> Self {
        Self::new(line, YamlNodeKind::Scalar(value))
    }

    /// Returns a field of a mapping.
    pub(super) fn field(&self, key: &str) -> Option<&Self> {
        match &self.kind {
            YamlNodeKind::Map(entries) => entries.iter().find(|e| e.key == key).map(|e| &e.node),
            YamlNodeKind::Seq(_) | YamlNodeKind::Scalar(_) => None,
        }
    }

    /// Returns a string field of a mapping, or an empty string.
    pub(super) fn text(&self, key: &str) -> &str {
        match self.field(key).map(|field| &field.kind) {
            Some(YamlNodeKind::Scalar(Value::String(text))) => text,
            Some(_) | None => "",
        }
    }

    /// Returns `apiVersion` and `kind`, if they are short enough to copy into each item of a list.
    pub(super) fn type_fields(&self) -> Value {
        let fields = ["apiVersion", "kind"]
            .into_iter()
            .map(|key| (key, self.text(key)));
        fields
            .filter(|(_, text)| text.len() <= TYPE_BYTES_MAX)
            .collect()
    }

    /// Returns what a copy of the subtree counts in a budget of values.
    pub(super) fn values(&self) -> usize {
        self.size + (MAP_VALUES - 1) * self.maps()
    }

    fn maps(&self) -> usize {
        match &self.kind {
            YamlNodeKind::Scalar(_) => 0,
            YamlNodeKind::Seq(items) => items.iter().map(Self::maps).sum(),
            YamlNodeKind::Map(entries) => entries.iter().fold(1, |sum, it| sum + it.node.maps()),
        }
    }

    pub(super) fn to_value(&self) -> Value {
        match &self.kind {
            YamlNodeKind::Scalar(value) => value.clone(),
            YamlNodeKind::Seq(items) => Value::Array(items.iter().map(Self::to_value).collect()),
            YamlNodeKind::Map(entries) => Value::Object(
                entries
                    .iter()
                    .map(|e| (e.key.clone(), e.node.to_value()))
                    .collect(),
            ),
        }
    }

    /// Records the line of every field and list item by its path.
    pub(super) fn record_lines(&self, path: &str, into: &mut BTreeMap<String, usize>) {
        if path.len() > RECORDED_PATH_BYTES_MAX {
            return;
        }
        match &self.kind {
            YamlNodeKind::Scalar(_) => {}
            YamlNodeKind::Seq(items) => {
                for (index, item) in items.iter().enumerate() {
                    let path = format!("{path}[{index}]");
                    item.record_lines(&path, into);
                    // A copy has no spare capacity.
                    into.insert(path.as_str().to_owned(), item.line);
                }
            }
            YamlNodeKind::Map(entries) => {
                for YamlMapEntry { key, line, node } in entries {
                    let path = if path.is_empty() {
                        key.clone()
                    } else {
                        format!("{path}.{key}")
                    };
                    node.record_lines(&path, into);
                    into.insert(path.as_str().to_owned(), *line);
                }
            }
        }
    }
}
