//! Regular expressions in Go (RE2) syntax, as used in Kubernetes schema patterns and in CEL's
//! `matches`, `find` and `findAll`.
//!
//! The `regex` crate matches like RE2 but parses differently: its `\w` and `\d` are Unicode-aware,
//! `[`, `&&` and `--` are operators inside classes, and it lacks `\Q...\E`. This module parses a
//! pattern by Go's rules (`regexp/syntax`) and translates it to an equivalent one for the crate.
//! Captures are dropped because nothing uses them. Errors use Go's wording.

mod class;

use std::cell::RefCell;
use std::collections::BTreeMap;

use regex::{Regex, RegexBuilder};

/// A syntax error, as Go would report it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("error parsing regexp: {problem}: `{place}`")]
pub struct Error {
    problem: &'static str,
    /// The invalid part of the pattern.
    place: String,
}

impl Error {
    fn new(problem: &'static str, place: &str) -> Self {
        let place = place.to_owned();
        Self { problem, place }
    }
}

/// Maximum compiled size in bytes of a schema pattern. It is generous because only users who may
/// define kinds write these.
pub const BYTES_MAX: usize = 10 << 20;

/// Maximum product of nested repetition counts.
const REPEAT_MAX: u32 = 1_000;

const MISSING_PAREN: &str = "missing closing )";
const UNEXPECTED_PAREN: &str = "unexpected )";
const NAMED_CAPTURE: &str = "invalid named capture";
const PERL_SYNTAX: &str = "invalid or unsupported Perl syntax";
const MISSING_ARGUMENT: &str = "missing argument to repetition operator";
const NESTED_REPETITION: &str = "invalid nested repetition operator";
const REPEAT_COUNT: &str = "invalid repeat count";
const TOO_LARGE: &str = "expression too large";
const TOO_DEEP: &str = "expression nests too deeply";

/// Compiles a pattern to at most `bytes_max` bytes.
///
/// # Errors
/// The pattern is invalid or too large. The message uses Go's wording.
pub fn compile(pattern: &str, bytes_max: usize) -> Result<Regex, Error> {
    let written = translate(pattern)?;
    let built = RegexBuilder::new(&written).size_limit(bytes_max).build();
    built.map_err(|error| {
        if matches!(error, regex::Error::CompiledTooBig(_)) {
            return Error::new(TOO_LARGE, pattern);
        }
        class::find_unknown_property(pattern).unwrap_or_else(|| Error::new(TOO_DEEP, pattern))
    })
}

/// Like [`compile`], for a pattern that a definition or a policy enforces.
///
/// Validation refuses a new pattern that is not Go's, but an update may keep a stored one. Without a
/// regular expression its rule could admit everything, so it is read in the `regex` crate's syntax.
///
/// # Errors
/// That of [`compile`], if the pattern is valid in neither syntax.
pub fn compile_stored(pattern: &str, bytes_max: usize) -> Result<Regex, Error> {
    compile(pattern, bytes_max).or_else(|error| {
        let built = RegexBuilder::new(pattern).size_limit(bytes_max).build();
        built.ok().ok_or(error)
    })
}

/// Maximum compiled size in bytes of a constraint pattern. Any user can write one, and it is
/// matched against every agent.
const CONSTRAINT_BYTES_MAX: usize = 1 << 20;

/// Maximum number of compiled constraint patterns cached per thread.
const CACHE_MAX: usize = 64;

thread_local! {
    static CACHE: RefCell<BTreeMap<String, Option<Regex>>> = const { RefCell::new(BTreeMap::new()) };
}

/// Checks that a constraint can use the pattern.
///
/// # Errors
/// The pattern is invalid or too large.
pub fn check_constraint(pattern: &str) -> Result<(), Error> {
    translate(pattern)?;
    compile(&format!("^(?:{pattern})$"), CONSTRAINT_BYTES_MAX).map(drop)
}

/// Returns true if the pattern matches the whole text. An invalid pattern matches nothing.
#[must_use]
pub(crate) fn matches_whole(pattern: &str, text: &str) -> bool {
    let matches = |regex: &Option<Regex>| regex.as_ref().is_some_and(|regex| regex.is_match(text));
    CACHE.with_borrow_mut(|cache| {
        if let Some(known) = cache.get(pattern) {
            return matches(known);
        }
        if cache.len() >= CACHE_MAX {
            cache.clear();
        }
        let whole = format!("^(?:{pattern})$");
        let regex = compile(&whole, CONSTRAINT_BYTES_MAX).ok();
        matches(cache.entry(pattern.to_owned()).or_insert(regex))
    })
}

/// Translates a Go pattern to the syntax of the `regex` crate.
fn translate(pattern: &str) -> Result<String, Error> {
    let mut reader = GoRegexTranslator {
        pattern,
        rest: pattern,
        out: String::with_capacity(2 * pattern.len()),
        outer: Vec::new(),
        copies: 1,
        last: None,
        repeated: None,
    };
    while !reader.rest.is_empty() {
        reader.step()?;
    }
    if reader.outer.is_empty() {
        Ok(reader.out)
    } else {
        Err(Error::new(MISSING_PAREN, pattern))
    }
}

/// Translates a pattern from left to right.
struct GoRegexTranslator<'a> {
    pattern: &'a str,
    rest: &'a str,
    out: String,
    /// For each open group, the value of `copies` before it.
    outer: Vec<u32>,
    /// The largest product of nested repetition counts in the current group.
    copies: u32,
    /// The repetition product of the last atom, or `None` if there is nothing to repeat.
    last: Option<u32>,
    /// The text from the last repetition operator on, if nothing has followed it.
    repeated: Option<&'a str>,
}

impl<'a> GoRegexTranslator<'a> {
    fn step(&mut self) -> Result<(), Error> {
        let start = self.rest;
        let repeated = self.repeated.take();
        let Some(c) = class::next_char(&mut self.rest) else {
            return Ok(());
        };
        match c {
            '(' => self.open(start)?,
            ')' => self.close()?,
            '|' => {
                self.out.push('|');
                self.last = None;
            }
            '^' | '$' | '.' => {
                self.out.push(c);
                self.atom();
            }
            '[' => {
                self.rest = start;
                class::read_bracket_class(&mut self.rest, &mut self.out)?;
                self.atom();
            }
            '*' | '+' | '?' => {
                self.out.push(c);
                self.repeat(start, repeated, None)?;
            }
            '{' => match parse_repeat_counts(start) {
                Some((after, counts)) => {
                    self.rest = after;
                    self.counted(start, repeated, counts)?;
                }
                None => self.literal('{'),
            },
            '\\' => self.escape(start)?,
            other => self.literal(other),
        }
        Ok(())
    }

    /// Records that a repeatable atom was written.
    fn atom(&mut self) {
        self.last = Some(1);
    }

    fn literal(&mut self, c: char) {
        class::push_literal(&mut self.out, c);
        self.atom();
    }

    /// `(`, `(?:`, `(?P<name>`, `(?<name>`, `(?i)` and `(?i:`.
    fn open(&mut self, start: &'a str) -> Result<(), Error> {
        let Some(after) = start.strip_prefix("(?") else {
            self.enter("(?:");
            return Ok(());
        };
        let named = after.strip_prefix("P<").or_else(|| after.strip_prefix('<'));
        if let Some(rest) = named.filter(|rest| !rest.is_empty()) {
            self.rest = skip_capture_name(start, rest)?;
            self.enter("(?:");
            return Ok(());
        }
        let (flags, end, rest) = parse_flags(start, after)?;
        self.rest = rest;
        if end == ':' {
            self.enter(&format!("(?{flags}:"));
            return Ok(());
        }
        if !flags.is_empty() {
            self.out += &format!("(?{flags})");
        }
        self.last = None;
        Ok(())
    }

    fn enter(&mut self, opening: &str) {
        self.out += opening;
        self.outer.push(self.copies);
        self.copies = 1;
        self.last = None;
    }

    fn close(&mut self) -> Result<(), Error> {
        let outer = self.outer.pop();
        let outer = outer.ok_or_else(|| Error::new(UNEXPECTED_PAREN, self.pattern))?;
        self.out.push(')');
        self.last = Some(self.copies);
        self.copies = self.copies.max(outer);
        Ok(())
    }

    /// Translates `{2}`, `{2,}` or `{2,5}`. A count that overflowed is `None`.
    fn counted(
        &mut self,
        start: &'a str,
        repeated: Option<&'a str>,
        (min, max): (Option<u32>, RepeatUpperBound),
    ) -> Result<(), Error> {
        let wrong = || Error::new(REPEAT_COUNT, between(start, self.rest));
        let min = min.filter(|min| *min <= REPEAT_MAX);
        let min = min.ok_or_else(wrong)?;
        let count = match max {
            RepeatUpperBound::Same => {
                self.out += &format!("{{{min}}}");
                min
            }
            RepeatUpperBound::Unbounded => {
                self.out += &format!("{{{min},}}");
                min
            }
            RepeatUpperBound::Number(Some(max)) if (min..=REPEAT_MAX).contains(&max) => {
                self.out += &format!("{{{min},{max}}}");
                max
            }
            RepeatUpperBound::Number(_) => return Err(wrong()),
        };
        self.repeat(
            start,
            repeated,
            Some((count, max == RepeatUpperBound::Unbounded)),
        )
    }

    /// Reads the optional `?` after a repetition and validates the repetition. `count` is the
    /// number of copies and whether it is unbounded.
    fn repeat(
        &mut self,
        start: &'a str,
        repeated: Option<&'a str>,
        count: Option<(u32, bool)>,
    ) -> Result<(), Error> {
        if let Some(after) = self.rest.strip_prefix('?') {
            self.out.push('?');
            self.rest = after;
        }
        if let Some(first) = repeated {
            return Err(Error::new(NESTED_REPETITION, between(first, self.rest)));
        }
        let within = self.last;
        let within =
            within.ok_or_else(|| Error::new(MISSING_ARGUMENT, between(start, self.rest)))?;
        let copies = match count {
            // `x{0}` expands to nothing, whatever `x` contains.
            Some((0, false)) => 1,
            Some((count, _)) => within * count.max(1),
            None => within,
        };
        if copies > REPEAT_MAX {
            return Err(Error::new(REPEAT_COUNT, between(start, self.rest)));
        }
        self.last = Some(copies);
        self.copies = self.copies.max(copies);
        self.repeated = Some(start);
        Ok(())
    }

    fn escape(&mut self, start: &'a str) -> Result<(), Error> {
        let mut after = self.rest;
        let assertion = match class::next_char(&mut after) {
            Some('A') => r"\A",
            Some('z') => r"\z",
            Some('b') => r"(?-u:\b)",
            Some('B') => r"(?-u:\B)",
            Some('Q') => {
                let (literal, rest) = after.split_once(r"\E").unwrap_or((after, ""));
                literal.chars().for_each(|c| self.literal(c));
                self.rest = rest;
                return Ok(());
            }
            Some(_) | None => {
                self.rest = start;
                if class::read_class_escape(&mut self.rest, &mut self.out)? {
                    self.atom();
                } else {
                    let c = class::escape(&mut self.rest)?;
                    self.literal(c);
                }
                return Ok(());
            }
        };
        self.out += assertion;
        self.rest = after;
        self.atom();
        Ok(())
    }
}

/// Returns the part of `start` that precedes its suffix `rest`.
fn between<'a>(start: &'a str, rest: &str) -> &'a str {
    &start[..start.len() - rest.len()]
}

/// Validates and skips the name of a capture group.
fn skip_capture_name<'a>(start: &str, rest: &'a str) -> Result<&'a str, Error> {
    let Some((name, after)) = rest.split_once('>') else {
        return Err(Error::new(NAMED_CAPTURE, start));
    };
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if !name.is_empty() && name.chars().all(is_word) {
        Ok(after)
    } else {
        Err(Error::new(NAMED_CAPTURE, between(start, after)))
    }
}

/// Reads flags such as `i-s` and the character that ends them, `)` or `:`.
fn parse_flags<'a>(start: &str, mut rest: &'a str) -> Result<(String, char, &'a str), Error> {
    let mut on = String::new();
    let mut off = String::new();
    let mut clears = false;
    while let Some(c) = class::next_char(&mut rest) {
        match c {
            'i' | 'm' | 's' | 'U' => {
                on.retain(|flag| flag != c);
                off.retain(|flag| flag != c);
                if clears { &mut off } else { &mut on }.push(c);
            }
            '-' if !clears => clears = true,
            ')' | ':' if !clears => return Ok((on, c, rest)),
            ')' | ':' if !off.is_empty() => return Ok((format!("{on}-{off}"), c, rest)),
            _ => break,
        }
    }
    Err(Error::new(PERL_SYNTAX, between(start, rest)))
}

/// The upper bound of a counted repetition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RepeatUpperBound {
    /// `{2}`.
    Same,
    /// `{2,}`.
    Unbounded,
    /// `{2,5}`. `None` if the number overflows.
    Number(Option<u32>),
}

/// Parses `{2}`, `{2,}` or `{2,5}`. Any other brace is a literal.
fn parse_repeat_counts(start: &str) -> Option<(&str, (Option<u32>, RepeatUpperBound))> {
    let (inner, after) = start.strip_prefix('{')?.split_once('}')?;
    let (min, max) = match inner.split_once(',') {
        None => (inner, RepeatUpperBound::Same),
        Some((min, "")) => (min, RepeatUpperBound::Unbounded),
        Some((min, max)) => (min, RepeatUpperBound::Number(number(max)?)),
    };
    Some((after, (number(min)?, max)))
}

/// Parses a decimal number without leading zeros. The inner value is `None` on overflow.
fn number(text: &str) -> Option<Option<u32>> {
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    (digits && (text == "0" || !text.starts_with('0'))).then(|| text.parse().ok())
}

#[cfg(test)]
mod tests;
