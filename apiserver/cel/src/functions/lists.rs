//! Kubernetes' list library, `ext.Lists` version 3, and the set functions.

use std::cmp::Ordering;

use super::FunctionResult;
use crate::ast::BinaryOperator;
use crate::cost::CostMeter;
use crate::error::Error;
use crate::operators::{apply, compare, equal, list_has};
use crate::value::{CelList, Value};

/// Dispatches the list methods.
pub(super) fn call<'a>(
    name: &str,
    args: &[Value<'a>],
    meter: &CostMeter,
) -> Option<FunctionResult<'a>> {
    let [Value::List(list), rest @ ..] = args else {
        return None;
    };
    Some(match (name, rest) {
        ("isSorted", []) => is_sorted(list),
        ("sum", []) => sum(list, meter),
        ("min", []) => min_or_max(list, Ordering::Less, "min"),
        ("max", []) => min_or_max(list, Ordering::Greater, "max"),
        ("indexOf", [value]) => index_of(list, value, meter, false),
        ("lastIndexOf", [value]) => index_of(list, value, meter, true),
        ("slice", [Value::Int(start), Value::Int(end)]) => slice(list, *start, *end),
        ("flatten", []) => flatten(list, 1, meter),
        ("flatten", [Value::Int(depth)]) => flatten(list, *depth, meter),
        ("sort", []) => {
            let items: Vec<Value<'a>> = list.iter().collect();
            let keys = items.clone();
            sort_by_keys(items, &keys)
        }
        ("distinct", []) => distinct(list, meter),
        ("reverse", []) => {
            let mut items: Vec<Value<'a>> = list.iter().collect();
            items.reverse();
            Ok(items.into())
        }
        ("first", []) => Ok(optional(list.get(0))),
        ("last", []) => Ok(optional(
            list.len().checked_sub(1).and_then(|n| list.get(n)),
        )),
        _ => return None,
    })
}

/// Dispatches the `lists.*` and `sets.*` functions.
pub(super) fn function<'a>(
    name: &str,
    args: &[Value<'a>],
    meter: &CostMeter,
) -> Option<FunctionResult<'a>> {
    Some(match (name, args) {
        ("lists.range", [Value::Int(n)]) => {
            let n = usize::try_from(*n).unwrap_or(0);
            meter.charge(n).map(|()| {
                let items = (0..n).map(|n| Value::Int(i64::try_from(n).unwrap_or(i64::MAX)));
                items.collect::<Vec<_>>().into()
            })
        }
        ("sets.contains", [Value::List(a), Value::List(b)]) => {
            contains_all(a, b, meter).map(Value::Bool)
        }
        ("sets.equivalent", [Value::List(a), Value::List(b)]) => contains_all(a, b, meter)
            .and_then(|holds| Ok(Value::Bool(holds && contains_all(b, a, meter)?))),
        ("sets.intersects", [Value::List(a), Value::List(b)]) => intersects(a, b, meter),
        _ => return None,
    })
}

fn optional<'a>(item: Option<Value<'a>>) -> Value<'a> {
    Value::Optional(item.map(std::sync::Arc::new))
}

fn contains_all(
    list: &CelList<'_>,
    wanted: &CelList<'_>,
    meter: &CostMeter,
) -> Result<bool, Error> {
    for item in wanted.iter() {
        if !list_has(list, &item, meter)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn intersects<'a>(a: &CelList<'a>, b: &CelList<'a>, meter: &CostMeter) -> FunctionResult<'a> {
    for item in a.iter() {
        if list_has(b, &item, meter)? {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}

fn is_sorted<'a>(list: &CelList<'a>) -> FunctionResult<'a> {
    let mut before: Option<Value<'a>> = None;
    for item in list.iter() {
        if let Some(before) = &before
            && compare(before, &item)? == Some(Ordering::Greater)
        {
            return Ok(Value::Bool(false));
        }
        before = Some(item);
    }
    Ok(Value::Bool(true))
}

fn sum<'a>(list: &CelList<'a>, meter: &CostMeter) -> FunctionResult<'a> {
    let mut items = list.iter();
    let Some(mut total) = items.next() else {
        return Ok(Value::Int(0));
    };
    if !matches!(
        total,
        Value::Int(_) | Value::Uint(_) | Value::Double(_) | Value::Duration(_)
    ) {
        return Err(Error::NoSuchOverload);
    }
    for item in items {
        total = apply(BinaryOperator::Add, &total, &item, meter)?;
    }
    Ok(total)
}

fn min_or_max<'a>(list: &CelList<'a>, wanted: Ordering, name: &str) -> FunctionResult<'a> {
    let mut items = list.iter();
    let first = items.next();
    let mut best = first.ok_or_else(|| Error::other(format!("{name} called on empty list")))?;
    for item in items {
        if compare(&item, &best)? == Some(wanted) {
            best = item;
        }
    }
    Ok(best)
}

fn index_of<'a>(
    list: &CelList<'a>,
    wanted: &Value<'a>,
    meter: &CostMeter,
    last: bool,
) -> FunctionResult<'a> {
    let mut found = -1;
    for (n, item) in list.iter().enumerate() {
        if equal(&item, wanted, meter)? {
            found = i64::try_from(n).unwrap_or(i64::MAX);
            if !last {
                break;
            }
        }
    }
    Ok(Value::Int(found))
}

fn slice<'a>(list: &CelList<'a>, start: i64, end: i64) -> FunctionResult<'a> {
    let cannot = |reason: &str| Error::other(format!("cannot slice({start}, {end}), {reason}"));
    let index = |number: i64| {
        usize::try_from(number).map_err(|_negative| cannot("negative indexes not supported"))
    };
    let first = index(start)?;
    let last = index(end)?;
    if first > last {
        return Err(cannot(
            "start index must be less than or equal to end index",
        ));
    }
    if last > list.len() {
        return Err(cannot(&format!("list is length {}", list.len())));
    }
    let items = (first..last).filter_map(|n| list.get(n));
    Ok(items.collect::<Vec<_>>().into())
}

fn flatten<'a>(list: &CelList<'a>, depth: i64, meter: &CostMeter) -> FunctionResult<'a> {
    if depth < 0 {
        return Err(Error::other("level must be non-negative"));
    }
    let mut out = Vec::new();
    flatten_into(list, depth, &mut out, meter)?;
    Ok(out.into())
}

fn flatten_into<'a>(
    list: &CelList<'a>,
    depth: i64,
    out: &mut Vec<Value<'a>>,
    meter: &CostMeter,
) -> Result<(), Error> {
    for item in list.iter() {
        meter.charge(1)?;
        match &item {
            Value::List(inner) if depth > 0 => flatten_into(inner, depth - 1, out, meter)?,
            _ => out.push(item),
        }
    }
    Ok(())
}

fn distinct<'a>(list: &CelList<'a>, meter: &CostMeter) -> FunctionResult<'a> {
    let mut out: Vec<Value<'a>> = Vec::new();
    for item in list.iter() {
        let mut known = false;
        for own in &out {
            known = known || equal(own, &item, meter)?;
        }
        if !known {
            out.push(item);
        }
    }
    Ok(out.into())
}

/// Sorts `items` by the corresponding `keys`.
pub(crate) fn sort_by_keys<'a>(items: Vec<Value<'a>>, keys: &[Value<'a>]) -> FunctionResult<'a> {
    let mut pairs: Vec<(&Value<'a>, Value<'a>)> = keys.iter().zip(items).collect();
    let mut failed = None;
    if let Some((first, _)) = pairs.first() {
        let name = first.type_name();
        if pairs.iter().any(|(key, _)| key.type_name() != name) {
            return Err(Error::other("list elements must have the same type"));
        }
    }
    pairs.sort_by(|(a, _), (b, _)| match compare(a, b) {
        Ok(order) => order.unwrap_or(Ordering::Equal),
        Err(_) => {
            failed = Some(Error::other("list elements must be comparable"));
            Ordering::Equal
        }
    });
    match failed {
        Some(error) => Err(error),
        None => Ok(pairs
            .into_iter()
            .map(|(_, item)| item)
            .collect::<Vec<_>>()
            .into()),
    }
}
