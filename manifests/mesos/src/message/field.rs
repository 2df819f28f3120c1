//! Moves values between the JSON form of a message and its struct. serde's `flatten` would copy
//! every value, and fail the whole message for one field.

use std::collections::BTreeMap;

use serde_json::{Map, Value, json};

/// The type of a field.
pub(super) trait MessageField: Default {
    /// Whether an empty value differs from an unset field.
    const HAS_PRESENCE: bool = false;

    fn fits(json: &Value) -> bool;

    fn from_json(json: Value) -> Self;

    fn into_json(self) -> Value;
}

/// Removes a field. A value that [`put`] would not restore stays in the map.
pub(super) fn take<T: MessageField>(fields: &mut Map<String, Value>, name: &str) -> T {
    let name = name.trim_end_matches('_');
    let is_taken = |json| T::fits(json) && is_set(json, T::HAS_PRESENCE);
    if !fields.get(name).is_some_and(is_taken) {
        return T::default();
    }
    T::from_json(fields.remove(name).unwrap_or_default())
}

/// Inserts a field, unless it is unset.
pub(super) fn put<T: MessageField>(fields: &mut Map<String, Value>, name: &str, value: T) {
    let json = value.into_json();
    if is_set(&json, T::HAS_PRESENCE) {
        fields.insert(name.trim_end_matches('_').to_owned(), json);
    }
}

fn is_set(json: &Value, has_presence: bool) -> bool {
    match json {
        Value::Null => false,
        _ if has_presence => true,
        Value::Bool(flag) => *flag,
        Value::Number(number) => number.as_f64() != Some(0.0),
        Value::String(text) => !text.is_empty(),
        Value::Array(items) => !items.is_empty(),
        Value::Object(fields) => !fields.is_empty(),
    }
}

/// Removes the null fields of an object, because Mesos omits a field that is unset.
#[must_use]
pub fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

/// Declares messages, with conversions from and to `Value`.
macro_rules! messages {
    ($($(#[$doc:meta])* struct $name:ident { $($field:ident: $type:ty),* $(,)? })*) => {
        $(
            $(#[$doc])*
            #[derive(Clone, Debug, Default, PartialEq)]
            #[allow(missing_docs, reason = "`mesos.proto` documents the messages")]
            pub struct $name {
                $(pub $field: $type,)*
                /// The fields that are only passed on.
                pub other: serde_json::Map<String, Value>,
            }

            impl From<Value> for $name {
                fn from(json: Value) -> Self {
                    let Value::Object(mut other) = json else {
                        return Self::default();
                    };
                    Self { $($field: super::field::take(&mut other, stringify!($field)),)* other }
                }
            }

            impl From<$name> for Value {
                fn from(mut from: $name) -> Self {
                    $(super::field::put(&mut from.other, stringify!($field), from.$field);)*
                    from.other.into()
                }
            }

            super::field::field_type!($name, false, Value::is_object, Self::from);
        )*

        #[cfg(test)]
        pub(super) const FIELD_NAMES: &[&[&str]] = &[$(&[$(stringify!($field)),*]),*];
    };
}

/// Implements [`MessageField`] for a type that converts into `Value`.
macro_rules! field_type {
    ($type:ty, $has_presence:expr, $fits:expr, $from_json:expr) => {
        impl $crate::message::field::MessageField for $type {
            const HAS_PRESENCE: bool = $has_presence;

            fn fits(json: &Value) -> bool {
                $fits(json)
            }

            fn from_json(json: Value) -> Self {
                $from_json(json)
            }

            fn into_json(self) -> Value {
                self.into()
            }
        }
    };
}

pub(super) use {field_type, messages};

field_type!(Value, true, |_| true, Value::from);
field_type!(MesosId, true, MesosId::is_id, MesosId::take);
field_type!(String, false, Value::is_string, scalar);
field_type!(bool, false, Value::is_boolean, scalar);
field_type!(f64, false, Value::is_number, scalar);
field_type!(i64, false, Value::is_i64, scalar);
field_type!(u64, false, Value::is_u64, scalar);
field_type!(u32, false, is_u32, scalar);

fn is_u32(json: &Value) -> bool {
    json.as_u64().is_some_and(|it| u32::try_from(it).is_ok())
}

fn scalar<T: serde::de::DeserializeOwned + Default>(json: Value) -> T {
    T::deserialize(json).unwrap_or_default()
}

impl<T: MessageField> MessageField for Option<T> {
    const HAS_PRESENCE: bool = true;

    fn fits(json: &Value) -> bool {
        T::fits(json)
    }

    fn from_json(json: Value) -> Self {
        Some(T::from_json(json))
    }

    fn into_json(self) -> Value {
        self.map_or(Value::Null, T::into_json)
    }
}

impl<T: MessageField> MessageField for Box<T> {
    fn fits(json: &Value) -> bool {
        T::fits(json)
    }

    fn from_json(json: Value) -> Self {
        Self::new(T::from_json(json))
    }

    fn into_json(self) -> Value {
        T::into_json(*self)
    }
}

impl<T: MessageField> MessageField for Vec<T> {
    fn fits(json: &Value) -> bool {
        json.as_array().is_some_and(|all| all.iter().all(T::fits))
    }

    fn from_json(mut json: Value) -> Self {
        let items = json.as_array_mut().map(std::mem::take).unwrap_or_default();
        items.into_iter().map(T::from_json).collect()
    }

    fn into_json(self) -> Value {
        self.into_iter().map(T::into_json).collect()
    }
}

// These insert one by one, because `collect` would compile a sort for each type.
impl<T: MessageField> MessageField for BTreeMap<String, T> {
    fn fits(json: &Value) -> bool {
        json.as_object().is_some_and(|it| it.values().all(T::fits))
    }

    fn from_json(mut json: Value) -> Self {
        let mut map = Self::new();
        for (key, value) in json.as_object_mut().into_iter().flatten() {
            map.insert(key.clone(), T::from_json(value.take()));
        }
        map
    }

    fn into_json(self) -> Value {
        let mut map = Map::new();
        map.extend(self.into_iter().map(|(key, it)| (key, it.into_json())));
        map.into()
    }
}

/// A `TaskID`, an `AgentID` or another message whose only field is the string `value`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MesosId(pub String);

impl MesosId {
    fn is_id(json: &Value) -> bool {
        json["value"].is_string()
    }

    fn take(mut json: Value) -> Self {
        Self(scalar(json["value"].take()))
    }
}

impl From<&str> for MesosId {
    fn from(id: &str) -> Self {
        Self(id.to_owned())
    }
}

impl From<MesosId> for Value {
    fn from(id: MesosId) -> Self {
        json!({"value": id.0})
    }
}

impl std::ops::Deref for MesosId {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}
