//! `Filters`: what was declined of late, and until when the like is not offered again (Mesos).
//! In memory alone: after a change of leader everything may be offered once more.

use std::collections::{BTreeMap, BTreeSet};

use manifests::resources::Resources;

use crate::model::{Key, Name};

/// To whom something was offered, for which of its pools, and of which agent.
pub type Addressee = (Key, Name, Name);

/// What was declined of late.
#[derive(Debug, Default)]
pub struct Filters {
    entries: BTreeMap<Addressee, Vec<(u64, Resources)>>,
    /// Offers that each framework declined one after another, by pool.
    streaks: BTreeMap<(Key, Name), u32>,
    /// When each ends. There is one for each agent and framework that declines all, and every step asks.
    ends: BTreeSet<(u64, Addressee)>,
}

/// A framework that has declined so many offers one after another is asked less often: for how long, doubles with each
/// further one.
const PATIENCE: u32 = 16;

/// It is asked at least this often, unless it says otherwise itself: it may have work by now and not say so.
const GROWN_MS_MAX: u64 = 30_000;

impl Filters {
    /// The framework declined an offer that it was given for this pool; returns for how long the like is not offered,
    /// if it asked for `refuse_ms`.
    pub(super) fn decline(&mut self, framework: &Key, pool: &Name, refuse_ms: u64) -> u64 {
        let streak = self.streaks.entry((framework.clone(), pool.clone()));
        let streak = streak.or_default();
        *streak = streak.saturating_add(1);
        let doublings = streak.saturating_sub(PATIENCE).min(16);
        let grown_ms = refuse_ms.saturating_mul(1 << doublings);
        refuse_ms.max(grown_ms.min(GROWN_MS_MAX))
    }

    /// It used one.
    pub(super) fn accept(&mut self, framework: &Key, pool: &Name) {
        self.streaks.remove(&(framework.clone(), pool.clone()));
    }

    /// Do not offer them anything that is within `resources`, until then.
    pub(super) fn refuse(&mut self, to: Addressee, resources: Resources, until_ms: u64) {
        if resources.is_zero() {
            return;
        }
        let mut entries = self.take(&to);
        entries.retain(|(until, old)| *until > until_ms || !holds(&resources, old));
        entries.push((until_ms, resources));
        self.put(to, entries);
    }

    fn take(&mut self, to: &Addressee) -> Vec<(u64, Resources)> {
        let entries = self.entries.remove(to).unwrap_or_default();
        for (until, _) in &entries {
            self.ends.remove(&(*until, to.clone()));
        }
        entries
    }

    fn put(&mut self, to: Addressee, entries: Vec<(u64, Resources)>) {
        let ends = entries.iter().map(|(until, _)| (*until, to.clone()));
        self.ends.extend(ends);
        if !entries.is_empty() {
            self.entries.insert(to, entries);
        }
    }

    /// True when this was declined.
    #[must_use]
    pub fn blocks(&self, to: &Addressee, resources: &Resources, now_ms: u64) -> bool {
        let declined = |(until, old): &(u64, Resources)| *until > now_ms && holds(old, resources);
        self.entries
            .get(to)
            .is_some_and(|entries| entries.iter().any(declined))
    }

    /// True when the framework declined anything for longer than until then.
    #[must_use]
    pub fn outlast(&self, framework: &Key, then_ms: u64) -> bool {
        let first = (framework.clone(), Name::from(""), Name::from(""));
        let entries = self.entries.range(first..);
        let mut own = entries.take_while(|((of, ..), _)| of == framework);
        own.any(|(_, declined)| declined.iter().any(|(until, _)| *until > then_ms))
    }

    /// The framework asks anew (Mesos: REVIVE).
    pub(super) fn revive(&mut self, framework: &Key) {
        let nobody = || Name::from("");
        let first = (framework.clone(), nobody(), nobody());
        let entries = self.entries.range(first..);
        let own = entries.take_while(|((of, ..), _)| of == framework);
        let own: Vec<Addressee> = own.map(|(to, _)| to.clone()).collect();
        for to in &own {
            self.take(to);
        }
        let streaks = self.streaks.range((framework.clone(), nobody())..);
        let own = streaks.take_while(|((of, _), _)| of == framework);
        let own: Vec<(Key, Name)> = own.map(|(to, _)| to.clone()).collect();
        for to in &own {
            self.streaks.remove(to);
        }
    }

    /// Forgets what is over; returns whose filters those were.
    pub(super) fn expire(&mut self, now_ms: u64) -> Vec<Addressee> {
        let mut expired = Vec::new();
        while let Some((_, to)) = self.ends.first().filter(|(at, _)| *at <= now_ms).cloned() {
            let mut entries = self.take(&to);
            entries.retain(|(until, _)| *until > now_ms);
            self.put(to.clone(), entries);
            expired.push(to);
        }
        expired
    }

    /// When the next one ends.
    pub(super) fn next_ms(&self) -> Option<u64> {
        self.ends.first().map(|(at, _)| *at)
    }
}

/// True when the offer is no better than what was declined. Of ports only the number counts: each offer has
/// others.
fn holds(declined: &Resources, offered: &Resources) -> bool {
    offered.ports().count() <= declined.ports().count()
        && declined.contains(&offered.without_ports())
}

#[cfg(test)]
mod tests {
    use manifests::resources::ResourceList;

    use super::*;

    fn resources(text: &str) -> Resources {
        text.parse::<ResourceList>().unwrap().exact().unwrap()
    }

    #[test]
    fn a_filter_blocks_what_is_no_better_than_the_declined_until_its_time() {
        let to = |pool: &str| (Key::new("default", "f"), Name::from(pool), Name::from("a"));
        let mut filters = Filters::default();
        filters.refuse(to("p"), resources("cpus=4;ports=[1-3]"), 5_000);
        for (pool, offered, now_ms, blocked) in [
            ("p", "cpus=4", 0, true),
            ("p", "cpus=3", 4_999, true),
            ("p", "cpus=5", 0, false),
            ("p", "cpus=4", 5_000, false),
            ("p", "cpus=4;ports=[7-9]", 0, true),
            ("p", "cpus=4;ports=[6-9]", 0, false),
            ("q", "cpus=4", 0, false),
        ] {
            assert_eq!(
                filters.blocks(&to(pool), &resources(offered), now_ms),
                blocked,
                "{pool} {offered} {now_ms}"
            );
        }
        assert_eq!(filters.next_ms(), Some(5_000));
        assert_eq!(filters.expire(4_999), []);
        assert_eq!(filters.expire(5_000), [to("p")]);
        assert_eq!(filters.next_ms(), None);
    }

    #[test]
    fn whoever_keeps_declining_is_asked_less_often() {
        let (framework, pool) = (Key::new("default", "f"), Name::from("p"));
        let mut filters = Filters::default();
        let mut times = Vec::new();
        for _ in 0..PATIENCE + 4 {
            times.push(filters.decline(&framework, &pool, 5_000));
        }
        let tail: Vec<u64> = times.split_off(usize::try_from(PATIENCE).unwrap() - 1);
        assert_eq!(tail, [5_000, 10_000, 20_000, 30_000, 30_000]);
        assert_eq!(
            filters.decline(&framework, &pool, 60_000),
            60_000,
            "its own word"
        );
        filters.accept(&framework, &pool);
        assert_eq!(filters.decline(&framework, &pool, 5_000), 5_000);
    }
}
