//! Evaluates comprehension macros such as `all`, `map` and `transformMap`.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ast::{Comprehension, ComprehensionKind};
use super::eval::{Evaluator, LocalBinding};
use super::operators;
use super::value::{CelMap, CelMapKey, Value};
use crate::error::Error;

type OuterBindings<'s, 'a> = Option<&'s LocalBinding<'s, 'a>>;

/// Evaluates a comprehension.
pub(crate) fn eval<'a>(
    evaluator: &Evaluator<'_, 'a>,
    fold: &Comprehension,
    scope: OuterBindings<'_, 'a>,
) -> Result<Value<'a>, Error> {
    let range = evaluator.eval(&fold.range, scope)?;
    if matches!(
        fold.kind,
        ComprehensionKind::OptMap | ComprehensionKind::OptFlatMap
    ) {
        return optional(evaluator, fold, &range, scope);
    }
    let mut state = ComprehensionState::default();
    match &range {
        Value::List(list) => {
            for (n, item) in list.iter().enumerate() {
                let index = Value::Int(i64::try_from(n).unwrap_or(i64::MAX));
                if step(evaluator, fold, (index, item), false, &mut state, scope)? {
                    break;
                }
            }
        }
        Value::Map(map) => {
            for entry in map.iter() {
                if step(evaluator, fold, entry, true, &mut state, scope)? {
                    break;
                }
            }
        }
        _ => return Err(Error::NoSuchOverload),
    }
    finish(fold.kind, state)
}

/// The accumulated result of a comprehension.
#[derive(Default)]
struct ComprehensionState<'a> {
    list: Vec<Value<'a>>,
    keys: Vec<Value<'a>>,
    map: BTreeMap<CelMapKey, Value<'a>>,
    count: usize,
    decided: bool,
    failed: Option<Error>,
}

/// Evaluates the body for one element. Returns true to short-circuit. With a single variable, that
/// is the element of a list or the key of a map.
fn step<'a>(
    evaluator: &Evaluator<'_, 'a>,
    fold: &Comprehension,
    (key, value): (Value<'a>, Value<'a>),
    keyed: bool,
    state: &mut ComprehensionState<'a>,
    scope: OuterBindings<'_, 'a>,
) -> Result<bool, Error> {
    evaluator.meter.charge(1)?;
    let single = fold.second_variable.is_none();
    let first = LocalBinding {
        name: &fold.first_variable,
        value: if single && !keyed {
            value.clone()
        } else {
            key.clone()
        },
        outer: scope,
    };
    let second = fold.second_variable.as_deref().map(|name| LocalBinding {
        name,
        value: value.clone(),
        outer: Some(&first),
    });
    let inner = Some(second.as_ref().unwrap_or(&first));
    if let Some(filter) = &fold.filter
        && !evaluator.eval_bool(filter, inner)?
    {
        return Ok(false);
    }
    match fold.kind {
        ComprehensionKind::All | ComprehensionKind::Exists => Ok(record_predicate(
            evaluator.eval_bool(&fold.body, inner),
            fold.kind,
            state,
        )?),
        ComprehensionKind::ExistsOne => {
            state.count += usize::from(evaluator.eval_bool(&fold.body, inner)?);
            Ok(false)
        }
        ComprehensionKind::Filter => {
            if evaluator.eval_bool(&fold.body, inner)? {
                state.list.push(first.value.clone());
            }
            Ok(false)
        }
        ComprehensionKind::Map | ComprehensionKind::TransformList => {
            state.list.push(evaluator.eval(&fold.body, inner)?);
            Ok(false)
        }
        ComprehensionKind::SortBy => {
            state.keys.push(evaluator.eval(&fold.body, inner)?);
            state.list.push(first.value.clone());
            Ok(false)
        }
        ComprehensionKind::TransformMap => {
            let result = evaluator.eval(&fold.body, inner)?;
            state.map.insert(operators::to_map_key(&key)?, result);
            Ok(false)
        }
        ComprehensionKind::TransformMapEntry => {
            merge(&evaluator.eval(&fold.body, inner)?, state)?;
            Ok(false)
        }
        ComprehensionKind::OptMap | ComprehensionKind::OptFlatMap => Err(Error::NoSuchOverload),
    }
}

/// Records one element's result for `all` or `exists`. A deciding element takes precedence over
/// errors from others.
fn record_predicate(
    verdict: Result<bool, Error>,
    how: ComprehensionKind,
    state: &mut ComprehensionState<'_>,
) -> Result<bool, Error> {
    match verdict {
        Ok(b) => state.decided = b == (how == ComprehensionKind::Exists),
        Err(Error::BudgetExceeded) => return Err(Error::BudgetExceeded),
        Err(error) => state.failed = state.failed.take().or(Some(error)),
    }
    Ok(state.decided)
}

fn merge<'a>(result: &Value<'a>, state: &mut ComprehensionState<'a>) -> Result<(), Error> {
    let Value::Map(map) = result else {
        return Err(Error::NoSuchOverload);
    };
    for (key, value) in map.iter() {
        if state
            .map
            .insert(operators::to_map_key(&key)?, value)
            .is_some()
        {
            let key = key.display();
            return Err(Error::other(format!(
                "insert failed: key {key} already exists"
            )));
        }
    }
    Ok(())
}

fn finish<'a>(how: ComprehensionKind, state: ComprehensionState<'a>) -> Result<Value<'a>, Error> {
    Ok(match how {
        ComprehensionKind::All | ComprehensionKind::Exists if state.decided => {
            Value::Bool(how == ComprehensionKind::Exists)
        }
        ComprehensionKind::All | ComprehensionKind::Exists => match state.failed {
            Some(error) => return Err(error),
            None => Value::Bool(how == ComprehensionKind::All),
        },
        ComprehensionKind::ExistsOne => Value::Bool(state.count == 1),
        ComprehensionKind::Map | ComprehensionKind::Filter | ComprehensionKind::TransformList => {
            state.list.into()
        }
        ComprehensionKind::TransformMap | ComprehensionKind::TransformMapEntry => {
            Value::Map(CelMap::Computed(Arc::new(state.map)))
        }
        ComprehensionKind::SortBy => super::functions::sort_by_keys(state.list, &state.keys)?,
        ComprehensionKind::OptMap | ComprehensionKind::OptFlatMap => {
            return Err(Error::NoSuchOverload);
        }
    })
}

fn optional<'a>(
    evaluator: &Evaluator<'_, 'a>,
    fold: &Comprehension,
    range: &Value<'a>,
    scope: OuterBindings<'_, 'a>,
) -> Result<Value<'a>, Error> {
    let inner = match range {
        Value::Optional(None) => return Ok(Value::Optional(None)),
        Value::Optional(Some(inner)) => (**inner).clone(),
        _ => return Err(Error::NoSuchOverload),
    };
    let inner = LocalBinding {
        name: &fold.first_variable,
        value: inner,
        outer: scope,
    };
    let value = evaluator.eval(&fold.body, Some(&inner))?;
    Ok(match (fold.kind, value) {
        (ComprehensionKind::OptFlatMap, value) => value,
        (_, value) => Value::Optional(Some(Arc::new(value))),
    })
}
