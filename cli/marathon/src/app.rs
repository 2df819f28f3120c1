//! Converts a Marathon app.

use k8s_openapi::api::core::v1::{Container, LocalObjectReference};

use crate::deployment::{APP_LABEL, ConvertedApp, DeploymentSources, set_identity_variables};
use crate::field::SourceField;
use crate::name::MarathonId;
use crate::ports::{MarathonNetwork, PodPorts, RequestedPort};
use crate::template::{self, MesosAmounts, TemplateBuilder, escape, set_variable};
use crate::{docker, persistent, probes};

/// The resources of an app that names none.
pub(crate) const DEFAULT_AMOUNTS: MesosAmounts = MesosAmounts {
    cpus: 1.0,
    mem: 128.0,
    disk: 0.0,
    gpus: 0,
};

/// What Marathon's API adds to an app.
const STATUS_FIELDS: [&str; 10] = [
    "versionInfo",
    "deployments",
    "tasks",
    "tasksHealthy",
    "tasksRunning",
    "tasksStaged",
    "tasksUnhealthy",
    "taskStats",
    "lastTaskFailure",
    "readinessCheckResults",
];

pub(crate) fn convert(app: &SourceField<'_>, id: &MarathonId) -> ConvertedApp {
    app.skip(&STATUS_FIELDS);
    reject_unsupported(app);
    persistent::check_residency(&app.get("residency"));
    let has_image = app.get("container").get("docker").get("image").is_set();
    let mut pod = TemplateBuilder::new(APP_LABEL, id.name(), has_image);
    pod.fetch(&app.get("fetch"));
    // Marathon's API returns both fields, with the same files.
    if !app.get("fetch").is_set() {
        pod.fetch(&app.get("uris"));
    }
    app.skip(&["uris"]);
    pod.declare_secrets(&app.get("secrets"));
    let network = network(app);
    network.apply(&mut pod, &app.get("networks"));
    let mut container = Container {
        name: "main".to_owned(),
        ..Container::default()
    };
    let mut ports = PodPorts::default();
    ports.add(&mut pod, &mut container, requested_ports(app, network));
    ports.set_app_variables(&mut container);
    pod.task_variables(&mut container);
    set_identity_variables(&mut container, id, app);
    set_resources(&mut container, app);
    set_program(&mut pod, &mut container, app);
    pod.environment(&mut container, &app.get("env"));
    probes::of_app(&pod, &mut container, &ports, app);
    pod.spec.termination_grace_period_seconds =
        app.get("taskKillGracePeriodSeconds").count().map(i64::from);
    pod.spec.containers.push(container);
    let sources = DeploymentSources {
        root: app.clone(),
        instances: app.get("instances"),
        upgrade: app.get("upgradeStrategy"),
        placement: app.clone(),
        scheduling: app.clone(),
        backoff: ["backoffSeconds", "backoffFactor", "maxLaunchDelaySeconds"]
            .map(|key| app.get(key)),
    };
    sources.convert(id, pod, &ports)
}

fn reject_unsupported(app: &SourceField<'_>) {
    let container = app.get("container");
    let executor = app.get("executor");
    if executor.text().is_some_and(|text| text != "//cmd") {
        executor.unsupported(
            "run the program with cmd, or as a Mesos framework (docs/mesos/migrating.md)",
        );
    }
    for (field, advice) in [
        (app.get("storeUrls"), "list the files in fetch"),
        (app.get("check"), "use healthChecks or readinessChecks"),
        (
            app.get("executorResources"),
            "there is no executor to pay for, so remove it",
        ),
        (container.get("appc"), "use a Docker or OCI image"),
        (
            container.get("linuxInfo"),
            "remove it, and set securityContext in the converted Pod",
        ),
        (container.get("docker").get("credential"), "use pullConfig"),
    ] {
        field.unsupported(advice);
    }
}

/// Sets the requests and limits, and the variables that show them.
pub(crate) fn set_resources(container: &mut Container, app: &SourceField<'_>) {
    let amounts = DEFAULT_AMOUNTS.read(app);
    amounts.apply(container, Some(&app.get("resourceLimits")));
    for (name, amount) in [
        ("CPUS", amounts.cpus),
        ("MEM", amounts.mem),
        ("DISK", amounts.disk),
    ] {
        set_variable(
            container,
            &format!("MARATHON_APP_RESOURCE_{name}"),
            format!("{amount:?}"),
        );
    }
    set_variable(
        container,
        "MARATHON_APP_RESOURCE_GPUS",
        amounts.gpus.to_string(),
    );
}

/// Converts the fields `cmd` and `args` of an app, or of a Metronome job's `run`.
pub(crate) fn set_command(pod: &TemplateBuilder, container: &mut Container, app: &SourceField<'_>) {
    let cmd = app.get("cmd");
    let args = app.get("args");
    match (pod.shell(&cmd), pod.words(&args)) {
        (Some(_), Some(_)) => args.error("cannot be combined with cmd"),
        (None, None) if !pod.has_image => cmd.error("is required without args or an image"),
        (None, words) if pod.has_image => container.args = words,
        (shell, words) => container.command = shell.or(words),
    }
}

/// Sets the command, the image, the user and the volumes.
fn set_program(pod: &mut TemplateBuilder, container: &mut Container, app: &SourceField<'_>) {
    set_command(pod, container, app);
    let source = app.get("container");
    container.tty = app.get("tty").flag().filter(|tty| *tty);
    container.stdin = container.tty;
    template::set_task_user(container, &app.get("user"));
    let image = source.get("docker");
    docker::image(pod, container, &image);
    docker::volumes(pod, container, &source.get("volumes"));
    // Docker starts in the image's working directory, and Mesos's own containerizer in the sandbox.
    let is_mesos = source.get("type").choice(&["DOCKER", "MESOS"]) == Some("MESOS");
    let has_files = !pod.uris.is_empty() || !pod.claims.is_empty();
    if is_mesos && pod.has_image && app.get("cmd").is_set() && has_files {
        container
            .working_dir
            .get_or_insert(pod.sandbox().to_owned());
    }
    if let Some(name) = container.image.as_deref().map(escape) {
        set_variable(container, "MARATHON_APP_DOCKER_IMAGE", name);
    }
    set_pull_secret(pod, &image.get("pullConfig"));
}

/// Converts `pullConfig`.
pub(crate) fn set_pull_secret(pod: &mut TemplateBuilder, config: &SourceField<'_>) {
    if let Some(name) = config
        .is_set()
        .then(|| pod.secret(&config.get("secret")))
        .flatten()
    {
        config.warn(format!(
            "the Secret {name} must have the type kubernetes.io/dockerconfigjson"
        ));
        let secrets = pod.spec.image_pull_secrets.get_or_insert_default();
        secrets.push(LocalObjectReference { name });
    }
}

fn port_mappings<'a>(app: &SourceField<'a>) -> SourceField<'a> {
    let container = app.get("container");
    let new = container.get("portMappings");
    let old = container.get("docker").get("portMappings");
    if new.is_set() { new } else { old }
}

fn network(app: &SourceField<'_>) -> MarathonNetwork {
    let address = app.get("ipAddress");
    address.skip(&["networkName", "groups", "labels", "discovery"]);
    let old = MarathonNetwork::from_docker(&app.get("container").get("docker").get("network"));
    let implied = if address.is_present() {
        MarathonNetwork::Container
    } else if port_mappings(app).is_set() {
        MarathonNetwork::Bridge
    } else {
        MarathonNetwork::Host
    };
    MarathonNetwork::from_list(&app.get("networks"))
        .or(old)
        .unwrap_or(implied)
}

fn requested_ports<'a>(app: &SourceField<'a>, network: MarathonNetwork) -> Vec<RequestedPort<'a>> {
    let definitions = app.get("portDefinitions");
    let old = app.get("ports");
    let mappings = port_mappings(app);
    let is_required = app.get("requirePorts").flag() == Some(true);
    if network != MarathonNetwork::Host {
        // Here `ports` and `portDefinitions` only repeat the service ports.
        let discovered = app
            .get("ipAddress")
            .get("discovery")
            .get("ports")
            .items()
            .into_iter();
        let discovered = discovered.map(|item| RequestedPort::read(item, "number"));
        let mapped = mappings.items().into_iter().map(|item| {
            let any = (network == MarathonNetwork::Bridge).then_some(0);
            item.skip(&["networkNames"]);
            RequestedPort {
                host_port: item.get("hostPort").port().or(any),
                service_port: item.get("servicePort").port().unwrap_or(0),
                ..RequestedPort::read(item, "containerPort")
            }
        });
        return mapped.chain(discovered).collect();
    }
    if mappings.is_set() {
        mappings.warn("has no effect on the host's network, as in Marathon");
    }
    let list = if definitions.is_present() {
        definitions
    } else {
        old
    };
    let mut ports: Vec<_> = list
        .items()
        .into_iter()
        .map(|item| RequestedPort::read(item, "port"))
        .collect();
    if !list.is_present() {
        let name = Some("default".to_owned());
        ports.push(RequestedPort {
            name,
            ..RequestedPort::read(list, "port")
        });
    }
    for port in &mut ports {
        port.host_port = Some(if is_required { port.number } else { 0 });
    }
    ports
}
