//! Decides whether a namespace that exists can take a rehearsal. A restore changes no Namespace and no
//! policy that it finds, so those must isolate the copy already.

use serde_json::Value;
use stoa_apiserver::backup::export::ExportedObject;
use stoa_manifests::kinds::namespace_uid::UID_ANNOTATION;
use stoa_manifests::storage::VOLUME_NAMESPACE;

use super::{HOST_ANNOTATIONS, NETWORKING, POLICY_NAME, elements, is_confined};

/// The kinds that `stoa create tenant` writes.
const OF_NEW_TENANT: [&str; 7] = [
    "frameworks",
    "limitranges",
    "namespaces",
    "networkpolicies",
    "resourcequotas",
    "rolebindings",
    "serviceaccounts",
];

/// Returns why the Namespace itself does not suit. It completes "namespace NAME ...".
pub(super) fn namespace_problem(namespace: &Value, original: &Value) -> Option<String> {
    let name = namespace["metadata"]["name"].as_str().unwrap_or_default();
    if name == "default" || name.starts_with("kube-") || name == VOLUME_NAMESPACE {
        return Some("belongs to the cluster".to_owned());
    }
    if !is_confined(namespace) {
        return Some("does not enforce the security level baseline, so its Pods could use their host's network".to_owned());
    }

    let annotations = &namespace["metadata"]["annotations"];
    let is_shared = |key: &str| {
        let value = &annotations[key];
        // A uid of its own opens none of the original's directories.
        let is_own = key == UID_ANNOTATION && *value != original["metadata"]["annotations"][key];
        !value.is_null() && !is_own
    };
    let key = HOST_ANNOTATIONS.into_iter().find(|key| is_shared(key))?;
    Some(format!(
        "has the annotation {key}, with which the copy could reach the original"
    ))
}

/// Returns why its objects do not suit. Other work would be cut off by the rehearsal's `policy`, and
/// could read the backup's Secrets.
pub(super) fn contents_problem(
    objects: &[ExportedObject],
    policy: &ExportedObject,
) -> Option<String> {
    let own = objects.iter().find(|it| it.label() == policy.label());
    match own {
        Some(own) if own.object["spec"] != policy.object["spec"] => {
            return Some(format!("has a policy {POLICY_NAME} with other rules"));
        }
        Some(_) => {}
        None => {
            let mut all = objects.iter();
            if let Some(used) = all.find(|it| !OF_NEW_TENANT.contains(&&*it.plural)) {
                return Some(format!("is no rehearsal, and has {}", used.label()));
            }
        }
    }

    // Policies add up.
    let wider = objects.iter().find(|other| {
        other.resource() == (NETWORKING, "networkpolicies")
            && other.label() != policy.label()
            && elements(&other.object["spec"]["egress"]).next().is_some()
    })?;
    Some(format!(
        "has {}, which lets Pods connect outside",
        wider.label()
    ))
}
