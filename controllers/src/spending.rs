//! `BidSpending`: what each namespace has spent on bids in the pools that have a budget.
//!
//! A task is charged its price for the time in which this leader sees it run. The sums are stored in the
//! pool's status, and the next leader continues from them at its own start. So no time is charged
//! twice, and time without a leader is free. What exceeds the budget of one period counts in the next.
//!
//! A restore loses the price of a run that it adopts. Each leader charges such a run what a new run of
//! its task would cost at that moment.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::pool::{BidBudget, Spending};
use stoa_manifests::lifecycle::TaskState;

use crate::model::{CachedTask, ObjectKey, ObjectName};
use crate::object_cache::{CacheChange, ObjectCache, ObjectDelta};
use crate::time::UnixMillis;
use crate::txn;

/// The longest interval between updates while a task is charged.
const INTERVAL: Span = Span::from_secs(10);

/// The longest time that one update charges. The leader was frozen or cut off for the rest.
const GAP_MAX: Span = INTERVAL.saturating_mul(2);

/// Converts a price in millionths for an hour, multiplied by milliseconds, to an amount.
const MILLIONTH_MS_PER_UNIT: f64 = 1e6 * 3_600_000.0;

/// The accounts, by pool and namespace.
#[derive(Debug, Default)]
pub(crate) struct BidSpending {
    accounts: BTreeMap<(ObjectName, ObjectName), BidAccount>,
    /// The prices of the adopted runs, in millionths for an hour.
    adopted_prices: BTreeMap<ObjectKey, i64>,
    /// The adopted runs that get their prices in the next update, when the spent budgets are known.
    unpriced: BTreeSet<ObjectKey>,
    /// When the next update is due.
    next_at: Option<UnixMillis>,
}

#[derive(Clone, Debug, Default)]
struct BidAccount {
    /// The sum of the prices of the running tasks, in millionths for an hour.
    rate: i128,
    /// The amount spent in the period that contains `at`, with the overdraft of earlier ones.
    spent: f64,
    at: UnixMillis,
}

impl BidSpending {
    /// Handles a cache change.
    pub(crate) fn observe(&mut self, change: &CacheChange, cache: &ObjectCache, now: UnixMillis) {
        if let CacheChange::Task(delta) = change {
            let old = delta.old.as_deref().and_then(|task| self.price(task));
            self.observe_adoption(delta, now);
            let new = delta.new.as_deref().and_then(|task| self.price(task));
            if old == new {
                return;
            }
            let changes = old.map(|(key, price)| (key, -price)).into_iter().chain(new);
            for (key, change) in changes {
                let budget = cache.pools.get(&key.0).and_then(|pool| pool.budget);
                let account = self.accounts.entry(key).or_default();
                account.accrue(budget, now);
                account.rate += change;
            }
            self.next_at = Some(now);
        } else if let CacheChange::Pool(delta) = change
            && delta.versions().any(|pool| pool.budget.is_some())
        {
            self.next_at = Some(now);
        }
    }

    fn observe_adoption(&mut self, delta: &ObjectDelta<CachedTask>, now: UnixMillis) {
        let old = delta.old.as_deref().and_then(adopted_run);
        let new = delta.new.as_deref().and_then(adopted_run);
        if old == new {
            return;
        }

        let key = &delta.latest().key;
        self.adopted_prices.remove(key);
        if new.is_some() {
            self.unpriced.insert(key.clone());
            self.next_at = Some(now);
        } else {
            self.unpriced.remove(key);
        }
    }

    /// Starts to charge the runs that were adopted since the last update.
    fn price_adopted_runs(&mut self, cache: &ObjectCache, now: UnixMillis) {
        let unpriced = std::mem::take(&mut self.unpriced);
        for task in unpriced.iter().filter_map(|key| cache.tasks.get(key)) {
            let Some(pool) = task.pool.as_ref().and_then(|name| cache.pools.get(name)) else {
                continue;
            };
            let price = cache.run_terms(pool, task, None).price_millionths;
            self.adopted_prices
                .insert(task.key.clone(), price.unwrap_or(0));

            if let Some((key, price)) = self.price(task) {
                let account = self.accounts.entry(key).or_default();
                account.accrue(pool.budget, now);
                account.rate += price;
                let wake_at = pool.budget.and_then(|budget| account.next_wake(budget));
                self.next_at = self.next_at.into_iter().chain(wake_at).min();
            }
        }
    }

    /// Returns the account that a task is charged to, and its price. Nobody knows whether an unreachable
    /// task runs.
    fn price(&self, task: &CachedTask) -> Option<((ObjectName, ObjectName), i128)> {
        let terms = task.terms.as_ref()?;
        let price = if terms.is_price_lost {
            *self.adopted_prices.get(&task.key)?
        } else {
            terms.price_millionths
        };
        let account = (task.pool.clone()?, task.key.namespace.clone());
        (price > 0 && task.state != TaskState::Unreachable).then_some((account, price.into()))
    }

    /// Continues from the stored sums, once the cache is complete.
    pub(crate) fn load(&mut self, cache: &ObjectCache, now: UnixMillis) {
        for account in self.accounts.values_mut() {
            (account.spent, account.at) = (0.0, now);
        }
        for pool in cache.pools.iter() {
            let Some((budget, stored)) = pool.budget.zip(pool.status.spending.as_ref()) else {
                continue;
            };
            // The stored time is rounded down to a second, which may be in the period before.
            let since = UnixMillis::from_timestamp(stored.since.0);
            let since = since.round_up(budget.period);
            for (namespace, spent) in &stored.namespaces {
                let key = (pool.name.clone(), namespace.into());
                let account = self.accounts.entry(key).or_default();
                account.spent = *spent;
                account.repay(budget, since, now);
                account.at = now;
            }
        }
        self.next_at = Some(now);
    }

    /// Brings the accounts up to date if that is due. Returns the pools in which a namespace has just
    /// spent its budget, or has one again.
    pub(crate) fn update(
        &mut self,
        cache: &mut ObjectCache,
        now: UnixMillis,
    ) -> BTreeSet<ObjectName> {
        if self.next_at.take_if(|at| *at <= now).is_none() {
            return BTreeSet::new();
        }
        let mut spent = BTreeSet::new();
        self.accounts.retain(|key, account| {
            let budget = cache.pools.get(&key.0).and_then(|pool| pool.budget);
            account.accrue(budget, now);
            if let Some(budget) = budget {
                spent.extend((account.spent >= budget.amount).then(|| key.clone()));
                let times = self.next_at.into_iter().chain(account.next_wake(budget));
                self.next_at = times.min();
            }
            account.rate != 0 || account.spent > 0.0
        });
        let changed = spent.symmetric_difference(&cache.spent_budgets);
        let pools = changed.map(|(pool, _)| pool.clone()).collect();
        cache.spent_budgets = spent;
        self.price_adopted_runs(cache, now);
        pools
    }

    /// Returns when the next update is due.
    pub(crate) const fn next_wake(&self) -> Option<UnixMillis> {
        self.next_at
    }

    /// Returns the pool's `status.spending`.
    pub(crate) fn status(&self, pool: &ObjectName, budget: BidBudget, now: UnixMillis) -> Spending {
        let from_first = self.accounts.range((pool.clone(), ObjectName::default())..);
        let own = from_first.take_while(|((of, _), _)| of == pool);
        let amounts = own.map(|((_, namespace), account)| {
            let mut account = account.clone();
            account.accrue(Some(budget), now);
            // Rounding down never charges too much.
            (namespace.to_string(), (account.spent * 1e6).floor() / 1e6)
        });
        Spending {
            since: txn::condition_time(period_start(budget, now)),
            namespaces: amounts.filter(|(_, spent)| *spent > 0.0).collect(),
        }
    }
}

#[expect(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "amounts need not be exact, and a float cast saturates"
)]
impl BidAccount {
    /// Charges the time since the last update.
    fn accrue(&mut self, budget: Option<BidBudget>, now: UnixMillis) {
        if let Some(budget) = budget {
            let from = self.at.max(now.saturating_sub(GAP_MAX));
            let period = period_start(budget, now).max(from);
            self.charge(period - from);
            self.repay(budget, self.at, now);
            self.charge(now.saturating_since(period));
        } else {
            self.spent = 0.0;
        }
        self.at = self.at.max(now);
    }

    fn charge(&mut self, elapsed: Span) {
        self.spent += self.rate as f64 * elapsed.ms() as f64 / MILLIONTH_MS_PER_UNIT;
    }

    /// Subtracts the budget of each period that has ended between the two times. If an overdraft
    /// vanished, a bid far above the budget would win again in every period. Nothing is saved up.
    fn repay(&mut self, budget: BidBudget, from: UnixMillis, now: UnixMillis) {
        let period = budget.period;
        let periods = (now.ms() / period.ms()).saturating_sub(from.ms() / period.ms());
        self.spent = (self.spent - budget.amount * periods as f64).max(0.0);
    }

    /// Returns when the account must be updated again.
    fn next_wake(&self, budget: BidBudget) -> Option<UnixMillis> {
        let end = period_start(budget, self.at).saturating_add(budget.period);
        if self.rate <= 0 {
            return (self.spent > 0.0).then_some(end);
        }
        let left = (self.spent < budget.amount).then_some(budget.amount - self.spent);
        let lasts_ms = left.map(|left| (left * MILLIONTH_MS_PER_UNIT / self.rate as f64) as u64);
        let wait = lasts_ms.map_or(INTERVAL, Span::from_ms).min(INTERVAL) + Span::from_ms(1);
        Some(end.min(self.at + wait))
    }
}

const fn period_start(budget: BidBudget, now: UnixMillis) -> UnixMillis {
    now.round_down(budget.period)
}

/// Returns the uid and the attempt of a run whose price was lost.
fn adopted_run(task: &CachedTask) -> Option<(&str, u32)> {
    let is_price_lost = task.terms.as_ref()?.is_price_lost;
    is_price_lost.then_some((task.meta.uid.as_str(), task.attempt))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::object_cache::{ListWatchEvent, WatchedEvent};

    /// A running or ended task that bids 1 for a second, and has no price.
    fn task(state: &str, reason: &str) -> Value {
        json!({
            "metadata": {"namespace": "n", "name": "t", "uid": "t"},
            "spec": {"framework": "f", "agent": "a", "pool": "p", "bid": 3600.0},
            "status": {
                "state": state, "process": {"since": 0},
                "conditions": [{"type": "Scheduled", "status": "True", "reason": reason}],
            },
        })
    }

    #[test]
    fn an_adopted_run_costs_what_a_new_one_would() {
        for (reason, amount, expected) in [
            ("Adopted", 10.0, Some(4.0)),
            // Without a budget left, it pays the reserve price.
            ("Adopted", 0.0, Some(2.0)),
            // It has started before its pool had a budget.
            ("Scheduled", 10.0, None),
        ] {
            let pool = json!({
                "metadata": {"name": "p", "uid": "p"},
                "spec": {
                    "policy": "LimitedPrice", "reservePrice": 1800.0,
                    "budget": {"amount": amount, "period": "1h"},
                },
            });
            let mut cache = ObjectCache::default();
            let mut spending = BidSpending::default();
            for (at_ms, plural, object) in [
                (0, "resourcepools", pool),
                (1_000, "tasks", task("Running", reason)),
                (5_000, "tasks", task("Finished", reason)),
            ] {
                let now = UnixMillis::from_ms(at_ms);
                let event = WatchedEvent::read(plural, ListWatchEvent::Item(Box::new(&object)));
                for change in cache.apply(event.unwrap().unwrap(), now) {
                    spending.observe(&change, &cache, now);
                }
                spending.update(&mut cache, now);
            }

            let pool = cache.pools.iter().next().unwrap();
            let now = UnixMillis::from_ms(9_000);
            let status = spending.status(&pool.name, pool.budget.unwrap(), now);
            let spent = status.namespaces.get("n").copied();
            assert_eq!(spent, expected, "{reason} {amount}");
        }
    }
}
