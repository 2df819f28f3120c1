//! `ext.Strings` version 2 and the standard string methods. Indexes count characters, not bytes.

use super::{FunctionResult, string_value};
use crate::cost::CostMeter;
use crate::error::Error;
use crate::value::{CelList, Value};

/// Dispatches the string methods.
pub(super) fn call<'a>(
    name: &str,
    args: &[Value<'a>],
    meter: &CostMeter,
) -> Option<FunctionResult<'a>> {
    if name == "join"
        && let [Value::List(list), rest @ ..] = args
    {
        return Some(join(list, rest, meter));
    }
    let [Value::String(text), rest @ ..] = args else {
        return None;
    };
    let text: &str = text;
    Some(match (name, rest) {
        ("startsWith", [Value::String(other)]) => Ok(Value::Bool(text.starts_with(&**other))),
        ("endsWith", [Value::String(other)]) => Ok(Value::Bool(text.ends_with(&**other))),
        ("contains", [Value::String(other)]) => Ok(Value::Bool(text.contains(&**other))),
        ("lowerAscii", []) => Ok(text.to_ascii_lowercase().into()),
        ("upperAscii", []) => Ok(text.to_ascii_uppercase().into()),
        ("trim", []) => Ok(string_value(text.trim())),
        ("reverse", []) => Ok(text.chars().rev().collect::<String>().into()),
        ("charAt", [Value::Int(n)]) => char_at(text, *n),
        ("indexOf", [Value::String(other)]) => index_of(text, other, 0),
        ("indexOf", [Value::String(other), Value::Int(from)]) => index_of(text, other, *from),
        ("lastIndexOf", [Value::String(other)]) => last_index_of(text, other, None),
        ("lastIndexOf", [Value::String(other), Value::Int(from)]) => {
            last_index_of(text, other, Some(*from))
        }
        ("substring", [Value::Int(start)]) => {
            let end = text.chars().count();
            substring(text, *start, i64::try_from(end).unwrap_or(i64::MAX))
        }
        ("substring", [Value::Int(start), Value::Int(end)]) => substring(text, *start, *end),
        ("replace", [Value::String(old), Value::String(new)]) => replace(text, old, new, -1, meter),
        ("replace", [Value::String(old), Value::String(new), Value::Int(n)]) => {
            replace(text, old, new, *n, meter)
        }
        ("split", [Value::String(by)]) => split(text, by, -1, meter),
        ("split", [Value::String(by), Value::Int(n)]) => split(text, by, *n, meter),
        ("format", [Value::List(values)]) => super::printf::format(text, values, meter),
        _ => return None,
    })
}

/// Dispatches `strings.quote` and `jsonpatch.escapeKey`.
pub(super) fn function<'a>(name: &str, args: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    match (name, args) {
        ("strings.quote", [Value::String(text)]) => Some(Ok(quoted(text).into())),
        ("jsonpatch.escapeKey", [Value::String(key)]) => {
            Some(Ok(key.replace('~', "~0").replace('/', "~1").into()))
        }
        _ => None,
    }
}

fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{c}' => out.push_str("\\f"),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{b}' => out.push_str("\\v"),
            '\\' => out.push_str("\\\\"),
            '"' => out.push_str("\\\""),
            other => out.push(other),
        }
    }
    out.push('"');
    out
}

fn out_of_range(n: i64) -> Error {
    Error::other(format!("index out of range: {n}"))
}

fn index_value(n: usize) -> Value<'static> {
    Value::Int(i64::try_from(n).unwrap_or(i64::MAX))
}

fn char_at<'a>(text: &str, n: i64) -> FunctionResult<'a> {
    let index = usize::try_from(n).map_err(|_error| out_of_range(n))?;
    match text.chars().nth(index) {
        Some(c) => Ok(c.to_string().into()),
        None if index == text.chars().count() => Ok(string_value("")),
        None => Err(out_of_range(n)),
    }
}

/// Returns the byte offset of the `n`th character, or of the end of the string.
fn byte_offset(text: &str, n: i64) -> Option<usize> {
    let n = usize::try_from(n).ok()?;
    let ends = text.char_indices().map(|(at, _)| at).chain([text.len()]);
    ends.into_iter().nth(n)
}

fn index_of<'a>(text: &str, other: &str, from: i64) -> FunctionResult<'a> {
    let start = byte_offset(text, from).ok_or_else(|| out_of_range(from))?;
    Ok(match text[start..].find(other) {
        Some(at) => index_value(text[..start + at].chars().count()),
        None => Value::Int(-1),
    })
}

fn last_index_of<'a>(text: &str, other: &str, from: Option<i64>) -> FunctionResult<'a> {
    let mut end = text.len();
    if let Some(from) = from {
        let start = byte_offset(text, from).ok_or_else(|| out_of_range(from))?;
        end = (start + other.len()).min(text.len());
    }
    // If the end is inside a character, no match can end there.
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    Ok(match text[..end].rfind(other) {
        Some(at) => index_value(text[..at].chars().count()),
        None => Value::Int(-1),
    })
}

fn substring<'a>(text: &str, start: i64, end: i64) -> FunctionResult<'a> {
    if start > end {
        let text = format!("invalid substring range. start: {start}, end: {end}");
        return Err(Error::other(text));
    }
    let first = byte_offset(text, start).ok_or_else(|| out_of_range(start))?;
    let last = byte_offset(text, end).ok_or_else(|| out_of_range(end))?;
    Ok(string_value(&text[first..last]))
}

/// Replaces substrings. The result's cost is charged before it is built.
fn replace<'a>(
    text: &str,
    old: &str,
    new: &str,
    limit: i64,
    meter: &CostMeter,
) -> FunctionResult<'a> {
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let count = if old.is_empty() {
        text.chars().count() + 1
    } else {
        text.matches(old).count()
    };
    let result = count.min(limit).saturating_mul(new.len());
    meter.charge((result / 10).saturating_add(count / 10))?;
    Ok(text.replacen(old, new, limit).into())
}

fn split<'a>(text: &str, by: &str, limit: i64, meter: &CostMeter) -> FunctionResult<'a> {
    meter.charge(text.len())?;
    let limit = usize::try_from(limit).unwrap_or(usize::MAX);
    let parts: Vec<Value<'a>> = match (by, limit) {
        (_, 0) => Vec::new(),
        ("", _) if text.is_empty() => Vec::new(),
        ("", _) => characters(text, limit),
        _ => text.splitn(limit, by).map(string_value).collect(),
    };
    Ok(parts.into())
}

fn characters<'a>(text: &str, limit: usize) -> Vec<Value<'a>> {
    let mut parts = Vec::new();
    let mut rest = text;
    while let Some(c) = rest.chars().next() {
        if parts.len() + 1 == limit {
            break;
        }
        let (head, tail) = rest.split_at(c.len_utf8());
        parts.push(string_value(head));
        rest = tail;
    }
    if !rest.is_empty() {
        parts.push(string_value(rest));
    }
    parts
}

fn join<'a>(list: &CelList<'a>, rest: &[Value<'a>], meter: &CostMeter) -> FunctionResult<'a> {
    let by = match rest {
        [] => "",
        [Value::String(by)] => by,
        _ => return Err(Error::NoSuchOverload),
    };
    let mut out = String::new();
    for (n, item) in list.iter().enumerate() {
        let Value::String(text) = &item else {
            let shown = item.display();
            return Err(Error::other(format!("join: invalid input: {shown}")));
        };
        meter.charge(1 + (by.len() + text.len()) / 10)?;
        if n > 0 {
            out.push_str(by);
        }
        out.push_str(text);
    }
    Ok(out.into())
}
