//! The users and privileges of a task's processes.

use k8s_openapi::api::core::v1::SecurityContext;

use crate::kinds::{Security, TaskSpec};
use crate::validate::causes::FieldCauses;
use crate::validate::container::ListedContainer;
use crate::validate::security;

/// The error for `runAsNonRoot` combined with the root user.
const NON_ROOT_ERROR: &str = "conflicts with running as root";

/// The error for choosing a user or a group, or for granting privileges, with `namespaceUser`.
const NAMESPACE_USER_ERROR: &str = "a command without an image runs as the unprivileged user of its \
    namespace (spec.namespaceUser); leave this out, or set it on a container with an image";

pub(super) fn validate(
    causes: &mut FieldCauses,
    path: &str,
    task: &TaskSpec,
    processes: &[ListedContainer<'_>],
) {
    causes.below(path, |causes| {
        user(causes, task);
        if task.host_users == Some(false) && (task.has_host_command() || task.executor.is_some()) {
            causes.invalid(
                "hostUsers",
                false,
                "a user namespace needs an image for every process",
            );
        }
        if let Some(defaults) = &task.security_context {
            task_context(causes, task, defaults);
        }
    });
    for (_, path, container) in processes {
        let Some(own) = &container.security_context else {
            continue;
        };
        causes.below(path, |causes| {
            context(causes, task, own);
            if task.namespace_user == Some(true) && container.image.is_none() {
                forbid_privileges(causes, own);
            }
        });
    }
}

/// Validates `user`, which applies to the whole task and excludes `runAsUser` and `runAsGroup`.
fn user(causes: &mut FieldCauses, task: &TaskSpec) {
    let Some(user) = &task.user else { return };
    let is_word = |part: &str| !part.is_empty() && !part.contains(char::is_whitespace);
    if user.split(':').count() > 2 || !user.split(':').all(is_word) {
        let reason = "is not a valid user; write a name or uid, e.g. app or 1000:1000";
        causes.invalid("user", user, reason);
    }
    if task.runs_as_namespace_user() {
        causes.forbidden("user", NAMESPACE_USER_ERROR);
    }
    let Some(context) = &task.security_context else {
        return;
    };
    let ids = [
        ("runAsUser", context.run_as_user.is_some()),
        ("runAsGroup", context.run_as_group.is_some()),
    ];
    forbid(causes, &ids, "may not be set together with spec.user");
    if context.run_as_non_root == Some(true) && matches!(user.split(':').next(), Some("root" | "0"))
    {
        causes.invalid("securityContext.runAsNonRoot", true, NON_ROOT_ERROR);
    }
}

/// Validates the settings that every process of the task inherits.
fn task_context(causes: &mut FieldCauses, task: &TaskSpec, defaults: &Security) {
    // The schema bounds these ids, and Docker's parameters in a Mesos task may add any capability
    // beside `no-new-privileges`. So the shared rules see neither.
    let shared = SecurityContext {
        privileged: defaults.privileged,
        allow_privilege_escalation: defaults.allow_privilege_escalation,
        seccomp_profile: defaults.seccomp_profile.clone(),
        app_armor_profile: defaults.app_armor_profile.clone(),
        ..SecurityContext::default()
    };
    security::validate(causes, "securityContext", &shared);
    let whole = SecurityContext {
        run_as_user: defaults.run_as_user,
        run_as_group: defaults.run_as_group,
        run_as_non_root: defaults.run_as_non_root,
        capabilities: defaults.capabilities.clone(),
        ..shared
    };
    context(causes, task, &whole);
    if task.runs_as_namespace_user() {
        forbid_privileges(causes, &whole);
        let groups = [
            (
                "supplementalGroups",
                !defaults.supplemental_groups.is_empty(),
            ),
            ("fsGroup", defaults.fs_group.is_some()),
        ];
        forbid(causes, &groups, NAMESPACE_USER_ERROR);
    }
}

fn context(causes: &mut FieldCauses, task: &TaskSpec, own: &SecurityContext) {
    if own.run_as_non_root == Some(true) && own.run_as_user == Some(0) {
        causes.invalid("securityContext.runAsNonRoot", true, NON_ROOT_ERROR);
    }
    if own.privileged == Some(true) && task.host_users == Some(false) {
        let reason = "spec.hostUsers is false; leave out one of the two";
        causes.forbidden("securityContext.privileged", reason);
    }
}

/// The namespace's user has one group and no privileges.
fn forbid_privileges(causes: &mut FieldCauses, own: &SecurityContext) {
    let added = own.capabilities.as_ref().and_then(|all| all.add.as_ref());
    let fields = [
        ("runAsUser", own.run_as_user.is_some()),
        ("runAsGroup", own.run_as_group.is_some()),
        ("privileged", own.privileged == Some(true)),
        (
            "allowPrivilegeEscalation",
            own.allow_privilege_escalation == Some(true),
        ),
        ("capabilities.add", added.is_some()),
    ];
    forbid(causes, &fields, NAMESPACE_USER_ERROR);
}

fn forbid(causes: &mut FieldCauses, fields: &[(&str, bool)], reason: &str) {
    for (field, _) in fields.iter().filter(|(_, is_set)| *is_set) {
        causes.forbidden(format!("securityContext.{field}"), reason);
    }
}
