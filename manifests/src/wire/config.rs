//! `POST /apis/stoa.dev/v1/agents/NAME/config`: how an agent fetches the ConfigMaps and Secrets
//! that its tasks reference. One request covers many tasks, and unchanged data is not sent again.

use std::collections::BTreeMap;
use std::fmt;

use k8s_openapi::ByteString;
use serde::{Deserialize, Serialize};

/// The request body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfigRequest {
    /// At most 512 tasks that are bound to the agent.
    pub tasks: Vec<ConfigTask>,
}

/// A task whose ConfigMaps and Secrets are requested.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfigTask {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
    /// Its uid, which distinguishes it from other tasks with the same name.
    pub uid: String,
    /// The `version` from the last response for this task, or empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub seen: String,
}

/// The response body.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfigResponse {
    /// The result for each task, in request order.
    pub tasks: Vec<TaskConfigResult>,
    /// The objects that the changed tasks reference, keyed by [`config_key`]. A referenced object
    /// that is missing here does not exist.
    pub objects: BTreeMap<String, ConfigData>,
}

/// The result for one task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    tag = "type",
    rename_all = "camelCase",
    rename_all_fields = "camelCase"
)]
pub enum TaskConfigResult {
    /// Nothing has changed since the version that the agent has seen.
    Unchanged,
    /// Something has changed. All objects that the task references are in the response.
    Changed {
        /// Changes whenever any of the task's data changes.
        version: String,
        /// The task's labels.
        labels: BTreeMap<String, String>,
        /// The task's annotations.
        annotations: BTreeMap<String, String>,
    },
    /// The response is full. Request this task again.
    Later,
    /// The task references more data than one response can hold.
    TooMuch,
    /// No such task is bound to the agent.
    NotYours,
}

/// The content of a ConfigMap or Secret.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ConfigData {
    /// `data` of a ConfigMap, or a submitter's variables.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub text: BTreeMap<String, String>,
    /// `binaryData` of a ConfigMap, or `data` of a Secret.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub bytes: BTreeMap<String, ByteString>,
    /// The uid of a pull Secret.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub uid: String,
}

/// Shows only the keys, so that Secret values never reach a log.
impl fmt::Debug for ConfigData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let keys = self.text.keys().chain(self.bytes.keys());
        f.debug_set().entries(keys).finish()
    }
}

/// The body of `POST /apis/stoa.dev/v1/sealedvariables`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[expect(missing_debug_implementations, reason = "its values must reach no log")]
pub struct SealRequest {
    /// The namespace of the work that will get the variables.
    pub namespace: String,
    /// The variables.
    pub variables: BTreeMap<String, String>,
}

/// Returns the key of an object in a response. `plural` is `configmaps`, `secrets`, `sealedvariables` or
/// [`PILOT_SCRIPTS`].
#[must_use]
pub fn config_key(plural: &str, namespace: &str, name: &str) -> String {
    format!("{plural}/{namespace}/{name}")
}

/// The resource under which a response has the script of a pilot. The name is the pilot's uid, and the
/// script is the only value of `text`.
pub const PILOT_SCRIPTS: &str = "scripts";
