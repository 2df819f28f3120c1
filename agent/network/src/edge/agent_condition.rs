//! Writes the conditions that the agent reports in its Agent object.

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_client::Api;
use stoa_manifests::condition::{self, Condition};
use stoa_manifests::kinds::Agent;

/// Sets a condition on the Agent object. The patch is conditional on the resourceVersion, because a
/// merge patch replaces the whole list of conditions and the servers also write to that list.
pub async fn write_condition(
    client: &kube::Client,
    name: &str,
    build: impl FnOnce(&Agent) -> Condition,
) -> kube::Result<()> {
    let agents: Api<Agent> = Api::all(client.clone());
    let agent = agents.get(name).await?;
    let build = build(&agent);
    let mut conditions = agent.status.unwrap_or_default().conditions;
    if !condition::set(&mut conditions, build) {
        return Ok(());
    }
    let patch = Patch::Merge(json!({
        "metadata": {"resourceVersion": agent.metadata.resource_version},
        "status": {"conditions": conditions},
    }));
    let params = PatchParams::default();
    agents
        .patch_status(name, &params, &patch)
        .await
        .map(|_agent| ())
}
