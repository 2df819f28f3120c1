//! What an image, and containers in place of a command, must mean.

use std::collections::BTreeSet;

use serde_json::Value;

use super::{At, Check};
use crate::schema::FieldError;

/// Fields of a task about its one process. With containers, each of them has its own.
const OF_ONE: [&str; 12] = [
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

/// Fields that Kubernetes has in a container and Stoa does not act on, and what to do instead. They are refused,
/// so that nobody relies on them.
const UNKNOWN: [(&str, &str); 9] = [
    (
        "volumeDevices",
        "Stoa passes no block devices on; mount a volume",
    ),
    (
        "resizePolicy",
        "a change of resources starts the task anew; leave it out",
    ),
    (
        "restartPolicyRules",
        "write restartPolicy, which counts for every exit code",
    ),
    (
        "resources.claims",
        "Stoa has no claims; ask for devices by resources.limits",
    ),
    (
        "securityContext.seLinuxOptions",
        "Stoa sets no SELinux labels; leave it out",
    ),
    (
        "securityContext.appArmorProfile",
        "Stoa sets no AppArmor profiles; write seccompProfile",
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
        "input stays open as long as the process runs; leave it out",
    ),
];

/// The name of the one process of a task with a command.
const MAIN: &str = "main";

/// What is wrong with `runAsNonRoot` beside such a user.
const ROOT: &str = "the task asks for root at the same time";

/// Fields of a `securityContext` that choose a user or a group, or grant privileges.
const PRIVILEGES: [&str; 6] = [
    "runAsUser",
    "runAsGroup",
    "supplementalGroups",
    "fsGroup",
    "privileged",
    "allowPrivilegeEscalation",
];

/// Why those cannot be combined with `namespaceUser`.
const NAMESPACE_USER: &str = "a command without an image runs as the unprivileged user of its namespace \
                              (spec.namespaceUser); leave this out, or set it on a container with an image";

/// When an image is pulled.
const PULL: [&str; 3] = ["Always", "IfNotPresent", "Never"];

impl Check {
    /// A task has a command or an image, or containers, or an executor that runs it.
    pub(super) fn program(&mut self, spec: &At<'_>) {
        let several = is_given(&spec.field("containers"));
        if spec.field("executor").text().is_some() {
            for name in ["command", "image", "containers"] {
                let field = spec.field(name);
                if is_given(&field) {
                    let why = "spec.executor runs this task; leave out one of the two";
                    self.errors.push(FieldError::forbidden(field.path, why));
                }
            }
        } else if several {
            for field in OF_ONE.map(|name| spec.field(name)) {
                if is_given(&field) {
                    let why = "each of spec.containers has its own; write it there";
                    self.errors.push(FieldError::forbidden(field.path, why));
                }
            }
        } else {
            self.command(&spec.field("command"), is_given(&spec.field("image")));
            self.process(spec, spec);
        }
        self.containers(spec, several);
        self.security(&spec.field("securityContext"));
        self.user(spec);
        self.own_users(spec, several);
        self.namespace_user(spec, several);
        self.ports(spec);
    }

    /// `has_image`: it may bring a command of its own.
    fn command(&mut self, command: &At<'_>, has_image: bool) {
        if command.items().next().is_none() {
            let absent = command.value.is_null() || command.value.is_array();
            if absent && !has_image {
                let why = r#"a task runs something, e.g. ["/bin/sh", "-c", "echo hello"]"#;
                self.errors
                    .push(FieldError::required(command.path.clone(), why));
            }
            return;
        }
        let first = command.items().next();
        if let Some(first) = first.filter(|word| word.text() == Some("")) {
            self.invalid(&first, "the program has no name");
        }
        self.words(command);
    }

    fn words(&mut self, words: &At<'_>) {
        for word in words.items() {
            if word.text().is_some_and(|text| text.contains('\0')) {
                self.invalid(&word, "no system passes a NUL character to a program");
            }
        }
    }

    /// What the one process of a task and a container have in common.
    fn process(&mut self, spec: &At<'_>, process: &At<'_>) {
        self.words(&process.field("args"));
        self.image(process);
        let folder = process.field("workingDir");
        if folder.text().is_some_and(leads_back) {
            self.invalid(&folder, "leads back by '..'; write a path such as /srv/app");
        }
        for source in process.field("envFrom").items() {
            self.one_of(&source, &["configMapRef", "secretRef"], "an entry");
        }
        self.mounts(&process.field("volumeMounts"), &spec.field("volumes"));
        self.checks(spec, process);
    }

    fn image(&mut self, process: &At<'_>) {
        let image = process.field("image");
        let odd = |c: char| c.is_whitespace() || c.is_control();
        if image.text().is_some_and(|text| text.contains(odd)) {
            self.invalid(&image, "an image's name has no spaces, e.g. busybox:1.36");
        }
        self.word_of(&process.field("imagePullPolicy"), &PULL);
    }

    fn containers(&mut self, spec: &At<'_>, several: bool) {
        let mut names = BTreeSet::new();
        if !several {
            names.insert(MAIN);
        }
        for list in ["initContainers", "containers"] {
            for container in spec.field(list).items() {
                let name = container.field("name");
                match name.text() {
                    Some("") => {
                        let why = "by this name its log is read, e.g. \"web\"";
                        self.errors.push(FieldError::required(name.path, why));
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

    fn container(&mut self, spec: &At<'_>, container: &At<'_>) {
        for (path, instead) in UNKNOWN {
            let mut fields = path.split('.');
            let outer = container.field(fields.next().unwrap_or_default());
            let field = fields.fold(outer, |at, name| at.field(name));
            // As the API server of Kubernetes writes it into every Pod.
            let is_usual = matches!(field.text(), Some("" | "Default"));
            if is_given(&field) && !is_usual && field.value != false {
                self.errors.push(FieldError::forbidden(field.path, instead));
            }
        }
        self.command(
            &container.field("command"),
            is_given(&container.field("image")),
        );
        self.process(spec, container);
        self.variables(&container.field("env"));
        let again = container.field("restartPolicy");
        self.word_of(&again, &["Always", "OnFailure", "Never"]);
        let size = container.field("resources");
        let limits = size.field("limits");
        let asked = self.resources(&size.field("requests"));
        let ceiling = self.resources(&limits);
        if let (Some(asked), Some(ceiling)) = (asked, ceiling) {
            self.at_least(&limits, &ceiling, &asked, "what is asked for in requests");
        }
        self.security(&container.field("securityContext"));
    }

    /// A container's environment: a list, whose values may come from elsewhere.
    fn variables(&mut self, env: &At<'_>) {
        for variable in env.items() {
            let (name, value) = (variable.field("name"), variable.field("value"));
            let plain = |b: u8| (b' '..=b'~').contains(&b) && b != b'=';
            if name
                .text()
                .is_some_and(|text| text.is_empty() || !text.bytes().all(plain))
            {
                self.invalid(&name, "a variable's name is printable ASCII without '='");
            }
            if value.text().is_some_and(|text| text.contains('\0')) {
                let why = "no system passes a NUL character to a program";
                let error = FieldError::invalid(value.path.clone(), &"<hidden>".into(), why);
                self.errors.push(error);
            }
            let from = variable.field("valueFrom");
            if from.value.is_null() {
                continue;
            }
            if value.text().is_some_and(|text| !text.is_empty()) {
                let why = "value says it already; leave out one of the two";
                self.errors
                    .push(FieldError::forbidden(from.path.clone(), why));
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

    /// `user` names the user for the task as a whole; its number may stand in `securityContext` instead.
    fn user(&mut self, spec: &At<'_>) {
        let user = spec.field("user");
        let Some(text) = user.text() else {
            return;
        };
        if !is_user(text) {
            let why = "is no user; write a name or number, e.g. app or 1000:1000";
            self.invalid(&user, why);
        }
        let context = spec.field("securityContext");
        for field in ["runAsUser", "runAsGroup"].map(|name| context.field(name)) {
            if !field.value.is_null() {
                let why = "spec.user says it already; leave out one of the two";
                self.errors.push(FieldError::forbidden(field.path, why));
            }
        }
        let ordinary = context.field("runAsNonRoot");
        let name = text.split(':').next().unwrap_or(text);
        if ordinary.value == true && matches!(name, "root" | "0") {
            self.invalid(&ordinary, ROOT);
        }
    }

    /// Users of its own are for a task whose processes all run in images, and without the rights of the machine's root.
    fn own_users(&mut self, spec: &At<'_>, several: bool) {
        let host_users = spec.field("hostUsers");
        if host_users.value != false {
            return;
        }
        let lists = ["initContainers", "containers"].map(|name| spec.field(name));
        let containers: Vec<At<'_>> = lists.iter().flat_map(At::items).collect();
        let lacks_image = |process: &At<'_>| !is_given(&process.field("image"));
        if !several && lacks_image(spec) || containers.iter().any(lacks_image) {
            self.invalid(
                &host_users,
                "a user namespace needs an image for every process",
            );
        }
        for process in containers.iter().chain([spec]) {
            let privileged = process.field("securityContext").field("privileged");
            if privileged.value == true {
                let why = "spec.hostUsers is false; leave out one of the two";
                self.errors
                    .push(FieldError::forbidden(privileged.path, why));
            }
        }
    }

    /// The user of a namespace has one group and no privileges. Containers with an image may still ask for their own.
    fn namespace_user(&mut self, spec: &At<'_>, several: bool) {
        if spec.field("namespaceUser").value != true {
            return;
        }
        let lacks_image = |process: &At<'_>| !is_given(&process.field("image"));
        let lists = ["initContainers", "containers"].map(|name| spec.field(name));
        let on_host: Vec<At<'_>> = lists
            .iter()
            .flat_map(At::items)
            .filter(lacks_image)
            .collect();
        let is_command = !several && spec.field("executor").text().is_none();
        if on_host.is_empty() && !(is_command && lacks_image(spec)) {
            return;
        }
        let mut fields = vec![spec.field("user")];
        for process in on_host.iter().chain([spec]) {
            let context = process.field("securityContext");
            fields.extend(PRIVILEGES.map(|name| context.field(name)));
            fields.push(context.field("capabilities").field("add"));
        }
        for field in fields {
            if is_given(&field) && field.value != false {
                self.errors
                    .push(FieldError::forbidden(field.path, NAMESPACE_USER));
            }
        }
    }

    fn security(&mut self, context: &At<'_>) {
        let ordinary = context.field("runAsNonRoot");
        if ordinary.value == true && context.field("runAsUser").value == 0 {
            self.invalid(&ordinary, ROOT);
        }
        let (all, gains) = (
            context.field("privileged"),
            context.field("allowPrivilegeEscalation"),
        );
        if all.value == true && gains.value == false {
            self.invalid(&gains, "a privileged process has all rights already");
        }
        let profile = context.field("seccompProfile");
        let (form, file) = (profile.field("type"), profile.field("localhostProfile"));
        self.word_of(&form, &["RuntimeDefault", "Unconfined", "Localhost"]);
        if form.text() == Some("Localhost") && file.text().is_none_or(str::is_empty) {
            let why = "the file of the profile on the agent";
            self.errors.push(FieldError::required(file.path, why));
        }
    }

    /// Exactly one of these fields is given.
    pub(super) fn one_of(&mut self, of: &At<'_>, names: &[&str], what: &str) {
        let given = names.iter().filter(|name| !of.field(name).value.is_null());
        if given.count() != 1 {
            let why = format!("{what} has exactly one of {}", names.join(", "));
            self.invalid(of, &why);
        }
    }

    /// One of these words, if there is any.
    pub(super) fn word_of(&mut self, at: &At<'_>, words: &[&str]) {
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

/// False for what says nothing: null, and empty lists and maps.
pub(super) fn is_given(at: &At<'_>) -> bool {
    let list = at.value.as_array().map(Vec::is_empty);
    let map = at.value.as_object().map(serde_json::Map::is_empty);
    !at.value.is_null() && list != Some(true) && map != Some(true)
}

/// True for a name or number, with a group or without.
fn is_user(text: &str) -> bool {
    let is_word = |part: &str| !part.is_empty() && !part.contains(|c: char| c.is_whitespace());
    text.split(':').count() <= 2 && text.split(':').all(is_word)
}

/// True for `/a/b`: it begins at the root, and never leads back.
pub(super) fn is_full_path(path: &str) -> bool {
    path.starts_with('/') && !leads_back(path)
}

/// True for a path with `..` in it, or with a character that no path has.
pub(super) fn leads_back(path: &str) -> bool {
    path.contains('\0') || path.split('/').any(|part| part == "..")
}
