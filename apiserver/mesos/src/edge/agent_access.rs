//! Authenticates and authorises the clients of the agents' Mesos API, by the same rules as those of
//! the master.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use kube::Client;
use kube::api::{GetParams, ListParams};
use serde_json::Value;
use stoa_client::Api;
use stoa_manifests::kinds::{Agent, Reservation, VolumeObject};
use stoa_manifests::wire::{MesosAccessRequest, MesosAccessResponse};

use super::lease;
use crate::auth::MesosAuthenticator;
use crate::context::AuthorizeFn;
use crate::operator;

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

    /// Decides on a client of `agent` that sent this `Authorization` header.
    ///
    /// # Errors
    /// The credentials cannot be verified right now.
    pub async fn review(
        &self,
        agent: &str,
        authorization: Option<&str>,
        request: &MesosAccessRequest,
    ) -> Result<MesosAccessResponse, String> {
        if !self.serves_mesos && !lease::is_any_held(&self.client).await? {
            return Ok(MesosAccessResponse::Disabled);
        }
        let authenticator = self
            .authenticator
            .get_or_init(|| MesosAuthenticator::with_client(&self.client));
        let distrust_reason = request.distrust_reason.as_deref();
        let identity = match authenticator
            .identify_agent_client(authorization, distrust_reason)
            .await?
        {
            Ok(identity) => identity,
            Err(message) => return Ok(MesosAccessResponse::Unauthenticated(message)),
        };
        let mut grant = identity.agent_grant(&self.authorize, &request.namespaces);
        if request.wants_reservations && grant.sees_agent {
            let may_list = |plural: &str, namespace: &str| {
                identity.may(&self.authorize, "list", plural, (namespace, ""))
            };
            let found = self.resources_by_role(agent, may_list).await;
            grant.resources_by_role = Some(found.map_err(|error| error.to_string())?);
        }
        Ok(MesosAccessResponse::Granted(grant))
    }

    /// Reads from this server's copy of the store, because tools poll every agent.
    async fn resources_by_role(
        &self,
        name: &str,
        may_list: impl Fn(&str, &str) -> bool,
    ) -> kube::Result<BTreeMap<String, Vec<Value>>> {
        let agents = Api::<Agent>::all(self.client.clone());
        let agent = agents.get_with(name, &GetParams::any()).await?;
        let all = ListParams::default().match_any();
        let reservations = Api::<Reservation>::all(self.client.clone())
            .list(&all)
            .await?;
        let own = all.fields(&format!("spec.agent={name}"));
        let volumes = Api::<VolumeObject>::all(self.client.clone())
            .list(&own)
            .await?;
        Ok(operator::visible_resources(
            &agent,
            reservations.items,
            volumes.items,
            may_list,
        ))
    }
}
