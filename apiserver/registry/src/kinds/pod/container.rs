//! Validates the containers of a Pod spec, with the rules that only a Pod has.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{Container, PodSpec};
use stoa_manifests::validate::SpecKind;
use stoa_manifests::validate::causes::{FieldCauses, indexed};
use stoa_manifests::validate::container::{self, ContainerList, EnclosingSpec};

use super::{as_container, containers, resources, runs_processes};

/// Validates the main, init and ephemeral containers. `volumes` are the names of the valid volumes.
pub(super) fn validate_all(
    causes: &mut FieldCauses,
    path: &str,
    spec: &PodSpec,
    volumes: BTreeSet<&str>,
) {
    if spec.containers.is_empty() {
        causes.required(format!("{path}.containers"), "");
    }
    let ephemeral = spec.ephemeral_containers.as_ref();
    let converted: Vec<_> = ephemeral.into_iter().flatten().map(as_container).collect();
    let init = spec.init_containers.as_deref().unwrap_or_default();
    let all: Vec<_> = (ContainerList::Main.items(path, &spec.containers))
        .chain(ContainerList::Init.items(path, init))
        .chain(ContainerList::Ephemeral.items(path, &converted))
        .collect();
    let enclosing = EnclosingSpec {
        kind: SpecKind::Pod,
        volumes,
        block_volumes: (spec.volumes.iter().flatten())
            .filter(|one| one.persistent_volume_claim.is_some() || one.ephemeral.is_some())
            .map(|one| one.name.as_str())
            .collect(),
        host_network: spec.host_network == Some(true) || runs_processes(spec),
        privileged: false,
        never_restarts: spec.restart_policy.as_deref() == Some("Never"),
        grace_s: spec.termination_grace_period_seconds.unwrap_or(0),
    };
    container::validate(causes, &all, &enclosing);
    for (_, path, container) in &all {
        program_and_resources(causes, path, container, spec);
    }
    for (path, one) in indexed(&format!("{path}.ephemeralContainers"), ephemeral) {
        if let Some(target) = &one.target_container_name
            && containers(spec).all(|other| other.name != *target)
        {
            causes.not_found(format!("{path}.targetContainerName"), target);
        }
    }
}

fn program_and_resources(
    causes: &mut FieldCauses,
    path: &str,
    container: &Container,
    spec: &PodSpec,
) {
    if runs_processes(spec) && container.command.is_none() {
        causes.required(
            format!("{path}.command"),
            "with runtimeClassName: process no image is used; with kubectl run, add --command",
        );
    } else if !runs_processes(spec) && container.image.is_none() {
        causes.required(format!("{path}.image"), "");
    }
    let context = container.security_context.as_ref();
    let proc_mount = context.and_then(|context| context.proc_mount.as_deref());
    if proc_mount == Some("Unmasked") && spec.host_users != Some(false) {
        let text = "`hostUsers` must be false to use `Unmasked`";
        causes.invalid(
            format!("{path}.securityContext.procMount"),
            proc_mount,
            text,
        );
    }
    if let Some(requirements) = &container.resources {
        resources::validate(causes, &format!("{path}.resources"), requirements);
    }
}
