//! Command output: aligned tables, server-side tables, and the `-o` formats.

pub(crate) mod csv;

pub(crate) mod format;

pub(crate) mod go_template;

pub(crate) mod grid;

pub(crate) mod list_writer;

mod private;

pub(crate) mod table;

use crate::exit::CliResult;
use crate::stdio::{StdStream, escape_line};

pub(crate) use crate::stdio::note;
pub(crate) use format::OutputFormat;
pub(crate) use grid::Grid;
pub(crate) use private::{make_private, make_private_for};

/// Prints text for people and a newline on standard output. Control characters are escaped, except
/// for tabs and newlines.
pub(crate) fn line(text: &str) -> CliResult {
    Ok(StdStream::Stdout.write_text(&format!("{text}\n"))?)
}

/// Like [`line`], for text with a credential.
pub(crate) fn credential_line(text: &str) -> CliResult {
    make_private()?;
    line(text)
}

/// Prints each item as exactly one line: a newline in it is escaped too.
pub(crate) fn lines(items: &[String]) -> CliResult {
    let ended = items
        .iter()
        .flat_map(|item| [escape_line(item), "\n".into()]);
    raw(String::from_iter(ended).as_bytes())
}

/// Prints warnings on standard error.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        note(&format!("warning: {warning}"));
    }
}

/// Writes output for programs, or a task's own output, to standard output unchanged.
pub(crate) fn raw(bytes: &[u8]) -> CliResult {
    Ok(StdStream::Stdout.write_raw(bytes)?)
}

/// Like [`raw`], and adds a newline.
pub(crate) fn raw_line(text: &str) -> CliResult {
    raw(format!("{text}\n").as_bytes())
}

/// Writes a task's own standard error to ours unchanged.
pub(crate) fn raw_stderr(bytes: &[u8]) -> CliResult {
    Ok(StdStream::Stderr.write_raw(bytes)?)
}
