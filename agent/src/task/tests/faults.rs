//! Status reports of runs with containers: start blockers, container statuses, and failures for
//! which the agent stops them.

use std::sync::Arc;

use k8s_openapi::api::core::v1::ContainerStatus;
use serde_json::{Value, json};

use super::*;

fn id() -> RunId {
    RunId::new("u", 0).unwrap()
}

/// Returns the next report, and responds that it was stored as `version`.
fn next_report(fixture: &mut ManagerFixture, version: u64) -> Value {
    let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    let status = batch[0].status.clone();
    let taken = |report| (report, ReportResponse::Stored { version });
    fixture.handle(Event::ReportResponses(
        batch.into_iter().map(taken).collect(),
    ));
    status
}

fn unhealthy() -> Event {
    let fault = RunFailure {
        stop: StopReason::Unhealthy,
        message: "HTTP 503".to_owned(),
        grace_ms: None,
    };
    Event::Failing(id(), fault)
}

fn condition<'a>(status: &'a Value, kind: &str) -> &'a Value {
    let all = status["conditions"].as_array().unwrap();
    all.iter().find(|one| one["type"] == kind).unwrap()
}

#[test]
fn a_run_stopped_for_a_probe_stays_running_until_it_fails() {
    let mut fixture = ManagerFixture::running();
    assert_eq!(fixture.handle(unhealthy()), "terminate 0 by 4000");
    assert_eq!(fixture.handle(unhealthy()), "", "it is being stopped");
    assert_eq!(fixture.report(13), "", "that is no other state");
    fixture.now_ms += 1_000;
    fixture.handle(Event::Tick);
    let status = next_report(&mut fixture, 13);
    assert_eq!(
        (&status["state"], &status["reason"], &status["message"]),
        (&json!("Running"), &json!("Unhealthy"), &json!("HTTP 503"))
    );
    fixture.run(0, RunEvent::Ended(exited(0)));
    let status = next_report(&mut fixture, 14);
    assert_eq!(
        (&status["state"], &status["reason"], &status["message"]),
        (&json!("Failed"), &json!("Unhealthy"), &json!("HTTP 503"))
    );
    assert_eq!(condition(&status, "Failed")["message"], "HTTP 503");
}

#[test]
fn a_user_request_takes_precedence_over_a_failure() {
    let mut fixture = ManagerFixture::running();
    fixture.handle(unhealthy());
    let killed = json!({"spec": {"killed": true}});
    fixture.handle(Event::Observed(Box::new(observed_task(
        0, 13, "Running", &killed,
    ))));
    assert_eq!(next_report(&mut fixture, 14)["state"], "Killing");
    fixture.run(0, RunEvent::Ended(exited(3)));
    let status = next_report(&mut fixture, 15);
    assert_eq!(
        (&status["state"], &status["reason"]),
        (&json!("Killed"), &json!("KillRequested"))
    );
}

/// The servers reject a failure for a task that is Killing.
#[test]
fn a_failure_is_not_reported_for_a_killing_task() {
    for (state, wanted) in [
        ("Running", "Failed Unhealthy"),
        ("Killing", "Killed AgentStopped"),
    ] {
        let mut fixture = ManagerFixture::new();
        let stop = StopReason::Unhealthy;
        let evidence = RunDiskState {
            claimed: true,
            end: Some(exited(3)),
            kill: Some(Kill {
                deadline_ms: 0,
                stop,
            }),
            ..RunDiskState::default()
        };
        fixture
            .manager
            .adopt(&id(), RunSpec::default(), evidence, 1_000);
        fixture.handle(Event::Observed(Box::new(observed_task(
            0,
            20,
            state,
            &json!({}),
        ))));
        let status = next_report(&mut fixture, 21);
        let found = format!("{} {}", status["state"], status["reason"]).replace('"', "");
        assert_eq!(found, wanted, "{state}");
    }
}

#[test]
fn a_task_pulls_its_image_first_and_reports_what_it_waits_for() {
    let mut fixture = ManagerFixture::new();
    let image = json!({"spec": {"image": "app", "command": []}});
    let bound = Event::Observed(Box::new(observed_task(0, 10, "Staging", &image)));
    assert_eq!(fixture.handle(bound), "checkpoint 0");
    assert_eq!(fixture.prepared(0), "manage 0");
    let reason = "no registry responds".to_owned();
    fixture.handle(Event::Note(
        id(),
        RunNote::Blocked(StartBlocker::ImageBackOff, reason),
    ));
    fixture.now_ms += 200;
    fixture.handle(Event::Tick);
    let status = next_report(&mut fixture, 11);
    assert_eq!(
        (&status["state"], &status["reason"], &status["message"]),
        (
            &json!("Starting"),
            &json!("ImagePullBackOff"),
            &json!("no registry responds")
        )
    );
    fixture.handle(Event::Note(id(), message("pulling app: 1 of 2 MB")));
    fixture.handle(Event::Tick);
    assert_eq!(fixture.report(12), "");
    fixture.now_ms += 1_000;
    fixture.handle(Event::Tick);
    assert_eq!(
        next_report(&mut fixture, 12)["reason"],
        json!(null),
        "it pulls again"
    );
}

#[test]
fn container_statuses_are_reported() {
    let mut fixture = ManagerFixture::running();
    let containers_report = |is_ready| ContainersReport {
        ready: Some(Readiness {
            is_ready,
            reason: None,
            since_us: 9_000_000,
        }),
        address: Some([10, 0, 0, 2].into()),
        pod_since_us: None,
        containers: vec![ContainerStatus {
            name: "main".to_owned(),
            ..ContainerStatus::default()
        }],
    };
    let note = RunNote::Containers(Arc::new(containers_report(true)));
    fixture.handle(Event::Note(id(), note));
    assert_eq!(fixture.report(13), "", "it waits for more");
    fixture.now_ms += 1_000;
    fixture.handle(Event::Tick);
    let status = next_report(&mut fixture, 13);
    assert_eq!(
        (&status["ready"], &status["address"]),
        (&json!(true), &json!("10.0.0.2"))
    );
    assert_eq!(status["containers"][0]["name"], "main");
    let ready = condition(&status, "Ready");
    assert_eq!(
        (&ready["status"], &ready["lastTransitionTime"]),
        (&json!("True"), &json!("1970-01-01T00:00:09Z"))
    );
    fixture.run(0, RunEvent::Ended(exited(0)));
    let status = next_report(&mut fixture, 14);
    assert_eq!(status["ready"], false, "it no longer serves requests");
    assert_eq!(condition(&status, "Ready")["status"], "False");
}

#[test]
fn a_frozen_run_is_running_but_not_ready() {
    let mut fixture = ManagerFixture::running();
    for (message, reason, version) in [
        (Some("no memory"), json!("Paused"), 13),
        (None, Value::Null, 14),
    ] {
        let note = RunNote::Paused(message.map(str::to_owned));
        fixture.handle(Event::Note(id(), note));
        assert_eq!(fixture.report(version), "", "that is no other state");
        fixture.now_ms += 1_000;
        fixture.handle(Event::Tick);
        let status = next_report(&mut fixture, version);
        assert_eq!(
            (&status["state"], &status["reason"], &status["message"]),
            (&json!("Running"), &reason, &json!(message))
        );
        assert_eq!(status["ready"], json!(message.map(|_| false)));
    }
}

/// Returns a version of a task with a grace period of an hour, which its pool bounds to 10 s.
fn with_bounded_grace(version: u64, state: &str, more: &Value) -> Event {
    let mut task = observed_task(0, version, state, more).task;
    task.spec.kill_policy = serde_json::from_value(json!({"gracePeriod": "1h"})).unwrap();
    let status = task.status.as_mut().unwrap();
    let mut process = stoa_manifests::lifecycle::process_at_bind(&task.spec, status);
    process.max_grace_period = "10s".parse().ok();
    status.process = Some(process);
    Event::Observed(Box::new(ObservedTask::new(*task).unwrap()))
}

#[test]
fn only_a_time_limit_or_a_preemption_shortens_a_grace_period() {
    let killed = json!({"spec": {"killed": true}});
    let evicted = |reason: &str| {
        let more = json!({"spec": {"killed": true}, "status": {"eviction": {"reason": reason}}});
        with_bounded_grace(14, "Running", &more)
    };
    let overdue = || {
        let failure = RunFailure {
            stop: StopReason::DeadlineExceeded,
            message: String::new(),
            grace_ms: None,
        };
        Event::Failing(id(), failure)
    };
    for is_killed_first in [false, true] {
        for (event, grace_ms) in [
            (overdue(), 10_000),
            (evicted("Preempted"), 10_000),
            (evicted("Reclaimed"), 10_000),
            (evicted("Drained"), 3_600_000),
            (unhealthy(), 3_600_000),
        ] {
            let mut fixture = ManagerFixture::new();
            fixture.handle(with_bounded_grace(10, "Staging", &json!({})));
            fixture.prepared(0);
            fixture.run(0, RunEvent::Started(STARTED));
            if is_killed_first {
                fixture.handle(with_bounded_grace(13, "Running", &killed));
            }
            fixture.handle(event);
            let Some(RunState::Killing { kill, .. }) = fixture.manager.run(&id()) else {
                panic!("the run is not being stopped");
            };
            assert_eq!(kill.deadline_ms - fixture.now_ms, grace_ms);
        }
    }
}
