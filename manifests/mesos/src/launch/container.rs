//! Converts a `ContainerInfo`: its image, registry credentials, network and ports.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use k8s_openapi::api::core::v1::{ContainerPort, LocalObjectReference};
use serde_json::json;

use super::{SpecDraft, TaskInfoError, non_empty};
use crate::message::{ContainerInfo, DockerImageInfo, ImageCredential, PortMappingInfo};

/// The key of a Secret that holds registry credentials.
const DOCKER_CONFIG_KEY: &str = ".dockerconfigjson";

impl SpecDraft {
    pub(super) fn add_container(&mut self, from: &ContainerInfo) -> Result<(), TaskInfoError> {
        match (from.type_ == "DOCKER", &from.docker, &from.mesos.image) {
            (true, Some(docker), None) => {
                self.set_image(&docker.image, docker.force_pull_image)?;
                self.security.privileged = docker.privileged.then_some(true);
            }
            (false, None, Some(image)) => {
                self.set_image(&image.docker.name, image.cached == Some(false))?;
                self.add_credentials(&image.docker)?;
            }
            (false, None, None) => {}
            (true, None, _) | (true, Some(_), Some(_)) | (false, Some(_), _) => {
                let rule = "type DOCKER needs 'docker', and type MESOS may have only 'mesos'";
                return Err(format!("container: {rule}"));
            }
        }
        self.add_network(from)?;
        for volume in &from.volumes {
            self.add_volume(volume)?;
        }
        self.add_linux(from)
    }

    fn set_image(&mut self, name: &str, always_pulls: bool) -> Result<(), TaskInfoError> {
        self.spec.image = Some(non_empty(name).ok_or("container: the image has no name")?);
        let policy = if always_pulls {
            "Always"
        } else {
            "IfNotPresent"
        };
        self.spec.image_pull_policy = Some(policy.to_owned());
        Ok(())
    }

    fn add_credentials(&mut self, image: &DockerImageInfo) -> Result<(), TaskInfoError> {
        let mut names = Vec::new();
        if let Some(config) = &image.config {
            let (name, key) = self.add_secret(config, DOCKER_CONFIG_KEY)?;
            if key != DOCKER_CONFIG_KEY {
                return Err(format!(
                    "container.mesos.image.docker.config: the key must be '{DOCKER_CONFIG_KEY}'"
                ));
            }
            names.push(name);
        }
        if let Some(credential) = &image.credential {
            let config = docker_config(&image.name, credential);
            names.push(self.add_inline_secret(DOCKER_CONFIG_KEY, STANDARD.encode(config)));
        }
        let references = names.into_iter().map(|name| LocalObjectReference { name });
        self.spec.image_pull_secrets = references.collect();
        Ok(())
    }

    fn add_network(&mut self, from: &ContainerInfo) -> Result<(), TaskInfoError> {
        let names = from
            .network_infos
            .iter()
            .map(|one| one.name.as_deref().unwrap_or_default());
        let names: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
        let docker = from.docker.as_ref();
        let name = match (docker.map_or("", |own| own.network.as_str()), &names[..]) {
            (_, [_, _, ..]) => {
                return Err("container.network_infos: a task can join only one network".to_owned());
            }
            ("USER", []) => {
                return Err("container.network_infos: network USER needs a name".to_owned());
            }
            ("BRIDGE", _) => "bridge",
            ("NONE", _) => "none",
            ("HOST", _) | (_, []) => "host",
            (_, [name]) => *name,
        };
        // A namespace that forbids the host's network gives a task that names none a bridge.
        if name != "host" {
            self.set_network(name);
        }
        if let Some(hostname) = non_empty(&from.hostname) {
            self.spec.network.get_or_insert_default().hostname = Some(hostname);
        }
        let mappings = from.network_infos.iter().flat_map(|one| &one.port_mappings);
        let of_docker = docker.into_iter().flat_map(|own| &own.port_mappings);
        for port in mappings.chain(of_docker).map(port) {
            let port = port?;
            // Marathon sends the mappings of a Docker container in both places.
            if !self.spec.ports.contains(&port) {
                self.spec.ports.push(port);
            }
        }
        Ok(())
    }

    /// Joins the network that Mesos or Docker knows by this name.
    pub(super) fn set_network(&mut self, name: &str) {
        let mode = match name {
            "host" => "Host",
            "none" => "None",
            "bridge" | "mesos-bridge" => "Bridge",
            cni => cni,
        };
        self.spec.network.get_or_insert_default().mode = mode.to_owned();
    }
}

fn port(from: &PortMappingInfo) -> Result<ContainerPort, TaskInfoError> {
    Ok(ContainerPort {
        container_port: super::in_range(&from.container_port.into())?,
        host_port: super::in_range(&from.host_port.into())?,
        protocol: non_empty(&from.protocol.to_ascii_uppercase()),
        ..ContainerPort::default()
    })
}

/// Returns a Docker configuration with this credential for the image's registry.
fn docker_config(image: &str, credential: &ImageCredential) -> String {
    let first = image.split_once('/').map(|(first, _)| first);
    let host = first.filter(|first| first.contains(['.', ':']) || *first == "localhost");
    let registry = host.unwrap_or("https://index.docker.io/v1/");
    let login = json!({"username": credential.principal, "password": credential.secret});
    json!({"auths": {registry: login}}).to_string()
}
