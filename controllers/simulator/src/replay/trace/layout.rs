//! `TraceLayout`: the columns of a published table, and where a file has them.

use std::ops::RangeInclusive;

use super::TraceFormat;
use super::cell::{TraceRow, is_missing, parse_number};
use super::records::TraceRecords;

/// A published table.
#[derive(Debug)]
pub(super) struct TraceLayout {
    pub(super) format: TraceFormat,
    /// The table's name in messages.
    pub(super) name: &'static str,
    /// The number of columns by which the table is recognised. `None` if their order is not
    /// defined, so that a file must name them.
    pub(super) widths: Option<RangeInclusive<usize>>,
    /// The columns that `parse` reads.
    pub(super) columns: &'static [TraceColumn],
    pub(super) parse: fn(&mut TraceRecords, &TraceRow<'_>) -> Result<(), String>,
}

/// A column's published index, its content, and its names. The names are separated by spaces, and
/// the first appears in messages.
#[derive(Debug)]
pub(super) struct TraceColumn(
    pub(super) usize,
    pub(super) ColumnContent,
    pub(super) &'static str,
);

/// What a column contains. Tables of the same width differ in this.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ColumnContent {
    Number,
    NumberOrEmpty,
    /// Text that is not a number.
    Word,
    /// Any text.
    Identifier,
    /// Any text or none. A file with a header line may omit the column.
    Optional,
}

/// The index in a file of each column of a layout.
pub(super) type ColumnIndices = Vec<Option<usize>>;

impl TraceColumn {
    pub(super) fn name(&self) -> &'static str {
        self.2.split(' ').next().unwrap_or_default()
    }

    /// Finds the column in a header line. The search runs backwards, because a leading `index` may
    /// be the row number.
    fn find(&self, header: &[String]) -> Option<usize> {
        let mut names = self.2.split(' ').map(normalize);
        names.find_map(|name| header.iter().rposition(|cell| normalize(cell) == name))
    }

    fn accepts(&self, text: &str) -> bool {
        let is_number = parse_number(text).is_some();
        match self.1 {
            ColumnContent::Number => is_number,
            ColumnContent::NumberOrEmpty => is_number || is_missing(text),
            ColumnContent::Word => !is_number && !text.is_empty(),
            ColumnContent::Identifier => !text.is_empty(),
            ColumnContent::Optional => true,
        }
    }
}

impl TraceLayout {
    /// Returns each way in which a file with this header and first row may be this table. With
    /// `is_forced`, the file may have further columns after the published ones.
    pub(super) fn readings(
        &self,
        header: &[String],
        row: &[String],
        is_forced: bool,
    ) -> Vec<ColumnIndices> {
        let named: ColumnIndices = self.columns.iter().map(|it| it.find(header)).collect();
        let mut readings = Vec::new();
        for offset in index_column_counts(header, row).iter().copied() {
            let fits = self.widths.as_ref().is_some_and(|widths| {
                row.len() >= widths.start() + offset
                    && (is_forced || filled_width(row) <= widths.end() + offset)
            });
            let published = self.columns.iter().map(|column| Some(column.0 + offset));
            let mut pairs = named.iter().zip(published.clone());
            if fits && pairs.all(|(named, published)| named.is_none() || *named == published) {
                readings.push(published.collect());
            }
        }
        if self.unnamed(header).is_empty() {
            readings.push(named);
        }
        readings
    }

    /// Returns the required columns that a header line does not name.
    pub(super) fn unnamed(&self, header: &[String]) -> Vec<&'static str> {
        let columns = self.columns.iter();
        let lacking =
            columns.filter(|it| it.1 != ColumnContent::Optional && it.find(header).is_none());
        lacking.map(TraceColumn::name).collect()
    }

    /// Counts the columns that a header line names.
    pub(super) fn named_count(&self, header: &[String]) -> usize {
        self.columns.iter().filter_map(|it| it.find(header)).count()
    }

    /// Counts the cells of a row that do not have the content of their column.
    pub(super) fn mismatches(&self, indices: &[Option<usize>], row: &[String]) -> usize {
        let cells = indices.iter().map(|index| cell_text(row, *index));
        let pairs = self.columns.iter().zip(cells);
        pairs.filter(|(column, text)| !column.accepts(text)).count()
    }
}

/// Returns how many leading columns may be the row number that pandas writes, likeliest first.
fn index_column_counts(header: &[String], row: &[String]) -> &'static [usize] {
    match header.first().map(|name| normalize(name)).as_deref() {
        Some("" | "unnamed0" | "index") => &[1],
        None if cell_text(row, Some(0)) == "0" => &[0, 1],
        _other => &[0],
    }
}

pub(super) fn cell_text(row: &[String], index: Option<usize>) -> &str {
    let cell = index.and_then(|index| row.get(index));
    cell.map_or("", String::as_str)
}

/// Returns the number of cells without the empty ones at the end.
pub(super) fn filled_width(row: &[String]) -> usize {
    let last = row.iter().rposition(|cell| !cell.is_empty());
    last.map_or(0, |index| index + 1)
}

/// Makes `Job ID`, `job_id` and `jobId` equal.
fn normalize(name: &str) -> String {
    name.to_lowercase()
        .replace(|c: char| !c.is_alphanumeric(), "")
}
