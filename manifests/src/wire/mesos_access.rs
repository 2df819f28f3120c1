//! `POST /apis/stoa.dev/v1/agents/NAME/mesosaccess`: the servers authenticate and authorise a
//! client of an agent's Mesos API.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The header that carries the client's `Authorization` header. The credentials are not in the
/// body, because the audit log may record bodies.
pub const MESOS_AUTHORIZATION_HEADER: &str = "stoa-mesos-authorization";

/// What the agent knows about a client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct MesosAccessRequest {
    /// Why the client needs credentials. `None` for a local client of the agent's host.
    pub distrust_reason: Option<String>,
    /// The namespaces for which the agent needs the client's permissions.
    pub namespaces: Vec<String>,
    /// Whether the agent needs [`MesosGrant::resources_by_role`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wants_reservations: bool,
}

/// The servers' decision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MesosAccessResponse {
    /// No server serves the Mesos API, so the agent does not serve it either.
    Disabled,
    /// The client is not authenticated. Holds the message for a 401.
    Unauthenticated(String),
    /// The client is authenticated.
    Granted(MesosGrant),
}

/// The permissions of an authenticated client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MesosGrant {
    /// The client's user name.
    pub user: String,
    /// Whether it may see the agent's resources, attributes and host metrics.
    pub sees_agent: bool,
    /// Its permissions in each requested namespace.
    pub namespaces: BTreeMap<String, Vec<MesosTaskPermission>>,
    /// On request: the agent's resources as Mesos `Resource` messages, by the role that they are
    /// reserved for, or `*`. Reservations and Volumes that the client may not list are left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resources_by_role: Option<BTreeMap<String, Vec<Value>>>,
}

/// What a client may do with the Mesos tasks of one namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum MesosTaskPermission {
    /// See the tasks and their resource usage.
    List,
    /// Read their sandboxes.
    Files,
    /// Run commands in their containers.
    Exec,
    /// Attach to their standard streams.
    Attach,
}

impl MesosGrant {
    /// Returns true if the client has this permission in the namespace.
    #[must_use]
    pub fn allows(&self, permission: MesosTaskPermission, namespace: &str) -> bool {
        let granted = self.namespaces.get(namespace);
        granted.is_some_and(|granted| granted.contains(&permission))
    }
}
