//! Registration: creates the Agent object on the first start and updates it on every restart.

use std::collections::BTreeMap;

use kube::api::{Api, Patch, PatchParams, PostParams};
use manifests::kinds::{Agent, AgentSpec, Reserved};
use manifests::resources::{ResourceList, Resources};
use serde_json::{Map, Value, json};

use super::shutdown_notice;
use crate::edge::kernel::host;

/// The host information that the agent publishes in its Agent object.
#[derive(Clone, Debug)]
pub(crate) struct AgentRegistration {
    pub(crate) name: String,
    pub(crate) attributes: BTreeMap<String, String>,
    pub(crate) reserved: Vec<Reserved>,
    pub(crate) resources: Resources,
    pub(crate) address: String,
    pub(crate) boot_id: String,
    pub(crate) not_enforced: Vec<String>,
}

/// Creates the Agent object if it is missing, and updates its attributes, reserved resources and
/// status. Returns `status.cluster`, the identity of the cluster that has this agent's run
/// inventory, or an empty string.
pub(crate) async fn ensure_registered(
    client: &kube::Client,
    facts: &AgentRegistration,
) -> kube::Result<String> {
    let agents: Api<Agent> = Api::all(client.clone());
    let present = match agents.get_opt(&facts.name).await? {
        Some(present) => present,
        None => {
            let spec = AgentSpec {
                attributes: facts.attributes.clone(),
                reserved: facts.reserved.clone(),
                ..AgentSpec::default()
            };
            agents
                .create(&PostParams::default(), &Agent::new(&facts.name, spec))
                .await?
        }
    };
    let params = PatchParams::default();
    if present.spec.attributes != facts.attributes {
        let wanted = facts
            .attributes
            .iter()
            .map(|(name, value)| (name.clone(), json!(value)));
        let attributes = replacing(present.spec.attributes.keys(), wanted.collect());
        let patch = Patch::Merge(json!({"spec": {"attributes": attributes}}));
        agents.patch(&facts.name, &params, &patch).await?;
    }
    if present.spec.reserved != facts.reserved {
        let patch = Patch::Merge(json!({"spec": {"reserved": facts.reserved}}));
        agents.patch(&facts.name, &params, &patch).await?;
    }
    let status = json!({"status": status(&present, facts)});
    agents
        .patch_status(&facts.name, &params, &Patch::Merge(status))
        .await?;
    if shutdown_notice::is_present(&present) {
        shutdown_notice::clear(client, &facts.name).await?;
    }
    let synced_cluster = present.status.and_then(|status| status.cluster);
    Ok(synced_cluster.unwrap_or_default())
}

fn status(present: &Agent, facts: &AgentRegistration) -> Value {
    let empty = ResourceList::default();
    let before = present.status.as_ref();
    let (capacity, allocatable) = before.map_or((&empty, &empty), |status| {
        (&status.capacity, &status.allocatable)
    });
    let wanted = facts.resources.to_list();
    let not_enforced = if facts.not_enforced.is_empty() {
        Value::Null
    } else {
        json!(facts.not_enforced)
    };
    json!({
        "capacity": amounts(capacity, &wanted),
        "allocatable": amounts(allocatable, &wanted),
        "address": facts.address,
        "version": env!("CARGO_PKG_VERSION"),
        "bootId": facts.boot_id,
        "notEnforced": not_enforced,
        "abilities": host::abilities().reported(),
    })
}

fn amounts(before: &ResourceList, wanted: &ResourceList) -> Value {
    let wanted = wanted
        .iter()
        .map(|(name, amount)| (name.to_owned(), json!(amount)));
    let names: Vec<String> = before.iter().map(|(name, _)| name.to_owned()).collect();
    replacing(names.iter(), wanted.collect())
}

/// Builds a merge patch that replaces a map with the keys `before` by exactly `wanted`.
fn replacing<'a>(before: impl Iterator<Item = &'a String>, wanted: Map<String, Value>) -> Value {
    let mut patch: Map<String, Value> = before.map(|key| (key.clone(), Value::Null)).collect();
    patch.extend(wanted);
    Value::Object(patch)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_patch_takes_away_what_is_no_more() {
        let before = ["a".to_owned(), "b".to_owned()];
        let wanted = Map::from_iter([("b".to_owned(), json!("2"))]);
        assert_eq!(
            replacing(before.iter(), wanted),
            json!({"a": null, "b": "2"})
        );
    }
}
