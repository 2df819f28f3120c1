//! Scenarios of a pilot: its ranges reach the supervisor, and its journal reaches the servers.

use serde_json::Value;
use stoa_manifests::kinds::PilotStatus;
use stoa_runtime::pilot::{IndexExit, IndexRunId, JournalUpdate};

use super::*;

fn pilot_task(version: u64, state: &str, pilot: &Value, status: &Value) -> ObservedTask {
    let mut more = json!({
        "spec": {"pilot": {"job": "j", "jobUid": "ju", "lastSerial": 1}},
        "status": {"pilot": status},
    });
    json_merge(&mut more["spec"]["pilot"], pilot);
    observed_task(0, version, state, &more)
}

fn run_of(index: i32) -> IndexRunId {
    IndexRunId { index, run: 0 }
}

/// Describes a report as `STATE @VERSION FIRST_ROW [ROWS] RUNNING CLOSED_SERIAL`.
fn describe_report(report: &StatusReport) -> String {
    let version = report.precondition();
    let version = version.map_or("any".to_owned(), |version| version.to_string());
    let head = format!("{} @{version}", report.state());
    let Some(pilot) = report.status.get("pilot") else {
        return head;
    };
    let pilot: PilotStatus = serde_json::from_value(pilot.clone()).unwrap();
    let rows: Vec<String> = pilot
        .ended
        .iter()
        .map(|row| {
            let state = row.result.state.to_string();
            let result = row.result.reason.clone().unwrap_or(state);
            format!("{} {result}", row.index.unwrap())
        })
        .collect();
    let running = pilot.running.map(|running| running.index);
    format!(
        "{head} {} [{}] {running:?} {}",
        pilot.first_row,
        rows.join(", "),
        pilot.closed_serial
    )
}

impl ManagerFixture {
    /// Creates a pilot that is reported as Running in version 12.
    fn pilot() -> Self {
        let mut fixture = Self::new();
        assert_eq!(fixture.show(10, "Staging", &json!({})), "checkpoint 0");
        assert_eq!(fixture.prepared(0), "manage 0, update pod 0");
        assert_eq!(fixture.run(0, RunEvent::Fetched), "spawn 0");
        fixture.run(0, RunEvent::Started(STARTED));
        assert_eq!(fixture.store(12), "Running @10");
        fixture
    }

    /// Creates a pilot that an earlier agent process has started.
    fn recovered_pilot(end: Option<RunExit>) -> Self {
        let mut fixture = Self::new();
        let observed = pilot_task(1, "Running", &json!({}), &Value::Null);
        let sandbox = std::path::Path::new("/s");
        let spec = RunSpec::new(&observed.task, &observed.id, "a1", sandbox, 1).unwrap();
        let checkpoint = serde_json::from_value(json!(spec)).unwrap();
        let disk_state = RunDiskState {
            claimed: true,
            started: Some(STARTED),
            end,
            ..RunDiskState::default()
        };
        fixture
            .manager
            .adopt(&observed.id, checkpoint, disk_state, 0);
        fixture
    }

    /// Shows a version of the pilot that has no `status.pilot`.
    fn show(&mut self, version: u64, state: &str, pilot: &Value) -> String {
        let observed = pilot_task(version, state, pilot, &Value::Null);
        self.handle(Event::Observed(Box::new(observed)))
    }

    /// Shows a version of the running pilot with the rows up to `rows`, which are all recorded.
    fn show_recorded(&mut self, version: u64, rows: u32, closed_serial: u32) -> String {
        let pilot = json!({"recordedRows": rows});
        let status = json!({"firstRow": rows, "closedSerial": closed_serial});
        let observed = pilot_task(version, "Running", &pilot, &status);
        self.handle(Event::Observed(Box::new(observed)))
    }

    fn note_pilot(&mut self, note: RunNote) {
        self.handle(Event::Note(RunId::new("u", 0).unwrap(), note));
    }

    /// Passes on a read of the journal. `ended` has indexes with their exit codes.
    fn read(&mut self, first_row: u32, ended: &[(i32, i32)], running: Option<i32>, closed: u32) {
        let exit = |(index, code): &(i32, i32)| IndexExit {
            id: run_of(*index),
            exit: RunExit {
                cpu_us: Some(3_000),
                ..exited(*code)
            },
            killed: None,
        };
        let update = JournalUpdate {
            ended: ended.iter().map(exit).collect(),
            running: running.map(|index| (run_of(index), 1_500_000)),
            closed_serial: closed,
        };
        self.note_pilot(RunNote::Journal(first_row, update));
    }

    /// Describes the report that is due, and responds to it.
    fn respond(&mut self, response: ReportResponse) -> String {
        let Some(mut batch) = self.manager.take_reports(self.now_ms) else {
            return String::new();
        };
        let report = batch.remove(0);
        let text = describe_report(&report);
        self.handle(Event::ReportResponses(vec![(report, response)]));
        text
    }

    fn store(&mut self, version: u64) -> String {
        self.respond(ReportResponse::Stored { version })
    }
}

#[test]
fn only_new_orders_reach_the_supervisor() {
    let range = json!([{"serial": 1, "indexes": "4-9"}]);
    for (change, effects) in [
        (json!({"recordedRows": 3, "ranges": range}), ""),
        (json!({"lastSerial": 2}), "update pod 0"),
        (json!({"withdrawnSerial": 1}), "update pod 0"),
        (json!({"cancelled": "5"}), "update pod 0"),
        (json!({"isEnding": true}), "update pod 0"),
        // The servers were restored from a snapshot.
        (json!({"lastSerial": 0}), "terminate 0 by"),
    ] {
        let mut fixture = ManagerFixture::pilot();
        assert_eq!(fixture.show(11, "Running", &change), "", "an old version");
        let found = fixture.show(13, "Running", &change);
        let words = found.trim_end_matches(char::is_numeric);
        assert!(
            found == effects || words.trim() == effects,
            "{change}: {found}"
        );
    }
}

#[test]
fn a_range_that_arrives_before_the_worker_reaches_it() {
    let mut fixture = ManagerFixture::new();
    fixture.show(10, "Staging", &json!({"lastSerial": 0}));
    fixture.show(11, "Staging", &json!({"lastSerial": 1}));
    let prepared = Event::Prepared(RunId::new("u", 0).unwrap(), Vec::new());
    let effects = fixture.manager.handle(prepared, 1_000);
    let [Effect::ManageContainers(_), Effect::UpdateSpec(_, spec)] = &effects[..] else {
        panic!("{effects:?}");
    };
    assert_eq!(spec.pilot.as_ref().unwrap().last_serial, 1);
}

#[test]
fn progress_is_reported_at_once_and_once_and_for_any_version() {
    let mut fixture = ManagerFixture::pilot();
    fixture.read(0, &[(0, 0), (1, 3)], None, 1);
    let first = "Running @any 0 [0 Finished, 1 CommandFailed] None 1";
    assert_eq!(fixture.store(14), first);

    // A write of the controller came before the report, and is not skipped.
    assert_eq!(
        fixture.show(13, "Running", &json!({"cancelled": "7"})),
        "update pod 0"
    );
    assert_eq!(fixture.store(15), "", "the watch has not shown the report");
    fixture.show_recorded(15, 2, 1);
    assert_eq!(fixture.store(16), "", "nothing has changed");

    fixture.read(2, &[], Some(2), 1);
    assert_eq!(fixture.store(16), "Running @any 2 [] Some(2) 1");
}

#[test]
fn a_patch_clears_what_the_last_one_has_set() {
    let mut fixture = ManagerFixture::pilot();
    fixture.read(0, &[], None, 1);
    let batch = fixture.manager.take_reports(1_000).unwrap();
    let ended = json!({"results": [], "epochMs": 0, "rows": ""});
    let pilot = json!({"firstRow": 0, "ended": ended, "running": null, "closedSerial": 1});
    assert_eq!(batch[0].status, json!({"pilot": pilot}));
}

#[test]
fn a_stale_end_is_reported_again_as_soon_as_the_watch_shows_the_version() {
    let mut fixture = ManagerFixture::pilot();
    fixture.read(0, &[(0, 0), (1, 0)], None, 1);
    fixture.run(0, RunEvent::Ended(exited(0)));
    let stale = fixture.respond(ReportResponse::Stale);
    assert_eq!(stale, "Finished @12 0 [0 Finished, 1 Finished] None 1");
    fixture.show(13, "Running", &json!({"recordedRows": 1}));
    assert_eq!(fixture.store(14), "Finished @13 1 [1 Finished] None 1");
}

#[test]
fn a_restarted_agent_resumes_at_the_recorded_rows() {
    let mut fixture = ManagerFixture::recovered_pilot(None);
    fixture.read(0, &[(0, 0), (1, 0), (2, 0)], Some(3), 0);
    assert_eq!(fixture.show_recorded(20, 2, 0), "update pod 0");
    assert_eq!(fixture.store(21), "Running @any 2 [2 Finished] Some(3) 0");
}

#[test]
fn rows_that_are_read_twice_count_once() {
    let mut fixture = ManagerFixture::pilot();
    fixture.read(0, &[(0, 0)], Some(1), 0);
    fixture.read(0, &[(0, 0), (1, 0)], None, 1);
    let both = "Running @any 0 [0 Finished, 1 Finished] None 1";
    assert_eq!(fixture.store(13), both);
}

#[test]
fn an_index_that_ends_with_its_pilot_has_no_success() {
    let stopped = RunExit {
        stopped: Some(StopReason::AgentStopped),
        ..exited(0)
    };
    for (end, state, reason) in [
        (exited(0), "Finished", "SupervisorLost"),
        (end(ExitCause::SupervisorLost), "Failed", "SupervisorLost"),
        (stopped, "Killed", StopReason::AgentStopped.reason()),
    ] {
        let mut fixture = ManagerFixture::pilot();
        fixture.read(0, &[(0, 0)], Some(1), 0);
        fixture.run(0, RunEvent::Ended(end));
        let wanted = format!("{state} @12 0 [0 Finished, 1 {reason}] None 0");
        assert_eq!(fixture.store(13), wanted);
    }
}

#[test]
fn rows_keep_their_numbers_after_a_reboot() {
    let lost = lost_exit(DowntimeCause::Rebooted, Some(STARTED), 9_000_000);
    let mut fixture = ManagerFixture::recovered_pilot(Some(lost));
    fixture.read(0, &[(0, 0), (1, 0)], Some(2), 0);
    fixture.show_recorded(20, 1, 0);
    let reason = StopReason::AgentRebooted.reason();
    let wanted = format!("Killed @20 1 [1 Finished, 2 {reason}] None 0");
    assert_eq!(fixture.store(21), wanted);
}

#[test]
fn a_pilot_whose_journal_fails_has_no_success() {
    let mut fixture = ManagerFixture::pilot();
    fixture.read(0, &[(0, 0)], Some(1), 0);
    fixture.note_pilot(RunNote::JournalFault("I/O error".to_owned()));
    fixture.run(0, RunEvent::Ended(exited(0)));
    assert_eq!(fixture.store(13), "Failed @12 0 [0 Finished] None 0");
}

#[test]
fn a_pilot_that_is_stopped_for_its_journal_says_that_rows_may_be_missing() {
    let mut fixture = ManagerFixture::pilot();
    fixture.note_pilot(RunNote::JournalFault("I/O error".to_owned()));
    let evicted = RunExit {
        stopped: Some(StopReason::Evicted),
        ..exited(143)
    };
    fixture.run(0, RunEvent::Ended(evicted));
    let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    assert_eq!(batch[0].status["reason"], "JournalFailed");
}

#[test]
fn an_index_that_a_shutdown_has_signalled_before_its_supervisor_has_not_failed() {
    let lost = lost_exit(DowntimeCause::Rebooted, Some(STARTED), 9_000_000);
    let mut fixture = ManagerFixture::recovered_pilot(Some(lost));
    let cause = ExitCause::Signaled {
        signal: 15,
        out_of_memory: false,
    };
    let signalled = IndexExit {
        id: run_of(0),
        exit: RunExit { cause, ..exited(0) },
        killed: None,
    };
    let update = JournalUpdate {
        ended: vec![signalled],
        ..JournalUpdate::default()
    };
    fixture.note_pilot(RunNote::Journal(0, update));
    fixture.show_recorded(20, 0, 0);
    assert_eq!(fixture.store(21), "Killed @20 0 [0 AgentRebooted] None 0");
}
