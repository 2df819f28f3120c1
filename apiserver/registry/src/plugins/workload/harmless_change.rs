//! The changes of a workload that cannot alter what its Pods may do. They keep its author, so an
//! autoscaler, a queue or a reloader can make them to a workload whose template it could not write.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::PodTemplateSpec;
use serde_json::Value;
use stoa_manifests::codec;

use crate::kinds::pod::app_armor;
use crate::write::WriteContext;

/// The fields of a spec that decide only how many Pods run.
const COUNT_FIELDS: [&str; 4] = ["replicas", "parallelism", "paused", "suspend"];

const RESTART_ANNOTATION: &str = "kubectl.kubernetes.io/restartedAt";

const QUEUE_PREFIX: &str = "kueue.x-k8s.io/";

/// The annotations of reloaders and queues, by which no webhook injects anything.
const INERT_PREFIXES: [&str; 4] = [
    "checksum/",
    "reloader.stakater.com/",
    "wave.pusher.com/",
    QUEUE_PREFIX,
];

/// The annotations that the server itself acts on.
const EFFECTIVE_PREFIXES: [&str; 2] = ["stoa.dev/", app_armor::PREFIX];

pub(super) struct WorkloadChange<'a> {
    pub(super) context: &'a WriteContext<'a>,
    /// The path of the Pod template.
    pub(super) path: &'a str,
    pub(super) old: &'a Value,
    pub(super) new: &'a Value,
}

impl WorkloadChange<'_> {
    /// `selector` is the `nodeSelector` of a Job's author, if that is known.
    pub(super) fn is_harmless(&self, selector: Option<BTreeMap<String, String>>) -> bool {
        let (Some((old_rest, mut old)), Some((new_rest, mut new))) =
            (self.split(self.old), self.split(self.new))
        else {
            return false;
        };
        if self.new["kind"] == "Job" {
            let before = take_placement(&mut old);
            let after = take_placement(&mut new);
            if selector
                .unwrap_or(before)
                .iter()
                .any(|(key, value)| after.get(key) != Some(value))
            {
                return false;
            }
        }
        old_rest == new_rest && old == new
    }

    /// Returns the spec without its template and its counts, and the template without its inert annotations.
    fn split(&self, object: &Value) -> Option<(Value, PodTemplateSpec)> {
        let mut spec = object["spec"].clone();
        spec.as_object_mut()?
            .retain(|field, _| !COUNT_FIELDS.contains(&&**field));
        let mut fields = self.path.split('.').skip(1);
        let stored = fields
            .try_fold(&mut spec, |outer, field| outer.get_mut(field))?
            .take();
        let pod_spec = stored["spec"].to_string();
        let mut template: PodTemplateSpec = codec::from_value(&stored).ok()?;
        let annotations = &mut template.metadata.get_or_insert_default().annotations;
        annotations
            .get_or_insert_default()
            .retain(|key, _| !self.is_inert(key, &pod_spec));
        Some((spec, template))
    }

    /// `pod_spec` is JSON, in which the downward API may name the annotation or all of them.
    fn is_inert(&self, key: &str, pod_spec: &str) -> bool {
        let has_prefix = |all: &[&str]| all.iter().any(|prefix| key.starts_with(prefix));
        if key == RESTART_ANNOTATION {
            return true;
        }
        if has_prefix(&EFFECTIVE_PREFIXES)
            || pod_spec.contains(&format!("metadata.annotations['{key}']"))
        {
            return false;
        }
        has_prefix(&INERT_PREFIXES)
            || !pod_spec.contains("\"metadata.annotations\"") && !self.are_pods_mutated()
    }

    /// A sidecar injector can take an image or a command from any annotation.
    fn are_pods_mutated(&self) -> bool {
        self.context.admission.snapshot.is_some_and(|all| {
            let hooks = all.mutating.iter().map(|webhook| &webhook.matcher);
            let mut matchers = hooks.chain(
                all.mutating_policies
                    .iter()
                    .map(|bound| &bound.policy.matcher),
            );
            matchers.any(|matcher| matcher.covers("CREATE", ("", "pods")))
        })
    }
}

/// Removes what a queue sets when it starts a Job, and the time limit. Returns the `nodeSelector`.
fn take_placement(template: &mut PodTemplateSpec) -> BTreeMap<String, String> {
    let labels = &mut template.metadata.get_or_insert_default().labels;
    labels
        .get_or_insert_default()
        .retain(|key, _| !key.starts_with(QUEUE_PREFIX));
    let spec = template.spec.get_or_insert_default();
    spec.active_deadline_seconds = None;
    spec.tolerations = None;
    spec.scheduling_gates = None;
    spec.node_selector.take().unwrap_or_default()
}
