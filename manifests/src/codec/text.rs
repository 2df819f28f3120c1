//! Splits JSON text into the texts of its fields or items, in about half the instructions of serde with `RawValue`.
//!
//! It checks only brackets and quotes, so whatever is used must still be decoded. It never panics.

/// The name and the text of each field of an object. Names keep their escapes.
#[derive(Clone, Debug)]
pub struct JsonFields<'a>(JsonItems<'a>);

/// The text of each item of an array. The iteration ends early at a syntax error.
#[derive(Clone, Debug)]
pub struct JsonItems<'a> {
    text: &'a str,
    /// The offset after the last value.
    at: usize,
    /// What must come before the next value.
    separator: u8,
}

impl<'a> JsonItems<'a> {
    /// Starts at the first item.
    #[must_use]
    pub const fn of(text: &'a str) -> Self {
        Self {
            text,
            at: 0,
            separator: b'[',
        }
    }

    /// Whether all items have been returned.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.after_end('[', ']')
            .is_some_and(|rest| rest.trim_ascii().is_empty())
    }

    /// Returns the text after the closing bracket, if that comes next.
    fn after_end(&self, opening: char, closing: char) -> Option<&'a str> {
        let mut rest = self.text[self.at..].trim_ascii_start();
        if self.at == 0 {
            rest = rest.strip_prefix(opening)?.trim_ascii_start();
        }
        rest.strip_prefix(closing)
    }

    /// Returns the value that follows a separator at `at`, and the offset after it.
    fn value_after(&self, at: usize, separator: u8) -> Option<(&'a str, usize)> {
        let bytes = self.text.as_bytes();
        let at = skip_blanks(bytes, at);
        if *bytes.get(at)? != separator {
            return None;
        }
        let start = skip_blanks(bytes, at + 1);
        let end = value_end(bytes, start)?;
        Some((self.text.get(start..end)?, end))
    }
}

impl<'a> Iterator for JsonItems<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let (value, end) = self.value_after(self.at, self.separator)?;
        self.at = end;
        self.separator = b',';
        Some(value)
    }
}

impl<'a> JsonFields<'a> {
    /// Starts at the first field.
    #[must_use]
    pub const fn of(text: &'a str) -> Self {
        Self(JsonItems {
            text,
            at: 0,
            separator: b'{',
        })
    }

    /// Returns the text of the next field with this name.
    pub fn value_of(&mut self, wanted: &str) -> Option<&'a str> {
        self.find(|(name, _)| *name == wanted).map(|(_, text)| text)
    }

    /// Returns all fields, or `None` at a syntax error.
    #[must_use]
    pub fn into_vec(self) -> Option<Vec<(&'a str, &'a str)>> {
        let (all, rest) = self.split_off()?;
        rest.trim_ascii().is_empty().then_some(all)
    }

    /// Like [`Self::into_vec`], but also returns the text that follows the object.
    #[must_use]
    pub fn split_off(mut self) -> Option<(Vec<(&'a str, &'a str)>, &'a str)> {
        // Most objects have fewer.
        let mut all = Vec::with_capacity(24);
        all.extend(&mut self);
        Some((all, self.0.after_end('{', '}')?))
    }
}

impl<'a> Iterator for JsonFields<'a> {
    type Item = (&'a str, &'a str);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, end) = self.0.value_after(self.0.at, self.0.separator)?;
        if name.as_bytes()[0] != b'"' {
            return None;
        }
        let (value, end) = self.0.value_after(end, b':')?;
        self.0.at = end;
        self.0.separator = b',';
        Some((&name[1..name.len() - 1], value))
    }
}

/// Returns the text of an object with these fields.
pub fn join_fields<'a>(fields: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let mut json = String::with_capacity(1_024);
    json.push('{');
    for (name, text) in fields {
        json.push_str(if json.len() > 1 { ",\"" } else { "\"" });
        json.push_str(name);
        json.push_str("\":");
        json.push_str(text);
    }
    json.push('}');
    json
}

/// Returns the value with which the text starts.
#[must_use]
pub fn first_value(text: &str) -> Option<&str> {
    text.get(..value_end(text.as_bytes(), 0)?)
}

/// Whether the text is exactly one value.
#[must_use]
pub fn is_one_value(text: &str) -> bool {
    value_end(text.as_bytes(), 0) == Some(text.len())
}

#[inline]
fn skip_blanks(bytes: &[u8], mut at: usize) -> usize {
    while at < bytes.len() && bytes[at] <= b' ' {
        at += 1;
    }
    at
}

/// Returns the offset after the value at `start`, which is not empty.
fn value_end(bytes: &[u8], start: usize) -> Option<usize> {
    let mut at = start;
    if !matches!(bytes.get(at)?, b'"' | b'{' | b'[') {
        while at < bytes.len() && !matches!(bytes[at], b',' | b'}' | b']' | ..=b' ') {
            at += 1;
        }
        return (at > start).then_some(at);
    }
    let mut depth = 0_usize;
    while at < bytes.len() {
        match bytes[at] {
            b'"' => at = closing_quote(bytes, at + 1),
            b'{' | b'[' => depth += 1,
            b'}' | b']' => depth -= 1,
            _ => {}
        }
        at += 1;
        if depth == 0 {
            return (at <= bytes.len()).then_some(at);
        }
    }
    None
}

/// Returns the offset of the quote that ends a string, or one beyond the text. It tests eight bytes at a time.
#[inline]
fn closing_quote(bytes: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    while at < bytes.len() {
        if let Some(word) = bytes[at..].first_chunk() {
            let word = u64::from_le_bytes(*word);
            let quotes = word ^ (ONES * b'"' as u64);
            let backslashes = word ^ (ONES * b'\\' as u64);
            // The lowest set bit is in the first byte that is zero in either.
            let zeros = (quotes.wrapping_sub(ONES) & !quotes
                | backslashes.wrapping_sub(ONES) & !backslashes)
                & (ONES << 7);
            at += (zeros.trailing_zeros() / 8) as usize;
            if zeros == 0 {
                continue;
            }
        }
        match bytes[at] {
            b'"' => break,
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    at
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Map, Value};

    use super::*;

    fn json() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            r#"[a"\\{}\[\],:é\n ]{0,20}"#.prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<Option<bool>>().prop_map(Value::from),
        ];
        leaf.prop_recursive(3, 24, 4, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..4).prop_map(Value::from),
                prop::collection::btree_map(r#"[a"\\]{0,3}"#, inner, 0..4)
                    .prop_map(Value::from_iter),
            ]
        })
    }

    proptest! {
        #[test]
        fn the_parts_decode_like_the_whole(value in json()) {
            let decode = |text: &str| serde_json::from_str::<Value>(text).unwrap();
            for text in [format!("{value}"), format!(" {value:#}\n")] {
                let mut items = JsonItems::of(&text);
                let decoded = Vec::from_iter(items.by_ref().map(decode));
                prop_assert_eq!(items.is_complete().then_some(&decoded), value.as_array());
                let fields = JsonFields::of(&text).into_vec().map(join_fields);
                let decoded = fields.map(|text| serde_json::from_str::<Map<_, _>>(&text).unwrap());
                prop_assert_eq!(decoded.as_ref(), value.as_object());
            }
        }

        #[test]
        fn a_truncated_text_is_not_complete(value in json()) {
            let text = value.to_string();
            for (end, _) in text.char_indices() {
                let mut items = JsonItems::of(&text[..end]);
                items.by_ref().for_each(drop);
                prop_assert!(!items.is_complete());
                prop_assert!(JsonFields::of(&text[..end]).into_vec().is_none());
            }
        }

        #[test]
        fn no_text_panics(text in r#"[{\[][a"\\{}\[\],:é ]{0,24}"#) {
            JsonItems::of(&text).for_each(drop);
            _ = JsonFields::of(&text).into_vec();
        }
    }
}
