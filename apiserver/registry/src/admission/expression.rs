//! CEL expressions of policies and match conditions. They are compiled once, with Kubernetes'
//! variables and types (`apiserver/pkg/admission/plugin/cel/compile.go`), and evaluated over
//! `inputs.rs`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value as Json;
use stoa_cel::{CelProgram, CelType, CostBudget, EvaluationError, Value, VariableResolver};

use super::variables::{namespace_schema, request_schema};

/// The variables that an expression may use besides `object`, `oldObject`, `request` and
/// `namespaceObject`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Declarations<'k> {
    /// `params`.
    pub params: bool,
    /// `authorizer`, and `authorizer.requestResource`.
    pub authorizer: bool,
    /// `variables`, with these members.
    pub variables: Option<&'k VariableTypes>,
    /// The schema of `object` and `oldObject`, if the policy names a single kind.
    pub object_schema: Option<&'k Json>,
    /// The schema of `params`.
    pub params_schema: Option<&'k Json>,
}

/// The names and types of a policy's `variables`.
#[derive(Clone, Debug, Default)]
pub struct VariableTypes(BTreeMap<String, CelType<'static>>);

impl VariableTypes {
    /// Adds a variable. `None` means that it does not compile, which is reported elsewhere.
    pub fn add(&mut self, name: &str, compiled: Option<&Expression>) {
        let kind = compiled.map_or(CelType::Dyn, |compiled| compiled.result_type.clone());
        self.0.insert(name.to_owned(), kind);
    }
}

/// The type that an expression must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExpectedType {
    /// A boolean.
    Bool,
    /// A string.
    String,
    /// A string or null.
    StringOrNull,
    /// Any type.
    Any,
}

/// A compiled expression.
#[derive(Debug)]
pub struct Expression {
    text: String,
    program: CelProgram,
    result_type: CelType<'static>,
    /// Names `N` of all `variables.N` that it reads.
    variables: BTreeSet<String>,
}

/// Why evaluating an expression failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExpressionError {
    /// The cost budget shared by all expressions is exhausted, so no further expression is
    /// evaluated.
    #[error("{}", EvaluationError::BudgetSpent)]
    BudgetExhausted,
    /// The evaluation failed.
    #[error("{0}")]
    Failed(String),
}

impl Expression {
    /// Compiles an expression.
    ///
    /// # Errors
    /// Returns all syntax and type errors as one message.
    pub fn compile<'k>(
        text: &str,
        declarations: Declarations<'k>,
        expected: ExpectedType,
    ) -> Result<Self, String> {
        let typed = |schema: Option<&'k Json>| {
            schema.map_or(CelType::Dyn, |schema| CelType::Object(schema, false))
        };
        let mut names = vec![
            ("object", typed(declarations.object_schema)),
            ("oldObject", typed(declarations.object_schema)),
            ("request", CelType::Object(request_schema(), false)),
            (
                "namespaceObject",
                CelType::Object(namespace_schema(), false),
            ),
        ];
        if declarations.params {
            names.push(("params", typed(declarations.params_schema)));
        }
        if declarations.authorizer {
            names.push(("authorizer", CelType::AUTHORIZER));
            names.push(("authorizer.requestResource", CelType::RESOURCE_CHECK));
        }
        let composed = declarations.variables.map(|own| CelType::Variables(&own.0));
        names.extend(composed.map(|kind| ("variables", kind)));
        let (program, gives) = CelProgram::compile_typed(text, &names)
            .map_err(|problem| format!("compilation failed: {problem}"))?;
        check_type(expected, &gives.name)?;
        Ok(Self {
            variables: program.referenced_fields("variables"),
            text: text.to_owned(),
            result_type: gives.variable_type,
            program,
        })
    }

    /// Returns the error for the first regular expression that does not compile, if any. This is
    /// checked only when a policy is written: a stored one must keep enforcing its other expressions.
    #[must_use]
    pub(crate) fn regex_error(&self) -> Option<String> {
        let problem = self.program.pattern_error()?;
        Some(format!("program instantiation failed: {problem}"))
    }

    /// The text without surrounding white space.
    #[must_use]
    pub fn text(&self) -> &str {
        self.text.trim()
    }

    /// Names of the policy's variables that it may read.
    pub fn variables(&self) -> impl Iterator<Item = &str> {
        self.variables.iter().map(String::as_str)
    }

    /// Evaluates the expression.
    ///
    /// # Errors
    /// Returns CEL's evaluation error.
    pub(crate) fn evaluate<'a>(
        &self,
        names: &dyn VariableResolver<'a>,
        budget: &mut CostBudget,
    ) -> Result<Value<'a>, ExpressionError> {
        Ok(budget.run(|meter| self.program.run(names, meter))?)
    }

    /// Evaluates the expression to JSON.
    ///
    /// # Errors
    /// Returns CEL's evaluation error.
    pub fn evaluate_json(
        &self,
        names: &dyn VariableResolver<'_>,
        budget: &mut CostBudget,
    ) -> Result<Json, ExpressionError> {
        Ok(budget.run(|meter| self.program.run(names, meter)?.to_json(meter))?)
    }
}

impl From<EvaluationError> for ExpressionError {
    fn from(error: EvaluationError) -> Self {
        match error {
            EvaluationError::BudgetSpent => Self::BudgetExhausted,
            EvaluationError::CallCostExceeded(_)
            | EvaluationError::NoSuchOverload
            | EvaluationError::Failed(_) => Self::Failed(error.to_string()),
        }
    }
}

/// Checks the type of an expression. An unknown type fits only `Any`: Kubernetes requires a
/// conversion.
fn check_type(wanted: ExpectedType, given: &str) -> Result<(), String> {
    let (fits, expected) = match wanted {
        ExpectedType::Any => return Ok(()),
        ExpectedType::Bool => (given == "bool", "bool"),
        ExpectedType::String => (given == "string", "string"),
        ExpectedType::StringOrNull => (
            matches!(given, "string" | "null"),
            "one of [string null_type]",
        ),
    };
    let given = if given == "null" { "null_type" } else { given };
    if fits {
        Ok(())
    } else {
        Err(format!("must evaluate to {expected} but got {given}"))
    }
}

/// True if CEL accepts the name as an identifier.
#[must_use]
pub(crate) fn is_identifier(name: &str) -> bool {
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    name.starts_with(|c: char| word(c) && !c.is_ascii_digit())
        && name.chars().all(word)
        && !stoa_cel::RESERVED_WORDS.contains(&name)
}

/// An expression that was compiled when the policy was written. If it no longer compiles, the
/// policy fails.
pub(super) type Compiled = Result<Expression, String>;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use stoa_cel::{CALL_COST_MAX, ValueShape};

    fn evaluate(text: &str, object: &Json) -> Result<bool, String> {
        let compiled = Expression::compile(text, Declarations::default(), ExpectedType::Bool)?;
        let names = vec![("object", ValueShape::Untyped.to_value(object))];
        let value = compiled.evaluate(&names, &mut CostBudget::new(2 * CALL_COST_MAX));
        let value = value.map_err(|trouble| trouble.to_string())?;
        Ok(matches!(value, Value::Bool(true)))
    }

    #[test]
    fn expressions() {
        let object = json!({"spec": {"n": 5, "names": ["a", "b"], "cpus": "500m"}, "metadata": {}});
        for (text, expected) in [
            ("object.spec.n > 4", Some(true)),
            (
                "object.spec.n == 5 && !has(object.metadata.labels)",
                Some(true),
            ),
            ("object.spec.names.all(n, n.size() == 1)", Some(true)),
            ("object.spec.names.exists(n, n == 'c')", Some(false)),
            (
                "quantity(object.spec.cpus).isLessThan(quantity('1'))",
                Some(true),
            ),
            ("object.spec.absent == 1", None),
        ] {
            assert_eq!(evaluate(text, &object).ok(), expected, "{text}");
        }
        assert!(is_identifier("a_1") && !is_identifier("1a") && !is_identifier("in"));
    }

    /// Expressions that fail type checking: source, expected type and error.
    const WRONG: [(&str, ExpectedType, &str); 15] = [
        (
            "true + object.x == 1",
            ExpectedType::Bool,
            "found no matching overload for '_+_' applied to '(bool, dyn)'",
        ),
        (
            "object.a + object.b",
            ExpectedType::String,
            "must evaluate to string but got dyn",
        ),
        (
            "object.(",
            ExpectedType::Bool,
            "compilation failed: ERROR: <input>:1:8",
        ),
        (
            "nothing.x",
            ExpectedType::Bool,
            "undeclared reference to 'nothing' (in container '')",
        ),
        (
            "variables.later",
            ExpectedType::Bool,
            "undefined field 'later'",
        ),
        (
            "request.nothing",
            ExpectedType::Bool,
            "undefined field 'nothing'",
        ),
        (
            "object.x",
            ExpectedType::Bool,
            "must evaluate to bool but got dyn",
        ),
        (
            "variables.word",
            ExpectedType::Bool,
            "must evaluate to bool but got string",
        ),
        (
            "variables.word > 1",
            ExpectedType::Bool,
            "found no matching overload for '_>_' applied to '(string, int)'",
        ),
        (
            "1",
            ExpectedType::StringOrNull,
            "must evaluate to one of [string null_type] but got int",
        ),
        (
            "null",
            ExpectedType::String,
            "must evaluate to string but got null_type",
        ),
        (
            "authorizer.group('').resource('pods').check('get')",
            ExpectedType::Bool,
            "must evaluate to bool but got kubernetes.authorization.Decision",
        ),
        (
            "authorizer.resource('x')",
            ExpectedType::Bool,
            "found no matching overload for 'resource' applied to 'kubernetes.authorization.Authorizer.(string)'",
        ),
        (
            "authorizer.group('').requestResource",
            ExpectedType::Bool,
            "type 'kubernetes.authorization.GroupCheck' does not support field selection",
        ),
        (
            "[1].all(authorizer, authorizer.requestResource == 1)",
            ExpectedType::Bool,
            "type 'int' does not support field selection",
        ),
    ];

    const RIGHT: [(&str, ExpectedType); 15] = [
        ("'at most ' + object.max", ExpectedType::String),
        ("object.a + 'b' + object.c", ExpectedType::String),
        ("!object.flag", ExpectedType::Bool),
        ("[1] + object.list == [1]", ExpectedType::Bool),
        (
            "object.t + duration('1h') > timestamp(object.u)",
            ExpectedType::Bool,
        ),
        (
            "timestamp(object.t) - object.d > timestamp(object.u)",
            ExpectedType::Bool,
        ),
        (
            "(object.t - timestamp(object.u)).getHours() > 1",
            ExpectedType::Bool,
        ),
        ("null", ExpectedType::StringOrNull),
        ("variables.word", ExpectedType::StringOrNull),
        ("variables.sum == 1 && params.x == 2", ExpectedType::Bool),
        ("object.x", ExpectedType::Any),
        (
            "authorizer.requestResource.check('get').allowed()",
            ExpectedType::Bool,
        ),
        (
            "request.options.x == 1 && 'g' in request.userInfo.groups",
            ExpectedType::Bool,
        ),
        (
            "namespaceObject.metadata.creationTimestamp.getFullYear() > 2000",
            ExpectedType::Bool,
        ),
        (
            "namespaceObject == null || namespaceObject.metadata.name == 'a'",
            ExpectedType::Bool,
        ),
    ];

    #[test]
    fn compile_errors_give_the_reason() {
        let mut composed = VariableTypes::default();
        for (name, text) in [("sum", "object.n + 1"), ("word", "'a' + 'b'")] {
            let made = Expression::compile(text, Declarations::default(), ExpectedType::Any);
            composed.add(name, made.ok().as_ref());
        }
        let all = Declarations {
            params: true,
            authorizer: true,
            variables: Some(&composed),
            ..Declarations::default()
        };
        for (text, wanted, problem) in WRONG {
            let found = Expression::compile(text, all, wanted).unwrap_err();
            assert!(found.contains(problem), "{text}: {found}");
        }
        for (text, wanted) in RIGHT {
            let made = Expression::compile(text, all, wanted);
            assert!(made.is_ok(), "{text}: {made:?}");
        }
        for name in ["params", "authorizer", "variables"] {
            let found = Expression::compile(
                &format!("{name}.x"),
                Declarations::default(),
                ExpectedType::Bool,
            );
            let problem = format!("undeclared reference to '{name}' (in container '')");
            assert!(found.unwrap_err().contains(&problem), "{name}");
        }
    }

    #[test]
    fn nested_loops_over_large_input_are_rejected() {
        let text = "object.a.all(x, object.a.all(y, y == x))";
        let object = |n: usize| json!({"a": vec![1; n]});
        assert_eq!(evaluate(text, &object(100)), Ok(true));
        let failure = evaluate(text, &object(2000)).unwrap_err();
        assert_eq!(failure, "operation cancelled: actual cost limit exceeded");
    }
}
