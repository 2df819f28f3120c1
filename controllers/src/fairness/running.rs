//! The number of running tasks of each pool, and the caps on it (`spec.maxRunning`).

use super::Shares;
use crate::ledger::{is_within, self_and_ancestors};
use crate::model::ObjectName;

impl Shares {
    /// Counts a task that is charged to the pool, or is no longer.
    pub(crate) fn count_task(&mut self, pool: &str, is_add: bool) {
        for level in self_and_ancestors(pool) {
            match self.running.get_mut(level) {
                Some(count) if is_add => *count += 1,
                Some(count) if *count > 1 => *count -= 1,
                Some(_) => _ = self.running.remove(level),
                None if is_add => _ = self.running.insert(level.into(), 1),
                None => {}
            }
        }
    }

    /// Returns how many more tasks the caps allow the pool, or `None` if there is no cap. `kept` returns how
    /// many are set aside at each level.
    pub(crate) fn tasks_below_cap(
        &self,
        pool: &str,
        kept: impl Fn(&str) -> usize,
    ) -> Option<usize> {
        let levels = self.self_and_ancestors(pool).filter_map(|node| {
            let cap = node.pool.as_ref()?.max_running?;
            let running = self.running.get(&node.name).copied().unwrap_or(0);
            Some(cap.saturating_sub(running + kept(&node.name)))
        });
        levels.min()
    }

    /// Returns the pool or ancestor whose cap `more` further tasks would exceed, and that cap.
    #[must_use]
    pub(crate) fn exceeded_cap(&self, pool: &str, more: usize) -> Option<(&ObjectName, usize)> {
        self.exceeded_cap_after(pool, |_| more)
    }

    /// Whether `more` further tasks leave the pool `holder` enough for `held` tasks under every cap that
    /// they share.
    #[must_use]
    pub(crate) fn within_caps_besides(
        &self,
        (pool, more): (&str, usize),
        (holder, held): (&str, usize),
    ) -> bool {
        let both = |level: &str| more + if is_within(holder, level) { held } else { 0 };
        self.exceeded_cap_after(pool, both).is_none()
    }

    /// Like [`Self::exceeded_cap`], with a number of further tasks for each level.
    pub(crate) fn exceeded_cap_after(
        &self,
        pool: &str,
        more: impl Fn(&str) -> usize,
    ) -> Option<(&ObjectName, usize)> {
        self.self_and_ancestors(pool).find_map(|node| {
            let cap = node.pool.as_ref()?.max_running?;
            let running = self.running.get(&node.name).copied().unwrap_or(0);
            (running + more(&node.name) > cap).then_some((&node.name, cap))
        })
    }

    /// Whether a cap of the pool or an ancestor is below `count`.
    #[must_use]
    pub(crate) fn is_capped_below(&self, pool: &str, count: usize) -> bool {
        let mut levels = self.self_and_ancestors(pool);
        levels.any(|node| {
            (node.pool.as_ref()).is_some_and(|pool| pool.max_running.is_some_and(|cap| cap < count))
        })
    }
}
