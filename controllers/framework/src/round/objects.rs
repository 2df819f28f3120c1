//! The part of a [`Round`] that is about gangs, watched objects and preemption costs.

use kube::ResourceExt;
use stoa_manifests::kinds::{PREEMPTION_COST_ANNOTATION, TaskGroup};

use super::Round;
use crate::WatchableObject;

impl<'a> Round<'a> {
    /// Returns all TaskGroups of the framework. [`Self::create`] adds one, and [`Self::delete`] also deletes its tasks.
    pub fn groups(&self) -> impl Iterator<Item = &'a TaskGroup> + use<'a> {
        self.cache.groups.records().values()
    }

    /// Returns one TaskGroup of the framework.
    #[must_use]
    pub fn group(&self, name: &str) -> Option<&'a TaskGroup> {
        self.cache.groups.records().get(name)
    }

    /// Returns the objects of a kind that the driver [watches](crate::Driver::watch), by name. Of another kind
    /// there are none. One that is not a valid `K` is left out, with a warning.
    pub fn objects<K: WatchableObject>(&self) -> impl Iterator<Item = &'a K> + use<'a, K> {
        self.cache.watched.all()
    }

    /// Returns one of [`Self::objects`].
    #[must_use]
    pub fn object<K: WatchableObject>(&self, name: &str) -> Option<&'a K> {
        self.cache.watched.get(name)
    }

    /// Says what the preemption of a task would cost, if the round shows it. Of the framework's tasks with equal
    /// priority, the cheapest yields first. The default is 0, and a gang has its members' highest. Only a change
    /// is written, and it restarts nothing.
    pub fn set_preemption_cost(&mut self, name: &str, cost: i32) {
        let Some(task) = self.task(name) else {
            return;
        };

        let stored = task.annotations().get(PREEMPTION_COST_ANNOTATION);
        let costs = &mut self.decisions.preemption_costs;
        if stored.map_or(Ok(0), |text| text.parse()) == Ok(cost) {
            costs.remove(name);
        } else {
            costs.insert(name.to_owned(), cost);
        }
    }
}
