//! `EndpointTask`: the part of a Task that decides whether, and where, it is an endpoint.

use k8s_openapi::api::core::v1::ContainerPort;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::{Metadata, NamespaceResourceScope, Resource};
use manifests::kinds::{API_VERSION, GROUP};
use manifests::lifecycle::TaskState;
use serde::Deserialize;
use serde::de::IgnoredAny;

/// A Task. Decoding skips all other fields, which makes it much cheaper than a whole one.
#[derive(Debug, Deserialize)]
pub(crate) struct EndpointTask {
    pub metadata: ObjectMeta,
    pub spec: EndpointTaskSpec,
    #[serde(default)]
    pub status: EndpointTaskStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct EndpointTaskSpec {
    pub agent: Option<String>,
    pub killed: bool,
    /// Set if the Task runs the Pod of the same name.
    pub pod: Option<IgnoredAny>,
}

#[derive(Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(crate) struct EndpointTaskStatus {
    pub state: TaskState,
    pub ready: Option<bool>,
    pub healthy: Option<bool>,
    pub address: Option<String>,
    pub ports: Vec<ContainerPort>,
}

impl Resource for EndpointTask {
    const API_VERSION: &str = API_VERSION;
    const GROUP: &str = GROUP;
    const KIND: &str = "Task";
    const VERSION: &str = "v1";
    const URL_PATH_SEGMENT: &str = "tasks";
    type Scope = NamespaceResourceScope;
}

impl Metadata for EndpointTask {
    type Ty = ObjectMeta;

    fn metadata(&self) -> &ObjectMeta {
        &self.metadata
    }

    fn metadata_mut(&mut self) -> &mut ObjectMeta {
        &mut self.metadata
    }
}
