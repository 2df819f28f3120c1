//! The parser's stack of open sequences and mappings.

use std::collections::BTreeMap;

use super::node::{YamlMapEntry, YamlNode};

/// An open sequence or mapping.
pub(super) struct OpenYamlCollection {
    pub(super) line: usize,
    pub(super) anchor: usize,
    pub(super) content: YamlCollectionContent,
}

impl OpenYamlCollection {
    /// Returns the key whose value is being parsed, if this is a mapping.
    pub(super) fn key(&self) -> Option<&str> {
        match &self.content {
            YamlCollectionContent::Map(Mapping {
                key: Some((YamlKey::Name(name), _)),
                ..
            }) => Some(name),
            YamlCollectionContent::Map(_) | YamlCollectionContent::Seq(_) => None,
        }
    }
}

pub(super) enum YamlCollectionContent {
    Seq(Vec<YamlNode>),
    Map(Mapping),
}

#[derive(Default)]
pub(super) struct Mapping {
    pub(super) entries: Vec<YamlMapEntry>,
    /// The key whose value comes next, and its line.
    pub(super) key: Option<(YamlKey, usize)>,
    /// The line of each key, for duplicate key errors.
    pub(super) seen: BTreeMap<String, usize>,
    /// Entries from `<<` merge keys. Explicit keys override them regardless of position.
    pub(super) merged: Vec<YamlMapEntry>,
}

pub(super) enum YamlKey {
    Name(String),
    Merge,
    /// An invalid key that was already reported. Its value is parsed and dropped.
    Invalid,
}

impl Mapping {
    /// Returns the final entries. Explicit keys override merged ones, and earlier merges override
    /// later ones.
    pub(super) fn finish(mut self) -> Vec<YamlMapEntry> {
        for entry in self.merged {
            if !self.seen.contains_key(&entry.key) {
                self.seen.insert(entry.key.clone(), entry.line);
                self.entries.push(entry);
            }
        }
        self.entries
    }
}
