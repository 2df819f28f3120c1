//! JSONPath templates, which are text with paths in braces: `{.metadata.name}{"
//! "}`, `{range .items[*]}…{end}`.

use serde_json::Value;

use super::{IndexOutOfBounds, JsonPathExpr, LazyList, find_top_level, unquote, unquoted_text};

/// A parsed template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonPathTemplate(Vec<JsonPathTemplatePart>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum JsonPathTemplatePart {
    Text(String),
    Path(JsonPathExpr),
    /// Parts that are rendered once for each match of the path.
    Range(JsonPathExpr, Vec<JsonPathTemplatePart>),
}

impl JsonPathTemplate {
    /// Parses `text {.a.b} text`. Text without braces is a single path.
    ///
    /// # Errors
    /// Returns a message that describes the syntax error.
    pub fn parse(text: &str) -> Result<Self, String> {
        if !text.contains('{') {
            return Ok(Self(vec![JsonPathTemplatePart::Path(JsonPathExpr::parse(
                text,
            )?)]));
        }
        // The open ranges, each with the parts that precede it.
        let mut open: Vec<(JsonPathExpr, Vec<JsonPathTemplatePart>)> = Vec::new();
        let mut parts = Vec::new();
        let mut rest = text;
        while let Some((before, after)) = rest.split_once('{') {
            push_text(&mut parts, before);
            let end = find_top_level(after, |rest| rest.starts_with('}'));
            let end = end.ok_or_else(|| format!("{text:?} lacks a closing brace"))?;
            let inside = after[..end].trim();
            if let Some(literal) = unquote(inside) {
                push_text(&mut parts, &unescape(literal));
            } else if let Some(path) = inside.strip_prefix("range ") {
                open.push((JsonPathExpr::parse(path)?, std::mem::take(&mut parts)));
            } else if inside == "end" {
                let (path, outer) = open.pop().ok_or("`end` without a `range`")?;
                close_range(&mut parts, path, outer);
            } else {
                parts.push(JsonPathTemplatePart::Path(JsonPathExpr::parse(inside)?));
            }
            rest = &after[end + 1..];
        }
        push_text(&mut parts, rest);
        // As in kubectl, a range without `end` extends to the end of the template.
        while let Some((path, outer)) = open.pop() {
            close_range(&mut parts, path, outer);
        }
        Ok(Self(parts))
    }

    /// Renders the template. Multiple matches of one path are separated by spaces.
    #[must_use]
    pub fn render(&self, value: &Value) -> String {
        let mut out = String::new();
        render(&self.0, value, &mut out);
        out
    }

    /// Like [`Self::check_bounds`] and then [`Self::render`], for a List.
    ///
    /// # Errors
    /// Returns an index that is outside an existing list.
    pub fn render_list(&self, list: LazyList<'_>) -> Result<String, IndexOutOfBounds> {
        let mut out = String::new();
        for part in &self.0 {
            let mut separator = "";
            match part {
                JsonPathTemplatePart::Text(text) => out.push_str(text),
                JsonPathTemplatePart::Path(path) => list.visit(path, |found| {
                    out.push_str(std::mem::replace(&mut separator, " "));
                    out.push_str(&unquoted_text(found));
                    Ok(())
                })?,
                JsonPathTemplatePart::Range(path, repeated) => list.visit(path, |found| {
                    render(repeated, found, &mut out);
                    check_bounds(repeated, found)
                })?,
            }
        }
        Ok(out)
    }

    /// Returns true if the template has paths, and none can reach the `items` of a List.
    #[must_use]
    pub fn is_for_one_object(&self) -> bool {
        let paths = Vec::from_iter(self.0.iter().filter_map(|part| match part {
            JsonPathTemplatePart::Text(_) => None,
            JsonPathTemplatePart::Path(path) | JsonPathTemplatePart::Range(path, _) => Some(path),
        }));
        !paths.is_empty() && !paths.iter().any(|path| path.may_read("items"))
    }

    /// Checks the indexes of all paths.
    ///
    /// # Errors
    /// Returns the first index that is outside an existing list.
    pub fn check_bounds(&self, value: &Value) -> Result<(), IndexOutOfBounds> {
        check_bounds(&self.0, value)
    }
}

fn check_bounds(parts: &[JsonPathTemplatePart], value: &Value) -> Result<(), IndexOutOfBounds> {
    parts.iter().try_for_each(|part| match part {
        JsonPathTemplatePart::Text(_) => Ok(()),
        JsonPathTemplatePart::Path(path) => path.check_bounds(value),
        JsonPathTemplatePart::Range(path, repeated) => {
            path.check_bounds(value)?;
            let mut matches = path.all(value).into_iter();
            matches.try_for_each(|value| check_bounds(repeated, value))
        }
    })
}

/// Closes a range: `parts` becomes the preceding parts followed by the range.
fn close_range(
    parts: &mut Vec<JsonPathTemplatePart>,
    path: JsonPathExpr,
    outer: Vec<JsonPathTemplatePart>,
) {
    let repeated = std::mem::replace(parts, outer);
    parts.push(JsonPathTemplatePart::Range(path, repeated));
}

fn render(parts: &[JsonPathTemplatePart], value: &Value, out: &mut String) {
    for part in parts {
        match part {
            JsonPathTemplatePart::Text(text) => out.push_str(text),
            JsonPathTemplatePart::Path(path) => {
                let found: Vec<_> = path.all(value).into_iter().map(unquoted_text).collect();
                out.push_str(&found.join(" "));
            }
            JsonPathTemplatePart::Range(path, repeated) => {
                for value in path.all(value) {
                    render(repeated, value, out);
                }
            }
        }
    }
}

fn push_text(parts: &mut Vec<JsonPathTemplatePart>, text: &str) {
    if !text.is_empty() {
        parts.push(JsonPathTemplatePart::Text(text.to_owned()));
    }
}

/// Expands `\n`, `\t` and `\r`. Any other escaped character is taken literally.
fn unescape(text: &str) -> String {
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        out.push(match c {
            '\\' => match chars.next() {
                Some('n') => '\n',
                Some('t') => '\t',
                Some('r') => '\r',
                other => other.unwrap_or('\\'),
            },
            _ => c,
        });
    }
    out
}
