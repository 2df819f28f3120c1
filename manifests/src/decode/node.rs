//! The YAML tree, with line numbers.

use std::collections::BTreeMap;

use serde_json::Value;

/// A string of this length takes about as much memory as a node.
const NODE_BYTES: usize = 64;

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
    pub(super) fn new(line: usize, kind: YamlNodeKind) -> Self {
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
        let size = 1 + text_bytes / NODE_BYTES + inner.iter().map(|node| node.size).sum::<usize>();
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
                    into.insert(path, item.line);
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
                    into.insert(path, *line);
                }
            }
        }
    }
}
