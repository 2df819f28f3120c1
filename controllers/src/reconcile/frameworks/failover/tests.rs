//! When a Mesos framework counts as disconnected, and when it ends.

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
    CachedFramework::parse(serde_json::from_value(object).unwrap(), UnixMillis::EPOCH)
}

/// Builds a connection whose state has not changed for `duration`.
fn connection(connected: bool, duration: Span) -> Value {
    let since = txn::format_micro_time(UnixMillis::from_ms(NOW) - duration);
    json!({ "connection": {
        "stream": "s", "server": "s1", "connected": connected, "since": since,
    } })
}

/// Builds an observation from this leader's initial list, `ago` ago.
fn listed(ago: Span) -> ConnectionObservation {
    ConnectionObservation {
        at: UnixMillis::from_ms(NOW) - ago,
    }
}

#[test]
fn framework_terminates_after_the_failover_timeout() {
    let ended = json!({ "endedAt": txn::format_micro_time(NOW) });
    let ahead = txn::format_micro_time(NOW + 3_600_000);
    let ahead = json!({ "connection": { "stream": "s", "since": ahead } });
    let undated = json!({ "connection": { "stream": "s" } });
    let blockers = |ms: u64| FailoverAction::Wait(Some(UnixMillis::from_ms(ms)));
    let table = [
        // Without a timeout: ten seconds by the leader's own clock, regardless of the status.
        (
            "0s",
            connection(false, Span::from_secs(9)),
            9_000,
            blockers(NOW + 1_000),
        ),
        (
            "0s",
            connection(false, Span::from_secs(60)),
            9_000,
            blockers(NOW + 1_000),
        ),
        (
            "0s",
            connection(false, Span::from_secs(10)),
            10_000,
            FailoverAction::Terminate,
        ),
        // With a timeout, regardless of which leader saw the disconnect.
        (
            "60s",
            connection(false, Span::from_secs(59)),
            20_000,
            blockers(NOW + 1_000),
        ),
        (
            "60s",
            connection(false, Span::from_secs(60)),
            20_000,
            FailoverAction::Terminate,
        ),
        (
            "60s",
            connection(false, Span::from_secs(60)),
            0,
            blockers(NOW + 10_000),
        ),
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
            None,
            &RecoveryStatus::default(),
            AgentContact::NotExpected,
            listed(Span::from_ms(seen_ms)),
            UnixMillis::from_ms(NOW),
        );
        assert_eq!(outcome, expected, "{text}");
    }
    let other = framework(false, "0s", &json!({}));
    let outcome = decide(
        &other,
        &ServerLeases::default(),
        None,
        &RecoveryStatus::default(),
        AgentContact::NotExpected,
        listed(Span::from_ms(NOW)),
        UnixMillis::from_ms(NOW),
    );
    assert_eq!(outcome, FailoverAction::Wait(None), "others are not ended");
}

#[test]
fn a_teardown_waits_until_the_agents_are_heard_after_the_timeout() {
    let is_ended = [NOW - 3_001, NOW - 3_000].map(|heard_ms| {
        decide(
            &framework(true, "60s", &connection(false, Span::from_secs(63))),
            &ServerLeases::default(),
            None,
            &RecoveryStatus::default(),
            AgentContact::Until(UnixMillis::from_ms(heard_ms)),
            listed(Span::from_secs(63)),
            UnixMillis::from_ms(NOW),
        ) == FailoverAction::Terminate
    });
    assert_eq!(is_ended, [false, true]);
}

#[test]
fn an_outage_does_not_use_up_the_failover_timeout() {
    let time = |ago: Span| txn::format_micro_time(UnixMillis::from_ms(NOW) - ago);
    let outage = json!({ "cause": "NoLeader", "from": time(Span::from_secs(100)), "until": time(Span::from_secs(20)) });
    let recovery = serde_json::from_value(json!({ "outages": [outage] })).unwrap();
    for (failover, away_ms, left_ms) in [
        // The outage disconnected the scheduler, whose backoff is long by now.
        ("0s", 100_000, 240_000),
        ("0s", 10_000, 240_000),
        ("10m", 100_000, 580_000),
        // It was away before, and keeps the rest of its timeout.
        ("2m", 190_000, 10_000),
    ] {
        let framework = framework(true, failover, &connection(false, Span::from_ms(away_ms)));
        let action = decide(
            &framework,
            &ServerLeases::default(),
            None,
            &recovery,
            AgentContact::NotExpected,
            listed(Span::from_secs(20)),
            UnixMillis::from_ms(NOW),
        );
        assert_eq!(
            action,
            FailoverAction::Wait(Some(UnixMillis::from_ms(NOW + left_ms))),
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
        latest_reconnect(
            &serde_json::from_value(status).unwrap(),
            UnixMillis::from_ms(100_000),
        )
        .unwrap()
        .ms()
            / 1_000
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
fn framework_is_disconnected_when_its_servers_lease_expires() {
    let away = [9_999, 10_000].map(|ago_ms| {
        // Its server's Lease is not renewed, so the status is ignored.
        let framework = framework(true, "0s", &connection(true, Span::from_secs(60)));
        decide(
            &framework,
            &ServerLeases::default(),
            None,
            &RecoveryStatus::default(),
            AgentContact::NotExpected,
            listed(Span::from_ms(ago_ms)),
            UnixMillis::from_ms(NOW),
        ) == FailoverAction::Disconnect
    });
    assert_eq!(away, [false, true]);
}

#[test]
fn a_scheduler_whose_credentials_a_restore_holds_keeps_its_tasks() {
    use FailoverAction::{Disconnect, Terminate, Wait};
    let now = UnixMillis::from_ms(NOW);
    let ended = |ago_s| CredentialHold::EndedAt(now - Span::from_secs(ago_s));
    for (action, hold, expected) in [
        (Terminate, CredentialHold::None, Terminate),
        (Terminate, CredentialHold::Active, Wait(None)),
        (Disconnect, CredentialHold::Active, Disconnect),
        (Terminate, ended(309), Wait(Some(now + Span::from_secs(1)))),
        (Terminate, ended(310), Terminate),
    ] {
        assert_eq!(await_credentials(action, hold, now), expected, "{hold:?}");
    }
}
