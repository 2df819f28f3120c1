//! Mutating calls: for each state and call, the expected writes or error code.

use stoa_manifests::bundle::{TransactionGuard, TransactionOperation, TransactionVerb};
use stoa_manifests::kinds::{Agent, Reservation, Task};

use super::*;
use crate::operator::change::{agents, maintenance, pools, reservations};
use crate::operator::error::OperatorError;
use crate::operator::message::DRAIN_ANNOTATION;
use crate::operator::quota::{self, QuotaCheckFailure};

/// Formats an error as code and message, or returns `ok`.
fn describe<T>(result: Result<T, OperatorError>) -> String {
    result.map_or_else(
        |reason| format!("{} {}", reason.code.as_u16(), reason.message),
        |_| "ok".to_owned(),
    )
}

fn describe_operation(operation: &TransactionOperation) -> String {
    let target = &operation.target;
    format!("{:?} {}/{}", operation.verb, target.resource, target.name)
}

#[test]
fn agents_are_deactivated_and_reactivated() {
    let mut snapshot = cluster();
    let unknown = "400 Unknown agent";
    assert_eq!(describe(agents::deactivate(&snapshot, "x")), unknown);
    assert_eq!(describe(agents::deactivate(&snapshot, "a1")), "ok");
    assert_eq!(describe(agents::reactivate(&snapshot, "x")), unknown);
    assert_eq!(
        describe(agents::reactivate(&snapshot, "a1")),
        "400 Agent is not deactivated"
    );
    let mut drained = agent("a1", "Ready", true);
    drained["metadata"]["annotations"] = json!({DRAIN_ANNOTATION: "{}"});
    put::<Agent>(&mut snapshot, drained);
    let busy = "400 Agent is still in the DRAINING state";
    assert_eq!(describe(agents::reactivate(&snapshot, "a1")), busy);
    assert_eq!(
        describe(agents::mark_gone(&snapshot, "x")),
        "404 Agent 'x' not found"
    );
    let gone = agents::mark_gone(&snapshot, "a1").unwrap();
    assert!(
        matches!(gone, agents::MarkGonePlan::Remove(one) if describe_operation(&one) == "Delete agents/a1")
    );
}

#[test]
fn an_agent_that_was_marked_gone_stays_gone() {
    let mut snapshot = OperatorSnapshot::default();
    put::<Task>(&mut snapshot, task("1", "GoneByOperator", &json!([])));
    assert_eq!(
        agents::mark_gone(&snapshot, "a1"),
        Ok(agents::MarkGonePlan::AlreadyGone)
    );
}

#[test]
fn draining_kills_mesos_tasks_within_the_grace_period() {
    let read = |body: Value| agents::DrainAgentCall::parse(&body);
    assert!(describe(read(json!({"mark_gone": true}))).starts_with("400 'mark_gone'"));
    assert!(describe(read(json!({"max_grace_period": {"seconds": -1}}))).starts_with("400"));
    let stop = |drain: agents::DrainAgentCall, task: Value| {
        let stopped = drain.kill_task(&serde_json::from_value(task).unwrap());
        stopped.map(|operation| operation.body["spec"].clone())
    };
    let drain = read(json!({"max_grace_period": {"seconds": 1}})).unwrap();
    let running = || task("1", "Running", &json!([]));
    let wanted = json!({"killed": true, "killPolicy": {"gracePeriod": "1s"}});
    assert_eq!(stop(drain, running()), Some(wanted));
    let drain = read(json!({"max_grace_period": {"seconds": 600}})).unwrap();
    assert_eq!(stop(drain, running()), Some(json!({"killed": true})));
    assert_eq!(stop(drain, task("1", "Finished", &json!([]))), None);
    let own = object(
        "Task",
        "d",
        "t",
        &json!({"framework": "f"}),
        &json!({"state": "Running"}),
    );
    assert_eq!(stop(drain, own), None, "nobody would start it elsewhere");
}

#[test]
fn a_schedule_sets_the_agents_maintenance_windows() {
    let snapshot = cluster();
    let now = jiff::Timestamp::from_second(2_000).unwrap();
    let schedule = |host: &str, start: Value, length: i64| {
        let unavailability = json!({"start": start, "duration": {"nanoseconds": length}});
        let hosts = json!([{"hostname": host}]);
        json!({"windows": [{"machine_ids": hosts, "unavailability": unavailability}]})
    };
    let start = json!({"nanoseconds": 3_000_000_000_000_i64});
    let wanted = schedule("a1", start.clone(), 60_000_000_000);
    let written = maintenance::update_schedule(&snapshot, &wanted, now).unwrap();
    assert_eq!(describe_operation(&written[0]), "Patch agents/a1");
    let windows = &written[0].body["spec"]["maintenance"];
    let expected = json!([{"from": "1970-01-01T00:50:00Z", "until": "1970-01-01T00:51:00Z"}]);
    assert_eq!(*windows, expected);
    for (host, start, length) in [
        ("x", start.clone(), 1),
        ("a1", start, 0),
        ("a1", json!({}), 1),
    ] {
        let wanted = schedule(host, start, length);
        let reported = describe(maintenance::update_schedule(&snapshot, &wanted, now));
        assert!(reported.starts_with("400 "), "{reported}");
    }
    let (mut planned, mut scheduled) = (snapshot.clone(), agent("a1", "Ready", false));
    let hosts = json!({"machines": [{"hostname": "a1"}]});
    assert!(maintenance::start(&snapshot, &hosts, now).is_err());
    scheduled["spec"]["maintenance"] = windows.clone();
    put::<Agent>(&mut planned, scheduled);
    let begun = maintenance::start(&planned, &hosts, now).unwrap();
    let begun = &begun[0].body["spec"]["maintenance"];
    assert_eq!(
        *begun,
        json!([{"from": "1970-01-01T00:33:20Z"}]),
        "until it is stopped"
    );
    let (mut down, mut one) = (snapshot.clone(), agent("a1", "Ready", false));
    one["spec"]["maintenance"] = begun.clone();
    put::<Agent>(&mut down, one);
    let again = maintenance::update_schedule(&down, &wanted, now).unwrap();
    assert!(again.is_empty(), "a host that is down stays down");
    assert!(
        describe(maintenance::update_schedule(&down, &json!({}), now)).contains("STOP_MAINTENANCE")
    );
    for nobody in [json!({}), json!({"machines": []})] {
        assert!(describe(maintenance::start(&planned, &nobody, now)).starts_with("400 "));
    }
    assert!(maintenance::stop(&planned, &hosts, now).is_err());
    let later = jiff::Timestamp::from_second(3_001).unwrap();
    let over = maintenance::stop(&planned, &hosts, later).unwrap();
    assert_eq!(over[0].body["spec"]["maintenance"], json!([]));
}

#[test]
fn weights_update_or_create_pools() {
    let snapshot = cluster();
    let infos = json!([{"role": "eng", "weight": 3.0}, {"role": "new/one", "weight": 1}]);
    let writes = pools::update_weights(&snapshot, &infos).unwrap();
    let writes: Vec<_> = writes.iter().map(describe_operation).collect();
    assert_eq!(
        writes,
        ["Patch resourcepools/eng", "Create resourcepools/new.one"]
    );
    for (role, weight) in [("eng", -1.0), ("eng", 0.0), ("eng", 1.0e9), ("a//b", 1.0)] {
        let refused = pools::update_weights(&snapshot, &json!([{"role": role, "weight": weight}]));
        assert!(describe(refused).starts_with("400"), "{role} {weight}");
    }
}

#[test]
fn quotas_are_parsed_validated_and_replaced() {
    let snapshot = cluster();
    let config = |role: &str, limits: Value, guarantees: Value| {
        let config = json!({"role": role, "limits": limits, "guarantees": guarantees});
        quota::parse_update(&json!({"quota_configs": [config]}).into())
    };
    let none = || json!({});
    let cpus = |n: f64| json!({"cpus": {"value": n}});
    for (role, limits, guarantees, words) in [
        ("*", cpus(1.0), none(), "default role"),
        ("a//b", cpus(1.0), none(), "empty path component"),
        ("eng", cpus(1.0), cpus(2.0), "guaranteed more cpus"),
        ("eng", cpus(-1.0), none(), "cannot be -1"),
        ("eng", json!({"ports": {"value": 1}}), none(), "ports"),
    ] {
        let reason = config(role, limits, guarantees).unwrap_err();
        assert!(
            reason.starts_with("Invalid QuotaConfig") && reason.contains(words),
            "{reason}"
        );
    }
    // eng and its descendants use 1.5 cpus; the cluster has 8.
    for (limit, guarantee, objection) in [
        (2.0, 1.0, "-"),
        (1.0, 0.5, "consumed"),
        (9.0, 9.0, "overcommitted"),
    ] {
        let wanted = config("eng", cpus(limit), cpus(guarantee)).unwrap();
        let found = match quota::check(&snapshot, &wanted) {
            None => "-",
            Some(QuotaCheckFailure::Consumed(_)) => "consumed",
            Some(QuotaCheckFailure::Overcommitted(_)) => "overcommitted",
        };
        assert_eq!(found, objection, "{limit} {guarantee}");
    }
    let wanted = config("eng", cpus(4.0), none()).unwrap();
    let writes = pools::update_quotas(&snapshot, &wanted);
    let quota = json!({"guarantees": {"cpus": null}, "limits": {"cpus": "4", "gpus": null}});
    assert_eq!(writes[0].body, json!({"spec": {"quota": quota}}));
    let removed = quota::parse_remove("eng", &snapshot).unwrap();
    assert_eq!(
        pools::update_quotas(&snapshot, &[removed])[0].body,
        json!({"spec": {"quota": null}})
    );
    assert!(quota::parse_remove("none", &snapshot).is_err());
    let request = |role: &str| {
        json!({"role": role, "guarantee": [
        {"name": "cpus", "type": "SCALAR", "scalar": {"value": 1.0}}]})
    };
    assert!(
        quota::parse_set(&request("eng").into(), &snapshot)
            .unwrap_err()
            .contains("already has quota")
    );
    assert_eq!(
        quota::parse_set(&request("new").into(), &snapshot)
            .unwrap()
            .pool,
        "new"
    );
}

fn reserved(name: &str, value: f64, role: &str) -> Value {
    json!([{"name": name, "type": "SCALAR", "scalar": {"value": value},
        "reservations": [{"type": "DYNAMIC", "role": role}]}])
}

#[test]
fn reservations_grow_and_shrink() {
    let mut snapshot = cluster();
    let plan = |snapshot: &_, kind, agent: &str, resources: Value| {
        let body = json!({"agent_id": {"value": agent}, "resources": resources});
        reservations::plan(snapshot, ("eng", None), kind, &body)
    };
    for (resources, words) in [
        (json!([]), "400"),
        (reserved("cpus", 1.0, "*"), "400"),
        (
            json!([{"name": "cpus", "type": "SCALAR", "scalar": {"value": 1}}]),
            "400",
        ),
        (
            json!([{"name": "disk", "role": "eng", "disk": {"persistence": {"id": "x"}}}]),
            "400",
        ),
        (
            json!([{"name": "disk", "role": "eng", "scalar": {"value": 1}, "disk": {"source": {"type": "MOUNT"}}}]),
            "400",
        ),
        (reserved("cpus", 100.0, "eng"), "409"),
        (reserved("cpus", 1.0, "eng"), "ok"),
    ] {
        let planned = plan(&snapshot, "RESERVE", "a1", resources.clone());
        assert!(
            describe(planned.map(|own| own.operations)).starts_with(words),
            "{resources}"
        );
    }
    let cpus = |value| reserved("cpus", value, "eng");
    let made = plan(&snapshot, "RESERVE", "a1", cpus(1.0)).unwrap();
    assert_eq!(
        (made.operations[0].verb, made.guards.len()),
        (TransactionVerb::Create, 0)
    );
    let mut there = made.operations[0].body.clone();
    there["metadata"]["namespace"] = "eng".into();
    there["metadata"]["resourceVersion"] = "7".into();
    assert_eq!(there["metadata"]["name"], "mesos-a1-eng-2");
    put::<Reservation>(&mut snapshot, there);

    let more = plan(&snapshot, "RESERVE", "a1", cpus(0.5)).unwrap();
    assert_eq!(
        more.operations[0].body,
        json!({"spec": {"resources": {"cpus": "1.5"}}})
    );
    let guard = TransactionGuard::Exists(more.operations[0].target.clone(), Some("7".to_owned()));
    assert_eq!(more.guards, [guard]);
    let unreserve =
        |agent, value| plan(&snapshot, "UNRESERVE", agent, cpus(value)).map(|own| own.operations);
    assert_eq!(
        unreserve("a1", 0.25).unwrap()[0].body,
        json!({"spec": {"resources": {"cpus": "0.75"}}})
    );
    assert_eq!(
        unreserve("a1", 1.0).unwrap()[0].verb,
        TransactionVerb::Delete
    );
    assert!(describe(unreserve("a1", 2.0)).starts_with("409"));
    assert_eq!(
        describe(unreserve("x", 1.0)),
        "400 No agent found with specified ID"
    );
}
