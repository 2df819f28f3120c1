//! Progress output: a block of lines that is redrawn in place on a terminal, and plain lines
//! otherwise.

use std::io::{IsTerminal, Write, stdout};

use super::tracker::ProgressLine;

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
        let dumb = std::env::var_os("TERM").is_none_or(|term| term == "dumb");
        Self {
            live: stdout().is_terminal() && !dumb,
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
        write(&format!("{text}\n"));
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
            text.extend(line.chars().take(width));
            text.push('\n');
        }
        self.drawn_lines = lines.len().min(rows_max);
        write(&text);
    }

    /// Removes the block.
    pub(crate) fn clear(&mut self) {
        let erase = self.erase_sequence();
        self.drawn_lines = 0;
        write(&erase);
    }

    fn erase_sequence(&self) -> String {
        match self.drawn_lines {
            0 => String::new(),
            lines => format!("\x1b[{lines}A\x1b[J"),
        }
    }
}

fn terminal_size() -> (usize, usize) {
    let Ok(size) = rustix::termios::tcgetwinsize(stdout()) else {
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
fn write(text: &str) {
    let mut out = stdout().lock();
    if let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        tracing::debug!(%error, "cannot write to standard output");
    }
}
