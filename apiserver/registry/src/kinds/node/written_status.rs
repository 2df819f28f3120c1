//! What others may write to a Node's status: conditions of their own, and extended resources. The Agent stores both.

use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use stoa_manifests::condition::Condition;
use stoa_manifests::kinds::AgentStatus;
use stoa_manifests::names;
use stoa_manifests::resources::{Milli, ResourceList, canonical};

use crate::kinds::FieldCauses;

/// The condition that a Node has only in a response, and that a client may write back.
const COMPUTED_CONDITION: &str = "NonPodTasks";

/// Whether Stoa sets this condition.
fn is_own(condition: &str) -> bool {
    stoa_health::conditions::is_declared("Agent", condition)
}

fn is_extended(name: &str) -> bool {
    name.contains('/') && canonical(name) == name
}

/// Returns the part of a status that only the agent and the controllers change.
fn reported(node: &Node) -> (NodeStatus, Vec<(String, String)>) {
    let mut status = node.status.clone().unwrap_or_default();
    for list in status.capacity.iter_mut().chain(&mut status.allocatable) {
        list.retain(|name, _| !is_extended(name));
    }
    let own = status
        .conditions
        .take()
        .into_iter()
        .flatten()
        .filter(|it| is_own(&it.type_));
    let mut own = Vec::from_iter(own.map(|it| (it.type_, it.status)));
    own.sort();
    (status, own)
}

pub(super) fn validate(causes: &mut FieldCauses, new: &Node, old: &Node) {
    let advice = "the agent reports all but your own conditions and extended resources; set others with stoa agent --resources";
    causes.unsupported("status", reported(new) != reported(old), advice);
    let capacity = new
        .status
        .iter()
        .flat_map(|status| status.capacity.iter().flatten());
    for (name, amount) in capacity.filter(|(name, _)| is_extended(name)) {
        let path = format!("status.capacity.{name}");
        causes.name(&path, Some(name), names::label_key);
        if amount.0.parse::<Milli>().is_err() {
            causes.invalid(path, &amount.0, "must be a quantity that is not negative");
        }
    }
}

/// Copies the written parts of a Node's status. The capacity of an extended resource is also allocatable.
pub(super) fn apply(agent: &mut AgentStatus, node: &NodeStatus) {
    let is_foreign = |kind: &str| !is_own(kind) && kind != COMPUTED_CONDITION;
    let mut written = Vec::from_iter(
        node.conditions
            .iter()
            .flatten()
            .filter(|it| is_foreign(&it.type_)),
    );
    // A stored condition keeps its place, so that a write which changes nothing stores nothing.
    agent.conditions.retain_mut(|stored| {
        match written.iter().position(|it| it.type_ == stored.kind) {
            Some(index) => {
                *stored = condition(written.remove(index));
                true
            }
            None => !is_foreign(&stored.kind),
        }
    });
    agent.conditions.extend(written.into_iter().map(condition));

    let before = std::mem::take(&mut agent.extended_resources);
    let is_reported = |name: &String| agent.capacity.get(name).is_some() && !before.contains(name);
    let capacity = node.capacity.iter().flatten();
    let extended: Vec<(&String, &Quantity)> = capacity
        .filter(|(name, _)| is_extended(name) && !is_reported(name))
        .collect();
    for list in [&mut agent.capacity, &mut agent.allocatable] {
        // An empty list of allocatable resources stands for the capacity.
        if !list.is_empty() {
            let kept = list
                .iter()
                .filter(|(name, _)| !before.iter().any(|it| it == name));
            *list = ResourceList::from_iter(kept.map(|(name, amount)| (name, amount.clone())));
            extended
                .iter()
                .for_each(|(name, amount)| list.insert(*name, &*amount.0));
        }
    }
    agent.extended_resources = extended.into_iter().map(|(name, _)| name.clone()).collect();
}

fn condition(written: &NodeCondition) -> Condition {
    Condition {
        kind: written.type_.clone(),
        status: written.status.clone(),
        reason: written.reason.clone(),
        message: written.message.clone(),
        last_transition_time: written.last_transition_time.clone(),
    }
}
