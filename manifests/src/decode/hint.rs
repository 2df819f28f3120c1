//! Explains YAML errors, above all those caused by what editors, shells and web pages leave in files.
//! No message quotes a value, which may be secret.

use serde_saphyr::budget::BudgetBreach;
use serde_saphyr::granit_parser::{ErrorKind, ScanError};
use serde_saphyr::{Error, ExternalMessageSource, MessageFormatter, UserMessageFormatter};

use super::yaml::{DEPTH_MAX, EXPANSION_MAX, YamlError};

/// An error with its likely cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ParseHint {
    /// 1-based line within the text.
    pub(super) line: usize,
    /// Empty for a syntax error, which the parser may find some fields later.
    pub(super) path: String,
    /// The message. It starts with a verb whose subject is the field or the document.
    pub(super) message: String,
}

/// Number of lines before an error that are searched for its cause.
const LINES_BEFORE: usize = 2;

/// Explains the error of a document.
pub(super) fn explain(text: &str, error: YamlError) -> ParseHint {
    let cause = error.cause.original_error();
    if let Error::ExternalMessage { source, .. } = cause
        && let ExternalMessageSource::Parser(syntax) = &**source
    {
        let (line, message) = explain_syntax_error(text, syntax);
        return ParseHint {
            line,
            path: String::new(),
            message: format!("is not YAML: {message}"),
        };
    }
    ParseHint {
        line: cause.location().map_or(1, |at| at.line() as usize),
        message: explain_value_error(text, cause),
        path: error.path,
    }
}

#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the library words its other errors"
)]
fn explain_value_error(text: &str, error: &Error) -> String {
    let unquoted = |problem: &str| format!("{problem}; quote it if it is a string");
    match error {
        Error::UnknownAnchor { .. } => unquoted("refers to an undefined anchor"),
        Error::UnsupportedTag { .. } | Error::RoboticsTagDisabled { .. } => {
            unquoted("has an unsupported tag")
        }
        Error::RecursiveReferencesRequireWeakTypes { .. } => {
            "an alias refers to its own ancestor".to_owned()
        }
        // Only keys are read as a given type.
        Error::Unexpected { .. } if text.contains("{{") => {
            "a key must be a string; render templates, {{...}}, first".to_owned()
        }
        Error::Unexpected { .. } => "a key must be a string".to_owned(),
        Error::Budget {
            breach: BudgetBreach::Depth { .. },
            ..
        } => format!("is nested deeper than {DEPTH_MAX} levels"),
        Error::AliasReplayLimitExceeded { .. } => {
            format!("aliases add more than {EXPANSION_MAX} keys and values")
        }
        other => UserMessageFormatter.format_message(other).into_owned(),
    }
}

/// Returns the line and the likely cause of a syntax error.
fn explain_syntax_error(text: &str, error: &ScanError) -> (usize, String) {
    let line = error.marker().line();
    let column = error.marker().col() + 1;
    if is_about_tabs(error.kind()) {
        let message = "this line is indented with a tab; use spaces";
        return (line_with_tab(text, line), message.to_owned());
    }

    let lines: Vec<&str> = text.lines().take(line).collect();
    let mut nearby = (line.saturating_sub(LINES_BEFORE).max(1)..=line).rev();
    let found = nearby.find_map(|line| {
        let (column, what) = find_paste_mistake(lines.get(line - 1)?)?;
        Some((line, format!("column {column} has {what}")))
    });
    found.unwrap_or_else(|| {
        let info = if matches!(error.kind(), ErrorKind::UnexpectedCharacter { .. }) {
            "unexpected character".to_owned()
        } else {
            error.info()
        };
        let help = help(error.kind());
        (line, format!("{info}, at column {column}{help}"))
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
fn line_with_tab(text: &str, line: usize) -> usize {
    let begins = |text: &str| text.trim_start_matches(' ').starts_with('\t');
    let after = text.lines().enumerate().skip(line.saturating_sub(1));
    after
        .take(LINES_BEFORE + 1)
        .find_map(|(index, text)| begins(text).then_some(index + 1))
        .unwrap_or(line)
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
