//! An agent's resources by reservation and volume.

use std::collections::BTreeMap;

use kube::ResourceExt;
use serde_json::Value;
use stoa_manifests::kinds::{Agent, OfferedReservation, OfferedVolume};
use stoa_manifests::resources::{DISK, Resources};
use stoa_mesos_types::agent_resources::AgentResources;
use stoa_mesos_types::resource::{MesosResource, ResourceFormat};

use super::{UsageTotals, add};
use crate::operator::message::allocatable;

impl UsageTotals<'_> {
    /// Returns all resources of the agent.
    pub(crate) fn all_resources(&self, agent: &Agent) -> Vec<MesosResource> {
        self.itemise(None, agent).list()
    }

    /// Returns them as `Resource` messages, by the role that they are reserved for, or `*`.
    pub(crate) fn resources_by_role(&self, agent: &Agent) -> BTreeMap<String, Vec<Value>> {
        let mut by_role: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for resource in self.all_resources(agent) {
            let list = by_role.entry(resource.stack.role().to_owned()).or_default();
            list.extend(resource.to_mesos(ResourceFormat::Both));
        }
        by_role
    }

    /// Returns the resources of the agent that no task uses, with the Volumes of one namespace.
    pub(crate) fn free_resources(&self, namespace: &str, agent: &Agent) -> AgentResources {
        self.itemise(Some(namespace), agent)
    }

    fn itemise(&self, free_in: Option<&str>, agent: &Agent) -> AgentResources {
        let mut resources = AgentResources::new(free_in.unwrap_or_default(), &agent.name_any());
        // What is taken from each reservation. The empty name stands for unreserved resources.
        let mut taken: BTreeMap<&str, Resources> = BTreeMap::new();
        if free_in.is_some() {
            for (_, task) in &self.active {
                let mut rest = task.resources.clone();
                for (source, part) in &task.reserved {
                    rest = rest.saturating_sub(part);
                    add(taken.entry(source).or_default(), part);
                }
                add(taken.entry("").or_default(), &rest);
            }
        }
        for ((namespace, name), volume) in &self.volumes {
            let spec = volume.spec.clone();
            if volume.metadata.deletion_timestamp.is_some() {
                continue;
            }
            let source = volume.spec.reservation.as_deref().unwrap_or_default();
            let disk = Resources::new([(DISK, volume.requested_size())]);
            // Mesos has no form for other Volumes, so they remain a part of the total.
            if free_in.is_some() || spec.mesos.is_some() {
                add(taken.entry(source).or_default(), &disk);
            }
            if free_in.is_none_or(|own| own == namespace) {
                let mut tasks = self.active.iter();
                let in_use =
                    tasks.any(|(home, task)| home == namespace && task.volumes.contains(name));
                resources.add_volume(&OfferedVolume {
                    name: name.clone(),
                    spec,
                    in_use,
                });
            }
        }
        let mut unreserved = allocatable(agent);
        for mut part in self.reserved_parts(agent) {
            let held = part.resources.exact().unwrap_or_default();
            let used = taken.remove(part.reservation.as_str()).unwrap_or_default();
            unreserved = unreserved.saturating_sub(&Resources::max(&held, &used));
            part.resources = held.saturating_sub(&used).to_list();
            resources.add_reserved(&part);
        }
        resources.add_unreserved(
            &taken
                .values()
                .fold(unreserved, |left, used| left.saturating_sub(used)),
        );
        resources
    }

    /// Returns what each static and dynamic reservation holds itself, without its refinements.
    fn reserved_parts(&self, agent: &Agent) -> Vec<OfferedReservation> {
        let fixed = agent.spec.reserved.iter().map(|own| OfferedReservation {
            reservation: format!("/{}/{}", agent.name_any(), own.pool),
            pool: own.pool.clone(),
            resources: own.resources.clone(),
            mesos: Vec::new(),
        });
        let dynamic = self
            .reservations
            .iter()
            .map(|((namespace, name), own)| OfferedReservation {
                reservation: format!("{namespace}/{name}"),
                pool: own.spec.pool.clone(),
                resources: own.spec.resources.clone(),
                mesos: own.spec.mesos.clone(),
            });
        let mut parts: Vec<OfferedReservation> = fixed.chain(dynamic).collect();
        for ((namespace, _), own) in &self.reservations {
            let parent = match (&own.spec.from, own.spec.mesos.as_slice()) {
                (Some(from), _) if from.contains('/') => from.clone(),
                (Some(from), _) => format!("{namespace}/{from}"),
                (None, [first, _]) if first["type"] == "STATIC" => {
                    let pool =
                        stoa_mesos_types::names::pool(first["role"].as_str().unwrap_or_default());
                    format!("/{}/{}", agent.name_any(), pool.unwrap_or_default())
                }
                (None, _) => continue,
            };
            if let Some(part) = parts.iter_mut().find(|part| part.reservation == parent) {
                let [held, nested] = [&part.resources, &own.spec.resources]
                    .map(|list| list.exact().unwrap_or_default());
                part.resources = held.saturating_sub(&nested).to_list();
            }
        }
        parts
    }
}
