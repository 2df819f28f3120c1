//! The inputs for a run's environment and volumes: task metadata, host resources, and the
//! referenced ConfigMaps and Secrets.

use std::collections::BTreeMap;
use std::sync::Arc;

use k8s_openapi::api::core::v1::{Container, ResourceFieldSelector};
use stoa_image::login::{PullSecret, PullSecretContent};
use stoa_manifests::codec;
use stoa_manifests::kinds::submission::SealedVariables;
use stoa_manifests::resources::{CPUS, DISK, MEM, Milli, Resources};
use stoa_manifests::wire::{ConfigData, PILOT_SCRIPTS, config_key};
use stoa_runtime::container_spec::RunContainers;

use super::VolumeConfigError;
use super::env::{HOST_ADDRESS, RUN_ADDRESS};
use super::tokens::IssuedTokens;

/// The identity of a run's task and agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DownwardIdentity {
    /// Namespace of the task.
    pub(crate) namespace: String,
    /// Name of the task.
    pub(crate) name: String,
    /// Uid of the task.
    pub(crate) uid: String,
    /// Name of the agent.
    pub(crate) agent: String,
    /// Uid of the Pod, if the task runs one.
    pub(crate) pod_uid: Option<String>,
    /// Name of the Pod's ServiceAccount, or `default`.
    pub(crate) service_account: String,
}

/// The inputs from which environments and volume files are built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConfigSources {
    /// The task's and agent's identity.
    pub(crate) identity: DownwardIdentity,
    /// The task's labels.
    pub(crate) labels: BTreeMap<String, String>,
    /// The task's annotations.
    pub(crate) annotations: BTreeMap<String, String>,
    /// The referenced ConfigMaps and Secrets that exist, under the same keys as in the servers'
    /// response.
    pub(crate) objects: Arc<BTreeMap<String, ConfigData>>,
    /// The Pod's ServiceAccount tokens.
    pub(crate) tokens: IssuedTokens,
    /// The limits that the downward API gives for a container that sets none.
    pub(crate) default_limits: Resources,
}

/// A ConfigMap or a Secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConfigObjectKind {
    ConfigMap,
    Secret,
}

impl ConfigObjectKind {
    const fn plural(self) -> &'static str {
        match self {
            Self::ConfigMap => "configmaps",
            Self::Secret => "secrets",
        }
    }

    const fn name(self) -> &'static str {
        match self {
            Self::ConfigMap => "ConfigMap",
            Self::Secret => "Secret",
        }
    }
}

impl ConfigSources {
    /// Returns these sources with the secrets that a Mesos task carries itself, if it has any.
    pub(super) fn with_inline_secrets(
        &self,
        pod: &RunContainers,
    ) -> Result<Option<Self>, VolumeConfigError> {
        let secrets = pod.mesos.as_ref().map(|own| &own.inline_secrets);
        let Some(secrets) = secrets.filter(|all| !all.is_empty()) else {
            return Ok(None);
        };
        let mut sources = self.clone();
        for (name, keys) in secrets {
            let invalid = || VolumeConfigError::Invalid(format!("the secret {name} is not Base64"));
            let bytes = codec::from_value(&serde_json::json!(keys)).ok();
            let secret = ConfigData {
                uid: String::new(),
                text: BTreeMap::new(),
                bytes: bytes.ok_or_else(invalid)?,
            };
            let key = config_key(
                ConfigObjectKind::Secret.plural(),
                &self.identity.namespace,
                name,
            );
            Arc::make_mut(&mut sources.objects).insert(key, secret);
        }
        Ok(Some(sources))
    }

    /// Returns the submitter's variables.
    pub(super) fn variables(
        &self,
        sealed: &SealedVariables,
    ) -> Result<BTreeMap<String, String>, VolumeConfigError> {
        let key = config_key(
            SealedVariables::PLURAL,
            &self.identity.namespace,
            &sealed.name(),
        );
        let found = self
            .objects
            .get(&key)
            .map(|variables| variables.text.clone());
        found.ok_or_else(|| {
            VolumeConfigError::Invalid(format!(
                "the servers cannot decrypt the variables of {}: they are from another namespace or cluster, or \
                 their key is gone; `stoa rerun --export=ALL` replaces them",
                sealed.user
            ))
        })
    }

    /// Returns the text of a pilot's script.
    pub(super) fn pilot_script(&self) -> Result<String, VolumeConfigError> {
        let key = config_key(PILOT_SCRIPTS, &self.identity.namespace, &self.identity.uid);
        let script = self.objects.get(&key);
        let text = script.and_then(|script| script.text.values().next());
        text.cloned().ok_or_else(|| {
            VolumeConfigError::Invalid(
                "the pilot's array was changed or deleted before the pilot got its script"
                    .to_owned(),
            )
        })
    }

    /// Returns the named ConfigMap or Secret, or `None` if it is optional and missing.
    pub(super) fn object(
        &self,
        kind: ConfigObjectKind,
        name: &str,
        optional: Option<bool>,
    ) -> Result<Option<&ConfigData>, VolumeConfigError> {
        let key = config_key(kind.plural(), &self.identity.namespace, name);
        match self.objects.get(&key) {
            None if optional != Some(true) => {
                let word = kind.name();
                Err(VolumeConfigError::Missing(format!("the {word} \"{name}\"")))
            }
            found => Ok(found),
        }
    }

    /// Returns the value of a key in a ConfigMap or Secret, or `None` if the key is optional and
    /// missing.
    pub(super) fn value(
        &self,
        kind: ConfigObjectKind,
        (name, key): (&str, &str),
        optional: Option<bool>,
    ) -> Result<Option<&[u8]>, VolumeConfigError> {
        let Some(object) = self.object(kind, name, optional)? else {
            return Ok(None);
        };
        match value(object, key) {
            None if optional != Some(true) => {
                let word = kind.name();
                let text = format!("the key \"{key}\" of the {word} \"{name}\"");
                Err(VolumeConfigError::Missing(text))
            }
            found => Ok(found),
        }
    }

    /// Returns a run's pull Secrets, of type `dockerconfigjson` or the legacy `dockercfg`.
    pub(crate) fn pull_secrets(&self, names: &[String]) -> Vec<PullSecret> {
        let read = |name: &String| {
            let Ok(Some(secret)) = self.object(ConfigObjectKind::Secret, name, None) else {
                return PullSecret {
                    name: name.clone(),
                    uid: String::new(),
                    content: PullSecretContent::Missing,
                };
            };
            let config = value(secret, ".dockercfg").or(value(secret, ".dockerconfigjson"));
            PullSecret {
                uid: secret.uid.clone(),
                ..PullSecret::parse(name, config.unwrap_or_default())
            }
        };
        let named = names.iter().filter(|name| !name.is_empty());
        named.map(read).collect()
    }

    /// Resolves a downward API `fieldPath`. Addresses are returned as placeholders.
    pub(super) fn field_value(&self, path: &str) -> Result<String, VolumeConfigError> {
        let unknown = || {
            VolumeConfigError::Invalid(format!(
                "fieldPath \"{path}\" is not known: use metadata.name, metadata.namespace, metadata.uid, \
                 metadata.labels['KEY'], metadata.annotations['KEY'], spec.nodeName, spec.serviceAccountName, \
                 status.hostIP or status.podIP"
            ))
        };
        Ok(match path {
            "metadata.name" => self.identity.name.clone(),
            "metadata.namespace" => self.identity.namespace.clone(),
            "metadata.uid" => {
                let DownwardIdentity { pod_uid, uid, .. } = &self.identity;
                pod_uid.as_ref().unwrap_or(uid).clone()
            }
            "metadata.labels" => format_map(&self.labels),
            "metadata.annotations" => format_map(&self.annotations),
            "spec.nodeName" => self.identity.agent.clone(),
            "spec.serviceAccountName" => self.identity.service_account.clone(),
            "status.hostIP" | "status.hostIPs" => HOST_ADDRESS.to_owned(),
            "status.podIP" | "status.podIPs" => RUN_ADDRESS.to_owned(),
            _ => {
                let (map, key) = split_subscript(path).ok_or_else(unknown)?;
                let map = match map {
                    "metadata.labels" => &self.labels,
                    "metadata.annotations" => &self.annotations,
                    _ => return Err(unknown()),
                };
                map.get(key).cloned().unwrap_or_default()
            }
        })
    }

    /// Resolves a `resourceFieldRef`: a container's request or limit in units of the divisor,
    /// rounded up. A limit of zero counts as missing.
    pub(super) fn resource_value(
        &self,
        container: &Container,
        selector: &ResourceFieldSelector,
    ) -> Result<String, VolumeConfigError> {
        let invalid = |reason: &str| {
            VolumeConfigError::Invalid(format!("resource \"{}\": {reason}", selector.resource))
        };
        let (list, name) = selector
            .resource
            .split_once('.')
            .ok_or_else(|| invalid("begins with neither limits. nor requests."))?;
        let resources = container.resources.as_ref();
        let limits = resources.and_then(|all| all.limits.as_ref());
        let limit = limits.and_then(|all| all.get(name));
        let requests = resources.and_then(|all| all.requests.as_ref());
        let request = requests.and_then(|all| all.get(name));
        let (found, otherwise) = match list {
            "limits" => (limit, self.default_limit(name)),
            "requests" => (request.or(limit), 0),
            _ => return Err(invalid("begins with neither limits. nor requests.")),
        };
        let exact = |text: &str| {
            text.parse::<Milli>()
                .map_err(|error| invalid(&error.to_string()))
        };
        let amount = found.map(|quantity| exact(&quantity.0)).transpose()?;
        let amount = amount.filter(|amount| !amount.is_zero());
        let amount = amount.map_or(otherwise, Milli::as_u128);
        let divisor = selector.divisor.as_ref().map(|divisor| exact(&divisor.0));
        let divisor = divisor.transpose()?.map_or(0, Milli::as_u128);
        let divisor = if divisor == 0 { 1_000 } else { divisor };
        Ok(amount.div_ceil(divisor).to_string())
    }

    /// Returns the default limit of a resource, in thousandths.
    fn default_limit(&self, resource: &str) -> u128 {
        let name = match resource {
            "cpu" => CPUS,
            "memory" => MEM,
            "ephemeral-storage" => DISK,
            _ => return 0,
        };
        self.default_limits.get(name).as_u128()
    }
}

fn value<'a>(object: &'a ConfigData, key: &str) -> Option<&'a [u8]> {
    let text = object.text.get(key).map(String::as_bytes);
    text.or_else(|| object.bytes.get(key).map(|bytes| bytes.0.as_slice()))
}

/// Splits a path such as `metadata.labels['app']` into the map's name and the key.
fn split_subscript(path: &str) -> Option<(&str, &str)> {
    let (map, rest) = path.split_once("['")?;
    Some((map, rest.strip_suffix("']")?))
}

/// Formats one `key="value"` per line, as the kubelet does.
fn format_map(map: &BTreeMap<String, String>) -> String {
    let lines = map
        .iter()
        .map(|(key, value)| format!("{key}={}", go_quote(value)));
    lines.collect::<Vec<_>>().join("\n")
}

/// Quotes a string with Go's escapes.
fn go_quote(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\u{7}' => out.push_str("\\a"),
            '\u{8}' => out.push_str("\\b"),
            '\u{b}' => out.push_str("\\v"),
            '\u{c}' => out.push_str("\\f"),
            c if c.is_ascii_control() => out.push_str(&format!("\\x{:02x}", u32::from(c))),
            c if c.is_control() => out.push_str(&format!("\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}
