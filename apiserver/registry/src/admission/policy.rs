//! ValidatingAdmissionPolicy: evaluates policies with their bindings on a request. Also compiles
//! and matches mutating policies, which `mutation.rs` applies.
//!
//! Rules and texts: Kubernetes' `pkg/admission/plugin/policy/validating`.

use std::sync::Arc;

use serde_json::Value as Json;
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};
use stoa_objects::status::StatusError;
use stoa_objects::{metadata, partial, partial_structs};

use super::audit_annotations::{self, AuditAnnotations};
use super::evaluation::{self, PolicyResult, PolicyViolation};
use super::expression::{Compiled, Declarations, ExpectedType, Expression, VariableTypes};
use super::inputs::{BindingFailure, PolicyVariables, namespace};
use super::matching::{AdmissionMatcher, AdmissionRequest, exempt_resources, str_field};
use crate::admission::redact;
use crate::staged_txn::StagedTxn;

/// A policy with its bindings, of which it has at least one.
#[derive(Debug)]
pub struct ActivePolicy {
    pub(crate) policy: Arc<AdmissionPolicy>,
    pub(super) bindings: Vec<Arc<PolicyBinding>>,
}

/// A compiled policy.
#[derive(Debug)]
pub struct AdmissionPolicy {
    pub(super) name: String,
    /// Selects the requests that the policy applies to.
    pub matcher: AdmissionMatcher,
    pub(super) conditions: Vec<Compiled>,
    /// The kind of its parameters: apiVersion and kind.
    pub(super) param_kind: Option<(String, String)>,
    /// The variables that it computes, in order.
    pub(super) variables: PolicyVariables,
    pub(super) validations: Vec<PolicyValidation>,
    pub(super) annotations: Vec<Annotation>,
    pub(super) mutations: Vec<PolicyMutation>,
    /// True for `reinvocationPolicy: IfNeeded`.
    pub(super) is_reinvoked: bool,
    pub(super) fails_open: bool,
    /// Stoa's resources that need no rule.
    pub(super) exempt: Vec<String>,
}

#[derive(Debug)]
pub(super) struct PolicyValidation {
    pub(super) expression: Compiled,
    pub(super) message: String,
    pub(super) message_expression: Option<Compiled>,
    pub(super) reason: String,
}

#[derive(Debug)]
pub(super) struct PolicyMutation {
    /// False for an apply configuration.
    pub(super) is_json_patch: bool,
    pub(super) expression: Compiled,
}

/// An annotation for the audit log.
#[derive(Debug)]
pub(super) struct Annotation {
    pub(super) key: String,
    pub(super) value: Compiled,
}

/// A binding of a policy.
#[derive(Debug)]
pub struct PolicyBinding {
    name: String,
    pub(super) policy_name: String,
    pub(super) matcher: AdmissionMatcher,
    /// `paramRef`, or null.
    pub(super) param_ref: Json,
    actions: Vec<String>,
}

partial_structs! {
    /// The binding of a validating or mutating policy.
    pub(crate) struct PolicyBindingFields<'a> {
        #[serde(borrow)]
        spec: PolicyBindingSpecFields<'a>,
    }

    pub(crate) struct PolicyBindingSpecFields<'a> {
        policy_name: &'a str,
        match_resources: Json,
        param_ref: Json,
        validation_actions: Vec<String>,
    }
}

fn compile(value: &Json, field: &str, known: Declarations<'_>, wanted: ExpectedType) -> Compiled {
    Expression::compile(str_field(value, field), known, wanted)
}

fn list<'a>(value: &'a Json, field: &str) -> impl Iterator<Item = &'a Json> {
    value
        .get(field)
        .and_then(Json::as_array)
        .into_iter()
        .flatten()
}

/// `matchConditions` of a webhook or a policy.
pub(super) fn conditions(value: &Json, params: bool) -> Vec<Compiled> {
    let known = Declarations {
        params,
        authorizer: true,
        variables: None,
        ..Declarations::default()
    };
    list(value, "matchConditions")
        .map(|one| compile(one, "expression", known, ExpectedType::Bool))
        .collect()
}

impl AdmissionPolicy {
    /// Compiles a policy.
    #[must_use]
    pub fn compile(object: &Json) -> Self {
        let spec = &object["spec"];
        let name = metadata::text(object, "name").to_owned();
        let param_kind = spec.get("paramKind").filter(|kind| kind.is_object());
        let params = param_kind.is_some();
        let (variables, composed) = variables(spec, params);
        let known = Declarations {
            params,
            authorizer: true,
            variables: Some(&composed),
            ..Declarations::default()
        };
        Self {
            matcher: AdmissionMatcher::from_json(&spec["matchConstraints"]),
            conditions: conditions(spec, params),
            param_kind: param_kind.map(|kind| {
                (
                    str_field(kind, "apiVersion").to_owned(),
                    str_field(kind, "kind").to_owned(),
                )
            }),
            variables,
            validations: list(spec, "validations")
                .map(|one| PolicyValidation::compile(one, known))
                .collect(),
            annotations: list(spec, "auditAnnotations")
                .map(|one| Annotation {
                    key: str_field(one, "key").to_owned(),
                    value: compile(one, "valueExpression", known, ExpectedType::StringOrNull),
                })
                .collect(),
            mutations: list(spec, "mutations")
                .map(|one| PolicyMutation::compile(one, known))
                .collect(),
            is_reinvoked: str_field(spec, "reinvocationPolicy") == "IfNeeded",
            fails_open: str_field(spec, "failurePolicy") == "Ignore",
            exempt: exempt_resources(object),
            name,
        }
    }
}

/// The policy's variables. Each can read those before it.
fn variables(spec: &Json, params: bool) -> (PolicyVariables, VariableTypes) {
    let mut variables = PolicyVariables::default();
    let mut composed = VariableTypes::default();
    for one in list(spec, "variables") {
        let known = Declarations {
            params,
            authorizer: true,
            variables: Some(&composed),
            ..Declarations::default()
        };
        let compiled = compile(one, "expression", known, ExpectedType::Any);
        let name = str_field(one, "name");
        composed.add(name, compiled.as_ref().ok());
        variables.add(name, compiled);
    }
    (variables, composed)
}

impl PolicyValidation {
    fn compile(value: &Json, known: Declarations<'_>) -> Self {
        let words = str_field(value, "messageExpression");
        // Messages cannot use the authorizer.
        let for_message = Declarations {
            authorizer: false,
            ..known
        };
        Self {
            expression: compile(value, "expression", known, ExpectedType::Bool),
            message: str_field(value, "message").trim().to_owned(),
            message_expression: (!words.is_empty()).then(|| {
                compile(
                    value,
                    "messageExpression",
                    for_message,
                    ExpectedType::String,
                )
            }),
            reason: str_field(value, "reason").to_owned(),
        }
    }
}

impl PolicyMutation {
    fn compile(value: &Json, known: Declarations<'_>) -> Self {
        let is_json_patch = str_field(value, "patchType") == "JSONPatch";
        let field = if is_json_patch {
            "jsonPatch"
        } else {
            "applyConfiguration"
        };
        Self {
            is_json_patch,
            expression: compile(&value[field], "expression", known, ExpectedType::Any),
        }
    }
}

impl PolicyBinding {
    pub(super) fn from_json(object: &Json) -> Self {
        let PolicyBindingFields { spec } = partial::read(object);
        Self {
            name: metadata::text(object, "name").to_owned(),
            matcher: AdmissionMatcher::from_json(&spec.match_resources),
            policy_name: spec.policy_name.to_owned(),
            param_ref: spec.param_ref,
            actions: spec.validation_actions,
        }
    }

    pub(super) fn denies(&self) -> bool {
        self.actions.iter().any(|action| action == "Deny")
    }
}

/// Evaluates all policies and returns the warnings.
///
/// # Errors
/// Returns the first denial.
pub(crate) fn validate(
    staged: &mut StagedTxn,
    policies: &[ActivePolicy],
    registry: &ResourceRegistry,
    request: &AdmissionRequest<'_>,
    annotations: &mut AuditAnnotations,
) -> Result<Vec<String>, StatusError> {
    let mut findings = PolicyResults {
        annotations,
        warnings: Vec::new(),
        denied: None,
    };
    for active in policies {
        let policy = &*active.policy;
        let Some((matched, bindings)) = matching_bindings(staged, active, registry, request) else {
            continue;
        };
        let matched = match request.in_version(matched) {
            Err(failure) if policy.fails_open && !failure.is_webhook_pending() => continue,
            converted => converted?,
        };
        for binding in bindings {
            let bound = BoundPolicy {
                policy,
                binding,
                request,
            };
            match evaluation::evaluate_binding(staged, &bound, registry, &matched) {
                Err(BindingFailure::Undecided) => return Err(StatusError::webhook_pending()),
                Err(BindingFailure::Failed(problem)) => findings.deny(&bound, &problem, ""),
                Ok(results) => {
                    for result in &results {
                        findings.record(&bound, result);
                    }
                }
            }
        }
    }
    match findings.denied {
        Some(denied) => Err(denied),
        None => Ok(findings.warnings),
    }
}

/// If a binding matches the request, returns the matched version of the resource, and the bindings
/// that match too.
pub(super) fn matching_bindings<'p>(
    staged: &mut StagedTxn,
    ActivePolicy { policy, bindings }: &'p ActivePolicy,
    registry: &ResourceRegistry,
    request: &AdmissionRequest<'_>,
) -> Option<(Arc<ResourceDescriptor>, Vec<&'p PolicyBinding>)> {
    let matched = policy.matcher.resource(request, registry)?;
    if !selected(staged, &policy.matcher, request) {
        return None;
    }
    let bindings = bindings.iter().map(Arc::as_ref).filter(|binding| {
        let own = &binding.matcher;
        (own.has_no_rule() || own.resource(request, registry).is_some())
            && selected(staged, own, request)
    });
    let bindings: Vec<_> = bindings.collect();
    (!bindings.is_empty()).then_some((matched, bindings))
}

fn selected(
    staged: &mut StagedTxn,
    matching: &AdmissionMatcher,
    request: &AdmissionRequest<'_>,
) -> bool {
    matching.selects_object(request)
        && matching.selects_namespace(request, |name| namespace(staged, name))
}

/// A policy, a binding that applies it, and the request.
#[derive(Clone, Copy, Debug)]
pub(super) struct BoundPolicy<'a> {
    pub(super) policy: &'a AdmissionPolicy,
    pub(super) binding: &'a PolicyBinding,
    pub(super) request: &'a AdmissionRequest<'a>,
}

impl BoundPolicy<'_> {
    /// Returns the response with which a policy of this kind denies the request.
    pub(super) fn denial(&self, kind: &str, message: &str, reason: &str) -> StatusError {
        let own = &self.policy.name;
        let bound = &self.binding.name;
        let request = self.request;
        let message = redact::admission_text(request, message);
        let text = format!("{kind} '{own}' with binding '{bound}' denied request: {message}");
        StatusError::policy_denied(
            &request.resource.group_resource(),
            request.name,
            reason,
            text,
        )
    }
}

/// The results of all policies. They are all evaluated, even after a denial.
#[derive(Debug)]
struct PolicyResults<'n> {
    annotations: &'n mut AuditAnnotations,
    warnings: Vec<String>,
    /// The first denial.
    denied: Option<StatusError>,
}

impl PolicyResults<'_> {
    fn record(&mut self, bound: &BoundPolicy<'_>, result: &PolicyResult) {
        for violation in &result.violations {
            self.apply_actions(bound, violation);
        }
        for (key, value) in &result.annotations {
            self.annotations.add(&bound.policy.name, key, value);
        }
        for fault in &result.errors {
            self.deny(bound, fault, "");
        }
    }

    /// Applies the binding's actions to a failed validation.
    fn apply_actions(&mut self, bound_policy: &BoundPolicy<'_>, violation: &PolicyViolation) {
        let own = &bound_policy.policy.name;
        let bound = &bound_policy.binding.name;
        let message = redact::admission_text(bound_policy.request, &violation.message);
        for action in &bound_policy.binding.actions {
            match action.as_str() {
                "Deny" => self.deny(bound_policy, &violation.message, &violation.reason),
                "Audit" => self.annotations.add_failure(audit_annotations::ValidationFailure {
                    message: message.clone(),
                    policy: own.clone(),
                    binding: bound.clone(),
                    expression_index: violation.index,
                    validation_actions: bound_policy.binding.actions.clone(),
                }),
                "Warn" => self.warnings.push(format!(
                    "Validation failed for ValidatingAdmissionPolicy '{own}' with binding '{bound}': {message}"
                )),
                _ => {}
            }
        }
    }

    fn deny(&mut self, bound: &BoundPolicy<'_>, message: &str, reason: &str) {
        let denial = || bound.denial("ValidatingAdmissionPolicy", message, reason);
        self.denied.get_or_insert_with(denial);
    }
}
