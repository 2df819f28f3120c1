//! The CEL evaluator. It enforces a cost limit, so that no rule can hang a server or exhaust its
//! memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::ast::{Expr, ExprKind};
use super::value::{CelMap, Value};
use super::{fold, functions, operators};
use crate::cost::CostMeter;
use crate::error::Error;

/// Resolves the variables of an expression.
pub trait VariableResolver<'a> {
    /// Returns the value of a variable.
    fn get(&self, name: &str) -> Option<Value<'a>>;

    /// Returns the value of `name.field`, if that is a single qualified variable name.
    fn qualified(&self, _name: &str, _field: &str) -> Option<Result<Value<'a>, Error>> {
        None
    }
}

impl<'a> VariableResolver<'a> for Vec<(&str, Value<'a>)> {
    fn get(&self, name: &str) -> Option<Value<'a>> {
        let own = self.iter().find(|(own, _)| *own == name);
        own.map(|(_, value)| value.clone())
    }
}

/// A comprehension variable, linked to the enclosing ones.
pub(crate) struct LocalBinding<'s, 'a> {
    pub(crate) name: &'s str,
    pub(crate) value: Value<'a>,
    pub(crate) outer: Option<&'s LocalBinding<'s, 'a>>,
}

/// Evaluates expressions against a set of variables.
pub(crate) struct Evaluator<'r, 'a> {
    pub(crate) variables: &'r dyn VariableResolver<'a>,
    pub(crate) meter: &'r CostMeter,
}

type LocalBindings<'s, 'a> = Option<&'s LocalBinding<'s, 'a>>;

impl<'a> Evaluator<'_, 'a> {
    pub(crate) fn eval(
        &self,
        expr: &Expr,
        scope: LocalBindings<'_, 'a>,
    ) -> Result<Value<'a>, Error> {
        self.meter.charge(1)?;
        match &expr.kind {
            ExprKind::Literal(literal) => Ok(Value::from_literal(literal)),
            ExprKind::Ident(name) => self.variable(name, scope),
            ExprKind::Select {
                operand,
                field,
                optional,
            } => self.select(operand, field, *optional, scope),
            ExprKind::Has { operand, field } => self.has(operand, field, scope),
            ExprKind::Index {
                operand,
                index,
                optional,
            } => self.index(operand, index, *optional, scope),
            ExprKind::List(items) => self.list(items, scope),
            ExprKind::Map(entries) => self.map(entries, scope),
            ExprKind::And(terms) => self.logical_terms(terms, false, scope),
            ExprKind::Or(terms) => self.logical_terms(terms, true, scope),
            ExprKind::Not(operand) => self.eval_bool(operand, scope).map(|b| Value::Bool(!b)),
            ExprKind::Negate(operand) => negate(&self.eval(operand, scope)?),
            ExprKind::Conditional(parts) => {
                let chosen = if self.eval_bool(&parts[0], scope)? {
                    1
                } else {
                    2
                };
                self.eval(&parts[chosen], scope)
            }
            ExprKind::Binary(operator, sides) => {
                let left = self.eval(&sides[0], scope)?;
                let right = self.eval(&sides[1], scope)?;
                operators::apply(*operator, &left, &right, self.meter)
            }
            ExprKind::Call {
                name,
                receiver,
                args,
            } => self.call(name, receiver.as_deref(), args, scope),
            ExprKind::Comprehension(comprehension) => fold::eval(self, comprehension, scope),
        }
    }

    pub(crate) fn eval_bool(
        &self,
        expr: &Expr,
        scope: LocalBindings<'_, 'a>,
    ) -> Result<bool, Error> {
        match self.eval(expr, scope)? {
            Value::Bool(b) => Ok(b),
            _ => Err(Error::NoSuchOverload),
        }
    }

    fn variable(&self, name: &str, scope: LocalBindings<'_, 'a>) -> Result<Value<'a>, Error> {
        if let Some(value) = find_binding(scope, name) {
            return Ok(value.clone());
        }
        if let Some(value) = self.variables.get(name) {
            return Ok(value);
        }
        let kind = functions::type_named(name).map(Value::Type);
        kind.ok_or_else(|| Error::other(format!("no such attribute(s): {name}")))
    }

    fn select(
        &self,
        operand: &Expr,
        field: &str,
        optional: bool,
        scope: LocalBindings<'_, 'a>,
    ) -> Result<Value<'a>, Error> {
        if let Some(found) = self.qualified(operand, field, scope) {
            let found = found?;
            return Ok(if optional {
                Value::Optional(Some(Arc::new(found)))
            } else {
                found
            });
        }
        let value = self.eval(operand, scope)?;
        select_optional(&value, optional, |inner| match inner {
            Value::Map(map) => map.field(field).ok_or_else(|| Error::no_such_key(field)),
            _ => Err(Error::NoSuchOverload),
        })
    }

    /// Returns the value of `operand.field`, if that is a qualified variable name and no
    /// comprehension variable shadows `operand`.
    fn qualified(
        &self,
        operand: &Expr,
        field: &str,
        scope: LocalBindings<'_, 'a>,
    ) -> Option<Result<Value<'a>, Error>> {
        match &operand.kind {
            ExprKind::Ident(name) if find_binding(scope, name).is_none() => {
                self.variables.qualified(name, field)
            }
            _ => None,
        }
    }

    fn has(
        &self,
        operand: &Expr,
        field: &str,
        scope: LocalBindings<'_, 'a>,
    ) -> Result<Value<'a>, Error> {
        if self.qualified(operand, field, scope).is_some() {
            return Ok(Value::Bool(true));
        }
        let value = self.eval(operand, scope)?;
        let present = match &value {
            Value::Map(map) => map.field(field).is_some(),
            Value::Optional(None) => false,
            Value::Optional(Some(inner)) => match &**inner {
                Value::Map(map) => map.field(field).is_some(),
                _ => return Err(Error::NoSuchOverload),
            },
            _ => return Err(Error::NoSuchOverload),
        };
        Ok(Value::Bool(present))
    }

    fn index(
        &self,
        operand: &Expr,
        index: &Expr,
        optional: bool,
        scope: LocalBindings<'_, 'a>,
    ) -> Result<Value<'a>, Error> {
        let value = self.eval(operand, scope)?;
        let index = self.eval(index, scope)?;
        select_optional(&value, optional, |inner| element_at(inner, &index))
    }

    fn list(
        &self,
        items: &[(Expr, bool)],
        scope: LocalBindings<'_, 'a>,
    ) -> Result<Value<'a>, Error> {
        let mut result = Vec::with_capacity(items.len());
        for (item, optional) in items {
            match (self.eval(item, scope)?, optional) {
                (Value::Optional(None), true) => {}
                (Value::Optional(Some(inner)), true) => result.push((*inner).clone()),
                (value, _) => result.push(value),
            }
        }
        Ok(result.into())
    }

    fn map(
        &self,
        entries: &[(Expr, Expr, bool)],
        scope: LocalBindings<'_, 'a>,
    ) -> Result<Value<'a>, Error> {
        let mut result = BTreeMap::new();
        for (key, value, optional) in entries {
            let shown = self.eval(key, scope)?;
            let key = operators::to_map_key(&shown)?;
            let value = match (self.eval(value, scope)?, optional) {
                (Value::Optional(None), true) => continue,
                (Value::Optional(Some(inner)), true) => (*inner).clone(),
                (value, _) => value,
            };
            if result.insert(key, value).is_some() {
                return Err(Error::other(format!(
                    "Failed with repeated key: {}",
                    shown.display()
                )));
            }
        }
        Ok(result.into())
    }

    /// Evaluates `&&` or `||`. One deciding term (`false` or `true` respectively) determines the
    /// result, even if another term fails.
    fn logical_terms(
        &self,
        terms: &[Expr],
        decides: bool,
        scope: LocalBindings<'_, 'a>,
    ) -> Result<Value<'a>, Error> {
        let mut failed = None;
        for term in terms {
            match self.eval_bool(term, scope) {
                Ok(b) if b == decides => return Ok(Value::Bool(decides)),
                Ok(_) => {}
                Err(Error::BudgetExceeded) => return Err(Error::BudgetExceeded),
                Err(error) => failed = failed.or(Some(error)),
            }
        }
        failed.map_or(Ok(Value::Bool(!decides)), Err)
    }

    fn call(
        &self,
        name: &str,
        receiver: Option<&Expr>,
        args: &[Expr],
        scope: LocalBindings<'_, 'a>,
    ) -> Result<Value<'a>, Error> {
        // The alternative is evaluated lazily.
        if matches!(name, "or" | "orValue")
            && let Some(receiver) = receiver
            && let [other] = args
        {
            return match (self.eval(receiver, scope)?, name) {
                (Value::Optional(None), _) => self.eval(other, scope),
                (Value::Optional(Some(inner)), "orValue") => Ok((*inner).clone()),
                (some @ Value::Optional(Some(_)), _) => Ok(some),
                _ => Err(Error::NoSuchOverload),
            };
        }
        let mut values = Vec::with_capacity(args.len() + 1);
        for expr in receiver.into_iter().chain(args) {
            values.push(self.eval(expr, scope)?);
        }
        functions::call(name, receiver.is_some(), &values, self.meter)
    }
}

/// Looks up a comprehension variable.
fn find_binding<'s, 'a>(mut scope: LocalBindings<'s, 'a>, name: &str) -> Option<&'s Value<'a>> {
    while let Some(inner) = scope {
        if inner.name == name {
            return Some(&inner.value);
        }
        scope = inner.outer;
    }
    None
}

/// Selects a field or element from a value, or from the content of an optional.
fn select_optional<'a>(
    value: &Value<'a>,
    optional: bool,
    select: impl FnOnce(&Value<'a>) -> Result<Value<'a>, Error>,
) -> Result<Value<'a>, Error> {
    let (inner, optional) = match value {
        Value::Optional(None) => return Ok(Value::Optional(None)),
        Value::Optional(Some(inner)) => (&**inner, true),
        plain => (plain, optional),
    };
    match select(inner) {
        Ok(found) if optional => Ok(Value::Optional(Some(Arc::new(found)))),
        Err(Error::Other(_)) if optional => Ok(Value::Optional(None)),
        other => other,
    }
}

fn element_at<'a>(value: &Value<'a>, index: &Value<'_>) -> Result<Value<'a>, Error> {
    match (value, index) {
        (Value::Map(map @ CelMap::Computed(_)), key) => {
            let found = map.get(key);
            found.ok_or_else(|| Error::no_such_key(&key.display()))
        }
        (Value::Map(map), Value::String(name)) => {
            map.field(name).ok_or_else(|| Error::no_such_key(name))
        }
        (Value::Map(_), key) => Err(Error::no_such_key(&key.display())),
        (Value::List(list), Value::Int(n)) => {
            let found = usize::try_from(*n).ok().and_then(|n| list.get(n));
            found.ok_or_else(|| Error::other(format!("index out of bounds: {n}")))
        }
        (Value::List(list), Value::Uint(n)) => {
            let found = usize::try_from(*n).ok().and_then(|n| list.get(n));
            found.ok_or_else(|| Error::other(format!("index out of bounds: {n}")))
        }
        _ => Err(Error::NoSuchOverload),
    }
}

fn negate<'a>(value: &Value<'a>) -> Result<Value<'a>, Error> {
    match value {
        Value::Int(n) => {
            let negative = n.checked_neg();
            negative
                .map(Value::Int)
                .ok_or_else(|| Error::other("integer overflow"))
        }
        Value::Double(n) => Ok(Value::Double(-n)),
        Value::Duration(n) => {
            let negative = n.checked_neg();
            negative
                .map(Value::Duration)
                .ok_or_else(|| Error::other("duration overflow"))
        }
        _ => Err(Error::NoSuchOverload),
    }
}
