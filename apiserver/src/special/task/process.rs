//! The processes of a task, each with the security settings that hold for it: its own, or else the task's.

use k8s_openapi::api::core::v1::{Capabilities, Container};
use manifests::kinds::{Security, TaskSpec};
use manifests::validate::uris::{self, Place};

/// How an image on the agent's disk is named.
const LOCAL_IMAGES: [&str; 3] = ["oci:", "oci-archive:", "docker-archive:"];

/// The command of a task, or one of its containers.
pub(super) struct Process<'a> {
    /// Its path in the spec, with a final dot; empty for the command.
    path: String,
    pub(super) image: Option<&'a str>,
    own: Option<&'a Container>,
    spec: &'a TaskSpec,
}

/// A setting, and the path in the spec of the field that it comes from.
pub(super) type Setting<T> = Option<(String, T)>;

/// The processes of a task. One that runs in a custom executor has none.
pub(super) fn all(spec: &TaskSpec) -> Vec<Process<'_>> {
    let is_command = spec.containers.is_empty() && spec.executor.is_none();
    let command = is_command.then(|| Process {
        path: String::new(),
        image: spec.image.as_deref(),
        own: None,
        spec,
    });
    let lists = [
        ("initContainers", &spec.init_containers),
        ("containers", &spec.containers),
    ];
    let containers = lists.into_iter().flat_map(|(list, containers)| {
        containers.iter().enumerate().map(move |(n, own)| Process {
            path: format!("{list}[{n}]."),
            image: own.image.as_deref(),
            own: Some(own),
            spec,
        })
    });
    command.into_iter().chain(containers).collect()
}

/// The fields by which a task reads files of the host: `hostPath` volumes, local `uris`, and local images.
pub(super) fn host_paths(spec: &TaskSpec) -> Vec<String> {
    let volumes = spec.volumes.iter().enumerate();
    let volumes = volumes.filter(|(_, volume)| volume.host_path.is_some());
    let files = spec.uris.iter().enumerate();
    let files = files.filter(|(_, uri)| !matches!(uris::place(&uri.value), Ok(Place::Web(_))));
    let is_local = |image: &str| {
        let mut forms = LOCAL_IMAGES.iter();
        forms.any(|form| image.trim_start().starts_with(form))
    };
    let images = all(spec).into_iter();
    let images = images.filter(|process| process.image.is_some_and(is_local));
    volumes
        .map(|(n, _)| format!("volumes[{n}].hostPath"))
        .chain(files.map(|(n, _)| format!("uris[{n}].value")))
        .chain(images.map(|process| process.field("image")))
        .collect()
}

/// A field that a command without an image cannot have as the unprivileged user of its namespace.
pub(super) fn conflict(spec: &TaskSpec) -> Option<String> {
    all(spec).iter().find_map(Process::beyond_namespace_user)
}

/// A setting of the container's `securityContext`, or else of the task's.
macro_rules! setting {
    ($process:expr, $field:ident, $name:literal) => {{
        let own = $process.own.and_then(|own| own.security_context.as_ref());
        let own = own.and_then(|context| context.$field.as_ref());
        let own = own.map(|value| ($process.field(concat!("securityContext.", $name)), value));
        own.or_else(|| {
            let value = $process.shared()?.$field.as_ref()?;
            Some((concat!("securityContext.", $name).to_owned(), value))
        })
    }};
}

impl<'a> Process<'a> {
    /// The path of one of its fields.
    pub(super) fn field(&self, name: &str) -> String {
        format!("{}{name}", self.path)
    }

    fn shared(&self) -> Option<&'a Security> {
        self.spec.security_context.as_deref()
    }

    /// The field that makes it privileged.
    pub(super) fn privileged(&self) -> Option<String> {
        let (field, is_set) = setting!(self, privileged, "privileged")?;
        is_set.then_some(field)
    }

    /// The field that turns off the seccomp filter of its image.
    pub(super) fn unconfined(&self) -> Option<String> {
        let (field, profile) = setting!(self, seccomp_profile, "seccompProfile")?;
        (self.image.is_some() && profile.type_ == "Unconfined").then_some(field)
    }

    pub(super) fn escalation(&self) -> Setting<&'a bool> {
        setting!(self, allow_privilege_escalation, "allowPrivilegeEscalation")
    }

    pub(super) fn non_root(&self) -> Setting<&'a bool> {
        setting!(self, run_as_non_root, "runAsNonRoot")
    }

    pub(super) fn capabilities(&self) -> Setting<&'a Capabilities> {
        setting!(self, capabilities, "capabilities")
    }

    /// The field that adds a capability which is not among `allowed`. The task's own list counts in any case.
    pub(super) fn adds_beyond(&self, allowed: impl Fn(&str) -> bool) -> Option<String> {
        let shared = self.shared().and_then(|task| task.capabilities.as_ref());
        let shared = shared.map(|list| ("securityContext.capabilities".to_owned(), list));
        let is_allowed = |name: &String| {
            let name = name.to_ascii_uppercase();
            allowed(name.strip_prefix("CAP_").unwrap_or(&name))
        };
        let mut lists = self.capabilities().into_iter().chain(shared);
        let found = lists.find(|(_, list)| !list.add.iter().flatten().all(is_allowed));
        found.map(|(field, _)| field)
    }

    /// The field that chooses its user or groups.
    pub(super) fn identity(&self) -> Option<String> {
        let user = setting!(self, run_as_user, "runAsUser");
        let ids = user.or_else(|| setting!(self, run_as_group, "runAsGroup"));
        let has_groups =
            |task: &Security| task.fs_group.is_some() || !task.supplemental_groups.is_empty();
        let groups = self.shared().is_some_and(has_groups);
        ids.map(|(field, _)| field)
            .or_else(|| self.spec.user.as_ref().map(|_| "user".to_owned()))
            .or_else(|| groups.then(|| "securityContext".to_owned()))
    }

    /// The field that asks for root.
    pub(super) fn root(&self) -> Option<String> {
        if let Some((field, uid)) = setting!(self, run_as_user, "runAsUser") {
            return (*uid == 0).then_some(field);
        }
        let user = self.spec.user.as_deref()?.split(':').next()?;
        (user == "root" || user.parse() == Ok(0_u32)).then(|| "user".to_owned())
    }

    /// The field that asks for more than the unprivileged user of a namespace has, if it has no image.
    fn beyond_namespace_user(&self) -> Option<String> {
        if self.image.is_some() {
            return None;
        }
        let escalates = self.escalation().filter(|(_, is_allowed)| **is_allowed);
        self.identity()
            .or_else(|| self.privileged())
            .or_else(|| self.adds_beyond(|_| false))
            .or(escalates.map(|(field, _)| field))
    }

    /// The field that binds a port of the host by its number.
    pub(super) fn host_port(&self) -> Option<String> {
        let own = self
            .own
            .into_iter()
            .flat_map(|own| own.ports.iter().flatten());
        let own = own.map(|port| (self.field("ports"), port));
        let shared = self
            .spec
            .ports
            .iter()
            .map(|port| ("ports".to_owned(), port));
        let mut ports = own.chain(shared);
        let found = ports.find(|(_, port)| port.host_port.is_some_and(|number| number != 0));
        found.map(|(field, _)| field)
    }
}
