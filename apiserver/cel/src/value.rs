//! CEL runtime values. Values from an object are not copied: they are read in place, typed by the
//! schema.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Deref;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::Value as Json;

use super::ast::CelLiteral;
use super::kinds::ExtensionValue;
use super::shape::ValueShape;
use crate::cost::CostMeter;
use crate::error::Error;

/// A CEL value.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer: `1u`.
    Uint(u64),
    /// A floating-point number.
    Double(f64),
    /// A string.
    String(CelString<'a>),
    /// Bytes: `b'...'`.
    Bytes(Arc<[u8]>),
    /// A list.
    List(CelList<'a>),
    /// A map, or an object.
    Map(CelMap<'a>),
    /// A timestamp.
    Timestamp(Timestamp),
    /// A duration in nanoseconds.
    Duration(i64),
    /// A type, by its name.
    Type(&'static str),
    /// `optional.of(x)` or `optional.none()`.
    Optional(Option<Arc<Value<'a>>>),
    /// A value of a Kubernetes extension type.
    Extension(Arc<ExtensionValue>),
}

/// A CEL string.
#[derive(Clone, Debug)]
pub enum CelString<'a> {
    /// Borrowed from an object.
    Borrowed(&'a str),
    /// Computed by an expression.
    Shared(Arc<str>),
}

impl Deref for CelString<'_> {
    type Target = str;

    fn deref(&self) -> &str {
        match self {
            Self::Borrowed(text) => text,
            Self::Shared(text) => text,
        }
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::String(CelString::Shared(text.into()))
    }
}

/// A CEL list.
#[derive(Clone, Debug)]
pub enum CelList<'a> {
    /// Borrowed from an object, with the array's schema.
    Json(&'a [Json], ValueShape<'a>),
    Computed(Arc<Vec<Value<'a>>>),
}

impl<'a> CelList<'a> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Json(items, _) => items.len(),
            Self::Computed(items) => items.len(),
        }
    }

    pub(crate) fn get(&self, index: usize) -> Option<Value<'a>> {
        match self {
            Self::Json(items, shape) => Some(shape.item().to_value(items.get(index)?)),
            Self::Computed(items) => items.get(index).cloned(),
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = Value<'a>> + '_ {
        (0..self.len()).filter_map(|index| self.get(index))
    }
}

impl<'a> From<Vec<Value<'a>>> for Value<'a> {
    fn from(items: Vec<Value<'a>>) -> Self {
        Self::List(CelList::Computed(Arc::new(items)))
    }
}

/// A map key. Equal integers of different types are the same key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CelMapKey {
    Bool(bool),
    Number(i128),
    String(Arc<str>),
}

impl CelMapKey {
    pub(crate) fn from_value(value: &Value<'_>) -> Option<Self> {
        match value {
            Value::Bool(b) => Some(Self::Bool(*b)),
            Value::Int(n) => Some(Self::Number((*n).into())),
            Value::Uint(n) => Some(Self::Number((*n).into())),
            Value::Double(n) if n.fract() == 0.0 && n.abs() < 1e18 => {
                #[expect(clippy::cast_possible_truncation, reason = "an integer within range")]
                let whole = *n as i128;
                Some(Self::Number(whole))
            }
            Value::String(text) => Some(Self::String((**text).into())),
            Value::Null
            | Value::Double(_)
            | Value::Bytes(_)
            | Value::List(_)
            | Value::Map(_)
            | Value::Timestamp(_)
            | Value::Duration(_)
            | Value::Type(_)
            | Value::Optional(_)
            | Value::Extension(_) => None,
        }
    }

    fn to_value<'a>(&self) -> Value<'a> {
        match self {
            Self::Bool(b) => Value::Bool(*b),
            Self::Number(n) => match i64::try_from(*n) {
                Ok(n) => Value::Int(n),
                Err(_) => Value::Uint(u64::try_from(*n).unwrap_or(u64::MAX)),
            },
            Self::String(text) => Value::String(CelString::Shared(Arc::clone(text))),
        }
    }
}

/// A CEL map or object.
#[derive(Clone, Debug)]
pub enum CelMap<'a> {
    /// Borrowed from an object, with its schema.
    Json(&'a serde_json::Map<String, Json>, ValueShape<'a>),
    Computed(Arc<BTreeMap<CelMapKey, Value<'a>>>),
}

impl<'a> CelMap<'a> {
    pub(crate) fn len(&self) -> usize {
        match self {
            Self::Json(fields, _) => fields.len(),
            Self::Computed(entries) => entries.len(),
        }
    }

    /// The value of `map.name`.
    pub(crate) fn field(&self, name: &str) -> Option<Value<'a>> {
        match self {
            Self::Json(fields, shape) => {
                let (name, shape) = shape.field(name)?;
                fields.get(name.as_ref()).map(|value| shape.to_value(value))
            }
            Self::Computed(entries) => entries.get(&CelMapKey::String(name.into())).cloned(),
        }
    }

    /// The value of `map[key]`.
    pub(crate) fn get(&self, key: &Value<'_>) -> Option<Value<'a>> {
        match (self, key) {
            (Self::Json(..), Value::String(name)) => self.field(name),
            (Self::Json(..), _) => None,
            (Self::Computed(entries), key) => entries.get(&CelMapKey::from_value(key)?).cloned(),
        }
    }

    pub(crate) fn iter(&self) -> Box<dyn Iterator<Item = (Value<'a>, Value<'a>)> + '_> {
        match self {
            Self::Json(fields, shape) => Box::new(fields.iter().filter_map(|(name, value)| {
                let shape = shape.child(name)?;
                let name = Value::String(CelString::Borrowed(name));
                Some((name, shape.to_value(value)))
            })),
            Self::Computed(entries) => Box::new(
                entries
                    .iter()
                    .map(|(key, value)| (key.to_value(), value.clone())),
            ),
        }
    }
}

impl<'a> From<BTreeMap<CelMapKey, Value<'a>>> for Value<'a> {
    fn from(entries: BTreeMap<CelMapKey, Value<'a>>) -> Self {
        Self::Map(CelMap::Computed(Arc::new(entries)))
    }
}

impl<'a> Value<'a> {
    pub(crate) fn from_literal(literal: &CelLiteral) -> Self {
        match literal {
            CelLiteral::Null => Self::Null,
            CelLiteral::Bool(b) => Self::Bool(*b),
            CelLiteral::Int(n) => Self::Int(*n),
            CelLiteral::Uint(n) => Self::Uint(*n),
            CelLiteral::Double(n) => Self::Double(*n),
            CelLiteral::String(text) => Self::String(CelString::Shared(Arc::clone(text))),
            CelLiteral::Bytes(bytes) => Self::Bytes(Arc::clone(bytes)),
        }
    }

    /// Returns the type name, as `type(x)` reports it.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::Type(_) => "type",
            Self::Optional(_) => "optional_type",
            Self::Extension(special) => special.type_name(),
        }
    }

    /// The size in bytes or entries, which determines the cost of an operation.
    pub(crate) fn cost_size(&self) -> usize {
        match self {
            Self::String(text) => text.len() / 10,
            Self::Bytes(bytes) => bytes.len() / 10,
            Self::List(list) => list.len(),
            Self::Map(map) => map.len(),
            Self::Null
            | Self::Bool(_)
            | Self::Int(_)
            | Self::Uint(_)
            | Self::Double(_)
            | Self::Timestamp(_)
            | Self::Duration(_)
            | Self::Type(_)
            | Self::Optional(_)
            | Self::Extension(_) => 0,
        }
    }

    /// Converts the value to JSON. Values without a JSON form become strings. Each part is charged
    /// to the cost budget, because shared parts let a small value expand without bound.
    ///
    /// # Errors
    /// The budget is exhausted.
    pub fn to_json(&self, meter: &CostMeter) -> Result<Json, Error> {
        meter.charge(1 + self.cost_size())?;
        Ok(match self {
            Self::Null => Json::Null,
            Self::Bool(b) => (*b).into(),
            Self::Int(n) => (*n).into(),
            Self::Uint(n) => (*n).into(),
            Self::Double(n) => (*n).into(),
            Self::String(text) => (&**text).into(),
            Self::List(list) => {
                let items = list.iter().map(|item| item.to_json(meter));
                Json::Array(items.collect::<Result<_, _>>()?)
            }
            Self::Map(map) => {
                let mut fields = serde_json::Map::new();
                for (key, value) in map.iter() {
                    fields.insert(key.display().into_owned(), value.to_json(meter)?);
                }
                Json::Object(fields)
            }
            Self::Optional(Some(inner)) => inner.to_json(meter)?,
            Self::Optional(None) => Json::Null,
            Self::Bytes(_)
            | Self::Timestamp(_)
            | Self::Duration(_)
            | Self::Type(_)
            | Self::Extension(_) => self.display().into_owned().into(),
        })
    }

    /// Formats the value for `string(x)` and error messages.
    pub(crate) fn display(&self) -> Cow<'_, str> {
        match self {
            Self::String(text) => Cow::Borrowed(text),
            Self::Type(name) => Cow::Borrowed(name),
            Self::Null => Cow::Borrowed("null"),
            Self::Bool(b) => b.to_string().into(),
            Self::Int(n) => n.to_string().into(),
            Self::Uint(n) => n.to_string().into(),
            Self::Double(n) => super::convert::double_text(*n).into(),
            Self::Timestamp(t) => super::convert::timestamp_text(*t).into(),
            Self::Duration(n) => super::convert::duration_text(*n).into(),
            Self::Bytes(bytes) => {
                use base64::Engine as _;
                base64::engine::general_purpose::STANDARD
                    .encode(bytes)
                    .into()
            }
            Self::List(_) | Self::Map(_) | Self::Optional(_) => Cow::Borrowed(self.type_name()),
            Self::Extension(special) => special.to_string().into(),
        }
    }
}
