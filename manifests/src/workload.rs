//! How a workload's template becomes its Pods, ReplicaSets and Jobs. The controllers create them so,
//! and the server recreates those that a restore has lost.

mod after_each;
mod array;
mod cancellation;
mod indexes;
mod peers;

use k8s_openapi::api::apps::v1::{Deployment, ReplicaSet, ReplicaSetSpec, StatefulSetSpec};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::{
    EnvVar, EnvVarSource, Node, ObjectFieldSelector, PersistentVolumeClaim,
    PersistentVolumeClaimVolumeSource, Pod, PodSpec, PodTemplateSpec, Toleration, Volume,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::{Resource, ResourceExt};

pub use self::after_each::{
    AFTER_EACH_ANNOTATION, AFTER_EACH_UIDS_ANNOTATION, IndexParent, IndexParentState,
    blocking_cause,
};
pub use self::array::{ARRAY_MANAGER, is_array};
pub use self::cancellation::JobCancellation;
pub use self::indexes::{INDEXES_ANNOTATION, IndexSet, required_completions};
pub use self::peers::{
    PEERS_ANNOTATION, job_has_peers, peer_variable_names, peer_variables, pod_has_peers,
};
pub use crate::kinds::array_progress::{
    ArrayProgress, IndexGroup, PilotRangeRef, PilotStartFailures,
};
pub use crate::ownership::{JOB_NAME_LABEL, JOB_UID_LABEL, controller_reference};
use crate::selector::{matches_node, node_label, required_node_terms};

/// The annotation whose every new value makes a Job run again what has failed.
pub const RERUN_ANNOTATION: &str = "stoa.dev/rerun";

/// The annotation of an array that limits a rerun to some indexes, such as `1,5-9`, whatever their state.
/// The controller removes each once no pilot holds it from before, and only then starts it again.
pub const RERUN_INDEXES_ANNOTATION: &str = "stoa.dev/rerun-indexes";

/// Returns the indexes in a Job's [`RERUN_INDEXES_ANNOTATION`].
#[must_use]
pub fn rerun_indexes(job: &ObjectMeta) -> IndexSet {
    let annotations = job.annotations.as_ref();
    let text = annotations.and_then(|all| all.get(RERUN_INDEXES_ANNOTATION));
    IndexSet::parse(text.map(String::as_str), i32::MAX)
}

/// The label with the hash of a Deployment's template.
pub const HASH_LABEL: &str = "pod-template-hash";

/// The label with the revision that a Pod of a StatefulSet or DaemonSet was made from.
pub const REVISION_LABEL: &str = "controller-revision-hash";

/// The label with the name of a StatefulSet's Pod.
pub const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";

/// The label with the ordinal of a StatefulSet's Pod.
pub const POD_INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// The annotation of a Job's Pod with the number of earlier failures of its index.
pub const INDEX_FAILURES_KEY: &str = "batch.kubernetes.io/job-index-failure-count";

/// The same for the failures that the Job's policy has ignored.
pub const INDEX_IGNORED_FAILURES_KEY: &str = "batch.kubernetes.io/job-index-ignored-failure-count";

/// The label and annotation with the index of a Job's Pod.
pub const COMPLETION_INDEX_KEY: &str = "batch.kubernetes.io/job-completion-index";

/// Keeps a Pod until its Job has counted it.
pub const JOB_FINALIZER: &str = "batch.kubernetes.io/job-tracking";

/// The annotation of a Job that holds its scheduled time. A Job that a user started lacks it.
pub const SCHEDULED_KEY: &str = "batch.kubernetes.io/cronjob-scheduled-timestamp";

const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

/// The conditions of a node that do not keep a daemon away, and the effects of their taints.
const TOLERATED: [(&str, &str); 6] = [
    ("not-ready", "NoExecute"),
    ("unreachable", "NoExecute"),
    ("disk-pressure", "NoSchedule"),
    ("memory-pressure", "NoSchedule"),
    ("pid-pressure", "NoSchedule"),
    ("unschedulable", "NoSchedule"),
];

fn child_metadata(owner: &impl Resource<DynamicType = ()>, name: String) -> ObjectMeta {
    ObjectMeta {
        name: Some(name),
        namespace: owner.namespace(),
        owner_references: Some(vec![controller_reference(owner)]),
        ..ObjectMeta::default()
    }
}

/// Returns a new Pod of `owner`.
pub fn pod_from_template(
    owner: &impl Resource<DynamicType = ()>,
    template: &PodTemplateSpec,
    name: String,
) -> Pod {
    let metadata = template.metadata.clone().unwrap_or_default();
    Pod {
        metadata: ObjectMeta {
            generate_name: Some(format!("{}-", owner.name_any())),
            labels: metadata.labels,
            annotations: metadata.annotations,
            finalizers: metadata.finalizers,
            ..child_metadata(owner, name)
        },
        spec: template.spec.clone(),
        status: None,
    }
}

/// Returns a ReplicaSet with the Deployment's template, and without replicas.
#[must_use]
pub fn replica_set(deployment: &Deployment, name: String, hash: &str) -> ReplicaSet {
    let mut spec = deployment.spec.clone().unwrap_or_default();
    let metadata = spec.template.metadata.get_or_insert_default();
    for labels in [&mut metadata.labels, &mut spec.selector.match_labels] {
        let labels = labels.get_or_insert_default();
        labels.insert(HASH_LABEL.to_owned(), hash.to_owned());
    }
    ReplicaSet {
        metadata: ObjectMeta {
            labels: metadata.labels.clone(),
            ..child_metadata(deployment, name)
        },
        spec: Some(ReplicaSetSpec {
            replicas: Some(0),
            min_ready_seconds: spec.min_ready_seconds,
            selector: spec.selector,
            template: Some(spec.template),
        }),
        status: None,
    }
}

/// Returns the Job of one run. `number` ends its name, and `scheduled` is its time in RFC 3339.
#[must_use]
pub fn scheduled_job(cron_job: &CronJob, number: i64, scheduled: String) -> Job {
    let template = cron_job.spec.job_template.clone();
    let metadata = template.metadata.unwrap_or_default();
    let mut annotations = metadata.annotations.unwrap_or_default();
    annotations.insert(SCHEDULED_KEY.to_owned(), scheduled);
    Job {
        metadata: ObjectMeta {
            labels: metadata.labels,
            annotations: Some(annotations),
            ..child_metadata(cron_job, format!("{}-{number}", cron_job.name_any()))
        },
        spec: template.spec,
        status: None,
    }
}

/// Returns the name of the claim that a StatefulSet's Pod gets from this template.
#[must_use]
pub fn claim_name(template: &PersistentVolumeClaim, pod: &str) -> String {
    format!("{}-{pod}", template.name_any())
}

/// Gives a Pod of a StatefulSet its labels, host name and claims. A claim replaces the template's
/// volume of its name.
pub fn set_ordinal(pod: &mut Pod, set: &StatefulSetSpec, ordinal: i64) {
    let name = pod.name_any();
    let labels = pod.labels_mut();
    labels.insert(POD_NAME_LABEL.to_owned(), name.clone());
    labels.insert(POD_INDEX_LABEL.to_owned(), ordinal.to_string());
    let spec = pod.spec.get_or_insert_default();
    for template in set.volume_claim_templates.iter().flatten() {
        let volume = Volume {
            name: template.name_any(),
            persistent_volume_claim: Some(PersistentVolumeClaimVolumeSource {
                claim_name: claim_name(template, &name),
                read_only: None,
            }),
            ..Volume::default()
        };
        let volumes = spec.volumes.get_or_insert_default();
        volumes.retain(|other| other.name != volume.name);
        volumes.insert(0, volume);
    }
    spec.hostname = Some(name);
    spec.subdomain = set.service_name.clone().filter(|name| !name.is_empty());
}

/// Gives a Pod of an Indexed Job its index.
pub fn set_completion_index(pod: &mut Pod, job: &Job, index: i32) {
    let annotations = pod.metadata.annotations.get_or_insert_default();
    annotations.insert(COMPLETION_INDEX_KEY.to_owned(), index.to_string());
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(COMPLETION_INDEX_KEY.to_owned(), index.to_string());
    let spec = pod.spec.get_or_insert_default();
    spec.hostname = Some(format!("{}-{index}", job.name_any()));
    let variable = EnvVar {
        name: INDEX_VARIABLE.to_owned(),
        value: None,
        value_from: Some(EnvVarSource {
            field_ref: Some(ObjectFieldSelector {
                api_version: None,
                field_path: format!("metadata.labels['{COMPLETION_INDEX_KEY}']"),
            }),
            ..EnvVarSource::default()
        }),
    };
    let init = spec.init_containers.iter_mut().flatten();
    for container in spec.containers.iter_mut().chain(init) {
        let env = container.env.get_or_insert_default();
        if env.iter().all(|own| own.name != INDEX_VARIABLE) {
            env.push(variable.clone());
        }
    }
}

/// Adds the tolerations that every daemon has, and lifts a time limit from those that it had.
pub fn add_daemon_tolerations(spec: &mut PodSpec) {
    let network =
        (spec.host_network == Some(true)).then_some(("network-unavailable", "NoSchedule"));
    let all = spec.tolerations.get_or_insert_default();
    for (condition, effect) in TOLERATED.into_iter().chain(network) {
        let added = Toleration {
            key: Some(format!("node.kubernetes.io/{condition}")),
            operator: Some("Exists".to_owned()),
            effect: Some(effect.to_owned()),
            ..Toleration::default()
        };
        all.retain(|own| (&own.key, &own.effect) != (&added.key, &added.effect));
        all.push(added);
    }
}

/// Whether a Pod's `nodeName`, `nodeSelector` and required node affinity allow this node.
#[must_use]
pub fn selects_node(spec: &PodSpec, node: &Node) -> bool {
    let name = node.metadata.name.as_deref().unwrap_or_default();
    let labels = node.labels();
    let mut required_labels = spec.node_selector.iter().flatten();
    let terms = spec.affinity.as_ref().and_then(required_node_terms);
    let matches = |term| matches_node(term, name, labels);
    spec.node_name.as_ref().is_none_or(|own| own == name)
        && required_labels.all(|(key, value)| node_label(name, labels, key) == Some(value))
        && terms.is_none_or(|terms| terms.iter().any(matches))
}
