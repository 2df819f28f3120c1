//! What a caller may see. Every page, call and event stream of the operator API is made from a board that was filtered
//! here, with the permissions that the API demands for the same objects.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::board::{Board, KINDS, Kept, Shelf};
use manifests::kinds::{Agent, Framework, Offer, Reservation, ResourcePool, Task};

/// The kinds that a caller may read, each with a namespace. An empty namespace means all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sight(BTreeSet<(&'static str, String)>);

impl Sight {
    /// What `may` allows of this board. It gets a plural and a namespace.
    pub(crate) fn of(board: &Board, may: impl Fn(&str, &str) -> bool) -> Self {
        let mut namespaces = BTreeSet::new();
        namespaces.extend(namespaces_of(&board.frameworks));
        namespaces.extend(namespaces_of(&board.tasks));
        namespaces.extend(namespaces_of(&board.offers));
        namespaces.extend(namespaces_of(&board.reservations));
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

    /// Whether `may` still allows all of it.
    pub(crate) fn holds(&self, may: impl Fn(&str, &str) -> bool) -> bool {
        self.0
            .iter()
            .all(|(plural, namespace)| may(plural, namespace))
    }

    /// Whether objects of this kind in this namespace are seen.
    pub(crate) fn reaches(&self, plural: &'static str, namespace: &str) -> bool {
        let has = |namespace: &str| self.0.contains(&(plural, namespace.to_owned()));
        has("") || has(namespace)
    }

    /// Adds a kind in a namespace.
    pub(crate) fn extend(&mut self, plural: &'static str, namespace: &str) {
        self.0.insert((plural, namespace.to_owned()));
    }

    /// The board without the objects that the caller may not see.
    pub(crate) fn filter(&self, board: &Board) -> Board {
        let mut busy_agents = BTreeSet::new();
        if self.reaches(Agent::PLURAL, "") && !self.reaches(Task::PLURAL, "") {
            let active = board
                .tasks
                .values()
                .filter(|card| card.is_task() && card.state.is_active());
            busy_agents.extend(active.map(|card| card.agent.clone()));
        }
        Board {
            frameworks: self.visible::<Framework>(&board.frameworks),
            tasks: self.visible::<Task>(&board.tasks),
            agents: self.visible::<Agent>(&board.agents),
            pools: self.visible::<ResourcePool>(&board.pools),
            offers: self.visible::<Offer>(&board.offers),
            reservations: self.visible::<Reservation>(&board.reservations),
            busy_agents: Arc::new(busy_agents),
        }
    }

    fn visible<K: Kept>(&self, objects: &Arc<Shelf<K::Card>>) -> Arc<Shelf<K::Card>> {
        if self.reaches(K::PLURAL, "") {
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

/// The namespaces that have objects, in one lookup each.
fn namespaces_of<T>(objects: &Shelf<T>) -> impl Iterator<Item = &str> {
    let firsts = std::iter::successors(objects.keys().next(), |(namespace, _)| {
        let mut later = objects.range((format!("{namespace}\0"), String::new())..);
        later.next().map(|(key, _)| key)
    });
    firsts.map(|(namespace, _)| namespace.as_str())
}
