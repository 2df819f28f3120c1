//! Checks whether any agent could run a task with its updated spec.
//!
//! Agents, pools and the framework are read without guarding the write: a concurrent change to one
//! of them is no reason to plan again.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::kinds::{Agent, Constraint, Framework, GROUP, ResourcePool, TaskSpec};
use stoa_manifests::resources::{PORTS, ResourceList, ResourceShortfall, Resources, canonical};
use stoa_objects::status::StatusCause;
use stoa_objects::{keys, object};

use crate::staged_txn::StagedTxn;

/// The alternative that an error offers to a user who requests too much.
const RECREATE_HINT: &str = "or delete and recreate the object to let it wait as Pending";

/// The updated resource request of a running task or group member.
#[derive(Debug)]
pub(super) struct UpdatedRequest {
    path: String,
    spec: TaskSpec,
    resources: Resources,
}

impl UpdatedRequest {
    /// Returns `None` if it requests no more than before. `path` is the path of its spec in the
    /// object.
    pub(super) fn new(path: &str, before: &TaskSpec, spec: TaskSpec) -> Option<Self> {
        let resources = spec.resources.exact().ok()?;
        let had = before.resources.exact().unwrap_or_default();
        if had.contains(&resources) && before.constraints == spec.constraints {
            return None;
        }
        Some(Self {
            path: path.to_owned(),
            spec,
            resources,
        })
    }

    /// Builds the error for one resource, under the name that the user wrote.
    fn cause(&self, resource: &str, detail: &str) -> StatusCause {
        let mut written = self.spec.resources.iter();
        let written = written.find(|(name, _)| canonical(name) == resource);
        let (name, amount) = written.unzip();
        let path = format!("{}.resources.{}", self.path, name.unwrap_or(resource));
        StatusCause::invalid(path, &json!(amount), detail)
    }
}

/// Returns true if the agent exists and meets the constraints.
pub(super) fn is_met_by(
    staged: &StagedTxn,
    agent: Option<&str>,
    constraints: &[Constraint],
) -> bool {
    let agent = agent.and_then(|name| read::<Agent>(staged, "agents", None, name));
    agent.is_some_and(|agent| meets(&agent, constraints))
}

/// Returns the reasons why no agent could ever run them; empty if one could.
pub(super) fn infeasibility_causes(
    staged: &StagedTxn,
    namespace: &str,
    requests: &[UpdatedRequest],
) -> Vec<StatusCause> {
    if requests.is_empty() {
        return Vec::new();
    }
    // A group may have as many members as there are agents, so these are read once.
    let prefix = keys::resource_prefix(GROUP, "agents");
    let items = staged.list(&prefix).into_iter();
    let agents = items.filter_map(|item| codec::from_value(&object::decode(&item)).ok());
    let agents: Vec<Agent> = agents.collect();
    let mut causes = Vec::new();
    for request in requests {
        let found = too_large(&agents, request);
        if found.is_empty() {
            causes.extend(over_limits(staged, namespace, request));
        }
        causes.extend(found);
    }
    causes
}

fn too_large(agents: &[Agent], request: &UpdatedRequest) -> Vec<StatusCause> {
    let able = agents
        .iter()
        .filter(|a| meets(a, &request.spec.constraints));
    let capacities: Vec<Resources> = able.map(capacity).collect();
    if agents.is_empty()
        || capacities
            .iter()
            .any(|capacity| capacity.contains(&request.resources))
    {
        return Vec::new();
    }
    let Some(largest) = capacities.into_iter().reduce(|a, b| a.max(&b)) else {
        let text = format!("no agent meets these constraints: change them, {RECREATE_HINT}");
        let constraints = json!(request.spec.constraints);
        let path = format!("{}.constraints", request.path);
        return vec![StatusCause::invalid(path, &constraints, &text)];
    };
    let shortfalls = request
        .resources
        .fits_in(&largest)
        .err()
        .unwrap_or_default();
    if shortfalls.is_empty() {
        let text =
            format!("no single agent has all of these resources: request less, {RECREATE_HINT}");
        let resources = json!(request.spec.resources);
        let path = format!("{}.resources", request.path);
        return vec![StatusCause::invalid(path, &resources, &text)];
    }
    let one = |shortfall: &ResourceShortfall| {
        let have = &shortfall.have;
        let what = &shortfall.resource;
        let text = format!("the largest agent has {have} {what}: request less, {RECREATE_HINT}");
        request.cause(what, &text)
    };
    shortfalls.iter().map(one).collect()
}

/// Returns an error for each resource whose request alone exceeds the limit of its pool or of an
/// ancestor.
fn over_limits(staged: &StagedTxn, namespace: &str, request: &UpdatedRequest) -> Vec<StatusCause> {
    let framework = &request.spec.framework;
    let framework = read::<Framework>(staged, "frameworks", Some(namespace), framework);
    let first = || framework.map(|framework| framework.spec.pool);
    let home = request.spec.pool.clone().or_else(first).unwrap_or_default();
    let mut causes = Vec::new();
    for name in super::pool_access::lineage(&home) {
        let pool = read::<ResourcePool>(staged, "resourcepools", None, name);
        let limits = pool.and_then(|pool| pool.spec.quota);
        let limits = limits.map_or_else(ResourceList::default, |quota| quota.limits);
        let Ok(max) = limits.exact() else { continue };
        let named = limits.iter().map(|(name, _)| canonical(name));
        for resource in named.filter(|name| *name != PORTS) {
            if request.resources.get(resource) > max.get(resource) {
                let limit = stoa_manifests::resources::amount_text(resource, max.get(resource));
                let text = format!(
                    "pool {name} is limited to {limit} {resource}: request less, {RECREATE_HINT}"
                );
                causes.push(request.cause(resource, &text));
            }
        }
    }
    causes
}

fn read<T: DeserializeOwned>(
    staged: &StagedTxn,
    plural: &str,
    namespace: Option<&str>,
    name: &str,
) -> Option<T> {
    staged.peek(&keys::object(GROUP, plural, namespace, name))
}

fn meets(agent: &Agent, constraints: &[Constraint]) -> bool {
    let name = agent.metadata.name.as_deref().unwrap_or_default();
    let attributes: &BTreeMap<String, String> = &agent.spec.attributes;
    constraints
        .iter()
        .all(|c| c.is_satisfied_by(name, attributes))
}

/// Returns an agent's allocatable resources.
fn capacity(agent: &Agent) -> Resources {
    let status = agent.status.as_ref();
    let lists = status.map(|status| [&status.allocatable, &status.capacity]);
    let mut lists = lists.into_iter().flatten();
    let list = lists.find(|list| !list.is_empty());
    list.and_then(|list| list.exact().ok()).unwrap_or_default()
}
