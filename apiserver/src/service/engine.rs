//! Assembles the engine of a server.

use std::sync::Arc;

use stoa_registry::authorize;
use stoa_registry::vault::Vault;
use stoa_store::ReplicatedStore;

use super::Options;
use crate::bootstrap;
use crate::edge::transport::agent_client::AgentProxy;
use crate::engine::ApiEngine;

pub(super) fn build(
    options: &Options,
    store: &ReplicatedStore,
    vault: &Arc<Vault>,
    agents: &AgentProxy,
) -> ApiEngine {
    let mut engine =
        ApiEngine::new(store.clone(), authorize::policy()).with_vault(Arc::clone(vault));
    engine.service_flags = options.service_flags;
    engine.set_port_forwarder(Arc::new(agents.clone()));
    bootstrap::network::warn_if_range_differs(&engine);
    engine
}
