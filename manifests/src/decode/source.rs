//! Finds a field in the text of its document.
//!
//! A table of locations is larger than the values, and a valid manifest rarely needs one. So it is
//! built on first use, by reading the text again.

use std::sync::{Arc, OnceLock};

use serde_saphyr::path_map::{PathKey, PathMap};
use serde_saphyr::{Location, Locations};

use super::yaml;

/// A key with more dots gets the line of its map, because each possible end of a key is looked up.
const KEY_DOTS_MAX: usize = 32;

/// The text from which an object was read. The default has none.
#[derive(Clone, Debug, Default)]
pub struct ManifestSource {
    document: Arc<DocumentText>,
    /// The object's index in each `List` that encloses it, outermost first.
    list_indexes: Vec<usize>,
}

#[derive(Debug, Default)]
struct DocumentText {
    text: String,
    /// The line of the file at which `text` starts.
    first_line: usize,
    locations: OnceLock<Option<PathMap>>,
}

impl PartialEq for ManifestSource {
    fn eq(&self, other: &Self) -> bool {
        self.document.text == other.document.text && self.list_indexes == other.list_indexes
    }
}

impl ManifestSource {
    pub(super) fn new(text: &str, first_line: usize, known: Option<PathMap>) -> Self {
        let document = DocumentText {
            text: text.to_owned(),
            first_line,
            locations: known.map_or_else(OnceLock::new, |known| Some(known).into()),
        };
        Self {
            document: Arc::new(document),
            list_indexes: Vec::new(),
        }
    }

    /// Returns the source of an item, if this is a list.
    pub(super) fn item(&self, index: usize) -> Self {
        let mut item = self.clone();
        item.list_indexes.push(index);
        item
    }

    /// Returns the line at which the object starts.
    pub(super) fn line(&self) -> Option<usize> {
        self.line_at(&self.root())
    }

    /// Returns the line of a field such as `spec.tasks[0].name`, or of its closest ancestor.
    pub(super) fn line_of(&self, mut path: &str) -> Option<usize> {
        let mut found = self.root();
        let mut line = None;
        while let Some((child, rest)) = self.first_step(&found, path) {
            line = self.line_at(&child);
            found = child;
            path = rest;
        }
        line
    }

    /// Returns the line of a field's key, or of an item.
    pub(super) fn line_at(&self, path: &PathKey) -> Option<usize> {
        let locations = self.locations()?;
        let key = locations.key_locations_exact(path);
        let location = definition(key.or_else(|| locations.locations_exact(path))?);
        Some(self.document.first_line + (location.line() as usize).saturating_sub(1))
    }

    /// Returns a scalar as it is written, with its quotes.
    pub(super) fn text_at(&self, path: &PathKey) -> Option<&str> {
        let span = definition(self.locations()?.locations_exact(path)?).span();
        let start = span.byte_offset()? as usize;
        self.document
            .text
            .get(start..start + span.byte_len()? as usize)
    }

    fn locations(&self) -> Option<&PathMap> {
        let document = &*self.document;
        let locate = || yaml::locate(&document.text);
        document.locations.get_or_init(locate).as_ref()
    }

    fn root(&self) -> PathKey {
        let item = |list: PathKey, index: &usize| list.join_key("items").join_index(*index);
        self.list_indexes.iter().fold(PathKey::new(), item)
    }

    /// Returns the child with which a path starts, and the rest of the path.
    fn first_step<'a>(&self, parent: &PathKey, path: &'a str) -> Option<(PathKey, &'a str)> {
        let locations = self.locations()?;
        if let Some(bracketed) = path.strip_prefix('[') {
            let (index, rest) = bracketed.split_once(']')?;
            let item = parent.clone().join_index(index.parse().ok()?);
            return locations.contains_exact(&item).then_some((item, rest));
        }

        // A key may contain dots, as that of a label does. The longest one that exists is meant.
        let path = path.strip_prefix('.').unwrap_or(path);
        let ends = path.match_indices(['.', '[']).map(|(end, _)| end);
        ends.take(KEY_DOTS_MAX)
            .chain([path.len()])
            .filter(|end| *end > 0)
            .map(|end| (parent.clone().join_key(&path[..end]), &path[end..]))
            .filter(|(field, _)| locations.contains_exact(field))
            .last()
    }
}

/// Returns the anchor rather than its alias, because that is where a wrong value must be fixed.
const fn definition(locations: Locations) -> Location {
    locations.defined_location
}
