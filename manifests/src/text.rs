//! Turns the bytes of a user's file into text. Every reader of such a file starts here.

use std::borrow::Cow;

/// Why bytes are not text, and where. It quotes nothing, because the file may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: column {column} has {problem}")]
pub struct TextError {
    /// The line, from 1.
    pub line: usize,
    /// The character within the line, from 1.
    pub column: usize,
    /// What is there.
    pub problem: TextProblem,
}

/// What no text contains.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum TextProblem {
    #[error("a byte that is not UTF-8, as in Windows-1252; save the file as UTF-8")]
    InvalidByte,
    #[error("a zero byte, as in a binary file, or UTF-16 without a BOM; save the file as UTF-8")]
    ZeroByte,
}

/// Decodes UTF-8, or the UTF-16 that a byte order mark (BOM) announces. The BOM is removed.
///
/// # Errors
/// The bytes are invalid in that encoding, or contain a zero character.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (text, is_malformed) = decode_with_replacement(bytes);
    let (character, problem) = if is_malformed {
        (char::REPLACEMENT_CHARACTER, TextProblem::InvalidByte)
    } else {
        ('\0', TextProblem::ZeroByte)
    };
    let Some(at) = text.find(character) else {
        return Ok(text);
    };

    let before = with_line_feeds(text[..at].into());
    let last_line = before.rsplit('\n').next().unwrap_or_default();
    Err(TextError {
        line: 1 + before.matches('\n').count(),
        column: 1 + last_line.chars().count(),
        problem,
    })
}

/// Like [`decode`], for a file of lines. They end with LF afterwards, and lose the BOM that `cat` leaves
/// at the start of each further file.
///
/// # Errors
/// As for [`decode`].
pub fn decode_lines(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    decode(bytes).map(normalize_lines)
}

/// Like [`decode_lines`], but an invalid byte becomes U+FFFD. This is only for credentials, which then
/// fail to parse or to match: a comment beside a PEM block must not stop a server.
#[must_use]
pub fn decode_credentials(bytes: &[u8]) -> Cow<'_, str> {
    normalize_lines(decode_with_replacement(bytes).0)
}

/// Returns the text, and whether a byte had to be replaced.
fn decode_with_replacement(bytes: &[u8]) -> (Cow<'_, str>, bool) {
    let (text, _encoding, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    (text, is_malformed)
}

fn normalize_lines(text: Cow<'_, str>) -> Cow<'_, str> {
    let text = with_line_feeds(text);
    if text.contains('\u{feff}') {
        return text.replace("\n\u{feff}", "\n").into();
    }
    text
}

fn with_line_feeds(text: Cow<'_, str>) -> Cow<'_, str> {
    if text.contains('\r') {
        return text.replace("\r\n", "\n").replace('\r', "\n").into();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::TextProblem::{InvalidByte, ZeroByte};
    use super::*;

    #[test]
    fn a_file_has_the_same_lines_however_it_is_saved() {
        let table: [&[u8]; 6] = [
            b"a\n\xc3\xbc\n",
            b"a\r\xc3\xbc\r",
            b"\xef\xbb\xbfa\r\n\xc3\xbc\r\n",
            b"\xef\xbb\xbfa\r\n\xef\xbb\xbf\xc3\xbc\n",
            b"\xff\xfea\0\r\0\n\0\xfc\0\r\0\n\0",
            b"\xfe\xff\0a\0\n\0\xfc\0\n",
        ];
        for bytes in table {
            assert_eq!(decode_lines(bytes).unwrap(), "a\nü\n", "{bytes:?}");
        }
        let data = "a\u{feff}\u{fffd}\r";
        assert_eq!(decode(data.as_bytes()).unwrap(), data);
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_place() {
        let table: [(&[u8], _, _, _); 6] = [
            (b"a\r\n\xc3\xbc\xe9", 2, 2, InvalidByte),
            (b"a\r\rb\xc3", 3, 2, InvalidByte),
            // An unpaired surrogate.
            (b"\xff\xfea\0\x3d\xd8b\0", 1, 2, InvalidByte),
            (b"a\0b\0", 1, 2, ZeroByte),
            // UTF-32.
            (b"\xff\xfe\0\0a\0\0\0", 1, 1, ZeroByte),
            // PowerShell's `>>` appends UTF-16 to any file.
            (b"a\nb\0\n\0", 2, 2, ZeroByte),
        ];
        for (bytes, line, column, problem) in table {
            let expected = TextError {
                line,
                column,
                problem,
            };
            assert_eq!(decode(bytes), Err(expected), "{bytes:?}");
        }
    }
}
