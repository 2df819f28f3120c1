//! Failover timeout: decides what happens to a framework whose scheduler is disconnected, and
//! builds the status write.

use std::ops::Range;

use manifests::codec;
use manifests::condition::{self, Condition};
use manifests::kinds::Connection;
use manifests::kinds::recovery::{HoldScope, RecoveryStatus};
use serde_json::{Value, json};

use super::servers::ServerLeases;
use crate::model::CachedFramework;
use crate::object_cache::AgentContact;
use crate::reconcile::ReconcileWrite;
use crate::txn;

/// The condition type that says why a framework terminated.
pub(super) const ENDED: &str = "Ended";

/// Minimum time allowed for a scheduler to reconnect after its server died or restarted. Mesos's
/// driver waits up to 2 s between attempts; pymesos waits 2 s and then 4 s.
const RECONNECT_GRACE_MS: u64 = 10_000;

/// The longest backoff of a known client, pymesos. That of Mesos's driver is a minute.
const RECONNECT_BACKOFF_MAX_MS: u64 = 300_000;

/// The action to take for a framework.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailoverAction {
    /// Do nothing now. If a time is given, check the framework again then.
    Wait(Option<u64>),
    /// Mark the framework as disconnected from now on, because its server is gone or its disconnect
    /// time is missing.
    Disconnect,
    /// Terminate the framework, because its failover timeout has expired.
    Terminate,
    /// A client tore the framework down. Add the missing `Ended` condition.
    RecordTeardown,
}

/// When this leader first observed a framework's current connection state, by its own clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ConnectionObservation {
    /// Time of the first observation.
    pub(super) at_ms: u64,
    /// True if the connection state changed at `at_ms`. If false, the change happened earlier, and
    /// only the framework's status records when.
    pub(super) changed: bool,
}

/// Decides the failover action for a framework.
///
/// The leader sets the disconnect time. A server of release 0.2.0 sets it too, and its clock may be wrong.
/// Trusting it could terminate a framework that has only just disconnected. It is therefore used
/// only if the disconnect happened before this leader took over.
pub(super) fn decide(
    framework: &CachedFramework,
    servers: &ServerLeases,
    recovery: &RecoveryStatus,
    contact: AgentContact,
    seen: ConnectionObservation,
    now_ms: u64,
) -> FailoverAction {
    if framework.has_ended() {
        let has_condition = framework.status.conditions.iter().any(|c| c.kind == ENDED);
        return if has_condition {
            FailoverAction::Wait(None)
        } else {
            FailoverAction::RecordTeardown
        };
    }
    if !framework.is_mesos {
        return FailoverAction::Wait(None);
    }
    let since_ms = match &framework.status.connection {
        Some(connection) if connection.connected => {
            let until_ms = servers.stream_expiry_ms(&connection.server, seen.at_ms);
            return wait_until(until_ms, now_ms, FailoverAction::Disconnect);
        }
        Some(connection) => match disconnected_since(connection, seen, now_ms) {
            Some(since_ms) => since_ms,
            None => return FailoverAction::Disconnect,
        },
        // The server that created the framework has not recorded the stream yet, or died before it
        // could.
        None => framework.meta.created_ms,
    };
    let timeout_ms = framework.failover_ms;
    let Some(deadline_ms) = recovery.deadline_ms(HoldScope::Cluster, since_ms, timeout_ms) else {
        return FailoverAction::Wait(None);
    };
    let at_ms = deadline_ms.max(latest_reconnect_ms(recovery, since_ms).unwrap_or(0));
    let at_ms = contact
        .confirmed_ms(at_ms, now_ms)
        .max(seen.at_ms.saturating_add(RECONNECT_GRACE_MS));
    wait_until(at_ms, now_ms, FailoverAction::Terminate)
}

/// Returns by when a scheduler reconnects if an outage has disconnected it. Its backoff doubles, so it
/// waits about as long as the outage has lasted. That attempt may fall into an election, or into a
/// partition that is too short to be noticed, so it gets a second one. An outage that starts during
/// that wait continues the first one.
fn latest_reconnect_ms(recovery: &RecoveryStatus, disconnected_ms: u64) -> Option<u64> {
    // A new leader notices the disconnect only when the Lease of the stream's server expires.
    let margin_ms = 2 * RECONNECT_GRACE_MS;
    let reconnect_ms = |outage: &Range<u64>| {
        let backoff_ms = outage.end.saturating_sub(outage.start);
        let waits_ms = [backoff_ms, 2 * backoff_ms].map(|ms| ms.min(RECONNECT_BACKOFF_MAX_MS));
        outage.end + waits_ms.iter().sum::<u64>() + margin_ms
    };
    let mut joined: Vec<Range<u64>> = Vec::new();
    let outages = recovery.outages.iter();
    for outage in outages.filter(|one| one.cause.affects(HoldScope::Cluster)) {
        let range = outage.range_ms();
        match joined.last_mut() {
            Some(last) if range.start <= reconnect_ms(last) => last.end = last.end.max(range.end),
            Some(_) | None => joined.push(range),
        }
    }
    let is_cause = |outage: &&Range<u64>| {
        // Each further election restarts the wait for that Lease.
        let delay_ms = outage
            .end
            .saturating_sub(outage.start)
            .min(RECONNECT_BACKOFF_MAX_MS);
        outage.start <= disconnected_ms + margin_ms
            && disconnected_ms <= outage.end + delay_ms + margin_ms
    };
    let causes = joined.iter().filter(is_cause);
    causes.map(reconnect_ms).max()
}

fn wait_until(at_ms: u64, now_ms: u64, then: FailoverAction) -> FailoverAction {
    if now_ms < at_ms {
        FailoverAction::Wait(Some(at_ms))
    } else {
        then
    }
}

/// Returns the disconnect time, or `None` if it is missing or of a wrong clock. The leader then stores
/// its own, because the next leader can only trust the status.
fn disconnected_since(
    connection: &Connection,
    seen: ConnectionObservation,
    now_ms: u64,
) -> Option<u64> {
    let since = connection.since.as_ref()?;
    let since_ms = u64::try_from(since.0.as_millisecond()).ok()?;
    let was_before = since_ms <= now_ms.saturating_add(RECONNECT_GRACE_MS);
    let is_too_old = seen.changed && since_ms.saturating_add(RECONNECT_GRACE_MS) < seen.at_ms;
    (was_before && !is_too_old).then_some(if seen.changed { seen.at_ms } else { since_ms })
}

/// Returns the status write for the action. The write has a resourceVersion precondition, so it
/// fails if the scheduler reconnects in the meantime.
pub(super) fn status_write(
    framework: &CachedFramework,
    action: FailoverAction,
    now_ms: u64,
) -> Option<ReconcileWrite> {
    let now = txn::format_micro_time(now_ms);
    let status = match action {
        FailoverAction::Wait(_) => return None,
        FailoverAction::Disconnect => json!({ "connection": { "connected": false, "since": now } }),
        FailoverAction::Terminate => {
            let message = format!(
                "its scheduler disconnected and did not reconnect in time: failoverTimeout is {} s",
                framework.failover_ms / 1_000
            );
            let conditions = with_ended_condition(framework, "SchedulerAway", message, now_ms);
            json!({ "endedAt": now, "conditions": conditions })
        }
        FailoverAction::RecordTeardown => {
            let message = "it was torn down".to_owned();
            json!({ "conditions": with_ended_condition(framework, "TornDown", message, now_ms) })
        }
    };
    Some(ReconcileWrite::status_if_unchanged(framework, &status))
}

fn with_ended_condition(
    framework: &CachedFramework,
    reason: &str,
    message: String,
    now_ms: u64,
) -> Vec<Condition> {
    let mut conditions = framework.status.conditions.clone();
    let ended = Condition {
        kind: ENDED.to_owned(),
        status: "True".to_owned(),
        reason: Some(reason.to_owned()),
        message: Some(message),
        last_transition_time: codec::from_value(&Value::String(txn::format_time(now_ms))).ok(),
    };
    condition::set(&mut conditions, ended);
    conditions
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::Cacheable;

    const NOW: u64 = 1_000_000;

    fn framework(mesos: bool, failover: &str, status: &Value) -> CachedFramework {
        let mut object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Framework",
            "metadata": { "name": "f", "namespace": "n" },
            "spec": { "pool": "p", "failoverTimeout": failover },
            "status": status,
        });
        if mesos {
            object["spec"]["mesos"] = json!({});
        }
        CachedFramework::parse(serde_json::from_value(object).unwrap(), 0)
    }

    /// Builds a connection whose state has not changed for `for_ms`.
    fn connection(connected: bool, for_ms: u64) -> Value {
        let since = txn::format_micro_time(NOW - for_ms);
        json!({ "connection": {
            "stream": "s", "server": "s1", "connected": connected, "since": since,
        } })
    }

    /// Builds an observation from this leader's initial list, `ago_ms` ago.
    fn listed(ago_ms: u64) -> ConnectionObservation {
        ConnectionObservation {
            at_ms: NOW - ago_ms,
            changed: false,
        }
    }

    #[test]
    fn framework_terminates_after_the_failover_timeout() {
        let ended = json!({ "endedAt": txn::format_micro_time(NOW) });
        let ahead = txn::format_micro_time(NOW + 3_600_000);
        let ahead = json!({ "connection": { "stream": "s", "since": ahead } });
        let undated = json!({ "connection": { "stream": "s" } });
        let blockers = |ms: u64| FailoverAction::Wait(Some(ms));
        let table = [
            // Without a timeout: ten seconds by the leader's own clock, regardless of the status.
            ("0s", connection(false, 9_000), 9_000, blockers(NOW + 1_000)),
            (
                "0s",
                connection(false, 60_000),
                9_000,
                blockers(NOW + 1_000),
            ),
            (
                "0s",
                connection(false, 10_000),
                10_000,
                FailoverAction::Terminate,
            ),
            // With a timeout, regardless of which leader saw the disconnect.
            (
                "60s",
                connection(false, 59_000),
                20_000,
                blockers(NOW + 1_000),
            ),
            (
                "60s",
                connection(false, 60_000),
                20_000,
                FailoverAction::Terminate,
            ),
            ("60s", connection(false, 60_000), 0, blockers(NOW + 10_000)),
            ("0s", undated, 9_000, FailoverAction::Disconnect),
            ("0s", ahead, 9_000, FailoverAction::Disconnect),
            // Never connected.
            ("0s", json!({}), 9_000, blockers(NOW + 1_000)),
            ("0s", json!({}), 10_000, FailoverAction::Terminate),
            ("0s", ended, 0, FailoverAction::RecordTeardown),
        ];
        for (failover, status, seen_ms, expected) in table {
            let text = format!("{failover} {status} {seen_ms}");
            let framework = framework(true, failover, &status);
            let outcome = decide(
                &framework,
                &ServerLeases::default(),
                &RecoveryStatus::default(),
                AgentContact::NotExpected,
                listed(seen_ms),
                NOW,
            );
            assert_eq!(outcome, expected, "{text}");
        }
        let other = framework(false, "0s", &json!({}));
        let outcome = decide(
            &other,
            &ServerLeases::default(),
            &RecoveryStatus::default(),
            AgentContact::NotExpected,
            listed(NOW),
            NOW,
        );
        assert_eq!(outcome, FailoverAction::Wait(None), "others are not ended");
    }

    #[test]
    fn a_teardown_waits_until_the_agents_are_heard_after_the_timeout() {
        let is_ended = [NOW - 3_001, NOW - 3_000].map(|heard_ms| {
            decide(
                &framework(true, "60s", &connection(false, 63_000)),
                &ServerLeases::default(),
                &RecoveryStatus::default(),
                AgentContact::Until(heard_ms),
                listed(63_000),
                NOW,
            ) == FailoverAction::Terminate
        });
        assert_eq!(is_ended, [false, true]);
    }

    #[test]
    fn an_outage_does_not_use_up_the_failover_timeout() {
        let time = |ago_ms: u64| txn::format_micro_time(NOW - ago_ms);
        let outage = json!({ "cause": "NoLeader", "from": time(100_000), "until": time(20_000) });
        let recovery = serde_json::from_value(json!({ "outages": [outage] })).unwrap();
        for (failover, away_ms, left_ms) in [
            // The outage disconnected the scheduler, whose backoff is long by now.
            ("0s", 100_000, 240_000),
            ("0s", 10_000, 240_000),
            ("10m", 100_000, 580_000),
            // It was away before, and keeps the rest of its timeout.
            ("2m", 190_000, 10_000),
        ] {
            let framework = framework(true, failover, &connection(false, away_ms));
            let action = decide(
                &framework,
                &ServerLeases::default(),
                &recovery,
                AgentContact::NotExpected,
                listed(20_000),
                NOW,
            );
            assert_eq!(
                action,
                FailoverAction::Wait(Some(NOW + left_ms)),
                "{failover} {away_ms}"
            );
        }
    }

    #[test]
    fn the_backoff_of_a_scheduler_grows_through_outages_in_a_row() {
        let reconnect_s = |periods: &[(u64, u64)]| {
            let time = |second: u64| txn::format_micro_time(second * 1_000);
            let outages = periods.iter().map(|(from, until)| {
                json!({ "cause": "NoLeader", "from": time(*from), "until": time(*until) })
            });
            let status = json!({ "outages": outages.collect::<Vec<_>>() });
            latest_reconnect_ms(&serde_json::from_value(status).unwrap(), 100_000).unwrap() / 1_000
        };
        assert_eq!(reconnect_s(&[(100, 160)]), 360);
        assert_eq!(
            reconnect_s(&[(10, 70)]),
            270,
            "noticed 30 s after the outage"
        );
        assert_eq!(reconnect_s(&[(100, 160), (220, 230)]), 640);
        assert_eq!(reconnect_s(&[(100, 160), (370, 380)]), 360);
    }

    #[test]
    fn observed_disconnect_is_timed_by_the_leaders_clock() {
        let seen = ConnectionObservation {
            changed: true,
            ..listed(9_000)
        };
        for (away_ms, expected) in [
            (14_000, FailoverAction::Wait(Some(NOW + 51_000))),
            (900_000, FailoverAction::Disconnect),
        ] {
            let outcome = decide(
                &framework(true, "60s", &connection(false, away_ms)),
                &ServerLeases::default(),
                &RecoveryStatus::default(),
                AgentContact::NotExpected,
                seen,
                NOW,
            );
            assert_eq!(outcome, expected);
        }
    }

    #[test]
    fn framework_is_disconnected_when_its_servers_lease_expires() {
        let away = [9_999, 10_000].map(|ago_ms| {
            // Its server's Lease is not renewed, so the status is ignored.
            let framework = framework(true, "0s", &connection(true, 60_000));
            decide(
                &framework,
                &ServerLeases::default(),
                &RecoveryStatus::default(),
                AgentContact::NotExpected,
                listed(ago_ms),
                NOW,
            ) == FailoverAction::Disconnect
        });
        assert_eq!(away, [false, true]);
    }
}
