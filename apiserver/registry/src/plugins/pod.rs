//! Kubernetes' built-in admission of Pods: LimitRange, ServiceAccount, Priority, default
//! tolerations, RuntimeClass and Pod Security.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{Pod, PodSpec, ServiceAccount, Volume, VolumeMount};
use k8s_openapi::api::node::v1::RuntimeClass;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use serde::de::DeserializeOwned;
use serde_json::json;
use stoa_manifests::kinds::TaskSpec;
use stoa_manifests::{codec, sizes};
use stoa_objects::keys;
use stoa_objects::status::StatusError;

use crate::admission::limits;
use crate::kinds::defaulting;
use crate::kinds::pod::pair::{read_task, updated_task_spec};
use crate::kinds::pod::{self, PREEMPTION_POLICIES, SYSTEM_PRIORITIES, task};
use crate::plugins::{AdmissionAttributes, limit_range, security};
use crate::staged_txn::StagedTxn;
use crate::task_fields::is_pod_task;
use crate::write::WriteContext;

const TOKEN_VOLUME_PREFIX: &str = "kube-api-access-";

const TOKEN_PATH: &str = "/var/run/secrets/kubernetes.io/serviceaccount";

static TOKEN_VOLUME: LazyLock<Volume> = LazyLock::new(|| {
    let namespace = json!({"path": "namespace", "fieldRef": {"apiVersion": "v1", "fieldPath": "metadata.namespace"}});
    let sources = json!([
        {"serviceAccountToken": {"expirationSeconds": 3607, "path": "token"}},
        {"configMap": {"name": "kube-root-ca.crt", "items": [{"key": "ca.crt", "path": "ca.crt"}]}},
        {"downwardAPI": {"items": [namespace]}},
    ]);
    let volume = json!({"name": "", "projected": {"defaultMode": 0o644, "sources": sources}});
    codec::from_value(&volume).expect("it is a Volume")
});

/// Completes a new Pod. Running it again changes only what a webhook has added since.
///
/// # Errors
/// 403 if the Pod names an object that does not exist, or contradicts one.
pub(crate) fn mutate(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let staged = &*request.staged;
    let namespace = request.namespace();
    let result = request
        .object
        .edit(|pod: &mut Pod| complete(staged, namespace, pod))?;
    result.map_err(|text| request.forbidden(&text))
}

/// Adds to a new Pod what other objects decide. Returns why it is forbidden, if it is.
pub(super) fn complete(staged: &StagedTxn, namespace: &str, pod: &mut Pod) -> Result<(), String> {
    // The Pods of a workload get the same volume, so that their specs are equal.
    let mut owners = pod.metadata.owner_references.iter().flatten();
    let controller = owners.find(|owner| owner.controller == Some(true));
    let uid = controller
        .map(|owner| &owner.uid)
        .or(pod.metadata.uid.as_ref());
    let uid = uid.map_or("", String::as_str);
    let spec = pod.spec.get_or_insert_default();
    limit_defaults(staged, namespace, spec);
    pod::default_tolerations(spec);
    service_account(staged, (namespace, uid), spec)?;
    priority(staged, spec)?;
    runtime_class(staged, spec)
}

/// Checks a Pod whose containers are new or have changed against the writer's permissions, the
/// namespace's security levels and its limit ranges. Keeps the spec of its Task, for quotas and for the
/// Task itself.
///
/// # Errors
/// 403.
pub(crate) fn validate(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let old = request.old;
    let object = &request.object;
    let is_kept = |list| old.is_some_and(|old| old["spec"][list] == object["spec"][list]);
    // A deadline moves the Pod to the quotas with the scope `Terminating`.
    let is_charged = request.write.subresource == "resize" || !is_kept("activeDeadlineSeconds");
    let lists = ["containers", "initContainers", "ephemeralContainers"];
    let has_new_processes = !lists.into_iter().all(is_kept);
    if !has_new_processes && !is_charged {
        return Ok(());
    }
    let spec = match old.and_then(|old| read_task(request.staged, old)) {
        Some(before) => updated_task_spec(object.typed()?, &before.spec),
        None => new_task_spec(request.staged, request.context, object.typed()?),
    };
    let is_resize = request.write.subresource == "resize";
    if has_new_processes && !is_resize && !security::is_unrestricted(request) {
        security::check_specs(request, &[("spec", &spec)])?;
    }
    if old.is_none() || is_resize {
        let problems = limit_violations(request.staged, request.namespace(), &spec);
        if !problems.is_empty() {
            return Err(request.forbidden(&limits::aggregate(&problems)));
        }
    }
    if is_charged {
        request.object.decoded.task_spec = Some(Box::new(spec));
    }
    Ok(())
}

/// Checks that users change a Pod, and not its Task.
pub(crate) fn protect_task(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let is_changed = |old| is_pod_task(old) && *old != *request.object;
    if request.context.user.is_system() || !request.old.is_some_and(is_changed) {
        return Ok(());
    }
    let name = &request.write.name;
    Err(request.forbidden(&format!(
        "it runs a Pod; change or delete pod/{name} instead"
    )))
}

/// Returns the spec of a new Pod's Task, without its framework.
pub(crate) fn new_task_spec(
    staged: &mut StagedTxn,
    context: &WriteContext<'_>,
    pod: &Pod,
) -> TaskSpec {
    let mut spec = task::task_spec(pod);
    let class = pod
        .spec
        .as_ref()
        .and_then(|spec| spec.runtime_class_name.as_deref());
    let class = class.and_then(|name| find::<RuntimeClass>(staged, None, name));
    if let Some(settings) = &mut spec.pod {
        settings.runtime_handler = class.map(|class| class.handler);
    }
    if let Some(submission) = &mut spec.submission {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let files = submission.files.as_deref();
        submission.files_of =
            files.and_then(|name| super::uploads::sender(staged, namespace, name));
    }
    security::confine_pod(staged, pod, context, &mut spec);
    spec
}

fn find<T: Resource + DeserializeOwned>(
    staged: &StagedTxn,
    namespace: Option<&str>,
    name: &str,
) -> Option<T> {
    staged.peek(&keys::object(
        T::GROUP,
        T::URL_PATH_SEGMENT,
        namespace,
        name,
    ))
}

fn limit_defaults(staged: &StagedTxn, namespace: &str, spec: &mut PodSpec) {
    let items = limits::items_of(staged, namespace, limits::CONTAINER);
    for own in pod::containers_mut(spec).filter_map(|container| container.resources.as_mut()) {
        limit_range::default_container(&items, own);
    }
}

pub(super) fn limit_violations(
    staged: &StagedTxn,
    namespace: &str,
    spec: &TaskSpec,
) -> Vec<String> {
    let items = limits::items_of(staged, namespace, limits::CONTAINER);
    let mut problems = limit_range::container_violations(&items, spec);
    let mut total = limits::amounts_of(&sizes::limits(spec));
    total.extend(limits::amounts_of(&spec.limits));
    let items = limits::items_of(staged, namespace, Pod::KIND);
    problems.extend(limits::violations_of(
        &items,
        &limits::amounts_of(&spec.resources),
        &total,
    ));
    problems
}

fn service_account(
    staged: &StagedTxn,
    (namespace, uid): (&str, &str),
    spec: &mut PodSpec,
) -> Result<(), String> {
    defaulting::default_to(&mut spec.service_account_name, "default");
    spec.service_account.clone_from(&spec.service_account_name);
    let name = spec.service_account_name.as_deref().unwrap_or_default();
    // The leader creates `default` shortly after its namespace, and the agent waits for it.
    let account = find::<ServiceAccount>(staged, Some(namespace), name)
        .or_else(|| (name == "default").then(ServiceAccount::default));
    let account = account.ok_or_else(|| {
        format!(
            "error looking up service account {namespace}/{name}: serviceaccount {name:?} not found"
        )
    })?;
    if spec.image_pull_secrets.is_none() {
        spec.image_pull_secrets = account.image_pull_secrets.filter(|all| !all.is_empty());
    }
    // A host process has no file system of its own to mount the token in, unless the Pod requests it.
    let by_default =
        account.automount_service_account_token != Some(false) && !pod::runs_processes(spec);
    if spec.automount_service_account_token.unwrap_or(by_default) {
        mount_token(spec, uid);
    }
    Ok(())
}

/// A user can write any text as the uid of an owner, and the name must stay valid.
fn token_volume_name(uid: &str) -> String {
    let digits = uid
        .chars()
        .filter(|character| matches!(character, '0'..='9' | 'a'..='z'));
    let suffix: String = digits.chain(std::iter::repeat('0')).take(5).collect();
    [TOKEN_VOLUME_PREFIX, &suffix].concat()
}

fn mount_token(spec: &mut PodSpec, uid: &str) {
    let existing = spec
        .volumes
        .iter()
        .flatten()
        .find(|volume| volume.name.starts_with(TOKEN_VOLUME_PREFIX));
    let existing = existing.map(|volume| volume.name.clone());
    let name = existing.clone().unwrap_or_else(|| token_volume_name(uid));
    let mut is_used = false;
    for container in pod::containers_mut(spec) {
        let mounts = container.volume_mounts.get_or_insert_default();
        if mounts.iter().all(|mount| mount.mount_path != TOKEN_PATH) {
            is_used = true;
            mounts.push(VolumeMount {
                name: name.clone(),
                mount_path: TOKEN_PATH.to_owned(),
                read_only: Some(true),
                ..VolumeMount::default()
            });
        }
    }
    if is_used && existing.is_none() {
        let volume = Volume {
            name,
            ..TOKEN_VOLUME.clone()
        };
        spec.volumes.get_or_insert_default().push(volume);
    }
}

fn priority(staged: &StagedTxn, spec: &mut PodSpec) -> Result<(), String> {
    let class = match &spec.priority_class_name {
        Some(name) => Some(
            find::<PriorityClass>(staged, None, name)
                .ok_or_else(|| format!("no PriorityClass with name {name} was found"))?,
        ),
        None => {
            let all = staged.keys(&keys::resource_prefix(
                PriorityClass::GROUP,
                PriorityClass::URL_PATH_SEGMENT,
            ));
            // The classes that every cluster has are never the default.
            let is_system = |key: &[u8]| {
                keys::parse(key).is_some_and(|class| {
                    SYSTEM_PRIORITIES
                        .iter()
                        .any(|(name, _)| *name == class.name)
                })
            };
            let all = all.iter().filter(|key| !is_system(key));
            let all = all.filter_map(|key| staged.peek::<PriorityClass>(key));
            all.filter(|class| class.global_default == Some(true))
                .min_by_key(|class| class.value)
        }
    };
    let class = class.unwrap_or_default();
    let value = class.value.unwrap_or(0);
    let policy = class
        .preemption_policy
        .unwrap_or_else(|| PREEMPTION_POLICIES[0].to_owned());
    spec.priority_class_name = class.metadata.name;
    if *spec.priority.get_or_insert(value) != value {
        return Err(format!(
            "spec.priority must be left out or be {value}; choose a priority with priorityClassName"
        ));
    }
    if *spec.preemption_policy.get_or_insert_with(|| policy.clone()) != policy {
        return Err(format!(
            "spec.preemptionPolicy must be left out or be {policy}; set it in a PriorityClass"
        ));
    }
    Ok(())
}

fn runtime_class(staged: &StagedTxn, spec: &mut PodSpec) -> Result<(), String> {
    let class = match &spec.runtime_class_name {
        Some(name) => find::<RuntimeClass>(staged, None, name)
            .ok_or_else(|| format!("pod rejected: RuntimeClass {name:?} not found"))?,
        None => RuntimeClass::default(),
    };
    let overhead = class.overhead.and_then(|overhead| overhead.pod_fixed);
    if spec.overhead.is_some() && spec.overhead != overhead {
        return Err(
            "pod rejected: spec.overhead must be left out or equal that of the RuntimeClass"
                .to_owned(),
        );
    }
    spec.overhead = overhead;
    let scheduling = class.scheduling.unwrap_or_default();
    for (key, value) in scheduling.node_selector.unwrap_or_default() {
        let selector: &mut BTreeMap<_, _> = spec.node_selector.get_or_insert_default();
        if *selector.entry(key.clone()).or_insert_with(|| value.clone()) != value {
            return Err(format!(
                "conflict: the RuntimeClass selects nodes with {key}={value}, and spec.nodeSelector others"
            ));
        }
    }
    let own = spec.tolerations.get_or_insert_default();
    for toleration in scheduling.tolerations.into_iter().flatten() {
        if !own.contains(&toleration) {
            own.push(toleration);
        }
    }
    Ok(())
}
