//! Admission of host access for a task or each member of a group. [`confine`] picks the less
//! privileged option where the spec leaves the choice open. [`check`] then checks the result
//! against the writer's permissions and the namespace's Pod Security levels.
//!
//! Both skip unchanged processes, so that other users may stop a task or change its priority.

use std::collections::{BTreeMap, BTreeSet};

use k8s_openapi::api::core::v1::SeccompProfile;
use manifests::kinds::{GROUP, TaskSpec};
use manifests::lifecycle;
use objects::registry::ResourceDescriptor;
use objects::status::StatusError;
use objects::{keys, metadata};
use serde::Deserialize;
use serde_json::Value;

use super::host_permissions::{self, AGENT_USERS, CAPABILITIES, PRIVILEGED};
use super::parent;
use crate::authorize::is_superuser;
use crate::kinds::task::pod_security::{self, PodSecurityLevel, PodSecurityLevels};
use crate::kinds::task::process::{self, namespace_user_conflict};
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteContext};

const NAMESPACE_USER: &str = "namespaceUser";

const MAY_RAISE_RLIMITS: &str = "mayRaiseRlimits";

/// Keeps `namespaceUser: true` if an update leaves it out. Otherwise an administrator who applies a tenant's manifest
/// again would run its command as root.
pub(crate) fn keep_namespace_user(resource: &ResourceDescriptor, object: &mut Value, old: &Value) {
    let confined = specs(resource, object, Some(old)).into_iter();
    let confined =
        confined.filter(|spec| spec.before.is_some_and(|old| old[NAMESPACE_USER] == true));
    let pointers: Vec<String> = confined.map(|spec| spec.pointer).collect();
    for pointer in pointers {
        if let Some(Value::Object(spec)) = object.pointer_mut(&pointer) {
            spec.entry(NAMESPACE_USER).or_insert(true.into());
        }
    }
}

/// Runs commands without an image as the namespace's user, unless the writer and the namespace allow the agent's.
/// Gives images a network of their own where the namespace forbids the host's. Decides whether a
/// Mesos task may raise hard rlimits.
pub(crate) fn confine(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &mut Value,
    old: Option<&Value>,
) {
    let namespace = write.namespace.as_deref().unwrap_or_default();
    let is_enforced = levels(staged, namespace).enforce > PodSecurityLevel::Privileged;
    // `spec.mesos` cannot change later. Only the agent knows whether an rlimit exceeds its own.
    if let Some(Value::Object(own)) = object.pointer_mut("/spec/mesos/container")
        && old.is_none()
    {
        own.remove(MAY_RAISE_RLIMITS);
        let may_raise = || host_permissions::may_use(namespace, context, CAPABILITIES);
        if own.contains_key("rlimits") && !is_enforced && may_raise() {
            own.insert(MAY_RAISE_RLIMITS.to_owned(), true.into());
        }
    }
    if !is_enforced && host_permissions::may_use(namespace, context, AGENT_USERS) {
        return;
    }
    for (pointer, _, spec) in changed_specs(&write.resource, object, old) {
        let Some(fields) = object.pointer_mut(&pointer) else {
            continue;
        };
        if spec.has_host_command()
            && spec.namespace_user.is_none()
            && namespace_user_conflict(&spec).is_none()
        {
            fields[NAMESPACE_USER] = true.into();
        }
        let has_image = process::all(&spec).iter().any(|one| one.image.is_some());
        if is_enforced && has_image && spec.network.as_ref().is_none_or(|own| own.mode.is_empty()) {
            fields["network"]["mode"] = "Bridge".into();
        }
    }
}

/// Confines the Task of a new Pod like any other. Kubernetes' default of no seccomp filter needs the
/// permission `privileged`; everybody else gets the default filter.
pub(crate) fn confine_pod(
    staged: &mut StagedTxn,
    namespace: &str,
    context: &WriteContext<'_>,
    spec: &mut TaskSpec,
) {
    let is_enforced = levels(staged, namespace).enforce > PodSecurityLevel::Privileged;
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
    }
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

/// Checks the template of a workload, given with its path. Returns warnings. As in Kubernetes, the
/// enforced level rejects only the Pods, because a webhook may still complete them.
///
/// # Errors
/// 403, listing the missing permissions.
pub(crate) fn check_template(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    name: &str,
    spec: (String, TaskSpec),
) -> Result<Vec<String>, StatusError> {
    let (namespace, specs) = (write.namespace.as_deref().unwrap_or_default(), [spec]);
    if let Some(text) = host_permissions::missing_permissions(namespace, context, &specs) {
        return Err(StatusError::forbidden(
            &write.resource.group_resource(),
            name,
            &text,
        ));
    }
    let levels = levels(staged, namespace);
    let found = violations(levels.enforce, &specs).or_else(|| violations(levels.warn, &specs));
    Ok(found
        .map(|text| format!("would violate {text}"))
        .into_iter()
        .collect())
}

/// Checks the processes that a write creates or changes. Returns warnings.
///
/// # Errors
/// 403, listing the missing permissions or the violations of the enforced level.
pub(crate) fn check(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    object: &Value,
    old: Option<&Value>,
) -> Result<Vec<String>, StatusError> {
    if old.is_none() && write.resource.group == GROUP && write.resource.kind == "Task" {
        let namespace = write.namespace.as_deref().unwrap_or_default();
        parent::check(staged, namespace, context, object)?;
    }
    let specs = || {
        let changed = changed_specs(&write.resource, object, old).into_iter();
        changed.map(|(_, path, spec)| (path, spec)).collect()
    };
    check_specs(
        staged,
        write,
        context,
        metadata::text(object, "name"),
        specs,
    )
}

/// Like [`check`], for these specs, each with its path.
///
/// # Errors
/// As for [`check`].
pub(crate) fn check_specs(
    staged: &mut StagedTxn,
    write: &ObjectWrite,
    context: &WriteContext<'_>,
    name: &str,
    specs: impl FnOnce() -> Vec<(String, TaskSpec)>,
) -> Result<Vec<String>, StatusError> {
    let (resource, namespace) = (
        &write.resource,
        write.namespace.as_deref().unwrap_or_default(),
    );
    let levels = levels(staged, namespace);
    if levels == PodSecurityLevels::default() && is_superuser(context.requester()) {
        return Ok(Vec::new());
    }
    let specs = specs();
    let forbidden = |text: &str| StatusError::forbidden(&resource.group_resource(), name, text);
    if let Some(text) = host_permissions::missing_permissions(namespace, context, &specs) {
        return Err(forbidden(&text));
    }
    if let Some(text) = violations(levels.audit, &specs)
        && let Some(webhook_calls) = context.admission.webhook_calls
    {
        let text = format!("would violate {text}");
        webhook_calls
            .with_annotations(|notes| notes.add(pod_security::PREFIX, "audit-violations", &text));
    }
    if let Some(text) = violations(levels.enforce, &specs) {
        return Err(forbidden(&format!("violates {text}")));
    }
    let warning = violations(levels.warn, &specs).map(|text| format!("would violate {text}"));
    Ok(warning.into_iter().collect())
}

fn levels(staged: &mut StagedTxn, name: &str) -> PodSecurityLevels {
    let namespace = staged.read(&keys::object("", "namespaces", None, name));
    namespace
        .map(|found| PodSecurityLevels::from_namespace(&found))
        .unwrap_or_default()
}

/// The level and what violates it, in Kubernetes' form.
fn violations(level: PodSecurityLevel, specs: &[(String, TaskSpec)]) -> Option<String> {
    let found = specs.iter().flat_map(|(path, spec)| {
        let found = level.violations(spec).into_iter();
        found.map(move |violation| format!("{path}.{violation}"))
    });
    let found = host_permissions::join_findings(found)?;
    Some(format!("PodSecurity \"{level}:latest\": {found}"))
}

/// The spec of a task in an object.
struct EmbeddedTaskSpec<'a> {
    /// Its JSON pointer.
    pointer: String,
    /// Its path, as messages name it.
    path: String,
    before: Option<&'a Value>,
}

fn specs<'a>(
    resource: &ResourceDescriptor,
    object: &Value,
    old: Option<&'a Value>,
) -> Vec<EmbeddedTaskSpec<'a>> {
    match (resource.group.as_str(), resource.kind.as_str()) {
        (GROUP, "Task") => vec![EmbeddedTaskSpec {
            pointer: "/spec".to_owned(),
            path: "spec".to_owned(),
            before: old.map(|old| &old["spec"]),
        }],
        (GROUP, "TaskGroup") => {
            let known = old.into_iter().flat_map(members);
            let known: BTreeMap<_, _> = known.map(|one| (one["name"].as_str(), one)).collect();
            let specs = members(object)
                .enumerate()
                .map(|(n, member)| EmbeddedTaskSpec {
                    pointer: format!("/spec/tasks/{n}/spec"),
                    path: format!("spec.tasks[{n}].spec"),
                    before: known.get(&member["name"].as_str()).map(|&one| &one["spec"]),
                });
            specs.collect()
        }
        _ => Vec::new(),
    }
}

fn members(group: &Value) -> impl Iterator<Item = &Value> {
    group["spec"]["tasks"].as_array().into_iter().flatten()
}

/// Returns the pointer, path and content of each spec whose process is new or has changed in more
/// than its resources. A spec that cannot be decoded is rejected by the schema.
fn changed_specs(
    resource: &ResourceDescriptor,
    object: &Value,
    old: Option<&Value>,
) -> Vec<(String, String, TaskSpec)> {
    let changed = specs(resource, object, old).into_iter().filter_map(|spec| {
        let now = object.pointer(&spec.pointer)?;
        let mut shaping =
            lifecycle::restarting_fields().filter(|name| !matches!(*name, "resources" | "limits"));
        if spec
            .before
            .is_some_and(|old| shaping.all(|name| old.get(name) == now.get(name)))
        {
            return None;
        }
        let mut content = TaskSpec::deserialize(now).ok()?;
        // The controllers do not pass this field of a group's entry on to its task.
        content.executor = content.executor.filter(|_| resource.kind == "Task");
        Some((spec.pointer, spec.path, content))
    });
    changed.collect()
}
