//! The protobuf schema of the Mesos messages. `messages.txt` defines one message or enum per line:
//!
//! ```text
//! Offer: id 1 OfferID!, framework_id 2 FrameworkID!, resources 5 []Resource, ...
//! enum Volume.Mode: RW 1, RO 2
//! ```
//!
//! `!` marks a required field, `[]` a repeated field, `{}` a map with string keys, and `|` a member
//! of a oneof. `-` means no fields. Names, numbers and types follow `include/mesos/v1` in
//! apache/mesos.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::{Map, Value};

const SCHEMA_TEXT: &str = include_str!("messages.txt");

/// The type of a field or of its elements.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProtoFieldType {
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
pub(super) enum ProtoCardinality {
    Singular,
    Repeated,
    Map,
}

/// A field of a message.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProtoField {
    pub(super) number: u32,
    pub(super) name: &'static str,
    pub(super) cardinality: ProtoCardinality,
    pub(super) type_: ProtoFieldType,
    pub(super) required: bool,
    /// True for a member of the message's oneof.
    pub(super) is_oneof: bool,
}

/// The fields of a message, ordered by number.
#[derive(Debug)]
pub(super) struct ProtoMessageLayout {
    pub(super) fields: Vec<ProtoField>,
}

impl ProtoMessageLayout {
    pub(super) fn field_by_number(&self, number: u32) -> Option<&ProtoField> {
        self.fields.iter().find(|field| field.number == number)
    }

    pub(super) fn field_by_name(&self, name: &str) -> Option<&ProtoField> {
        self.fields.iter().find(|field| field.name == name)
    }

    /// Returns true if an object has all required fields.
    pub(super) fn has_required_fields(&self, object: &Map<String, Value>) -> bool {
        let mut required = self.fields.iter().filter(|field| field.required);
        required.all(|field| object.contains_key(field.name))
    }

    /// Sets a field, clearing the other members of its oneof.
    pub(super) fn set(&self, object: &mut Map<String, Value>, field: &ProtoField, value: Value) {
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
pub(super) struct ProtoEnumValues(Vec<(&'static str, i32)>);

impl ProtoEnumValues {
    pub(super) fn name(&self, number: i32) -> Option<&'static str> {
        let mut names = self.0.iter();
        names.find_map(|(name, own)| (*own == number).then_some(*name))
    }

    pub(super) fn number(&self, name: &str) -> Option<i32> {
        let mut names = self.0.iter();
        names.find_map(|(own, number)| (*own == name).then_some(*number))
    }

    pub(super) fn default(&self) -> i32 {
        self.0.first().map_or(0, |(_name, number)| *number)
    }
}

/// All messages and enums.
#[derive(Debug, Default)]
pub(super) struct ProtoSchemaTable {
    layouts: Vec<ProtoMessageLayout>,
    enums: Vec<ProtoEnumValues>,
    types: BTreeMap<&'static str, ProtoFieldType>,
}

impl ProtoSchemaTable {
    pub(super) fn layout(&self, at: usize) -> &ProtoMessageLayout {
        &self.layouts[at]
    }

    /// Returns all messages.
    #[cfg(test)]
    pub(super) fn layouts(&self) -> &[ProtoMessageLayout] {
        &self.layouts
    }

    pub(super) fn enum_values(&self, at: usize) -> &ProtoEnumValues {
        &self.enums[at]
    }

    /// Returns the layout of the message with this name. Panics on an unknown name, so `name` must
    /// be a constant in the code. A test looks up all such constants.
    pub(super) fn layout_by_name(&self, name: &str) -> &ProtoMessageLayout {
        let Some(ProtoFieldType::Message(at)) = self.types.get(name) else {
            unreachable!("{name} is not a message in the table");
        };
        self.layout(*at)
    }
}

/// Returns the parsed table.
pub(super) fn table() -> &'static ProtoSchemaTable {
    static TABLE: LazyLock<ProtoSchemaTable> =
        LazyLock::new(|| parse(SCHEMA_TEXT).expect("the table is constant, and a test reads it"));
    &TABLE
}

/// Parses `messages.txt`. On failure, returns the invalid token as the error.
fn parse(text: &'static str) -> Result<ProtoSchemaTable, &'static str> {
    let lines = text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    let lines = lines.map(|line| line.split_once(": ").ok_or(line));
    let lines = lines.collect::<Result<Vec<_>, _>>()?;

    let mut table = ProtoSchemaTable::default();
    let mut messages = Vec::new();
    for (head, fields) in lines {
        let type_ = match head.strip_prefix("enum ") {
            Some(_name) => {
                table.enums.push(parse_enum_values(fields)?);
                ProtoFieldType::Enum(table.enums.len() - 1)
            }
            None => {
                messages.push(fields);
                ProtoFieldType::Message(messages.len() - 1)
            }
        };
        let name = head.strip_prefix("enum ").unwrap_or(head);
        table.types.insert(name, type_);
    }
    for fields in messages {
        let words = fields.split(", ").filter(|word| *word != "-");
        let fields = words.map(|word| parse_field(word, &table.types));
        let fields = fields.collect::<Result<_, _>>()?;
        table.layouts.push(ProtoMessageLayout { fields });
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
    let mut parts = word.split(' ');
    let (Some(name), Some(number), Some(type_), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(word);
    };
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
    fn the_schema_text_is_valid() {
        let table = parse(SCHEMA_TEXT).unwrap();
        assert!(table.layouts.len() > 300 && table.enums.len() > 40);
        assert_eq!(table.types.len(), table.layouts.len() + table.enums.len());
        for ProtoMessageLayout { fields } in &table.layouts {
            assert!(
                fields.is_sorted_by(|a, b| a.number < b.number),
                "{fields:?}"
            );
        }
    }

    #[test]
    fn a_parse_error_names_the_invalid_token() {
        for (text, word) in [
            ("Nonsense", "Nonsense"),
            ("A: b", "b"),
            ("A: b x string", "b x string"),
            ("A: b 1 Nothing", "b 1 Nothing"),
            ("A: b 1 string, c 2 string x", "c 2 string x"),
            ("enum A: B", "B"),
            ("enum A: B 1, C c", "C c"),
        ] {
            assert_eq!(parse(text).unwrap_err(), word);
        }
    }
}
