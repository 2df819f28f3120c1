//! JSON values with a total order, for the keys of list entries: numbers, then strings, booleans,
//! lists, maps and null (structured-merge-diff, `value/value.go`).

use std::cmp::Ordering;
use std::fmt;

use serde_json::{Map, Number, Value};

/// A JSON value that can be sorted. `1` and `1.0` are equal.
#[derive(Clone, Debug)]
pub struct OrderedJson(pub Value);

impl PartialEq for OrderedJson {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for OrderedJson {}

impl PartialOrd for OrderedJson {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for OrderedJson {
    fn cmp(&self, other: &Self) -> Ordering {
        compare(&self.0, &other.0)
    }
}

/// Formats the value as error messages do: Go's `%v`, with quoted strings.
impl fmt::Display for OrderedJson {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Value::String(text) => write!(f, "{text:?}"),
            Value::Array(items) => {
                let words: Vec<String> =
                    items.iter().map(|i| Self(i.clone()).to_string()).collect();
                write!(f, "[{}]", words.join(","))
            }
            Value::Object(fields) => fields
                .iter()
                .try_for_each(|(name, value)| write!(f, "{name}={}", Self(value.clone()))),
            other @ (Value::Null | Value::Bool(_) | Value::Number(_)) => write!(f, "{other}"),
        }
    }
}

/// Whether two values are equal. Numbers are compared by value.
#[must_use]
pub(crate) fn json_equal(a: &Value, b: &Value) -> bool {
    compare(a, b) == Ordering::Equal
}

fn compare(a: &Value, b: &Value) -> Ordering {
    match (a, b) {
        (Value::Number(a), Value::Number(b)) => numbers(a, b),
        (Value::String(a), Value::String(b)) => a.cmp(b),
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::Array(a), Value::Array(b)) => lists(a, b),
        (Value::Object(a), Value::Object(b)) => maps(a, b),
        (a, b) => rank(a).cmp(&rank(b)),
    }
}

fn rank(value: &Value) -> u8 {
    match value {
        Value::Number(_) => 0,
        Value::String(_) => 1,
        Value::Bool(_) => 2,
        Value::Array(_) => 3,
        Value::Object(_) => 4,
        Value::Null => 5,
    }
}

/// Compares two numbers. Integers that round to the same float are still distinguished.
fn numbers(a: &Number, b: &Number) -> Ordering {
    // Adding zero turns -0 into 0.
    let float = |n: &Number| n.as_f64().unwrap_or_default() + 0.0;
    let exact = |n: &Number| {
        let integer = n
            .as_i64()
            .map(i128::from)
            .or_else(|| n.as_u64().map(i128::from));
        integer.unwrap_or(float(n) as i128)
    };
    float(a)
        .total_cmp(&float(b))
        .then_with(|| exact(a).cmp(&exact(b)))
}

fn lists(a: &[Value], b: &[Value]) -> Ordering {
    let pairs = a.iter().zip(b).map(|(a, b)| compare(a, b));
    first_difference(pairs).unwrap_or(a.len().cmp(&b.len()))
}

fn maps(a: &Map<String, Value>, b: &Map<String, Value>) -> Ordering {
    let pairs = a
        .iter()
        .zip(b)
        .map(|((ka, a), (kb, b))| ka.cmp(kb).then_with(|| compare(a, b)));
    first_difference(pairs).unwrap_or(a.len().cmp(&b.len()))
}

fn first_difference(mut pairs: impl Iterator<Item = Ordering>) -> Option<Ordering> {
    pairs.find(|order| *order != Ordering::Equal)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn order() {
        let rising = [
            json!(-1),
            json!(0),
            json!(1.5),
            json!(9_007_199_254_740_993_u64),
            json!(u64::MAX),
            json!("a"),
            json!("b"),
            json!(false),
            json!(true),
            json!([]),
            json!([1]),
            json!([1, 2]),
            json!([2]),
            json!({}),
            json!({"a": 1}),
            json!({"a": 1, "b": 0}),
            json!({"a": 2}),
            json!(null),
        ];
        for (i, a) in rising.iter().enumerate() {
            for (j, b) in rising.iter().enumerate() {
                assert_eq!(compare(a, b), i.cmp(&j), "{a} {b}");
            }
        }
        assert!(json_equal(&json!([1, -0.0]), &json!([1.0, 0])));
        assert!(!json_equal(
            &json!(9_007_199_254_740_993_u64),
            &json!(9_007_199_254_740_992_u64)
        ));
    }

    #[test]
    fn values_are_formatted_as_in_go() {
        for (value, text) in [
            (json!("a\"b"), r#""a\"b""#),
            (json!(80), "80"),
            (json!([true, null]), "[true,null]"),
            (json!({"a": 1}), "a=1"),
        ] {
            assert_eq!(OrderedJson(value).to_string(), text);
        }
    }
}
