//! The defaults of a Pod spec, which are those of Kubernetes.

use k8s_openapi::api::core::v1::{
    Container, DownwardAPIVolumeFile, HTTPGetAction, ObjectFieldSelector, PodSpec, Probe,
    ResourceFieldSelector, ResourceRequirements, Volume,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use stoa_manifests::kinds::TaskSpec;
use stoa_manifests::sizes;

use super::{DEFAULT_SCHEDULER, as_container, containers_mut, resources};
use crate::kinds::defaulting::{convert, default_to};
use crate::kinds::quantity;
use crate::kinds::storage::claim;

/// The default mode of files in a volume.
const FILE_MODE: i32 = 0o644;

/// Applies the defaults that Pods and templates have in common.
pub(super) fn template(spec: &mut PodSpec) {
    default_to(&mut spec.dns_policy, "ClusterFirst");
    default_to(&mut spec.restart_policy, "Always");
    default_to(&mut spec.scheduler_name, DEFAULT_SCHEDULER);
    spec.security_context.get_or_insert_default();
    spec.termination_grace_period_seconds.get_or_insert(30);
    // `serviceAccount` is the deprecated name of the same field.
    spec.service_account_name = spec
        .service_account_name
        .take()
        .or(spec.service_account.take());
    spec.service_account.clone_from(&spec.service_account_name);
    quantity::canonicalize_all(spec.overhead.as_mut());
    spec.resources.iter_mut().for_each(canonicalize);
    containers_mut(spec).for_each(container);
    for ephemeral in spec.ephemeral_containers.iter_mut().flatten() {
        let mut common = as_container(ephemeral);
        let target = ephemeral.target_container_name.take();
        container(&mut common);
        *ephemeral = convert(&common);
        ephemeral.target_container_name = target;
    }
    spec.volumes.iter_mut().flatten().for_each(volume);
}

/// Applies the defaults that only Pods get.
pub(super) fn pod(spec: &mut PodSpec) {
    spec.enable_service_links.get_or_insert(true);
    if let Some(seconds @ ..0) = &mut spec.termination_grace_period_seconds {
        *seconds = 1;
    }
    let uses_host_network = spec.host_network == Some(true);
    for container in containers_mut(spec) {
        container.resources.iter_mut().for_each(request_limits);
        if uses_host_network {
            for port in container.ports.iter_mut().flatten() {
                port.host_port.get_or_insert(port.container_port);
            }
        }
    }
    pod_requests(spec);
}

/// A Pod with limits of its own requests what its containers request together, or else its limits.
fn pod_requests(spec: &mut PodSpec) {
    let Some(shared) = spec.resources.as_mut().filter(|own| own.limits.is_some()) else {
        return;
    };
    let containers = TaskSpec {
        init_containers: spec.init_containers.clone().unwrap_or_default(),
        containers: spec.containers.clone(),
        ..TaskSpec::default()
    };
    let mut total = quantity::from_list(&sizes::resources(&containers));
    total.retain(|name, _| name == "cpu" || name == "memory");
    resources::add_missing(&mut shared.requests, Some(&total));
    request_limits(shared);
}

/// Requests the limit of each resource that has no request.
fn request_limits(resources: &mut ResourceRequirements) {
    for (name, limit) in resources.limits.iter().flatten() {
        let requests = resources.requests.get_or_insert_default();
        requests
            .entry(name.clone())
            .or_insert_with(|| limit.clone());
    }
}

fn canonicalize(resources: &mut ResourceRequirements) {
    quantity::canonicalize_all(resources.limits.as_mut());
    quantity::canonicalize_all(resources.requests.as_mut());
}

fn container(container: &mut Container) {
    let policy = pull_policy(container.image.as_deref().unwrap_or_default());
    default_to(&mut container.image_pull_policy, policy);
    default_to(
        &mut container.termination_message_path,
        "/dev/termination-log",
    );
    default_to(&mut container.termination_message_policy, "File");
    canonicalize(container.resources.get_or_insert_default());
    for port in container.ports.iter_mut().flatten() {
        default_to(&mut port.protocol, "TCP");
    }
    let variables = container.env.iter_mut().flatten();
    for source in variables.filter_map(|variable| variable.value_from.as_mut()) {
        field_refs(
            source.field_ref.as_mut(),
            source.resource_field_ref.as_mut(),
        );
    }
    let probes = [
        &mut container.liveness_probe,
        &mut container.readiness_probe,
        &mut container.startup_probe,
    ];
    probes.into_iter().flatten().for_each(probe);
    if let Some(lifecycle) = &mut container.lifecycle {
        for hook in [&mut lifecycle.post_start, &mut lifecycle.pre_stop]
            .into_iter()
            .flatten()
        {
            hook.http_get.iter_mut().for_each(http_get);
        }
    }
}

/// `Always` for the tag `latest`, which a name with neither tag nor digest also has.
fn pull_policy(image: &str) -> &'static str {
    let (name, digest) = image.split_once('@').unwrap_or((image, ""));
    let last = name.rsplit('/').next().unwrap_or_default();
    match last.split_once(':') {
        Some((_, "latest")) => "Always",
        None if digest.is_empty() && !name.is_empty() => "Always",
        Some(_) | None => "IfNotPresent",
    }
}

fn probe(probe: &mut Probe) {
    probe.timeout_seconds.get_or_insert(1);
    probe.period_seconds.get_or_insert(10);
    probe.success_threshold.get_or_insert(1);
    probe.failure_threshold.get_or_insert(3);
    probe.http_get.iter_mut().for_each(http_get);
    if let Some(grpc) = &mut probe.grpc {
        default_to(&mut grpc.service, "");
    }
}

fn http_get(action: &mut HTTPGetAction) {
    default_to(&mut action.path, "/");
    default_to(&mut action.scheme, "HTTP");
}

fn field_refs(
    field: Option<&mut ObjectFieldSelector>,
    resource: Option<&mut ResourceFieldSelector>,
) {
    if let Some(field) = field {
        default_to(&mut field.api_version, "v1");
    }
    if let Some(resource) = resource {
        quantity::canonicalize(
            resource
                .divisor
                .get_or_insert_with(|| Quantity("0".to_owned())),
        );
    }
}

fn downward_files(files: Option<&mut Vec<DownwardAPIVolumeFile>>) {
    for file in files.into_iter().flatten() {
        field_refs(file.field_ref.as_mut(), file.resource_field_ref.as_mut());
    }
}

fn volume(volume: &mut Volume) {
    if super::volumes::sources(volume).is_empty() {
        volume.empty_dir.get_or_insert_default();
    }
    if let Some(source) = &mut volume.empty_dir {
        source
            .size_limit
            .iter_mut()
            .for_each(quantity::canonicalize);
    }
    if let Some(source) = &mut volume.host_path {
        default_to(&mut source.type_, "");
    }
    if let Some(source) = &mut volume.image {
        let policy = pull_policy(source.reference.as_deref().unwrap_or_default());
        default_to(&mut source.pull_policy, policy);
    }
    let ephemeral = volume.ephemeral.as_mut();
    if let Some(template) = ephemeral.and_then(|source| source.volume_claim_template.as_mut()) {
        claim::set_ephemeral_defaults(template);
    }
    if let Some(source) = &mut volume.secret {
        source.default_mode.get_or_insert(FILE_MODE);
    }
    if let Some(source) = &mut volume.config_map {
        source.default_mode.get_or_insert(FILE_MODE);
    }
    if let Some(source) = &mut volume.downward_api {
        source.default_mode.get_or_insert(FILE_MODE);
        downward_files(source.items.as_mut());
    }
    let Some(projected) = &mut volume.projected else {
        return;
    };
    projected.default_mode.get_or_insert(FILE_MODE);
    for source in projected.sources.iter_mut().flatten() {
        downward_files(
            source
                .downward_api
                .as_mut()
                .and_then(|api| api.items.as_mut()),
        );
        if let Some(token) = &mut source.service_account_token {
            token.expiration_seconds.get_or_insert(3_600);
        }
    }
}
