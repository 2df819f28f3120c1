//! Serializes objects as YAML like `kubectl get -o yaml`: sorted keys, lists not indented.

use serde_json::{Map, Value};

use super::scalar;

/// Returns the object as YAML with a final newline. The output round-trips through `decode`.
#[must_use]
pub fn to_yaml(value: &Value) -> String {
    let mut out = String::new();
    match value {
        Value::Object(fields) if !fields.is_empty() => write_mapping(fields, 0, &mut out),
        Value::Array(items) if !items.is_empty() => write_sequence(items, 0, &mut out),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::Array(_) | Value::Object(_) => {
            out.push_str(&format!("{value}\n"));
        }
        // A block scalar at the root could contain a `---` line.
        Value::String(text) => out.push_str(&format!("{}\n", quoted(text))),
    }
    out
}

fn pad(indent: usize, out: &mut String) {
    out.extend(std::iter::repeat_n(' ', indent));
}

fn write_mapping(fields: &Map<String, Value>, indent: usize, out: &mut String) {
    let mut sorted: Vec<_> = fields.iter().collect();
    sorted.sort_by_key(|(key, _)| *key);
    for (index, (key, value)) in sorted.into_iter().enumerate() {
        // The first field of a list item follows its dash on the same line.
        if index > 0 || out.is_empty() || out.ends_with('\n') {
            pad(indent, out);
        }
        out.push_str(&if is_plain(key) {
            key.clone()
        } else {
            quoted(key)
        });
        out.push(':');
        match value {
            Value::Object(inner) if !inner.is_empty() => {
                out.push('\n');
                write_mapping(inner, indent + 2, out);
            }
            Value::Array(items) if !items.is_empty() => {
                out.push('\n');
                write_sequence(items, indent, out);
            }
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => {
                out.push_str(&format!(" {value}\n"));
            }
            Value::String(text) => {
                out.push(' ');
                write_string(text, indent + 2, out);
            }
        }
    }
}

fn write_sequence(items: &[Value], indent: usize, out: &mut String) {
    for (index, value) in items.iter().enumerate() {
        if index > 0 || out.is_empty() || out.ends_with('\n') {
            pad(indent, out);
        }
        out.push_str("- ");
        match value {
            Value::Object(inner) if !inner.is_empty() => write_mapping(inner, indent + 2, out),
            Value::Array(inner) if !inner.is_empty() => write_sequence(inner, indent + 2, out),
            Value::Null
            | Value::Bool(_)
            | Value::Number(_)
            | Value::Array(_)
            | Value::Object(_) => {
                out.push_str(&format!("{value}\n"));
            }
            Value::String(text) => write_string(text, indent + 2, out),
        }
    }
}

fn write_string(text: &str, indent: usize, out: &mut String) {
    if is_plain(text) {
        out.push_str(text);
        out.push('\n');
    } else if is_block(text) {
        write_block_scalar(text, indent, out);
    } else {
        out.push_str(&quoted(text));
        out.push('\n');
    }
}

/// Characters other than letters and digits that a plain scalar may contain. `#` and `:` are
/// excluded, because they end the scalar next to a space.
const PLAIN_PUNCTUATION: &str = " -_./+=();,'\"$@%<>!*&~^|?\\";

/// Returns true if the string needs no quotes in any parser, including YAML 1.1 parsers.
fn is_plain(text: &str) -> bool {
    let inner = |c: char| c.is_alphanumeric() || PLAIN_PUNCTUATION.contains(c);
    let first = |c: char| c.is_alphanumeric() || matches!(c, '/' | '_' | '.' | '$' | '(');
    // A flag such as `-c` can be plain; a list item `- c` and the marker `---` cannot.
    let bare = text
        .strip_prefix("--")
        .or_else(|| text.strip_prefix('-'))
        .unwrap_or(text);
    let loose = |(index, c): (usize, char)| match c {
        ':' => text[index + 1..].starts_with(|next: char| next != ' ' && inner(next)),
        other => inner(other),
    };
    bare.starts_with(first)
        && !text.ends_with(' ')
        && text.char_indices().all(loose)
        && !looks_like_non_string(text)
}

/// Returns true if some parser would read the string as a number, timestamp, boolean or null.
fn looks_like_non_string(text: &str) -> bool {
    const WORDS: [&str; 12] = [
        "y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", ".nan", ".inf",
    ];
    let numeric = |c: char| c.is_ascii_hexdigit() || "_:.+-xoTtZz ".contains(c);
    let unsigned = text.strip_prefix('-').unwrap_or(text);
    let number = unsigned.starts_with(|c: char| c.is_ascii_digit() || c == '.')
        && unsigned.chars().all(numeric);
    let word = WORDS.contains(&text.to_ascii_lowercase().as_str());
    number || word || !matches!(scalar::resolve_plain(text), Ok(Value::String(_)))
}

/// Returns true if the string is multi-line and a literal block represents it exactly.
fn is_block(text: &str) -> bool {
    let odd = |c: char| c != '\n' && c != '\t' && is_invisible(c);
    let tabbed = text.lines().any(|line| line.starts_with('\t'));
    let body = text.trim_end_matches('\n');
    (body.contains('\n') || text.len() > body.len())
        && !body.is_empty()
        && !text.starts_with([' ', '\n'])
        && !tabbed
        && !text.contains(odd)
        && !text
            .lines()
            .any(|line| line.trim().is_empty() && !line.is_empty())
}

fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{2028}' | '\u{2029}' | '\u{feff}' | '\u{fffe}' | '\u{ffff}'
        )
}

fn write_block_scalar(text: &str, indent: usize, out: &mut String) {
    let body = text.trim_end_matches('\n');
    let newlines = text.len() - body.len();
    out.push_str(match newlines {
        0 => "|-\n",
        1 => "|\n",
        _ => "|+\n",
    });
    for line in body.split('\n') {
        if !line.is_empty() {
            pad(indent, out);
            out.push_str(line);
        }
        out.push('\n');
    }
    out.extend(std::iter::repeat_n('\n', newlines.saturating_sub(1)));
}

/// Returns the string in double quotes, with invisible characters escaped.
fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' => out.push_str("\\\""),
            '\\' => out.push_str("\\\\"),
            '\n' => out.push_str("\\n"),
            '\t' => out.push_str("\\t"),
            '\r' => out.push_str("\\r"),
            c if is_invisible(c) => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}
