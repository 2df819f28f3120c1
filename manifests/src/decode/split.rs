//! Splits a file into documents: at `---` lines, between JSON objects, and at the BOM of a
//! concatenated file.

use serde::de::IgnoredAny;

use super::encoding::BOM;

/// One document's bytes.
#[derive(Debug)]
pub(super) struct RawYamlDocument<'a> {
    /// 1-based index in the file.
    pub(super) index: usize,
    /// 1-based line at which `text` starts.
    pub(super) line: usize,
    /// The text from its `---` line, if any, up to the next one.
    pub(super) text: &'a [u8],
}

/// Splits a file with `\n` line endings into documents, skipping empty ones. It may stop after
/// `count_max` documents.
pub(super) fn split(text: &[u8], count_max: usize) -> Vec<RawYamlDocument<'_>> {
    let mut parts = split_json(text, count_max).unwrap_or_else(|| split_yaml(text, count_max));
    parts.retain(|part| has_content(part.text));
    for (index, part) in parts.iter_mut().enumerate() {
        part.index = index + 1;
    }
    parts
}

/// Splits before each `---` line, after each `...` line, and at the BOM of a concatenated file.
fn split_yaml(text: &[u8], count_max: usize) -> Vec<RawYamlDocument<'_>> {
    let mut parts = Vec::new();
    let mut start = 0;
    let mut start_line = 1;
    let mut at = 0;
    for (number, line) in text.split_inclusive(|b| *b == b'\n').enumerate() {
        let here = number + 1;
        let after = at + line.len();
        let cut = match find_concatenated_bom(line) {
            Some(mark) => Some((at + mark, at + mark + BOM.len(), here)),
            // What follows, directives included, belongs to the next document.
            None if is_marker(line, b"...") => Some((after, after, here + 1)),
            None => (is_marker(line, b"---") && !only_directives(&text[start..at]))
                .then_some((at, at, here)),
        };
        if let Some((end, next, next_line)) = cut {
            if has_content(&text[start..end]) {
                parts.push(raw_document(start_line, &text[start..end]));
            }
            if parts.len() >= count_max {
                return parts;
            }
            (start, start_line) = (next, next_line);
        }
        at = after;
    }
    parts.push(raw_document(start_line, &text[start..]));
    parts
}

fn raw_document(line: usize, text: &[u8]) -> RawYamlDocument<'_> {
    RawYamlDocument {
        index: 0,
        line,
        text,
    }
}

fn is_marker(line: &[u8], marker: &[u8]) -> bool {
    line.strip_prefix(marker)
        .is_some_and(|rest| rest.first().is_none_or(u8::is_ascii_whitespace))
}

/// Prefixes that a manifest can start with. A mid-line BOM before anything else is part of a
/// string.
const MANIFEST_PREFIXES: [&[u8]; 6] = [b"---", b"apiVersion:", b"kind:", b"{", b"#", b"%"];

/// Finds the BOM of a concatenated file, as after `cat a.yaml b.yaml`: at the start of a line, or
/// after a last line that had no newline.
fn find_concatenated_bom(line: &[u8]) -> Option<usize> {
    let mark = BOM.as_bytes();
    let first = line.iter().position(|byte| *byte == mark[0])?;
    let rest = &line[first..];
    let offset = first + rest.windows(mark.len()).position(|three| three == mark)?;
    let after = &line[offset + mark.len()..];
    let begins = offset == 0 || MANIFEST_PREFIXES.iter().any(|word| after.starts_with(word));
    begins.then_some(offset)
}

/// `%YAML 1.2` belongs to the document that the next `---` starts.
fn only_directives(text: &[u8]) -> bool {
    let mut lines = content_lines(text).peekable();
    lines.peek().is_some() && lines.all(|line| line.starts_with(b"%"))
}

/// Returns false if there are only blank lines, comments and markers.
fn has_content(text: &[u8]) -> bool {
    content_lines(text).any(|line| line != b"---" && line != b"...")
}

/// Returns the trimmed lines, without blank lines and comment lines.
fn content_lines(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let bare = text.split(|b| *b == b'\n').map(<[u8]>::trim_ascii);
    bare.filter(|line| !line.is_empty() && !line.starts_with(b"#"))
}

/// Splits concatenated JSON objects, as produced by several `kubectl get -o json` calls. Returns
/// `None` for anything else, including a single object, which the YAML parser handles with line
/// numbers.
fn split_json(text: &[u8], count_max: usize) -> Option<Vec<RawYamlDocument<'_>>> {
    if !text.trim_ascii_start().starts_with(b"{") {
        return None;
    }
    let mut stream = serde_json::Deserializer::from_slice(text).into_iter::<IgnoredAny>();
    let mut parts = Vec::new();
    let mut start = 0;
    let mut line = 1;
    while let Some(Ok(_)) = stream.next() {
        let end = stream.byte_offset();
        let object = &text[start..end];
        parts.push(raw_document(line, object));
        if parts.len() >= count_max {
            return Some(parts);
        }
        line += object.iter().filter(|byte| **byte == b'\n').count();
        start = end;
    }
    let rest = &text[start..];
    match rest.trim_ascii_start().first() {
        None => {}
        // A malformed object. The parser reports the error later.
        Some(b'{') => parts.push(raw_document(line, rest)),
        Some(_) => return None,
    }
    (parts.len() > 1).then_some(parts)
}
