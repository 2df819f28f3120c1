//! A protobuf schema, parsed from text that defines one message or enum per line:
//!
//! ```text
//! Offer: id 1 OfferID!, framework_id 2 FrameworkID!, resources 5 []Resource, ...
//! enum Volume.Mode: RW 1, RO 2
//! core.Volume: name 1 string, volumeSource 2 core.VolumeSource inline
//! ```
//!
//! `!` marks a required field, `[]` a repeated field, `{}` a map with string keys, and `|` a member
//! of a oneof. `-` means no fields. Further words after a message's name or a field's type are
//! options, which the schema's owner interprets.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

/// The type of a field or of its elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the scalar types of protobuf")]
pub enum ProtoFieldType {
    Text,
    Bytes,
    Bool,
    Int32,
    Int64,
    Uint32,
    Uint64,
    Double,
    /// An enum, by its index in the table.
    Enum(usize),
    /// A message, by its index in the table.
    Message(usize),
}

/// Whether a field occurs once, repeatedly, or as a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProtoCardinality {
    /// At most one value.
    Singular,
    /// A list.
    Repeated,
    /// A map with string keys.
    Map,
}

/// A field of a message.
#[derive(Clone, Copy, Debug)]
pub struct ProtoField {
    /// The number on the wire.
    pub number: u32,
    /// The name in JSON.
    pub name: &'static str,
    /// How many values it has.
    pub cardinality: ProtoCardinality,
    /// The type of each value.
    pub type_: ProtoFieldType,
    /// True if a message without the field is incomplete.
    pub required: bool,
    /// True for a member of the message's oneof.
    pub is_oneof: bool,
    /// The words after the type.
    pub options: ProtoOptions,
}

/// The options of a message or field: words of the form `name` or `name=value`.
#[derive(Clone, Copy, Debug, Default)]
pub struct ProtoOptions(&'static str);

impl ProtoOptions {
    /// Returns the value of an option, which is empty if it has none.
    #[must_use]
    pub fn get(self, name: &str) -> Option<&'static str> {
        let mut options = self
            .0
            .split(' ')
            .map(|word| word.split_once('=').unwrap_or((word, "")));
        options.find_map(|(own, value)| (own == name).then_some(value))
    }

    /// Returns true if the option is present.
    #[must_use]
    pub fn has(self, name: &str) -> bool {
        self.get(name).is_some()
    }
}

/// A message.
#[derive(Debug)]
pub struct ProtoMessageLayout {
    /// The fields, ordered by number.
    pub fields: Vec<ProtoField>,
    /// The words after the name.
    pub options: ProtoOptions,
}

impl ProtoMessageLayout {
    pub(crate) fn field_by_number(&self, number: u32) -> Option<&ProtoField> {
        self.fields.iter().find(|field| field.number == number)
    }

    /// Returns the field with this name.
    pub fn field_by_name(&self, name: &str) -> Option<&ProtoField> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns true if an object has all required fields.
    pub fn has_required_fields(&self, object: &Map<String, Value>) -> bool {
        let mut required = self.fields.iter().filter(|field| field.required);
        required.all(|field| object.contains_key(field.name))
    }

    /// Sets a field, clearing the other members of its oneof.
    pub fn set(&self, object: &mut Map<String, Value>, field: &ProtoField, value: Value) {
        if field.is_oneof {
            object.retain(|name, _value| {
                self.field_by_name(name).is_none_or(|other| !other.is_oneof)
            });
        }
        object.insert(field.name.to_owned(), value);
    }
}

/// The values of an enum and their numbers. The first is the default.
#[derive(Debug)]
pub struct ProtoEnumValues(Vec<(&'static str, i32)>);

impl ProtoEnumValues {
    pub(crate) fn name(&self, number: i32) -> Option<&'static str> {
        let mut names = self.0.iter();
        names.find_map(|(name, own)| (*own == number).then_some(*name))
    }

    /// Returns the number of a value.
    pub fn number(&self, name: &str) -> Option<i32> {
        let mut names = self.0.iter();
        names.find_map(|(own, number)| (*own == name).then_some(*number))
    }

    /// Returns the number of the default value.
    pub fn default_number(&self) -> i32 {
        self.0.first().map_or(0, |(_name, number)| *number)
    }
}

/// All messages and enums.
#[derive(Debug, Default)]
pub struct ProtoSchemaTable {
    layouts: Vec<ProtoMessageLayout>,
    enums: Vec<ProtoEnumValues>,
    types: BTreeMap<&'static str, ProtoFieldType>,
}

impl ProtoSchemaTable {
    /// Returns the message with this index.
    pub fn layout(&self, at: usize) -> &ProtoMessageLayout {
        &self.layouts[at]
    }

    /// Returns all messages.
    pub fn layouts(&self) -> &[ProtoMessageLayout] {
        &self.layouts
    }

    /// Returns the enum with this index.
    pub fn enum_values(&self, at: usize) -> &ProtoEnumValues {
        &self.enums[at]
    }

    /// Returns the layout of the message with this name. Panics on an unknown name, so `name` must
    /// be a constant in the code. A test looks up all such constants.
    pub fn layout_by_name(&self, name: &str) -> &ProtoMessageLayout {
        let Some(ProtoFieldType::Message(at)) = self.types.get(name) else {
            unreachable!("{name} is not a message in the table");
        };
        self.layout(*at)
    }
}

/// Parses a schema.
///
/// # Errors
/// The token that is invalid.
pub fn parse(text: &'static str) -> Result<ProtoSchemaTable, &'static str> {
    let lines = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines = lines.map(|line| line.split_once(": ").ok_or(line));
    let lines = lines.collect::<Result<Vec<_>, _>>()?;

    let mut table = ProtoSchemaTable::default();
    let mut messages = Vec::new();
    for (head, fields) in lines {
        let (name, type_) = match head.split_once(' ').unwrap_or((head, "")) {
            ("enum", name) => {
                table.enums.push(parse_enum_values(fields)?);
                (name, ProtoFieldType::Enum(table.enums.len() - 1))
            }
            (name, options) => {
                messages.push((fields, ProtoOptions(options)));
                (name, ProtoFieldType::Message(messages.len() - 1))
            }
        };
        if table.types.insert(name, type_).is_some() {
            return Err(name);
        }
    }
    for (fields, options) in messages {
        let words = fields.split(", ").filter(|word| *word != "-");
        let fields = words.map(|word| parse_field(word, &table.types));
        let fields: Vec<ProtoField> = fields.collect::<Result<_, _>>()?;
        if let Some(pair) = fields
            .windows(2)
            .find(|pair| pair[0].number >= pair[1].number)
        {
            return Err(pair[1].name);
        }
        table.layouts.push(ProtoMessageLayout { fields, options });
    }
    Ok(table)
}

/// Parses `NAME number, ...`.
fn parse_enum_values(words: &'static str) -> Result<ProtoEnumValues, &'static str> {
    let words = words.split(", ").map(|word| {
        let (name, number) = word.split_once(' ').ok_or(word)?;
        let number = number.parse().map_err(|_not_a_number| word)?;
        Ok((name, number))
    });
    words.collect::<Result<_, _>>().map(ProtoEnumValues)
}

/// Parses a field definition of the form `name number type`. The type may carry the markers `[]`,
/// `{}`, `!` and `|`.
fn parse_field(
    word: &'static str,
    types: &BTreeMap<&str, ProtoFieldType>,
) -> Result<ProtoField, &'static str> {
    let mut parts = word.splitn(4, ' ');
    let name = parts.next().ok_or(word)?;
    let number = parts.next().ok_or(word)?;
    let type_ = parts.next().ok_or(word)?;

    let marked = [
        ("[]", ProtoCardinality::Repeated),
        ("{}", ProtoCardinality::Map),
    ];
    let marked = marked
        .into_iter()
        .find_map(|(mark, cardinality)| Some((type_.strip_prefix(mark)?, cardinality)));
    let (type_, cardinality) = marked.unwrap_or((type_, ProtoCardinality::Singular));
    let plain = type_.trim_end_matches(['!', '|']);
    Ok(ProtoField {
        number: number.parse().map_err(|_not_a_number| word)?,
        name,
        cardinality,
        type_: scalar(plain)
            .or_else(|| types.get(plain).copied())
            .ok_or(word)?,
        required: type_.ends_with('!'),
        is_oneof: type_.ends_with('|'),
        options: ProtoOptions(parts.next().unwrap_or_default()),
    })
}

fn scalar(word: &str) -> Option<ProtoFieldType> {
    Some(match word {
        "string" => ProtoFieldType::Text,
        "bytes" => ProtoFieldType::Bytes,
        "bool" => ProtoFieldType::Bool,
        "int32" => ProtoFieldType::Int32,
        "int64" => ProtoFieldType::Int64,
        "uint32" => ProtoFieldType::Uint32,
        "uint64" => ProtoFieldType::Uint64,
        "double" => ProtoFieldType::Double,
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parse_error_names_the_invalid_token() {
        for (text, word) in [
            ("Nonsense", "Nonsense"),
            ("A: b", "b"),
            ("A: b x string", "b x string"),
            ("A: b 1 Nothing", "b 1 Nothing"),
            ("A: b 1 string, c 1 string", "c"),
            ("A: -\nA: -", "A"),
            ("enum A: B", "B"),
            ("enum A: B 1, C c", "C c"),
        ] {
            assert_eq!(parse(text).unwrap_err(), word);
        }
    }
}
