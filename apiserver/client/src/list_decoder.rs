//! `ListDecoder`: decodes only the fields in which a listed object differs from a recent one.
//!
//! A list is sorted by name, so the objects of one workload follow each other. Comparing their
//! common text is many times faster than decoding it.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::Result;
use stoa_manifests::codec::{self, JsonFields};

use crate::raw_objects::trim_object;

/// The objects of one workload alternate between a few states, each with other fields.
const TEMPLATES_MAX: usize = 4;

/// Decodes the text of one field into an object.
pub type FieldDecoder<T> = fn(&mut T, &str) -> Result<()>;

/// The dotted path of a field in which the objects of one workload differ, and its decoder.
pub type VaryingField<T> = (&'static str, FieldDecoder<T>);

/// Decodes the objects of one list, without their `managedFields`.
#[derive(Debug)]
pub struct ListDecoder<T> {
    fields: Vec<VaryingField<T>>,
    /// The most recently used one is first.
    templates: Vec<ObjectTemplate<T>>,
}

/// A decoded object and its text.
#[derive(Debug)]
struct ObjectTemplate<T> {
    object: Box<T>,
    fields: Vec<TemplateField<T>>,
    /// The text after the last varying field.
    end: String,
}

#[derive(Debug)]
struct TemplateField<T> {
    /// The text between the previous varying field and this one.
    before: String,
    value: String,
    decode: FieldDecoder<T>,
}

/// Replaces a field.
///
/// # Errors
/// The text is not of the field's type.
pub fn decode_into<F: DeserializeOwned>(field: &mut F, text: &str) -> Result<()> {
    *field = codec::from_str(text)?;
    Ok(())
}

impl<T> ListDecoder<T> {
    /// Creates a decoder. An object that differs in other fields than these is decoded in full.
    #[must_use]
    pub fn new(fields: &[VaryingField<T>]) -> Self {
        let mut fields = fields.to_vec();
        fields.push(("metadata.managedFields", |_, _| Ok(())));
        Self {
            fields,
            templates: Vec::new(),
        }
    }

    /// Returns the object. Calls `decode_whole` unless a recent object is like it.
    ///
    /// # Errors
    /// The object cannot be decoded.
    pub fn decode(
        &mut self,
        text: &str,
        decode_whole: impl FnOnce(&str) -> Result<T>,
    ) -> Result<&T> {
        let mut templates = self.templates.iter().enumerate();
        let similar = templates.find_map(|(at, it)| Some((at, it.differences(text)?)));
        // A template that fails is half updated, and is not put back.
        let template = match similar {
            Some((at, differences)) => self.templates.remove(at).updated(&differences)?,
            None => {
                let whole = Bytes::copy_from_slice(text.as_bytes());
                let object = decode_whole(utf8(&trim_object(&whole, &whole).0)?)?;
                ObjectTemplate::new(object, text, &self.fields)
            }
        };
        self.templates.truncate(TEMPLATES_MAX - 1);
        self.templates.insert(0, template);
        Ok(&*self.templates[0].object)
    }
}

impl<T> ObjectTemplate<T> {
    fn new(object: T, text: &str, varying: &[VaryingField<T>]) -> Self {
        let mut fields = Vec::new();
        let mut end = 0;
        for_each_varying(text, varying, &mut |value, decode| {
            let start = value.as_ptr().addr() - text.as_ptr().addr();
            fields.push(TemplateField {
                before: text[end..start].to_owned(),
                value: value.to_owned(),
                decode,
            });
            end = start + value.len();
        });
        Self {
            object: Box::new(object),
            fields,
            end: text[end..].to_owned(),
        }
    }

    /// Returns the index and the text of each field that differs, or `None` if anything else does.
    fn differences<'a>(&self, mut text: &'a str) -> Option<Vec<(usize, &'a str)>> {
        let mut differences = Vec::with_capacity(self.fields.len());
        for (index, field) in self.fields.iter().enumerate() {
            text = text.strip_prefix(field.before.as_str())?;
            text = match text.strip_prefix(field.value.as_str()) {
                // Without a delimiter, it may be a longer number.
                Some(rest) if matches!(rest.as_bytes(), [b',' | b'}', ..]) => rest,
                Some(_) | None => {
                    let value = codec::first_value(text)?;
                    differences.push((index, value));
                    &text[value.len()..]
                }
            };
        }
        (text == self.end).then_some(differences)
    }

    fn updated(mut self, differences: &[(usize, &str)]) -> Result<Self> {
        for &(index, value) in differences {
            let field = &mut self.fields[index];
            (field.decode)(&mut self.object, value)?;
            value.clone_into(&mut field.value);
        }
        Ok(self)
    }
}

/// Visits those of the fields that the object has, in the order of its text.
fn for_each_varying<T>(
    object: &str,
    fields: &[VaryingField<T>],
    visit: &mut dyn FnMut(&str, FieldDecoder<T>),
) {
    for (name, value) in JsonFields::of(object) {
        let mut nested = Vec::new();
        for &(path, decode) in fields {
            match path.strip_prefix(name) {
                Some("") => visit(value, decode),
                Some(rest) => nested.extend(rest.strip_prefix('.').map(|path| (path, decode))),
                None => {}
            }
        }
        if !nested.is_empty() {
            for_each_varying(value, &nested, visit);
        }
    }
}

/// Returns the text of a listed object.
///
/// # Errors
/// It is not UTF-8.
pub fn utf8(json: &[u8]) -> Result<&str> {
    str::from_utf8(json).map_err(serde::de::Error::custom)
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const FIELDS: &[VaryingField<Value>] = &[
        ("a", |it, text| decode_into(&mut it["a"], text)),
        ("b.c", |it, text| decode_into(&mut it["b"]["c"], text)),
    ];

    #[test]
    fn an_object_is_decoded_in_full_only_if_another_field_differs() {
        let mut decoder = ListDecoder::new(FIELDS);
        for (text, is_new) in [
            (r#"{"a":1,"b":{"a":0,"c":"x"},"d":0}"#, true),
            (r#"{"a":12,"b":{"a":0,"c":"x"},"d":0}"#, false),
            (r#"{"a":1,"b":{"a":0,"c":["x\"},"]},"d":0}"#, false),
            (r#"{"a":1,"b":{"a":1,"c":"x"},"d":0}"#, true),
            (r#"{"a":1,"b":{"a":0,"c":"x"},"d":1}"#, true),
            (r#"{"b":{"a":0,"c":"x"},"d":0}"#, true),
            (r#"{"a":1,"b":{"a":0,"c":"x"},"d":0}"#, false),
            (r#"{"a":2,"b":{"a":0,"c":oops},"d":0}"#, false),
            (r#"{"a":1,"b":{"a":0,"c":"x"},"d":0}"#, true),
        ] {
            let mut is_whole = false;
            let decoded = decoder.decode(text, |text| {
                is_whole = true;
                codec::from_str(text)
            });
            let wanted = codec::from_str::<Value>(text).ok();
            assert_eq!(decoded.ok(), wanted.as_ref());
            assert_eq!(is_whole, is_new, "{text}");
        }
    }
}
