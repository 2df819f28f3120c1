//! MutatingAdmissionPolicy: changes an object by the expressions of policies. Matching, parameters
//! and variables are those of a validating policy.

use cel::OBJECT_COST_MAX;
use json_patch::PatchOperation;
use manifests::codec;
use objects::managed::{merge, validate};
use objects::registry::{ResourceDescriptor, ResourceRegistry};
use objects::status::StatusError;
use serde_json::{Value, json};

use super::evaluation::conditions_match;
use super::inputs::{Inputs, RequestData, params};
use super::matching::AdmissionRequest;
use super::policy::{self, AdmissionPolicy, BoundPolicy, PolicyMutation};
use crate::staged_txn::StagedTxn;

/// Applies a JSON patch to an object, and defaults the result.
type PatchApplier<'a> = &'a dyn Fn(&Value, &Value) -> Result<Value, StatusError>;

/// The mutating policies on their way through one request.
pub(crate) struct PolicyMutator<'a> {
    /// The policies of the cluster.
    pub policies: &'a [AdmissionPolicy],
    /// Used to find equivalent versions of a resource.
    pub registry: &'a ResourceRegistry,
    /// The request, whose object is replaced by the present one.
    pub request: AdmissionRequest<'a>,
    /// See [`PatchApplier`].
    pub apply: PatchApplier<'a>,
}

/// The policies with `reinvocationPolicy: IfNeeded` that matched, each with the object as it left it.
pub(crate) type ReinvokedPolicies<'a> = Vec<(&'a AdmissionPolicy, Value)>;

impl<'a> PolicyMutator<'a> {
    /// Applies every policy.
    ///
    /// # Errors
    /// A policy with `failurePolicy: Fail` has failed.
    pub(crate) fn invoke(
        &self,
        staged: &mut StagedTxn,
        object: &mut Value,
    ) -> Result<ReinvokedPolicies<'a>, StatusError> {
        let mut again = Vec::new();
        for policy in self.policies {
            if self.apply_policy(staged, policy, object)? && policy.is_reinvoked {
                again.push((policy, object.clone()));
            }
        }
        Ok(again)
    }

    /// Applies once more each of these policies after which the object has changed.
    ///
    /// # Errors
    /// As for [`Self::invoke`].
    pub(crate) fn reinvoke(
        &self,
        staged: &mut StagedTxn,
        again: &ReinvokedPolicies<'_>,
        object: &mut Value,
    ) -> Result<(), StatusError> {
        for (policy, left) in again {
            if left != object {
                self.apply_policy(staged, policy, object)?;
            }
        }
        Ok(())
    }

    /// Returns true if a binding of the policy matches.
    fn apply_policy(
        &self,
        staged: &mut StagedTxn,
        policy: &AdmissionPolicy,
        object: &mut Value,
    ) -> Result<bool, StatusError> {
        let request = AdmissionRequest {
            object: Some(object),
            ..self.request
        };
        let found = policy::matching_bindings(staged, policy, self.registry, &request);
        let Some((matched, bindings)) = found else {
            return Ok(false);
        };
        for binding in &bindings {
            let request = &self.request;
            let bound = BoundPolicy {
                policy,
                binding,
                request,
            };
            match self.apply_binding(staged, &bound, &matched, object.clone()) {
                Ok(changed) => *object = changed,
                Err(_) if policy.fails_open => {}
                Err(problem) => return Err(bound.denial("MutatingAdmissionPolicy", &problem, "")),
            }
        }
        Ok(!bindings.is_empty())
    }

    /// Each mutation sees the result of the previous one.
    fn apply_binding(
        &self,
        staged: &mut StagedTxn,
        bound: &BoundPolicy<'_>,
        matched: &ResourceDescriptor,
        mut object: Value,
    ) -> Result<Value, String> {
        let policy = bound.policy;
        for param in params(staged, policy, bound.binding, self.registry, bound.request)? {
            for (n, mutation) in policy.mutations.iter().enumerate() {
                let request = AdmissionRequest {
                    object: Some(&object),
                    ..self.request
                };
                let data = RequestData::new(staged, &request, matched);
                let mut inputs = Inputs::new(&data, param.as_ref());
                if n == 0 && !conditions_match(&policy.conditions, &mut inputs)? {
                    break;
                }
                inputs.set_budget(OBJECT_COST_MAX);
                let result = inputs.evaluate_to_json(&mutation.expression, &policy.variables);
                let result = result.map_err(|error| error.to_string())?;
                object = self.apply_result(mutation, object, &result)?;
            }
        }
        Ok(object)
    }

    fn apply_result(
        &self,
        mutation: &PolicyMutation,
        object: Value,
        result: &Value,
    ) -> Result<Value, String> {
        let applied = if mutation.is_json_patch {
            if has_failing_test(&object, result) {
                return Ok(object);
            }
            (self.apply)(&object, result)
        } else {
            let type_ = self.request.resource.stored().merge_type();
            let problems = validate::problems(type_, result);
            if !result.is_object() || !problems.is_empty() {
                let problems = validate::join_problems(&problems);
                return Err(format!("the result is not a valid Object: {problems}"));
            }
            let merged = merge::merge(type_, object.clone(), result);
            (self.apply)(
                &object,
                &json!([{"op": "replace", "path": "", "value": merged}]),
            )
        };
        applied.map_err(|failure| failure.message().to_owned())
    }
}

/// A `test` at the start of a patch is its precondition: if it fails, the patch changes nothing.
fn has_failing_test(object: &Value, patch: &Value) -> bool {
    for operation in patch.as_array().into_iter().flatten() {
        let Ok(PatchOperation::Test(test)) = codec::from_value(operation) else {
            break;
        };
        if *object.pointer(test.path.as_str()).unwrap_or_default() != test.value {
            return true;
        }
    }
    false
}
