//! Matches actual output against the expected lines.

use std::path::Path;

use serde_json::Value;

/// Matches any text within a line.
const ANY_TEXT: &str = "[..]";

/// Matches any number of lines or JSON array elements.
const ANY_LINES: &str = "...";

/// Returns true if the output matches the expected lines.
pub(crate) fn output_matches(expected: &[String], actual: &str) -> bool {
    let actual: Vec<_> = actual
        .lines()
        .filter(|line| !line.trim().is_empty())
        .collect();
    sequence_matches(
        expected,
        &actual,
        &|line| line.trim() == ANY_LINES,
        &|want, line| line_matches(want, line),
    )
}

/// Removes klog records from stderr, since they depend on timing (for example, when a timeout
/// cancels a watch). Two sources are kept: a failed discovery indicates a server bug, and some
/// versions log the command's own error.
pub(crate) fn without_klog(stderr: &str) -> String {
    const KEPT_SOURCES: [&str; 2] = ["memcache.go", "run.go"];
    let is_noise = |line: &str| klog_source(line).is_some_and(|file| !KEPT_SOURCES.contains(&file));
    let kept: Vec<&str> = stderr.lines().filter(|line| !is_noise(line)).collect();
    kept.join("\n")
}

/// The source file in a header such as `W0102 15:04:05.000000  123 reflector.go:492] `.
fn klog_source(line: &str) -> Option<&str> {
    let (header, _message) = line.strip_prefix(['I', 'W', 'E'])?.split_once("] ")?;
    let (numbers, source) = header.rsplit_once(' ')?;
    let is_numeric = |c: char| c.is_ascii_digit() || " :.".contains(c);
    let is_header = numbers.split_whitespace().count() == 3 && numbers.chars().all(is_numeric);
    is_header.then_some(source.split_once(':')?.0)
}

/// Returns true if the elements match pairwise, where `many` matches any number of them.
fn sequence_matches<A, B>(
    expected: &[A],
    actual: &[B],
    many: &impl Fn(&A) -> bool,
    one: &impl Fn(&A, &B) -> bool,
) -> bool {
    match (expected, actual) {
        ([], actual) => actual.is_empty(),
        ([first, rest @ ..], actual) if many(first) => {
            (0..=actual.len()).any(|skipped| sequence_matches(rest, &actual[skipped..], many, one))
        }
        ([_, ..], []) => false,
        ([first, rest @ ..], [line, others @ ..]) => {
            one(first, line) && sequence_matches(rest, others, many, one)
        }
    }
}

/// Matches one line. A JSON pattern must be a subset of the line; other lines are compared as text.
fn line_matches(pattern: &str, line: &str) -> bool {
    let value = |text: &str| serde_json::from_str::<Value>(text).ok();
    match value(pattern).filter(Value::is_object) {
        Some(wanted) => value(line).is_some_and(|line| json_contains(&wanted, &line)),
        None => text_matches(&collapse_spaces(pattern), &collapse_spaces(line)),
    }
}

/// Returns true if `value` contains everything in `wanted`. `null` requires a field to be absent.
fn json_contains(wanted: &Value, value: &Value) -> bool {
    match (wanted, value) {
        (Value::String(any), _) if any == ANY_TEXT => true,
        (Value::String(wanted), Value::String(value)) => text_matches(wanted, value),
        (Value::Object(wanted), Value::Object(value)) => wanted
            .iter()
            .all(|(key, wanted)| json_contains(wanted, value.get(key).unwrap_or(&Value::Null))),
        (Value::Array(wanted), Value::Array(value)) => sequence_matches(
            wanted,
            value,
            &|element| element == ANY_LINES,
            &json_contains,
        ),
        (wanted, value) => wanted == value,
    }
}

fn text_matches(pattern: &str, line: &str) -> bool {
    let mut pieces = pattern.split(ANY_TEXT);
    let first = pieces.next().unwrap_or_default();
    let Some(mut rest) = line.strip_prefix(first) else {
        return false;
    };
    let pieces: Vec<_> = pieces.collect();
    let Some((last, middle)) = pieces.split_last() else {
        return rest.is_empty();
    };
    for piece in middle {
        let Some(at) = rest.find(piece) else {
            return false;
        };
        rest = &rest[at + piece.len()..];
    }
    rest.ends_with(last)
}

/// Collapses runs of spaces, since column widths depend on variable cells such as ages.
fn collapse_spaces(line: &str) -> String {
    let text = line.trim_end().replace('\t', " ");
    let indent = text.len() - text.trim_start().len();
    let words: Vec<_> = text.split_whitespace().collect();
    format!("{}{}", &text[..indent], words.join(" "))
}

pub(crate) fn lines_match_with_wildcards(_: &Path) {
    let lines = |text: &str| text.lines().map(str::to_owned).collect::<Vec<_>>();
    assert!(output_matches(
        &lines("NAME AGE\na [..]s"),
        "NAME   AGE\n\na      5s \n"
    ));
    assert!(output_matches(&lines("...\nb\n..."), "a\nb\nc\n"));
    assert!(output_matches(&lines("..."), ""));
    assert!(!output_matches(&lines("a"), "a\nb\n"));
    assert!(!output_matches(&lines("  a"), "a\n"));
    assert!(!output_matches(&lines("a[..]b[..]c"), "abd"));
    assert!(output_matches(&lines("a[..]b[..]c"), "a1b2c"));
    let cancelled = "W1226 00:54:29.123456   81 reflector.go:492] watch ended with error";
    let kept = "Error [a b c d:1] e\nE1226 00:54:29.123456 81 memcache.go:265] no API group list";
    assert_eq!(without_klog(&format!("{cancelled}\n{kept}\n")), kept);
}

pub(crate) fn json_matches_by_subset(_: &Path) {
    let actual = r#"{"b":{"c":"text","n":null},"a":[1,{"x":2},3]}"#;
    let holds = |wanted: &str| output_matches(&[wanted.to_owned()], actual);
    assert!(holds(r#"{"b":{"c":"t[..]t","n":null,"absent":null}}"#));
    assert!(holds(r#"{"a":["...",{"x":2},"..."],"b":"[..]"}"#));
    assert!(!holds(r#"{"a":[1,2,3]}"#));
    assert!(!holds(r#"{"a":[1,"..."],"b":{"c":null}}"#));
    assert!(!holds(r#"{"absent":"x"}"#));
}
