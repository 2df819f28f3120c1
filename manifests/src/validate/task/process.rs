//! What a task runs: one process, containers, or nothing because an executor runs it.

use k8s_openapi::api::core::v1::Container;

use crate::kinds::TaskSpec;
use crate::validate::ValueAtPath;
use crate::validate::causes::FieldCauses;
use crate::validate::container::ListedContainer;
use crate::validate::container::is_confining_label;
use crate::validate::volumes::without_parent;

/// Task fields that describe its single process. With `containers`, they are set per container
/// instead.
const SINGLE_PROCESS_FIELDS: [&str; 12] = [
    "command",
    "args",
    "image",
    "imagePullPolicy",
    "workingDir",
    "env",
    "envFrom",
    "volumeMounts",
    "startupProbe",
    "readinessProbe",
    "livenessProbe",
    "lifecycle",
];

/// Whether the top level of the spec describes a process.
pub(super) fn is_single(task: &TaskSpec) -> bool {
    task.containers.is_empty() && task.executor.is_none()
}

/// Returns the task's ports, and its single process if it has one, as a container.
pub(super) fn top_level_container(task: &TaskSpec) -> Container {
    let only_ports = Container {
        name: "main".to_owned(),
        ports: Some(task.ports.clone()),
        ..Container::default()
    };
    if !is_single(task) {
        return only_ports;
    }
    Container {
        command: Some(task.command.clone()),
        image: task.image.clone(),
        image_pull_policy: task.image_pull_policy.clone(),
        working_dir: task.working_dir.clone(),
        env_from: Some(task.env_from.clone()),
        volume_mounts: Some(task.volume_mounts.clone()),
        startup_probe: task.startup_probe.as_deref().cloned(),
        readiness_probe: task.readiness_probe.as_deref().cloned(),
        liveness_probe: task.liveness_probe.as_deref().cloned(),
        lifecycle: task.lifecycle.as_deref().cloned(),
        ..only_ports
    }
}

pub(super) fn validate(
    causes: &mut FieldCauses,
    spec: &ValueAtPath<'_>,
    task: &TaskSpec,
    processes: &[ListedContainer<'_>],
) {
    let mut forbid = |names: &[&str], reason: &str| {
        for field in names.iter().map(|name| spec.field(name)).filter(is_set) {
            causes.forbidden(field.path, reason);
        }
    };
    if task.executor.is_some() {
        let reason = "spec.executor runs this task; leave out one of the two";
        forbid(&["command", "image", "containers"], reason);
    } else if !task.containers.is_empty() {
        let reason = "may not be set together with spec.containers; set it on each container";
        forbid(&SINGLE_PROCESS_FIELDS, reason);
    }
    // The agent supplies the process of a default executor.
    let is_default_executor = spec.value["mesos"]["executor"]["type"] == "DEFAULT";
    for (_, path, container) in processes {
        let has_default = container.image.is_some() || is_default_executor && *path == spec.path;
        program(causes, path, container, has_default);
        unsupported_fields(causes, path, container);
        hooks(causes, path, container);
    }
    super::rlimits::validate(causes, &spec.field("rlimits").path, task);
    // Only a container with an image has a process 1 of its own.
    if task.init_process.is_some() && processes.iter().all(|(.., one)| one.image.is_none()) {
        let reason = "applies only to images; leave it out";
        causes.invalid(spec.field("initProcess").path, task.init_process, reason);
    }
}

fn program(causes: &mut FieldCauses, path: &str, container: &Container, has_default: bool) {
    match container.command.iter().flatten().next() {
        None if !has_default => {
            let reason = r#"the command to run, e.g. ["/bin/sh", "-c", "echo hello"]"#;
            causes.required(format!("{path}.command"), reason);
        }
        Some(name) if name.is_empty() => {
            let reason = "the program name must not be empty";
            causes.invalid(format!("{path}.command[0]"), name, reason);
        }
        Some(_) | None => {}
    }
    let is_blank = |c: char| c.is_whitespace() || c.is_control();
    if let Some(image) = container.image.as_ref().filter(|it| it.contains(is_blank)) {
        let reason = "an image name must not contain spaces, e.g. busybox:1.36";
        causes.invalid(format!("{path}.image"), image, reason);
    }
    let directory = container.working_dir.as_deref();
    causes.name(format!("{path}.workingDir"), directory, without_parent);
}

/// Rejects the fields that only a Pod acts on, so that they are not silently ignored.
fn unsupported_fields(causes: &mut FieldCauses, path: &str, container: &Container) {
    let mut forbid = |field: &str, is_set: bool, advice: &str| {
        if is_set {
            causes.forbidden(format!("{path}.{field}"), advice);
        }
    };
    let security = container.security_context.as_ref();
    let resources = container.resources.as_ref();
    let labels = security.and_then(|it| it.se_linux_options.as_ref());
    forbid(
        "resizePolicy",
        container.resize_policy.is_some(),
        "not supported, because changing resources always restarts the task; leave it out",
    );
    forbid(
        "restartPolicyRules",
        container.restart_policy_rules.is_some(),
        "not supported; use restartPolicy, which applies to every exit code",
    );
    forbid(
        "resources.claims",
        resources.is_some_and(|it| it.claims.is_some()),
        "resource claims are not supported; request devices in resources.limits",
    );
    forbid(
        "securityContext.seLinuxOptions",
        labels.is_some_and(is_confining_label),
        "SELinux confines no container; leave it out, or use the type spc_t",
    );
    forbid(
        "stdinOnce",
        container.stdin_once == Some(true),
        "stdin always stays open while the process runs; leave it out",
    );
}

fn hooks(causes: &mut FieldCauses, path: &str, container: &Container) {
    let Some(all) = &container.lifecycle else {
        return;
    };
    for (name, hook) in [("postStart", &all.post_start), ("preStop", &all.pre_stop)] {
        if hook.as_ref().is_some_and(|hook| hook.http_get.is_some()) {
            let path = format!("{path}.lifecycle.{name}.httpGet");
            causes.forbidden(path, "only exec and sleep hooks are supported");
        }
    }
}

/// Returns false for null and for empty lists and maps.
fn is_set(at: &ValueAtPath<'_>) -> bool {
    let list = at.value.as_array().map(Vec::is_empty);
    let map = at.value.as_object().map(serde_json::Map::is_empty);
    !at.value.is_null() && list != Some(true) && map != Some(true)
}
