//! `FrameworkInfo`.

use std::collections::BTreeMap;

use serde_json::Value;
use stoa_manifests::kinds::FrameworkSpec;

use super::field::{MesosId, messages};
use super::task::MesosLabels;

messages! {
    struct FrameworkInfo {
        id: Option<MesosId>,
        name: String,
        user: String,
        principal: Option<String>,
        role: Option<String>,
        roles: Vec<String>,
        capabilities: Vec<MesosCapability>,
        failover_timeout: f64,
        checkpoint: Option<bool>,
        hostname: String,
        webui_url: String,
        labels: MesosLabels,
        offer_filters: BTreeMap<String, RoleOfferFilters>,
    }

    struct MesosCapability { type_: Option<String> }

    struct RoleOfferFilters { min_allocatable_resources: MinAllocatableResources }

    struct MinAllocatableResources { quantities: Vec<ResourceQuantities> }

    struct ResourceQuantities { quantities: BTreeMap<String, Value> }
}

impl FrameworkInfo {
    /// Reads a Framework's `spec.mesos`.
    #[must_use]
    pub fn from_spec(spec: &FrameworkSpec) -> Option<Self> {
        spec.mesos.clone().map(Self::from)
    }

    /// Returns the id, or `None` if the framework needs one. Mesos treats an empty id as unset.
    #[must_use]
    pub fn known_id(&self) -> Option<&str> {
        self.id.as_deref().filter(|id| !id.is_empty())
    }

    /// Returns the principal unless it is empty: some clients always send all fields.
    #[must_use]
    pub fn known_principal(&self) -> Option<&str> {
        self.principal.as_deref().filter(|own| !own.is_empty())
    }
}
