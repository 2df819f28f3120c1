//! The subresource `items`: the items of a few indexes. It holds no more of their Upload than those.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use serde::Serialize;
use stoa_manifests::workload::IndexSet;

use super::ArrayView;
use crate::command::history::DETAILED_INDEXES_MAX;
use crate::command::upload;
use crate::exit::{CliError, CliResult};

#[derive(Debug, Serialize)]
pub(in crate::command) struct IndexItems {
    items: BTreeMap<i32, String>,
}

impl ArrayView<'_> {
    pub(in crate::command) async fn items(&self, indexes: &IndexSet) -> CliResult<IndexItems> {
        let indexes = self.among(Some(indexes));
        if indexes.count() > DETAILED_INDEXES_MAX {
            let text = format!("indexes: expected at most {DETAILED_INDEXES_MAX}");
            return Err(CliError::usage(text));
        }
        let mut scan = ItemScan::new(&indexes);
        if let Some(name) = upload::items_of(&self.job) {
            upload::read_chunks(self.cluster, &name, |chunk| scan.read(chunk)).await?;
        }

        let found = scan.found.into_iter();
        let items = found.map(|(index, item)| (index, String::from_utf8_lossy(&item).into_owned()));
        Ok(IndexItems {
            items: items.collect(),
        })
    }
}

/// Picks items from the chunks of an Upload. A chunk may end within an item.
struct ItemScan<'a> {
    wanted: &'a IndexSet,
    last_wanted: i32,
    /// The index to which the next byte belongs.
    index: i32,
    found: BTreeMap<i32, Vec<u8>>,
}

impl<'a> ItemScan<'a> {
    fn new(wanted: &'a IndexSet) -> Self {
        Self {
            wanted,
            last_wanted: wanted.iter().last().unwrap_or(0),
            index: 1,
            found: BTreeMap::new(),
        }
    }

    fn read(&mut self, chunk: &[u8]) -> ControlFlow<()> {
        for part in chunk.split_inclusive(|byte| *byte == 0) {
            let end = part.strip_suffix(&[0]);
            if self.wanted.contains(self.index) {
                let item = self.found.entry(self.index).or_default();
                item.extend_from_slice(end.unwrap_or(part));
            }
            self.index += i32::from(end.is_some());
            if self.index > self.last_wanted {
                return ControlFlow::Break(());
            }
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_may_span_chunks() {
        let wanted = IndexSet::parse(Some("2,3"), i32::MAX);
        let mut scan = ItemScan::new(&wanted);
        assert!(scan.read(b"a\0b").is_continue());
        assert!(scan.read(b"c\0").is_continue());
        assert!(scan.read(b"d\0e\0").is_break());
        let expected = [(2, b"bc".to_vec()), (3, b"d".to_vec())];
        assert_eq!(scan.found, BTreeMap::from(expected));
    }
}
