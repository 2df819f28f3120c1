//! When a hold starts and ends.
//!
//! | from | when | to |
//! |---|---|---|
//! | no hold | there is a leader again after an outage | `AwaitingAgents` |
//! | no hold, `AwaitingAgents` | most agents are silent | `MassPartition` |
//! | `MassPartition` | that has not changed for ten minutes, in which some agents have worked | `MostAgentsLost` |
//! | `MostAgentsLost` | an agent returns or is lost | `MassPartition` |
//! | any hold | all agents are back; or most are, and no further one returns | no hold |

use manifests::kinds::recovery::{
    OUTAGE_MIN_MS, OutageCause, OutagePeriod, RecoveryHold, RecoveryStatus, unix_ms,
};
use manifests::wire::ServerOutage;

use super::census::AgentCensus;
use super::{AgentContact, micro_time, silent_after_ms};

/// After this time without a change, the agents that work are managed normally again.
const PARTITION_SETTLED_MS: u64 = 600_000;

/// The longest wait for the next agent, in agent timeouts. A longer outage takes longer to heal, so
/// the wait is as long as the hold has lasted, and at least one agent timeout.
pub(super) const WAIT_TIMEOUTS_MAX: u64 = 4;

/// The most periods that are kept. A deadline that spans more loses the oldest.
const OUTAGES_MAX: usize = 64;

/// Records a time without a leader, unless it is known, and waits for the agents.
pub(super) fn record_server_outage(status: &mut RecoveryStatus, outage: ServerOutage, now_ms: u64) {
    let until_ms = now_ms.saturating_sub(outage.ended_ago_ms);
    let is_known = |known: &OutagePeriod| {
        known.cause == OutageCause::NoLeader
            && known.range_ms().end.abs_diff(until_ms) < OUTAGE_MIN_MS
    };
    // The server repeats an outage for its whole term. An old one has no effect any more.
    if outage.ended_ago_ms > PARTITION_SETTLED_MS || status.outages.iter().any(is_known) {
        return;
    }
    let from_ms = outage
        .lasted_ms
        .map(|lasted_ms| until_ms.saturating_sub(lasted_ms));
    add_period(status, OutageCause::NoLeader, from_ms, until_ms);
    // If this hold went on, repeated restarts would wait forever for a host that died in the first.
    if let Some(hold) = status
        .hold
        .take_if(|hold| hold.cause == OutageCause::AwaitingAgents)
    {
        add_period(status, hold.cause, Some(unix_ms(&hold.since)), until_ms);
    }
    let hold = status
        .hold
        .get_or_insert_with(|| new_hold(OutageCause::AwaitingAgents, until_ms));
    hold.changed_at = micro_time(until_ms);
}

/// Starts, changes or ends the hold. It does not time out before `listened_ms`: until then, a new leader
/// cannot know whether a further agent has returned.
pub(super) fn advance(
    status: &mut RecoveryStatus,
    census: AgentCensus,
    contact: AgentContact,
    agent_timeout_ms: u64,
    listened_ms: u64,
    now_ms: u64,
) {
    let mut hold = match status.hold.take() {
        Some(hold) => hold,
        None if census.is_mass_partition => {
            let since_ms = now_ms.saturating_sub(silent_after_ms(agent_timeout_ms));
            new_hold(OutageCause::MassPartition, since_ms)
        }
        None => return,
    };
    // An agent that comes and goes, or that a new leader has not heard yet, prolongs nothing.
    let has_grown = census.is_mass_partition && census.silent > hold.missing_agents;
    // The first agent to return may be one that is not counted as missing.
    let has_started_to_heal = hold.ends_at.is_none() && !census.is_mass_partition;
    if census.missing < hold.missing_agents || has_grown || has_started_to_heal {
        hold.missing_agents = census.missing;
        hold.changed_at = micro_time(now_ms);
    }
    let since_ms = unix_ms(&hold.since);
    let changed_ms = unix_ms(&hold.changed_at);
    let wait_max_ms = agent_timeout_ms.saturating_mul(WAIT_TIMEOUTS_MAX);
    let wait_ms = changed_ms
        .saturating_sub(since_ms)
        .clamp(agent_timeout_ms, wait_max_ms);
    let ends_ms = changed_ms.saturating_add(wait_ms);
    // The return of an agent that is not counted as missing is a change too.
    let is_settled = census
        .reachable_since_ms
        .is_some_and(|ms| now_ms.saturating_sub(changed_ms.max(ms)) >= PARTITION_SETTLED_MS);
    let is_waiting = now_ms < contact.confirmed_ms(ends_ms, now_ms).max(listened_ms);
    let next = if census.is_mass_partition && is_settled {
        Some(OutageCause::MostAgentsLost)
    } else if census.is_mass_partition {
        Some(OutageCause::MassPartition)
    } else if census.missing > 0 && is_waiting {
        Some(hold.cause)
    } else {
        None
    };
    if next != Some(hold.cause) {
        add_period(status, hold.cause, Some(since_ms), now_ms);
    }
    status.hold = next.map(|cause| RecoveryHold {
        cause,
        ends_at: (!census.is_mass_partition).then(|| micro_time(ends_ms.max(listened_ms))),
        ..hold
    });
}

/// Moves the times that a clock far ahead has stored to the present. An outage that ends next year
/// would pause every deadline until then.
pub(super) fn end_future_times(status: &mut RecoveryStatus, now_ms: u64) {
    let periods = status.outages.iter_mut();
    let periods = periods.flat_map(|outage| outage.from.iter_mut().chain([&mut outage.until]));
    let hold = status.hold.iter_mut();
    let hold = hold.flat_map(|hold| [&mut hold.since, &mut hold.changed_at]);
    let agents = status
        .silent_since
        .values_mut()
        .chain(status.idle_since.values_mut());
    for time in periods.chain(hold).chain(agents) {
        if unix_ms(time) > now_ms + OUTAGE_MIN_MS {
            *time = micro_time(now_ms);
        }
    }
    status.outages.sort_by_key(|outage| outage.range_ms().start);
}

/// The first census sets the number of missing agents.
fn new_hold(cause: OutageCause, since_ms: u64) -> RecoveryHold {
    RecoveryHold {
        cause,
        since: micro_time(since_ms),
        missing_agents: u32::MAX,
        changed_at: micro_time(since_ms),
        ends_at: None,
    }
}

fn add_period(
    status: &mut RecoveryStatus,
    cause: OutageCause,
    from_ms: Option<u64>,
    until_ms: u64,
) {
    let from = from_ms.map(micro_time);
    let outages = &mut status.outages;
    outages.retain(|known| known.cause != cause || known.from < from);
    if outages.len() >= OUTAGES_MAX {
        outages.remove(0);
    }
    let until = micro_time(until_ms);
    outages.push(OutagePeriod { cause, from, until });
    outages.sort_by_key(|outage| outage.range_ms().start);
}

#[cfg(test)]
mod tests {
    use manifests::kinds::recovery::HoldScope;

    use super::*;

    #[test]
    fn the_wait_starts_when_a_partition_ends_although_no_fewer_agents_are_missing() {
        let mut status = RecoveryStatus::default();
        for (now_ms, is_mass_partition) in [(10_000, true), (500_000, false)] {
            let census = AgentCensus {
                is_mass_partition,
                missing: 3,
                ..AgentCensus::default()
            };
            advance(
                &mut status,
                census,
                AgentContact::NotExpected,
                75_000,
                0,
                now_ms,
            );
        }
        assert_eq!(status.hold.unwrap().ends_at, Some(micro_time(800_000)));
    }

    #[test]
    fn a_hold_does_not_time_out_before_a_new_leader_has_heard_the_agents() {
        let mut hold = new_hold(OutageCause::AwaitingAgents, 0);
        hold.missing_agents = 2;
        let mut status = RecoveryStatus {
            hold: Some(hold),
            ..RecoveryStatus::default()
        };
        // The number of missing agents, and whether the hold lasts.
        for (now_ms, missing, expected) in
            [(76_000, 5, true), (79_000, 1, true), (158_000, 1, false)]
        {
            let census = AgentCensus {
                missing,
                ..AgentCensus::default()
            };
            advance(
                &mut status,
                census,
                AgentContact::NotExpected,
                75_000,
                82_000,
                now_ms,
            );
            assert_eq!(status.hold.is_some(), expected, "{now_ms}");
        }
    }

    #[test]
    fn a_hold_does_not_time_out_before_the_agents_are_heard_after_its_end() {
        let mut status = RecoveryStatus {
            hold: Some(new_hold(OutageCause::AwaitingAgents, 0)),
            ..RecoveryStatus::default()
        };
        let census = AgentCensus {
            missing: 1,
            ..AgentCensus::default()
        };
        let lasts = [(0, 0), (74_000, 80_000), (75_000, 80_000)].map(|(heard_ms, now_ms)| {
            advance(
                &mut status,
                census,
                AgentContact::Until(heard_ms),
                75_000,
                79_000,
                now_ms,
            );
            status.hold.is_some()
        });
        assert_eq!(lasts, [true, true, false]);
    }

    #[test]
    fn the_first_agent_to_return_does_not_settle_a_long_partition() {
        let mut status = RecoveryStatus::default();
        let is_held = [10_000, 700_000, 1_300_000].map(|now_ms| {
            let census = AgentCensus {
                is_mass_partition: true,
                reachable_since_ms: (now_ms >= 700_000).then_some(700_000),
                ..AgentCensus::default()
            };
            advance(
                &mut status,
                census,
                AgentContact::NotExpected,
                75_000,
                0,
                now_ms,
            );
            status.held_by(HoldScope::Cluster).is_some()
        });
        assert_eq!(is_held, [true, true, false]);
    }

    #[test]
    fn an_outage_in_the_future_pauses_nothing() {
        let mut status = RecoveryStatus::default();
        add_period(&mut status, OutageCause::NoLeader, Some(10_000), 7_200_000);
        end_future_times(&mut status, 20_000);
        assert_eq!(
            status.deadline_ms(HoldScope::Cluster, 20_000, 5),
            Some(20_005)
        );
    }
}
