//! Splits a file into documents: at `---` lines, and between JSON objects.

use serde::de::IgnoredAny;

/// One document's text.
#[derive(Debug)]
pub(super) struct RawYamlDocument<'a> {
    /// 1-based index in the file.
    pub(super) index: usize,
    /// 1-based line at which `text` starts.
    pub(super) line: usize,
    /// The text from its `---` line, if any, up to the next one.
    pub(super) text: &'a str,
}

impl<'a> RawYamlDocument<'a> {
    const fn new(line: usize, text: &'a str) -> Self {
        Self {
            index: 0,
            line,
            text,
        }
    }

    /// Returns the line at which the document's value starts.
    pub(super) fn value_line(&self) -> usize {
        let starts_value = |line: &str| {
            !line.starts_with('%') && has_content(line.strip_prefix("---").unwrap_or(line))
        };
        self.line + self.text.lines().position(starts_value).unwrap_or(0)
    }
}

/// Splits a file with `\n` line endings into documents, skipping empty ones. It may stop after
/// `count_max` documents.
pub(super) fn split(text: &str, count_max: usize) -> Vec<RawYamlDocument<'_>> {
    let mut parts = split_json(text, count_max).unwrap_or_else(|| split_yaml(text, count_max));
    parts.retain(|part| has_content(part.text));
    for (index, part) in parts.iter_mut().enumerate() {
        part.index = index + 1;
    }
    parts
}

/// Splits before each `---` line, and after each `...` line.
fn split_yaml(text: &str, count_max: usize) -> Vec<RawYamlDocument<'_>> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut start_line = 1;
    let mut at = 0;
    for (number, line) in (1..).zip(text.split_inclusive('\n')) {
        let after = at + line.len();
        let cut = if is_marker(line, "...") {
            // What follows, directives included, belongs to the next document.
            Some((after, number + 1))
        } else if is_marker(line, "---") && !only_directives(&text[start..at]) {
            Some((at, number))
        } else {
            None
        };
        if let Some((end, next_line)) = cut {
            if has_content(&text[start..end]) {
                parts.push(RawYamlDocument::new(start_line, &text[start..end]));
            }
            if parts.len() >= count_max {
                return parts;
            }
            start = end;
            start_line = next_line;
        }
        at = after;
    }
    parts.push(RawYamlDocument::new(start_line, &text[start..]));
    parts
}

fn is_marker(line: &str, marker: &str) -> bool {
    line.strip_prefix(marker)
        .is_some_and(|rest| rest.as_bytes().first().is_none_or(u8::is_ascii_whitespace))
}

/// `%YAML 1.2` belongs to the document that the next `---` starts.
fn only_directives(text: &str) -> bool {
    let mut lines = content_lines(text).peekable();
    lines.peek().is_some() && lines.all(|line| line.starts_with('%'))
}

/// Returns false if there are only blank lines, comments and markers.
fn has_content(text: &str) -> bool {
    content_lines(text).any(|line| line != "---" && line != "...")
}

/// Returns the trimmed lines, without blank lines and comment lines.
fn content_lines(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .map(str::trim_ascii)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
}

/// Splits concatenated JSON objects, as produced by several `kubectl get -o json` calls. Returns
/// `None` for anything else, including a single object.
fn split_json(text: &str, count_max: usize) -> Option<Vec<RawYamlDocument<'_>>> {
    if !text.trim_ascii_start().starts_with('{') {
        return None;
    }
    let mut stream = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    let mut parts = Vec::new();
    let mut start = 0;
    let mut line = 1;
    while let Some(Ok(_)) = stream.next() {
        let end = stream.byte_offset();
        let object = &text[start..end];
        parts.push(RawYamlDocument::new(line, object));
        if parts.len() >= count_max {
            return Some(parts);
        }
        line += object.matches('\n').count();
        start = end;
    }
    let rest = &text[start..];
    match rest.trim_ascii_start().chars().next() {
        None => {}
        // A malformed object. The parser reports the error later.
        Some('{') => parts.push(RawYamlDocument::new(line, rest)),
        Some(_) => return None,
    }
    (parts.len() > 1).then_some(parts)
}
