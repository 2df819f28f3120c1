//! Compiled CEL programs and their cost budgets.

use std::collections::BTreeSet;

use serde_json::Value as Json;

use super::ast::{CelLiteral, Expr, ExprKind};
use super::check::check;
use super::eval::{Evaluator, VariableResolver};
use super::functions::regexes;
use super::parser::parse;
use super::problem;
use super::scope::TypeScope;
use super::shape::ValueShape;
use super::types::CelType;
use super::value::Value;
use crate::cost::CostMeter;
use crate::error::Error;

/// Maximum cost of one evaluation, equal to Kubernetes' per-call limit.
pub const CALL_COST_MAX: u64 = 1_000_000;

/// Maximum total cost of all evaluations for one object.
pub const OBJECT_COST_MAX: u64 = 10_000_000;

/// A cost budget shared by several evaluations. Once it is spent, evaluations fail.
#[derive(Debug)]
pub struct CostBudget(u64);

impl Default for CostBudget {
    fn default() -> Self {
        Self(OBJECT_COST_MAX)
    }
}

impl CostBudget {
    /// Creates a budget of `steps` cost units.
    #[must_use]
    pub fn new(steps: u64) -> Self {
        Self(steps)
    }

    /// Runs an evaluation against the remaining budget, capped at the per-call limit.
    ///
    /// # Errors
    /// The evaluation failed or ran out of budget.
    pub fn run<T>(
        &mut self,
        evaluate: impl FnOnce(&CostMeter) -> Result<T, Error>,
    ) -> Result<T, EvaluationError> {
        let granted = self.0.min(CALL_COST_MAX);
        let meter = CostMeter::new(granted);
        let result = evaluate(&meter);
        self.0 -= granted - meter.remaining();
        result.map_err(|error| match error {
            Error::BudgetExceeded if self.0 == 0 => EvaluationError::BudgetSpent,
            Error::BudgetExceeded => EvaluationError::CallCostExceeded(error.to_string()),
            Error::NoSuchOverload => EvaluationError::NoSuchOverload,
            Error::Other(text) => EvaluationError::Failed(text),
        })
    }
}

/// The error of a failed evaluation.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EvaluationError {
    /// The shared budget is exhausted.
    #[error(
        "validation failed due to running out of cost budget, no further validation rules will be run"
    )]
    BudgetSpent,
    /// This evaluation exceeded the per-call cost limit.
    #[error("{0}")]
    CallCostExceeded(String),
    /// No overload of an operator or function accepts the given values.
    #[error("no such overload")]
    NoSuchOverload,
    /// Any other error, such as a missing key or a division by zero.
    #[error("{0}")]
    Failed(String),
}

/// The result type of an expression.
#[derive(Clone, Debug)]
pub struct CelResultType {
    /// The type's name as used in error messages.
    pub name: String,
    /// The type that other expressions see when they reference this one as a variable.
    pub variable_type: CelType<'static>,
}

/// A compiled expression. It is cheap to evaluate and can be shared between threads.
///
/// The language is the Kubernetes dialect of CEL, with optionals, two-variable comprehensions, and
/// the libraries for strings, lists, sets, regular expressions, URLs, quantities, addresses,
/// versions and formats.
///
/// ```ignore
/// let program = CelProgram::compile("object.spec.n <= params.max", &["object", "params"])?;
/// let mut budget = CostBudget::default();
/// let allowed = program.is_true(&[("object", &object), ("params", &params)], &mut budget)?;
/// ```
#[derive(Clone, Debug)]
pub struct CelProgram {
    pub(crate) expr: Expr,
}

impl CelProgram {
    /// Compiles an expression whose variables have unknown types.
    ///
    /// # Errors
    /// Returns all errors in cel-go's format: `ERROR: <input>:1:1: undeclared reference to 'x' (in
    /// container '')`, the source line, and a caret.
    pub fn compile(text: &str, variables: &[&str]) -> Result<Self, String> {
        let dynamic = variables.iter().map(|name| (*name, CelType::Dyn));
        Self::compile_typed(text, &dynamic.collect::<Vec<_>>()).map(|(program, _)| program)
    }

    /// Compiles an expression whose variables have known types. Also returns its result type.
    ///
    /// # Errors
    /// Same as [`Self::compile`].
    pub fn compile_typed(
        text: &str,
        variables: &[(&str, CelType<'_>)],
    ) -> Result<(Self, CelResultType), String> {
        let expr = parse(text).map_err(|p| problem::render(&[p], text))?;
        let mut problems = Vec::new();
        let kind = check(&expr, &TypeScope::new(variables), &mut problems);
        let name = kind.to_string();
        let variable_type = kind.as_variable_type();
        if problems.is_empty() {
            Ok((
                Self { expr },
                CelResultType {
                    name,
                    variable_type,
                },
            ))
        } else {
            problems.sort_by_key(|problem| problem.offset);
            Err(problem::render(&problems, text))
        }
    }

    /// Returns true if the expression references this variable. Callers may omit unreferenced
    /// variables.
    #[must_use]
    pub fn mentions(&self, variable: &str) -> bool {
        self.expr.mentions(variable)
    }

    /// Returns the error of the first literal regular expression that does not compile, if any.
    #[must_use]
    pub fn pattern_error(&self) -> Option<String> {
        let mut found = None;
        self.expr.walk(&mut |expr| {
            let ExprKind::Call { name, args, .. } = &expr.kind else {
                return;
            };
            if matches!(name.as_str(), "matches" | "find" | "findAll")
                && let [first, ..] = &args[..]
                && let ExprKind::Literal(CelLiteral::String(pattern)) = &first.kind
            {
                found = found
                    .take()
                    .or_else(|| regexes::validate_rule_pattern(pattern).err());
            }
        });
        found
    }

    /// Evaluates the expression and returns its value as JSON. An empty optional becomes `null`.
    /// The budget bounds time and memory.
    ///
    /// # Errors
    /// The evaluation failed or ran out of budget.
    pub fn evaluate(
        &self,
        variables: &[(&str, &Json)],
        budget: &mut CostBudget,
    ) -> Result<Json, EvaluationError> {
        let read: Vec<_> = variables
            .iter()
            .map(|(name, value)| (*name, ValueShape::Untyped.to_value(value)))
            .collect();
        budget.run(|meter| self.run(&read, meter)?.to_json(meter))
    }

    /// Evaluates a boolean expression.
    ///
    /// # Errors
    /// Same as [`Self::evaluate`], or the result is not a boolean.
    pub fn is_true(
        &self,
        variables: &[(&str, &Json)],
        budget: &mut CostBudget,
    ) -> Result<bool, EvaluationError> {
        let value = self.evaluate(variables, budget)?;
        value.as_bool().ok_or(EvaluationError::NoSuchOverload)
    }

    /// Returns every field `F` that the expression references as `variable.F`.
    #[must_use]
    pub fn referenced_fields(&self, variable: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        self.expr.walk(&mut |expr| match &expr.kind {
            ExprKind::Select { operand, field, .. } | ExprKind::Has { operand, field }
                if matches!(&operand.kind, ExprKind::Ident(name) if name == variable) =>
            {
                found.insert(field.clone());
            }
            _ => {}
        });
        found
    }

    /// Evaluates the expression against these variables.
    ///
    /// # Errors
    /// The evaluation failed. [`CostBudget::run`] distinguishes an exhausted budget from other
    /// errors.
    pub fn run<'a>(
        &self,
        variables: &dyn VariableResolver<'a>,
        meter: &CostMeter,
    ) -> Result<Value<'a>, Error> {
        Evaluator { variables, meter }.eval(&self.expr, None)
    }
}

#[cfg(test)]
mod tests;
