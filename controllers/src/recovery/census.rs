//! `AgentCensus`: distinguishes lost hosts from a network partition between the agents and the servers.
//!
//! It is a mass partition if more than half of the agents are silent. A zone that is wholly silent is
//! left out of that count while another zone is healthy: the servers' own network works then.

use std::collections::{BTreeMap, BTreeSet};

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::AgentPhase;
use stoa_manifests::kinds::agent::ZONE_LABEL;
use stoa_manifests::kinds::recovery::{HoldScope, RecoveryStatus};

use super::hold::WAIT_TIMEOUTS_MAX;
use super::silent_after;
use crate::model::{CachedAgent, ObjectName};
use crate::object_cache::ObjectCache;
use crate::time::{PausedDeadlines, UnixMillis};

/// An agent that the cluster has observed to be unreachable for this long belongs to an earlier
/// incident, and is not counted.
const INCIDENT_WINDOW: Span = Span::from_mins(10);

/// How many agents the leader can observe.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AgentCensus {
    pub(super) is_mass_partition: bool,
    /// The agents that were lost in the current outage, or have not reported since.
    pub(super) missing: u32,
    /// Those of them that are known to be silent.
    pub(super) silent: u32,
    /// The earliest time since which an agent that is not silent has been Ready.
    pub(super) reachable_since: Option<UnixMillis>,
    /// Until when the links to most agents are known to have worked.
    pub(super) contact_at: Option<UnixMillis>,
}

type ZoneCounts<'a> = BTreeMap<Option<&'a str>, ZoneCount>;

#[derive(Clone, Copy, Debug, Default)]
struct ZoneCount {
    silent: usize,
    others: usize,
}

impl AgentCensus {
    /// Counts the agents. `unheard` are those that have sent no heartbeat to this leader yet.
    /// `contact_at` returns until when an agent's link is known to have worked.
    pub(super) fn take(
        cache: &ObjectCache,
        unheard: &BTreeSet<ObjectName>,
        contact_at: impl Fn(&ObjectName) -> UnixMillis,
        agent_timeout: Span,
        now: UnixMillis,
    ) -> Self {
        let recovery = &cache.recovery;
        let held_at = recovery
            .hold
            .as_ref()
            .map(|hold| UnixMillis::from(&hold.since));
        // Agents that are cut off at one moment sent their last heartbeats at different times.
        let outage_at = held_at.map_or(UnixMillis::EPOCH, |held_at| {
            held_at.saturating_sub(silent_after(agent_timeout))
        });
        let mut census = Self::default();
        let mut zones = ZoneCounts::new();
        let mut heard = Vec::new();
        for agent in cache.agents.iter().filter(|agent| !may_be_silent(agent)) {
            let silent_since = match agent.phase {
                AgentPhase::Registering => continue,
                AgentPhase::Ready => recovery
                    .silent_since
                    .get(&*agent.name)
                    .map(UnixMillis::from),
                AgentPhase::Unreachable => Some(agent.since),
            };
            let Some(since) = silent_since else {
                zones.entry(zone(agent)).or_default().others += 1;
                census.missing += u32::from(unheard.contains(&agent.name));
                let earliest = census.reachable_since.unwrap_or(UnixMillis::NEVER);
                census.reachable_since = Some(earliest.min(agent.since));
                heard.push((contact_at(&agent.name), zone(agent)));
                continue;
            };
            let ends_at = recovery.after_outages(HoldScope::LostHosts, since, INCIDENT_WINDOW);
            if ends_at >= held_at.unwrap_or(now) && !is_spare(cache, agent) {
                zones.entry(zone(agent)).or_default().silent += 1;
                // An agent that had not timed out before the outage is not known to be lost.
                let is_missing = agent.phase == AgentPhase::Ready
                    || lost_at(recovery, since, agent_timeout) >= outage_at;
                census.silent += u32::from(is_missing);
            }
        }
        census.missing += census.silent;
        census.is_mass_partition = is_mass_partition(&zones);
        census.contact_at = majority_contact(zones, heard);
        census
    }
}

/// Returns since when an agent that timed out at `since` is known to be lost. If that was during a hold
/// which the next outage interrupted, it is still awaited. The limit keeps repeated restarts from waiting forever.
fn lost_at(recovery: &RecoveryStatus, since: UnixMillis, agent_timeout: Span) -> UnixMillis {
    let wait_max = agent_timeout.saturating_mul(WAIT_TIMEOUTS_MAX);
    let limit = recovery.after_outages(HoldScope::Heartbeats, since, wait_max);
    recovery
        .after_outages(HoldScope::Cluster, since, Span::ZERO)
        .min(limit)
}

fn is_mass_partition(zones: &ZoneCounts<'_>) -> bool {
    let mut all = zones.iter();
    let has_healthy = all.any(|(zone, count)| zone.is_some() && count.others >= count.silent);
    let counted = zones
        .iter()
        .filter(|(zone, count)| !has_healthy || zone.is_none() || count.others > 0);
    let silent: usize = counted.map(|(_, count)| count.silent).sum();
    silent > zones.values().map(|count| count.others).sum()
}

/// Returns the latest time since which enough agents have been heard to rule out a mass partition.
/// During one, all that are not silent must have been heard.
fn majority_contact<'a>(
    mut zones: ZoneCounts<'a>,
    mut heard: Vec<(UnixMillis, Option<&'a str>)>,
) -> Option<UnixMillis> {
    for count in zones.values_mut() {
        count.silent += std::mem::take(&mut count.others);
    }
    heard.sort_unstable();
    while let Some((heard_at, zone)) = heard.pop() {
        let count = zones.entry(zone).or_default();
        count.silent -= 1;
        count.others += 1;
        if heard.is_empty() || !is_mass_partition(&zones) {
            return Some(heard_at);
        }
    }
    None
}

/// Kubernetes' label, or else the attribute of a Mesos fault domain.
fn zone(agent: &CachedAgent) -> Option<&str> {
    let label = agent.attributes.get(ZONE_LABEL);
    label
        .or_else(|| agent.attributes.get("zone"))
        .map(String::as_str)
}

/// Whether the agent's silence would say nothing about the network: its host is known to be down, or
/// it is borrowed, and borrowed agents are expected to be lost together.
fn may_be_silent(agent: &CachedAgent) -> bool {
    agent.is_stopped()
        || agent.has_ended()
        || agent.is_out_of_service()
        || agent.meta.deleting
        || agent.is_borrowed()
}

/// Whether the agent's group can replace it without any loss.
fn is_spare(cache: &ObjectCache, agent: &CachedAgent) -> bool {
    agent.member.is_some()
        && cache
            .tasks_on(&agent.name)
            .all(|task| task.is_daemon() || task.is_stopping())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::object_cache::{ListWatchEvent, WatchedEvent};
    use crate::recovery::micro_time;

    const NOW: UnixMillis = UnixMillis::from_ms(62 * 60_000);

    /// One agent per word: `r` is Ready, `q` is Ready without a recent heartbeat, and a number is
    /// unreachable since that minute. `@` precedes a zone.
    fn cache(agents: &str) -> ObjectCache {
        let mut cache = ObjectCache::default();
        for (index, word) in agents.split(' ').enumerate() {
            let name = format!("n{index}");
            let (state, attributes) = match word.split_once('@') {
                Some((state, zone)) => (state, json!({ "zone": zone })),
                None => (word, json!({})),
            };
            let status = match state.parse::<u64>() {
                Ok(minutes) => {
                    json!({ "phase": "Unreachable", "since": micro_time(UnixMillis::from_ms(minutes * 60_000)) })
                }
                Err(_ready) => json!({ "phase": "Ready" }),
            };
            let agent = json!({
                "apiVersion": "stoa.dev/v1", "kind": "Agent",
                "metadata": { "name": name }, "spec": { "attributes": attributes }, "status": status,
            });
            let seen = WatchedEvent::read("agents", ListWatchEvent::Item(Box::new(&agent)));
            cache.apply(seen.unwrap().unwrap(), NOW);
            if state == "q" {
                cache.recovery.silent_since.insert(name, micro_time(NOW));
            }
        }
        cache
    }

    /// Each agent was last heard at its index.
    fn census(cache: &ObjectCache) -> AgentCensus {
        let contact_at = |name: &ObjectName| UnixMillis::from_ms(name[1..].parse().unwrap());
        AgentCensus::take(
            cache,
            &BTreeSet::new(),
            contact_at,
            Span::from_secs(75),
            NOW,
        )
    }

    #[test]
    fn an_agent_that_timed_out_during_an_interrupted_hold_is_still_awaited() {
        let mut cache = cache("r r r 60 55 49");
        let [from, now] = [UnixMillis::from_ms(50 * 60_000), NOW].map(micro_time);
        let cause = "AwaitingAgents";
        let hold = json!({ "cause": cause, "since": now, "changedAt": now, "missingAgents": 3 });
        let outages = json!([{ "cause": cause, "from": from, "until": now }]);
        cache.recovery =
            serde_json::from_value(json!({ "hold": hold, "outages": outages })).unwrap();
        assert_eq!(census(&cache).missing, 1);
    }

    #[test]
    fn contact_needs_as_many_agents_as_rule_out_a_partition() {
        for (agents, heard_ms) in [
            ("r r r r r", 2),
            ("r r r q 60", 0),
            ("r@a r@a r@b", 2),
            ("60 60 60 r r", 3),
        ] {
            assert_eq!(
                census(&cache(agents)).contact_at,
                Some(UnixMillis::from_ms(heard_ms)),
                "{agents}"
            );
        }
        assert_eq!(census(&cache("60 q")).contact_at, None);
    }

    #[test]
    fn agents_that_fell_silent_just_before_an_outage_are_awaited() {
        let mut cache = cache("q 60 r r");
        let at = micro_time(NOW + Span::from_secs(60));
        let hold =
            json!({ "cause": "AwaitingAgents", "since": at, "changedAt": at, "missingAgents": 1 });
        cache.recovery.hold = serde_json::from_value(hold).unwrap();
        assert_eq!(census(&cache).missing, 1);
    }

    #[test]
    fn a_majority_of_unreachable_agents_is_a_partition() {
        let table = [
            ("60 r", false),
            ("60 61 r", true),
            ("60 61 r r", false),
            ("60 61 62 r r", true),
            ("60 52 r", true),
            ("60 10 20 30 r", false),
            ("60", true),
            // The first agent of a partition to time out; the others will follow shortly.
            ("60 q r", true),
            ("60 q r r", false),
            ("60 10 q r r", false),
        ];
        for (agents, expected) in table {
            assert_eq!(
                census(&cache(agents)).is_mass_partition,
                expected,
                "{agents}"
            );
        }
    }

    #[test]
    fn a_silent_zone_is_lost_while_another_is_healthy() {
        let table = [
            ("60@a 60@a 60@a r@b r@b", false),
            ("60@a 60@a 60@b 60@b r@c", false),
            ("60@a 60@a 60@b 60@b", true),
            ("60@a 60@a 60@a r@a r@b", true),
            ("60@a 60@b 60@b r@b", true),
            // Agents without a zone are neither a healthy zone nor a lost one.
            ("60@a 60@a r", true),
            ("60 60 r@b", true),
        ];
        for (agents, expected) in table {
            assert_eq!(
                census(&cache(agents)).is_mass_partition,
                expected,
                "{agents}"
            );
        }
    }
}
