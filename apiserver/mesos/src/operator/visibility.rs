//! RBAC filtering for the operator API. Every response and event stream is built from a snapshot
//! that this module has filtered. To see an object, a caller needs the same permissions as in
//! Stoa's own API.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::snapshot::{KINDS, OperatorSnapshot, SnapshotIndex, SnapshotKind};
use stoa_manifests::kinds::{
    Agent, Framework, Offer, Reservation, ResourcePool, Task, VolumeObject,
};

/// What a caller may read, as a set of (kind, namespace) pairs. An empty namespace means all
/// namespaces.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CallerVisibility(BTreeSet<(&'static str, String)>);

impl CallerVisibility {
    /// Computes which parts of a snapshot the caller may read. `may` takes a plural resource name
    /// and a namespace, and returns true if the caller may read those objects.
    pub(crate) fn compute(snapshot: &OperatorSnapshot, may: impl Fn(&str, &str) -> bool) -> Self {
        let mut namespaces = BTreeSet::new();
        namespaces.extend(namespaces_of(&snapshot.frameworks));
        namespaces.extend(namespaces_of(&snapshot.tasks));
        namespaces.extend(namespaces_of(&snapshot.offers));
        namespaces.extend(namespaces_of(&snapshot.reservations));
        namespaces.extend(namespaces_of(&snapshot.volumes));
        let mut grants = BTreeSet::new();
        for plural in KINDS {
            if may(plural, "") {
                grants.insert((plural, String::new()));
            } else if ![Agent::PLURAL, ResourcePool::PLURAL].contains(&plural) {
                let allowed = namespaces.iter().filter(|namespace| may(plural, namespace));
                grants.extend(allowed.map(|namespace| (plural, (*namespace).to_owned())));
            }
        }
        Self(grants)
    }

    /// Returns true if `may` still allows everything in the set.
    pub(crate) fn is_still_allowed(&self, may: impl Fn(&str, &str) -> bool) -> bool {
        self.0
            .iter()
            .all(|(plural, namespace)| may(plural, namespace))
    }

    /// Returns true if objects of this kind in this namespace are visible.
    pub(crate) fn includes(&self, plural: &'static str, namespace: &str) -> bool {
        let has = |namespace: &str| self.0.contains(&(plural, namespace.to_owned()));
        has("") || has(namespace)
    }

    /// Makes objects of this kind in this namespace visible.
    pub(crate) fn extend(&mut self, plural: &'static str, namespace: &str) {
        self.0.insert((plural, namespace.to_owned()));
    }

    /// Returns the snapshot without the objects that the caller may not see.
    pub(crate) fn filter(&self, snapshot: &OperatorSnapshot) -> OperatorSnapshot {
        let mut busy_agents = BTreeSet::new();
        if self.includes(Agent::PLURAL, "") && !self.includes(Task::PLURAL, "") {
            let active = snapshot
                .tasks
                .values()
                .filter(|summary| summary.is_task() && summary.state.is_active());
            busy_agents.extend(active.map(|summary| summary.agent.clone()));
        }
        OperatorSnapshot {
            frameworks: self.visible::<Framework>(&snapshot.frameworks),
            tasks: self.visible::<Task>(&snapshot.tasks),
            agents: self.visible::<Agent>(&snapshot.agents),
            pools: self.visible::<ResourcePool>(&snapshot.pools),
            offers: self.visible::<Offer>(&snapshot.offers),
            reservations: self.visible::<Reservation>(&snapshot.reservations),
            volumes: self.visible::<VolumeObject>(&snapshot.volumes),
            busy_agents: Arc::new(busy_agents),
        }
    }

    fn visible<K: SnapshotKind>(
        &self,
        objects: &Arc<SnapshotIndex<K::Cached>>,
    ) -> Arc<SnapshotIndex<K::Cached>> {
        if self.includes(K::PLURAL, "") {
            return Arc::clone(objects);
        }
        let grants = self.0.iter().filter(|(plural, _)| *plural == K::PLURAL);
        let visible = grants.flat_map(|(_, namespace)| {
            let rest = objects.range((namespace.clone(), String::new())..);
            rest.take_while(move |(key, _)| key.0 == *namespace)
        });
        Arc::new(
            visible
                .map(|(key, object)| (key.clone(), Arc::clone(object)))
                .collect(),
        )
    }
}

/// Returns the namespaces that have objects, with one lookup per namespace.
fn namespaces_of<T>(objects: &SnapshotIndex<T>) -> impl Iterator<Item = &str> {
    let firsts = std::iter::successors(objects.keys().next(), |(namespace, _)| {
        let mut later = objects.range((format!("{namespace}\0"), String::new())..);
        later.next().map(|(key, _)| key)
    });
    firsts.map(|(namespace, _)| namespace.as_str())
}
