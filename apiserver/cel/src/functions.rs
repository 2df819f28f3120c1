//! The CEL standard functions and Kubernetes' extension libraries.

mod authz;
mod formats;
mod lists;
mod printf;
pub(crate) mod regexes;
mod special;
mod strings;
mod times;

use std::sync::Arc;

use super::convert;
use super::kinds::ExtensionValue;
use super::value::{CelList, CelString, Value};

use crate::cost::CostMeter;
use crate::error::Error;
pub(crate) use lists::sort_by_keys;

type FunctionResult<'a> = Result<Value<'a>, Error>;

/// Calls a function or method. A method's receiver is its first argument.
pub(crate) fn call<'a>(
    name: &str,
    method: bool,
    args: &[Value<'a>],
    meter: &CostMeter,
) -> FunctionResult<'a> {
    meter.charge(args.iter().map(Value::cost_size).sum())?;
    let found = if method {
        strings::call(name, args, meter)
            .or_else(|| lists::call(name, args, meter))
            .or_else(|| regexes::call(name, args, meter))
            .or_else(|| times::call(name, args))
            .or_else(|| special::method(name, args))
            .or_else(|| authz::method(name, args, meter))
            .or_else(|| formats::call(name, args))
            .or_else(|| optional_method(name, args))
            .or_else(|| call_standard(name, args))
    } else {
        call_standard(name, args)
            .or_else(|| special::function(name, args))
            .or_else(|| formats::function(name, args))
            .or_else(|| lists::function(name, args, meter))
            .or_else(|| optional_function(name, args))
            .or_else(|| strings::function(name, args))
    };
    let value = found.unwrap_or(Err(Error::NoSuchOverload))?;
    meter.charge(value.cost_size())?;
    Ok(value)
}

/// Returns the type that an identifier such as `string` or `list` denotes.
pub(crate) fn type_named(name: &str) -> Option<&'static str> {
    const NAMES: [&str; 12] = [
        "bool",
        "int",
        "uint",
        "double",
        "string",
        "bytes",
        "list",
        "map",
        "null_type",
        "type",
        "optional_type",
        "dyn",
    ];
    NAMES.iter().find(|own| **own == name).copied()
}

/// Dispatches the standard functions: `size`, `type` and the conversions.
fn call_standard<'a>(name: &str, args: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    Some(match (name, args) {
        ("size", [value]) => size(value),
        ("type", [value]) => Ok(Value::Type(value.type_name())),
        ("dyn", [value]) => Ok(value.clone()),
        ("int", [value]) => int(value),
        ("uint", [value]) => uint(value),
        ("double", [value]) => double(value),
        ("string", [value]) => string(value),
        ("bytes", [value]) => bytes(value),
        ("bool", [value]) => boolean(value),
        ("timestamp", [value]) => timestamp(value),
        ("duration", [value]) => duration(value),
        _ => return None,
    })
}

fn size<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    let size = match value {
        Value::String(text) => text.chars().count(),
        Value::Bytes(bytes) => bytes.len(),
        Value::List(list) => list.len(),
        Value::Map(map) => map.len(),
        _ => return Err(Error::NoSuchOverload),
    };
    Ok(Value::Int(i64::try_from(size).unwrap_or(i64::MAX)))
}

fn conversion_error<'a>(value: &Value<'_>, wanted: &str) -> FunctionResult<'a> {
    let from = value.type_name();
    Err(Error::other(format!(
        "type conversion error from '{from}' to '{wanted}'"
    )))
}

#[expect(
    clippy::cast_possible_truncation,
    reason = "checked to be within range"
)]
fn int<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    let overflow = || Error::other("integer overflow");
    Ok(Value::Int(match value {
        Value::Int(n) => *n,
        Value::Uint(n) => i64::try_from(*n).map_err(|_error| overflow())?,
        Value::Double(n) if n.abs() < 9.223_372_036_854_775e18 => *n as i64,
        Value::Double(_) => return Err(overflow()),
        Value::String(text) => text
            .parse()
            .or_else(|_error| conversion_error(value, "int").map(|_| 0))?,
        Value::Timestamp(time) => time.as_second(),
        Value::Duration(nanos) => *nanos,
        _ => return Err(Error::NoSuchOverload),
    }))
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "checked to be within range"
)]
fn uint<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    let overflow = || Error::other("unsigned integer overflow");
    Ok(Value::Uint(match value {
        Value::Uint(n) => *n,
        Value::Int(n) => u64::try_from(*n).map_err(|_error| overflow())?,
        Value::Double(n) if (0.0..1.8e19).contains(n) => *n as u64,
        Value::Double(_) => return Err(overflow()),
        Value::String(text) => text
            .parse()
            .or_else(|_error| conversion_error(value, "uint").map(|_| 0))?,
        _ => return Err(Error::NoSuchOverload),
    }))
}

fn double<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    Ok(Value::Double(match value {
        Value::Double(n) => *n,
        Value::Int(n) => *n as f64,
        Value::Uint(n) => *n as f64,
        Value::String(text) => text
            .parse()
            .or_else(|_error| conversion_error(value, "double").map(|_| 0.0))?,
        _ => return Err(Error::NoSuchOverload),
    }))
}

fn string<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    match value {
        Value::String(_) => Ok(value.clone()),
        Value::Bytes(bytes) => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.to_owned().into()),
            Err(_) => Err(Error::other(
                "invalid UTF-8 in bytes, cannot convert to string",
            )),
        },
        Value::Bool(_)
        | Value::Int(_)
        | Value::Uint(_)
        | Value::Double(_)
        | Value::Timestamp(_)
        | Value::Duration(_) => Ok(value.display().into_owned().into()),
        Value::Extension(special) if !matches!(&**special, ExtensionValue::Authz(_)) => {
            Ok(value.display().into_owned().into())
        }
        Value::Null
        | Value::List(_)
        | Value::Map(_)
        | Value::Type(_)
        | Value::Optional(_)
        | Value::Extension(_) => Err(Error::NoSuchOverload),
    }
}

fn bytes<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    match value {
        Value::Bytes(_) => Ok(value.clone()),
        Value::String(text) => Ok(Value::Bytes(text.as_bytes().into())),
        _ => Err(Error::NoSuchOverload),
    }
}

fn boolean<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    match value {
        Value::Bool(_) => Ok(value.clone()),
        Value::String(text) => match &**text {
            "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(Value::Bool(true)),
            "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(Value::Bool(false)),
            _ => conversion_error(value, "bool"),
        },
        _ => Err(Error::NoSuchOverload),
    }
}

fn timestamp<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    let time = match value {
        Value::Timestamp(time) => Some(*time),
        Value::String(text) => convert::parse_timestamp(text),
        Value::Int(n) => jiff::Timestamp::from_second(*n)
            .ok()
            .and_then(convert::in_range),
        _ => return Err(Error::NoSuchOverload),
    };
    match time {
        Some(time) => Ok(Value::Timestamp(time)),
        None => conversion_error(value, "google.protobuf.Timestamp"),
    }
}

fn duration<'a>(value: &Value<'a>) -> FunctionResult<'a> {
    let nanos = match value {
        Value::Duration(nanos) => Some(*nanos),
        Value::String(text) => stoa_manifests::duration::parse_go_duration(text),
        Value::Int(n) => Some(*n),
        _ => return Err(Error::NoSuchOverload),
    };
    match nanos {
        Some(nanos) => Ok(Value::Duration(nanos)),
        None => conversion_error(value, "google.protobuf.Duration"),
    }
}

fn some<'a>(value: Value<'a>) -> Value<'a> {
    Value::Optional(Some(Arc::new(value)))
}

fn optional_function<'a>(name: &str, args: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    Some(Ok(match (name, args) {
        ("optional.none", []) => Value::Optional(None),
        ("optional.of", [value]) => some(value.clone()),
        ("optional.ofNonZeroValue", [value]) if is_zero(value) => Value::Optional(None),
        ("optional.ofNonZeroValue", [value]) => some(value.clone()),
        ("optional.unwrap", [Value::List(list)]) => unwrap_optionals(list),
        _ => return None,
    }))
}

fn is_zero(value: &Value<'_>) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(b) => !b,
        Value::Int(n) | Value::Duration(n) => *n == 0,
        Value::Uint(n) => *n == 0,
        Value::Double(n) => *n == 0.0,
        Value::String(text) => text.is_empty(),
        Value::Bytes(bytes) => bytes.is_empty(),
        Value::List(list) => list.len() == 0,
        Value::Map(map) => map.len() == 0,
        Value::Optional(inner) => inner.is_none(),
        Value::Timestamp(_) | Value::Type(_) | Value::Extension(_) => false,
    }
}

fn unwrap_optionals<'a>(list: &CelList<'a>) -> Value<'a> {
    let held = list.iter().filter_map(|item| match item {
        Value::Optional(inner) => inner.map(|inner| (*inner).clone()),
        other => Some(other),
    });
    held.collect::<Vec<_>>().into()
}

fn optional_method<'a>(name: &str, args: &[Value<'a>]) -> Option<FunctionResult<'a>> {
    Some(match (name, args) {
        ("hasValue", [Value::Optional(inner)]) => Ok(Value::Bool(inner.is_some())),
        ("value", [Value::Optional(Some(inner))]) => Ok((**inner).clone()),
        ("value", [Value::Optional(None)]) => Err(Error::other("optional.none() dereference")),
        ("unwrapOpt", [Value::List(list)]) => Ok(unwrap_optionals(list)),
        _ => return None,
    })
}

fn string_value(text: &str) -> Value<'static> {
    Value::String(CelString::Shared(text.into()))
}
