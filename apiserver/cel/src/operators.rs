//! Equality, ordering and arithmetic operators on CEL values.

use std::cmp::Ordering;

use jiff::SignedDuration;

use super::ast::BinaryOperator;
use super::convert;
use super::value::{CelList, CelMap, CelMapKey, CelString, Value};
use crate::cost::CostMeter;
use crate::error::Error;

/// Applies an operator to its two operands.
pub(crate) fn apply<'a>(
    operator: BinaryOperator,
    left: &Value<'a>,
    right: &Value<'a>,
    meter: &CostMeter,
) -> Result<Value<'a>, Error> {
    let ordered = |fits: fn(Ordering) -> bool| match compare(left, right)? {
        Some(order) => Ok(Value::Bool(fits(order))),
        None => Ok(Value::Bool(false)),
    };
    match operator {
        BinaryOperator::Equal => Ok(Value::Bool(equal(left, right, meter)?)),
        BinaryOperator::NotEqual => Ok(Value::Bool(!equal(left, right, meter)?)),
        BinaryOperator::Less => ordered(Ordering::is_lt),
        BinaryOperator::LessEqual => ordered(Ordering::is_le),
        BinaryOperator::Greater => ordered(Ordering::is_gt),
        BinaryOperator::GreaterEqual => ordered(Ordering::is_ge),
        BinaryOperator::In => contains(right, left, meter).map(Value::Bool),
        BinaryOperator::Add => add(left, right, meter),
        BinaryOperator::Subtract => subtract(left, right),
        BinaryOperator::Multiply => multiply(left, right),
        BinaryOperator::Divide => divide(left, right),
        BinaryOperator::Modulo => modulo(left, right),
    }
}

/// Evaluates `==`. Values of different types are unequal, except for numbers.
pub(crate) fn equal(left: &Value<'_>, right: &Value<'_>, meter: &CostMeter) -> Result<bool, Error> {
    meter.charge(1 + left.cost_size().min(right.cost_size()))?;
    Ok(match (left, right) {
        (Value::Null, Value::Null) => true,
        (Value::Bool(a), Value::Bool(b)) => a == b,
        (Value::String(a), Value::String(b)) => **a == **b,
        (Value::Bytes(a), Value::Bytes(b)) => a == b,
        (Value::Timestamp(a), Value::Timestamp(b)) => a == b,
        (Value::Duration(a), Value::Duration(b)) => a == b,
        (Value::Type(a), Value::Type(b)) => a == b,
        (Value::Extension(a), Value::Extension(b)) => a.equals(b).ok_or(Error::NoSuchOverload)?,
        (Value::Optional(None), Value::Optional(None)) => true,
        (Value::Optional(Some(a)), Value::Optional(Some(b))) => equal(a, b, meter)?,
        (Value::List(a), Value::List(b)) => lists_equal(a, b, meter)?,
        (Value::Map(a), Value::Map(b)) => maps_equal(a, b, meter)?,
        _ => compare_numbers(left, right) == Some(Some(Ordering::Equal)),
    })
}

fn lists_equal(a: &CelList<'_>, b: &CelList<'_>, meter: &CostMeter) -> Result<bool, Error> {
    if a.len() != b.len() {
        return Ok(false);
    }
    // Lists of type `set` or `map` are compared regardless of order.
    if let CelList::Json(_, a_shape) = a
        && let CelList::Json(_, _) = b
        && a_shape.list_type() != "atomic"
    {
        for item in a.iter() {
            if !list_has(b, &item, meter)? {
                return Ok(false);
            }
        }
        return Ok(true);
    }
    for (x, y) in a.iter().zip(b.iter()) {
        if !equal(&x, &y, meter)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn maps_equal(a: &CelMap<'_>, b: &CelMap<'_>, meter: &CostMeter) -> Result<bool, Error> {
    if a.len() != b.len() {
        return Ok(false);
    }
    for (key, x) in a.iter() {
        // The keys are JSON names here, so bypass the unescaping that applies to field names in
        // expressions.
        let y = match (b, &key) {
            (CelMap::Json(fields, shape), Value::String(name)) => {
                let shape = shape.child(name);
                fields
                    .get(&**name)
                    .zip(shape)
                    .map(|(value, shape)| shape.to_value(value))
            }
            (CelMap::Json(..) | CelMap::Computed(_), _) => b.get(&key),
        };
        match y {
            Some(y) if equal(&x, &y, meter)? => {}
            Some(_) | None => return Ok(false),
        }
    }
    Ok(true)
}

/// Orders two numbers. Returns `None` if either is not a number, and `Some(None)` if either is NaN.
fn compare_numbers(left: &Value<'_>, right: &Value<'_>) -> Option<Option<Ordering>> {
    Some(match (left, right) {
        (Value::Int(a), Value::Int(b)) => Some(a.cmp(b)),
        (Value::Uint(a), Value::Uint(b)) => Some(a.cmp(b)),
        (Value::Int(a), Value::Uint(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
        (Value::Uint(a), Value::Int(b)) => Some(i128::from(*a).cmp(&i128::from(*b))),
        (Value::Double(a), Value::Double(b)) => a.partial_cmp(b),
        (Value::Double(a), Value::Int(b)) => a.partial_cmp(&(*b as f64)),
        (Value::Int(a), Value::Double(b)) => (*a as f64).partial_cmp(b),
        (Value::Double(a), Value::Uint(b)) => a.partial_cmp(&(*b as f64)),
        (Value::Uint(a), Value::Double(b)) => (*a as f64).partial_cmp(b),
        _ => return None,
    })
}

/// Orders two values. Returns `None` if either is NaN.
pub(crate) fn compare(left: &Value<'_>, right: &Value<'_>) -> Result<Option<Ordering>, Error> {
    if let Some(order) = compare_numbers(left, right) {
        return Ok(order);
    }
    Ok(Some(match (left, right) {
        (Value::Bool(a), Value::Bool(b)) => a.cmp(b),
        (Value::String(a), Value::String(b)) => (**a).cmp(&**b),
        (Value::Bytes(a), Value::Bytes(b)) => a.cmp(b),
        (Value::Timestamp(a), Value::Timestamp(b)) => a.cmp(b),
        (Value::Duration(a), Value::Duration(b)) => a.cmp(b),
        (Value::Extension(a), Value::Extension(b)) => a.compare(b).ok_or(Error::NoSuchOverload)?,
        _ => return Err(Error::NoSuchOverload),
    }))
}

/// Evaluates `element in container`.
fn contains(container: &Value<'_>, element: &Value<'_>, meter: &CostMeter) -> Result<bool, Error> {
    match container {
        Value::List(list) => list_has(list, element, meter),
        Value::Map(map) => Ok(map.get(element).is_some()),
        _ => Err(Error::NoSuchOverload),
    }
}

pub(crate) fn list_has(
    list: &CelList<'_>,
    element: &Value<'_>,
    meter: &CostMeter,
) -> Result<bool, Error> {
    for item in list.iter() {
        if equal(&item, element, meter)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn overflow(what: &str) -> Error {
    Error::other(format!("{what}overflow"))
}

fn add<'a>(left: &Value<'a>, right: &Value<'a>, meter: &CostMeter) -> Result<Value<'a>, Error> {
    meter.charge(left.cost_size() + right.cost_size())?;
    Ok(match (left, right) {
        (Value::Int(a), Value::Int(b)) => {
            Value::Int(a.checked_add(*b).ok_or_else(|| overflow("integer "))?)
        }
        (Value::Uint(a), Value::Uint(b)) => Value::Uint(
            a.checked_add(*b)
                .ok_or_else(|| overflow("unsigned integer "))?,
        ),
        (Value::Double(a), Value::Double(b)) => Value::Double(a + b),
        (Value::String(a), Value::String(b)) => {
            Value::String(CelString::Shared([&**a, &**b].concat().into()))
        }
        (Value::Bytes(a), Value::Bytes(b)) => Value::Bytes([&**a, &**b].concat().into()),
        (Value::List(a), Value::List(b)) => concat_lists(a, b, meter)?,
        (Value::Duration(a), Value::Duration(b)) => {
            Value::Duration(a.checked_add(*b).ok_or_else(|| overflow("duration "))?)
        }
        (Value::Timestamp(t), Value::Duration(d)) | (Value::Duration(d), Value::Timestamp(t)) => {
            add_duration(*t, *d)?
        }
        _ => return Err(Error::NoSuchOverload),
    })
}

/// Concatenates lists. A `set` list only gains new items, and in a `map` list an item replaces the
/// one with the same key.
fn concat_lists<'a>(
    a: &CelList<'a>,
    b: &CelList<'a>,
    meter: &CostMeter,
) -> Result<Value<'a>, Error> {
    let mut items: Vec<Value<'a>> = a.iter().collect();
    let CelList::Json(_, shape) = a else {
        items.extend(b.iter());
        return Ok(items.into());
    };
    let kind = shape.list_type();
    for item in b.iter() {
        let mut index = None;
        if kind != "atomic" {
            for (n, own) in items.iter().enumerate() {
                if same_item(own, &item, *shape, meter)? {
                    index = Some(n);
                    break;
                }
            }
        }
        match index {
            Some(n) => items[n] = item,
            None => items.push(item),
        }
    }
    Ok(items.into())
}

fn same_item(
    a: &Value<'_>,
    b: &Value<'_>,
    shape: super::shape::ValueShape<'_>,
    meter: &CostMeter,
) -> Result<bool, Error> {
    if shape.list_type() != "map" {
        return equal(a, b, meter);
    }
    let Value::Map(x) = a else {
        return equal(a, b, meter);
    };
    let Value::Map(y) = b else {
        return equal(a, b, meter);
    };

    for key in shape.map_keys() {
        match (x.field(key), y.field(key)) {
            (Some(x), Some(y)) if equal(&x, &y, meter)? => {}
            (None, None) => {}
            _ => return Ok(false),
        }
    }
    Ok(true)
}

fn add_duration<'a>(time: jiff::Timestamp, nanos: i64) -> Result<Value<'a>, Error> {
    let moved = time.checked_add(SignedDuration::from_nanos(nanos)).ok();
    let moved = moved.and_then(convert::in_range);
    moved
        .map(Value::Timestamp)
        .ok_or_else(|| overflow("timestamp "))
}

fn subtract<'a>(left: &Value<'a>, right: &Value<'a>) -> Result<Value<'a>, Error> {
    Ok(match (left, right) {
        (Value::Int(a), Value::Int(b)) => {
            Value::Int(a.checked_sub(*b).ok_or_else(|| overflow("integer "))?)
        }
        (Value::Uint(a), Value::Uint(b)) => Value::Uint(
            a.checked_sub(*b)
                .ok_or_else(|| overflow("unsigned integer "))?,
        ),
        (Value::Double(a), Value::Double(b)) => Value::Double(a - b),
        (Value::Duration(a), Value::Duration(b)) => {
            Value::Duration(a.checked_sub(*b).ok_or_else(|| overflow("duration "))?)
        }
        (Value::Timestamp(t), Value::Duration(d)) => {
            add_duration(*t, d.checked_neg().ok_or_else(|| overflow("timestamp "))?)?
        }
        (Value::Timestamp(a), Value::Timestamp(b)) => {
            let nanos = i64::try_from(a.duration_since(*b).as_nanos());
            Value::Duration(nanos.map_err(|_error| overflow("timestamp "))?)
        }
        _ => return Err(Error::NoSuchOverload),
    })
}

fn multiply<'a>(left: &Value<'a>, right: &Value<'a>) -> Result<Value<'a>, Error> {
    Ok(match (left, right) {
        (Value::Int(a), Value::Int(b)) => {
            Value::Int(a.checked_mul(*b).ok_or_else(|| overflow("integer "))?)
        }
        (Value::Uint(a), Value::Uint(b)) => Value::Uint(
            a.checked_mul(*b)
                .ok_or_else(|| overflow("unsigned integer "))?,
        ),
        (Value::Double(a), Value::Double(b)) => Value::Double(a * b),
        _ => return Err(Error::NoSuchOverload),
    })
}

fn divide<'a>(left: &Value<'a>, right: &Value<'a>) -> Result<Value<'a>, Error> {
    Ok(match (left, right) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) => {
            return Err(Error::other("division by zero"));
        }
        (Value::Int(a), Value::Int(b)) => {
            Value::Int(a.checked_div(*b).ok_or_else(|| overflow("integer "))?)
        }
        (Value::Uint(a), Value::Uint(b)) => Value::Uint(a / b),
        (Value::Double(a), Value::Double(b)) => Value::Double(a / b),
        _ => return Err(Error::NoSuchOverload),
    })
}

fn modulo<'a>(left: &Value<'a>, right: &Value<'a>) -> Result<Value<'a>, Error> {
    Ok(match (left, right) {
        (Value::Int(_), Value::Int(0)) | (Value::Uint(_), Value::Uint(0)) => {
            return Err(Error::other("modulus by zero"));
        }
        (Value::Int(a), Value::Int(b)) => {
            Value::Int(a.checked_rem(*b).ok_or_else(|| overflow("integer "))?)
        }
        (Value::Uint(a), Value::Uint(b)) => Value::Uint(a % b),
        _ => return Err(Error::NoSuchOverload),
    })
}

/// Converts a value to a map key.
pub(crate) fn to_map_key(value: &Value<'_>) -> Result<CelMapKey, Error> {
    let unsupported = || Error::other(format!("unsupported key type: {}", value.type_name()));
    if matches!(value, Value::Double(_)) {
        return Err(unsupported());
    }
    CelMapKey::from_value(value).ok_or_else(unsupported)
}
