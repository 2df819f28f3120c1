//! `Tallies`: tasks placed and tasks waiting, of each framework, and of each pool with all below it.

use std::collections::{BTreeMap, BTreeSet};

use manifests::resources::Resources;

use crate::ledger::lineage;
use crate::model::{Key, Name, Task, plus};
use crate::world::Delta;

/// Tasks placed and tasks waiting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) running: i64,
    pub(super) waiting: i64,
}

impl Tally {
    fn of(task: &Task) -> Self {
        Self {
            running: i64::from(task.is_active()),
            waiting: i64::from(task.is_waiting()),
        }
    }

    fn times(self, by: i64) -> Self {
        Self {
            running: self.running * by,
            waiting: self.waiting * by,
        }
    }

    fn add(&mut self, other: Self) {
        self.running += other.running;
        self.waiting += other.waiting;
    }
}

/// The tallies of all frameworks and pools.
#[derive(Debug, Default)]
pub(super) struct Tallies {
    /// By framework and by the pool that is charged; `None`: the framework's first.
    frameworks: BTreeMap<Key, BTreeMap<Option<Name>, Tally>>,
    /// The first pool of each framework that exists. Tasks of others count for the pool that they name.
    homes: BTreeMap<Key, Name>,
    /// Each pool with all below it.
    pools: BTreeMap<Name, Tally>,
    /// What the placed tasks of each framework hold.
    used: BTreeMap<Key, Resources>,
    /// The waiting tasks of each framework, by the time since when they wait.
    waits: BTreeMap<Key, BTreeSet<(u64, Key)>>,
}

impl Tallies {
    /// Takes in a change of a task; the frameworks and pools whose figures it changes.
    pub(super) fn count(&mut self, delta: &Delta<Task>) -> Vec<(Key, Option<Name>)> {
        if let (Some(old), Some(new)) = (&delta.old, &delta.new)
            && is_alike(old, new)
        {
            return Vec::new();
        }
        let mut changed = Vec::new();
        for (task, by) in [(&delta.old, -1), (&delta.new, 1)] {
            let Some(task) = task else { continue };
            self.hold(task, by > 0);
            self.wait(task, by > 0);
            let tally = Tally::of(task);
            if tally != Tally::default() {
                self.shift(&task.framework, task.pool.as_ref(), tally.times(by));
                let pool = self.payer(&task.framework, task.pool.as_ref());
                changed.push((task.framework.clone(), pool));
            }
        }
        changed
    }

    /// This is the framework's first pool from now on; `None`: the framework does not exist. The pools whose figures change.
    pub(super) fn settle(&mut self, framework: &Key, home: Option<&Name>) -> Vec<Name> {
        if self.homes.get(framework) == home {
            return Vec::new();
        }
        // Tasks that name their pool stay charged to it.
        let parts = self.frameworks.get(framework);
        let unnamed = parts.and_then(|parts| parts.get(&None)).copied();
        let mut changed = Vec::from_iter(self.charge(framework, unnamed, -1));
        match home {
            Some(home) => self.homes.insert(framework.clone(), home.clone()),
            None => self.homes.remove(framework),
        };
        changed.extend(self.charge(framework, unnamed, 1));
        changed
    }

    /// Of the framework.
    pub(super) fn framework(&self, key: &Key) -> Tally {
        let mut sum = Tally::default();
        for tally in self
            .frameworks
            .get(key)
            .into_iter()
            .flat_map(BTreeMap::values)
        {
            sum.add(*tally);
        }
        sum
    }

    /// Of the pool and all below it.
    pub(super) fn pool(&self, name: &str) -> Tally {
        self.pools.get(name).copied().unwrap_or_default()
    }

    /// What the placed tasks of the framework hold.
    pub(super) fn used(&self, key: &Key) -> Resources {
        self.used.get(key).cloned().unwrap_or_default()
    }

    /// Since when the one waits that has waited longest, ms since 1970.
    pub(super) fn since_ms(&self, key: &Key) -> Option<u64> {
        let first = self.waits.get(key)?.first();
        first.map(|(since_ms, _)| *since_ms)
    }

    fn hold(&mut self, task: &Task, add: bool) {
        if !task.is_active() {
            return;
        }
        let before = self.used.remove(&task.framework).unwrap_or_default();
        let taken = task.taken().without_ports();
        let after = if add {
            plus(&before, &taken)
        } else {
            before.saturating_sub(&taken)
        };
        if !after.is_zero() {
            self.used.insert(task.framework.clone(), after);
        }
    }

    fn wait(&mut self, task: &Task, add: bool) {
        if !task.is_waiting() {
            return;
        }
        let one = (since_ms(task), task.key.clone());
        let waits = self.waits.entry(task.framework.clone()).or_default();
        if add {
            waits.insert(one);
        } else {
            waits.remove(&one);
        }
        if waits.is_empty() {
            self.waits.remove(&task.framework);
        }
    }

    fn payer(&self, framework: &Key, named: Option<&Name>) -> Option<Name> {
        named.or_else(|| self.homes.get(framework)).cloned()
    }

    fn shift(&mut self, framework: &Key, named: Option<&Name>, by: Tally) {
        let parts = self.frameworks.entry(framework.clone()).or_default();
        add(parts, &named.cloned(), by);
        if parts.is_empty() {
            self.frameworks.remove(framework);
        }
        if let Some(pool) = self.payer(framework, named) {
            self.shift_line(&pool, by);
        }
    }

    /// Adds a tally to the framework's first pool, or takes it away. Returns that pool.
    fn charge(&mut self, framework: &Key, tally: Option<Tally>, by: i64) -> Option<Name> {
        let pool = self.payer(framework, None)?;
        self.shift_line(&pool, tally?.times(by));
        Some(pool)
    }

    fn shift_line(&mut self, pool: &str, by: Tally) {
        for name in lineage(pool) {
            add(&mut self.pools, &Name::from(name), by);
        }
    }
}

fn add<K: Ord + Clone>(tallies: &mut BTreeMap<K, Tally>, at: &K, by: Tally) {
    let tally = tallies.entry(at.clone()).or_default();
    tally.add(by);
    if *tally == Tally::default() {
        tallies.remove(at);
    }
}

/// Since when it waits: since it was created, or since the pause before this run was over.
fn since_ms(task: &Task) -> u64 {
    task.not_before_ms.max(task.meta.created_ms)
}

/// Whether the change of a task changes no figure: most are about its run, or tell why it waits.
fn is_alike(old: &Task, new: &Task) -> bool {
    Tally::of(old) == Tally::of(new)
        && old.framework == new.framework
        && old.pool == new.pool
        && old.taken() == new.taken()
        && since_ms(old) == since_ms(new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_counts_what_is_below_it_once_the_framework_is_known() {
        let (f, mut tallies) = (Key::new("default", "f"), Tallies::default());
        let one = Tally {
            running: 1,
            waiting: 2,
        };
        tallies.shift(&f, None, one);
        tallies.shift(&f, Some(&"b".into()), one);
        assert_eq!(tallies.pool("eng"), Tally::default());
        assert_eq!(
            tallies.pool("b"),
            one,
            "a task that names its pool counts at once"
        );
        let changed = tallies.settle(&f, Some(&"eng.a".into()));
        assert_eq!(changed, [Name::from("eng.a")]);
        let figures = |tallies: &Tallies| ["eng", "eng.a", "b"].map(|pool| tallies.pool(pool));
        assert_eq!(figures(&tallies), [one; 3]);
        assert_eq!(tallies.framework(&f), {
            let mut two = one;
            two.add(one);
            two
        });
        tallies.shift(&f, None, one.times(-1));
        assert_eq!(figures(&tallies), [Tally::default(), Tally::default(), one]);
        tallies.settle(&f, None);
        assert_eq!(tallies.pool("b"), one, "it outlasts the framework");
        tallies.shift(&f, Some(&"b".into()), one.times(-1));
        assert!(tallies.pools.is_empty());
    }
}
