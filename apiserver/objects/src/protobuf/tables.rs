//! Protobuf field tables for the Kubernetes kinds. `kinds.txt` holds them as text, ordered by API
//! group, one message per line:
//!
//! ```text
//! kind Lease: metadata 1 ObjectMeta, spec 2 LeaseSpec
//! LeaseSpec: holderIdentity 1 string?, acquireTime 3 MicroTime, ...
//! ```
//!
//! `?` marks a field that appears in JSON even when it is empty (pointers, and fields without
//! `omitempty`), `[]` a repeated field, `{}` a map with string keys, and `<>` a message whose
//! fields are inlined in JSON. `A|list` is a message that holds either one `A` or several, and
//! appears in JSON as the value or the list; `A|bool` and `A|words` (a list of strings) work
//! likewise. `-` means no fields. Field numbers come from the `generated.proto` files of
//! k8s.io/api, k8s.io/apimachinery and k8s.io/apiextensions-apiserver.

use std::collections::BTreeMap;
use std::sync::OnceLock;

const KINDS_TEXT: &str = include_str!("kinds.txt");

/// The type of a field, or of its elements if it is repeated or a map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KubeFieldType {
    Text,
    Bool,
    Int,
    Double,
    Bytes,
    Time,
    MicroTime,
    Quantity,
    IntOrString,
    /// A message that holds JSON: FieldsV1, RawExtension.
    Json,
    /// A message that holds a list of strings: ExtraValue.
    StringList,
    /// Another message.
    Message(usize),
    /// A message that holds either another message or an alternative value.
    Either(usize, EitherAlternative),
}

/// The alternative in a field of type `Either`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EitherAlternative {
    /// A list of that message.
    List,
    Bool,
    StringList,
}

/// Whether a field is singular, repeated, a map or inlined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KubeFieldCardinality {
    Singular,
    Repeated,
    Map,
    Inline,
}

/// One field of a protobuf message.
#[derive(Clone, Debug)]
pub(super) struct KubeProtoField {
    pub(super) number: u32,
    pub(super) name: &'static str,
    pub(super) cardinality: KubeFieldCardinality,
    pub(super) type_: KubeFieldType,
    /// True if the field appears in JSON even when it is empty.
    pub(super) emit_empty: bool,
}

/// The fields of one protobuf message.
#[derive(Clone, Debug, Default)]
pub(super) struct KubeProtoMessage {
    fields: Vec<KubeProtoField>,
}

impl KubeProtoMessage {
    pub(super) fn field(&self, number: u32) -> Option<&KubeProtoField> {
        self.fields.iter().find(|field| field.number == number)
    }
}

/// The field tables of all messages.
#[derive(Debug, Default)]
pub(super) struct KubeProtoTables {
    messages: Vec<KubeProtoMessage>,
    /// Message index by apiVersion and kind. A kind without an apiVersion exists in every group.
    kinds: BTreeMap<(&'static str, &'static str), usize>,
}

impl KubeProtoTables {
    pub(super) fn message(&self, at: usize) -> &KubeProtoMessage {
        &self.messages[at]
    }

    pub(super) fn kind(&self, api_version: &str, kind: &str) -> Option<&KubeProtoMessage> {
        let at = self
            .kinds
            .get(&(api_version, kind))
            .or_else(|| self.kinds.get(&("", kind)))?;
        self.messages.get(*at)
    }
}

/// Returns the tables, which are parsed on first use.
pub(super) fn tables() -> &'static KubeProtoTables {
    static TABLES: OnceLock<KubeProtoTables> = OnceLock::new();
    TABLES
        .get_or_init(|| parse(KINDS_TEXT).expect("the tables are constant, and a test reads them"))
}

/// One line of `kinds.txt`: a message's name and its unparsed fields.
struct KindsTableLine {
    api_version: &'static str,
    name: &'static str,
    is_kind: bool,
    fields: &'static str,
}

/// Parses the tables. The error is the token that does not parse.
fn parse(text: &'static str) -> Result<KubeProtoTables, &'static str> {
    let lines = lines(text)?;
    let mut names = BTreeMap::new();
    let mut tables = KubeProtoTables::default();
    for (at, line) in lines.iter().enumerate() {
        names.insert(line.name, at);
        if line.is_kind {
            tables.kinds.insert((line.api_version, line.name), at);
        }
    }
    for line in &lines {
        let words = line.fields.split(", ").filter(|word| *word != "-");
        let fields = words.map(|word| parse_field(word, &names));
        let fields = fields.collect::<Result<_, _>>()?;
        tables.messages.push(KubeProtoMessage { fields });
    }
    Ok(tables)
}

fn lines(text: &'static str) -> Result<Vec<KindsTableLine>, &'static str> {
    let mut api_version = "";
    let mut lines = Vec::new();
    for line in text
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        if let Some(version) = line.strip_prefix("api ") {
            api_version = version;
            continue;
        }
        let (head, fields) = line.split_once(": ").ok_or(line)?;
        let kind = head.strip_prefix("kind ");
        lines.push(KindsTableLine {
            api_version,
            name: kind.unwrap_or(head),
            is_kind: kind.is_some(),
            fields,
        });
    }
    Ok(lines)
}

/// Parses `name number type`, including the type's markers.
fn parse_field(
    word: &'static str,
    names: &BTreeMap<&'static str, usize>,
) -> Result<KubeProtoField, &'static str> {
    let mut parts = word.split(' ');
    let (Some(name), Some(number), Some(type_), None) =
        (parts.next(), parts.next(), parts.next(), parts.next())
    else {
        return Err(word);
    };
    const SHAPES: [(&str, KubeFieldCardinality); 3] = [
        ("[]", KubeFieldCardinality::Repeated),
        ("{}", KubeFieldCardinality::Map),
        ("<>", KubeFieldCardinality::Inline),
    ];
    let marked = SHAPES
        .iter()
        .find_map(|(mark, cardinality)| Some((type_.strip_prefix(mark)?, *cardinality)));
    let (plain, cardinality) = marked.unwrap_or((type_, KubeFieldCardinality::Singular));
    let (plain, emit_empty) = match plain.strip_suffix('?') {
        Some(plain) => (plain, true),
        None => (plain, false),
    };
    Ok(KubeProtoField {
        number: number.parse().map_err(|_not_a_number| word)?,
        name,
        cardinality,
        type_: scalar_type(plain)
            .or_else(|| message_type(plain, names))
            .ok_or(word)?,
        emit_empty,
    })
}

fn scalar_type(word: &str) -> Option<KubeFieldType> {
    Some(match word {
        "string" => KubeFieldType::Text,
        "bool" => KubeFieldType::Bool,
        "int" => KubeFieldType::Int,
        "double" => KubeFieldType::Double,
        "bytes" => KubeFieldType::Bytes,
        "Time" => KubeFieldType::Time,
        "MicroTime" => KubeFieldType::MicroTime,
        "Quantity" => KubeFieldType::Quantity,
        "IntOrString" => KubeFieldType::IntOrString,
        "Json" => KubeFieldType::Json,
        "Words" => KubeFieldType::StringList,
        _ => return None,
    })
}

fn message_type(word: &str, names: &BTreeMap<&'static str, usize>) -> Option<KubeFieldType> {
    let Some((name, other)) = word.split_once('|') else {
        return Some(KubeFieldType::Message(*names.get(word)?));
    };
    let other = match other {
        "list" => EitherAlternative::List,
        "bool" => EitherAlternative::Bool,
        "words" => EitherAlternative::StringList,
        _ => return None,
    };
    Some(KubeFieldType::Either(*names.get(name)?, other))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kinds_text_is_valid() {
        let tables = parse(KINDS_TEXT).unwrap();
        assert!(tables.kinds.len() > 25, "{:?}", tables.kinds.keys());
        for message in &tables.messages {
            let mut numbers: Vec<u32> = message.fields.iter().map(|f| f.number).collect();
            numbers.sort_unstable();
            numbers.dedup();
            assert_eq!(numbers.len(), message.fields.len(), "{message:?}");
        }
        for ((api_version, kind), at) in &tables.kinds {
            let first = tables.message(*at).field(1).unwrap();
            assert!(
                first.name == "metadata" || *kind == "DeleteOptions",
                "{api_version} {kind}"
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
            ("A: b 1 A|none", "b 1 A|none"),
            ("A: b 1 B|list", "b 1 B|list"),
            ("A: b 1 string, c 2 string x", "c 2 string x"),
        ] {
            assert_eq!(parse(text).unwrap_err(), word);
        }
    }
}
