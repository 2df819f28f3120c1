//! `RunListing`: all that `stoa runs` prints. The rows of a history are computed while they are printed.

use super::rows::RunRow;
use super::stored_rows::StoredRows;

/// Rows in the order in which their work was submitted.
#[derive(Debug, Default)]
pub(super) struct RunListing {
    /// Each with the time of its submission, in Unix microseconds.
    parts: Vec<(i64, ListingPart)>,
}

#[derive(Debug)]
enum ListingPart {
    Rows(Vec<RunRow>),
    Stored(Box<StoredRows>),
}

impl RunListing {
    pub(super) fn add_rows(&mut self, since_us: i64, rows: Vec<RunRow>) {
        self.parts.push((since_us, ListingPart::Rows(rows)));
    }

    pub(super) fn add_stored(&mut self, since_us: i64, rows: StoredRows) {
        let part = ListingPart::Stored(Box::new(rows));
        self.parts.push((since_us, part));
    }

    /// Orders the parts by time. Those with the same time keep their order.
    pub(super) fn sorted(mut self) -> Self {
        self.parts.sort_by_key(|(since_us, _)| *since_us);
        self
    }

    pub(super) fn append(&mut self, other: Self) {
        self.parts.extend(other.parts);
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = RunRow> {
        self.parts.iter().flat_map(|(_, part)| part.rows())
    }
}

impl ListingPart {
    fn rows(&self) -> Box<dyn Iterator<Item = RunRow> + '_> {
        match self {
            Self::Rows(rows) => Box::new(rows.iter().cloned()),
            Self::Stored(stored) => Box::new(stored.rows()),
        }
    }
}
