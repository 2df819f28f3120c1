//! Builds the Pod template: what apps, pods and jobs have in common.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Container, EmptyDirVolumeSource, EnvVar, EnvVarSource, HostPathVolumeSource,
    ObjectFieldSelector, PersistentVolumeClaim, PodSpec, PodTemplateSpec, SecretKeySelector,
    SecretVolumeSource, Volume, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};
use stoa_manifests::kinds::Uri;
use stoa_manifests::validate::uris;

use crate::field::SourceField;
use crate::name::path_name;

/// Where a container of Mesos has its sandbox, and where one of Stoa has it.
const MESOS_SANDBOX: &str = "/mnt/mesos/sandbox";
const STOA_SANDBOX: &str = "/mnt/stoa/sandbox";

/// What follows the name of a VIP in its host name.
const VIP_DOMAIN: &str = ".marathon.l4lb.thisdcos.directory";

/// The key under which a Secret holds the value of a Marathon secret.
const SECRET_KEY: &str = "value";

/// The largest amount of a resource: a petabyte, in MiB.
const AMOUNT_MAX: i32 = 1 << 30;

/// A Pod template in the making.
#[derive(Debug)]
pub(crate) struct TemplateBuilder {
    /// The name of the workload.
    pub(crate) name: String,
    /// The labels that select the workload's Pods.
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    /// A label of the Pods that no selector has, because selectors cannot be changed.
    pub(crate) mesos_dns_name: Option<String>,
    pub(crate) spec: PodSpec,
    /// False if the containers are processes of the host.
    pub(crate) has_image: bool,
    pub(crate) uris: Vec<Uri>,
    /// The claim that each Pod gets for each persistent volume.
    pub(crate) claims: Vec<PersistentVolumeClaim>,
    /// The name of the Secret for each key of `secrets`.
    secrets: BTreeMap<String, String>,
}

impl TemplateBuilder {
    pub(crate) fn new(label: &str, name: String, has_image: bool) -> Self {
        Self {
            labels: [(label.to_owned(), name.clone())].into(),
            name,
            annotations: BTreeMap::new(),
            mesos_dns_name: None,
            spec: PodSpec::default(),
            has_image,
            uris: Vec::new(),
            claims: Vec::new(),
            secrets: BTreeMap::new(),
        }
    }

    /// Returns the selector of the workload's Pods.
    pub(crate) fn selector(&self) -> LabelSelector {
        LabelSelector {
            match_labels: Some(self.labels.clone()),
            match_expressions: None,
        }
    }

    /// Converts a part of a command, or the value of a variable. Call [`Self::fetch`] first.
    pub(crate) fn literal(&self, field: &SourceField<'_>) -> String {
        let mut text = field.text().unwrap_or_default();
        if self.has_image {
            text = text.replace(VIP_DOMAIN, "");
        }
        if self.has_image && !self.uris.is_empty() {
            text = text.replace(MESOS_SANDBOX, STOA_SANDBOX);
        }
        let mut names = vec!["leader.mesos", "master.mesos", ".thisdcos.directory"];
        // A process of the host uses the host's name servers.
        if !self.has_image {
            names.push(".marathon.mesos");
        }
        if let Some(name) = names.into_iter().find(|name| text.contains(name)) {
            field.warn(format!(
                "no name that ends in {name} resolves in Stoa; use the app's Service"
            ));
        }
        escape(&text)
    }

    /// Converts a list of arguments.
    pub(crate) fn words(&self, field: &SourceField<'_>) -> Option<Vec<String>> {
        let words: Vec<_> = field
            .items()
            .iter()
            .map(|word| self.literal(word))
            .collect();
        Some(words).filter(|words| !words.is_empty())
    }

    /// Converts a command that a shell runs.
    pub(crate) fn shell(&self, field: &SourceField<'_>) -> Option<Vec<String>> {
        field.text()?;
        Some(vec![
            "/bin/sh".to_owned(),
            "-c".to_owned(),
            self.literal(field),
        ])
    }

    /// Adds files to download: `uri` objects, or plain URIs.
    pub(crate) fn fetch(&mut self, list: &SourceField<'_>) {
        for item in list.items() {
            let mut uri = Uri::default();
            let mut source = item.clone();
            if item.is_object() {
                source = item.get("uri");
                uri.output = item
                    .get("destPath")
                    .text()
                    .or(item.get("outputFile").text());
                uri.executable = item.get("executable").flag().unwrap_or(false);
                uri.extract = item.get("extract").flag().filter(|extract| !extract);
                uri.cache = item.get("cache").flag().unwrap_or(false);
            }
            let Some(value) = source.required_text() else {
                continue;
            };
            let output = uri
                .output
                .as_deref()
                .unwrap_or(uris::default_file_name(&value));
            if let Err(reason) = uris::parse_source(&value) {
                source.error(reason);
            } else if let Some(reason) = uris::output_path_error(output) {
                item.error(format!(
                    "cannot be stored as {output:?}: {reason}; set destPath"
                ));
            } else if self.has_image
                && (output.ends_with("docker.tar.gz") || output == ".dockercfg")
            {
                source.warn("a fetched file does not log in to a registry; add imagePullSecrets");
            }
            self.uris.push(Uri { value, ..uri });
        }
    }

    /// Reads `secrets`, to which variables and volumes refer.
    pub(crate) fn declare_secrets(&mut self, secrets: &SourceField<'_>) {
        for (key, secret) in secrets.entries() {
            let name = path_name(&secret.get("source").required_text().unwrap_or_default());
            secret.warn(format!(
                "create the Secret {name}, with the key {SECRET_KEY:?}"
            ));
            self.secrets.insert(key.to_owned(), name);
        }
    }

    /// Returns the name of the Secret that a field refers to.
    pub(crate) fn secret(&self, field: &SourceField<'_>) -> Option<String> {
        let key = field.required_text()?;
        let found = self.secrets.get(&key).cloned();
        found.or_else(|| field.invalid(format!("secrets has no entry {key:?}")))
    }

    /// Sets the variables of a map whose values are text, or refer to a secret.
    pub(crate) fn environment(&self, container: &mut Container, map: &SourceField<'_>) {
        for (name, value) in map.entries() {
            if !value.is_object() {
                set_variable(container, name, self.literal(&value));
                continue;
            }
            let secret_key_ref = Some(SecretKeySelector {
                name: self.secret(&value.get("secret")).unwrap_or_default(),
                key: SECRET_KEY.to_owned(),
                optional: None,
            });
            let source = EnvVarSource {
                secret_key_ref,
                ..EnvVarSource::default()
            };
            push_variable(container, name, None, Some(source));
        }
    }

    /// Sets the variables that Mesos gives every task.
    pub(crate) fn task_variables(&mut self, container: &mut Container) {
        // An agent's name need not resolve, and programs use `$HOST` to advertise themselves.
        let field_ref = Some(ObjectFieldSelector {
            field_path: "status.hostIP".to_owned(),
            api_version: None,
        });
        let source = EnvVarSource {
            field_ref,
            ..EnvVarSource::default()
        };
        push_variable(container, "HOST", None, Some(source));
        // An image sees the sandbox only if files are fetched.
        if !self.has_image || !self.uris.is_empty() {
            return set_variable(container, "MESOS_SANDBOX", "$(STOA_SANDBOX)");
        }
        set_variable(container, "MESOS_SANDBOX", MESOS_SANDBOX);
        let empty_dir = Some(EmptyDirVolumeSource::default());
        let name = self.add_volume(Volume {
            empty_dir,
            ..Volume::default()
        });
        mount(container, name, MESOS_SANDBOX.to_owned(), false);
    }

    /// Returns where a container with an image has its sandbox. Call [`Self::fetch`] first.
    pub(crate) fn sandbox(&self) -> &'static str {
        if self.uris.is_empty() {
            MESOS_SANDBOX
        } else {
            STOA_SANDBOX
        }
    }

    /// Adds a volume, and returns its name.
    pub(crate) fn add_volume(&mut self, volume: Volume) -> String {
        let volumes = self.spec.volumes.get_or_insert_default();
        let name = format!("volume-{}", volumes.len());
        volumes.push(Volume {
            name: name.clone(),
            ..volume
        });
        name
    }

    /// Adds a volume with a path of the host, and returns its name.
    pub(crate) fn add_host_path(
        &mut self,
        field: &SourceField<'_>,
        path: String,
    ) -> Option<String> {
        if !path.starts_with('/') {
            return field.invalid(format!(
                "{path:?} is a Docker volume or lies in the sandbox; use an absolute path of the host"
            ));
        }
        let host_path = Some(HostPathVolumeSource { path, type_: None });
        Some(self.add_volume(Volume {
            host_path,
            ..Volume::default()
        }))
    }

    /// Adds a volume with a secret, and returns its name.
    pub(crate) fn add_secret(&mut self, field: &SourceField<'_>) -> Option<String> {
        let secret = Some(SecretVolumeSource {
            secret_name: Some(self.secret(field)?),
            ..SecretVolumeSource::default()
        });
        Some(self.add_volume(Volume {
            secret,
            ..Volume::default()
        }))
    }

    /// Returns the template.
    pub(crate) fn build(mut self) -> PodTemplateSpec {
        if !self.uris.is_empty() {
            let list = serde_json::json!(self.uris).to_string();
            self.annotations.insert("stoa.dev/uris".to_owned(), list);
        }
        if !self.has_image {
            self.spec.runtime_class_name = Some("process".to_owned());
            self.spec.host_network = None;
        } else if self.spec.host_network.is_some() {
            self.spec
                .dns_policy
                .get_or_insert("ClusterFirstWithHostNet".to_owned());
        }
        // A Marathon secret is one file, not a directory.
        let volumes = self.spec.volumes.iter().flatten();
        let secrets: Vec<_> = volumes
            .filter(|one| one.secret.is_some())
            .map(|one| &one.name)
            .collect();
        let mounts = self.spec.containers.iter_mut();
        for mount in mounts.flat_map(|container| container.volume_mounts.iter_mut().flatten()) {
            mount.sub_path = secrets
                .contains(&&mount.name)
                .then(|| SECRET_KEY.to_owned());
        }
        self.labels.extend(
            self.mesos_dns_name
                .map(|name| (stoa_manifests::mesos_dns::NAME_LABEL.to_owned(), name)),
        );
        PodTemplateSpec {
            metadata: Some(ObjectMeta {
                labels: Some(self.labels),
                annotations: Some(self.annotations).filter(|all| !all.is_empty()),
                ..ObjectMeta::default()
            }),
            spec: Some(self.spec),
        }
    }
}

/// Protects `$(` and `$$`, which Stoa would expand before a shell sees them.
pub(crate) fn escape(text: &str) -> String {
    let mut escaped = String::new();
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        escaped.push(c);
        if c == '$' && matches!(chars.peek(), Some('$' | '(')) {
            escaped.push('$');
        }
    }
    escaped
}

/// Sets a variable, in place of an earlier one with that name.
pub(crate) fn set_variable(container: &mut Container, name: &str, value: impl Into<String>) {
    push_variable(container, name, Some(value.into()), None);
}

fn push_variable(
    container: &mut Container,
    name: &str,
    value: Option<String>,
    value_from: Option<EnvVarSource>,
) {
    let env = container.env.get_or_insert_default();
    env.retain(|one| one.name != name);
    let name = name.to_owned();
    env.push(EnvVar {
        name,
        value,
        value_from,
    });
}

/// Mounts a volume, in place of an earlier one at that path.
pub(crate) fn mount(container: &mut Container, name: String, mount_path: String, read_only: bool) {
    let mounts = container.volume_mounts.get_or_insert_default();
    mounts.retain(|one| one.mount_path != mount_path);
    mounts.push(VolumeMount {
        name,
        mount_path,
        read_only: read_only.then_some(true),
        ..VolumeMount::default()
    });
}

/// Sets the user of a container. A Pod knows users only by number.
pub(crate) fn set_user(container: &mut Container, field: &SourceField<'_>, user: &str) {
    let number = |word: &str| match word {
        "root" => Some(0),
        "nobody" | "nogroup" => Some(65_534),
        word => word.parse::<u32>().ok().map(i64::from).or_else(|| {
            field.invalid(format!(
                "a Pod names users and groups by number; write that of {word:?}"
            ))
        }),
    };
    let (user, group) = user
        .split_once(':')
        .map_or((user, None), |(user, group)| (user, Some(group)));
    let context = container.security_context.get_or_insert_default();
    (context.run_as_user, context.run_as_group) = (number(user), group.and_then(number));
}

/// Sets the user that Mesos would run the task as. `root` is Mesos's default, and stands for the
/// agent's or the image's user.
pub(crate) fn set_task_user(container: &mut Container, field: &SourceField<'_>) {
    if let Some(user) = field.text().filter(|user| user != "root") {
        set_user(container, field, &user);
    }
}

/// The resources of a task in Mesos's units: CPUs and MiB.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MesosAmounts {
    pub(crate) cpus: f64,
    pub(crate) mem: f64,
    pub(crate) disk: f64,
    pub(crate) gpus: i32,
}

impl MesosAmounts {
    /// Reads the fields of `object`. These amounts are the defaults.
    pub(crate) fn read(self, object: &SourceField<'_>) -> Self {
        let amount = |key, default| object.get(key).number(AMOUNT_MAX).unwrap_or(default);
        Self {
            cpus: amount("cpus", self.cpus),
            mem: amount("mem", self.mem),
            disk: amount("disk", self.disk),
            gpus: object.get("gpus").count().unwrap_or(self.gpus),
        }
    }

    /// Sets the container's requests. Memory is also a limit, unless `resourceLimits` has another.
    pub(crate) fn apply(self, container: &mut Container, limits: Option<&SourceField<'_>>) {
        let limit = |key, request: f64, default| {
            let Some(field) = limits.map(|all| all.get(key)).filter(SourceField::is_set) else {
                return default;
            };
            let is_unlimited = field.text().is_some_and(|text| text == "unlimited");
            match (!is_unlimited).then(|| field.number(AMOUNT_MAX)).flatten() {
                Some(limit) if limit < request => {
                    field.error(format!("must be at least {request}"))
                }
                limit => return limit.unwrap_or(0.0),
            }
            default
        };
        let list = |cpus: f64, mem: f64, disk: f64| {
            let bytes = |mib: f64| {
                if mib.fract() == 0.0 {
                    format!("{mib}Mi")
                } else {
                    format!("{}Ki", (mib * 1024.0).ceil())
                }
            };
            let all = [
                (
                    "cpu",
                    cpus,
                    format!("{}m", (cpus * 1000.0).round().max(1.0)),
                ),
                ("memory", mem, bytes(mem)),
                ("ephemeral-storage", disk, bytes(disk)),
                ("nvidia.com/gpu", self.gpus.into(), self.gpus.to_string()),
            ];
            let set = all.into_iter().filter(|(_, amount, _)| *amount > 0.0);
            let list: BTreeMap<_, _> = set
                .map(|(name, _, text)| (name.to_owned(), Quantity(text)))
                .collect();
            Some(list).filter(|list| !list.is_empty())
        };
        let resources = container.resources.get_or_insert_default();
        resources.requests = list(self.cpus, self.mem, self.disk);
        resources.limits = list(
            limit("cpus", self.cpus, 0.0),
            limit("mem", self.mem, self.mem),
            0.0,
        );
    }
}
