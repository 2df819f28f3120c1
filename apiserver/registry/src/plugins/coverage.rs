//! Warns the author of a policy, a webhook or a quota that was written for Kubernetes' kinds, where
//! it cannot apply to Stoa's own.

use manifests::kinds::GROUP;
use objects::partial;
use objects::status::StatusError;
use serde_json::Value;

use crate::admission::matching::AdmissionMatcher;
use crate::admission::quota::scopes::{PRIORITY_CLASS, QuotaScopes};
use crate::admission::quota::{CLAIMS, QuotaFields, VOLUMES};
use crate::plugins::{AdmissionAttributes, pods_only};

/// Warns if the rules of a policy, a binding or a webhook configuration leave out Stoa's kinds.
pub(crate) fn warn_of_rules(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let object = &*request.object;
    let is_kept = |old: &Value| rule_holders(old).eq(rule_holders(object));
    if request.old.is_some_and(is_kept) {
        return Ok(());
    }
    let matchers: Vec<_> = rule_holders(object)
        .map(AdmissionMatcher::from_json)
        .collect();
    let covers = |operation: &str, resource, subresource: &str| {
        let mut all = matchers.iter();
        all.any(|matcher| matcher.covers(operation, resource, subresource))
    };
    let advice = |core, own| {
        let is_left_out = |operation: &str| {
            covers(operation, ("", core), "") && !covers(operation, (GROUP, own), "")
        };
        ["CREATE", "UPDATE"].into_iter().any(is_left_out).then(|| {
            format!("cover them here or in another object, with apiGroups: [{GROUP}], resources: [{own}]")
        })
    };
    if let Some(advice) = advice(CLAIMS, VOLUMES) {
        request.warnings.push(format!(
            "the rules match {CLAIMS}, but Volumes also provide storage; {advice}"
        ));
    }
    let label = pods_only::LABEL;
    let has_no_tasks = |holder: &Value| {
        holder.is_null() || holder["namespaceSelector"]["matchLabels"][label] == "true"
    };
    if rule_holders(object).all(has_no_tasks) {
        return Ok(());
    }
    if let Some(advice) = advice("pods", "tasks") {
        request.warnings.push(format!(
            "the rules match pods, but Tasks, TaskGroups and Mesos tasks also run containers; forbid \
             them with the namespace label {label}=true, or {advice}"
        ));
    }
    let is_covered = |session: &str| covers("CONNECT", ("", "pods"), session);
    if let Some(session) = ["exec", "attach", "portforward"]
        .into_iter()
        .find(|kind| is_covered(kind))
    {
        request.warnings.push(format!(
            "the rules match pods/{session}, but admission does not see the sessions of Tasks that \
             run no Pod; restrict tasks/{session} of {GROUP} with roles"
        ));
    }
    Ok(())
}

/// Warns if a quota selects Pods by their PriorityClass, which a Task does not have.
pub(crate) fn warn_of_scopes(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let QuotaFields { spec, .. } = partial::read(&request.object);
    let QuotaScopes(scopes) = QuotaScopes::of(&spec);
    if request.changes_spec()
        && scopes
            .iter()
            .any(|scope| scope.scope_name == PRIORITY_CLASS)
    {
        request.warnings.push(format!(
            "Tasks have spec.priority instead of a PriorityClass, and count as Pods without one; \
             restrict that field with a ValidatingAdmissionPolicy for tasks of {GROUP}"
        ));
    }
    Ok(())
}

/// Returns the parts of an object that can have rules.
fn rule_holders(object: &Value) -> impl Iterator<Item = &Value> {
    let webhooks = object["webhooks"].as_array().into_iter().flatten();
    webhooks.chain(["matchConstraints", "matchResources"].map(|field| &object["spec"][field]))
}
