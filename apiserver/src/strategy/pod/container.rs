//! Validates the containers of a Pod spec.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    AppArmorProfile, Container, PodSpec, ResourceRequirements, SeccompProfile, SecurityContext,
};
use manifests::names;

use super::validate::IDS;
use super::{
    as_container, containers, env, is_sidecar, probes, resources, runs_processes, volumes,
};
use crate::strategy::causes::{FieldCauses, indexed};

/// The valid port numbers.
pub(super) const PORTS: std::ops::RangeInclusive<i64> = 1..=65_535;

/// Validates the main, init and ephemeral containers. `volumes` are the names of the valid volumes.
pub(super) fn validate_all(
    causes: &mut FieldCauses,
    path: &str,
    spec: &PodSpec,
    volumes: &BTreeSet<&str>,
) {
    if spec.containers.is_empty() {
        causes.required(format!("{path}.containers"), "");
    }
    let mut names = BTreeSet::new();
    let mut validate = |causes: &mut FieldCauses, path: &str, container: &Container| {
        if !names.insert(container.name.clone()) {
            causes.duplicate(format!("{path}.name"), &container.name);
        }
        common(causes, path, container, spec);
        volumes::mounts(causes, path, container, volumes);
    };
    let mut host_ports = BTreeSet::new();
    for (path, container) in indexed(&format!("{path}.containers"), Some(&spec.containers)) {
        validate(causes, &path, container);
        ports(causes, &path, container, spec, &mut host_ports);
        probes::validate(causes, &path, container, spec);
    }
    for (path, container) in indexed(
        &format!("{path}.initContainers"),
        spec.init_containers.as_ref(),
    ) {
        validate(causes, &path, container);
        ports(causes, &path, container, spec, &mut BTreeSet::new());
        if is_sidecar(container) {
            probes::validate(causes, &path, container, spec);
        } else {
            probes::forbid(
                causes,
                &path,
                container,
                "may not be set for init containers without restartPolicy=Always",
            );
        }
    }
    for (path, ephemeral) in indexed(
        &format!("{path}.ephemeralContainers"),
        spec.ephemeral_containers.as_ref(),
    ) {
        let container = as_container(ephemeral);
        validate(causes, &path, &container);
        forbid_in_ephemeral(causes, &path, &container);
        let target = ephemeral.target_container_name.as_ref();
        if let Some(target) =
            target.filter(|name| containers(spec).all(|other| other.name != **name))
        {
            causes.not_found(format!("{path}.targetContainerName"), target);
        }
    }
}

fn common(causes: &mut FieldCauses, path: &str, container: &Container, spec: &PodSpec) {
    let at = |field: &str| format!("{path}.{field}");
    causes.required_name(at("name"), &container.name, names::dns_label);
    match &container.image {
        _ if runs_processes(spec) && container.command.is_none() => {
            causes.required(
                at("command"),
                "with runtimeClassName: process no image is used; with kubectl run, add --command",
            );
        }
        None if !runs_processes(spec) => causes.required(at("image"), ""),
        Some(image) if image.trim() != image => {
            causes.invalid(
                at("image"),
                image,
                "must not have leading or trailing whitespace",
            );
        }
        Some(_) | None => {}
    }
    causes.one_of(
        at("imagePullPolicy"),
        container.image_pull_policy.as_deref(),
        &["Always", "IfNotPresent", "Never"],
    );
    let message_policy = container.termination_message_policy.as_deref();
    causes.one_of(
        at("terminationMessagePolicy"),
        message_policy,
        &["File", "FallbackToLogsOnError"],
    );
    env::validate(causes, path, container);
    if let Some(requirements) = &container.resources {
        resources::validate(causes, &at("resources"), requirements);
    }
    if let Some(context) = &container.security_context {
        security(causes, &at("securityContext"), context);
    }
    restart_rules(causes, path, container);
    resize_policy(causes, &at("resizePolicy"), container, spec);
    causes.unsupported(
        at("volumeDevices"),
        container.volume_devices.is_some(),
        "mount a volume",
    );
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
    spec: &PodSpec,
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
            0 => causes.required(at("containerPort"), ""),
            number => causes.within(at("containerPort"), Some(number), PORTS),
        }
        causes.one_of(
            at("protocol"),
            port.protocol.as_deref(),
            &["SCTP", "TCP", "UDP"],
        );
        let Some(number) = port.host_port else {
            continue;
        };
        causes.within(at("hostPort"), Some(number), PORTS);
        let [protocol, ip] =
            [&port.protocol, &port.host_ip].map(|text| text.as_deref().unwrap_or_default());
        let address = format!("{protocol}/{ip}/{number}");
        if !host_ports.insert(address.clone()) {
            causes.duplicate(at("hostPort"), &address);
        }
        if (spec.host_network.is_some() || runs_processes(spec)) && number != port.container_port {
            causes.invalid(
                at("hostPort"),
                number,
                "must match `containerPort` on the host's network",
            );
        }
    }
}

/// Checks an IANA service name.
pub(in crate::strategy) fn port_name(name: &str) -> Option<String> {
    let has_letter = name.contains(|c: char| c.is_ascii_lowercase());
    let is_valid =
        name.len() <= 15 && has_letter && !name.contains("--") && names::dns_label(name).is_none();
    (!is_valid).then(|| "must be at most 15 lower-case letters, digits and single hyphens, with at least one letter".to_owned())
}

fn restart_rules(causes: &mut FieldCauses, path: &str, container: &Container) {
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
        causes.one_of(format!("{path}.action"), Some(&rule.action), &["Restart"]);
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

fn resize_policy(causes: &mut FieldCauses, path: &str, container: &Container, spec: &PodSpec) {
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
        if spec.restart_policy.as_deref() == Some("Never") && policy.restart_policy != "NotRequired"
        {
            causes.invalid(
                path,
                &policy.restart_policy,
                "must be 'NotRequired' when `restartPolicy` is 'Never'",
            );
        }
    }
}

fn security(causes: &mut FieldCauses, path: &str, context: &SecurityContext) {
    let at = |field: &str| format!("{path}.{field}");
    causes.within(at("runAsUser"), context.run_as_user, IDS);
    causes.within(at("runAsGroup"), context.run_as_group, IDS);
    if context.allow_privilege_escalation == Some(false) {
        let mut added = context
            .capabilities
            .iter()
            .flat_map(|all| all.add.iter().flatten());
        if context.privileged == Some(true) {
            causes.invalid(
                path,
                context,
                "cannot set `allowPrivilegeEscalation` to false and `privileged` to true",
            );
        }
        if added.any(|name| name == "CAP_SYS_ADMIN") {
            causes.invalid(path, context, "cannot set `allowPrivilegeEscalation` to false and `capabilities.Add` CAP_SYS_ADMIN");
        }
    }
    causes.one_of(at("procMount"), context.proc_mount.as_deref(), &["Default"]);
    seccomp(causes, path, context.seccomp_profile.as_ref());
    app_armor(causes, path, context.app_armor_profile.as_ref());
    causes.unsupported(
        at("windowsOptions"),
        context.windows_options.is_some(),
        "Pods run on Linux",
    );
}

/// Validates the seccomp profile of the security context at `path`.
pub(super) fn seccomp(causes: &mut FieldCauses, path: &str, profile: Option<&SeccompProfile>) {
    let Some(profile) = profile else { return };
    let (type_path, file_path) = (
        format!("{path}.seccompProfile.type"),
        format!("{path}.seccompProfile.localhostProfile"),
    );
    match &*profile.type_ {
        "" => causes.required(type_path, "type is required when seccompProfile is set"),
        type_ => causes.one_of(
            type_path,
            Some(type_),
            &["Localhost", "RuntimeDefault", "Unconfined"],
        ),
    }
    match (&*profile.type_, &profile.localhost_profile) {
        ("Localhost", None) => {
            causes.required(file_path, "must be set when seccomp type is Localhost")
        }
        ("Localhost", Some(file)) => causes.name(file_path, Some(file), volumes::relative_path),
        (_, Some(file)) => causes.invalid(
            file_path,
            file,
            "can only be set when seccomp type is Localhost",
        ),
        (_, None) => {}
    }
}

/// Validates the AppArmor profile of the security context at `path`. No profile is ever applied.
pub(super) fn app_armor(causes: &mut FieldCauses, path: &str, profile: Option<&AppArmorProfile>) {
    let type_ = profile.map(|profile| &*profile.type_);
    causes.one_of(
        format!("{path}.appArmorProfile.type"),
        type_,
        &["Unconfined"],
    );
}
