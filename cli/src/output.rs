//! Command output: aligned tables, server-side tables, and the `-o` formats.

pub(crate) mod format;

pub(crate) mod go_template;

pub(crate) mod grid;

pub(crate) mod table;

use std::io::{self, Write};

use crate::exit::CliResult;

pub(crate) use format::OutputFormat;
pub(crate) use grid::Grid;

/// Prints one line on standard output.
pub(crate) fn line(text: &str) -> CliResult {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    Ok(out.flush()?)
}

/// Writes bytes to standard output unchanged.
pub(crate) fn raw(bytes: &[u8]) -> CliResult {
    let mut out = io::stdout().lock();
    out.write_all(bytes)?;
    Ok(out.flush()?)
}

/// Prints the server's warnings on standard error.
pub(crate) fn warn(warnings: &[String]) {
    for warning in warnings {
        eprintln!("warning: {warning}");
    }
}
