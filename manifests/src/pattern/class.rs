//! Escapes and character classes.

use std::fmt::Write as _;

use regex::Regex;

use super::{Error, between};

const INVALID_RANGE: &str = "invalid character class range";
const INVALID_ESCAPE: &str = "invalid escape sequence";
const MISSING_BRACKET: &str = "missing closing ]";
const TRAILING_BACKSLASH: &str = "trailing backslash at end of expression";

/// Names of the POSIX classes, such as `[[:alpha:]]`.
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

/// Long names of Unicode's general categories, in lower case and without separators. All other long names are
/// scripts.
const CATEGORIES: &str = "any ascii assigned \
    letter casedletter uppercaseletter lowercaseletter titlecaseletter modifierletter otherletter \
    mark combiningmark nonspacingmark spacingmark enclosingmark \
    number decimalnumber digit letternumber othernumber \
    punctuation punct connectorpunctuation dashpunctuation openpunctuation closepunctuation \
    initialpunctuation finalpunctuation otherpunctuation \
    symbol mathsymbol currencysymbol modifiersymbol othersymbol \
    separator spaceseparator lineseparator paragraphseparator \
    other control cntrl format privateuse unassigned";

/// Consumes the next character.
pub(super) fn next_char(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let c = chars.next();
    *rest = chars.as_str();
    c
}

/// Writes a character as a literal that is valid both inside and outside classes.
pub(super) fn push_literal(out: &mut String, c: char) {
    if c.is_ascii_alphanumeric() || c == '_' {
        out.push(c);
    } else {
        // Writing to a String cannot fail.
        _ = write!(out, "\\x{{{:X}}}", u32::from(c));
    }
}

/// Reads a class in brackets.
pub(super) fn read_bracket_class(rest: &mut &str, out: &mut String) -> Result<(), Error> {
    let whole = *rest;
    next_char(rest);
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push('^');
        *rest = after;
    }
    // A leading `]` is a literal.
    let mut first = true;
    while first || !rest.starts_with(']') {
        first = false;
        if !read_posix_class(rest, out)? && !read_class_escape(rest, out)? {
            range(rest, whole, out)?;
        }
    }
    next_char(rest);
    out.push(']');
    Ok(())
}

/// Reads `[:alpha:]` or `[:^alpha:]` inside a class. Returns false if there is none.
fn read_posix_class(rest: &mut &str, out: &mut String) -> Result<bool, Error> {
    let start = *rest;
    let found = start.strip_prefix("[:").and_then(|s| s.split_once(":]"));
    let Some((name, after)) = found else {
        return Ok(false);
    };
    let place = between(start, after);
    if !POSIX_CLASSES.contains(&name.strip_prefix('^').unwrap_or(name)) {
        return Err(Error::new(INVALID_RANGE, place));
    }
    *out += place;
    *rest = after;
    Ok(true)
}

/// Reads a class escape: `\d`, `\pL`, `\p{Greek}`. Returns false if there is none.
pub(super) fn read_class_escape(rest: &mut &str, out: &mut String) -> Result<bool, Error> {
    let start = *rest;
    let Some(mut after) = start.strip_prefix('\\') else {
        return Ok(false);
    };
    let set = match next_char(&mut after) {
        Some('d') => "[0-9]",
        Some('D') => "[^0-9]",
        Some('s') => r"[\t\n\x0C\r\x20]",
        Some('S') => r"[^\t\n\x0C\r\x20]",
        Some('w') => "[0-9A-Za-z_]",
        Some('W') => "[^0-9A-Za-z_]",
        Some(letter @ ('p' | 'P')) => {
            let (name, after) = property(start, after)?;
            let (negated, name) = match name.strip_prefix('^') {
                Some(name) => (letter == 'p', name),
                None => (letter == 'P', name),
            };
            let written = qualified_property(name)
                .ok_or_else(|| Error::new(INVALID_RANGE, between(start, after)))?;
            *out += if negated { r"\P" } else { r"\p" };
            *out += &written;
            *rest = after;
            return Ok(true);
        }
        Some(_) | None => return Ok(false),
    };
    *out += set;
    *rest = after;
    Ok(true)
}

/// Reads a Unicode property name: one letter, or a name in braces.
fn property<'a>(start: &str, after: &'a str) -> Result<(&'a str, &'a str), Error> {
    if let Some(inner) = after.strip_prefix('{') {
        return inner
            .split_once('}')
            .ok_or_else(|| Error::new(INVALID_RANGE, start));
    }
    let mut rest = after;
    match next_char(&mut rest) {
        Some(_) => Ok((between(after, rest), rest)),
        None => Err(Error::new(INVALID_RANGE, start)),
    }
}

/// Returns `{gc=L}` or `{sc=Greek}`. Without the prefix, the crate would accept properties that Go
/// rejects.
fn qualified_property(name: &str) -> Option<String> {
    let plain: String = name
        .chars()
        .filter(|c| !matches!(c, ' ' | '-' | '_'))
        .collect();
    let plain = plain.to_ascii_lowercase();
    let is_word = !plain.is_empty() && plain.bytes().all(|b| b.is_ascii_lowercase());
    // `Yi` is the one script whose name is as short as that of a category.
    let is_short = plain.len() <= 2 && plain != "yi";
    let is_category = is_short || CATEGORIES.split_whitespace().any(|own| own == plain);
    let class = if is_category { "gc" } else { "sc" };
    is_word.then(|| format!("{{{class}={plain}}}"))
}

/// Finds an unknown Unicode property in an otherwise valid pattern.
pub(super) fn find_unknown_property(pattern: &str) -> Option<Error> {
    let mut places = pattern.match_indices('\\').map(|(at, _)| &pattern[at..]);
    places.find_map(|start| {
        let mut rest = start;
        let mut out = String::new();
        let read = read_class_escape(&mut rest, &mut out);
        let wrong = read == Ok(true) && Regex::new(&out).is_err();
        wrong.then(|| Error::new(INVALID_RANGE, between(start, rest)))
    })
}

/// Reads a character, or a range such as `a-z`.
fn range(rest: &mut &str, whole: &str, out: &mut String) -> Result<(), Error> {
    let start = *rest;
    let low = read_class_char(rest, whole)?;
    push_literal(out, low);
    // A trailing dash is a literal.
    let dash = rest.strip_prefix('-');
    if let Some(after) = dash.filter(|after| !after.is_empty() && !after.starts_with(']')) {
        *rest = after;
        let high = read_class_char(rest, whole)?;
        if high < low {
            return Err(Error::new(INVALID_RANGE, between(start, rest)));
        }
        out.push('-');
        push_literal(out, high);
    }
    Ok(())
}

fn read_class_char(rest: &mut &str, whole: &str) -> Result<char, Error> {
    if rest.starts_with('\\') {
        return escape(rest);
    }
    next_char(rest).ok_or_else(|| Error::new(MISSING_BRACKET, whole))
}

/// Reads a single-character escape.
pub(super) fn escape(rest: &mut &str) -> Result<char, Error> {
    let start = *rest;
    next_char(rest);
    let Some(c) = next_char(rest) else {
        return Err(Error::new(TRAILING_BACKSLASH, ""));
    };
    let found = match c {
        'a' => Some('\u{7}'),
        'f' => Some('\u{c}'),
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        'v' => Some('\u{b}'),
        'x' => hexadecimal(rest),
        '0' => octal(c, rest),
        // A single digit would be a backreference, which RE2 does not support.
        '1'..='7' if rest.starts_with(|c: char| c.is_digit(8)) => octal(c, rest),
        other => (other.is_ascii() && !other.is_ascii_alphanumeric()).then_some(other),
    };
    found.ok_or_else(|| Error::new(INVALID_ESCAPE, between(start, rest)))
}

/// Reads up to two more octal digits.
fn octal(first: char, rest: &mut &str) -> Option<char> {
    let mut value = first.to_digit(8)?;
    for _ in 0..2 {
        let Some(digit) = rest.chars().next().and_then(|c| c.to_digit(8)) else {
            break;
        };
        value = value * 8 + digit;
        next_char(rest);
    }
    char::from_u32(value)
}

/// `41` or `{1F600}`.
fn hexadecimal(rest: &mut &str) -> Option<char> {
    let first = next_char(rest)?;
    if first != '{' {
        let second = next_char(rest)?;
        return char::from_u32(first.to_digit(16)? * 16 + second.to_digit(16)?);
    }
    let mut value = None;
    loop {
        match next_char(rest)? {
            '}' => return value.and_then(char::from_u32),
            digit => {
                let larger = value.unwrap_or(0) * 16 + digit.to_digit(16)?;
                if larger > u32::from(char::MAX) {
                    return None;
                }
                value = Some(larger);
            }
        }
    }
}
