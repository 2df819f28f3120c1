//! Images, `docker run` parameters and volumes, which Marathon's apps and Chronos's jobs share.

use k8s_openapi::api::core::v1::{Container, HostAlias};

use crate::field::SourceField;
use crate::template::{self, NO_CLAIMS, TemplateBuilder, escape};

/// Converts the object that has `image`.
pub(crate) fn image(
    pod: &mut TemplateBuilder,
    container: &mut Container,
    docker: &SourceField<'_>,
) {
    container.image = docker.get("image").text();
    set_pull_policy(container, &docker.get("forcePullImage"));
    if docker.get("privileged").flag() == Some(true) {
        container
            .security_context
            .get_or_insert_default()
            .privileged = Some(true);
    }
    for item in docker.get("parameters").items() {
        let value = item.get("value").text().unwrap_or_default();
        if let Some(key) = item.get("key").required_text() {
            parameter(pod, container, &item, (&key, value));
        }
    }
}

/// Mesos does not pull `latest` again by default, and Kubernetes does.
pub(crate) fn set_pull_policy(container: &mut Container, force: &SourceField<'_>) {
    let policy = if force.flag() == Some(true) {
        "Always"
    } else {
        "IfNotPresent"
    };
    container.image_pull_policy = container.image.as_ref().map(|_| policy.to_owned());
}

fn parameter(
    pod: &mut TemplateBuilder,
    container: &mut Container,
    item: &SourceField<'_>,
    (key, value): (&str, String),
) {
    let is_host = pod.spec.host_network.is_some();
    match (key, value.split_once(['=', ':'])) {
        ("env" | "e", Some((name, value))) => template::set_variable(container, name, escape(value)),
        ("user" | "u", _) => template::set_user(container, item, &value),
        ("workdir" | "w", _) => container.working_dir = Some(value),
        ("entrypoint", _) => drop(container.command.get_or_insert(vec![escape(&value)])),
        ("hostname" | "h", _) if !is_host => pod.spec.hostname_override = Some(value),
        ("read-only", _) => {
            let context = container.security_context.get_or_insert_default();
            context.read_only_root_filesystem = Some(value != "false");
        }
        ("cap-add" | "cap-drop", _) => {
            let context = container.security_context.get_or_insert_default();
            let all = context.capabilities.get_or_insert_default();
            let list = if key == "cap-add" { &mut all.add } else { &mut all.drop };
            let name = value.to_ascii_uppercase();
            list.get_or_insert_default().push(name.trim_start_matches("CAP_").to_owned());
        }
        ("add-host", Some((name, ip))) => pod.spec.host_aliases.get_or_insert_default().push(HostAlias {
            hostnames: Some(vec![name.to_owned()]),
            ip: ip.to_owned(),
        }),
        ("dns", _) => {
            pod.spec.dns_policy = Some("None".to_owned());
            let config = pod.spec.dns_config.get_or_insert_default();
            config.nameservers.get_or_insert_default().push(value);
        }
        ("dns-search", _) => {
            let config = pod.spec.dns_config.get_or_insert_default();
            config.searches.get_or_insert_default().push(value);
        }
        ("volume" | "v", Some((host, rest))) => {
            let (path, mode) = rest.split_once(':').unwrap_or((rest, "rw"));
            if let Some(name) = pod.add_host_path(item, host.to_owned()) {
                template::mount(container, name, path.to_owned(), mode.contains("ro"));
            }
        }
        ("name" | "label" | "log-driver" | "log-opt", _) => item.warn(format!(
            "the Docker parameter {key:?} has no effect: Stoa runs containers and keeps their logs itself"
        )),
        ("link", _) => item.error(
            "the Docker parameter \"link\" has no counterpart in Stoa; connect to the other app's Service",
        ),
        _ => item.error(format!(
            "the Docker parameter {key:?} has no counterpart in Stoa in this form; remove it, and \
             edit the converted Pod if it needs the effect"
        )),
    }
}

/// Converts `container.volumes`.
pub(crate) fn volumes(
    pod: &mut TemplateBuilder,
    container: &mut Container,
    list: &SourceField<'_>,
) {
    let items = list.items();
    let persistent = items.iter().filter(|item| item.get("persistent").is_set());
    let persistent: Vec<_> = persistent
        .map(|item| item.get("containerPath").text())
        .collect();
    for item in &items {
        let path = item.get("containerPath").required_text();
        let read_only = item.get("mode").choice(&["RO", "RW"]) == Some("RO");
        let claims = [item.get("persistent"), item.get("external")];
        claims.iter().for_each(|claim| claim.unsupported(NO_CLAIMS));
        let (host, secret) = (item.get("hostPath"), item.get("secret"));
        // A second volume gives a persistent one an absolute path. One error covers both.
        if claims.iter().any(SourceField::is_set) || persistent.contains(&host.text()) {
            continue;
        }
        let name = match secret.is_set() {
            true => pod.add_secret(&secret),
            false => host
                .required_text()
                .and_then(|path| pod.add_host_path(&host, path)),
        };
        if let Some((name, path)) = name.zip(path) {
            template::mount(container, name, path, read_only);
        }
    }
}
