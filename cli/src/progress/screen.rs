//! Progress output: a block of lines that is redrawn in place on a terminal, and plain lines
//! otherwise.

use std::io;

use super::tracker::ProgressLine;
use crate::stdio::{StdStream, escape_line};

/// Rows and columns to assume if the terminal reports no size.
const DEFAULT_SIZE: (usize, usize) = (24, 100);

/// Writes progress to standard output.
#[derive(Debug)]
pub(crate) struct Screen {
    live: bool,
    drawn_lines: usize,
}

impl Screen {
    /// Uses a live display if standard output is a terminal with cursor movement.
    pub(crate) fn detect() -> Self {
        Self {
            live: StdStream::Stdout.can_redraw(),
            drawn_lines: 0,
        }
    }

    /// Prints the tracker's lines. A live display prints only the persistent ones.
    pub(crate) fn print(&mut self, lines: &[ProgressLine]) {
        let live = self.live;
        for line in lines.iter().filter(|line| line.persistent || !live) {
            self.print_line(&line.text);
        }
    }

    /// Prints a line above the block.
    pub(crate) fn print_line(&mut self, text: &str) {
        self.clear();
        ignore_error(StdStream::Stdout.write_text(&format!("{text}\n")));
    }

    /// Returns how many lines the terminal has, or `None` without a live display.
    pub(super) fn height(&self) -> Option<usize> {
        self.live.then(|| terminal_size().0)
    }

    /// Replaces the previously drawn block with `lines`.
    pub(crate) fn draw(&mut self, lines: &[String]) {
        if !self.live {
            return;
        }
        let (height, width) = terminal_size();
        let rows_max = height.saturating_sub(2).max(1);
        let mut text = self.erase_sequence();
        for line in lines.iter().take(rows_max) {
            text.extend(escape_line(line).chars().take(width));
            text.push('\n');
        }
        self.drawn_lines = lines.len().min(rows_max);
        ignore_error(StdStream::Stdout.write_raw(text.as_bytes()));
    }

    /// Removes the block.
    pub(crate) fn clear(&mut self) {
        let erase = self.erase_sequence();
        self.drawn_lines = 0;
        ignore_error(StdStream::Stdout.write_raw(erase.as_bytes()));
    }

    fn erase_sequence(&self) -> String {
        match self.drawn_lines {
            0 => String::new(),
            lines => format!("\x1b[{lines}A\x1b[J"),
        }
    }
}

fn terminal_size() -> (usize, usize) {
    let Ok(size) = rustix::termios::tcgetwinsize(io::stdout()) else {
        return DEFAULT_SIZE;
    };
    let or = |reported: u16, default: usize| {
        if reported == 0 {
            default
        } else {
            usize::from(reported)
        }
    };
    (
        or(size.ws_row, DEFAULT_SIZE.0),
        or(size.ws_col, DEFAULT_SIZE.1),
    )
}

/// Ignores write errors, so that the work continues if stdout is closed.
fn ignore_error(written: io::Result<()>) {
    if let Err(error) = written {
        tracing::debug!(%error, "cannot write to standard output");
    }
}
