//! What the task manager reports and keeps of runs that have finished.

use std::sync::Arc;

use super::*;
use crate::pressure::disk::RunStage;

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
fn beyond_a_thousand_runs_of_deleted_tasks_the_largest_namespace_loses_its_oldest() {
    let mut fixture = ManagerFixture::new();
    let id = |number: u32| RunId::new(&format!("u{number}"), 0).unwrap();
    for number in 0..1_002 {
        let namespace = if number == 0 { "quiet" } else { "busy" };
        let task = observed_task(
            0,
            10,
            "Staging",
            &json!({"metadata": {"uid": id(number).uid(), "namespace": namespace}}),
        );
        fixture.handle(Event::Observed(Box::new(task)));
        fixture.handle(Event::Prepared(id(number), vec![]));
        fixture.handle(Event::Run(id(number), RunEvent::Ended(exited(0))));
        fixture.handle(Event::Deleted(id(number).uid().to_owned()));
    }
    assert_eq!(
        fixture.manager.handle(Event::Tick, fixture.now_ms),
        [1, 2].map(|number| Effect::Remove(id(number)))
    );
    assert_eq!(fixture.manager.known_runs().len(), 1_000);
}

#[test]
fn a_run_whose_record_was_empty_names_the_agent_and_the_file() {
    let mut fixture = ManagerFixture::new();
    let file = (RunId::new("u", 0).unwrap(), "/d/tasks/u.0/record".into());
    fixture.manager.note_empty_records([file].into());
    assert_eq!(fixture.observe(0, 10, "Running"), "settle 0 Forgotten");
    fixture.run(0, RunEvent::Ended(end(ExitCause::Forgotten)));
    let reports = format!("{:?}", fixture.manager.take_reports(fixture.now_ms));
    let expected = "the agent a1 has no record of this run: /d/tasks/u.0/record was empty";
    assert!(reports.contains(expected), "{reports}");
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

#[test]
fn the_files_of_a_run_are_a_result_until_its_task_is_deleted() {
    let stage = |fixture: &ManagerFixture| {
        let (_, owner) = fixture.manager.file_owners().pop_first().unwrap();
        owner.stage
    };
    let mut fixture = ManagerFixture::running();
    assert_eq!(stage(&fixture), RunStage::Running);
    fixture.run(0, RunEvent::Ended(exited(0)));
    fixture.report(13);
    fixture.now_ms += 24 * 3_600_000;
    assert_eq!(fixture.handle(Event::Tick), "");
    assert_eq!(stage(&fixture), RunStage::Ended);
    fixture.handle(Event::Deleted("u".to_owned()));
    assert_eq!(stage(&fixture), RunStage::Obsolete);
}

#[test]
fn the_run_of_a_deleted_task_stays_until_the_servers_say_whether_it_has_rows() {
    let id = RunId::new("u", 0).unwrap();
    for (answer, removal) in [
        (Event::HasNoRows(id.clone()), "remove 0"),
        (Event::Kept(id.clone()), ""),
    ] {
        let mut fixture = ManagerFixture::running();
        fixture.run(0, RunEvent::Ended(exited(0)));
        fixture.report(13);
        let manager = &mut fixture.manager;
        manager.handle(answer.clone(), fixture.now_ms);
        assert_eq!(manager.deleted_runs(None), [], "its task exists");

        manager.handle(Event::Deleted("u".to_owned()), fixture.now_ms);
        fixture.now_ms += 24 * 3_600_000;
        assert_eq!(manager.handle(Event::Tick, fixture.now_ms), []);
        assert_eq!(manager.file_owners()[&id].stage, RunStage::Ended);
        assert_eq!(manager.deleted_runs(None)[0].1.live_version, 10);
        assert_eq!(manager.deleted_runs(Some(&id)), []);

        fixture.handle(answer);
        fixture.now_ms += 60_000;
        assert_eq!(fixture.handle(Event::Tick), removal);
        assert_eq!(fixture.manager.known_runs(), []);
    }
}

#[test]
fn a_removal_after_the_end_is_reported_until_it_is_stored() {
    let mut fixture = ManagerFixture::running();
    fixture.run(0, RunEvent::Ended(exited(0)));
    fixture.report(13);
    let removal = json!({"kind": "Logs", "at": "2027-01-01T00:00:00Z", "message": "full"});
    let note = RunNote::FilesRemoved(serde_json::from_value(removal.clone()).unwrap());
    fixture.handle(Event::Note(RunId::new("u", 0).unwrap(), note));

    let mut batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    let report = batch.remove(0);
    assert_eq!(report.status, json!({"removedFiles": [removal]}));
    assert!(!report.announces_end(), "the saved end of its log stays");
    let stale = vec![(report, ReportResponse::Stale)];
    fixture.handle(Event::ReportResponses(stale));
    assert_eq!(fixture.report(15), "");
    fixture.observe(0, 14, "Finished");
    assert_eq!(fixture.report(15), "0 Finished; ");
    assert_eq!(fixture.report(16), "");
}

#[test]
fn after_a_short_run_a_start_is_reported_only_if_the_run_lasts() {
    let after_short_run = |gap_ms: u64| {
        let mut fixture = ManagerFixture::running();
        let short = RunExit {
            finished_us: STARTED.at_us + 5_000,
            ..exited(1)
        };
        fixture.run(0, RunEvent::Ended(short));
        assert_eq!(fixture.report(13), "0 Failed; mark 0");
        fixture.now_ms += gap_ms;
        fixture.observe(1, 14, "Staging");
        fixture.prepared(1);
        fixture.run(1, RunEvent::Started(STARTED));
        fixture
    };

    let mut fixture = after_short_run(0);
    assert_eq!(fixture.report(15), "");
    fixture.run(1, RunEvent::Ended(exited(0)));
    assert_eq!(fixture.report(15), "1 Finished; mark 1");

    let mut fixture = after_short_run(0);
    assert_eq!(fixture.report(15), "");
    fixture.now_ms += 100;
    assert_eq!(fixture.manager.wake_ms(), Some(fixture.now_ms));
    fixture.handle(Event::Tick);
    assert_eq!(fixture.report(15), "1 Running; ");

    assert_eq!(after_short_run(1_000).report(15), "1 Running; ");
}
