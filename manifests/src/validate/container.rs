//! Validates a container, of a Pod or of a Task.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, ResourceRequirements, SELinuxOptions};

use super::causes::{FieldCauses, indexed};
use super::{SpecKind, env, probes, security, volumes};
use crate::{names, sizes};

/// The valid port numbers.
pub(super) const PORTS: std::ops::RangeInclusive<i64> = 1..=65_535;

pub(super) const PULL_POLICIES: [&str; 3] = ["Always", "IfNotPresent", "Never"];

/// What the rules of a container need to know about the spec that has it.
#[derive(Debug)]
pub struct EnclosingSpec<'a> {
    /// A Pod or a Task.
    pub kind: SpecKind,
    /// The names of the volumes that can be mounted.
    pub volumes: BTreeSet<&'a str>,
    /// Those among them that can be in `volumeDevices`.
    pub block_volumes: BTreeSet<&'a str>,
    /// Whether the containers use the host's network.
    pub host_network: bool,
    /// Whether a container is privileged unless it says otherwise.
    pub privileged: bool,
    /// Whether the restart policy is `Never`.
    pub never_restarts: bool,
    /// How long a hook may sleep, in seconds.
    pub grace_s: i64,
}

/// The list of a spec that a container is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ContainerList {
    /// `containers`.
    Main,
    /// `initContainers`.
    Init,
    /// `ephemeralContainers`.
    Ephemeral,
}

/// A container with its list and its field path.
pub type ListedContainer<'a> = (ContainerList, String, &'a Container);

impl ContainerList {
    /// Iterates over this list of the spec at `path`.
    pub fn items<'a>(
        self,
        path: &str,
        containers: &'a [Container],
    ) -> impl Iterator<Item = ListedContainer<'a>> {
        let field = match self {
            Self::Main => "containers",
            Self::Init => "initContainers",
            Self::Ephemeral => "ephemeralContainers",
        };
        let numbered = containers.iter().enumerate();
        numbered.map(move |(n, container)| (self, format!("{path}.{field}[{n}]"), container))
    }
}

/// Validates the containers of one spec. Empty strings and lists must have been removed. The caller
/// checks that each has something to run, and its resources, which a Task names as Mesos does.
pub fn validate(
    causes: &mut FieldCauses,
    containers: &[ListedContainer<'_>],
    spec: &EnclosingSpec<'_>,
) {
    let mut names = BTreeSet::new();
    let mut host_ports = BTreeSet::new();
    for (list, path, container) in containers {
        if !names.insert(container.name.as_str()) {
            causes.duplicate(format!("{path}.name"), &container.name);
        }
        common(causes, path, container, spec);
        volumes::mounts(causes, path, container, spec);
        volumes::devices(causes, path, container, spec);
        match list {
            ContainerList::Main => {
                ports(causes, path, container, spec, &mut host_ports);
                probes::validate(causes, path, container, spec.grace_s);
            }
            ContainerList::Init => {
                ports(causes, path, container, spec, &mut BTreeSet::new());
                init_probes(causes, path, container, spec);
            }
            ContainerList::Ephemeral => forbid_in_ephemeral(causes, path, container),
        }
    }
}

fn init_probes(
    causes: &mut FieldCauses,
    path: &str,
    container: &Container,
    spec: &EnclosingSpec<'_>,
) {
    if !sizes::is_sidecar(container) {
        let text = "may not be set for init containers without restartPolicy=Always";
        probes::forbid(causes, path, container, text);
    }
    // An update may keep the error above, and the probes of a stored Task can be edited.
    probes::validate(causes, path, container, spec.grace_s);
}

fn common(causes: &mut FieldCauses, path: &str, container: &Container, spec: &EnclosingSpec<'_>) {
    let at = |field: &str| format!("{path}.{field}");
    causes.required_name(at("name"), &container.name, names::dns_label);
    if let Some(image) = container
        .image
        .as_ref()
        .filter(|image| image.trim() != *image)
    {
        let text = "must not have leading or trailing whitespace";
        causes.invalid(at("image"), image, text);
    }
    causes.one_of(
        at("imagePullPolicy"),
        container.image_pull_policy.as_deref(),
        &PULL_POLICIES,
    );
    let message_policy = container.termination_message_policy.as_deref();
    causes.one_of(
        at("terminationMessagePolicy"),
        message_policy,
        &["File", "FallbackToLogsOnError"],
    );
    env::validate(causes, path, container, spec.kind);
    if let Some(context) = &container.security_context {
        security::validate(causes, &at("securityContext"), context);
        let modes: &[&str] = match spec.kind {
            SpecKind::Pod => &["Default", "Unmasked"],
            SpecKind::Task => &["Default"],
        };
        causes.one_of(
            at("securityContext.procMount"),
            context.proc_mount.as_deref(),
            modes,
        );
    }
    restart_rules(causes, path, container, spec.kind);
    resize_policy(causes, &at("resizePolicy"), container, spec);
}

fn forbid_in_ephemeral(causes: &mut FieldCauses, path: &str, container: &Container) {
    const TEXT: &str = "cannot be set for an Ephemeral Container";
    probes::forbid(causes, path, container, TEXT);
    let has_resources = container
        .resources
        .as_ref()
        .is_some_and(|all| *all != ResourceRequirements::default());
    let fields = [
        ("ports", container.ports.is_some()),
        ("resources", has_resources),
        ("resizePolicy", container.resize_policy.is_some()),
        ("restartPolicy", container.restart_policy.is_some()),
    ];
    for (field, _) in fields.into_iter().filter(|(_, is_set)| *is_set) {
        causes.forbidden(format!("{path}.{field}"), TEXT);
    }
    for (path, mount) in indexed(
        &format!("{path}.volumeMounts"),
        container.volume_mounts.as_ref(),
    ) {
        if mount.sub_path.is_some() || mount.sub_path_expr.is_some() {
            causes.forbidden(format!("{path}.subPath"), TEXT);
        }
    }
}

fn ports(
    causes: &mut FieldCauses,
    path: &str,
    container: &Container,
    spec: &EnclosingSpec<'_>,
    host_ports: &mut BTreeSet<String>,
) {
    let mut names = BTreeSet::new();
    for (path, port) in indexed(&format!("{path}.ports"), container.ports.as_ref()) {
        let at = |field: &str| format!("{path}.{field}");
        causes.name(at("name"), port.name.as_deref(), port_name);
        if let Some(name) = port.name.as_ref().filter(|name| !names.insert(*name)) {
            causes.duplicate(at("name"), name);
        }
        match port.container_port {
            // The process listens on the host port that the allocator chooses.
            0 if spec.kind == SpecKind::Task && spec.host_network => {}
            0 => causes.required(at("containerPort"), ""),
            number => causes.within(at("containerPort"), Some(number), PORTS),
        }
        causes.one_of(
            at("protocol"),
            port.protocol.as_deref(),
            &["SCTP", "TCP", "UDP"],
        );
        let Some(number) = port.host_port.filter(|number| *number != 0) else {
            continue;
        };
        causes.within(at("hostPort"), Some(number), PORTS);
        let protocol = port.protocol.as_deref().unwrap_or("TCP");
        let ip = port.host_ip.as_deref().unwrap_or_default();
        let address = format!("{protocol}/{ip}/{number}");
        if !host_ports.insert(address.clone()) {
            causes.duplicate(at("hostPort"), &address);
        }
        if spec.host_network && ![0, number].contains(&port.container_port) {
            causes.invalid(
                at("hostPort"),
                number,
                "must match `containerPort` on the host's network",
            );
        }
    }
}

/// Checks an IANA service name.
#[must_use]
pub fn port_name(name: &str) -> Option<String> {
    let has_letter = name.contains(|c: char| c.is_ascii_lowercase());
    let is_valid =
        name.len() <= 15 && has_letter && !name.contains("--") && names::dns_label(name).is_none();
    (!is_valid).then(|| "must be at most 15 lower-case letters, digits and single hyphens, with at least one letter".to_owned())
}

fn restart_rules(causes: &mut FieldCauses, path: &str, container: &Container, kind: SpecKind) {
    let policy = container.restart_policy.as_deref();
    causes.one_of(
        format!("{path}.restartPolicy"),
        policy,
        &["Always", "Never", "OnFailure"],
    );
    if policy.is_none() && container.restart_policy_rules.is_some() {
        causes.required(
            format!("{path}.restartPolicy"),
            "must specify restartPolicy when restart rules are used",
        );
    }
    for (path, rule) in indexed(
        &format!("{path}.restartPolicyRules"),
        container.restart_policy_rules.as_ref(),
    ) {
        let actions: &[&str] = match kind {
            SpecKind::Pod => &["Restart", "RestartAllContainers"],
            SpecKind::Task => &["Restart"],
        };
        causes.one_of(format!("{path}.action"), Some(&rule.action), actions);
        match &rule.exit_codes {
            Some(codes) => causes.one_of(
                format!("{path}.exitCodes.operator"),
                Some(&codes.operator),
                &["In", "NotIn"],
            ),
            None => causes.required(format!("{path}.exitCodes"), "must be specified"),
        }
    }
}

fn resize_policy(
    causes: &mut FieldCauses,
    path: &str,
    container: &Container,
    spec: &EnclosingSpec<'_>,
) {
    let mut seen = BTreeSet::new();
    for (own, policy) in indexed(path, container.resize_policy.as_ref()) {
        if !seen.insert(&policy.resource_name) {
            causes.duplicate(own, &policy.resource_name);
        }
        causes.one_of(path, Some(&policy.resource_name), &["cpu", "memory"]);
        causes.one_of(
            path,
            Some(&policy.restart_policy),
            &["NotRequired", "RestartContainer"],
        );
        if spec.never_restarts && policy.restart_policy != "NotRequired" {
            causes.invalid(
                path,
                &policy.restart_policy,
                "must be 'NotRequired' when `restartPolicy` is 'Never'",
            );
        }
    }
}

/// Whether an SELinux label restricts a container. `spc_t` is the type of unconfined ones, at any level.
#[must_use]
pub fn is_confining_label(label: &SELinuxOptions) -> bool {
    *label != SELinuxOptions::default() && label.type_.as_deref() != Some("spc_t")
}
