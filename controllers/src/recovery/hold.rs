//! When a hold starts and ends.
//!
//! | from | when | to |
//! |---|---|---|
//! | no hold | there is a leader again after an outage | `AwaitingAgents` |
//! | no hold, `AwaitingAgents` | most agents are silent | `MassPartition` |
//! | `MassPartition` | that has not changed for ten minutes, in which some agents have worked | `MostAgentsLost` |
//! | `MostAgentsLost` | an agent returns or is lost | `MassPartition` |
//! | any hold | all agents are back; or most are, and no further one returns | no hold |

use stoa_manifests::duration::Span;
use stoa_manifests::kinds::recovery::{
    OUTAGE_MIN_MS, OutageCause, OutagePeriod, RecoveryHold, RecoveryStatus,
};
use stoa_manifests::wire::ServerOutage;

use super::census::AgentCensus;
use super::{AgentContact, micro_time, silent_after};
use crate::time::UnixMillis;

/// After this time without a change, the agents that work are managed normally again.
const PARTITION_SETTLED_AFTER: Span = Span::from_mins(10);

/// The longest wait for the next agent, in agent timeouts. A longer outage takes longer to heal, so
/// the wait is as long as the hold has lasted, and at least one agent timeout.
pub(super) const WAIT_TIMEOUTS_MAX: u64 = 4;

/// The most periods that are kept. A deadline that spans more loses the oldest.
const OUTAGES_MAX: usize = 64;

/// Records a time without a leader, unless it is known, and waits for the agents.
pub(super) fn record_server_outage(
    status: &mut RecoveryStatus,
    outage: ServerOutage,
    now: UnixMillis,
) {
    let until = now.saturating_sub(Span::from_ms(outage.ended_ago_ms));
    let is_known = |known: &OutagePeriod| {
        known.cause == OutageCause::NoLeader
            && known.range_ms().end.abs_diff(until.ms()) < OUTAGE_MIN_MS
    };
    // The server repeats an outage for its whole term. An old one has no effect any more.
    if Span::from_ms(outage.ended_ago_ms) > PARTITION_SETTLED_AFTER
        || status.outages.iter().any(is_known)
    {
        return;
    }
    let from = outage
        .lasted_ms
        .map(|lasted_ms| until.saturating_sub(Span::from_ms(lasted_ms)));
    add_period(status, OutageCause::NoLeader, from, until);
    // If this hold went on, repeated restarts would wait forever for a host that died in the first.
    if let Some(hold) = status
        .hold
        .take_if(|hold| hold.cause == OutageCause::AwaitingAgents)
    {
        add_period(
            status,
            hold.cause,
            Some(UnixMillis::from(&hold.since)),
            until,
        );
    }
    let hold = status
        .hold
        .get_or_insert_with(|| new_hold(OutageCause::AwaitingAgents, until));
    hold.changed_at = micro_time(until);
}

/// Starts, changes or ends the hold. It does not time out before `listened_at`: until then, a new leader
/// cannot know whether a further agent has returned.
pub(super) fn advance(
    status: &mut RecoveryStatus,
    census: AgentCensus,
    contact: AgentContact,
    agent_timeout: Span,
    listened_at: UnixMillis,
    now: UnixMillis,
) {
    let mut hold = match status.hold.take() {
        Some(hold) => hold,
        None if census.is_mass_partition => {
            let since = now.saturating_sub(silent_after(agent_timeout));
            new_hold(OutageCause::MassPartition, since)
        }
        None => return,
    };
    // An agent that comes and goes, or that a new leader has not heard yet, prolongs nothing.
    let has_grown = census.is_mass_partition && census.silent > hold.missing_agents;
    // The first agent to return may be one that is not counted as missing.
    let has_started_to_heal = hold.ends_at.is_none() && !census.is_mass_partition;
    if census.missing < hold.missing_agents || has_grown || has_started_to_heal {
        hold.missing_agents = census.missing;
        hold.changed_at = micro_time(now);
    }
    let since = UnixMillis::from(&hold.since);
    let changed_at = UnixMillis::from(&hold.changed_at);
    let wait_max = agent_timeout.saturating_mul(WAIT_TIMEOUTS_MAX);
    let wait = changed_at
        .saturating_since(since)
        .clamp(agent_timeout, wait_max);
    let ends_at = changed_at.saturating_add(wait);
    // The return of an agent that is not counted as missing is a change too.
    let is_settled = census.reachable_since.is_some_and(|reachable_since| {
        now.saturating_since(changed_at.max(reachable_since)) >= PARTITION_SETTLED_AFTER
    });
    let is_waiting = now < contact.confirmed_at(ends_at, now).max(listened_at);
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
        add_period(status, hold.cause, Some(since), now);
    }
    status.hold = next.map(|cause| RecoveryHold {
        cause,
        ends_at: (!census.is_mass_partition).then(|| micro_time(ends_at.max(listened_at))),
        ..hold
    });
}

/// Moves the times that a clock far ahead has stored to the present. An outage that ends next year
/// would pause every deadline until then.
pub(super) fn end_future_times(status: &mut RecoveryStatus, now: UnixMillis) {
    let periods = status.outages.iter_mut();
    let periods = periods.flat_map(|outage| outage.from.iter_mut().chain([&mut outage.until]));
    let hold = status.hold.iter_mut();
    let hold = hold.flat_map(|hold| [&mut hold.since, &mut hold.changed_at]);
    let agents = status
        .silent_since
        .values_mut()
        .chain(status.idle_since.values_mut());
    let restore = status.restore.iter_mut();
    let restore = restore.filter_map(|restore| restore.first_heartbeat_at.as_mut());
    for time in periods.chain(hold).chain(agents).chain(restore) {
        if UnixMillis::from_timestamp(time.0) > now + Span::from_ms(OUTAGE_MIN_MS) {
            *time = micro_time(now);
        }
    }
    status.outages.sort_by_key(|outage| outage.range_ms().start);
}

/// The first census sets the number of missing agents.
fn new_hold(cause: OutageCause, since: UnixMillis) -> RecoveryHold {
    RecoveryHold {
        cause,
        since: micro_time(since),
        missing_agents: u32::MAX,
        changed_at: micro_time(since),
        ends_at: None,
    }
}

fn add_period(
    status: &mut RecoveryStatus,
    cause: OutageCause,
    from: Option<UnixMillis>,
    until: UnixMillis,
) {
    let from = from.map(micro_time);
    let outages = &mut status.outages;
    outages.retain(|known| known.cause != cause || known.from < from);
    if outages.len() >= OUTAGES_MAX {
        outages.remove(0);
    }
    let until = micro_time(until);
    outages.push(OutagePeriod { cause, from, until });
    outages.sort_by_key(|outage| outage.range_ms().start);
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::recovery::HoldScope;

    use super::*;
    use crate::time::PausedDeadlines;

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
                Span::from_secs(75),
                UnixMillis::EPOCH,
                UnixMillis::from_ms(now_ms),
            );
        }
        assert_eq!(
            status.hold.unwrap().ends_at,
            Some(micro_time(UnixMillis::from_ms(800_000)))
        );
    }

    #[test]
    fn a_hold_does_not_time_out_before_a_new_leader_has_heard_the_agents() {
        let mut hold = new_hold(OutageCause::AwaitingAgents, UnixMillis::EPOCH);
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
                Span::from_secs(75),
                UnixMillis::from_ms(82_000),
                UnixMillis::from_ms(now_ms),
            );
            assert_eq!(status.hold.is_some(), expected, "{now_ms}");
        }
    }

    #[test]
    fn a_hold_does_not_time_out_before_the_agents_are_heard_after_its_end() {
        let mut status = RecoveryStatus {
            hold: Some(new_hold(OutageCause::AwaitingAgents, UnixMillis::EPOCH)),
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
                AgentContact::Until(UnixMillis::from_ms(heard_ms)),
                Span::from_secs(75),
                UnixMillis::from_ms(79_000),
                UnixMillis::from_ms(now_ms),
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
                reachable_since: (now_ms >= 700_000).then_some(UnixMillis::from_ms(700_000)),
                ..AgentCensus::default()
            };
            advance(
                &mut status,
                census,
                AgentContact::NotExpected,
                Span::from_secs(75),
                UnixMillis::EPOCH,
                UnixMillis::from_ms(now_ms),
            );
            status.held_by(HoldScope::Cluster).is_some()
        });
        assert_eq!(is_held, [true, true, false]);
    }

    #[test]
    fn an_outage_in_the_future_pauses_nothing() {
        let mut status = RecoveryStatus::default();
        add_period(
            &mut status,
            OutageCause::NoLeader,
            Some(UnixMillis::from_ms(10_000)),
            UnixMillis::from_ms(7_200_000),
        );
        end_future_times(&mut status, UnixMillis::from_ms(20_000));
        assert_eq!(
            status.deadline(
                HoldScope::Cluster,
                UnixMillis::from_ms(20_000),
                Span::from_ms(5)
            ),
            Some(UnixMillis::from_ms(20_005))
        );
    }
}
