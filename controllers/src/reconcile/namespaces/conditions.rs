//! The conditions of a terminating namespace, with the same types and reasons as in Kubernetes.
//! Unlike there, the message about finalizers also names one remaining object that the user can act
//! on.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Namespace;
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::storage::CLAIM_FINALIZER;

use crate::model::{
    AGENT_FINALIZER, NamespaceContents, PartialObject, RawObject, RemainingObjects,
};
use crate::object_cache::ObjectCache;
use crate::reconcile::ReconcileWrite;
use crate::time::UnixMillis;
use crate::txn;

/// The namespace finalizer that these controllers remove themselves. Kubernetes keeps it in
/// `spec.finalizers`.
const KUBERNETES_FINALIZER: &str = "kubernetes";

/// The reason and message of a condition that is True.
type DeletionProblem = Option<(&'static str, String)>;

/// Returns the status write that reports what remains in the namespace, or `None` if the conditions
/// are unchanged.
pub(super) fn write(
    cache: &ObjectCache,
    namespace: &RawObject<Namespace>,
    contents: &NamespaceContents,
    now: UnixMillis,
) -> Option<ReconcileWrite> {
    let own = foreign_finalizers(namespace);
    if contents.is_empty() && own.is_empty() {
        return None; // The namespace is about to be removed.
    }
    let status = namespace.object.status.as_ref();
    let known = status.and_then(|status| status.conditions.as_ref());
    let mut conditions: Vec<Condition> =
        codec::from_value(&json!(known.map_or(&[][..], Vec::as_slice))).unwrap_or_default();
    let mut changed = false;
    for (kind, healthy, problem) in evaluate(cache, contents, &own) {
        let (status, (reason, message)) = match problem {
            Some(problem) => ("True", problem),
            None => ("False", (healthy.0, healthy.1.to_owned())),
        };
        let wanted = Condition {
            kind: kind.to_owned(),
            status: status.to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: Some(txn::condition_time(now)),
        };
        changed |= condition::set(&mut conditions, wanted);
    }
    changed.then(|| ReconcileWrite::status(namespace, &json!({ "conditions": conditions })))
}

/// Returns the namespace's own finalizers that other controllers must remove.
fn foreign_finalizers(namespace: &RawObject<Namespace>) -> Vec<&str> {
    let spec = namespace.object.spec.as_ref();
    let spec = spec.and_then(|spec| spec.finalizers.as_ref());
    let all = namespace
        .meta
        .finalizers
        .iter()
        .chain(spec.into_iter().flatten());
    all.map(String::as_str)
        .filter(|f| *f != KUBERNETES_FINALIZER)
        .collect()
}

/// Returns one tuple per condition: its type, the reason and message to use when there is no
/// problem, and the current problem if any.
fn evaluate(
    cache: &ObjectCache,
    contents: &NamespaceContents,
    own: &[&str],
) -> [(&'static str, (&'static str, &'static str), DeletionProblem); 5] {
    let discovery = contents.discovery_error.clone();
    [
        (
            "NamespaceDeletionDiscoveryFailure",
            (
                "ResourcesDiscovered",
                "All resources successfully discovered",
            ),
            discovery.map(|reason| ("DiscoveryFailed", reason)),
        ),
        (
            "NamespaceDeletionGroupVersionParsingFailure",
            (
                "ParsedGroupVersions",
                "All legacy kube types successfully parsed",
            ),
            None,
        ),
        (
            "NamespaceDeletionContentFailure",
            (
                "ContentDeleted",
                "All content successfully deleted, may be waiting on finalization",
            ),
            deletion_failures(contents),
        ),
        (
            "NamespaceContentRemaining",
            ("ContentRemoved", "All content successfully removed"),
            remaining_content(contents),
        ),
        (
            "NamespaceFinalizersRemaining",
            (
                "ContentHasNoFinalizers",
                "All content-preserving finalizers finished",
            ),
            remaining_finalizers(cache, contents, own),
        ),
    ]
}

fn deletion_failures(contents: &NamespaceContents) -> DeletionProblem {
    let count = contents.failures.len();
    let all = contents.failures.join(", ");
    let text = format!("Failed to delete all resource types, {count} remaining: {all}");
    (count > 0).then_some(("ContentDeletionFailed", text))
}

fn remaining_content(contents: &NamespaceContents) -> DeletionProblem {
    let one = |(resource, remaining): (&String, &RemainingObjects)| {
        format!("{resource} has {} resource instances", remaining.count)
    };
    let all: Vec<String> = contents.by_resource.iter().map(one).collect();
    let text = format!("Some resources are remaining: {}", all.join(", "));
    (!all.is_empty()).then_some(("SomeResourcesRemain", text))
}

fn remaining_finalizers(
    cache: &ObjectCache,
    contents: &NamespaceContents,
    own: &[&str],
) -> DeletionProblem {
    const REASON: &str = "SomeFinalizersRemain";
    if contents.is_empty() && !own.is_empty() {
        let own = own.join(", ");
        let text = format!(
            "The namespace itself has the finalizers {own}: the controllers that added them \
                 must remove them"
        );
        return Some((REASON, text));
    }
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let remainings = contents.by_resource.iter();
    let objects = remainings
        .flat_map(|(resource, remaining)| remaining.items.iter().map(move |h| (resource, h)));
    let held: Vec<(&String, &PartialObject, &str)> = objects
        .flat_map(|(resource, object)| {
            let finalizers = object.meta.finalizers.iter();
            finalizers.map(move |finalizer| (resource, object, finalizer.as_str()))
        })
        .collect();
    for (.., finalizer) in held.iter().copied() {
        *counts.entry(finalizer).or_default() += 1;
    }
    let counts = counts.iter();
    let counts: Vec<String> = counts
        .map(|(finalizer, count)| format!("{finalizer} in {count} resource instances"))
        .collect();
    // As the example, prefer an object with another controller's finalizer. Those of tasks and
    // claims are removed without user action.
    let mut others = held
        .iter()
        .filter(|(.., f)| ![AGENT_FINALIZER, CLAIM_FINALIZER].contains(f));
    let (resource, object, finalizer) = others.next().or(held.first())?;
    let text = format!(
        "Some content in the namespace has finalizers remaining: {}; for example {resource} {}, {}",
        counts.join(", "),
        object.key.name,
        describe_finalizer(cache, object, finalizer),
    );
    Some((REASON, text))
}

/// Describes who must remove the finalizer.
fn describe_finalizer(cache: &ObjectCache, object: &PartialObject, finalizer: &str) -> String {
    if finalizer == AGENT_FINALIZER
        && let Some(task) = cache.tasks.get(&object.key)
        && let Some(agent) = task.agent.as_deref()
    {
        format!("which agent {agent} has to stop")
    } else if finalizer == CLAIM_FINALIZER {
        "which stays until no task uses it".to_owned()
    } else {
        format!("which stays until the controller that added {finalizer} removes it")
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
    use serde_json::Value;

    use super::*;
    use crate::model::Cacheable;

    fn namespace(more: &Value) -> RawObject<Namespace> {
        let mut object = json!({
            "apiVersion": "v1", "kind": "Namespace",
            "metadata": { "name": "n", "deletionTimestamp": "2026-01-01T00:00:00Z" },
            "spec": { "finalizers": ["kubernetes"] },
        });
        for (field, value) in more.as_object().unwrap() {
            object[field] = value.clone();
        }
        RawObject::parse(serde_json::from_value(object).unwrap(), UnixMillis::EPOCH)
    }

    fn contents(resource: &str, names: &[&str], finalizer: &str) -> NamespaceContents {
        let object = |name: &&str| {
            PartialObject::from_metadata(&ObjectMeta {
                name: Some((*name).to_owned()),
                namespace: Some("n".to_owned()),
                finalizers: Some(vec![finalizer.to_owned()]),
                ..ObjectMeta::default()
            })
        };
        let remaining = RemainingObjects {
            count: names.len(),
            items: names.iter().map(object).collect(),
        };
        NamespaceContents {
            by_resource: [(resource.to_owned(), remaining)].into(),
            ..NamespaceContents::default()
        }
    }

    /// Returns the type, reason and message of each condition that is True.
    fn reported(namespace: &RawObject<Namespace>, contents: &NamespaceContents) -> Vec<String> {
        let Some(write) = write(
            &ObjectCache::default(),
            namespace,
            contents,
            UnixMillis::EPOCH,
        ) else {
            return Vec::new();
        };
        let conditions = &write.operations[0].body["status"]["conditions"];
        let conditions: Vec<Condition> = serde_json::from_value(conditions.clone()).unwrap();
        assert_eq!(conditions.len(), 5);
        let bad = conditions.into_iter().filter(|c| c.status == "True");
        bad.map(|c| format!("{} {}: {}", c.kind, c.reason.unwrap(), c.message.unwrap()))
            .collect()
    }

    #[test]
    fn remaining_content_is_reported_as_in_kubernetes() {
        let plain = namespace(&json!({}));
        assert_eq!(reported(&plain, &NamespaceContents::default()), [""; 0]);
        assert_eq!(
            reported(
                &plain,
                &contents("configmaps", &["a", "b"], "example.com/f")
            ),
            [
                "NamespaceContentRemaining SomeResourcesRemain: Some resources are remaining: \
                 configmaps has 2 resource instances",
                "NamespaceFinalizersRemaining SomeFinalizersRemain: Some content in the namespace \
                 has finalizers remaining: example.com/f in 2 resource instances; for example \
                 configmaps a, which stays until the controller that added example.com/f removes \
                 it",
            ]
        );
        let refused = NamespaceContents {
            failures: vec!["secrets: not today".to_owned()],
            ..NamespaceContents::default()
        };
        assert_eq!(
            reported(&plain, &refused),
            [
                "NamespaceDeletionContentFailure ContentDeletionFailed: Failed to delete all resource \
                 types, 1 remaining: secrets: not today"
            ]
        );
        let unknown = NamespaceContents {
            discovery_error: Some("no response".to_owned()),
            ..NamespaceContents::default()
        };
        assert_eq!(
            reported(&plain, &unknown),
            ["NamespaceDeletionDiscoveryFailure DiscoveryFailed: no response"]
        );
    }

    #[test]
    fn a_namespace_may_have_finalizers_namespace_its_own() {
        let spec = json!({ "spec": { "finalizers": ["kubernetes", "example.com/own"] } });
        let output = reported(&namespace(&spec), &NamespaceContents::default());
        assert!(
            output[0].contains("has the finalizers example.com/own"),
            "{output:?}"
        );
    }

    #[test]
    fn unchanged_conditions_are_not_rewritten() {
        let left = contents("configmaps", &["a"], "example.com/f");
        let first = write(
            &ObjectCache::default(),
            &namespace(&json!({})),
            &left,
            UnixMillis::EPOCH,
        )
        .unwrap();
        let status = json!({ "status": first.operations[0].body["status"] });
        let again = write(
            &ObjectCache::default(),
            &namespace(&status),
            &left,
            UnixMillis::from_ms(60_000),
        );
        assert_eq!(again, None);
    }
}
