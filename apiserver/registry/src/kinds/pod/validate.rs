//! Validates the fields of a Pod spec that belong to no container and no volume.

use std::collections::BTreeSet;
use std::net::IpAddr;

use k8s_openapi::api::core::v1::{Pod, PodSecurityContext, PodSpec};
use stoa_manifests::names;
use stoa_manifests::validate::security::{IDS, app_armor, seccomp};
use stoa_manifests::validate::{SpecKind, placement};

use super::task::PodAnnotations;
use super::{PREEMPTION_POLICIES, container, containers, resources, runs_processes, volumes};
use crate::kinds::causes::{FieldCauses, indexed};

const DNS_POLICIES: [&str; 4] = ["ClusterFirstWithHostNet", "ClusterFirst", "Default", "None"];

/// Validates the spec of a Pod or a template.
pub(super) fn spec(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    let at = |field: &str| format!("{path}.{field}");
    let valid_volumes = volumes::validate(causes, &at("volumes"), spec.volumes.as_ref());
    container::validate_all(causes, path, spec, valid_volumes);
    causes.one_of(
        at("restartPolicy"),
        spec.restart_policy.as_deref(),
        &["Always", "OnFailure", "Never"],
    );
    causes.one_of(
        at("preemptionPolicy"),
        spec.preemption_policy.as_deref(),
        &PREEMPTION_POLICIES,
    );
    causes.within(
        at("activeDeadlineSeconds"),
        spec.active_deadline_seconds,
        1..=i32::MAX.into(),
    );
    for (field, value) in [
        ("serviceAccountName", &spec.service_account_name),
        ("nodeName", &spec.node_name),
        ("priorityClassName", &spec.priority_class_name),
        ("runtimeClassName", &spec.runtime_class_name),
    ] {
        causes.name(at(field), value.as_deref(), names::dns_subdomain);
    }
    hostname_override(causes, &at("hostnameOverride"), spec);
    causes.name(at("hostname"), spec.hostname.as_deref(), names::dns_label);
    causes.name(at("subdomain"), spec.subdomain.as_deref(), names::dns_label);
    for (path, gate) in indexed(&at("readinessGates"), spec.readiness_gates.as_ref()) {
        causes.name(
            format!("{path}.conditionType"),
            Some(&gate.condition_type),
            names::label_key,
        );
    }
    let mut gates = BTreeSet::new();
    for (path, gate) in indexed(&at("schedulingGates"), spec.scheduling_gates.as_ref()) {
        causes.name(&path, Some(&gate.name), names::label_key);
        if !gates.insert(&gate.name) {
            causes.duplicate(path, &gate.name);
        }
    }
    operating_system(causes, path, spec);
    resources::validate_amounts(causes, &at("overhead"), spec.overhead.as_ref());
    resources::validate_pod_level(causes, path, spec);
    causes.labels(&at("nodeSelector"), spec.node_selector.as_ref());
    node_choice(causes, path, spec);
    namespaces(causes, path, spec);
    dns(causes, path, spec);
    if let Some(context) = &spec.security_context {
        security(causes, &at("securityContext"), context);
    }
    causes.unsupported(
        at("resourceClaims"),
        spec.resource_claims.is_some(),
        "request devices in resources.limits",
    );
    causes.unsupported(
        at("schedulingGroup"),
        spec.scheduling_group.is_some(),
        "use a TaskGroup",
    );
}

fn hostname_override(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    /// The kernel's `HOST_NAME_MAX`.
    const LEN_MAX: usize = 64;
    let Some(name) = &spec.hostname_override else {
        return;
    };
    causes.name(path, Some(name), names::dns_subdomain);
    if name.len() > LEN_MAX {
        causes.invalid(path, name, "may not be more than 64 characters");
    }
    for (field, value) in [
        ("setHostnameAsFQDN", spec.set_hostname_as_fqdn),
        ("hostNetwork", spec.host_network),
    ] {
        if value == Some(true) {
            causes.forbidden(path, &format!("may not be specified when {field} is true"));
        }
    }
}

/// Without `os`, a Pod may have `windowsOptions`, which have no effect on Linux.
fn operating_system(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    let name = spec.os.as_ref().map(|os| &*os.name);
    causes.one_of(format!("{path}.os"), name, &["linux", "windows"]);
    let selected = spec
        .node_selector
        .as_ref()
        .and_then(|all| all.get("kubernetes.io/os"));
    causes.unsupported(
        format!("{path}.os"),
        name == Some("windows") && selected.map(String::as_str) != name,
        "all nodes run Linux, so a Pod for Windows needs the nodeSelector kubernetes.io/os: windows",
    );
    let of_pod = spec
        .security_context
        .as_ref()
        .is_some_and(|it| it.windows_options.is_some());
    let mut contexts = containers(spec).filter_map(|it| it.security_context.as_ref());
    if name == Some("linux") && (of_pod || contexts.any(|it| it.windows_options.is_some())) {
        let text = "windows options cannot be set for a linux pod";
        causes.forbidden(format!("{path}.securityContext.windowsOptions"), text);
    }
}

fn node_choice(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    let spread = spec.topology_spread_constraints.as_ref();
    placement::tolerations(causes, path, spec.tolerations.as_ref(), SpecKind::Pod);
    placement::spread(causes, path, spread, SpecKind::Pod);
    placement::affinity(causes, path, spec.affinity.as_ref(), SpecKind::Pod);
}

/// Validates what a template need not satisfy.
pub(super) fn pod(causes: &mut FieldCauses, pod: &Pod, spec: &PodSpec) {
    if spec.node_name.is_some() && spec.scheduling_gates.is_some() {
        causes.forbidden(
            "spec.nodeName",
            "cannot be set until all schedulingGates have been cleared",
        );
    }
    if let Some(name) = &pod.metadata.name {
        volumes::ephemeral_claim_names(causes, name, spec.volumes.as_ref());
    }
    for (path, volume) in indexed("spec.volumes", spec.volumes.as_ref()) {
        stoa_manifests::validate::volumes::image_reference(causes, &path, volume.image.as_ref());
    }
    let annotations = PodAnnotations::parse(&pod.metadata, causes);
    let ports = containers(spec).flat_map(|container| container.ports.iter().flatten());
    let port_names: BTreeSet<&str> = ports.filter_map(|port| port.name.as_deref()).collect();
    for name in annotations
        .host_ports
        .iter()
        .filter(|name| !port_names.contains(name.as_str()))
    {
        causes.invalid(
            PodAnnotations::path(PodAnnotations::HOST_PORTS),
            name,
            "no container has a port of this name",
        );
    }
    if runs_processes(spec) {
        let advice = "a host process shares the host's namespaces";
        let sysctls = spec
            .security_context
            .as_ref()
            .is_some_and(|context| context.sysctls.is_some());
        for (field, is_set) in [
            ("hostUsers", spec.host_users == Some(false)),
            ("hostAliases", spec.host_aliases.is_some()),
            ("dnsConfig", spec.dns_config.is_some()),
            ("securityContext.sysctls", sysctls),
        ] {
            causes.unsupported(format!("spec.{field}"), is_set, advice);
        }
    }
}

fn namespaces(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    if spec.host_pid.is_some() && spec.share_process_namespace == Some(true) {
        let text = "ShareProcessNamespace and HostPID cannot both be enabled";
        causes.invalid(
            format!("{path}.securityContext.shareProcessNamespace"),
            true,
            text,
        );
    }
    let shared = [
        ("hostNetwork", spec.host_network),
        ("HostPID", spec.host_pid),
        ("HostIPC", spec.host_ipc),
    ];
    for (field, is_set) in shared {
        if is_set.is_some() && spec.host_users == Some(false) {
            causes.forbidden(format!("{path}.{field}"), "when `hostUsers` is false");
        }
    }
}

fn dns(causes: &mut FieldCauses, path: &str, spec: &PodSpec) {
    let ip = |text: &str| {
        text.parse::<IpAddr>()
            .err()
            .map(|_| "must be a valid IP address".to_owned())
    };
    causes.one_of(
        format!("{path}.dnsPolicy"),
        spec.dns_policy.as_deref(),
        &DNS_POLICIES,
    );
    for (path, alias) in indexed(&format!("{path}.hostAliases"), spec.host_aliases.as_ref()) {
        causes.name(format!("{path}.ip"), Some(&alias.ip), ip);
        for (path, name) in indexed(&format!("{path}.hostnames"), alias.hostnames.as_ref()) {
            causes.name(path, Some(name), names::dns_subdomain);
        }
    }
    let path = format!("{path}.dnsConfig");
    let is_required = spec.dns_policy.as_deref() == Some("None");
    let Some(config) = &spec.dns_config else {
        if is_required {
            causes.required(path, "must provide `dnsConfig` when `dnsPolicy` is None");
        }
        return;
    };
    let servers = format!("{path}.nameservers");
    let searches = format!("{path}.searches");
    match &config.nameservers {
        None if is_required => causes.required(
            &servers,
            "must provide at least one DNS nameserver when `dnsPolicy` is None",
        ),
        Some(all) if all.len() > 3 => {
            causes.invalid(&servers, all, "must not have more than 3 nameservers")
        }
        Some(_) | None => {}
    }
    for (path, server) in indexed(&servers, config.nameservers.as_ref()) {
        causes.name(path, Some(server), ip);
    }
    if config.searches.as_ref().is_some_and(|all| all.len() > 32) {
        causes.invalid(
            &searches,
            &config.searches,
            "must not have more than 32 search paths",
        );
    }
    for (path, domain) in
        indexed(&searches, config.searches.as_ref()).filter(|(_, domain)| *domain != ".")
    {
        causes.name(path, Some(domain), |domain| {
            names::dns_subdomain(&domain.strip_suffix('.').unwrap_or(domain).replace('_', "a"))
        });
    }
    for (path, option) in indexed(&format!("{path}.options"), config.options.as_ref()) {
        let words = option.name.iter().chain(&option.value);
        if option.name.is_none() {
            causes.required(path, "must not be empty");
        } else if words.flat_map(|word| word.chars()).any(char::is_whitespace) {
            causes.invalid(path, option, "must not contain white space");
        }
    }
}

fn security(causes: &mut FieldCauses, path: &str, context: &PodSecurityContext) {
    let at = |field: &str| format!("{path}.{field}");
    causes.within(at("fsGroup"), context.fs_group, IDS);
    causes.within(at("runAsUser"), context.run_as_user, IDS);
    causes.within(at("runAsGroup"), context.run_as_group, IDS);
    for (path, group) in indexed(
        &at("supplementalGroups"),
        context.supplemental_groups.as_ref(),
    ) {
        causes.within(path, Some(*group), IDS);
    }
    causes.one_of(
        at("fsGroupChangePolicy"),
        context.fs_group_change_policy.as_deref(),
        &["Always", "OnRootMismatch"],
    );
    causes.one_of(
        at("supplementalGroupsPolicy"),
        context.supplemental_groups_policy.as_deref(),
        &["Merge", "Strict"],
    );
    causes.one_of(
        at("seLinuxChangePolicy"),
        context.se_linux_change_policy.as_deref(),
        &["MountOption", "Recursive"],
    );
    let mut seen = BTreeSet::new();
    for (path, sysctl) in indexed(&at("sysctls"), context.sysctls.as_ref()) {
        causes.required_name(format!("{path}.name"), &sysctl.name, sysctl_name);
        if !seen.insert(&sysctl.name) {
            causes.duplicate(format!("{path}.name"), &sysctl.name);
        }
    }
    seccomp(causes, path, context.seccomp_profile.as_ref());
    app_armor(causes, path, context.app_armor_profile.as_ref());
}

fn sysctl_name(name: &str) -> Option<String> {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_segment = |segment: &str| {
        let has_plain_ends = segment.starts_with(is_plain) && segment.ends_with(is_plain);
        has_plain_ends && segment.chars().all(|c| is_plain(c) || "-_".contains(c))
    };
    let is_valid = name.len() <= 253 && name.split(['.', '/']).all(is_segment);
    (!is_valid)
        .then(|| "must be the name of a kernel parameter, e.g. net.core.somaxconn".to_owned())
}
