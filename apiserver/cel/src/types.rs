//! Static CEL types, derived from schemas where available. An unknown type is `dyn`, which is
//! compatible with every type.

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value as Json;

use super::escape::unescape;
use crate::schema::{flag, map_value_schema};

/// A static CEL type.
#[derive(Clone, Debug, PartialEq)]
pub enum CelType<'s> {
    /// `dyn`: not known until run time.
    Dyn,
    /// `null`.
    Null,
    /// `bool`.
    Bool,
    /// `int`.
    Int,
    /// `uint`.
    Uint,
    /// `double`.
    Double,
    /// `string`.
    String,
    /// `bytes`.
    Bytes,
    /// `timestamp`.
    Timestamp,
    /// `duration`.
    Duration,
    /// A list with this element type.
    List(Box<CelType<'s>>),
    /// A map with these key and value types.
    Map(Box<[CelType<'s>; 2]>),
    /// An optional value of this type.
    Optional(Box<CelType<'s>>),
    /// An object with this schema, and whether it also has `apiVersion`, `kind` and `metadata`.
    Object(&'s Json, bool),
    /// Object metadata, of which only `name` and `generateName` are visible.
    Metadata,
    /// The `variables` of an admission policy.
    Variables(&'s BTreeMap<String, CelType<'static>>),
    /// The type of types.
    Meta,
    /// A Kubernetes extension type.
    Named(&'static str),
    /// A type parameter in a signature, such as `A`.
    Parameter(char),
}

impl<'s> CelType<'s> {
    pub(crate) fn list(item: Self) -> Self {
        Self::List(Box::new(item))
    }

    pub(crate) fn map(key: Self, value: Self) -> Self {
        Self::Map(Box::new([key, value]))
    }

    /// Returns the optional type of `inner`.
    #[must_use]
    pub fn optional(inner: Self) -> Self {
        Self::Optional(Box::new(inner))
    }

    /// Returns the type that a schema describes (`common.SchemaDeclType`), or `None` if such a
    /// field is not visible to rules.
    #[must_use]
    pub fn from_schema(schema: &'s Json, root: bool) -> Option<Self> {
        if flag(schema, "x-kubernetes-int-or-string") {
            return Some(Self::Dyn);
        }
        let word = |name: &str| schema.get(name).and_then(Json::as_str).unwrap_or_default();
        let embedded = root || flag(schema, "x-kubernetes-embedded-resource");
        Some(match word("type") {
            "array" => Self::list(Self::from_schema(schema.get("items")?, false)?),
            "object" => match map_value_schema(schema) {
                Some(inner) => Self::map(Self::String, Self::from_schema(inner, false)?),
                None => Self::Object(schema, embedded),
            },
            "string" => match word("format") {
                "byte" => Self::Bytes,
                "duration" => Self::Duration,
                "date" | "date-time" => Self::Timestamp,
                _ => Self::String,
            },
            "boolean" => Self::Bool,
            "number" => Self::Double,
            "integer" => Self::Int,
            _ => return None,
        })
    }

    /// Returns the type of a field. Fails with `Err(true)` if there is no such field, and with
    /// `Err(false)` if the type has no fields at all.
    pub(crate) fn field(&self, name: &str) -> Result<Self, bool> {
        match self {
            Self::Dyn | Self::Parameter(_) => Ok(Self::Dyn),
            Self::Map(parts) => Ok(parts[1].clone()),
            Self::Optional(inner) => inner.field(name).map(Self::optional),
            Self::Metadata => match name {
                "name" | "generateName" => Ok(Self::String),
                _ => Err(true),
            },
            Self::Variables(all) => all.get(name).cloned().ok_or(true),
            Self::Object(schema, root) => {
                let name = unescape(name);
                match &*name {
                    "metadata" if *root => return Ok(Self::Metadata),
                    "apiVersion" | "kind" if *root => return Ok(Self::String),
                    _ => {}
                }
                let found = schema.get("properties").and_then(|all| all.get(&*name));
                found
                    .and_then(|schema| Self::from_schema(schema, false))
                    .ok_or(true)
            }
            Self::Null
            | Self::Bool
            | Self::Int
            | Self::Uint
            | Self::Double
            | Self::String
            | Self::Bytes
            | Self::Timestamp
            | Self::Duration
            | Self::List(_)
            | Self::Meta
            | Self::Named(_) => Err(false),
        }
    }

    /// Returns true if this type is assignable to `wanted`. Binds the type parameters of `wanted`
    /// in `bound`.
    pub(crate) fn is_assignable_to(&self, wanted: &Self, bound: &mut Vec<(char, Self)>) -> bool {
        match (self, wanted) {
            (given, Self::Parameter(name)) => {
                match bound
                    .iter()
                    .find(|(own, _)| own == name)
                    .map(|(_, kind)| kind.clone())
                {
                    Some(Self::Dyn) => {
                        bound.retain(|(own, _)| own != name);
                        bound.push((*name, given.clone()));
                        true
                    }
                    Some(known) => given.is_assignable_to(&known, bound),
                    None => {
                        bound.push((*name, given.clone()));
                        true
                    }
                }
            }
            (Self::Dyn, _) | (_, Self::Dyn) => true,
            (Self::List(a), Self::List(b)) | (Self::Optional(a), Self::Optional(b)) => {
                a.is_assignable_to(b, bound)
            }
            (Self::Map(a), Self::Map(b)) => {
                a[0].is_assignable_to(&b[0], bound) && a[1].is_assignable_to(&b[1], bound)
            }
            // Null is assignable to object, time, extension and optional types.
            (
                Self::Null,
                Self::Object(..)
                | Self::Metadata
                | Self::Timestamp
                | Self::Duration
                | Self::Named(_)
                | Self::Optional(_),
            ) => true,
            (Self::Object(..) | Self::Timestamp | Self::Duration | Self::Named(_), Self::Null) => {
                true
            }
            (a, b) => a == b,
        }
    }

    /// Returns the type that other expressions see when they reference a variable of this type
    /// (`convertCelTypeToDeclType`). Kubernetes extension types become `dyn`.
    pub(crate) fn as_variable_type(&self) -> CelType<'static> {
        match self {
            Self::Null => CelType::Null,
            Self::Bool => CelType::Bool,
            Self::Int => CelType::Int,
            Self::Uint => CelType::Uint,
            Self::Double => CelType::Double,
            Self::String => CelType::String,
            Self::Bytes => CelType::Bytes,
            Self::Timestamp => CelType::Timestamp,
            Self::Duration => CelType::Duration,
            Self::List(item) => CelType::list(item.as_variable_type()),
            Self::Map(parts) => {
                CelType::map(parts[0].as_variable_type(), parts[1].as_variable_type())
            }
            Self::Dyn
            | Self::Optional(_)
            | Self::Object(..)
            | Self::Metadata
            | Self::Variables(_)
            | Self::Meta
            | Self::Named(_)
            | Self::Parameter(_) => CelType::Dyn,
        }
    }

    /// Returns the type with its parameters replaced by their bindings.
    pub(crate) fn substitute(&self, bound: &[(char, Self)]) -> Self {
        match self {
            Self::Parameter(name) => bound
                .iter()
                .find(|(own, _)| own == name)
                .map_or(Self::Dyn, |(_, kind)| kind.clone()),
            Self::List(item) => Self::list(item.substitute(bound)),
            Self::Optional(inner) => Self::optional(inner.substitute(bound)),
            Self::Map(parts) => Self::map(parts[0].substitute(bound), parts[1].substitute(bound)),
            other => other.clone(),
        }
    }
}

impl fmt::Display for CelType<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::List(item) => write!(f, "list({item})"),
            Self::Map(parts) => write!(f, "map({}, {})", parts[0], parts[1]),
            Self::Optional(inner) => write!(f, "optional_type({inner})"),
            Self::Parameter(name) => write!(f, "{name}"),
            Self::Dyn => f.write_str("dyn"),
            Self::Null => f.write_str("null"),
            Self::Bool => f.write_str("bool"),
            Self::Int => f.write_str("int"),
            Self::Uint => f.write_str("uint"),
            Self::Double => f.write_str("double"),
            Self::String => f.write_str("string"),
            Self::Bytes => f.write_str("bytes"),
            Self::Timestamp => f.write_str("timestamp"),
            Self::Duration => f.write_str("duration"),
            Self::Object(..) | Self::Metadata | Self::Variables(_) => f.write_str("object"),
            Self::Meta => f.write_str("type"),
            Self::Named(name) => f.write_str(name),
        }
    }
}
