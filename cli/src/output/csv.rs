//! CSV (RFC 4180) whose cells stay text in a spreadsheet and on a terminal.

use std::io;

use crate::exit::{CliError, CliResult};
use crate::stdio::escape_line;

/// Prints records, which must have the same number of cells.
pub(crate) fn print<R>(records: impl IntoIterator<Item = R>) -> CliResult
where
    R: IntoIterator<Item: AsRef<str>>,
{
    let bytes = encode(records);
    super::raw(&bytes.map_err(|error| CliError::new("cannot write CSV").with_cause(error))?)
}

fn encode<R>(records: impl IntoIterator<Item = R>) -> io::Result<Vec<u8>>
where
    R: IntoIterator<Item: AsRef<str>>,
{
    let mut writer = csv::WriterBuilder::new()
        .terminator(csv::Terminator::CRLF)
        .from_writer(Vec::new());
    for record in records {
        writer.write_record(record.into_iter().map(|cell| text_cell(cell.as_ref())))?;
    }
    writer.into_inner().map_err(csv::IntoInnerError::into_error)
}

/// Returns a cell that every spreadsheet shows as text.
///
/// A formula starts with `=`, `+`, `-` or `@`, also after blanks or in their full-width forms. So
/// whatever starts like neither a word nor a path gets an apostrophe. So does whatever follows a
/// semicolon or a tab, which some spreadsheets take for the end of a cell. Other control characters
/// are escaped even for a file, because that may be printed later.
fn text_cell(text: &str) -> String {
    let mut cell = String::with_capacity(text.len());
    let mut is_start = true;
    for c in escape_line(text).chars() {
        if is_start && !c.is_alphanumeric() && !matches!(c, '/' | '.' | '_') {
            cell.push('\'');
        }
        cell.push(c);
        is_start = matches!(c, ';' | '\t');
    }
    cell
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_cell_becomes_a_formula_or_a_control_sequence() {
        for (text, expected) in [
            ("team-a", "team-a"),
            ("./in/a.txt", "./in/a.txt"),
            ("", ""),
            ("=1+1", "'=1+1"),
            ("+1", "'+1"),
            ("-1", "'-1"),
            ("@SUM(A1)", "'@SUM(A1)"),
            (" =1", "' =1"),
            ("\t=1", "'\t'=1"),
            ("\r=1", r"'\r=1"),
            ("＝1", "'＝1"),
            ("a;=1", "a;'=1"),
            ("a\n=1", r"a\n=1"),
            ("a\x1b[2J", r"a\u{1b}[2J"),
            ("a\",=1", "\"a\"\",=1\""),
        ] {
            let line = String::from_utf8(encode([[text, "1.5"]]).unwrap()).unwrap();
            assert_eq!(line, format!("{expected},1.5\r\n"));
        }
    }
}
