//! The ConfigMaps and Secrets that a task references. Its agent may read only these.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{
    Container, DownwardAPIVolumeFile, EnvFromSource, EnvVarSource, ObjectFieldSelector,
    ProjectedVolumeSource,
};

use crate::kinds::submission::SealedVariables;
use crate::kinds::{TaskSpec, Volume};

/// The objects that a task references, all in its own namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskReferences {
    /// Names of ConfigMaps.
    pub config_maps: BTreeSet<String>,
    /// Names of Secrets.
    pub secrets: BTreeSet<String>,
    /// True if the task reads its own labels or annotations through the downward API.
    pub metadata: bool,
    /// The submitter's variables.
    pub variables: Option<SealedVariables>,
}

impl TaskReferences {
    /// Collects all references of a task.
    #[must_use]
    pub fn from_spec(task: &TaskSpec) -> Self {
        let mut found = Self {
            variables: task.sealed_variables().cloned(),
            ..Self::default()
        };
        found.add_env_from(&task.env_from);
        for container in task.all_containers() {
            found.add_container(container);
        }
        found.add_volumes(&task.volumes);
        let variables = task.mesos_container().map(|own| &own.secret_env);
        for variable in variables.into_iter().flatten() {
            found.add_secret(&variable.secret);
        }
        for secret in &task.image_pull_secrets {
            found.add_secret(&secret.name);
        }
        found
    }

    /// Returns true if the task references nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.config_maps.is_empty()
            && self.secrets.is_empty()
            && !self.metadata
            && self.variables.is_none()
    }

    /// Adds the references of one container.
    pub fn add_container(&mut self, container: &Container) {
        self.add_env_from(container.env_from.iter().flatten());
        let sources = container.env.iter().flatten();
        for source in sources.filter_map(|one| one.value_from.as_ref()) {
            self.add_source(source);
        }
    }

    /// Adds the references of volumes.
    pub fn add_volumes<'a>(&mut self, volumes: impl IntoIterator<Item = &'a Volume>) {
        for volume in volumes {
            if let Some(source) = &volume.config_map {
                self.add_config_map(&source.name);
            }
            if let Some(name) = volume.secret.as_ref().and_then(|s| s.secret_name.as_ref()) {
                self.add_secret(name);
            }
            let inline = volume.csi.as_ref();
            if let Some(secret) = inline.and_then(|it| it.node_publish_secret_ref.as_ref()) {
                self.add_secret(&secret.name);
            }
            if let Some(source) = &volume.downward_api {
                self.add_downward_api(source.items.iter().flatten());
            }
            if let Some(source) = &volume.projected {
                self.add_projected(source);
            }
        }
    }

    /// Adds a Secret.
    pub fn add_secret(&mut self, name: &str) {
        if !name.is_empty() {
            self.secrets.insert(name.to_owned());
        }
    }

    fn add_config_map(&mut self, name: &str) {
        if !name.is_empty() {
            self.config_maps.insert(name.to_owned());
        }
    }

    fn add_env_from<'a>(&mut self, sources: impl IntoIterator<Item = &'a EnvFromSource>) {
        for source in sources {
            if let Some(one) = &source.config_map_ref {
                self.add_config_map(&one.name);
            }
            if let Some(one) = &source.secret_ref {
                self.add_secret(&one.name);
            }
        }
    }

    fn add_source(&mut self, source: &EnvVarSource) {
        if let Some(one) = &source.config_map_key_ref {
            self.add_config_map(&one.name);
        }
        if let Some(one) = &source.secret_key_ref {
            self.add_secret(&one.name);
        }
        self.add_field(source.field_ref.as_ref());
    }

    fn add_projected(&mut self, source: &ProjectedVolumeSource) {
        for part in source.sources.iter().flatten() {
            if let Some(one) = &part.config_map {
                self.add_config_map(&one.name);
            }
            if let Some(one) = &part.secret {
                self.add_secret(&one.name);
            }
            if let Some(one) = &part.downward_api {
                self.add_downward_api(one.items.iter().flatten());
            }
        }
    }

    fn add_downward_api<'a>(&mut self, files: impl IntoIterator<Item = &'a DownwardAPIVolumeFile>) {
        for file in files {
            self.add_field(file.field_ref.as_ref());
        }
    }

    fn add_field(&mut self, field: Option<&ObjectFieldSelector>) {
        let is_label_or_annotation = |path: &str| {
            path.starts_with("metadata.labels") || path.starts_with("metadata.annotations")
        };
        self.metadata |= field.is_some_and(|field| is_label_or_annotation(&field.field_path));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn references_are_collected_from_every_field() {
        let env = |from: Value| json!({"containers": [{"name": "a", "env": [{"name": "X", "valueFrom": from}]}]});
        for (spec, expected) in [
            (json!({"command": ["true"], "env": {"A": "$(B)"}}), ""),
            (json!({"envFrom": [{"configMapRef": {"name": "c"}}]}), "c"),
            (
                json!({"initContainers": [{"name": "a", "envFrom": [{"secretRef": {"name": "s"}}]}]}),
                "!s",
            ),
            (
                env(json!({"configMapKeyRef": {"name": "c", "key": "k"}})),
                "c",
            ),
            (
                env(json!({"secretKeyRef": {"name": "s", "key": "k"}})),
                "!s",
            ),
            (
                env(json!({"fieldRef": {"fieldPath": "metadata.labels['app']"}})),
                "labels",
            ),
            (env(json!({"fieldRef": {"fieldPath": "metadata.name"}})), ""),
            (
                json!({"imagePullSecrets": [{"name": "s"}, {"name": ""}]}),
                "!s",
            ),
            (
                json!({"volumes": [
                    {"name": "a", "configMap": {"name": "c"}},
                    {"name": "b", "secret": {"secretName": "s"}},
                    {"name": "e", "emptyDir": {}},
                ]}),
                "c !s",
            ),
            (
                json!({"volumes": [{"name": "p", "projected": {"sources": [
                    {"configMap": {"name": "c"}}, {"secret": {"name": "s"}},
                    {"downwardAPI": {"items": [{"path": "l", "fieldRef": {"fieldPath": "metadata.annotations"}}]}},
                ]}}]}),
                "c !s labels",
            ),
        ] {
            let task: TaskSpec = serde_json::from_value(spec.clone()).unwrap();
            let found = TaskReferences::from_spec(&task);
            let secrets = found.secrets.iter().map(|name| format!("!{name}"));
            let mut words: Vec<String> = found.config_maps.iter().cloned().chain(secrets).collect();
            words.extend(found.metadata.then(|| "labels".to_owned()));
            assert_eq!(words.join(" "), expected, "{spec}");
            assert_eq!(found.is_empty(), expected.is_empty(), "{spec}");
        }
    }
}
