//! `RecoveryState`: when the cluster could not observe its agents, and what that does to deadlines.

use std::collections::BTreeMap;
use std::ops::Range;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The name of the only RecoveryState.
pub const RECOVERY_STATE_NAME: &str = "cluster";

/// A longer time without a working leader is an outage. An election takes less than half of it.
pub const OUTAGE_MIN_MS: u64 = 5_000;

/// A longer outage may be no outage, but a step of a wrong clock.
const SUSPECT_OUTAGE_MS: u64 = 30 * DAY_MS;

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Whether the controllers hold their deadlines and destructive actions after an outage. They write
/// the only object, `cluster`.
#[derive(CustomResource, Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "stoa.dev",
    version = "v1",
    kind = "RecoveryState",
    plural = "recoverystates",
    singular = "recoverystate",
    shortname = "recovery",
    category = "stoa",
    status = "RecoveryStatus",
    derive = "PartialEq",
    validation = kube::core::Rule::new("self.metadata.name == 'cluster'")
        .message("the only RecoveryState is named cluster"),
    printcolumn(name = "Hold", type_ = "string", json_path = ".status.hold.cause"),
    printcolumn(name = "Missing", type_ = "integer", json_path = ".status.hold.missingAgents"),
    printcolumn(name = "Since", type_ = "date", json_path = ".status.hold.since"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryStateSpec {
    /// A restore sets it to its own time. The servers refuse users' older credentials until
    /// `stoa recovery keep credentials` or `discard` removes it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold_credentials_before: Option<MicroTime>,
    /// `stoa recovery discard credentials` sets it. The servers refuse users' older credentials
    /// permanently.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revoke_credentials_before: Option<MicroTime>,
}

/// What a new leader needs to continue the deadlines of the last one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryStatus {
    /// The epoch of the leader that wrote this status.
    #[serde(default)]
    pub epoch: u64,
    /// Set while deadlines and destructive actions are held.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hold: Option<RecoveryHold>,
    /// The latest periods that count against no deadline, ordered by their start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<OutagePeriod>,
    /// Since when each agent that is still Ready has sent no heartbeat.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub silent_since: BTreeMap<String, MicroTime>,
    /// Since when each idle agent of an AgentGroup has had no work.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub idle_since: BTreeMap<String, MicroTime>,
    /// The id of the cluster. A leader that finds another id here knows of a restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    /// Set if the cluster was restored from a snapshot, or recovered from one server.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restore: Option<RestoreProgress>,
}

/// How far the cluster has come since its latest restore.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RestoreProgress {
    /// When its first leader started.
    pub at: MicroTime,
    /// When the first agent reached it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_heartbeat_at: Option<MicroTime>,
    /// When placement and the workloads resumed. Until then, they wait for the agents' inventories.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resumed_at: Option<MicroTime>,
}

/// An outage that has not ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecoveryHold {
    /// What the cluster waits for.
    pub cause: OutageCause,
    /// When the hold started.
    pub since: MicroTime,
    /// The number of agents that the cluster waits for.
    pub missing_agents: u32,
    /// When that number last changed.
    pub changed_at: MicroTime,
    /// When the hold ends if no further agent returns. Unset while most agents are missing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends_at: Option<MicroTime>,
}

/// An outage that has ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct OutagePeriod {
    /// Why the cluster could not observe.
    pub cause: OutageCause,
    /// Its start. Unset if that is unknown, as after a restore: all deadlines then start again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<MicroTime>,
    /// Its end.
    pub until: MicroTime,
}

/// Why the cluster cannot observe its agents.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OutageCause {
    /// No leader had a majority and running controllers.
    NoLeader,
    /// There is a leader again, and not all agents have reported to it.
    AwaitingAgents,
    /// Most agents stopped sending heartbeats together.
    MassPartition,
    /// Most agents have been unreachable for long, and the others work.
    MostAgentsLost,
}

/// What a deadline or an action depends on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldScope {
    /// That a leader receives heartbeats.
    Heartbeats,
    /// That the cluster has a current view of its agents and frameworks.
    Cluster,
    /// That an unreachable agent's host is down, and not only cut off.
    LostHosts,
}

impl OutageCause {
    /// Whether such an outage pauses the deadlines of a scope.
    #[must_use]
    pub const fn affects(self, scope: HoldScope) -> bool {
        match self {
            Self::NoLeader => true,
            Self::AwaitingAgents | Self::MassPartition => !matches!(scope, HoldScope::Heartbeats),
            Self::MostAgentsLost => matches!(scope, HoldScope::LostHosts),
        }
    }

    /// Returns a clause that can follow "because".
    #[must_use]
    pub const fn describe(self) -> &'static str {
        match self {
            Self::NoLeader => "the cluster had no leader",
            Self::AwaitingAgents => {
                "the cluster had no leader, and not all agents have reported since"
            }
            Self::MassPartition | Self::MostAgentsLost => {
                "more than half of the agents became unreachable together"
            }
        }
    }
}

impl OutagePeriod {
    /// Returns the period in Unix milliseconds.
    #[must_use]
    pub fn range_ms(&self) -> Range<u64> {
        self.from.as_ref().map_or(0, unix_ms)..unix_ms(&self.until)
    }
}

impl RecoveryStatus {
    /// Whether placement and the workloads wait for the agents' inventories after a restore.
    #[must_use]
    pub fn awaits_inventories(&self) -> bool {
        let restore = self.restore.as_ref();
        restore.is_some_and(|restore| restore.resumed_at.is_none())
    }

    /// Whether an Agent is from the snapshot, and has not reported what it has got since.
    /// `reported_to` is its `status.cluster`.
    #[must_use]
    pub fn lacks_inventory(&self, reported_to: Option<&str>, created_ms: u64) -> bool {
        let is_older = |restore: &RestoreProgress| created_ms < unix_ms(&restore.at);
        reported_to != self.cluster.as_deref() && self.restore.as_ref().is_some_and(is_older)
    }

    /// Returns why the actions of a scope are held, if they are.
    #[must_use]
    pub fn held_by(&self, scope: HoldScope) -> Option<OutageCause> {
        let cause = self.hold.as_ref()?.cause;
        cause.affects(scope).then_some(cause)
    }

    /// Returns when the cluster will have observed for `duration_ms` after `since_ms`, or `None`
    /// during a hold.
    #[must_use]
    pub fn deadline_ms(&self, scope: HoldScope, since_ms: u64, duration_ms: u64) -> Option<u64> {
        let is_running = self.held_by(scope).is_none();
        is_running.then(|| self.after_outages_ms(scope, since_ms, duration_ms))
    }

    /// Returns when to delete an object whose lifetime ends at `end_ms` by the wall clock.
    ///
    /// A boot with a clock that is years ahead looks like an outage of years, in which every lifetime
    /// has ended. So such objects stay for a day, in which somebody can correct the clock.
    #[must_use]
    pub fn expiry_ms(&self, end_ms: u64) -> u64 {
        let measured = self
            .outages
            .iter()
            .filter(|outage| outage.cause == OutageCause::NoLeader && outage.from.is_some());
        let suspect = measured
            .map(OutagePeriod::range_ms)
            .find(|range| range.contains(&end_ms) && range.end - range.start > SUSPECT_OUTAGE_MS);
        suspect.map_or(end_ms, |range| range.end.saturating_add(DAY_MS))
    }

    /// Like [`Self::deadline_ms`], but ignores the current hold.
    #[must_use]
    pub fn after_outages_ms(&self, scope: HoldScope, since_ms: u64, duration_ms: u64) -> u64 {
        let mut at_ms = since_ms;
        let mut left_ms = duration_ms;
        for outage in self.outages.iter().filter(|one| one.cause.affects(scope)) {
            let range = outage.range_ms();
            let Some(rest_ms) = left_ms.checked_sub(range.start.saturating_sub(at_ms)) else {
                break;
            };
            left_ms = rest_ms;
            at_ms = at_ms.max(range.end);
        }
        at_ms.saturating_add(left_ms)
    }
}

/// Converts a time to Unix milliseconds.
#[must_use]
#[doc(hidden)]
pub fn unix_ms(time: &MicroTime) -> u64 {
    u64::try_from(time.0.as_millisecond()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::OutageCause::{MassPartition, MostAgentsLost, NoLeader};
    use super::*;

    #[test]
    fn a_lifetime_that_ends_in_a_very_long_outage_lasts_a_day_beyond_it() {
        let day = |day: i64| MicroTime(jiff::Timestamp::from_second(day * 86_400).unwrap());
        let outages = [(10, 12), (20, 3_000)].map(|(from, until)| OutagePeriod {
            cause: NoLeader,
            from: Some(day(from)),
            until: day(until),
        });
        let status = RecoveryStatus {
            outages: outages.into(),
            ..RecoveryStatus::default()
        };
        for (end, expected) in [(11, 11), (19, 19), (27, 3_001), (3_002, 3_002)] {
            assert_eq!(
                status.expiry_ms(end * DAY_MS),
                expected * DAY_MS,
                "day {end}"
            );
        }
    }

    #[test]
    fn a_deadline_counts_only_observed_time() {
        let time = |ms| MicroTime(jiff::Timestamp::from_millisecond(ms).unwrap());
        let periods = [
            (NoLeader, None, 10),
            (MassPartition, Some(100), 200),
            (MostAgentsLost, Some(100), 300),
            (NoLeader, Some(120), 150),
        ];
        let outages = periods.map(|(cause, from, until)| OutagePeriod {
            cause,
            from: from.map(time),
            until: time(until),
        });
        let status = RecoveryStatus {
            outages: outages.into(),
            ..RecoveryStatus::default()
        };
        let scopes = [
            HoldScope::Heartbeats,
            HoldScope::Cluster,
            HoldScope::LostHosts,
        ];
        for (since_ms, expected) in [
            (5, [60, 60, 60]),
            (49, [99, 99, 99]),
            (90, [170, 240, 340]),
            (160, [210, 250, 350]),
            (400, [450, 450, 450]),
        ] {
            let deadlines = scopes.map(|scope| status.deadline_ms(scope, since_ms, 50).unwrap());
            assert_eq!(deadlines, expected, "since {since_ms}");
        }
    }
}
