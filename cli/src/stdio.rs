//! The one writer of standard output and standard error. Commands use it through `output`.
//!
//! Events, annotations and error messages have text from other users. A control character in it
//! could clear the reader's screen or hide lines, so text for people is escaped. That also applies
//! to a pipe or a file, which often ends on a terminal too.

mod held;

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering};

use tracing::Metadata;
use tracing_subscriber::fmt::MakeWriter;

pub(crate) use self::held::HeldOutput;
use self::held::HeldTarget;

/// Whether standard output already has a YAML document, so that the next needs a separator.
static HAS_YAML: AtomicBool = AtomicBool::new(false);

/// An output stream of this process.
#[derive(Clone, Copy, Debug)]
pub(crate) enum StdStream {
    Stdout,
    Stderr,
}

impl StdStream {
    /// Writes text for people, with its control characters escaped. Tabs and newlines stay.
    pub(crate) fn write_text(self, text: &str) -> io::Result<()> {
        self.write_raw(escape_text(text).as_bytes())
    }

    /// Writes bytes unchanged: output for programs, a task's streams, or our own cursor movements.
    pub(crate) fn write_raw(self, bytes: &[u8]) -> io::Result<()> {
        if held::hold(HeldTarget::Stream(self), bytes) {
            return Ok(());
        }
        match self {
            Self::Stdout => {
                let mut stdout = io::stdout().lock();
                stdout.write_all(bytes)?;
                stdout.flush()
            }
            Self::Stderr => io::stderr().write_all(bytes),
        }
    }

    /// Returns true if the stream is a terminal with cursor movement.
    pub(crate) fn can_redraw(self) -> bool {
        let is_terminal = match self {
            Self::Stdout => io::stdout().is_terminal(),
            Self::Stderr => io::stderr().is_terminal(),
        };
        is_terminal && std::env::var_os("TERM").is_some_and(|term| term != "dumb")
    }
}

/// Writes a YAML document to standard output, after a separator unless it is the first.
pub(crate) fn write_yaml_document(text: &[u8]) -> io::Result<()> {
    if held::hold(HeldTarget::YamlDocument, text) {
        return Ok(());
    }
    if HAS_YAML.swap(true, Ordering::Relaxed) {
        StdStream::Stdout.write_raw(b"---\n")?;
    }
    StdStream::Stdout.write_raw(text)
}

/// Returns whatever is behind standard output, to read or change its mode.
pub(crate) fn output_file() -> io::Result<File> {
    Ok(io::stdout().as_fd().try_clone_to_owned()?.into())
}

/// Prints text for people and a newline on standard error.
pub(crate) fn note(text: &str) {
    // The terminal may have been closed, which must not interrupt the command.
    _ = StdStream::Stderr.write_text(&format!("{text}\n"));
}

/// Returns the columns of the terminal on standard error, if its lines can be redrawn.
pub(crate) fn status_width() -> Option<usize> {
    if !StdStream::Stderr.can_redraw() {
        return None;
    }
    // A terminal that reports no size most likely has the traditional one.
    match rustix::termios::tcgetwinsize(io::stderr()) {
        Ok(size) if size.ws_col > 0 => Some(size.ws_col.into()),
        Ok(_) | Err(_) => Some(80),
    }
}

/// Replaces the cursor's line on standard error, if that can be redrawn. Adds no newline.
pub(crate) fn redraw_status(text: &str) {
    if StdStream::Stderr.can_redraw() {
        let line = format!("\r\x1b[K{}", escape_line(text));
        _ = StdStream::Stderr.write_raw(line.as_bytes());
    }
}

/// Escapes text that must stay on one line, such as a table's cell, so that it cannot forge a row.
pub(crate) fn escape_line(text: &str) -> Cow<'_, str> {
    escape(text, &['\t'])
}

fn escape_text(text: &str) -> Cow<'_, str> {
    escape(text, &['\t', '\n'])
}

/// Backslashes stay, so text can be escaped for its layout and again when it is written.
fn escape<'a>(text: &'a str, kept: &[char]) -> Cow<'a, str> {
    let needs_escape = |c: char| (c.is_control() || is_bidi_control(c)) && !kept.contains(&c);
    if !text.contains(needs_escape) {
        return Cow::Borrowed(text);
    }

    let mut escaped = String::with_capacity(text.len());
    for c in text.chars() {
        if needs_escape(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    Cow::Owned(escaped)
}

/// Unicode's embeddings, overrides and isolates can reorder the rest of a line.
const fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the records of a text log. Each write is a whole record.
#[derive(Debug)]
pub(crate) struct EscapedLog<W>(pub(crate) W);

impl<'a, W: MakeWriter<'a>> MakeWriter<'a> for EscapedLog<W> {
    type Writer = EscapedLog<W::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        EscapedLog(self.0.make_writer())
    }

    fn make_writer_for(&'a self, record: &Metadata<'_>) -> Self::Writer {
        EscapedLog(self.0.make_writer_for(record))
    }
}

impl<W: Write> Write for EscapedLog<W> {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(record);
        self.0.write_all(escape_text(&text).as_bytes())?;
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_once() {
        for (text, expected) in [
            ("Grüße\t\"שלום\" \\n", "Grüße\t\"שלום\" \\n"),
            ("\x1b[2J\u{9b}8m", r"\u{1b}[2J\u{9b}8m"),
            ("a\r\nb", r"a\r\nb"),
            ("\0\x08\x7f\u{202e}", r"\u{0}\u{8}\u{7f}\u{202e}"),
        ] {
            assert_eq!(escape_line(text), expected);
            assert_eq!(escape_text(expected), expected);
        }
    }

    #[test]
    fn a_log_record_keeps_its_newline() {
        let mut log = EscapedLog(Vec::new());
        log.write_all(b"reason=\x1b[2J\n").unwrap();
        assert_eq!(log.0, b"reason=\\u{1b}[2J\n");
    }
}
