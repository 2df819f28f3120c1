//! Converts UTF-16 and UTF-32 input to UTF-8, and normalizes line endings.
//!
//! The encoding is detected as in YAML 1.2.2 §5.2: by the byte order mark (BOM), or else by the NUL
//! bytes around the first character, which is always ASCII. JSON parsers do the same.

use std::borrow::Cow;

/// The byte order mark, in UTF-8.
pub(super) const BOM: &str = "\u{feff}";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnicodeEncoding {
    Utf8,
    Utf16(UnicodeByteOrder),
    Utf32(UnicodeByteOrder),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnicodeByteOrder {
    Little,
    Big,
}

/// Converts input to UTF-8 without a BOM. UTF-8 input is not validated. Invalid UTF-16 or UTF-32
/// becomes invalid UTF-8, so that the parser can report its position.
#[must_use]
pub fn to_utf8(bytes: &[u8]) -> Cow<'_, [u8]> {
    let (encoding, bom_len) = detect_encoding(bytes);
    let text = &bytes[bom_len..];
    match encoding {
        UnicodeEncoding::Utf8 => Cow::Borrowed(text),
        UnicodeEncoding::Utf16(order) => Cow::Owned(from_utf16(text, order)),
        UnicodeEncoding::Utf32(order) => Cow::Owned(from_utf32(text, order)),
    }
}

/// Like [`to_utf8`], but also converts CRLF and CR to LF. YAML treats all three as one line break,
/// even inside scalars.
pub(super) fn normalize(bytes: &[u8]) -> Cow<'_, [u8]> {
    let text = to_utf8(bytes);
    if !text.contains(&b'\r') {
        return text;
    }
    let mut out = Vec::with_capacity(text.len());
    let mut after_return = false;
    for &byte in &*text {
        match byte {
            b'\r' => out.push(b'\n'),
            b'\n' if after_return => {}
            other => out.push(other),
        }
        after_return = byte == b'\r';
    }
    Cow::Owned(out)
}

/// Returns the encoding and the length of the BOM.
fn detect_encoding(bytes: &[u8]) -> (UnicodeEncoding, usize) {
    use UnicodeByteOrder::{Big, Little};
    use UnicodeEncoding::{Utf8, Utf16, Utf32};
    match bytes {
        [0xff, 0xfe, 0, 0, ..] => (Utf32(Little), 4),
        [0, 0, 0xfe, 0xff, ..] => (Utf32(Big), 4),
        [1..=255, 0, 0, 0, ..] => (Utf32(Little), 0),
        [0, 0, 0, 1..=255, ..] => (Utf32(Big), 0),
        [0xff, 0xfe, ..] => (Utf16(Little), 2),
        [0xfe, 0xff, ..] => (Utf16(Big), 2),
        [1..=255, 0, ..] => (Utf16(Little), 0),
        [0, 1..=255, ..] => (Utf16(Big), 0),
        [0xef, 0xbb, 0xbf, ..] => (Utf8, 3),
        _ => (Utf8, 0),
    }
}

fn from_utf16(bytes: &[u8], order: UnicodeByteOrder) -> Vec<u8> {
    let (pairs, rest) = bytes.as_chunks::<2>();
    let units = pairs.iter().map(|pair| match order {
        UnicodeByteOrder::Little => u16::from_le_bytes(*pair),
        UnicodeByteOrder::Big => u16::from_be_bytes(*pair),
    });
    let mut out = Vec::with_capacity(bytes.len());
    for unit in char::decode_utf16(units) {
        match unit {
            Ok(character) => push(character, &mut out),
            Err(half) => out.extend(surrogate(half.unpaired_surrogate())),
        }
    }
    // A trailing odd byte may be a newline that a Unix tool appended. Pass it on for the parser to
    // validate.
    out.extend_from_slice(rest);
    out
}

fn from_utf32(bytes: &[u8], order: UnicodeByteOrder) -> Vec<u8> {
    let (fours, rest) = bytes.as_chunks::<4>();
    let mut out = Vec::with_capacity(bytes.len());
    for four in fours {
        let code = match order {
            UnicodeByteOrder::Little => u32::from_le_bytes(*four),
            UnicodeByteOrder::Big => u32::from_be_bytes(*four),
        };
        match char::from_u32(code) {
            Some(character) => push(character, &mut out),
            None => out.push(0xff),
        }
    }
    out.extend_from_slice(rest);
    out
}

fn push(character: char, out: &mut Vec<u8>) {
    out.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
}

/// Encodes an unpaired surrogate as three bytes, which are invalid UTF-8.
fn surrogate(unit: u16) -> [u8; 3] {
    let [high, low] = unit.to_be_bytes();
    let middle = ((high & 0x0f) << 2) | (low >> 6);
    [0xe0 | (high >> 4), 0x80 | middle, 0x80 | (low & 0x3f)]
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Returns the text in every encoding, with and without a BOM.
    fn all_encodings(text: &str) -> Vec<Vec<u8>> {
        let utf16 = |text: &str, to: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(to).collect();
        let utf32 = |text: &str, to: fn(u32) -> [u8; 4]| {
            text.chars().flat_map(|c| to(u32::from(c))).collect()
        };
        let marked = format!("{BOM}{text}");
        [text, &marked]
            .into_iter()
            .flat_map(|text| -> [Vec<u8>; 5] {
                [
                    text.as_bytes().to_vec(),
                    utf16(text, u16::to_le_bytes),
                    utf16(text, u16::to_be_bytes),
                    utf32(text, u32::to_le_bytes),
                    utf32(text, u32::to_be_bytes),
                ]
            })
            .collect()
    }

    proptest! {
        #[test]
        fn every_encoding_gives_the_same_text(text in "[ -~][^\\x00]{1,20}") {
            for form in all_encodings(&text) {
                let read = to_utf8(&form);
                prop_assert_eq!(std::str::from_utf8(&read), Ok(text.as_str()), "{:?}", form);
            }
        }

        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..40)) {
            let _ = normalize(&bytes);
        }
    }

    #[test]
    fn line_endings_are_normalized() {
        let table = [
            ("a\nb", "a\nb"),
            ("a\r\nb\r\n", "a\nb\n"),
            ("a\rb\r", "a\nb\n"),
            ("a\r\r\nb\n\r", "a\n\nb\n\n"),
            ("", ""),
        ];
        for (text, expected) in table {
            assert_eq!(
                *normalize(text.as_bytes()),
                *expected.as_bytes(),
                "{text:?}"
            );
        }
    }

    #[test]
    fn unpaired_surrogate_stays_invalid() {
        let table: [&[u8]; 3] = [
            b"\xff\xfea\0\x3d\xd8b\0",
            b"a\0\0\0\0\0\x11\0",
            b"\0a\xdc\x00",
        ];
        for bytes in table {
            let text = to_utf8(bytes);
            let error = std::str::from_utf8(&text).unwrap_err();
            assert_eq!(error.valid_up_to(), 1, "{text:?}");
        }
        assert_eq!(*to_utf8(b"\xff\xfea\0\n\0\n"), *b"a\n\n", "echo >> FILE");
    }
}
