//! Scenarios in which the servers were restored from a snapshot that is older than the agent's
//! state.

use super::*;

impl ManagerFixture {
    /// Returns the run inventory as attempt numbers, with `over` for a run that has ended.
    fn inventory(&mut self) -> String {
        let known = self.manager.inventory();
        let brief = known.iter().map(|run| {
            let over = if run.is_over { " over" } else { "" };
            format!("{}/{} {}{over}", run.namespace, run.name, run.attempt)
        });
        brief.collect::<Vec<_>>().join(", ")
    }

    fn synced(&mut self, all: Vec<ObservedTask>) -> String {
        self.handle(Event::Synced(all))
    }

    /// Creates a first attempt that exited with 0, stored in version 13.
    fn finished() -> Self {
        let mut fixture = Self::running();
        fixture.run(0, RunEvent::Ended(exited(0)));
        assert_eq!(fixture.report(13), "0 Finished; mark 0");
        fixture
    }
}

#[test]
fn an_exit_missing_from_the_snapshot_is_reported_again() {
    for state in ["Staging", "Starting", "Running", "Killing", "Unreachable"] {
        let mut fixture = ManagerFixture::finished();
        assert_eq!(fixture.inventory(), "n/t 0 over");
        // A replica that lost its last writes may reuse resourceVersions.
        let shown = observed_task(0, 12, state, &json!({}));
        assert_eq!(fixture.synced(vec![shown]), "", "{state}");
        assert_eq!(fixture.report(20), "0 Finished; mark 0", "{state}");
        assert_eq!(fixture.report(21), "", "{state}");
    }
}

#[test]
fn a_restarted_agent_reports_an_end_again_too() {
    let mut fixture = ManagerFixture::new();
    let evidence = RunDiskState {
        claimed: true,
        started: Some(STARTED),
        end: Some(exited(3)),
        kill: Some(kill_by(9)),
        reported: true,
    };
    let spec = RunSpec {
        namespace: "n".to_owned(),
        name: "t".to_owned(),
        ..RunSpec::default()
    };
    let id = RunId::new("u", 0).unwrap();
    fixture.manager.adopt(&id, spec, evidence, 1_000);
    let shown = observed_task(0, 50, "Running", &json!({}));
    assert_eq!(fixture.synced(vec![shown]), "");
    // A user stopped it, so no further run follows.
    assert_eq!(fixture.report(51), "0 Killed; mark 0");
}

#[test]
fn a_run_continues_if_the_new_cluster_has_its_task() {
    let mut fixture = ManagerFixture::running();
    assert_eq!(fixture.inventory(), "n/t 0");
    assert_eq!(
        fixture.report(13),
        "",
        "nothing is said before the task is shown"
    );
    let shown = observed_task(0, 9, "Staging", &json!({}));
    assert_eq!(fixture.synced(vec![shown]), "");
    assert_eq!(fixture.report(14), "0 Running; ");
}

#[test]
fn a_run_unknown_to_the_new_cluster_gets_its_full_grace_period() {
    let mut fixture = ManagerFixture::running();
    let patient = json!({"spec": {"killPolicy": {"gracePeriod": "30s"}}});
    fixture.handle(Event::Observed(Box::new(observed_task(
        0, 13, "Running", &patient,
    ))));
    assert_eq!(fixture.inventory(), "n/t 0");
    assert_eq!(fixture.synced(vec![]), "terminate 0 by 31000");
}

#[test]
fn an_earlier_attempt_replaces_one_that_was_not_adopted() {
    let mut fixture = ManagerFixture::running();
    fixture.run(0, RunEvent::Ended(exited(1)));
    fixture.report(13);
    assert_eq!(fixture.observe(2, 20, "Staging"), "checkpoint 2");
    assert_eq!(fixture.prepared(2), "spawn 2");
    fixture.run(2, RunEvent::Started(STARTED));
    assert_eq!(fixture.observe(1, 19, "Staging"), "", "late word");
    assert_eq!(fixture.inventory(), "n/t 2");
    let shown = observed_task(1, 30, "Staging", &json!({}));
    assert_eq!(
        fixture.synced(vec![shown]),
        "terminate 2 by 4000, checkpoint 1"
    );
}

#[test]
fn an_inventory_is_complete_once_the_statuses_are_stored() {
    let mut fixture = ManagerFixture::running();
    fixture.inventory();
    assert!(!fixture.manager.has_reported_inventory());
    fixture.synced(vec![observed_task(0, 9, "Staging", &json!({}))]);
    assert!(!fixture.manager.has_reported_inventory());
    fixture.report(14);
    assert!(fixture.manager.has_reported_inventory());
}

#[test]
fn a_late_response_of_the_previous_cluster_acknowledges_nothing() {
    let mut fixture = ManagerFixture::running();
    fixture.run(0, RunEvent::Ended(exited(0)));
    let mut batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    fixture.inventory();
    fixture.synced(vec![observed_task(0, 12, "Running", &json!({}))]);
    let stored = (batch.remove(0), ReportResponse::Stored { version: 13 });
    assert_eq!(fixture.handle(Event::ReportResponses(vec![stored])), "");
    assert_eq!(fixture.report(20), "0 Finished; mark 0");
}

#[test]
fn a_replica_that_only_the_snapshot_has_does_not_start() {
    let spec = json!({"spec": {
        "command": [], "containers": [{"name": "c", "command": ["true"]}],
        "pod": {"uid": "p", "replacedBy": "StatefulSet/db"},
    }});
    let list = || vec![observed_task(0, 9, "Staging", &spec)];
    let mut joined = ManagerFixture::new();
    joined.inventory();
    assert_eq!(joined.synced(list()), "checkpoint 0");
    let mut restored = ManagerFixture::new();
    restored.manager.inventory_after_restore();
    assert_eq!(restored.synced(list()), "settle 0 Forgotten");
}

#[test]
fn an_inventory_is_complete_if_the_watch_shows_a_refused_status() {
    let mut fixture = ManagerFixture::finished();
    fixture.inventory();
    fixture.synced(vec![observed_task(0, 12, "Running", &json!({}))]);
    let mut batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    fixture.handle(Event::ReportResponses(vec![(
        batch.remove(0),
        ReportResponse::Stale,
    )]));
    assert_eq!(fixture.report(20), "");
    fixture.observe(0, 20, "Finished");
    assert!(fixture.manager.has_reported_inventory());
}
