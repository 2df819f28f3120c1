//! Resolves scalars according to the YAML 1.2 core schema, except that a leading zero means octal,
//! as it does to kubectl.

use granit_parser::Tag;
use serde_json::{Number, Value};

/// The error message for an unsupported tag.
pub(super) const UNSUPPORTED_TAG: &str = "is an unsupported tag; quote it if it is a string";

/// An invalid scalar. The text is kept separate from the reason, because it may have to be
/// redacted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InvalidYamlScalar {
    pub(super) text: String,
    pub(super) reason: &'static str,
}

/// How unquoted scalars are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum PlainScalars {
    /// As numbers, booleans or strings.
    #[default]
    Resolved,
    /// By [`verbatim`].
    Verbatim,
}

/// Reads a plain scalar as a string, unless it is null, `true` or `false`.
pub(super) fn verbatim(text: &str) -> Value {
    let resolved = resolve_plain(text).ok();
    let lossless = resolved.filter(|value| value.is_null() || matches!(text, "true" | "false"));
    lossless.unwrap_or_else(|| text.into())
}

/// Resolves a scalar by its tag, or else by its text if it is plain. Quoted scalars are strings.
///
/// # Errors
/// The tag is not a core tag, or JSON cannot represent the number exactly.
pub(super) fn resolve(
    text: &str,
    is_plain: bool,
    tag: Option<&Tag>,
) -> Result<Value, InvalidYamlScalar> {
    let text_as_is = || Ok(Value::String(text.to_owned()));
    let Some(tag) = tag else {
        return if is_plain {
            resolve_plain(text)
        } else {
            text_as_is()
        };
    };
    match tag.core_suffix() {
        Some("str" | "binary") => text_as_is(),
        Some("bool") => match boolean_word(text) {
            Some(value) => Ok(Value::Bool(value)),
            None => resolve_plain(text),
        },
        Some("int" | "float" | "null") => resolve_plain(text),
        None if tag.original() == "!" => text_as_is(),
        Some(_) | None => Err(InvalidYamlScalar {
            text: tag.original().to_string(),
            reason: UNSUPPORTED_TAG,
        }),
    }
}

const TOO_LARGE: &str = "is too large for a number; quote it if it is a string";

/// Resolves a plain scalar.
///
/// # Errors
/// JSON cannot represent the number exactly.
pub(super) fn resolve_plain(text: &str) -> Result<Value, InvalidYamlScalar> {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Ok(Value::Null),
        "true" | "True" | "TRUE" => return Ok(Value::Bool(true)),
        "false" | "False" | "FALSE" => return Ok(Value::Bool(false)),
        _ => {}
    }
    let wrong = |reason| InvalidYamlScalar {
        text: text.to_owned(),
        reason,
    };
    if is_special_float(text) {
        return Err(wrong("is not a finite number; quote it if it is a string"));
    }
    if let Some(integer) = parse_integer(text) {
        return integer.map(Value::Number).ok_or_else(|| wrong(TOO_LARGE));
    }
    if is_float(text) {
        let number = text.parse::<f64>().ok().and_then(Number::from_f64);
        return number.map(Value::Number).ok_or_else(|| wrong(TOO_LARGE));
    }
    Ok(Value::String(text.to_owned()))
}

/// Returns the value of a word that is a boolean only in YAML 1.1.
pub(super) fn boolean_word(text: &str) -> Option<bool> {
    match text {
        "y" | "Y" | "yes" | "Yes" | "YES" | "on" | "On" | "ON" => Some(true),
        "n" | "N" | "no" | "No" | "NO" | "off" | "Off" | "OFF" => Some(false),
        _ => None,
    }
}

/// Returns true for a number that looks octal but has the digit 8 or 9, and is therefore decimal.
pub(super) fn is_false_octal(text: &str) -> bool {
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    digits.starts_with('0')
        && digits.bytes().all(|b| b.is_ascii_digit())
        && digits.contains(['8', '9'])
}

/// Returns `None` if the text is not an integer, and `Some(None)` if it is out of range.
fn parse_integer(text: &str) -> Option<Option<Number>> {
    for (prefix, radix) in [("0x", 16), ("0o", 8)] {
        if let Some(digits) = text.strip_prefix(prefix)
            && !digits.is_empty()
            && digits.chars().all(|c| c.is_digit(radix))
        {
            return Some(u64::from_str_radix(digits, radix).ok().map(Number::from));
        }
    }
    let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    if digits.starts_with('0') && digits.chars().all(|c| c.is_digit(8)) {
        return Some(i64::from_str_radix(text, 8).ok().map(Number::from));
    }
    let signed = text.parse::<i64>().ok().map(Number::from);
    Some(signed.or_else(|| text.parse::<u64>().ok().map(Number::from)))
}

fn is_special_float(text: &str) -> bool {
    let bare = text.strip_prefix(['-', '+']).unwrap_or(text);
    matches!(bare, ".inf" | ".Inf" | ".INF") || matches!(text, ".nan" | ".NaN" | ".NAN")
}

/// `[-+]? ( \. [0-9]+ | [0-9]+ ( \. [0-9]* )? ) ( [eE] [-+]? [0-9]+ )?`
fn is_float(text: &str) -> bool {
    let digits = |s: &str| s.bytes().all(|b| b.is_ascii_digit());
    let bare = text.strip_prefix(['-', '+']).unwrap_or(text);
    let (mantissa, exponent) = match bare.split_once(['e', 'E']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (bare, None),
    };
    let exponent_fits = exponent.is_none_or(|exponent| {
        let bare = exponent.strip_prefix(['-', '+']).unwrap_or(exponent);
        !bare.is_empty() && digits(bare)
    });
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    exponent_fits && digits(whole) && digits(fraction) && !(whole.is_empty() && fraction.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn plain_scalars_mean_what_the_core_schema_says() {
        let table = [
            ("", json!(null)),
            ("~", json!(null)),
            ("True", json!(true)),
            ("yes", json!("yes")),
            ("on", json!("on")),
            ("12", json!(12)),
            ("-12", json!(-12)),
            ("+12", json!(12)),
            ("0644", json!(420)),
            ("-010", json!(-8)),
            ("00", json!(0)),
            ("0999", json!(999)),
            ("0o644", json!(420)),
            ("0xff", json!(255)),
            ("0x", json!("0x")),
            ("1_000", json!("1_000")),
            (
                "18446744073709551615",
                json!(18_446_744_073_709_551_615_u64),
            ),
            ("0.5", json!(0.5)),
            ("1.", json!(1.0)),
            (".5", json!(0.5)),
            (".", json!(".")),
            ("1e3", json!(1000.0)),
            ("1e", json!("1e")),
            ("e3", json!("e3")),
            ("1.2.3", json!("1.2.3")),
            ("2026-01-02", json!("2026-01-02")),
            ("64Mi", json!("64Mi")),
        ];
        for (text, expected) in table {
            assert_eq!(resolve_plain(text), Ok(expected), "{text}");
        }
        for text in [
            "-.inf",
            ".NaN",
            "1e999",
            "18446744073709551616",
            "0xfffffffffffffffff",
        ] {
            assert!(resolve_plain(text).is_err(), "{text}");
        }
    }
}
