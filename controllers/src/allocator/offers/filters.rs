//! `DeclineFilters`: Mesos decline filters. After a framework declines an offer, a filter blocks
//! similar offers for some time. Filters are kept in memory only, so after a leader change
//! everything may be offered again.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Resources;

use crate::ledger::ResourceSource;
use crate::model::{ObjectKey, ObjectName};
use crate::time::{TimerQueue, UnixMillis};
use crate::tracked_offers::FilterKey;

/// When a filter expires, and what it blocks from which source.
type DeclineFilter = (UnixMillis, (ResourceSource, Resources));

/// The active decline filters.
#[derive(Debug, Default)]
pub(crate) struct DeclineFilters {
    entries: BTreeMap<FilterKey, Vec<DeclineFilter>>,
    /// The consecutive declines, by framework and pool.
    decline_counts: BTreeMap<(ObjectKey, ObjectName), DeclineStreak>,
    /// Filters ordered by expiry time. This index exists because every step checks for expired
    /// filters, and there may be one filter per agent and framework.
    expiries: TimerQueue<FilterKey>,
}

/// The consecutive declines of a framework in one pool.
#[derive(Debug, Default)]
struct DeclineStreak {
    count: u32,
    /// The duration of the last filter, if the backoff made it longer than the framework requested.
    backoff: Option<Span>,
}

/// After this many consecutive declines, the filter duration doubles with each further decline.
const DECLINES_BEFORE_BACKOFF: u32 = 16;

/// Cap on the doubled filter duration, because the framework may get new work without reviving
/// offers. If the framework itself requests a longer duration, that duration applies.
const BACKOFF_MAX: Span = Span::from_secs(30);

impl DeclineFilters {
    /// Records a decline in this pool. Returns the filter duration, given the requested
    /// `refuse_for`.
    pub(super) fn record_decline(
        &mut self,
        framework: &ObjectKey,
        pool: &ObjectName,
        refuse_for: Span,
    ) -> Span {
        let streak = self.decline_counts.entry((framework.clone(), pool.clone()));
        let streak = streak.or_default();
        streak.count = streak.count.saturating_add(1);
        let doublings = streak.count.saturating_sub(DECLINES_BEFORE_BACKOFF).min(16);
        let grown = refuse_for.saturating_mul(1 << doublings).min(BACKOFF_MAX);
        streak.backoff = (grown > refuse_for).then_some(grown);
        streak.backoff.unwrap_or(refuse_for)
    }

    /// Describes the backoff, if it has lengthened the framework's last filter in some pool.
    pub(crate) fn describe_backoff(&self, framework: &ObjectKey) -> Option<String> {
        let first = (framework.clone(), ObjectName::from(""));
        let streaks = self.decline_counts.range(first..);
        let own = streaks.take_while(|((owner, _), _)| owner == framework);
        let backoff = own.filter_map(|(_, streak)| streak.backoff).max()?;
        Some(format!(
            "it has declined more than {DECLINES_BEFORE_BACKOFF} offers in a row, so the allocator \
             backs off: declined resources are offered again after {} s",
            backoff.as_secs()
        ))
    }

    /// Records an acceptance, which resets the decline count.
    pub(super) fn record_accept(&mut self, framework: &ObjectKey, pool: &ObjectName) {
        self.decline_counts
            .remove(&(framework.clone(), pool.clone()));
    }

    /// Adds a filter that blocks any subset of `resources` until `until`.
    pub(super) fn add(
        &mut self,
        key: FilterKey,
        source: &ResourceSource,
        resources: Resources,
        until: UnixMillis,
    ) {
        if resources.is_zero() {
            return;
        }
        let mut entries = self.take(&key);

        // Drop the filters that the new one makes redundant: same source, no more resources, no
        // later expiry.
        entries.retain(|(old_until, (from, old))| {
            *old_until > until || from != source || !covers(&resources, 0, old)
        });
        entries.push((until, (source.clone(), resources)));
        self.put(key, entries);
    }

    fn take(&mut self, to: &FilterKey) -> Vec<DeclineFilter> {
        let entries = self.entries.remove(to).unwrap_or_default();
        for (until, _) in &entries {
            self.expiries.remove(*until, to.clone());
        }
        entries
    }

    fn put(&mut self, to: FilterKey, entries: Vec<DeclineFilter>) {
        for (until, _) in &entries {
            self.expiries.insert(*until, to.clone());
        }
        if !entries.is_empty() {
            self.entries.insert(to, entries);
        }
    }

    /// Whether a filter blocks an offer of these unreserved resources.
    #[must_use]
    pub(crate) fn blocks(&self, to: &FilterKey, resources: &Resources, now: UnixMillis) -> bool {
        self.blocks_from(to, &None, resources, now)
    }

    /// Whether a filter blocks an offer of these resources from `source`. A decline says nothing about the
    /// resources of another source, except for the ports, which all sources share.
    pub(crate) fn blocks_from(
        &self,
        to: &FilterKey,
        source: &ResourceSource,
        resources: &Resources,
        now: UnixMillis,
    ) -> bool {
        let live = self
            .entries
            .get(to)
            .into_iter()
            .flatten()
            .filter(|(until, _)| *until > now);
        let mut live = live.map(|(_, declined)| declined);
        let others = live.clone().filter(|(from, _)| from != source);
        let other_ports = others.map(|(_, old)| old.ports().count()).sum();
        live.any(|(from, old)| from == source && covers(old, other_ports, resources))
    }

    /// Whether the framework has a filter that lasts beyond `then`.
    #[must_use]
    pub(crate) fn any_lasts_beyond(&self, framework: &ObjectKey, then: UnixMillis) -> bool {
        let first = (
            framework.clone(),
            ObjectName::from(""),
            ObjectName::from(""),
        );
        let entries = self.entries.range(first..);
        let mut own = entries.take_while(|((owner, ..), _)| owner == framework);
        own.any(|(_, declined)| declined.iter().any(|(until, _)| *until > then))
    }

    /// Clears the framework's filters (Mesos's REVIVE call).
    pub(super) fn revive(&mut self, framework: &ObjectKey) {
        let nobody = || ObjectName::from("");
        let first = (framework.clone(), nobody(), nobody());
        let entries = self.entries.range(first..);
        let own = entries.take_while(|((owner, ..), _)| owner == framework);
        let own: Vec<FilterKey> = own.map(|(to, _)| to.clone()).collect();
        for to in &own {
            self.take(to);
        }
        let streaks = self.decline_counts.range((framework.clone(), nobody())..);
        let own = streaks.take_while(|((owner, _), _)| owner == framework);
        let own: Vec<(ObjectKey, ObjectName)> = own.map(|(to, _)| to.clone()).collect();
        for to in &own {
            self.decline_counts.remove(to);
        }
    }

    /// Clears some filters on an agent, because its offers now differ in more than their amounts.
    pub(super) fn clear_agent(&mut self, agent: &str, selects: impl Fn(&FilterKey) -> bool) {
        let here = self.entries.keys().filter(|(.., on)| **on == *agent);
        for to in here.filter(|key| selects(key)).cloned().collect::<Vec<_>>() {
            self.take(&to);
        }
    }

    /// Removes expired filters and returns their keys.
    pub(super) fn expire(&mut self, now: UnixMillis) -> Vec<FilterKey> {
        let mut expired = Vec::new();
        while let Some(to) = self.expiries.pop_due(now) {
            let mut entries = self.take(&to);
            entries.retain(|(until, _)| *until > now);
            self.put(to.clone(), entries);
            expired.push(to);
        }
        expired
    }

    /// Returns the time at which the next filter expires.
    pub(super) fn next_wake(&self) -> Option<UnixMillis> {
        self.expiries.next_wake()
    }
}

/// Whether the offer is a subset of what was declined. Ports are compared by count only, since they
/// differ between offers. `other_ports` is the number that was declined in offers from the agent's
/// other sources.
fn covers(declined: &Resources, other_ports: u32, offered: &Resources) -> bool {
    offered.ports().count() <= declined.ports().count() + other_ports
        && declined.contains(&offered.without_ports())
}

#[cfg(test)]
mod tests {
    use stoa_manifests::resources::ResourceList;

    use super::*;

    fn resources(text: &str) -> Resources {
        text.parse::<ResourceList>().unwrap().exact().unwrap()
    }

    #[test]
    fn filter_blocks_subsets_of_declined_resources_until_expiry() {
        let to = |pool: &str| {
            (
                ObjectKey::new("default", "f"),
                ObjectName::from(pool),
                ObjectName::from("a"),
            )
        };
        let mut filters = DeclineFilters::default();
        filters.add(
            to("p"),
            &None,
            resources("cpus=4;ports=[1-3]"),
            UnixMillis::from_ms(5_000),
        );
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
                filters.blocks(&to(pool), &resources(offered), UnixMillis::from_ms(now_ms)),
                blocked,
                "{pool} {offered} {now_ms}"
            );
        }
        assert_eq!(filters.next_wake(), Some(UnixMillis::from_ms(5_000)));
        assert_eq!(filters.expire(UnixMillis::from_ms(4_999)), []);
        assert_eq!(filters.expire(UnixMillis::from_ms(5_000)), [to("p")]);
        assert_eq!(filters.next_wake(), None);
    }

    #[test]
    fn repeated_declines_lengthen_the_filter() {
        let framework = ObjectKey::new("default", "f");
        let pool = ObjectName::from("p");
        let mut filters = DeclineFilters::default();
        let mut times = Vec::new();
        for _ in 0..DECLINES_BEFORE_BACKOFF + 4 {
            times.push(filters.record_decline(&framework, &pool, Span::from_secs(5)));
        }
        let tail: Vec<Span> =
            times.split_off(usize::try_from(DECLINES_BEFORE_BACKOFF).unwrap() - 1);
        assert_eq!(tail, [5, 10, 20, 30, 30].map(Span::from_secs));
        assert_eq!(
            filters.record_decline(&framework, &pool, Span::from_secs(60)),
            Span::from_secs(60),
            "its own word"
        );
        filters.record_accept(&framework, &pool);
        assert_eq!(
            filters.record_decline(&framework, &pool, Span::from_secs(5)),
            Span::from_secs(5)
        );
    }
}
