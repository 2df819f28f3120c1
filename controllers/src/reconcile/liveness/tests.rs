//! Phases and timeouts of agents.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use stoa_manifests::kinds::{self, AgentSpec, AgentStatus};

use super::*;
use crate::object_cache::{ListWatchEvent, WatchedEvent};

#[test]
fn new_leader_gives_every_agent_the_full_heartbeat_timeout() {
    let mut agent = kinds::Agent::new("n1", AgentSpec::default());
    agent.status = Some(AgentStatus {
        phase: AgentPhase::Ready,
        ..AgentStatus::default()
    });
    let mut cache = ObjectCache::default();
    cache.apply(
        WatchedEvent::Agent(ListWatchEvent::Item(Box::new(agent))),
        UnixMillis::EPOCH,
    );
    for (leading_ms, lost) in [(0, 0), (5_000, 0), (5_001, 1)] {
        let heartbeats = HeartbeatAges {
            leading_ms,
            ..HeartbeatAges::default()
        };
        let mut liveness = AgentLivenessReconciler::new(Span::from_secs(5));
        liveness.apply_heartbeats(&cache, &heartbeats, UnixMillis::from_ms(9_000));
        assert_eq!(liveness.transitions.writes.len(), lost, "{leading_ms}");
    }
}

/// Builds a cache with agent n1, whose process b1 registered and then reported its shutdown.
fn stopped(phase: AgentPhase, since: i64) -> ObjectCache {
    let mut agent = kinds::Agent::new("n1", AgentSpec::default());
    let since = jiff::Timestamp::from_millisecond(since).unwrap();
    let stopped = json!({ "type": "Ready", "status": "False", "reason": "Stopped" });
    agent.status = Some(AgentStatus {
        phase,
        since: Some(Time(since)),
        boot_id: Some("b1".to_owned()),
        conditions: vec![serde_json::from_value(stopped).unwrap()],
        ..AgentStatus::default()
    });
    let mut cache = ObjectCache::default();
    cache.apply(
        WatchedEvent::Agent(ListWatchEvent::Item(Box::new(agent))),
        UnixMillis::from_ms(20_000),
    );
    cache
}

#[test]
fn stopped_agent_is_unreachable_until_a_new_process_heartbeats() {
    let heartbeat = |boot: &str, age_ms| HeartbeatAges {
        leading_ms: 60_000,
        items: vec![HeartbeatAge {
            agent: "n1".to_owned(),
            age_ms,
            boot_id: boot.to_owned(),
        }],
        ..HeartbeatAges::default()
    };
    let reported = |liveness: &mut AgentLivenessReconciler| {
        liveness.in_flight.clear();
        let turns = std::mem::take(&mut liveness.transitions).writes;
        let body = turns.first().map(|write| &write.operations[0].body);
        body.map(|body| body["status"].clone())
    };
    let mut liveness = AgentLivenessReconciler::new(Span::from_secs(5));
    let cache = stopped(AgentPhase::Ready, 1_000);
    liveness.handle_shutdown(cache.agents.get("n1").unwrap(), UnixMillis::from_ms(20_000));
    let first = reported(&mut liveness).unwrap();
    assert_eq!(first["phase"], "Unreachable");
    assert_eq!(first["conditions"][0]["reason"], "Stopped");
    // Its own last heartbeat changes nothing; the first from a new process does.
    let cache = stopped(AgentPhase::Unreachable, 20_000);
    for (boot, phase) in [("b1", None), ("b2", Some("Ready"))] {
        liveness.apply_heartbeats(&cache, &heartbeat(boot, 100), UnixMillis::from_ms(20_500));
        let next = reported(&mut liveness);
        let next = next.as_ref().and_then(|status| status["phase"].as_str());
        assert_eq!(next, phase, "{boot}");
    }
    // A new leader does not know about b1, and decides by time.
    for (age_ms, turns) in [(9_000, 0), (100, 1)] {
        let mut successor = AgentLivenessReconciler::new(Span::from_secs(50));
        successor.apply_heartbeats(
            &cache,
            &heartbeat("b2", age_ms),
            UnixMillis::from_ms(29_000),
        );
        assert_eq!(successor.transitions.writes.len(), turns, "{age_ms}");
    }
}

#[test]
fn phase_follows_heartbeats() {
    use AgentPhase::{Ready, Registering, Unreachable};
    let table = [
        (Registering, false, false, None),
        (Registering, true, false, Some(Ready)),
        (Registering, false, true, None),
        (Registering, true, true, None),
        (Ready, true, false, None),
        (Ready, false, false, None),
        (Ready, true, true, Some(Unreachable)),
        (Ready, false, true, Some(Unreachable)),
        (Unreachable, false, true, None),
        (Unreachable, true, true, None),
        (Unreachable, false, false, None),
        (Unreachable, true, false, Some(Ready)),
    ];
    for (phase, heartbeat, silent, next) in table {
        for used in [false, true] {
            let next = match phase {
                Registering if silent && used => Some(Unreachable),
                Registering | Ready | Unreachable => next,
            };
            assert_eq!(
                transition(phase, heartbeat, silent, used),
                next,
                "{phase:?} {heartbeat} {silent} {used}"
            );
        }
    }
}

#[test]
fn the_timeout_continues_under_a_new_leader() {
    let mut cache = stopped(AgentPhase::Ready, 0);
    let since = k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime(txn::timestamp(20_000));
    cache.recovery.silent_since.insert("n1".to_owned(), since);
    let liveness = AgentLivenessReconciler::new(Span::from_secs(75));
    let agent = cache.agents.get("n1").unwrap();
    for (leading_ms, now_ms, expected) in [
        (9_000, 95_000, false),
        (9_000, 95_001, true),
        (8_000, 99_000, false),
    ] {
        let has_timed_out = liveness.has_timed_out(
            &cache,
            agent,
            Span::from_ms(leading_ms),
            UnixMillis::from_ms(now_ms),
        );
        assert_eq!(has_timed_out, expected, "{leading_ms} {now_ms}");
    }
}

#[test]
fn frameworks_are_not_notified_while_agents_return_after_an_outage() {
    let mut cache = ObjectCache::default();
    for name in ["n1", "n2"] {
        let mut agent = kinds::Agent::new(name, AgentSpec::default());
        agent.status.get_or_insert_default().phase = AgentPhase::Ready;
        let listed = ListWatchEvent::Item(Box::new(agent));
        cache.apply(WatchedEvent::Agent(listed), UnixMillis::EPOCH);
    }
    let at = txn::format_micro_time(0);
    let hold =
        json!({ "cause": "AwaitingAgents", "since": at, "changedAt": at, "missingAgents": 1 });
    cache.recovery.hold = serde_json::from_value(hold).unwrap();
    let heartbeats = HeartbeatAges {
        leading_ms: 6_000,
        ..HeartbeatAges::default()
    };
    let mut liveness = AgentLivenessReconciler::new(Span::from_secs(5));
    liveness.apply_heartbeats(&cache, &heartbeats, UnixMillis::from_ms(6_000));
    let status = &liveness.transitions.writes[0].operations[0].body["status"];
    assert_eq!(status["conditions"][1]["type"], FRAMEWORKS_NOTIFIED);
}

#[test]
fn a_timeout_waits_until_the_other_agents_are_heard_after_it() {
    let mut cache = stopped(AgentPhase::Ready, 0);
    let liveness = AgentLivenessReconciler::new(Span::from_secs(75));
    for (heard_ms, expected) in [(94_999, false), (95_000, true)] {
        cache.agent_contact =
            crate::object_cache::AgentContact::Until(UnixMillis::from_ms(heard_ms));
        let agent = cache.agents.get("n1").unwrap();
        assert_eq!(
            liveness.has_timed_out(
                &cache,
                agent,
                Span::from_secs(80),
                UnixMillis::from_ms(100_000)
            ),
            expected
        );
    }
}
