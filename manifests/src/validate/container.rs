//! Validates a task's command, image, containers and security settings.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{SemanticValidator, ValueAtPath};
use crate::schema::FieldError;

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

/// Kubernetes container fields that Stoa does not support, each with advice. They are rejected so
/// that they are not silently ignored.
const UNSUPPORTED: [(&str, &str); 9] = [
    (
        "volumeDevices",
        "block devices are not supported; mount a volume",
    ),
    (
        "resizePolicy",
        "not supported, because changing resources always restarts the task; leave it out",
    ),
    (
        "restartPolicyRules",
        "not supported; use restartPolicy, which applies to every exit code",
    ),
    (
        "resources.claims",
        "resource claims are not supported; request devices in resources.limits",
    ),
    (
        "securityContext.seLinuxOptions",
        "SELinux labels are not supported; leave it out",
    ),
    (
        "securityContext.appArmorProfile",
        "AppArmor profiles are not supported; use seccompProfile",
    ),
    (
        "securityContext.windowsOptions",
        "tasks run on Linux; leave it out",
    ),
    (
        "securityContext.procMount",
        "/proc is always masked; leave it out",
    ),
    (
        "stdinOnce",
        "stdin always stays open while the process runs; leave it out",
    ),
];

/// The container name of a task's single process.
const MAIN_CONTAINER: &str = "main";

/// The error for `runAsNonRoot` combined with the root user.
const NON_ROOT_ERROR: &str = "conflicts with running as root";

/// Fields of a `securityContext` that choose a user or a group, or grant privileges.
const PRIVILEGE_FIELDS: [&str; 6] = [
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "fsGroup",
    "privileged",
    "allowPrivilegeEscalation",
];

/// The error for combining those fields with `namespaceUser`.
const NAMESPACE_USER_ERROR: &str = "a command without an image runs as the unprivileged user of its namespace \
                              (spec.namespaceUser); leave this out, or set it on a container with an image";

/// The image pull policies.
const PULL_POLICIES: [&str; 3] = ["Always", "IfNotPresent", "Never"];

impl SemanticValidator {
    /// Validates that a task has a command or image, or containers, or an executor.
    pub(super) fn program(&mut self, spec: &ValueAtPath<'_>) {
        let has_containers = is_set(&spec.field("containers"));
        if spec.field("executor").text().is_some() {
            for name in ["command", "image", "containers"] {
                let field = spec.field(name);
                if is_set(&field) {
                    let reason = "spec.executor runs this task; leave out one of the two";
                    self.errors.push(FieldError::forbidden(field.path, reason));
                }
            }
        } else if has_containers {
            for field in SINGLE_PROCESS_FIELDS.map(|name| spec.field(name)) {
                if is_set(&field) {
                    let reason =
                        "may not be set together with spec.containers; set it on each container";
                    self.errors.push(FieldError::forbidden(field.path, reason));
                }
            }
        } else {
            // The agent supplies the process of a default executor.
            let is_default_executor = spec.value["mesos"]["executor"]["type"] == "DEFAULT";
            let is_optional = is_default_executor || is_set(&spec.field("image"));
            self.command(&spec.field("command"), is_optional);
            self.process(spec, spec);
        }
        self.containers(spec, has_containers);
        self.security(&spec.field("securityContext"));
        self.user(spec);
        self.user_namespace(spec, has_containers);
        self.namespace_user(spec, has_containers);
        self.init_process(spec);
        self.ports(spec);
    }

    /// Validates a command. It is optional if `has_image`, because the image may provide one.
    fn command(&mut self, command: &ValueAtPath<'_>, has_image: bool) {
        if command.items().next().is_none() {
            let absent = command.value.is_null() || command.value.is_array();
            if absent && !has_image {
                let reason = r#"the command to run, e.g. ["/bin/sh", "-c", "echo hello"]"#;
                self.errors
                    .push(FieldError::required(command.path.clone(), reason));
            }
            return;
        }
        let first = command.items().next();
        if let Some(first) = first.filter(|word| word.text() == Some("")) {
            self.invalid(&first, "the program name must not be empty");
        }
        self.forbid_nul(command);
    }

    fn forbid_nul(&mut self, words: &ValueAtPath<'_>) {
        for word in words.items() {
            if word.text().is_some_and(|text| text.contains('\0')) {
                self.invalid(&word, "must not contain a NUL character");
            }
        }
    }

    /// Validates the fields that a single-process task and a container have in common.
    fn process(&mut self, spec: &ValueAtPath<'_>, process: &ValueAtPath<'_>) {
        self.forbid_nul(&process.field("args"));
        self.image(process);
        let dir = process.field("workingDir");
        if dir.text().is_some_and(has_dotdot_or_nul) {
            self.invalid(&dir, "must not contain '..'; write a path such as /srv/app");
        }
        for source in process.field("envFrom").items() {
            self.one_of(&source, &["configMapRef", "secretRef"], "an entry");
        }
        self.mounts(process, spec);
        self.probes_and_hooks(spec, process);
    }

    fn image(&mut self, process: &ValueAtPath<'_>) {
        let image = process.field("image");
        let odd = |c: char| c.is_whitespace() || c.is_control();
        if image.text().is_some_and(|text| text.contains(odd)) {
            self.invalid(
                &image,
                "an image name must not contain spaces, e.g. busybox:1.36",
            );
        }
        self.enum_value(&process.field("imagePullPolicy"), &PULL_POLICIES);
    }

    fn containers(&mut self, spec: &ValueAtPath<'_>, has_containers: bool) {
        let mut names = BTreeSet::new();
        if !has_containers {
            names.insert(MAIN_CONTAINER);
        }
        for list in ["initContainers", "containers"] {
            for container in spec.field(list).items() {
                let name = container.field("name");
                match name.text() {
                    Some("") => {
                        let reason = "the container's name, e.g. \"web\"";
                        self.errors.push(FieldError::required(name.path, reason));
                    }
                    Some(text) if !names.insert(text) => self
                        .errors
                        .push(FieldError::duplicate(name.path.clone(), name.value)),
                    Some(_) => self.label(&name),
                    None => {}
                }
                self.container(spec, &container);
            }
        }
    }

    fn container(&mut self, spec: &ValueAtPath<'_>, container: &ValueAtPath<'_>) {
        for (path, instead) in UNSUPPORTED {
            let mut fields = path.split('.');
            let outer = container.field(fields.next().unwrap_or_default());
            let field = fields.fold(outer, |at, name| at.field(name));
            // The Kubernetes API server writes these default values into every Pod.
            let is_default = matches!(field.text(), Some("" | "Default"));
            if is_set(&field) && !is_default && field.value != false {
                self.errors.push(FieldError::forbidden(field.path, instead));
            }
        }
        self.command(
            &container.field("command"),
            is_set(&container.field("image")),
        );
        self.process(spec, container);
        self.container_env(&container.field("env"));
        let restart_policy = container.field("restartPolicy");
        self.enum_value(&restart_policy, &["Always", "OnFailure", "Never"]);
        let size = container.field("resources");
        let limits = size.field("limits");
        let requested = self.resources(&size.field("requests"));
        let limit_amounts = self.resources(&limits);
        if let (Some(requested), Some(limit_amounts)) = (requested, limit_amounts) {
            self.at_min(&limits, &limit_amounts, &requested, "the request");
        }
        self.security(&container.field("securityContext"));
    }

    /// Validates a container's `env` list, whose values may come from `valueFrom`.
    fn container_env(&mut self, env: &ValueAtPath<'_>) {
        for variable in env.items() {
            let (name, value) = (variable.field("name"), variable.field("value"));
            let plain = |b: u8| (b' '..=b'~').contains(&b) && b != b'=';
            if name
                .text()
                .is_some_and(|text| text.is_empty() || !text.bytes().all(plain))
            {
                self.invalid(&name, "a variable name must be printable ASCII without '='");
            }
            if value.text().is_some_and(|text| text.contains('\0')) {
                let reason = "must not contain a NUL character";
                let error = FieldError::invalid(value.path.clone(), &"<hidden>".into(), reason);
                self.errors.push(error);
            }
            let from = variable.field("valueFrom");
            if from.value.is_null() {
                continue;
            }
            if value.text().is_some_and(|text| !text.is_empty()) {
                let reason = "may not be set together with value";
                self.errors
                    .push(FieldError::forbidden(from.path.clone(), reason));
            }
            let sources = [
                "configMapKeyRef",
                "secretKeyRef",
                "fieldRef",
                "resourceFieldRef",
            ];
            self.one_of(&from, &sources, "a variable");
        }
    }

    /// Validates `user`, which applies to the whole task and excludes `runAsUser` and `runAsGroup`.
    fn user(&mut self, spec: &ValueAtPath<'_>) {
        let user = spec.field("user");
        let Some(text) = user.text() else {
            return;
        };
        if !is_user(text) {
            let reason = "is not a valid user; write a name or uid, e.g. app or 1000:1000";
            self.invalid(&user, reason);
        }
        let context = spec.field("securityContext");
        for field in ["runAsUser", "runAsGroup"].map(|name| context.field(name)) {
            if !field.value.is_null() {
                let reason = "may not be set together with spec.user";
                self.errors.push(FieldError::forbidden(field.path, reason));
            }
        }
        let non_root = context.field("runAsNonRoot");
        let name = text.split(':').next().unwrap_or(text);
        if non_root.value == true && matches!(name, "root" | "0") {
            self.invalid(&non_root, NON_ROOT_ERROR);
        }
    }

    /// Only a container with an image has a process 1 of its own.
    fn init_process(&mut self, spec: &ValueAtPath<'_>) {
        let init_process = spec.field("initProcess");
        let lists = ["initContainers", "containers"].map(|name| spec.field(name));
        let has_image = |process: &ValueAtPath<'_>| is_set(&process.field("image"));
        let mut containers = lists.iter().flat_map(ValueAtPath::items);
        if init_process.value.is_boolean()
            && !has_image(spec)
            && !containers.any(|one| has_image(&one))
        {
            self.invalid(&init_process, "applies only to images; leave it out");
        }
    }

    /// A user namespace (`hostUsers: false`) requires that every process has an image and that none
    /// is privileged.
    fn user_namespace(&mut self, spec: &ValueAtPath<'_>, has_containers: bool) {
        let host_users = spec.field("hostUsers");
        if host_users.value != false {
            return;
        }
        let lists = ["initContainers", "containers"].map(|name| spec.field(name));
        let containers: Vec<ValueAtPath<'_>> = lists.iter().flat_map(ValueAtPath::items).collect();
        let lacks_image = |process: &ValueAtPath<'_>| !is_set(&process.field("image"));
        if !has_containers && lacks_image(spec) || containers.iter().any(lacks_image) {
            self.invalid(
                &host_users,
                "a user namespace needs an image for every process",
            );
        }
        for process in containers.iter().chain([spec]) {
            let privileged = process.field("securityContext").field("privileged");
            if privileged.value == true {
                let reason = "spec.hostUsers is false; leave out one of the two";
                self.errors
                    .push(FieldError::forbidden(privileged.path, reason));
            }
        }
    }

    /// The namespace's user has one group and no privileges. Containers with an image may still set
    /// their own.
    fn namespace_user(&mut self, spec: &ValueAtPath<'_>, has_containers: bool) {
        if spec.field("namespaceUser").value != true {
            return;
        }
        let lacks_image = |process: &ValueAtPath<'_>| !is_set(&process.field("image"));
        let lists = ["initContainers", "containers"].map(|name| spec.field(name));
        let on_host: Vec<ValueAtPath<'_>> = lists
            .iter()
            .flat_map(ValueAtPath::items)
            .filter(lacks_image)
            .collect();
        let is_command = !has_containers && spec.field("executor").text().is_none();
        if on_host.is_empty() && !(is_command && lacks_image(spec)) {
            return;
        }
        let mut fields = vec![spec.field("user")];
        for process in on_host.iter().chain([spec]) {
            let context = process.field("securityContext");
            fields.extend(PRIVILEGE_FIELDS.map(|name| context.field(name)));
            fields.push(context.field("capabilities").field("add"));
        }
        for field in fields {
            if is_set(&field) && field.value != false {
                self.errors
                    .push(FieldError::forbidden(field.path, NAMESPACE_USER_ERROR));
            }
        }
    }

    fn security(&mut self, context: &ValueAtPath<'_>) {
        let non_root = context.field("runAsNonRoot");
        if non_root.value == true && context.field("runAsUser").value == 0 {
            self.invalid(&non_root, NON_ROOT_ERROR);
        }
        let (privileged, escalation) = (
            context.field("privileged"),
            context.field("allowPrivilegeEscalation"),
        );
        if privileged.value == true && escalation.value == false {
            self.invalid(&escalation, "may not be false when privileged is true");
        }
        let profile = context.field("seccompProfile");
        let (form, file) = (profile.field("type"), profile.field("localhostProfile"));
        self.enum_value(&form, &["RuntimeDefault", "Unconfined", "Localhost"]);
        if form.text() == Some("Localhost") && file.text().is_none_or(str::is_empty) {
            let reason = "the path of the profile on the agent";
            self.errors.push(FieldError::required(file.path, reason));
        }
    }

    /// Validates that exactly one of these fields is set.
    pub(super) fn one_of(&mut self, parent: &ValueAtPath<'_>, names: &[&str], what: &str) {
        let given = names
            .iter()
            .filter(|name| !parent.field(name).value.is_null());
        if given.count() != 1 {
            let reason = format!("{what} must have exactly one of {}", names.join(", "));
            self.invalid(parent, &reason);
        }
    }

    /// Validates that the value, if set, is one of `words`.
    pub(super) fn enum_value(&mut self, at: &ValueAtPath<'_>, words: &[&str]) {
        if at
            .text()
            .is_some_and(|text| !text.is_empty() && !words.contains(&text))
        {
            let words: Vec<Value> = words.iter().map(|word| (*word).into()).collect();
            let error = FieldError::unsupported(at.path.clone(), at.value, &words);
            self.errors.push(error);
        }
    }
}

/// Returns false for null and for empty lists and maps.
pub(super) fn is_set(at: &ValueAtPath<'_>) -> bool {
    let list = at.value.as_array().map(Vec::is_empty);
    let map = at.value.as_object().map(serde_json::Map::is_empty);
    !at.value.is_null() && list != Some(true) && map != Some(true)
}

/// Returns true for a user name or uid with an optional group.
fn is_user(text: &str) -> bool {
    let is_word = |part: &str| !part.is_empty() && !part.contains(|c: char| c.is_whitespace());
    text.split(':').count() <= 2 && text.split(':').all(is_word)
}

/// Returns true for an absolute path without `..`.
pub(super) fn is_clean_absolute_path(path: &str) -> bool {
    path.starts_with('/') && !has_dotdot_or_nul(path)
}

/// Returns true if a path contains `..` or a NUL character.
pub(super) fn has_dotdot_or_nul(path: &str) -> bool {
    path.contains('\0') || path.split('/').any(|part| part == "..")
}
