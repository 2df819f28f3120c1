//! The cluster as the operator API knows it: every object as it was last seen.
//!
//! `edge/mirror.rs` keeps it up to date. A reader takes a copy, which costs next to nothing and never changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::ResourceExt;
use manifests::kinds::{Agent, Framework, Offer, Reservation, ResourcePool, Task};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::card::Card;
use super::event;

/// Namespace and name. Objects of the whole cluster have an empty namespace.
pub(crate) type Key = (String, String);

/// What is kept of the objects of one kind.
pub(crate) type Shelf<T> = BTreeMap<Key, Arc<T>>;

/// Every object as it was last seen.
#[derive(Clone, Debug, Default)]
pub(crate) struct Board {
    /// Mesos's frameworks, and Stoa's own.
    pub(crate) frameworks: Arc<Shelf<Framework>>,
    /// Tasks and executors that an agent has, or had.
    pub(crate) tasks: Arc<Shelf<Card>>,
    /// Machines.
    pub(crate) agents: Arc<Shelf<Agent>>,
    /// Roles.
    pub(crate) pools: Arc<Shelf<ResourcePool>>,
    /// Offers.
    pub(crate) offers: Arc<Shelf<Offer>>,
    /// Reservations.
    pub(crate) reservations: Arc<Shelf<Reservation>>,
    /// In a board that lacks some tasks: the agents that run any. They must not be shown as drained.
    pub(crate) busy_agents: Arc<BTreeSet<String>>,
}

/// A kind whose objects the board keeps.
pub(crate) trait Kept:
    kube::Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + Sync + 'static
{
    /// What is kept of each.
    type Card: PartialEq + Send + Sync + 'static;

    /// The plural in its address.
    const PLURAL: &'static str;

    /// None for an object that Mesos would not know of.
    fn card(self) -> Option<Self::Card>;

    /// Where it is kept.
    fn shelf(board: &mut Board) -> &mut Arc<Shelf<Self::Card>>;

    /// What subscribers are told of a change.
    fn event(
        board: &Board,
        key: &Key,
        before: Option<&Self::Card>,
        after: Option<&Self::Card>,
    ) -> Option<Value>;
}

/// The kinds that the board keeps, by plural.
pub(crate) const KINDS: [&str; 6] = [
    Framework::PLURAL,
    Task::PLURAL,
    Agent::PLURAL,
    ResourcePool::PLURAL,
    Offer::PLURAL,
    Reservation::PLURAL,
];

impl Board {
    /// Takes in an object as it is now, or that there is none any more. `heard`: somebody wants to be told.
    pub(crate) fn put<K: Kept>(
        &mut self,
        key: &Key,
        card: Option<K::Card>,
        heard: bool,
    ) -> Option<Value> {
        let shelf = K::shelf(self);
        let before = shelf.get(key).cloned();
        let after = card.map(Arc::new);
        if before == after {
            return None;
        }
        // Copies the list if somebody reads the old one; the objects themselves are shared.
        let shelf = Arc::make_mut(shelf);
        match &after {
            Some(card) => drop(shelf.insert(key.clone(), Arc::clone(card))),
            None => drop(shelf.remove(key)),
        }
        if heard {
            K::event(self, key, before.as_deref(), after.as_deref())
        } else {
            None
        }
    }

    /// The pool that a task is charged to.
    pub(crate) fn pool(&self, namespace: &str, card: &Card) -> String {
        let key = (namespace.to_owned(), card.framework.clone());
        let first = || {
            self.frameworks
                .get(&key)
                .map(|framework| framework.spec.pool.clone())
        };
        let pool = card.pool.clone().or_else(first);
        pool.unwrap_or_else(|| mesos::names::EVERYBODY.to_owned())
    }

    /// The agent of this name.
    pub(crate) fn agent(&self, name: &str) -> Option<&Agent> {
        let key = (String::new(), name.to_owned());
        self.agents.get(&key).map(|agent| &**agent)
    }
}

/// The id under which a framework is shown.
pub(crate) fn id_of((namespace, name): &Key, framework: &Framework) -> String {
    super::card::framework_id(namespace, name, framework.spec.mesos.is_some())
}

/// The key of an object.
pub(crate) fn key(meta: &ObjectMeta) -> Key {
    let text = |text: &Option<String>| text.clone().unwrap_or_default();
    (text(&meta.namespace), text(&meta.name))
}

/// A kind that is kept whole, but for what nobody here reads.
macro_rules! whole {
    ($kind:ident, $plural:literal, $shelf:ident, $event:expr) => {
        impl Kept for $kind {
            type Card = Self;

            const PLURAL: &'static str = $plural;

            fn card(mut self) -> Option<Self> {
                self.managed_fields_mut().clear();
                Some(self)
            }

            fn shelf(board: &mut Board) -> &mut Arc<Shelf<Self>> {
                &mut board.$shelf
            }

            fn event(
                _board: &Board,
                key: &Key,
                before: Option<&Self>,
                after: Option<&Self>,
            ) -> Option<Value> {
                $event(key, before, after)
            }
        }
    };
}

whole!(Framework, "frameworks", frameworks, event::framework);
whole!(Agent, "agents", agents, event::agent);
whole!(ResourcePool, "resourcepools", pools, event::none);
whole!(Offer, "offers", offers, event::none);
whole!(Reservation, "reservations", reservations, event::none);

impl Kept for Task {
    type Card = Card;

    const PLURAL: &'static str = "tasks";

    fn card(self) -> Option<Card> {
        Card::of(&self)
    }

    fn shelf(board: &mut Board) -> &mut Arc<Shelf<Card>> {
        &mut board.tasks
    }

    fn event(
        board: &Board,
        (namespace, _): &Key,
        before: Option<&Card>,
        after: Option<&Card>,
    ) -> Option<Value> {
        let after = after?;
        event::task(before, after, &board.pool(namespace, after))
    }
}
