//! Structs with some of the fields of a JSON object.
//!
//! The server reads objects before it has validated them. A field of the wrong type therefore counts
//! as absent, and does not hide the others. Fields that the struct lacks are skipped without being read.

use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::codec;
pub use stoa_manifests::codec::or_default;

/// Declares structs for [`read`]. The JSON names of their fields are in camel case.
#[macro_export]
macro_rules! partial_structs {
    ($(
        $(#[$outer:meta])*
        $visibility:vis struct $name:ident $(<$lifetime:lifetime>)? {
            $($(#[$inner:meta])* $field:ident: $type:ty,)*
        }
    )*) => {$(
        #[derive(Debug, Default, serde::Deserialize)]
        #[serde(default, rename_all = "camelCase")]
        #[allow(missing_docs, reason = "the API reference describes these fields")]
        $(#[$outer])*
        $visibility struct $name $(<$lifetime>)? {$(
            $(#[$inner])*
            #[serde(deserialize_with = "partial::or_default")]
            $visibility $field: $type,
        )*}
    )*};
}

/// Reads a struct of [`partial_structs`]. They cannot be decoded from text, in which a decoder cannot
/// continue after an error.
#[must_use]
pub fn read<'a, T: Deserialize<'a> + Default>(object: &'a Value) -> T {
    if object.is_object() {
        codec::from_value(object).unwrap_or_default()
    } else {
        T::default()
    }
}

#[cfg(test)]
mod tests {
    use crate::partial;

    partial_structs! {
        struct Sample<'a> {
            count: i64,
            list_kind: &'a str,
        }
    }

    #[test]
    fn a_field_of_the_wrong_type_does_not_hide_the_others() {
        let object = serde_json::json!({"count": {"a": 1}, "listKind": "L", "other": 1});
        let sample: Sample<'_> = partial::read(&object);
        assert_eq!((sample.count, sample.list_kind), (0, "L"));
    }
}
