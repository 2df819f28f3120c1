//! What the task manager reports and keeps of runs that have finished.

use std::sync::Arc;

use super::*;

/// Returns a Pod that runs, and is reported as Running.
fn running_pod(restart_policy: &str) -> ManagerFixture {
    let mut fixture = ManagerFixture::new();
    let spec = json!({"spec": {
        "command": [], "containers": [{"name": "c", "command": ["true"]}],
        "pod": {"uid": "p", "restartPolicy": restart_policy},
    }});
    let observed = observed_task(0, 10, "Staging", &spec);
    assert_eq!(
        fixture.handle(Event::Observed(Box::new(observed))),
        "checkpoint 0"
    );
    fixture.prepared(0);
    fixture.run(0, RunEvent::Fetched);
    fixture.run(0, RunEvent::Started(STARTED));
    assert_eq!(fixture.report(11), "0 Running; ");
    fixture
}

fn container_exit() -> Event {
    let exited = json!([{"name": "c", "state": {"terminated": {"exitCode": 0}}}]);
    let report = ContainersReport {
        containers: serde_json::from_value(exited).unwrap(),
        ..ContainersReport::default()
    };
    Event::Note(
        RunId::new("u", 0).unwrap(),
        RunNote::Containers(Arc::new(report)),
    )
}

#[test]
fn the_last_exit_of_a_pod_is_reported_with_its_final_state() {
    let mut fixture = running_pod("Never");
    fixture.handle(container_exit());
    assert_eq!(fixture.report(12), "");
    fixture.run(0, RunEvent::Ended(exited(0)));
    assert_eq!(fixture.report(12), "0 Finished; mark 0");

    let mut fixture = running_pod("Never");
    fixture.handle(container_exit());
    assert_eq!(fixture.report(12), "");
    fixture.now_ms += 1_000;
    fixture.handle(Event::Tick);
    assert_eq!(fixture.report(12), "0 Running; ", "its release is slow");

    let mut fixture = running_pod("Always");
    fixture.handle(container_exit());
    assert_eq!(
        fixture.report(12),
        "0 Running; ",
        "it must leave its Services"
    );
}

#[test]
fn a_pod_is_forgotten_ten_seconds_after_its_deletion() {
    let mut fixture = running_pod("Never");
    fixture.run(0, RunEvent::Ended(exited(0)));
    fixture.report(12);
    fixture.now_ms += 3_600_000;
    assert_eq!(fixture.handle(Event::Tick), "", "it still exists");
    fixture.handle(Event::Deleted("u".to_owned()));
    fixture.now_ms += 9_999;
    assert_eq!(fixture.handle(Event::Tick), "");
    fixture.now_ms += 1;
    assert_eq!(fixture.handle(Event::Tick), "keep n/t");
    assert_eq!(
        (fixture.manager.known_runs(), fixture.manager.wake_ms()),
        (vec![], None)
    );
}

#[test]
fn only_the_latest_thousand_runs_of_deleted_tasks_are_kept() {
    let mut fixture = ManagerFixture::new();
    let id = |number: u32| RunId::new(&format!("u{number}"), 0).unwrap();
    for number in 0..1_002 {
        let task = observed_task(
            0,
            10,
            "Staging",
            &json!({"metadata": {"uid": id(number).uid()}}),
        );
        fixture.handle(Event::Observed(Box::new(task)));
        fixture.handle(Event::Prepared(id(number), vec![]));
        fixture.handle(Event::Run(id(number), RunEvent::Ended(exited(0))));
        fixture.handle(Event::Deleted(id(number).uid().to_owned()));
    }
    assert_eq!(
        fixture.manager.handle(Event::Tick, fixture.now_ms),
        [0, 1].map(|number| Effect::Remove(id(number)))
    );
    assert_eq!(fixture.manager.known_runs().len(), 1_000);
}

#[test]
fn a_pod_that_a_restore_brought_back_is_forgotten_again() {
    let mut fixture = ManagerFixture::new();
    let restored = observed_task(0, 10, "Running", &json!({"spec": {"pod": {"uid": "p"}}}));
    assert_eq!(
        fixture.handle(Event::Observed(Box::new(restored))),
        "settle 0 Forgotten"
    );
    fixture.run(0, RunEvent::Ended(end(ExitCause::Forgotten)));
    fixture.handle(Event::Deleted("u".to_owned()));
    fixture.now_ms += 10_000;
    assert_eq!(fixture.handle(Event::Tick), "keep n/t");
}
