//! The processes of a task, each with its effective security context: its own settings, or else the
//! task's.

use k8s_openapi::api::core::v1::{Capabilities, Container};
use stoa_manifests::kinds::{Security, TaskSpec};
use stoa_manifests::validate::uris::{self, UriSource};

/// The prefixes of image references on the agent's disk.
const LOCAL_IMAGES: [&str; 3] = ["oci:", "oci-archive:", "docker-archive:"];

/// The kernel parameters that Kubernetes' baseline level allows.
const SAFE_SYSCTLS: [&str; 12] = [
    "kernel.shm_rmid_forced",
    "net.ipv4.ip_local_port_range",
    "net.ipv4.ip_local_reserved_ports",
    "net.ipv4.ip_unprivileged_port_start",
    "net.ipv4.ping_group_range",
    "net.ipv4.tcp_fin_timeout",
    "net.ipv4.tcp_keepalive_intvl",
    "net.ipv4.tcp_keepalive_probes",
    "net.ipv4.tcp_keepalive_time",
    "net.ipv4.tcp_rmem",
    "net.ipv4.tcp_syncookies",
    "net.ipv4.tcp_wmem",
];

/// The command of a task, or one of its containers.
pub(crate) struct TaskProcessSpec<'a> {
    /// Its path in the spec, with a final dot; empty for the command.
    path: String,
    pub(crate) image: Option<&'a str>,
    own: Option<&'a Container>,
    spec: &'a TaskSpec,
}

/// A setting, and the path in the spec of the field that it comes from.
pub(crate) type SecuritySetting<T> = Option<(String, T)>;

/// Returns true if a task runs its own command or image, instead of containers or in an executor.
pub(crate) fn has_command(spec: &TaskSpec) -> bool {
    spec.containers.is_empty() && spec.executor.is_none()
}

/// The processes of a task. One that runs in a custom executor has none.
pub(crate) fn all(spec: &TaskSpec) -> Vec<TaskProcessSpec<'_>> {
    let command = has_command(spec).then(|| TaskProcessSpec {
        path: String::new(),
        image: spec.image.as_deref(),
        own: None,
        spec,
    });
    let ephemeral = spec.pod.iter().flat_map(|pod| &pod.ephemeral_containers);
    let lists: [(&str, Vec<&Container>); 3] = [
        ("initContainers", spec.init_containers.iter().collect()),
        ("containers", spec.containers.iter().collect()),
        (
            "ephemeralContainers",
            ephemeral.map(|one| &one.container).collect(),
        ),
    ];
    let containers = lists.into_iter().flat_map(|(list, containers)| {
        let numbered = containers.into_iter().enumerate();
        numbered.map(move |(n, own)| TaskProcessSpec {
            path: format!("{list}[{n}]."),
            image: own.image.as_deref(),
            own: Some(own),
            spec,
        })
    });
    command.into_iter().chain(containers).collect()
}

/// The fields by which an image shares the host's namespaces, or a Pod sets kernel parameters that
/// can affect other Pods.
pub(crate) fn host_kernel_fields(spec: &TaskSpec) -> Vec<String> {
    let Some(pod) = &spec.pod else {
        let Some(container) = spec.mesos_container() else {
            return Vec::new();
        };
        let has_image = all(spec).iter().any(|process| process.image.is_some());
        if !has_image {
            return Vec::new();
        }

        let namespaces = [
            ("hostPID", container.host_pid),
            ("hostIPC", container.host_ipc),
        ];
        return namespaces
            .into_iter()
            .filter(|(_, is_shared)| *is_shared == Some(true))
            .map(|(field, _)| format!("mesos.container.{field}"))
            .collect();
    };
    let shared = [("hostPID", pod.host_pid), ("hostIPC", pod.host_ipc)].into_iter();
    let shared = shared
        .filter(|(_, is_set)| *is_set)
        .map(|(field, _)| field.to_owned());
    let sysctls = pod.sysctls.iter().enumerate();
    let sysctls =
        sysctls.filter(|(_, sysctl)| !SAFE_SYSCTLS.contains(&&*sysctl.name.replace('/', ".")));
    shared
        .chain(sysctls.map(|(n, _)| format!("securityContext.sysctls[{n}]")))
        .collect()
}

/// The fields by which a task reads files of the host: `hostPath` volumes, local `uris`, and local images.
/// An NFS server trusts the host that mounts its export.
pub(crate) fn host_paths(spec: &TaskSpec) -> Vec<String> {
    let is_local = |image: &str| {
        let mut forms = LOCAL_IMAGES.iter();
        forms.any(|form| image.trim_start().starts_with(form))
    };
    let volumes = spec.volumes.iter().enumerate();
    let volumes = volumes.filter_map(|(n, volume)| {
        let image = volume.image.as_ref().and_then(|it| it.reference.as_deref());
        let sources = [
            ("hostPath", volume.host_path.is_some()),
            ("nfs", volume.nfs.is_some()),
            ("image", image.is_some_and(is_local)),
        ];
        let (source, _) = sources.into_iter().find(|(_, is_set)| *is_set)?;
        Some(format!("volumes[{n}].{source}"))
    });
    let files = spec.uris.iter().enumerate();
    let files =
        files.filter(|(_, uri)| !matches!(uris::parse_source(&uri.value), Ok(UriSource::Http(_))));
    let images = all(spec).into_iter();
    let images = images.filter(|process| process.image.is_some_and(is_local));
    volumes
        .chain(files.map(|(n, _)| format!("uris[{n}].value")))
        .chain(images.map(|process| process.field("image")))
        .collect()
}

/// Returns the field and the `HOST` or `HOST:PORT` of each URL that the agent fetches for a task.
pub(crate) fn uri_hosts(spec: &TaskSpec) -> impl Iterator<Item = (String, &str)> {
    spec.uris.iter().enumerate().filter_map(|(n, uri)| {
        let Ok(UriSource::Http(url)) = uris::parse_source(&uri.value) else {
            return None;
        };
        let (_, rest) = url.split_once("://")?;
        let user_and_host = rest.split(['/', '?', '#']).next()?;
        let host = user_and_host.rsplit('@').next()?;
        Some((format!("uris[{n}].value"), host))
    })
}

/// Returns a field that conflicts with running an imageless command as its namespace's unprivileged
/// user.
pub(crate) fn namespace_user_conflict(spec: &TaskSpec) -> Option<String> {
    all(spec)
        .iter()
        .find_map(TaskProcessSpec::beyond_namespace_user)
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

impl<'a> TaskProcessSpec<'a> {
    /// The path of one of its fields.
    pub(crate) fn field(&self, name: &str) -> String {
        format!("{}{name}", self.path)
    }

    fn shared(&self) -> Option<&'a Security> {
        self.spec.security_context.as_deref()
    }

    /// The field that makes it privileged.
    pub(crate) fn privileged(&self) -> Option<String> {
        let (field, is_set) = setting!(self, privileged, "privileged")?;
        is_set.then_some(field)
    }

    /// The field that turns off the seccomp filter of its image.
    pub(crate) fn unconfined(&self) -> Option<String> {
        let (field, profile) = setting!(self, seccomp_profile, "seccompProfile")?;
        (self.image.is_some() && profile.type_ == "Unconfined").then_some(field)
    }

    pub(crate) fn unmasked(&self) -> Option<String> {
        let mode = self.own?.security_context.as_ref()?.proc_mount.as_deref();
        (mode == Some("Unmasked")).then(|| self.field("securityContext.procMount"))
    }

    pub(crate) fn escalation(&self) -> SecuritySetting<&'a bool> {
        setting!(self, allow_privilege_escalation, "allowPrivilegeEscalation")
    }

    pub(crate) fn non_root(&self) -> SecuritySetting<&'a bool> {
        setting!(self, run_as_non_root, "runAsNonRoot")
    }

    pub(crate) fn capabilities(&self) -> SecuritySetting<&'a Capabilities> {
        setting!(self, capabilities, "capabilities")
    }

    /// Returns the field that adds a capability that is not `allowed`. The task's own list is
    /// always checked too.
    pub(crate) fn adds_beyond(&self, allowed: impl Fn(&str) -> bool) -> Option<String> {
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
    fn identity(&self) -> Option<String> {
        let user = setting!(self, run_as_user, "runAsUser");
        let ids = user.or_else(|| setting!(self, run_as_group, "runAsGroup"));
        let has_groups =
            |task: &Security| task.fs_group.is_some() || !task.supplemental_groups.is_empty();
        let groups = self.shared().is_some_and(has_groups);

        ids.map(|(field, _)| field)
            .or_else(|| self.spec.user.as_ref().map(|_| "user".to_owned()))
            .or_else(|| groups.then(|| "securityContext".to_owned()))
    }

    /// Returns the field that requests root.
    pub(crate) fn root(&self) -> Option<String> {
        if let Some((field, uid)) = setting!(self, run_as_user, "runAsUser") {
            return (*uid == 0).then_some(field);
        }
        let user = self.spec.user.as_deref()?.split(':').next()?;
        (user == "root" || user.parse() == Ok(0_u32)).then(|| "user".to_owned())
    }

    /// For a process without an image, returns the field that requests more than the namespace's
    /// unprivileged user has.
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

    /// Returns the field that binds a fixed host port.
    pub(crate) fn host_port(&self) -> Option<String> {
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
