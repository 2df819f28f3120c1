//! MutatingAdmissionPolicy: changes an object by the expressions of policies. Matching, parameters
//! and variables are those of a validating policy.

use std::sync::Arc;

use json_patch::PatchOperation;
use serde_json::{Value, json};
use stoa_cel::OBJECT_COST_MAX;
use stoa_manifests::codec;
use stoa_objects::managed::{merge, validate};
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};
use stoa_objects::status::StatusError;

use super::evaluation::conditions_match;
use super::inputs::{BindingFailure, Inputs, RequestData, params};
use super::matching::AdmissionRequest;
use super::policy::{self, ActivePolicy, BoundPolicy, PolicyMutation};
use super::versioned::{PatchApplier, VersionedObjects};
use crate::staged_txn::StagedTxn;

/// The mutating policies on their way through one request.
pub(crate) struct PolicyMutator<'a> {
    /// The policies of the cluster.
    pub policies: &'a [ActivePolicy],
    /// Used to find equivalent versions of a resource.
    pub registry: &'a ResourceRegistry,
    /// The request, whose object is replaced by the present one.
    pub request: AdmissionRequest<'a>,
    /// See [`PatchApplier`].
    pub apply: PatchApplier<'a>,
}

/// The policies with `reinvocationPolicy: IfNeeded` that matched, each with the object as it left it.
pub(crate) type ReinvokedPolicies<'a> = Vec<(&'a ActivePolicy, Value)>;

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
        for active in self.policies {
            if self.apply_policy(staged, active, object)? && active.policy.is_reinvoked {
                again.push((active, object.clone()));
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
        active: &ActivePolicy,
        object: &mut Value,
    ) -> Result<bool, StatusError> {
        let request = AdmissionRequest {
            object: Some(object),
            ..self.request
        };
        let found = policy::matching_bindings(staged, active, self.registry, &request);
        let Some((matched, bindings)) = found else {
            return Ok(false);
        };
        let policy = &*active.policy;
        for binding in &bindings {
            let request = &self.request;
            let bound = BoundPolicy {
                policy,
                binding,
                request,
            };
            match self.apply_binding(staged, &bound, &matched, object.clone()) {
                Ok(changed) => *object = changed,
                Err(BindingFailure::Undecided) => return Err(StatusError::webhook_pending()),
                Err(_) if policy.fails_open => {}
                Err(BindingFailure::Failed(problem)) => {
                    // The problem may show a value that an earlier policy has added.
                    let request = &AdmissionRequest {
                        object: Some(object),
                        ..self.request
                    };
                    let bound = BoundPolicy { request, ..bound };
                    return Err(bound.denial("MutatingAdmissionPolicy", &problem, ""));
                }
            }
        }
        Ok(true)
    }

    /// Each mutation sees the result of the previous one.
    fn apply_binding(
        &self,
        staged: &mut StagedTxn,
        bound: &BoundPolicy<'_>,
        matched: &Arc<ResourceDescriptor>,
        mut object: Value,
    ) -> Result<Value, BindingFailure> {
        let policy = bound.policy;
        for param in params(staged, policy, bound.binding, self.registry, bound.request)? {
            for (n, mutation) in policy.mutations.iter().enumerate() {
                let request = AdmissionRequest {
                    object: Some(&object),
                    ..self.request
                };
                let seen = request.in_version(Arc::clone(matched))?;
                let data = RequestData::new(staged, &request, &seen);
                let mut inputs = Inputs::new(&data, param.as_ref());
                if n == 0 && !conditions_match(&policy.conditions, &mut inputs)? {
                    break;
                }
                inputs.set_budget(OBJECT_COST_MAX);
                let result = inputs.evaluate_to_json(&mutation.expression, &policy.variables);
                let result = result.map_err(|error| error.to_string())?;
                if let Some(patch) = to_patch(mutation, &seen, result)? {
                    object = (self.apply)(&object, &seen, &patch)?;
                }
            }
        }
        Ok(object)
    }
}

/// Returns the JSON patch for the result of a mutation's expression, unless its precondition fails.
fn to_patch(
    mutation: &PolicyMutation,
    seen: &VersionedObjects,
    result: Value,
) -> Result<Option<Value>, String> {
    if mutation.is_json_patch {
        return Ok(Some(result).filter(|patch| !has_failing_test(&seen.object, patch)));
    }
    let type_ = seen.kind().merge_type();
    let problems = validate::problems(type_, &result);
    if !result.is_object() || !problems.is_empty() {
        let problems = validate::join_problems(&problems);
        return Err(format!("the result is not a valid Object: {problems}"));
    }
    let merged = merge::merge(type_, seen.object.clone(), &result);
    Ok(Some(
        json!([{"op": "replace", "path": "", "value": merged}]),
    ))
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
