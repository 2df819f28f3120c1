//! The structured-merge-diff view of a schema: which parts of a value can be owned separately. It
//! is compiled once per resource, because every tracked write uses it.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use serde_json::Value;

pub(crate) mod compile;

/// The forms that a value may take. A path can allow several.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct MergeType {
    /// As a scalar.
    pub scalar: Option<MergeScalar>,
    /// As a list.
    pub list: Option<MergeList>,
    /// As a map.
    pub map: Option<MergeMap>,
}

/// A scalar type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MergeScalar {
    /// Integers and numbers.
    Number,
    /// Strings.
    Text,
    /// Booleans.
    Boolean,
    /// Any scalar.
    Any,
}

/// A list type.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeList {
    /// The type of its entries.
    pub items: ElementType,
    /// How its entries are identified.
    pub relation: ListRelation,
}

/// How the entries of a list are identified.
#[derive(Clone, Debug, PartialEq)]
pub enum ListRelation {
    /// Entries have no identity: the list is atomic.
    Atomic,
    /// By their value, which occurs at most once.
    Set,
    /// By these fields.
    Keyed(Vec<ListKeyField>),
}

/// A key field of a keyed list.
#[derive(Clone, Debug, PartialEq)]
pub struct ListKeyField {
    /// Its name.
    pub name: String,
    /// The default for an entry that omits the field.
    pub default: Option<Value>,
}

/// A map type.
#[derive(Clone, Debug, PartialEq)]
pub struct MergeMap {
    /// The declared fields.
    pub fields: BTreeMap<String, MergeType>,
    /// The type of all other fields.
    pub undeclared: ElementType,
    /// Whether the map is atomic.
    pub atomic: bool,
}

/// The type of undeclared fields or entries.
#[derive(Clone, Debug, PartialEq)]
pub enum ElementType {
    /// They are not allowed.
    Forbidden,
    /// They have this type.
    Of(Box<MergeType>),
    /// Deduced from the value: maps are granular and lists are atomic.
    Deduced,
}

/// The type of a value without a schema.
static DEDUCED: LazyLock<MergeType> = LazyLock::new(|| MergeType {
    scalar: Some(MergeScalar::Any),
    list: Some(MergeList {
        items: ElementType::Deduced,
        relation: ListRelation::Atomic,
    }),
    map: Some(MergeMap {
        fields: BTreeMap::new(),
        undeclared: ElementType::Deduced,
        atomic: false,
    }),
});

/// The type of a field that the schema does not have.
static UNKNOWN: MergeType = MergeType {
    scalar: None,
    list: None,
    map: None,
};

impl ElementType {
    /// Returns the type, or `None` if no value is allowed.
    #[must_use]
    pub fn get(&self) -> Option<&MergeType> {
        match self {
            Self::Forbidden => None,
            Self::Of(type_) => Some(type_),
            Self::Deduced => Some(&DEDUCED),
        }
    }
}

impl MergeList {
    /// The type of an entry.
    #[must_use]
    pub fn item(&self) -> &MergeType {
        self.items.get().unwrap_or(&UNKNOWN)
    }

    /// Whether the list is atomic.
    #[must_use]
    pub(crate) fn is_atomic(&self) -> bool {
        self.relation == ListRelation::Atomic
    }
}

impl MergeMap {
    /// The type of a field. A field that is not in the schema has an empty type.
    #[must_use]
    pub fn field(&self, name: &str) -> &MergeType {
        self.declared_field(name).unwrap_or(&UNKNOWN)
    }

    /// The type of a field, if the schema has it.
    #[must_use]
    pub fn declared_field(&self, name: &str) -> Option<&MergeType> {
        self.fields.get(name).or_else(|| self.undeclared.get())
    }
}

impl MergeType {
    /// Creates a scalar type.
    #[must_use]
    pub fn scalar(scalar: MergeScalar) -> Self {
        Self {
            scalar: Some(scalar),
            ..Self::default()
        }
    }

    /// Creates a list type.
    #[must_use]
    pub fn list(items: Self, relation: ListRelation) -> Self {
        let items = ElementType::Of(Box::new(items));
        Self {
            list: Some(MergeList { items, relation }),
            ..Self::default()
        }
    }

    /// Creates a map type.
    #[must_use]
    pub fn map(fields: BTreeMap<String, Self>, undeclared: ElementType, atomic: bool) -> Self {
        Self {
            map: Some(MergeMap {
                fields,
                undeclared,
                atomic,
            }),
            ..Self::default()
        }
    }

    /// The type of a value without a schema.
    #[must_use]
    pub(crate) fn deduced() -> Self {
        DEDUCED.clone()
    }

    /// Returns how a value is owned. A value that does not match its type was stored under another
    /// schema, and counts as a leaf.
    #[must_use]
    pub(crate) fn granularity(&self, value: &Value) -> Granularity<'_> {
        match value {
            Value::Object(_) => self.as_map(),
            Value::Array(_) => self.as_list(),
            // Null stands for an empty container where one is declared.
            Value::Null if self.map.is_some() => self.as_map(),
            Value::Null if self.scalar.is_none() => self.as_list(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Granularity::Leaf,
        }
    }

    fn as_map(&self) -> Granularity<'_> {
        match &self.map {
            Some(map) if !map.atomic => Granularity::Map(map),
            Some(_) | None => Granularity::Leaf,
        }
    }

    fn as_list(&self) -> Granularity<'_> {
        match &self.list {
            Some(list) if !list.is_atomic() => Granularity::List(list),
            Some(_) | None => Granularity::Leaf,
        }
    }
}

/// The granularity at which a value is owned.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Granularity<'t> {
    /// As a whole.
    Leaf,
    /// Field by field.
    Map(&'t MergeMap),
    /// Entry by entry.
    List(&'t MergeList),
}

impl Granularity<'_> {
    /// True if both values are treated the same way. They must come from the same type.
    #[must_use]
    pub(crate) fn is_same_kind(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
    }
}
