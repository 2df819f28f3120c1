//! What an array may have. Its indexes run one after another in pilots, which are plain Tasks. So each
//! field that needs a Pod, or a process that outlives one index, is rejected.

use k8s_openapi::api::batch::v1::JobSpec;
use k8s_openapi::api::core::v1::{Container, PodSpec, Volume};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use stoa_manifests::kinds::{PodGang, PodSettings};
use stoa_manifests::validate::container::is_confining_label;
use stoa_manifests::workload::{
    ARRAY_MANAGER, COMPLETION_INDEX_KEY, INDEX_FAILURES_KEY, INDEX_IGNORED_FAILURES_KEY,
    PEERS_ANNOTATION,
};

use super::{INDEXES_MAX, annotation, gang, is_indexed};
use crate::kinds::causes::{FieldCauses, indexed};
use crate::kinds::pod::POD_GROUP_LABEL;
use crate::kinds::pod::task::{PodAnnotations, other_scheduler};

/// The indexes 0 to 1,000,000.
const COMPLETIONS_MAX: i64 = 1_000_001;

const NEEDS_PODS: &str = "an array has no Pods, so it cannot have this; leave it out, or remove \
    spec.managedBy to get an Indexed Job with Pods";

const DIFFERS_BY_INDEX: &str = "one pilot of an array runs many indexes, so this cannot differ \
    between them; use the variable JOB_COMPLETION_INDEX";

/// The annotations of a template that only a Pod acts on.
const POD_ANNOTATIONS: [&str; 4] = [
    PEERS_ANNOTATION,
    PodGang::NAME_ANNOTATION,
    PodGang::SIZE_ANNOTATION,
    PodSettings::JOB_DEADLINE_ANNOTATION,
];

pub(super) fn is_array_spec(spec: &JobSpec) -> bool {
    spec.managed_by.as_deref() == Some(ARRAY_MANAGER)
}

pub(super) fn validate(causes: &mut FieldCauses, metadata: &ObjectMeta, spec: &JobSpec) {
    validate_indexes(causes, spec);
    let gang_path = format!("metadata.annotations[{}]", PodGang::JOB_ANNOTATION);
    let fields = [
        ("spec.successPolicy", spec.success_policy.is_some()),
        (gang_path.as_str(), gang(metadata) == Some("true")),
    ];
    forbid(causes, &fields);

    let Some(pod) = &spec.template.spec else {
        return;
    };
    if let Some(metadata) = &spec.template.metadata {
        causes.below("spec.template.metadata", |causes| {
            validate_metadata(causes, metadata, pod)
        });
    }
    causes.below("spec.template.spec", |causes| validate_pod(causes, pod));
}

fn validate_indexes(causes: &mut FieldCauses, spec: &JobSpec) {
    if !is_indexed(spec) {
        causes.required("spec.completionMode", "must be Indexed in an array");
    }
    if spec.backoff_limit_per_index.is_none() {
        let text = "the number of retries of each index of an array, e.g. 0";
        causes.required("spec.backoffLimitPerIndex", text);
    }
    let Some(completions) = spec.completions.map(i64::from) else {
        return causes.required("spec.completions", "the last index of an array, plus 1");
    };

    causes.within("spec.completions", Some(completions), 0..=COMPLETIONS_MAX);
    causes.within("spec.parallelism", spec.parallelism, 0..=INDEXES_MAX);
    causes.within(
        "spec.maxFailedIndexes",
        spec.max_failed_indexes,
        0..=completions,
    );
}

fn validate_metadata(causes: &mut FieldCauses, metadata: &ObjectMeta, pod: &PodSpec) {
    for key in POD_ANNOTATIONS {
        if annotation(metadata, key).is_some() {
            causes.forbidden(format!("annotations[{key}]"), NEEDS_PODS);
        }
    }
    if annotation(metadata, PodAnnotations::POOL).is_some() && other_scheduler(pod).is_some() {
        let text =
            "the scheduler in schedulerName chooses the pool of an array; leave out one of the two";
        causes.forbidden(format!("annotations[{}]", PodAnnotations::POOL), text);
    }

    let labels = metadata.labels.as_ref();
    let has_group = labels.is_some_and(|all| all.contains_key(POD_GROUP_LABEL));
    let group_path = format!("labels[{POD_GROUP_LABEL}]");
    let fields = [
        (group_path.as_str(), has_group),
        ("finalizers", metadata.finalizers.is_some()),
    ];
    forbid(causes, &fields);
}

fn validate_pod(causes: &mut FieldCauses, pod: &PodSpec) {
    // `Always` is rejected for every Job.
    if pod.restart_policy.as_deref() == Some("OnFailure") {
        let text = "must be Never in an array; set spec.backoffLimitPerIndex for retries";
        causes.invalid("restartPolicy", "OnFailure", text);
    }
    if pod.resources.is_some() {
        let text = "an array has one container; set the resources there";
        causes.forbidden("resources", text);
    }
    forbid(causes, &pod_fields(pod));

    for (path, container) in indexed("containers", Some(&pod.containers)) {
        causes.below(&path, |causes| validate_container(causes, container));
    }
    for (path, volume) in indexed("volumes", pod.volumes.as_ref()) {
        causes.below(&path, |causes| validate_volume(causes, volume));
    }
}

/// Returns each field that only a Pod acts on, and whether it is set.
fn pod_fields(pod: &PodSpec) -> Vec<(&'static str, bool)> {
    let is_true = |flag: Option<bool>| flag == Some(true);
    let security = pod.security_context.clone().unwrap_or_default();
    let labels = security.se_linux_options.as_ref();
    let dns_policy = pod.dns_policy.as_deref();
    vec![
        ("containers[1]", pod.containers.len() > 1),
        ("initContainers", pod.init_containers.is_some()),
        ("schedulingGates", pod.scheduling_gates.is_some()),
        ("readinessGates", pod.readiness_gates.is_some()),
        (
            "preemptionPolicy",
            pod.preemption_policy.as_deref() == Some("Never"),
        ),
        (
            "automountServiceAccountToken",
            is_true(pod.automount_service_account_token),
        ),
        ("enableServiceLinks", is_true(pod.enable_service_links)),
        ("hostPID", is_true(pod.host_pid)),
        ("hostIPC", is_true(pod.host_ipc)),
        (
            "shareProcessNamespace",
            is_true(pod.share_process_namespace),
        ),
        ("hostname", pod.hostname.is_some()),
        ("hostnameOverride", pod.hostname_override.is_some()),
        ("subdomain", pod.subdomain.is_some()),
        ("setHostnameAsFQDN", is_true(pod.set_hostname_as_fqdn)),
        ("hostAliases", pod.host_aliases.is_some()),
        ("dnsConfig", pod.dns_config.is_some()),
        (
            "dnsPolicy",
            matches!(dns_policy, Some("ClusterFirstWithHostNet" | "None")),
        ),
        ("securityContext.sysctls", security.sysctls.is_some()),
        (
            "securityContext.seLinuxOptions",
            labels.is_some_and(is_confining_label),
        ),
        (
            "securityContext.supplementalGroupsPolicy",
            security.supplemental_groups_policy.as_deref() == Some("Strict"),
        ),
    ]
}

fn validate_container(causes: &mut FieldCauses, container: &Container) {
    let security = container.security_context.as_ref();
    let labels = security.and_then(|context| context.se_linux_options.as_ref());
    let message_path = container.termination_message_path.as_deref();
    let message_policy = container.termination_message_policy.as_deref();
    let fields = [
        ("startupProbe", container.startup_probe.is_some()),
        ("readinessProbe", container.readiness_probe.is_some()),
        ("livenessProbe", container.liveness_probe.is_some()),
        ("lifecycle", container.lifecycle.is_some()),
        ("ports", container.ports.is_some()),
        ("stdin", container.stdin == Some(true)),
        ("stdinOnce", container.stdin_once == Some(true)),
        ("tty", container.tty == Some(true)),
        ("restartPolicy", container.restart_policy.is_some()),
        (
            "restartPolicyRules",
            container.restart_policy_rules.is_some(),
        ),
        ("resizePolicy", container.resize_policy.is_some()),
        (
            "terminationMessagePath",
            message_path.is_some_and(|path| path != "/dev/termination-log"),
        ),
        (
            "terminationMessagePolicy",
            message_policy.is_some_and(|policy| policy != "File"),
        ),
        (
            "securityContext.seLinuxOptions",
            labels.is_some_and(is_confining_label),
        ),
    ];
    forbid(causes, &fields);

    for (path, mount) in indexed("volumeMounts", container.volume_mounts.as_ref()) {
        if mount.sub_path_expr.is_some() {
            causes.forbidden(format!("{path}.subPathExpr"), DIFFERS_BY_INDEX);
        }
    }
    for (path, variable) in indexed("env", container.env.as_ref()) {
        let source = variable.value_from.as_ref();
        let field = source.and_then(|source| source.field_ref.as_ref());
        if field.is_some_and(|field| identifies_run(&field.field_path)) {
            causes.forbidden(format!("{path}.valueFrom.fieldRef"), DIFFERS_BY_INDEX);
        }
    }
}

fn validate_volume(causes: &mut FieldCauses, volume: &Volume) {
    let projected = volume.projected.iter();
    let sources = Vec::from_iter(projected.flat_map(|own| own.sources.iter().flatten()));
    let has_token = sources
        .iter()
        .any(|source| source.service_account_token.is_some());
    let fields = [
        ("ephemeral", volume.ephemeral.is_some()),
        ("projected.sources", has_token),
    ];
    forbid(causes, &fields);

    let own = volume.downward_api.iter().map(|api| &api.items);
    let projected = sources
        .iter()
        .filter_map(|source| Some(&source.downward_api.as_ref()?.items));
    let files = own.chain(projected).flatten().flatten();
    let mut fields = files.filter_map(|file| file.field_ref.as_ref());
    let has_index = |path: &str| {
        matches!(path, "metadata.labels" | "metadata.annotations")
            || path.contains(COMPLETION_INDEX_KEY)
    };
    if fields.any(|field| has_index(&field.field_path) || identifies_run(&field.field_path)) {
        let source = if volume.projected.is_some() {
            "projected.sources"
        } else {
            "downwardAPI.items"
        };
        causes.forbidden(source, DIFFERS_BY_INDEX);
    }
}

/// Whether this field of the downward API differs between the Pods of one index.
fn identifies_run(field_path: &str) -> bool {
    matches!(field_path, "metadata.name" | "metadata.uid")
        || field_path.contains(INDEX_FAILURES_KEY)
        || field_path.contains(INDEX_IGNORED_FAILURES_KEY)
}

fn forbid(causes: &mut FieldCauses, fields: &[(&str, bool)]) {
    for (path, _) in fields.iter().filter(|(_, is_set)| *is_set) {
        causes.forbidden(*path, NEEDS_PODS);
    }
}
