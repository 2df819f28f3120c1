//! Hints for parse errors caused by what editors, shells and web pages leave in files.

use granit_parser::{ErrorKind, ScanError};

/// A parse error with its likely cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ParseHint {
    /// 1-based line within the text.
    pub(super) line: usize,
    /// The message. It starts with a verb whose subject is the document.
    pub(super) message: String,
}

/// Number of lines before an error that are searched for its cause.
const LINES_BEFORE: usize = 2;

/// Returns the bytes as a string.
///
/// # Errors
/// They are not valid UTF-8 or contain a NUL character.
pub(super) fn validate_text(bytes: &[u8]) -> Result<&str, ParseHint> {
    let text = std::str::from_utf8(bytes).map_err(|error| {
        let at = error.valid_up_to();
        undecodable(&bytes[..at], &bytes[at..], error.error_len().is_none())
    })?;
    let Some(at) = text.find('\0') else {
        return Ok(text);
    };
    let (line, column) = position(&bytes[..at]);
    let message = format!(
        "contains a NUL character at column {column}: it is binary, or partly UTF-16 (as appended \
         by PowerShell's >>); save it as UTF-8"
    );
    Err(ParseHint { line, message })
}

fn undecodable(before: &[u8], rest: &[u8], truncated: bool) -> ParseHint {
    let (line, column) = position(before);
    let reason = match rest {
        _ if truncated => format!("it ends in the middle of a character, at column {column}"),
        // `encoding` encodes an unpaired surrogate this way.
        [0xed, 0xa0..=0xbf, ..] => {
            format!("there is an unpaired UTF-16 surrogate at column {column}")
        }
        [byte, ..] => format!(
            "the byte 0x{byte:02X} at column {column} is from another encoding, such as Windows-1252"
        ),
        [] => "it is truncated".to_owned(),
    };
    let message = format!("is not UTF-8 text: {reason}; save it as UTF-8");
    ParseHint { line, message }
}

/// Returns the 1-based line and column at the end of some UTF-8 text.
fn position(before: &[u8]) -> (usize, usize) {
    let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
    let last = before.rsplit(|byte| *byte == b'\n').next();
    let begins_character = |byte: &&u8| (**byte & 0xc0) != 0x80;
    let characters = last.map_or(0, |last| last.iter().filter(begins_character).count());
    (line, characters + 1)
}

/// Explains a YAML syntax error. With `redact`, the message quotes nothing from the text.
pub(super) fn explain_syntax_error(text: &str, error: &ScanError, redact: bool) -> ParseHint {
    let line = error.marker().line();
    let column = error.marker().col() + 1;
    if is_about_tabs(error.kind()) {
        return tab_hint(text, line);
    }
    let nearby = (line.saturating_sub(LINES_BEFORE).max(1)..=line).rev();
    let lines: Vec<&str> = text.lines().take(line).collect();
    let found = nearby.into_iter().find_map(|line| {
        let (column, what) = find_paste_mistake(lines.get(line - 1)?)?;
        let message = format!("is not YAML: column {column} has {what}");
        Some(ParseHint { line, message })
    });
    found.unwrap_or_else(|| {
        let shows = matches!(error.kind(), ErrorKind::UnexpectedCharacter { .. });
        let info = if redact && shows {
            "unexpected character".to_owned()
        } else {
            error.info()
        };
        let help = help(error.kind());
        let message = format!("is not YAML: {info}, at column {column}{help}");
        ParseHint { line, message }
    })
}

fn is_about_tabs(kind: &ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::TabNotAllowed
            | ErrorKind::TabInBlockIndentation
            | ErrorKind::TabAtBlockScalarStart
            | ErrorKind::TabInIndentation
            | ErrorKind::TabInPlainScalar
    )
}

/// The parser may report a tab at an earlier line, where the preceding scalar starts.
fn tab_hint(text: &str, line: usize) -> ParseHint {
    let begins = |text: &str| text.trim_start_matches(' ').starts_with('\t');
    let after = text.lines().enumerate().skip(line - 1);
    let line = after
        .take(LINES_BEFORE + 1)
        .find_map(|(index, text)| begins(text).then_some(index + 1))
        .unwrap_or(line);
    let message = "is not YAML: this line is indented with a tab; use spaces".to_owned();
    ParseHint { line, message }
}

/// Finds a common copy-and-paste mistake in a line. Returns its column and description.
fn find_paste_mistake(line: &str) -> Option<(usize, &'static str)> {
    if line.trim_start().starts_with("```") {
        return Some((1, "a Markdown code fence; remove such lines"));
    }
    if let Some(at) = line.find("{{") {
        let column = line[..at].chars().count() + 1;
        return Some((
            column,
            "a template, {{...}}; render it first, for example with `helm template`",
        ));
    }
    let mut before = ' ';
    // Typographic quotes inside a value are harmless.
    let mut value_begins = true;
    for (index, character) in line.chars().enumerate() {
        let begins = " \t:-,[{".contains(before) || is_odd_space(before);
        if begins && is_odd_space(character) {
            let what = "a no-break space, probably copied from a web page; use a plain space";
            return Some((index + 1, what));
        }
        if value_begins && is_typographic(character) {
            let what =
                "a typographic quotation mark, probably copied from a web page; use \" instead";
            return Some((index + 1, what));
        }
        if !character.is_whitespace() {
            value_begins = ":-,[{".contains(character);
        }
        before = character;
    }
    None
}

/// Returns the usual fix for a parser error.
fn help(kind: &ErrorKind) -> &'static str {
    use ErrorKind as E;
    if matches!(kind, E::MappingValueNotAllowed) {
        "; a string that contains \": \" needs quotes"
    } else if matches!(kind, E::UnexpectedCharacter { .. }) {
        "; a string with this character needs quotes"
    } else if matches!(
        kind,
        E::UnknownQuotedScalarEscape | E::InvalidQuotedScalarHexEscape
    ) {
        "; inside double quotes, write \\\\ for \\, or use single quotes"
    } else if matches!(kind, E::ExpectedBlockMappingKey | E::InvalidIndentation) {
        "; all fields of an object must start in the same column"
    } else {
        ""
    }
}

/// Returns a warning for a key or unquoted string that is valid YAML but probably a mistake.
pub(super) fn suspicious_text_warning(text: &str) -> Option<&'static str> {
    if text.is_ascii() {
        return None;
    }
    let first = text.chars().next()?;
    let last = text.chars().next_back()?;
    if is_odd_space(first) || is_odd_space(last) {
        return Some(
            "starts or ends with a no-break space, probably copied from a web page; use a plain space",
        );
    }
    let quoted = text.chars().nth(1).is_some() && is_typographic(first) && is_typographic(last);
    quoted.then_some(
        "has typographic quotation marks, which become part of the string; use \" instead",
    )
}

/// Returns true for invisible characters and for Unicode spaces that YAML does not treat as
/// whitespace.
fn is_odd_space(c: char) -> bool {
    matches!(
        c,
        '\u{a0}' | '\u{2000}'..='\u{200d}' | '\u{202f}' | '\u{2060}' | '\u{3000}' | '\u{feff}'
    )
}

fn is_typographic(c: char) -> bool {
    matches!(c, '\u{2018}'..='\u{201f}' | '«' | '»' | '‹' | '›')
}
