//! Converts the volumes of a `ContainerInfo`, and secrets.

use k8s_openapi::api::core::v1::{
    EmptyDirVolumeSource, HostPathVolumeSource, KeyToPath, SecretVolumeSource, VolumeMount,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use sha2::{Digest, Sha256};
use stoa_manifests::kinds::{SandboxVolume, Volume};
use stoa_manifests::names::dns_subdomain;

use super::{SpecDraft, TaskInfoError, non_empty};
use crate::message::{ContainerVolume, SecretInfo, VolumeSourceInfo};

/// The key of a secret reference that names none.
pub(super) const DEFAULT_SECRET_KEY: &str = "value";

/// The only file of a secret's volume.
const SECRET_FILE: &str = "secret";

impl SpecDraft {
    pub(super) fn add_volume(&mut self, from: &ContainerVolume) -> Result<(), TaskInfoError> {
        let at = &from.container_path;
        let volume = match (&from.source, from.host_path.as_str()) {
            (Some(source), "") => self.volume_from(source),
            (Some(_), _) => Err("only one of 'host_path' and 'source' may be set".to_owned()),
            (None, "") => Ok(Volume::default()),
            (None, path) if path.starts_with('/') => Ok(on_host(path)),
            (None, path) => Ok(in_sandbox(path, false)),
        };
        let volume = volume.map_err(|reason| format!("Invalid volume '{at}': {reason}"))?;
        self.mount(volume, at, from.mode == "RO");
        Ok(())
    }

    fn volume_from(&mut self, from: &VolumeSourceInfo) -> Result<Volume, String> {
        let type_ = from.type_.as_str();
        match (type_, &from.host_path, &from.sandbox_path, &from.secret) {
            ("HOST_PATH", Some(host), _, _) => Ok(on_host(&host.path)),
            ("SANDBOX_PATH", _, Some(own), _) => Ok(in_sandbox(&own.path, own.type_ == "PARENT")),
            ("SECRET", _, _, Some(secret)) => {
                let (name, key) = self.add_secret(secret, DEFAULT_SECRET_KEY)?;
                let path = SECRET_FILE.to_owned();
                let mode = None;
                let secret = SecretVolumeSource {
                    secret_name: Some(name),
                    items: Some(vec![KeyToPath { key, mode, path }]),
                    ..SecretVolumeSource::default()
                };
                Ok(Volume {
                    secret: Some(secret),
                    ..Volume::default()
                })
            }
            _ => Err(
                "'source.type' must be HOST_PATH, SANDBOX_PATH or SECRET, and the field of that \
                 name must be set"
                    .to_owned(),
            ),
        }
    }

    /// Mounts a tmpfs. `size` is a quantity, and defaults to the task's memory limit.
    pub(super) fn add_tmpfs(&mut self, at: &str, size: Option<String>) {
        let source = EmptyDirVolumeSource {
            medium: Some("Memory".to_owned()),
            size_limit: size.map(Quantity),
        };
        let volume = Volume {
            empty_dir: Some(source),
            ..Volume::default()
        };
        self.mount(volume, at, false);
    }

    fn mount(&mut self, volume: Volume, at: &str, is_read_only: bool) {
        let name = format!("mesos-{}", self.spec.volumes.len());
        // In Mesos, the host's later mounts always reach a host path.
        let follows = volume.host_path.as_ref().map(|_| "HostToContainer");
        self.spec.volume_mounts.push(VolumeMount {
            name: name.clone(),
            mount_path: at.to_owned(),
            read_only: is_read_only.then_some(true),
            sub_path: volume.secret.as_ref().map(|_| SECRET_FILE.to_owned()),
            mount_propagation: follows.map(str::to_owned),
            ..VolumeMount::default()
        });
        self.spec.volumes.push(Volume { name, ..volume });
    }

    /// Returns the name and key under which the agent finds a secret. A reference names a Secret in
    /// the framework's namespace.
    pub(super) fn add_secret(
        &mut self,
        from: &SecretInfo,
        default_key: &str,
    ) -> Result<(String, String), TaskInfoError> {
        match (&from.reference, &from.value) {
            (Some(reference), None) => {
                let name = reference.name.trim_start_matches('/').replace('/', ".");
                if let Some(reason) = dns_subdomain(&name) {
                    return Err(format!("'{name}' cannot be the name of a Secret: {reason}"));
                }
                let key = non_empty(&reference.key).unwrap_or_else(|| default_key.to_owned());
                Ok((name, key))
            }
            (None, Some(value)) => {
                let name = self.add_inline_secret(default_key, value.data.clone());
                Ok((name, default_key.to_owned()))
            }
            (None, None) | (Some(_), Some(_)) => {
                Err("A secret must have exactly one of 'reference' and 'value'".to_owned())
            }
        }
    }

    /// Returns the name of a new secret with one key. The name depends on the content, because a
    /// task may also inherit the secrets of its executor.
    pub(super) fn add_inline_secret(&mut self, key: &str, base64: String) -> String {
        let secrets = &mut self.container.inline_secrets;
        let digest = base16ct::lower::encode_string(&Sha256::digest(format!("{key} {base64}")));
        let name = format!("mesos-inline-{}", &digest[..16]);
        secrets.insert(name.clone(), [(key.to_owned(), base64)].into());
        name
    }
}

fn on_host(path: &str) -> Volume {
    let path = path.to_owned();
    let type_ = None;
    Volume {
        host_path: Some(HostPathVolumeSource { path, type_ }),
        ..Volume::default()
    }
}

fn in_sandbox(path: &str, parent: bool) -> Volume {
    let path = path.to_owned();
    Volume {
        sandbox: Some(SandboxVolume { path, parent }),
        ..Volume::default()
    }
}
