//! Admission of host access for a task or each member of a group. [`confine`] picks the less
//! privileged option where the spec leaves the choice open. [`check`] then checks the result
//! against the writer's permissions and the namespace's Pod Security levels.
//!
//! Both skip unchanged processes, so that other users may stop a task or change its priority.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::{Pod, SeccompProfile};
use serde_json::Value;
use stoa_manifests::kinds::{Task, TaskGroupSpec, TaskSpec};
use stoa_manifests::{codec, lifecycle, ports};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata};

use super::host_permissions::{self, AGENT_USERS, CAPABILITIES, HOST_ACCESS, PRIVILEGED};
use super::{namespace_uid, network_policy, parent, submitter};
use crate::authorize::is_superuser;
use crate::draft::DraftObject;
use crate::field::field;
use crate::kinds::task::pod_security::{self, PodSecurityLevel, PodSecurityLevels};
use crate::kinds::task::process::{self, namespace_user_conflict};
use crate::kinds::task::specs::{self, EmbeddedTaskSpec, NAMESPACE_USER};
use crate::plugins::AdmissionAttributes;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// Runs commands without an image as the namespace's user, unless the writer and the namespace allow the agent's.
/// Gives processes a network of their own where the namespace forbids the host's, or a NetworkPolicy
/// selects them. Decides whether a Mesos task may raise hard rlimits.
pub(crate) fn confine(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.is_enforced() {
        return Ok(());
    }
    let write = request.write;
    let context = request.context;
    let old = request.old;
    let staged = &mut *request.staged;
    let object = &mut request.object;
    let namespace = write.namespace.as_deref().unwrap_or_default();
    let levels = levels(staged, namespace);
    let is_enforced = levels.enforce > PodSecurityLevel::Privileged;
    // `spec.mesos` cannot change later. Only the agent knows whether an rlimit exceeds its own.
    if old.is_none() && field!(Task, spec.mesos?.container?).is_set(object) {
        let may_raise = field!(Task, spec.mesos?.container?.rlimits).has_key(object)
            && !is_enforced
            && host_permissions::may_use(namespace, context, CAPABILITIES);
        field!(Task, spec.mesos?.container?.may_raise_rlimits)
            .set_or_remove(object.json_mut(), may_raise.then_some(true));
    }
    let labels = || codec::from_value(&object["metadata"]["labels"]).unwrap_or_default();
    let leaves_host_network =
        is_enforced || (write.is_task() && is_isolated(staged, namespace, &levels, labels));
    let keeps_user = !is_enforced && host_permissions::may_use(namespace, context, AGENT_USERS);
    if keeps_user && !leaves_host_network {
        return Ok(());
    }

    // A change of the JSON drops the decoded spec, so decide first, and change it only if necessary.
    let mut changes = Vec::new();
    for ChangedSpec { pointer, spec, .. } in changed_specs(&write.resource, object, old) {
        let needs_user = !keeps_user
            && spec.has_host_command()
            && spec.namespace_user.is_none()
            && namespace_user_conflict(&spec).is_none();
        let is_unset = spec
            .network
            .as_ref()
            .is_none_or(|network| network.mode.is_empty());
        let has_processes = !process::all(&spec).is_empty();
        // A colleague's job is on the host's network, as her shell is.
        let has_account = spec.submitter.is_some() && {
            let mut confined = spec.into_owned();
            confined.namespace_user = confined.namespace_user.or(needs_user.then_some(true));
            confined.host_account().is_some()
        };
        let needs_bridge = leaves_host_network && is_unset && has_processes && !has_account;
        if needs_user || needs_bridge {
            changes.push((pointer, needs_user, needs_bridge));
        }
    }

    for (pointer, needs_user, needs_bridge) in changes {
        let Some(fields) = object.json_mut().pointer_mut(&pointer) else {
            continue;
        };
        if needs_user {
            NAMESPACE_USER.set(fields, true);
        }
        if needs_bridge {
            field!(TaskSpec, network?.mode).set(fields, "Bridge");
        }
    }
    Ok(())
}

/// Confines the Task of a new Pod like any other. Kubernetes' default of no seccomp filter needs the
/// permission `privileged`; everybody else gets the default filter.
pub(crate) fn confine_pod(
    staged: &mut StagedTxn,
    pod: &Pod,
    context: &WriteContext<'_>,
    spec: &mut TaskSpec,
) {
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    let levels = levels(staged, namespace);
    let is_enforced = levels.enforce > PodSecurityLevel::Privileged;
    spec.submitter = submitter::of_request(staged, namespace, context);
    let lacks = |permission| is_enforced || is_withheld(namespace, context, permission);
    if !spec.has_host_command() {
        if lacks(PRIVILEGED) {
            let profile = SeccompProfile {
                type_: "RuntimeDefault".to_owned(),
                localhost_profile: None,
            };
            spec.security_context
                .get_or_insert_default()
                .seccomp_profile
                .get_or_insert(profile);
        }
    } else if lacks(AGENT_USERS) && namespace_user_conflict(spec).is_none() {
        spec.namespace_user = Some(true);
        spec.namespace_uid = namespace_uid::assigned(staged, namespace);
        spec.namespace_identity = namespace_uid::identity(staged, namespace);
    }
    // Elsewhere a `process` Pod is on the host's network without requesting it.
    let requests_host = pod.spec.as_ref().and_then(|spec| spec.host_network) == Some(true);
    if requests_host || spec.host_account().is_some() {
        return;
    }
    let labels = || pod.metadata.labels.clone().unwrap_or_default();
    if is_enforced
        || (ports::uses_host_network(spec) && is_isolated(staged, namespace, &levels, labels))
    {
        "Bridge".clone_into(&mut spec.network.get_or_insert_default().mode);
    }
}

/// Whether a NetworkPolicy takes a task off the host's network, where it would have no effect. A namespace
/// that an administrator has opened to the hosts keeps that network, which needs no root on an agent.
fn is_isolated(
    staged: &StagedTxn,
    namespace: &str,
    levels: &PodSecurityLevels,
    labels: impl FnOnce() -> BTreeMap<String, String>,
) -> bool {
    !levels.waives_permissions && network_policy::selects(staged, namespace, labels)
}

/// Returns the permissions for whose lack [`confine_pod`] confines the requester's Pods.
pub(crate) fn withheld_permissions(
    namespace: &str,
    context: &WriteContext<'_>,
) -> BTreeSet<String> {
    let all = [AGENT_USERS, PRIVILEGED].into_iter();
    let withheld = all.filter(|permission| is_withheld(namespace, context, permission));
    withheld.map(str::to_owned).collect()
}

fn is_withheld(namespace: &str, context: &WriteContext<'_>, permission: &str) -> bool {
    context.withheld.contains(permission)
        || !host_permissions::may_use(namespace, context, permission)
}

/// Checks the template of a workload, given with its path. As in Kubernetes, the
/// enforced level rejects only the Pods, because a webhook may still complete them.
///
/// # Errors
/// 403, listing the missing permissions.
pub(super) fn check_template(
    request: &mut AdmissionAttributes<'_>,
    spec: (&str, &TaskSpec),
) -> Result<(), StatusError> {
    let namespace = request.namespace();
    let specs = &[spec];
    let levels = levels(request.staged, namespace);
    check_permissions(request, &levels, specs)?;
    let found = violations(levels.enforce, &levels, specs)
        .or_else(|| violations(levels.warn, &levels, specs));
    request
        .warnings
        .extend(found.map(|text| format!("would violate {text}")));
    Ok(())
}

/// Checks the processes that a write creates or changes.
///
/// # Errors
/// 403, listing the missing permissions or the violations of the enforced level.
pub(crate) fn check(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    if !request.is_enforced() {
        return Ok(());
    }
    let write = request.write;
    let context = request.context;
    let object = &request.object;
    let old = request.old;
    if old.is_none()
        && write.is_task()
        && let Ok(spec) = object.spec::<TaskSpec>()
        && spec
            .mesos
            .as_ref()
            .is_some_and(|mesos| mesos.parent.is_some())
    {
        parent::check(request.staged, request.namespace(), context, object)?;
    }
    if is_unrestricted(request) {
        return Ok(());
    }
    let changed = changed_specs(&write.resource, &request.object, old);
    let specs: Vec<_> = changed
        .iter()
        .map(|changed| (changed.path.as_str(), changed.spec.as_ref()))
        .collect();
    let levels = levels(request.staged, request.namespace());
    let warning = check_against_levels(request, &levels, &specs)?;
    request.warnings.extend(warning);
    Ok(())
}

/// Returns true if no spec could fail [`check_specs`].
pub(super) fn is_unrestricted(request: &mut AdmissionAttributes<'_>) -> bool {
    levels(request.staged, request.namespace()) == PodSecurityLevels::default()
        && is_superuser(request.context.requester())
}

/// Like [`check`], for these specs, each with its path.
///
/// # Errors
/// As for [`check`].
pub(super) fn check_specs(
    request: &mut AdmissionAttributes<'_>,
    specs: &[(&str, &TaskSpec)],
) -> Result<(), StatusError> {
    let levels = levels(request.staged, request.namespace());
    let warning = check_against_levels(request, &levels, specs)?;
    request.warnings.extend(warning);
    Ok(())
}

/// Returns the warning for the client, if there is one.
fn check_against_levels(
    request: &AdmissionAttributes<'_>,
    levels: &PodSecurityLevels,
    specs: &[(&str, &TaskSpec)],
) -> Result<Option<String>, StatusError> {
    check_permissions(request, levels, specs)?;
    if let Some(text) = violations(levels.audit, levels, specs)
        && let Some(webhook_calls) = request.context.admission.webhook_calls
    {
        let text = format!("would violate {text}");
        webhook_calls
            .with_annotations(|notes| notes.add(pod_security::PREFIX, "audit-violations", &text));
    }
    if let Some(text) = violations(levels.enforce, levels, specs) {
        return Err(request.forbidden(&format!("violates {text}")));
    }
    Ok(violations(levels.warn, levels, specs).map(|text| format!("would violate {text}")))
}

/// Checks that whoever opens a namespace to the hosts has that access.
///
/// # Errors
/// 403, listing the missing permissions.
pub(crate) fn check_namespace(request: &mut AdmissionAttributes<'_>) -> Result<(), StatusError> {
    let is_open = |namespace: &Value| {
        let levels = PodSecurityLevels::from_namespace(namespace);
        levels.waives_permissions && levels.enforce == PodSecurityLevel::Privileged
    };
    if !is_open(&request.object) || request.old.is_some_and(is_open) {
        return Ok(());
    }
    let name = metadata::text(&request.object, "name");
    let context = request.context;
    let missing = HOST_ACCESS
        .into_iter()
        .filter(|permission| !host_permissions::may_use(name, context, permission));
    match host_permissions::join_findings(missing.map(str::to_owned)) {
        Some(missing) => {
            let text = format!("the level privileged needs {missing}");
            Err(request.forbidden(&host_permissions::denial(&text, name, context)))
        }
        None => Ok(()),
    }
}

fn check_permissions(
    request: &AdmissionAttributes<'_>,
    levels: &PodSecurityLevels,
    specs: &[(&str, &TaskSpec)],
) -> Result<(), StatusError> {
    if levels.waives_permissions {
        return Ok(());
    }
    let missing =
        host_permissions::missing_permissions(request.namespace(), request.context, specs);
    missing.map_or(Ok(()), |text| Err(request.forbidden(&text)))
}

fn levels(staged: &mut StagedTxn, name: &str) -> PodSecurityLevels {
    let namespace = staged.read(&keys::object("", "namespaces", None, name));
    namespace
        .map(|found| PodSecurityLevels::from_namespace(&found))
        .unwrap_or_default()
}

/// The level and what violates it, in Kubernetes' form.
fn violations(
    level: PodSecurityLevel,
    levels: &PodSecurityLevels,
    specs: &[(&str, &TaskSpec)],
) -> Option<String> {
    let found = specs.iter().flat_map(|(path, spec)| {
        let found = level.violations(spec, levels).into_iter();
        found.map(move |violation| format!("{path}.{violation}"))
    });
    let found = host_permissions::join_findings(found)?;
    Some(format!("PodSecurity \"{level}:latest\": {found}"))
}

/// The spec of a Task, or of a member of a TaskGroup.
pub(super) struct ChangedSpec<'a> {
    pointer: String,
    /// As messages name it.
    path: String,
    pub(super) spec: Cow<'a, TaskSpec>,
}

/// Returns each spec whose process is new or has changed in more than its resources. A spec that
/// cannot be decoded is left out, and `decodable.rs` rejects it.
pub(super) fn changed_specs<'a>(
    resource: &ResourceDescriptor,
    object: &'a DraftObject,
    old: Option<&Value>,
) -> Vec<ChangedSpec<'a>> {
    let group = LazyCell::new(|| object.spec::<TaskGroupSpec>().ok());
    let mut changed = Vec::new();
    for (index, embedded) in specs::all(resource, object, old).into_iter().enumerate() {
        if keeps_process(&embedded) {
            continue;
        }
        let spec = if resource.kind == "Task" {
            object.spec().ok().map(Cow::Borrowed)
        } else {
            member_spec(*group, index, embedded.now)
        };
        if let Some(spec) = spec {
            changed.push(ChangedSpec {
                pointer: embedded.pointer,
                path: embedded.path,
                spec,
            });
        }
    }
    changed
}

fn keeps_process(spec: &EmbeddedTaskSpec<'_>) -> bool {
    let Some(old) = spec.before else {
        return false;
    };
    let is_same = lifecycle::restarting_fields()
        .filter(|name| !matches!(*name, "resources" | "limits"))
        .all(|name| old.get(name) == spec.now.get(name));
    // Fails closed: no check has seen a spec that does not decode, so its repair counts as a change.
    is_same && (old == spec.now || codec::from_value::<TaskSpec>(old).is_ok())
}

fn member_spec<'a>(
    group: Option<&'a TaskGroupSpec>,
    index: usize,
    json: &Value,
) -> Option<Cow<'a, TaskSpec>> {
    let mut spec = match group {
        Some(group) => Cow::Borrowed(&group.tasks.get(index)?.spec),
        // Before validation, a member may decode although its group does not.
        None => Cow::Owned(codec::from_value::<TaskSpec>(json).ok()?),
    };
    // The controllers do not pass this field of a group's entry on to its task.
    if spec.executor.is_some() {
        spec.to_mut().executor = None;
    }
    Some(spec)
}
