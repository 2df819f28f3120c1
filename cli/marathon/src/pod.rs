//! Converts a Marathon pod to a workload with several containers.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, EmptyDirVolumeSource, Volume};

use crate::app::{DEFAULT_AMOUNTS, set_pull_secret};
use crate::deployment::{APP_LABEL, ConvertedApp, DeploymentSources, set_identity_variables};
use crate::field::SourceField;
use crate::name::{MarathonId, path_name};
use crate::ports::{MarathonNetwork, PodPorts, RequestedPort, stoa_variable};
use crate::template::{self, TemplateBuilder, set_variable};
use crate::{docker, persistent, probes};

pub(crate) fn convert(root: &SourceField<'_>, id: &MarathonId) -> ConvertedApp {
    // Stoa runs no executor, so nothing needs its resources.
    root.skip(&["executorResources"]);
    root.get("linuxInfo")
        .unsupported("remove it, and set securityContext in the converted Pod");
    let items = root.get("containers").items();
    if items.is_empty() {
        root.get("containers").error("needs at least one container");
    }
    let has_image = items.iter().any(|item| item.get("image").is_set());
    let mut pod = TemplateBuilder::new(APP_LABEL, id.name(), has_image);
    items
        .iter()
        .for_each(|item| pod.fetch(&item.get("artifacts")));
    pod.declare_secrets(&root.get("secrets"));
    let networks = root.get("networks");
    let network = MarathonNetwork::from_list(&networks).unwrap_or(MarathonNetwork::Host);
    network.apply(&mut pod, &networks);
    let volumes = volumes(&mut pod, &root.get("volumes"));
    let mut ports = PodPorts::default();
    let mut containers = Vec::new();
    for item in &items {
        let mut container = container(&mut pod, item, &volumes);
        let endpoints = item.get("endpoints").items().into_iter();
        ports.add(
            &mut pod,
            &mut container,
            endpoints.map(|one| endpoint(one, network)).collect(),
        );
        probes::of_pod(&pod, &mut container, &ports, &item.get("healthCheck"));
        containers.push(container);
    }
    // Each container sees the endpoints of all.
    for (item, container) in items.iter().zip(&mut containers) {
        set_endpoint_variables(container, &ports);
        pod.task_variables(container);
        set_identity_variables(container, id, root);
        set_variable(container, "MARATHON_CONTAINER_ID", container.name.clone());
        let own = item.get("user");
        let shared = root.get("user");
        template::set_task_user(container, if own.is_set() { &own } else { &shared });
        pod.environment(container, &root.get("environment"));
        pod.environment(container, &item.get("environment"));
    }
    pod.spec.containers = containers;
    let scaling = root.get("scaling");
    let scheduling = root.get("scheduling");
    scaling.get("kind").choice(&["fixed"]);
    // Marathon only validated `instances` against it.
    scaling.skip(&["maxInstances"]);
    let backoff = scheduling.get("backoff");
    let sources = DeploymentSources {
        root: root.clone(),
        instances: scaling.get("instances"),
        upgrade: scheduling.get("upgrade"),
        placement: scheduling.get("placement"),
        backoff: ["backoff", "backoffFactor", "maxLaunchDelay"].map(|key| backoff.get(key)),
        scheduling,
    };
    sources.convert(id, pod, &ports)
}

/// Returns the name of each volume in the Pod by its name in the file, or `None` if it is rejected.
fn volumes(pod: &mut TemplateBuilder, list: &SourceField<'_>) -> BTreeMap<String, Option<String>> {
    let named = list.items().into_iter().filter_map(|item| {
        let own = item.get("name").required_text();
        let claim = item.get("persistent");
        let host = item.get("host");
        let secret = item.get("secret");
        let name = match host.text() {
            Some(path) => pod.add_host_path(&host, path),
            None if claim.is_present() => Some(persistent::add_claim(pod, &claim, own.as_ref()?)),
            None if secret.is_set() => pod.add_secret(&secret),
            None => {
                let empty_dir = Some(EmptyDirVolumeSource::default());
                Some(pod.add_volume(Volume {
                    empty_dir,
                    ..Volume::default()
                }))
            }
        };
        Some((own?, name))
    });
    named.collect()
}

fn container(
    pod: &mut TemplateBuilder,
    item: &SourceField<'_>,
    volumes: &BTreeMap<String, Option<String>>,
) -> Container {
    let image = item.get("image");
    let exec = item.get("exec");
    let mut container = Container {
        name: path_name(&item.get("name").required_text().unwrap_or_default()),
        image: image.get("id").text(),
        tty: item.get("tty").flag().filter(|tty| *tty),
        ..Container::default()
    };
    container.stdin = container.tty;
    image.get("kind").choice(&["DOCKER"]);
    docker::set_pull_policy(&mut container, &image.get("forcePull"));
    set_pull_secret(pod, &image.get("pullConfig"));
    if pod.has_image && container.image.is_none() {
        item.error("either all containers of a Pod have an image, or none; give this one an image");
    }
    let keeps_entrypoint = exec.get("overrideEntrypoint").flag() != Some(true) && pod.has_image;
    let command = exec.get("command");
    match (
        pod.shell(&command.get("shell")),
        pod.words(&command.get("argv")),
    ) {
        (None, None) if !pod.has_image => exec.error("a container needs exec.command or an image"),
        (None, words) if keeps_entrypoint => container.args = words,
        (shell, words) => container.command = shell.or(words),
    }
    DEFAULT_AMOUNTS
        .read(&item.get("resources"))
        .apply(&mut container, Some(&item.get("resourceLimits")));
    for mount in item.get("volumeMounts").items() {
        let name = mount.get("name");
        let path = mount.get("mountPath").required_text();
        let read_only = mount.get("readOnly").flag() == Some(true);
        match (name.text().and_then(|name| volumes.get(&name)), path) {
            (None, _) => name.error("must be the name of one of the pod's volumes"),
            (Some(Some(name)), Some(path)) => {
                template::mount(&mut container, name.clone(), path, read_only)
            }
            (Some(_), _) => {}
        }
    }
    if item.get("labels").is_set() {
        item.get("labels")
            .warn("have no effect: a container has no labels of its own");
    }
    // A Pod has one grace period.
    let grace_s = item
        .get("lifecycle")
        .get("killGracePeriodSeconds")
        .number(i32::MAX);
    let longest = &mut pod.spec.termination_grace_period_seconds;
    *longest = (*longest).max(grace_s.map(|seconds| seconds.ceil() as i64));
    for (key, advice) in [("check", "use healthCheck"), ("linuxInfo", "remove it")] {
        item.get(key).unsupported(advice);
    }
    container
}

fn endpoint(item: SourceField<'_>, network: MarathonNetwork) -> RequestedPort<'_> {
    item.skip(&["networkNames"]);
    let host_port = item.get("hostPort").port();
    let mut port = RequestedPort::read(item, "containerPort");
    port.host_port = host_port.or((network != MarathonNetwork::Container).then_some(0));
    if network == MarathonNetwork::Host
        && let Some(fixed @ 1..) = host_port
    {
        port.number = fixed;
    }
    port
}

fn set_endpoint_variables(container: &mut Container, ports: &PodPorts<'_>) {
    for port in &ports.0 {
        let name = port.request.name.as_deref().unwrap_or(&port.name);
        let name = name.to_ascii_uppercase().replace('-', "_");
        set_variable(container, &format!("ENDPOINT_{name}"), &port.variable);
        if port.request.host_port.is_some() {
            let number = format!("$({})", stoa_variable(&port.name));
            set_variable(container, &format!("EP_HOST_{name}"), number);
        }
        if port.request.number != 0 {
            set_variable(
                container,
                &format!("EP_CONTAINER_{name}"),
                port.request.number.to_string(),
            );
        }
    }
}
