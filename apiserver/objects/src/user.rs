//! The identity of a request's user, and the request's attributes. Authentication (`authn.rs`)
//! produces the user, and authorisation (`authorize.rs`) consumes both.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// An authenticated user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// Name: the certificate's CN.
    pub name: String,
    /// Groups: the certificate's O entries.
    pub groups: Vec<String>,
    /// Distinguishes this user from an earlier one with the same name. May be empty.
    pub uid: String,
    /// Additional attributes from the credential, by lower-case key.
    pub extra: BTreeMap<String, Vec<String>>,
}

/// Group of the controllers inside the server process.
pub const CONTROLLERS: &str = "stoa:controllers";

/// Group of administrators.
pub const MASTERS: &str = "system:masters";

/// Group of all authenticated users.
pub const AUTHENTICATED: &str = "system:authenticated";

/// Group of unauthenticated users.
pub const UNAUTHENTICATED: &str = "system:unauthenticated";

/// Group of all service accounts.
pub const SERVICE_ACCOUNTS: &str = "system:serviceaccounts";

/// Name of the user without credentials.
pub const ANONYMOUS: &str = "system:anonymous";

/// Group of agents.
pub const AGENTS: &str = "stoa:agents";

/// Group of the agents of AgentGroups, whose certificates are valid only while their Agent exists.
/// They are in [`AGENTS`] too.
pub const PROVISIONED_AGENTS: &str = "stoa:provisioned-agents";

/// Group of clients that authenticate with a join token.
pub const JOINERS: &str = "stoa:joiners";

/// Group of server replicas.
pub const SERVERS: &str = "stoa:servers";

impl User {
    /// Creates a user in one group.
    #[must_use]
    pub fn new(name: &str, group: &str) -> Self {
        Self {
            name: name.to_owned(),
            groups: vec![group.to_owned()],
            ..Self::default()
        }
    }

    /// Returns the identity of the controllers inside the server process.
    #[must_use]
    pub fn controllers() -> Self {
        Self::new(CONTROLLERS, CONTROLLERS)
    }

    /// Adds the user to `system:authenticated`.
    #[must_use]
    pub fn authenticated(mut self) -> Self {
        if !self.is_in(AUTHENTICATED) {
            self.groups.push(AUTHENTICATED.to_owned());
        }
        self
    }

    /// Returns true if the user belongs to the group.
    #[must_use]
    pub fn is_in(&self, group: &str) -> bool {
        self.groups.iter().any(|own| own == group)
    }

    /// Returns true for controllers and servers, which may write fields that are reserved for the
    /// system.
    #[must_use]
    pub fn is_system(&self) -> bool {
        self.is_in(CONTROLLERS) || self.is_in(SERVERS)
    }

    /// True for the controllers, the servers and the agents.
    #[must_use]
    pub fn is_component(&self) -> bool {
        self.is_system() || self.is_in(AGENTS)
    }
}

/// The attributes of a request that authorisation evaluates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestAttributes {
    /// `get`, `list`, `watch`, `create`, `update`, `patch`, `delete`, `deletecollection`.
    pub verb: String,
    /// API group; empty for the core group.
    pub group: String,
    /// API version.
    pub version: String,
    /// Plural.
    pub resource: String,
    /// Empty for the object itself.
    pub subresource: String,
    /// Empty for cluster-scoped resources and for all namespaces.
    pub namespace: String,
    /// Empty for collections.
    pub name: String,
    /// The field selector of a list or watch.
    pub field_selector: String,
}

impl RequestAttributes {
    /// Treats an existing Namespace as being inside itself, so that a RoleBinding in it can grant
    /// access to it.
    #[must_use]
    pub fn with_own_namespace(mut self) -> Self {
        let is_namespace = self.resource == "namespaces" && self.group.is_empty();
        if is_namespace && self.verb != "create" {
            self.namespace.clone_from(&self.name);
        }
        self
    }
}
