//! Images, `docker run` parameters and volumes, which apps and jobs share.

use k8s_openapi::api::core::v1::{Container, HostAlias};

use crate::field::SourceField;
use crate::name::path_name;
use crate::persistent;
use crate::template::{self, TemplateBuilder, escape};

/// Converts the object that has `image`.
pub(crate) fn image(
    pod: &mut TemplateBuilder,
    container: &mut Container,
    docker: &SourceField<'_>,
) {
    container.image = docker.get("image").text();
    set_pull_policy(container, &docker.get("forcePullImage"));
    set_privileged(container, &docker.get("privileged"));
    for item in docker.get("parameters").items() {
        let value = item.get("value").text().unwrap_or_default();
        if let Some(key) = item.get("key").required_text() {
            parameter(pod, container, &item, (&key, value));
        }
    }
}

pub(crate) fn set_privileged(container: &mut Container, privileged: &SourceField<'_>) {
    if privileged.flag() == Some(true) {
        let context = container.security_context.get_or_insert_default();
        context.privileged = Some(true);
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

/// Converts the volumes of a job, whose runs have no claims of their own.
pub(crate) fn job_volumes(
    pod: &mut TemplateBuilder,
    container: &mut Container,
    list: &SourceField<'_>,
) {
    volumes(pod, container, list);
    if !pod.claims.is_empty() {
        list.error("a job has no persistent volumes; mount a claim in the converted Pod");
    }
}

/// Converts `container.volumes`.
pub(crate) fn volumes(
    pod: &mut TemplateBuilder,
    container: &mut Container,
    list: &SourceField<'_>,
) {
    let items = list.items();
    let claimed = items.iter().filter(|item| item.has("persistent"));
    let claimed: Vec<_> = claimed
        .filter_map(|item| item.get("containerPath").text())
        .collect();
    for item in &items {
        let mut path = item
            .get("containerPath")
            .required_text()
            .unwrap_or_default();
        let read_only = item.get("mode").choice(&["RO", "RW"]) == Some("RO");
        let host = item.get("hostPath");
        let secret = item.get("secret");
        let name = if item.get("external").is_set() {
            item.get("external").unsupported(
                "use a persistent volume whose profileName is the StorageClass of a CSI plugin",
            );
            None
        } else if item.has("persistent") {
            let name = persistent::add_claim(pod, &item.get("persistent"), &path);
            if pod.has_image && !path.starts_with('/') {
                path = format!("{}/{path}", pod.sandbox());
            }
            Some(name)
        } else if secret.is_set() {
            pod.add_secret(&secret)
        } else {
            host.required_text().and_then(|source| {
                if claimed.contains(&source) {
                    // A second volume gives a persistent one an absolute path.
                    Some(path_name(&source))
                } else {
                    pod.add_host_path(&host, source)
                }
            })
        };
        if let Some(name) = name {
            template::mount(container, name, path, read_only);
        }
    }
}
