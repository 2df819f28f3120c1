//! Base64 validation compatible with Go's `encoding/base64`. Line breaks are ignored, so the output
//! of `base64` can be pasted as is. Padding is required.

/// Returns the error and its offset if the text is not valid Base64. The text is never quoted,
/// because it may be a secret or an unencoded password.
#[must_use]
pub fn validation_error(text: &str) -> Option<String> {
    let mut digits = 0;
    let mut padding = 0;
    for (at, byte) in text.bytes().enumerate() {
        match byte {
            b'\r' | b'\n' => {}
            b'=' if padding < padding_len(digits) => padding += 1,
            _ if padding == 0 && is_digit(byte) => digits += 1,
            _ if padding > 0 => return Some(error_message(at, PADDING_ERROR)),
            _ => return Some(error_message(at, cause(byte))),
        }
    }
    let complete = padding == padding_len(digits) && digits % 4 != 1;
    (!complete).then(|| error_message(text.len(), "the data is truncated"))
}

/// Returns the text without line breaks.
#[must_use]
pub fn strip_line_breaks(text: &str) -> String {
    text.replace(['\r', '\n'], "")
}

fn is_digit(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/')
}

/// Returns the number of `=` that must follow this many digits.
fn padding_len(digits: usize) -> usize {
    match digits % 4 {
        2 => 2,
        3 => 1,
        _ => 0,
    }
}

const PADDING_ERROR: &str = "padding is only allowed at the end";

/// Formats Go's message, which scripts may rely on, followed by the cause.
fn error_message(at: usize, cause: &str) -> String {
    format!("illegal base64 data at input byte {at}: {cause}")
}

fn cause(byte: u8) -> &'static str {
    match byte {
        b' ' | b'\t' => "unexpected space; write the value on one line, or as a `|` block",
        b'-' | b'_' => "this is URL-safe Base64; use the standard alphabet with + and /",
        b'=' => PADDING_ERROR,
        _ => "plain text goes into stringData of a Secret, or data of a ConfigMap",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_breaks_are_ignored_and_other_errors_are_reported() {
        let table = [
            ("", None),
            ("Zg==", None),
            ("Zm8=", None),
            ("Zm9v", None),
            ("Zm9v\nYmFy\n", None),
            ("Zm\r\n8=\r\n", None),
            ("Zg=\n=\n", None),
            ("\n", None),
            ("Zm9v YmFy", Some("4: unexpected space")),
            ("Zm9v\n YmFy", Some("5: unexpected space")),
            ("Zm9", Some("3: the data is truncated")),
            ("Z", Some("1: the data is truncated")),
            ("Zg=", Some("3: the data is truncated")),
            ("Zg===", Some("4: padding")),
            ("=", Some("0: padding")),
            ("Zg==Zg==", Some("4: padding")),
            ("ab-_", Some("2: this is URL-safe Base64")),
            ("hunter2!", Some("7: plain text")),
            ("Grüße", Some("2: plain text")),
        ];
        for (text, expected) in table {
            let found = validation_error(text);
            let expected =
                expected.map(|reason| format!("illegal base64 data at input byte {reason}"));
            let fits = match (&found, &expected) {
                (Some(found), Some(expected)) => found.starts_with(expected.as_str()),
                (found, expected) => found == expected,
            };
            assert!(fits, "{text:?}: {found:?}");
        }
    }
}
