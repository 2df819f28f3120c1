//! The parts of admission that keep NetworkPolicies effective.

use std::collections::BTreeMap;

use k8s_openapi::Resource;
use k8s_openapi::api::networking::v1::{NetworkPolicy, NetworkPolicyIngressRule};
use serde_json::{Value, json};
use stoa_manifests::kinds::tenant::{self, POLICY_NAME, TENANT_LABEL};
use stoa_manifests::selector::matches_labels;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::{keys, object};

use super::{AdmissionAttributes, pool_access};
use crate::staged_txn::StagedTxn;

/// Whether a policy of the namespace selects a Pod or Task with the labels that the function returns.
pub(super) fn selects(
    staged: &StagedTxn,
    namespace: &str,
    labels: impl FnOnce() -> BTreeMap<String, String>,
) -> bool {
    // `stoa apply` writes NetworkPolicies before all work anyway.
    #[cfg(test)]
    let _reads = crate::testing::UnorderedReads::enter();
    let policies = staged.list(&key(namespace, ""));
    if policies.is_empty() {
        return false;
    }
    let labels = labels();
    let specs = policies
        .iter()
        .filter_map(|item| object::decode_as::<NetworkPolicy>(&item.value)?.spec);
    let mut selectors = specs.map(|spec| spec.pod_selector.unwrap_or_default());
    selectors.any(|selector| matches_labels(&selector, &labels))
}

/// Checks a change of the label by which the policies of tenants recognise other tenants.
pub(crate) fn check_namespace(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    fn label(namespace: &Value) -> Option<&str> {
        namespace["metadata"]["labels"][TENANT_LABEL].as_str()
    }

    let value = label(&request.object);
    if value == request.old.and_then(label) {
        return Ok(());
    }
    if request.old.is_some() {
        let setting = format!("the label {TENANT_LABEL}");
        pool_access::check_cluster_wide_write(request.context, &request.object, &setting)
            .map_err(|text| request.forbidden(&text))?;
    }
    let invalid = value.filter(|value| !matches!(*value, "true" | "false"));
    let cause = invalid.map(|value| {
        let field = format!("metadata.labels[{TENANT_LABEL}]");
        StatusCause::invalid(field, &json!(value), "must be true or false")
    });
    let resource = &request.write.resource;
    resource.reject_invalid(&request.object, Vec::from_iter(cause))
}

/// Warns of a policy that can only be meant to admit less than the tenant's own. Policies add up.
pub(crate) fn warn_of_tenant_policy(
    request: &mut AdmissionAttributes<'_>,
) -> Result<(), StatusError> {
    let policy: &NetworkPolicy = request.object.typed()?;
    let Some(spec) = &policy.spec else {
        return Ok(());
    };
    let mut types = spec.policy_types.iter().flatten();
    if policy.metadata.name.as_deref() == Some(POLICY_NAME)
        || !types.any(|kind| kind == "Ingress")
        || spec.ingress.iter().flatten().any(may_admit_tenants)
    {
        return Ok(());
    }

    let namespace = request.namespace();
    let stored = request
        .staged
        .peek::<NetworkPolicy>(&key(namespace, POLICY_NAME));
    if stored.is_some_and(|stored| stored.spec == tenant::network_policy(namespace).spec) {
        request.warnings.push(format!(
            "networkpolicy/{POLICY_NAME} admits this namespace and all clients outside tenants to every \
             Pod, and policies add up; to admit less, exclude these Pods from its podSelector"
        ));
    }
    Ok(())
}

fn may_admit_tenants(rule: &NetworkPolicyIngressRule) -> bool {
    let peers = rule.from.as_deref().unwrap_or_default();
    peers.is_empty() || peers.iter().any(|peer| peer.namespace_selector.is_some())
}

fn key(namespace: &str, name: &str) -> bytes::Bytes {
    let plural = NetworkPolicy::URL_PATH_SEGMENT;
    keys::object(NetworkPolicy::GROUP, plural, Some(namespace), name)
}
