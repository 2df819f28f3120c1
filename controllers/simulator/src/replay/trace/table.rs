//! `TraceTable`: splits the lines of a trace into cells. The first row and the lines above it
//! determine the separator, the table and the order of its columns.

use std::io::{self, BufRead};

use serde_json::Value;
use stoa_manifests::codec;

use super::TraceFormat;
use super::cell::{TraceCell, TraceRow, parse_number};
use super::layout::{ColumnIndices, TraceLayout, cell_text, filled_width};
use super::records::TraceRecords;

/// Maximum length of a line. Real ones have a few hundred bytes.
const LINE_BYTES_MAX: usize = 1 << 20;

/// Maximum number of titles and header lines above the first row.
const TITLES_MAX: usize = 20;

/// Every table has at least this many numbers in a row. A title or header line has fewer.
const ROW_NUMBERS_MIN: usize = 3;

/// What separates cells.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CellSeparator {
    Byte(u8),
    /// Any number of spaces and tabs.
    Blanks,
}

const SEPARATORS: [CellSeparator; 5] = [
    CellSeparator::Byte(b','),
    CellSeparator::Byte(b';'),
    CellSeparator::Byte(b'\t'),
    CellSeparator::Blanks,
    CellSeparator::Byte(b' '),
];

/// Splits lines at one separator, and removes quotes.
#[derive(Debug)]
struct CellSplitter {
    separator: CellSeparator,
    csv: csv_core::Reader,
}

/// How the rows of a file are read.
#[derive(Debug)]
struct TableReading {
    /// Index into `TraceTable::splitters`.
    splitter: usize,
    layout: &'static TraceLayout,
    indices: ColumnIndices,
    /// Empty if the file has no header line.
    header: Vec<String>,
    first_row: Vec<String>,
}

/// Parser for one file.
#[derive(Debug)]
pub(super) struct TraceTable {
    layouts: Vec<&'static TraceLayout>,
    is_forced: bool,
    splitters: Vec<CellSplitter>,
    /// The last comment above the first row. It may name the columns.
    comment: Option<String>,
    /// The other lines above the first row.
    titles: Vec<String>,
    reading: Option<TableReading>,
    has_json_rows: bool,
}

impl TraceTable {
    /// Creates a parser for a file that is one of `layouts`, in this format if one is given.
    pub(super) fn new(layouts: &'static [TraceLayout], format: Option<TraceFormat>) -> Self {
        let allowed = |layout: &&TraceLayout| format.is_none_or(|format| format == layout.format);
        Self {
            layouts: layouts.iter().filter(allowed).collect(),
            is_forced: format.is_some(),
            splitters: SEPARATORS.map(CellSplitter::new).into(),
            comment: None,
            titles: Vec::new(),
            reading: None,
            has_json_rows: false,
        }
    }

    /// Whether the file has had text, but no row.
    pub(super) fn lacks_rows(&self) -> bool {
        let has_text = self.comment.is_some() || !self.titles.is_empty();
        has_text && self.reading.is_none() && !self.has_json_rows
    }

    /// Returns the name of the table that the file was recognised as.
    pub(super) fn layout_name(&self) -> Option<&'static str> {
        self.reading.as_ref().map(|reading| reading.layout.name)
    }

    /// Parses the next line into `records`.
    pub(super) fn parse_line(
        &mut self,
        line: &str,
        records: &mut TraceRecords,
    ) -> Result<(), String> {
        if line.len() > LINE_BYTES_MAX {
            return Err(format!("it is longer than {LINE_BYTES_MAX} bytes"));
        }
        // Some DOS programs end a file with Ctrl-Z.
        if line
            .chars()
            .all(|c| c.is_whitespace() || ",;\"\x1a".contains(c))
        {
            return Ok(());
        }
        if line.trim_start().starts_with('{') {
            return self.parse_json(line, records);
        }
        if self.reading.is_none() {
            self.parse_preamble(line, records)?;
        }
        let Some(reading) = &self.reading else {
            return Ok(());
        };
        let cells = self.splitters[reading.splitter].split(line);
        // With semicolons, a row whose first cell is empty looks like a comment.
        let is_row = line.starts_with(';')
            && cells.len() == reading.first_row.len()
            && reading.has_semicolons();
        // Concatenated files repeat the header line.
        if is_comment(line) && !is_row || cells == reading.header {
            return Ok(());
        }
        (reading.layout.parse)(records, &reading.row(&cells)?)
    }

    /// Handles a line while no row has been seen. Sets `reading` if the line is a row.
    fn parse_preamble(&mut self, line: &str, records: &mut TraceRecords) -> Result<(), String> {
        if is_comment(line) {
            records.swf.parse_comment(line);
            self.comment = Some(line.trim_start_matches(['#', ' ']).to_owned());
            return Ok(());
        }
        let splits = self.splitters.iter_mut().map(|it| it.split(line));
        let splits: Vec<Vec<String>> = splits.collect();
        let numbers = |row: &[String]| row.iter().filter_map(|it| parse_number(it)).count();
        // Of equally good separators, the first is taken.
        let best = splits.iter().enumerate().rev();
        let Some((best, row)) = best.max_by_key(|(_, row)| numbers(row)) else {
            return Ok(());
        };
        if numbers(row) < ROW_NUMBERS_MIN || is_column_numbers(row) {
            self.titles.push(line.to_owned());
            if self.titles.len() <= TITLES_MAX {
                return Ok(());
            }
        }
        let Some((mismatches, reading)) = self.detect(&splits) else {
            let header = self.header(best, row);
            return Err(self.mismatch_message(&header, row));
        };
        // One bad cell does not put the table in doubt.
        if mismatches > 1 && !self.is_forced {
            return Err(reading.mismatch_message());
        }
        let titles = self
            .titles
            .len()
            .saturating_sub(usize::from(!reading.header.is_empty()));
        records.note("lines left out above the table", titles);
        self.reading = Some(reading);
        Ok(())
    }

    /// Returns the reading that fits the first row best, given its cells under each separator.
    /// Also returns how many cells do not fit.
    fn detect(&mut self, splits: &[Vec<String>]) -> Option<(usize, TableReading)> {
        let mut found = Vec::new();
        for (splitter, row) in splits.iter().enumerate() {
            let header = self.header(splitter, row);
            for layout in self.layouts.iter().copied() {
                for indices in layout.readings(&header, row, self.is_forced) {
                    let mismatches = layout.mismatches(&indices, row);
                    let is_narrow = layout
                        .widths
                        .as_ref()
                        .is_some_and(|it| row.len() < *it.end());
                    let header = header.clone();
                    let first_row = row.clone();
                    let reading = TableReading {
                        splitter,
                        layout,
                        indices,
                        header,
                        first_row,
                    };
                    found.push(((mismatches, is_narrow), reading));
                }
            }
        }
        let ((mismatches, _), reading) = found.into_iter().min_by_key(|(flaws, _)| *flaws)?;
        Some((mismatches, reading))
    }

    /// Returns the cells of the last line above `row` that is about as wide, or else none.
    fn header(&mut self, splitter: usize, row: &[String]) -> Vec<String> {
        let splitter = &mut self.splitters[splitter];
        // SWF's comments are prose, but pandas starts a header line with the separator.
        let has_semicolons = splitter.separator == CellSeparator::Byte(b';');
        let comment = self
            .comment
            .iter()
            .filter(|it| has_semicolons || !is_comment(it));
        let lines = comment.chain(&self.titles).rev();
        let is_header = |cells: &Vec<String>| {
            filled_width(cells) >= ROW_NUMBERS_MIN && cells.len() >= filled_width(row)
        };
        let header = lines.map(|line| splitter.split(line)).find(is_header);
        header.unwrap_or_default()
    }

    /// Explains why a file is none of the tables.
    fn mismatch_message(&self, header: &[String], row: &[String]) -> String {
        let closest = self
            .layouts
            .iter()
            .rev()
            .max_by_key(|it| it.named_count(header));
        let Some(closest) = closest else {
            return "this format has no table of hosts".to_owned();
        };
        let unnamed = closest.unnamed(header);
        if closest.named_count(header) > unnamed.len() && !unnamed.is_empty() {
            let table = closest.name;
            let names = unnamed.join(", ");
            return format!("the header line resembles {table}, but has no column named {names}");
        }
        let tables = self.layouts.iter().map(|layout| match &layout.widths {
            Some(widths) => format!("{} ({} columns)", layout.name, widths.end()),
            None => format!("{} (with a header line)", layout.name),
        });
        let tables = tables.collect::<Vec<_>>().join(", ");
        format!(
            "these {} columns are not a row of {tables}; \
             further columns need a header line or --format",
            row.len()
        )
    }

    /// Parses a JSON object. A column's name is its path, with dots.
    fn parse_json(&mut self, line: &str, records: &mut TraceRecords) -> Result<(), String> {
        let layout = self
            .layouts
            .iter()
            .find(|it| it.format == TraceFormat::Google2019);
        let layout = layout.ok_or("only the format google-2019 has rows in JSON")?;
        let object: Value =
            codec::from_str(line).map_err(|error| format!("invalid JSON: {error}"))?;
        let texts = layout.columns.iter().map(|column| {
            let value = column
                .name()
                .split('.')
                .fold(&object, |value, key| &value[key]);
            // BigQuery exports integers as strings.
            value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned)
        });
        let texts: Vec<String> = texts.collect();
        let cells = layout.columns.iter().zip(&texts);
        let cells = cells.map(|(column, text)| TraceCell {
            text,
            name: column.name(),
            ..TraceCell::default()
        });
        self.has_json_rows = true;
        (layout.parse)(records, &TraceRow(cells.collect()))
    }
}

impl TableReading {
    fn has_semicolons(&self) -> bool {
        SEPARATORS[self.splitter] == CellSeparator::Byte(b';')
    }

    /// Explains why the first row is not of this table, although it has the width.
    fn mismatch_message(&self) -> String {
        let row = self.row(&self.first_row);
        let parsed = row.and_then(|row| (self.layout.parse)(&mut TraceRecords::default(), &row));
        let problem = parsed.err().unwrap_or_else(|| "not its content".to_owned());
        format!("it has the width of {}, but {problem}", self.layout.name)
    }

    /// Picks the layout's cells. A row of another width is an error, because its cells may have
    /// shifted.
    fn row<'a>(&self, cells: &'a [String]) -> Result<TraceRow<'a>, String> {
        let width = self.first_row.len();
        let is_short = cells.len() < filled_width(&self.first_row)
            || self
                .indices
                .iter()
                .flatten()
                .any(|index| *index >= cells.len());
        if is_short || filled_width(cells) > width.max(self.header.len()) {
            let count = cells.len();
            let table = self.layout.name;
            return Err(format!(
                "it has {count} columns, but the first row of this {table} has {width}"
            ));
        }
        let columns = self.layout.columns.iter().zip(&self.indices);
        let picked = columns.map(|(column, index)| TraceCell {
            text: cell_text(cells, *index),
            name: column.name(),
            index: *index,
            may_group_by_points: self.has_semicolons(),
        });
        Ok(TraceRow(picked.collect()))
    }
}

impl CellSplitter {
    fn new(separator: CellSeparator) -> Self {
        let delimiter = match separator {
            CellSeparator::Byte(byte) => byte,
            CellSeparator::Blanks => b' ',
        };
        let csv = csv_core::ReaderBuilder::new().delimiter(delimiter).build();
        Self { separator, csv }
    }

    fn split(&mut self, line: &str) -> Vec<String> {
        let is_blanks = self.separator == CellSeparator::Blanks;
        let line = if is_blanks {
            &line.replace('\t', " ")
        } else {
            line
        };
        let mut bytes = vec![0; line.len() + 1];
        let mut ends = vec![0; line.len() + 1];
        self.csv.reset();
        let (_, _, written, count) = self.csv.read_record(line.as_bytes(), &mut bytes, &mut ends);
        // Empty input ends the last cell.
        let (.., last) = self
            .csv
            .read_record(&[], &mut bytes[written..], &mut ends[count..]);
        let mut start = 0;
        let cells = ends[..count + last].iter().map(|end| {
            let cell = String::from_utf8_lossy(&bytes[start..*end]);
            start = *end;
            // The parser keeps quotes that follow a space.
            cell.trim().trim_matches('"').to_owned()
        });
        cells
            .filter(|cell| !is_blanks || !cell.is_empty())
            .collect()
    }
}

/// Whether a line is a comment. A spreadsheet may have quoted it.
pub(super) fn is_comment(line: &str) -> bool {
    let line = line.trim_start();
    line.strip_prefix('"')
        .unwrap_or(line)
        .starts_with([';', '#'])
}

/// Whether the cells are 0, 1, 2 and so on, which pandas writes for columns without names.
fn is_column_numbers(cells: &[String]) -> bool {
    let names = cells.iter().skip_while(|cell| cell.is_empty());
    names.enumerate().all(|(at, name)| name.parse() == Ok(at))
}

/// Reads up to the next LF, CRLF or CR into `line`. Returns false at the end of the text. Stops
/// early if the line is too long.
pub(super) fn read_line(text: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    while line.len() <= LINE_BYTES_MAX {
        let bytes = text.fill_buf()?;
        if bytes.is_empty() {
            return Ok(!line.is_empty());
        }
        let end = bytes.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
        let length = end.unwrap_or(bytes.len());
        let is_return = bytes.get(length) == Some(&b'\r');
        line.extend_from_slice(&bytes[..length]);
        text.consume(length + usize::from(end.is_some()));
        if is_return && text.fill_buf()?.starts_with(b"\n") {
            text.consume(1);
        }
        if end.is_some() {
            break;
        }
    }
    Ok(true)
}
