//! Evaluates a policy on a request: match conditions, validations, messages and audit annotations.
//!
//! Rules, texts and budgets: Kubernetes' `pkg/admission/plugin/policy/validating/validator.go`.

use stoa_cel::{OBJECT_COST_MAX, Value};
use stoa_objects::registry::ResourceRegistry;

use super::expression::{Compiled, Expression, ExpressionError};
use super::inputs::{BindingFailure, Inputs, PolicyVariables, RequestData, params};
use super::policy::{AdmissionPolicy, BoundPolicy};
use super::versioned::VersionedObjects;
use crate::staged_txn::StagedTxn;

/// Longest message that an expression may compute, as in Kubernetes.
const MESSAGE_BYTES_MAX: usize = 5 << 10;

/// The budget of all match conditions together, as in Kubernetes.
const CONDITIONS_COST_MAX: u64 = OBJECT_COST_MAX / 4;

/// The result of evaluating a policy on a request.
#[derive(Debug, Default, PartialEq)]
pub(super) struct PolicyResult {
    pub(super) violations: Vec<PolicyViolation>,
    /// Annotations for the audit log.
    pub(super) annotations: Vec<(String, String)>,
    /// Errors in audit annotations; they deny the request.
    pub(super) errors: Vec<String>,
}

impl PolicyResult {
    fn failure(problem: String) -> Self {
        Self {
            violations: vec![PolicyViolation::failure(0, problem)],
            ..Self::default()
        }
    }
}

/// A validation that denies a request.
#[derive(Debug, PartialEq)]
pub(super) struct PolicyViolation {
    /// Its index among the policy's validations.
    pub(super) index: usize,
    pub(super) message: String,
    /// Empty means Invalid.
    pub(super) reason: String,
}

impl PolicyViolation {
    /// A failure of the policy itself.
    fn failure(index: usize, message: String) -> Self {
        Self {
            index,
            message,
            reason: String::new(),
        }
    }
}

/// Evaluates a policy on a request, once for each parameter object of the binding.
///
/// # Errors
/// The binding is misconfigured, or its parameters are not converted yet.
pub(super) fn evaluate_binding(
    staged: &mut StagedTxn,
    bound: &BoundPolicy<'_>,
    registry: &ResourceRegistry,
    matched: &VersionedObjects,
) -> Result<Vec<PolicyResult>, BindingFailure> {
    let BoundPolicy {
        policy,
        binding,
        request,
    } = *bound;
    let found = match params(staged, policy, binding, registry, request) {
        Ok(found) => found,
        Err(BindingFailure::Undecided) => return Err(BindingFailure::Undecided),
        Err(BindingFailure::Failed(_)) if policy.fails_open => return Ok(Vec::new()),
        Err(BindingFailure::Failed(problem)) => {
            return Err(format!("failed to configure binding: {problem}").into());
        }
    };
    let data = RequestData::new(staged, request, matched);
    let each = found.iter().map(|param| {
        let mut inputs = Inputs::new(&data, param.as_ref());
        evaluate_policy(policy, &mut inputs)
    });
    Ok(each.collect())
}

/// Evaluates a policy once. An error in the policy denies the request, unless `failurePolicy` is
/// `Ignore`.
fn evaluate_policy(policy: &AdmissionPolicy, inputs: &mut Inputs<'_>) -> PolicyResult {
    match conditions_match(&policy.conditions, inputs) {
        Ok(true) => {}
        Ok(false) => return PolicyResult::default(),
        Err(_) if policy.fails_open => return PolicyResult::default(),
        Err(problem) => return PolicyResult::failure(problem),
    }
    let violations = validate(policy, inputs);
    match annotate(policy, inputs) {
        Ok((annotations, errors)) => PolicyResult {
            violations,
            annotations,
            errors,
        },
        Err(_) if policy.fails_open => PolicyResult::default(),
        Err(problem) => PolicyResult::failure(problem),
    }
}

/// Returns the validations that failed.
fn validate(policy: &AdmissionPolicy, inputs: &mut Inputs<'_>) -> Vec<PolicyViolation> {
    inputs.set_budget(OBJECT_COST_MAX);
    let mut broken = Vec::new();
    for (index, validation) in policy.validations.iter().enumerate() {
        match inputs.evaluate(&validation.expression, &policy.variables) {
            Ok(Value::Bool(true)) => {}
            Ok(_) => broken.push((index, None)),
            Err(ExpressionError::Failed(problem)) => broken.push((index, Some(problem))),
            Err(ExpressionError::BudgetExhausted) if policy.fails_open => return Vec::new(),
            Err(ExpressionError::BudgetExhausted) => {
                return vec![PolicyViolation::failure(
                    0,
                    ExpressionError::BudgetExhausted.to_string(),
                )];
            }
        }
    }
    // Message expressions use what remains of the validations' cost budget.
    let mut violations = Vec::new();
    for (index, problem) in broken {
        let outcome = problem.map_or_else(|| violation(policy, index, inputs), Err);
        match outcome {
            Ok(failed) => violations.push(failed),
            Err(_) if policy.fails_open => {}
            Err(problem) => violations.push(PolicyViolation::failure(index, problem)),
        }
    }
    violations
}

type Annotated = (Vec<(String, String)>, Vec<String>);

/// Returns a policy's audit annotations, and the errors of those that failed.
///
/// # Errors
/// The cost budget is exhausted.
fn annotate(policy: &AdmissionPolicy, inputs: &mut Inputs<'_>) -> Result<Annotated, String> {
    inputs.set_budget(OBJECT_COST_MAX);
    let mut annotations = Vec::new();
    let mut errors = Vec::new();
    for annotation in &policy.annotations {
        match inputs.evaluate(&annotation.value, &policy.variables) {
            Ok(Value::String(text)) if !text.trim().is_empty() => {
                annotations.push((annotation.key.clone(), text.trim().to_owned()));
            }
            Ok(Value::String(_) | Value::Null) => {}
            Ok(other) => {
                let text = annotation.value.as_ref().map_or("", Expression::text);
                errors.push(format!(
                    "valueExpression '{text}' resulted in unsupported return type: {}. Return type must be \
                     either string or null.",
                    other.type_name()
                ));
            }
            Err(ExpressionError::BudgetExhausted) => {
                return Err(ExpressionError::BudgetExhausted.to_string());
            }
            Err(ExpressionError::Failed(_)) if policy.fails_open => {}
            Err(ExpressionError::Failed(problem)) => errors.push(problem),
        }
    }
    Ok((annotations, errors))
}

/// Returns true if all match conditions are true. A false condition takes precedence over errors in
/// the others.
///
/// # Errors
/// A condition cannot be evaluated, and no other is false.
pub(super) fn conditions_match(
    conditions: &[Compiled],
    inputs: &mut Inputs<'_>,
) -> Result<bool, String> {
    inputs.set_budget(CONDITIONS_COST_MAX);
    let mut failed: Vec<String> = Vec::new();
    for condition in conditions {
        match inputs.evaluate(condition, &PolicyVariables::default()) {
            Ok(Value::Bool(true)) => {}
            Ok(_) => return Ok(false),
            Err(ExpressionError::BudgetExhausted) => {
                return Err(ExpressionError::BudgetExhausted.to_string());
            }
            Err(ExpressionError::Failed(problem)) => failed.push(problem),
        }
    }
    failed.dedup();
    match failed.as_slice() {
        [] => Ok(true),
        [one] => Err(one.clone()),
        many => Err(format!("[{}]", many.join(", "))),
    }
}

/// Builds the violation for a failed validation, including its message.
///
/// # Errors
/// The cost budget is exhausted.
fn violation(
    policy: &AdmissionPolicy,
    index: usize,
    inputs: &mut Inputs<'_>,
) -> Result<PolicyViolation, String> {
    let validation = &policy.validations[index];
    let made = match &validation.message_expression {
        None => None,
        Some(expression) => match inputs.evaluate(expression, &policy.variables) {
            Ok(Value::String(text)) => Some(text.trim().to_owned()),
            Ok(_) | Err(ExpressionError::Failed(_)) => None,
            Err(ExpressionError::BudgetExhausted) => {
                return Err(format!(
                    "failed messageExpression: {}",
                    ExpressionError::BudgetExhausted
                ));
            }
        },
    };
    let usable =
        |text: &String| !text.is_empty() && text.len() <= MESSAGE_BYTES_MAX && !text.contains('\n');
    let message = made
        .filter(usable)
        .unwrap_or_else(|| match validation.message.as_str() {
            "" => {
                let text = validation.expression.as_ref().map_or("", Expression::text);
                format!("failed expression: {text}")
            }
            own => own.to_owned(),
        });
    Ok(PolicyViolation {
        index,
        message,
        reason: validation.reason.clone(),
    })
}
