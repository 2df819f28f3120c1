//! Authenticates and authorises the clients of the agents' Mesos API, by the same rules as those of
//! the master.

use std::sync::OnceLock;

use kube::Client;
use manifests::wire::{MesosAccessRequest, MesosAccessResponse};

use super::lease;
use crate::auth::MesosAuthenticator;
use crate::context::AuthorizeFn;

/// Reviews clients for agents. Every server has one, because an agent may be connected to a server
/// that does not serve the Mesos API itself.
pub struct AgentAccessReviewer {
    client: Client,
    authorize: AuthorizeFn,
    serves_mesos: bool,
    /// Created on first use, because it watches Secrets.
    authenticator: OnceLock<MesosAuthenticator>,
}

impl std::fmt::Debug for AgentAccessReviewer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AgentAccessReviewer")
            .finish_non_exhaustive()
    }
}

impl AgentAccessReviewer {
    /// `client` has system permissions. `serves_mesos` says whether this server serves the Mesos API.
    #[must_use]
    pub fn new(client: Client, authorize: AuthorizeFn, serves_mesos: bool) -> Self {
        Self {
            client,
            authorize,
            serves_mesos,
            authenticator: OnceLock::new(),
        }
    }

    /// Decides on a client that sent this `Authorization` header.
    ///
    /// # Errors
    /// The credentials cannot be verified right now.
    pub async fn review(
        &self,
        authorization: Option<&str>,
        request: &MesosAccessRequest,
    ) -> Result<MesosAccessResponse, String> {
        if !self.serves_mesos && !lease::is_any_held(&self.client).await? {
            return Ok(MesosAccessResponse::Disabled);
        }
        let authenticator = self
            .authenticator
            .get_or_init(|| MesosAuthenticator::with_client(&self.client));
        authenticator
            .review_agent_client(&self.authorize, authorization, request)
            .await
    }
}
