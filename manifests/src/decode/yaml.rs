//! Reads and writes YAML with serde-saphyr, in kubectl's dialect (decision 004).

use std::fmt;

use serde::Deserialize;
use serde::de::{self, DeserializeSeed, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};
use serde_saphyr::path_map::PathMap;
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy, Options, TagPolicy};

use crate::schema::LazyFieldPath;
use crate::value_budget::{MAP_VALUES, VALUE_BYTES, ValueBudget};

/// Maximum nesting depth. JSON parsers commonly stop at 128.
pub(super) const DEPTH_MAX: usize = 100;

/// The stack of a thread that reads others' YAML. Without optimisation, the library takes 22 KB for each
/// level, so the usual 2 MiB are too little.
pub const STACK_BYTES_MIN: usize = 4 << 20;

/// Maximum keys, values and brackets that aliases may add to a document. Ample for real use, and cheap.
pub(super) const EXPANSION_MAX: usize = 150_000;

/// Returns a value as YAML with a final newline: keys sorted, lists not indented, lines not folded.
#[must_use]
pub fn to_yaml(value: &Value) -> String {
    let options = serde_saphyr::ser_options! { folded_wrap_chars: usize::MAX };
    serde_saphyr::to_string_with_options(value, options).expect("YAML can express every JSON value")
}

/// How unquoted scalars are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PlainScalars {
    /// As numbers, booleans or strings.
    Resolved,
    /// As the strings that were typed, except null, `true` and `false`.
    Verbatim,
}

/// The first error of a document.
pub(super) struct YamlError {
    pub(super) cause: serde_saphyr::Error,
    /// The innermost field that was being read.
    pub(super) path: String,
}

/// Reads one document, and charges its values to the budget. A `List` comes with its locations: each item
/// needs its line, and [`locate`] would read the text again.
pub(super) fn read(
    text: &str,
    scalars: PlainScalars,
    budget: &mut ValueBudget,
) -> Result<(Value, Option<PathMap>), Box<YamlError>> {
    let is_list = text.contains("kind: List\n") || text.contains(r#""kind": "List""#);
    let options = options(budget.left());
    let mut failed_path = None;
    let reader = ValueReader {
        path: LazyFieldPath::Root(""),
        scalars,
        budget,
        failed_path: &mut failed_path,
    };
    let read = serde_saphyr::with_deserializer_from_str_with_options(text, options, |yaml| {
        if !is_list {
            return Ok((reader.deserialize(yaml)?, None));
        }
        let (value, locations) = yaml.with_path_map(|yaml| reader.deserialize(yaml))?;
        Ok((value, Some(locations)))
    });
    read.map_err(|cause| {
        let path = failed_path.unwrap_or_default();
        Box::new(YamlError { cause, path })
    })
}

/// Reads a valid document again, for the location of each key and value.
pub(super) fn locate(text: &str) -> Option<PathMap> {
    let options = options(usize::MAX);
    let read = serde_saphyr::with_deserializer_from_str_with_options(text, options, |yaml| {
        yaml.deserialize_with_path_map::<IgnoredAny>()
    });
    read.ok().map(|(_, locations)| locations)
}

fn options(values_max: usize) -> Options {
    serde_saphyr::options! {
        // The library buffers anchors and merged maps before `ValueReader` can count them. A value is at
        // most three events: its key and two brackets. So the other counts need no limit of their own.
        budget: serde_saphyr::budget! {
            max_depth: DEPTH_MAX,
            max_events: values_max.saturating_add(2).saturating_mul(3),
            max_recorded_anchor_events: values_max.min(10 * EXPANSION_MAX),
            max_nodes: usize::MAX,
            max_aliases: usize::MAX,
            max_anchors: usize::MAX,
            max_merge_keys: usize::MAX,
            enforce_alias_anchor_ratio: false,
        },
        alias_limits: serde_saphyr::alias_limits! { max_total_replayed_events: EXPANSION_MAX },
        legacy_octal_numbers: true,
        // `yes` is a boolean only in some fields, which `plain_scalars` knows.
        strict_booleans: true,
        // A key may be called `null`.
        null_as_string: true,
        // The library tells `1` from `"1"`, but in JSON they are the same key.
        duplicate_keys: DuplicateKeyPolicy::PassThrough,
        non_finite_float_policy: NonFiniteFloatPolicy::PassThrough,
        tag_policy: TagPolicy::RejectUnsupported,
        emit_comments: false,
        // A snippet could show a secret.
        with_snippet: false,
    }
}

/// Builds a value as serde_json does, but stops when the budget is spent.
struct ValueReader<'a> {
    path: LazyFieldPath<'a>,
    scalars: PlainScalars,
    budget: &'a mut ValueBudget,
    failed_path: &'a mut Option<String>,
}

impl ValueReader<'_> {
    fn charge<E: de::Error>(&mut self, values: usize) -> Result<(), E> {
        self.budget.charge(values).map_err(E::custom)
    }

    fn scalar<E: de::Error>(mut self, value: impl Into<Value>) -> Result<Value, E> {
        self.charge(1)?;
        Ok(value.into())
    }

    /// Handles a number that JSON cannot hold.
    fn unfit_number<E: de::Error>(self, problem: &str) -> Result<Value, E> {
        match self.scalars {
            // `plain_scalars` replaces every number with its text.
            PlainScalars::Verbatim => self.scalar(0),
            PlainScalars::Resolved => {
                Err(E::custom(format!("{problem}; quote it if it is a string")))
            }
        }
    }

    /// Calls `read` with the reader of a field or an item, and notes its path if it is the first to fail.
    fn child<T, E>(
        &mut self,
        path: LazyFieldPath<'_>,
        read: impl FnOnce(ValueReader<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let result = read(ValueReader {
            path,
            scalars: self.scalars,
            budget: self.budget,
            failed_path: self.failed_path,
        });
        if result.is_err() && self.failed_path.is_none() {
            *self.failed_path = Some(path.to_string());
        }
        result
    }
}

impl<'de> DeserializeSeed<'de> for ValueReader<'_> {
    type Value = Value;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

const TOO_LARGE: &str = "is too large for a number";

impl<'de> Visitor<'de> for ValueReader<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that JSON can express")
    }

    fn visit_unit<E: de::Error>(self) -> Result<Value, E> {
        self.scalar(())
    }

    fn visit_bool<E: de::Error>(self, value: bool) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_i64<E: de::Error>(self, value: i64) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_u64<E: de::Error>(self, value: u64) -> Result<Value, E> {
        self.scalar(value)
    }

    fn visit_i128<E: de::Error>(self, _value: i128) -> Result<Value, E> {
        self.unfit_number(TOO_LARGE)
    }

    fn visit_u128<E: de::Error>(self, _value: u128) -> Result<Value, E> {
        self.unfit_number(TOO_LARGE)
    }

    fn visit_f64<E: de::Error>(self, value: f64) -> Result<Value, E> {
        if !value.is_finite() {
            return self.unfit_number("is not a finite number");
        }
        self.scalar(value)
    }

    fn visit_str<E: de::Error>(mut self, text: &str) -> Result<Value, E> {
        self.charge(text.len() / VALUE_BYTES)?;
        self.scalar(text)
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut seq: A) -> Result<Value, A::Error> {
        self.charge(1)?;
        let parent = self.path;
        let mut items = Vec::new();
        loop {
            let path = LazyFieldPath::Element(&parent, items.len());
            match self.child(path, |reader| seq.next_element_seed(reader))? {
                Some(item) => items.push(item),
                None => return Ok(Value::Array(items)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Value, A::Error> {
        self.charge(MAP_VALUES)?;
        let parent = self.path;
        let mut fields = Map::new();
        while let Some(key) = map.next_key_seed(KeyReader {
            map_path: &parent,
            earlier: &fields,
            failed_path: self.failed_path,
        })? {
            self.charge(key.len() / VALUE_BYTES)?;
            let path = LazyFieldPath::Field(&parent, &key);
            let value = self.child(path, |reader| map.next_value_seed(reader))?;
            fields.insert(key, value);
        }
        Ok(Value::Object(fields))
    }
}

/// Refuses a duplicate key while it is read, so that the error gets the key's line.
struct KeyReader<'a> {
    map_path: &'a LazyFieldPath<'a>,
    earlier: &'a Map<String, Value>,
    failed_path: &'a mut Option<String>,
}

impl<'de> DeserializeSeed<'de> for KeyReader<'_> {
    type Value = String;

    fn deserialize<D: de::Deserializer<'de>>(self, deserializer: D) -> Result<String, D::Error> {
        let key = String::deserialize(deserializer)?;
        if !self.earlier.contains_key(&key) {
            return Ok(key);
        }
        *self.failed_path = Some(LazyFieldPath::Field(self.map_path, &key).to_string());
        let message = format!("key {key:?} already set in map");
        Err(de::Error::custom(message))
    }
}
