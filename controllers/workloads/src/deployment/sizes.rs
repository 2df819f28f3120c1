//! The arithmetic of a Deployment: how many replicas each ReplicaSet gets next.

use std::cmp::Reverse;

use k8s_openapi::api::apps::v1::{DeploymentSpec, ReplicaSet};

use crate::object::ApiObject;
use crate::replicas::{PercentRounding, resolve};

pub(super) const DESIRED_REPLICAS: &str = "deployment.kubernetes.io/desired-replicas";

pub(super) const MAX_REPLICAS: &str = "deployment.kubernetes.io/max-replicas";

/// The bounds of a rollout, in Pods. They are 64 bits wide, so that no sum overflows.
#[derive(Clone, Copy, Debug)]
pub(super) struct RolloutLimits {
    pub replicas: i64,
    surge: i64,
    unavailable: i64,
    is_recreate: bool,
}

/// The sizes of a Deployment's ReplicaSets, oldest first.
#[derive(Debug)]
pub(super) struct RolloutSizes {
    limits: RolloutLimits,
    sets: Vec<SetSize>,
    /// The index of the current ReplicaSet. One that must be created is appended.
    current: Option<usize>,
    stored_count: usize,
}

#[derive(Clone, Copy, Debug, Default)]
struct SetSize {
    stored: i64,
    /// The size that it gets.
    size: i64,
    active: i64,
    terminating: i64,
    available: i64,
    /// The Deployment's replicas, and those with the surge, when it was last scaled.
    desired: Option<i64>,
    pods_max: Option<i64>,
    /// Whether those two are written even if the size stays.
    is_rescaled: bool,
}

impl RolloutLimits {
    pub(super) fn of(spec: &DeploymentSpec) -> Self {
        let replicas = spec.replicas.unwrap_or(1).into();
        let strategy = spec.strategy.clone().unwrap_or_default();
        let is_recreate = strategy.type_.as_deref() == Some("Recreate");
        let rolling = strategy.rolling_update.unwrap_or_default();
        let surge = resolve(rolling.max_surge.as_ref(), replicas, PercentRounding::Up);
        let unavailable = resolve(
            rolling.max_unavailable.as_ref(),
            replicas,
            PercentRounding::Down,
        );
        // Both may round to zero, and then no Pod could be replaced.
        let least = i64::from(surge == 0 && !is_recreate);
        Self {
            replicas,
            surge,
            unavailable: unavailable.max(least).min(replicas),
            is_recreate,
        }
    }

    pub(super) const fn pods_max(self) -> i64 {
        self.replicas + self.surge
    }

    pub(super) const fn available_min(self) -> i64 {
        self.replicas - self.unavailable
    }
}

impl SetSize {
    fn of(set: &ReplicaSet) -> Self {
        let stored = set
            .spec
            .as_ref()
            .and_then(|spec| spec.replicas)
            .unwrap_or(1)
            .into();
        let status = set.status.clone().unwrap_or_default();
        let number = |key| set.annotation(key)?.parse::<u32>().ok().map(i64::from);
        Self {
            stored,
            size: stored,
            active: status.replicas.into(),
            terminating: status.terminating_replicas.unwrap_or(0).into(),
            available: status.available_replicas.unwrap_or(0).into(),
            desired: number(DESIRED_REPLICAS),
            pods_max: number(MAX_REPLICAS),
            is_rescaled: false,
        }
    }

    /// Returns the most active Pods that it can have before it has observed its new size.
    fn occupied(&self) -> i64 {
        self.size.max(self.stored).max(self.active)
    }

    /// Returns the available Pods that are left once it has its size.
    fn staying(&self) -> i64 {
        self.available.min(self.size)
    }
}

impl RolloutSizes {
    pub(super) fn new(
        limits: RolloutLimits,
        stored: &[&ReplicaSet],
        current: Option<usize>,
        min_ready_s: Option<i32>,
    ) -> Self {
        let mut sets: Vec<_> = stored.iter().map(|set| SetSize::of(set)).collect();
        let own = |index: usize| {
            stored[index]
                .spec
                .as_ref()
                .and_then(|spec| spec.min_ready_seconds)
        };
        // Its status counts by another definition of available.
        if let Some(index) = current.filter(|index| own(*index) < min_ready_s) {
            sets[index].available = 0;
        }
        Self {
            limits,
            sets,
            current,
            stored_count: stored.len(),
        }
    }

    /// Returns the old and the new size of a ReplicaSet that must be written.
    pub(super) fn change(&self, index: usize) -> Option<(i64, i64)> {
        let set = &self.sets[index];
        (set.size != set.stored || set.is_rescaled).then_some((set.stored, set.size))
    }

    /// Returns the size of the ReplicaSet to create, if there is one.
    pub(super) fn new_set(&self) -> Option<i64> {
        self.sets.get(self.stored_count).map(|set| set.size)
    }

    pub(super) fn is_empty(&self, index: usize) -> bool {
        self.sets[index].occupied() == 0
    }

    /// Whether the Deployment's replicas have changed since its ReplicaSets were scaled.
    pub(super) fn is_resized(&self) -> bool {
        let in_use = self.in_use();
        let is_outdated = |index: &usize| {
            self.sets[*index]
                .desired
                .is_some_and(|it| it != self.limits.replicas)
        };
        in_use.iter().any(is_outdated) && (in_use.len() == 1 || !self.limits.is_recreate)
    }

    /// Takes the next step of the rollout.
    pub(super) fn roll(&mut self) {
        let mut new = self
            .current
            .map(|index| self.sets[index])
            .unwrap_or_default();
        let limits = self.limits;
        let current = self.current;
        let all = self.sets.iter_mut().enumerate();
        let mut old: Vec<_> = all
            .filter(|(index, _)| Some(*index) != current)
            .map(|(_, set)| set)
            .collect();
        if limits.is_recreate {
            old.iter_mut().for_each(|set| set.size = 0);
            if old.iter().any(|set| set.occupied() + set.terminating > 0) {
                return;
            }
        }
        let free = limits.pods_max() - old.iter().map(|set| set.occupied()).sum::<i64>();
        // A ReplicaSet that is still creating or deleting gains nothing from a further step, and the
        // write would make the server plan its batch again.
        if new.active >= new.stored {
            new.size = new.size.max(free);
        }
        new.size = new.size.min(limits.replicas);
        if old.iter().all(|set| set.active <= set.stored) {
            let needed = limits.available_min() - new.available.min(new.stored);
            shrink(&mut old, needed);
        }
        match current {
            Some(index) => self.sets[index] = new,
            None => {
                self.current = Some(self.sets.len());
                self.sets.push(new);
            }
        }
    }

    /// Applies the Deployment's replicas without advancing the rollout.
    pub(super) fn resize(&mut self) {
        let in_use = self.in_use();
        let replicas = self.limits.replicas;
        let latest = self.current.or(self.sets.len().checked_sub(1));
        let only = match in_use[..] {
            [] => latest,
            [index] => Some(index),
            _ => None,
        };
        // Pods that are about to be deleted still count towards the surge.
        let mut others = self
            .sets
            .iter()
            .enumerate()
            .filter(|(index, _)| Some(*index) != only);
        if others.any(|(_, set)| set.active > set.stored) {
            return;
        }
        let is_saturated = |index: &usize| {
            let set = &self.sets[*index];
            [set.stored, set.available] == [replicas; 2] && set.desired == Some(replicas)
        };
        if let Some(kept) = only.or(self.current.filter(is_saturated)) {
            self.sets.iter_mut().for_each(|set| set.size = 0);
            self.sets[kept].size = replicas;
        } else if self.limits.is_recreate {
            return;
        } else {
            self.spread(in_use.clone());
        }
        for index in in_use {
            let set = &mut self.sets[index];
            set.is_rescaled = set.desired.is_some_and(|desired| desired != replicas);
        }
    }

    /// Gives each of these ReplicaSets the share of the new total that it had of the old one. The
    /// largest gets what rounding leaves.
    fn spread(&mut self, mut order: Vec<usize>) {
        let total: i64 = order.iter().map(|index| self.sets[*index].stored).sum();
        let target = if self.limits.replicas == 0 {
            0
        } else {
            self.limits.pods_max()
        };
        let mut left = target - total;
        let is_growing = left > 0;
        if is_growing {
            order.reverse();
        }
        order.sort_by_key(|index| Reverse(self.sets[*index].stored));
        for index in &order {
            let set = &mut self.sets[*index];
            let before = set.pods_max.filter(|max| *max > 0).unwrap_or(total);
            let share = (set.stored as f64 * target as f64 / before as f64).round() as i64;
            let wanted = share - set.stored;
            let added = match (left, is_growing) {
                (0, _) => 0,
                (_, true) => wanted.min(left),
                (_, false) => wanted.max(left),
            };
            set.size += added;
            left -= added;
        }
        for index in order {
            let set = &mut self.sets[index];
            let added = left.max(-set.size);
            set.size += added;
            left -= added;
        }
    }

    fn in_use(&self) -> Vec<usize> {
        (0..self.sets.len())
            .filter(|index| self.sets[*index].stored > 0)
            .collect()
    }
}

/// Shrinks the old ReplicaSets, oldest first, as far as they can while they keep `needed` Pods
/// available. Unavailable Pods go first, or a broken revision would block its own replacement.
fn shrink(old: &mut [&mut SetSize], needed: i64) {
    let mut spare = old.iter().map(|set| set.size).sum::<i64>() - needed;
    for set in old.iter_mut() {
        let removed = (set.size - set.staying()).min(spare).max(0);
        set.size -= removed;
        spare -= removed;
    }
    let mut spare = old.iter().map(|set| set.staying()).sum::<i64>() - needed;
    for set in old {
        let removed = set.size.min(spare).max(0);
        set.size -= removed;
        spare -= removed;
    }
}
