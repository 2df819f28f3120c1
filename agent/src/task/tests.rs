//! Table and scenario tests of the run state machine and the task manager.
#![allow(
    clippy::too_many_lines,
    reason = "a scenario reads best as one function"
)]

mod faults;
mod finished;
mod groups;
mod pilots;
mod restored;

use std::fmt::Write;

use serde_json::json;
use stoa_manifests::lifecycle::TaskState;
use stoa_runtime::exit::ToleratedInterruptions;
use stoa_runtime::stop::KillStage;
use stoa_runtime::{
    DowntimeCause, Kill, RunDiskState, RunSpec, StartBlocker, StopReason, lost_exit,
    reinterpret_exit,
};

use super::run::RunAction;
use super::*;

const STARTED: Started = Started {
    pid: 7,
    ticks: 70,
    at_us: 1_000_000,
};

fn end(cause: ExitCause) -> RunExit {
    RunExit::new(cause, Some(1_000_000), 2_000_000)
}

fn exited(code: i32) -> RunExit {
    end(ExitCause::Exited {
        code,
        out_of_memory: false,
    })
}

/// A kill that a user requested.
fn kill_by(deadline_ms: u64) -> Kill {
    Kill {
        deadline_ms,
        stop: StopReason::Requested,
    }
}

fn describe_state(run: &RunState) -> String {
    match run {
        RunState::Waiting { checkpointed } => {
            let found = if *checkpointed { " on disk" } else { "" };
            format!("Waiting{found}")
        }
        RunState::Accepted { kill } => format!("Accepted{}", kill.map_or("", |_| "+kill")),
        RunState::Held => "Held".to_owned(),
        RunState::Fetching { .. } => "Fetching".to_owned(),
        RunState::Launching { kill, .. } => {
            format!(
                "Launching{}",
                kill.map_or(String::new(), |kill| format!("+kill {}", kill.deadline_ms))
            )
        }
        RunState::Aborting { .. } => "Settling".to_owned(),
        RunState::Running { .. } => "Running".to_owned(),
        RunState::Killing { kill, stage, .. } => {
            let stage = match stage {
                KillStage::Signaled => "",
                KillStage::TooLate => " too late",
                KillStage::Forced => " forced",
            };
            format!("Killing {}{stage}", kill.deadline_ms)
        }
        RunState::Ended { killed, .. } => format!("Ended{}", killed.map_or("", |_| " killed")),
        RunState::Reported { .. } => "Reported".to_owned(),
    }
}

fn describe_action(action: &RunAction) -> String {
    match action {
        RunAction::Checkpoint => "checkpoint".to_owned(),
        RunAction::Fetch => "fetch".to_owned(),
        RunAction::Spawn => "spawn".to_owned(),
        RunAction::Abort(_) => "settle".to_owned(),
        RunAction::Terminate(kill) => format!("terminate by {}", kill.deadline_ms),
        RunAction::Destroy(_) => "destroy".to_owned(),
        RunAction::WakeAt(at_ms) => format!("wake {at_ms}"),
        RunAction::MarkReported => "mark".to_owned(),
    }
}

/// Every state × every event at time 1,000. Transitions that change nothing are omitted.
const TRANSITIONS: &str = "\
Waiting × turn → Accepted; checkpoint
Waiting × started → Running
Waiting × ended → Ended
Waiting × kill → Settling; settle
Waiting on disk × turn → Launching; spawn
Waiting on disk × started → Running
Waiting on disk × ended → Ended
Waiting on disk × kill → Settling; settle
Accepted × checkpointed → Launching; spawn
Accepted × checkpointed, lacks files → Fetching; fetch
Accepted × started → Running
Accepted × ended → Ended
Accepted × kill → Accepted+kill
Accepted+kill × checkpointed → Settling; settle
Accepted+kill × checkpointed, lacks files → Settling; settle
Accepted+kill × started → Killing 1000; terminate by 1000, wake 1000
Accepted+kill × ended → Ended killed
Held × confirmed → Waiting on disk
Held × confirmed, lacks files → Fetching; fetch
Held × started → Running
Held × ended → Ended
Held × kill → Settling; settle
Fetching × fetched → Waiting on disk
Fetching × started → Running
Fetching × ended → Ended
Fetching × kill → Settling; settle
Launching × started → Running
Launching × ended → Ended
Launching × kill → Launching+kill 1050; wake 5000
Launching+kill 1090 × started → Killing 1090; terminate by 1090, wake 1090
Launching+kill 1090 × ended → Ended killed
Launching+kill 1090 × kill → Launching+kill 1050; wake 5000
Settling × started → Killing 1000; terminate by 1000, wake 1000
Settling × ended → Ended
Running × ended → Ended
Running × kill → Killing 1050; terminate by 1050, wake 1050
Killing 1000 × ended → Ended killed
Killing 1000 × too late → Killing 1000 too late
Killing 1000 × tick → Killing 2000 forced; destroy, wake 2000
Killing 5000 × ended → Ended killed
Killing 5000 × kill → Killing 1050; wake 1050
Killing 5000 × too late → Killing 5000 too late
Killing 1000 too late × ended → Ended
Killing 1000 too late × tick → Killing 2000 too late; destroy, wake 2000
Killing 900 forced × ended → Ended killed
Killing 900 forced × tick → Killing 2000 forced; destroy, wake 2000
Ended × acknowledged → Reported; mark
Ended killed × acknowledged → Reported; mark
Reported × reopened → Settling; settle
Reported × reopened → Ended killed
";

#[test]
fn transition_table() {
    let killing = |deadline_ms, stage| RunState::Killing {
        started: STARTED,
        kill: kill_by(deadline_ms),
        stage,
    };
    let runs = [
        RunState::Waiting {
            checkpointed: false,
        },
        RunState::Waiting { checkpointed: true },
        RunState::Accepted { kill: None },
        RunState::Accepted {
            kill: Some(StopReason::Requested),
        },
        RunState::Held,
        RunState::Fetching { since_ms: 0 },
        RunState::Launching {
            since_ms: 0,
            kill: None,
        },
        RunState::Launching {
            since_ms: 0,
            kill: Some(kill_by(1_090)),
        },
        RunState::Aborting {
            stop: StopReason::Requested,
        },
        RunState::Running { started: STARTED },
        killing(1_000, KillStage::Signaled),
        killing(5_000, KillStage::Signaled),
        killing(1_000, KillStage::TooLate),
        killing(900, KillStage::Forced),
        RunState::Ended {
            end: exited(0),
            killed: None,
        },
        RunState::Ended {
            end: exited(0),
            killed: Some(StopReason::Requested),
        },
        RunState::Reported {
            end: None,
            killed: None,
        },
        RunState::Reported {
            end: Some(exited(0)),
            killed: Some(StopReason::Requested),
        },
    ];
    let kill = RunEvent::Kill {
        grace_ms: 50,
        stop: StopReason::Requested,
    };
    let events = [
        ("turn", RunEvent::SlotGranted),
        (
            "checkpointed",
            RunEvent::Checkpointed { needs_fetch: false },
        ),
        (
            "checkpointed, lacks files",
            RunEvent::Checkpointed { needs_fetch: true },
        ),
        ("confirmed", RunEvent::Confirmed { needs_fetch: false }),
        (
            "confirmed, lacks files",
            RunEvent::Confirmed { needs_fetch: true },
        ),
        ("fetched", RunEvent::Fetched),
        ("started", RunEvent::Started(STARTED)),
        ("ended", RunEvent::Ended(exited(0))),
        ("kill", kill),
        ("too late", RunEvent::TooLate),
        ("tick", RunEvent::Tick),
        ("acknowledged", RunEvent::Acknowledged),
        ("reopened", RunEvent::Reopened),
    ];
    let mut table = String::new();
    for run in &runs {
        for (name, event) in &events {
            let (after, actions) = run.clone().step(event.clone(), 1_000);
            let actions: Vec<String> = actions.iter().map(describe_action).collect();
            if after == *run && actions.is_empty() {
                continue;
            }
            write!(
                table,
                "{} × {name} → {}",
                describe_state(run),
                describe_state(&after)
            )
            .unwrap();
            let colon = if actions.is_empty() { "" } else { "; " };
            writeln!(table, "{colon}{}", actions.join(", ")).unwrap();
        }
    }
    assert_eq!(table, TRANSITIONS);
}

#[test]
fn a_kill_ends_a_launch_that_hangs() {
    let launching = |kill| RunState::Launching {
        since_ms: 1_000,
        kill: Some(kill_by(kill)),
    };
    let tick = |run: RunState, now_ms| {
        let (after, actions) = run.step(RunEvent::Tick, now_ms);
        let actions: Vec<String> = actions.iter().map(describe_action).collect();
        format!("{}: {}", describe_state(&after), actions.join(", "))
    };
    assert_eq!(tick(launching(1_050), 5_999), "Launching+kill 1050: ");
    let forced = "Launching+kill 7000: destroy, wake 7000";
    assert_eq!(tick(launching(1_050), 6_000), forced);
    assert_eq!(tick(launching(9_000), 6_000), "Launching+kill 9000: ");
}

#[test]
fn the_state_is_recovered_from_the_files_of_a_run() {
    let none = RunDiskState::default();
    let claimed = RunDiskState {
        claimed: true,
        ..RunDiskState::default()
    };
    let running = RunDiskState {
        started: Some(STARTED),
        ..claimed.clone()
    };
    let ended = RunDiskState {
        end: Some(exited(1)),
        ..running.clone()
    };
    let table = [
        (none, "Held", 0),
        (claimed.clone(), "Launching", 1),
        (
            RunDiskState {
                kill: Some(kill_by(1_500)),
                ..claimed
            },
            "Launching+kill 1500",
            1,
        ),
        (running.clone(), "Running", 0),
        (
            RunDiskState {
                kill: Some(kill_by(1_500)),
                ..running
            },
            "Killing 1500",
            2,
        ),
        (ended.clone(), "Ended", 0),
        (
            RunDiskState {
                kill: Some(kill_by(9)),
                ..ended.clone()
            },
            "Ended killed",
            0,
        ),
        (
            RunDiskState {
                reported: true,
                ..ended
            },
            "Reported",
            0,
        ),
        (
            RunDiskState {
                reported: true,
                ..RunDiskState::default()
            },
            "Reported",
            0,
        ),
    ];
    for (evidence, wanted, actions) in table {
        let (run, does) = recover(evidence.clone(), 1_000);
        assert_eq!(
            (describe_state(&run).as_str(), does.len()),
            (wanted, actions),
            "{evidence:?}"
        );
    }
}

#[test]
fn exits_map_to_terminal_statuses() {
    let exited = |code, out_of_memory| ExitCause::Exited {
        code,
        out_of_memory,
    };
    let signaled = |signal, out_of_memory| ExitCause::Signaled {
        signal,
        out_of_memory,
    };
    let launch = ExitCause::NotLaunched {
        code: 127,
        message: "no".to_owned(),
    };
    let invalid = ExitCause::Invalid {
        message: "x".to_owned(),
    };
    let unfetched = ExitCause::NotFetched {
        message: "x".to_owned(),
    };
    let unstarted = |stop| ExitCause::KilledBeforeStart { stop };
    let (person, change) = (Some(StopReason::Requested), Some(StopReason::SpecChanged));
    let agent = Some(StopReason::AgentStopped);
    let table = [
        (exited(0, false), None, "Finished - Some(0)"),
        (exited(3, false), None, "Failed CommandFailed Some(3)"),
        (exited(3, true), None, "Failed MemoryLimit Some(3)"),
        (signaled(9, true), None, "Failed MemoryLimit Some(137)"),
        (exited(0, false), person, "Killed KillRequested Some(0)"),
        (exited(0, false), change, "Killed SpecChanged Some(0)"),
        (exited(0, false), agent, "Killed AgentStopped Some(0)"),
        (
            signaled(15, false),
            person,
            "Killed KillRequested Some(143)",
        ),
        (signaled(15, false), change, "Killed SpecChanged Some(143)"),
        (signaled(15, false), agent, "Killed AgentStopped Some(143)"),
        (launch, None, "Failed LaunchFailed Some(127)"),
        (
            unstarted(StopReason::Requested),
            None,
            "Killed KillRequested None",
        ),
        (
            unstarted(StopReason::SpecChanged),
            None,
            "Killed SpecChanged None",
        ),
        (
            unstarted(StopReason::AgentStopped),
            None,
            "Killed AgentStopped None",
        ),
        // Even if it exits with 0 on the stop signal.
        (
            exited(0, false),
            Some(StopReason::Unhealthy),
            "Failed Unhealthy Some(0)",
        ),
        (
            signaled(15, false),
            Some(StopReason::DeadlineExceeded),
            "Failed DeadlineExceeded Some(143)",
        ),
        (
            ExitCause::NotProvisioned {
                obstacle: StartBlocker::Image,
                message: "x".to_owned(),
            },
            None,
            "Failed ErrImagePull None",
        ),
        (
            ExitCause::SupervisorLost,
            None,
            "Failed SupervisorLost None",
        ),
        (ExitCause::SupervisorLost, agent, "Killed AgentStopped None"),
        (ExitCause::AgentRebooted, None, "Killed AgentRebooted None"),
        (
            ExitCause::AgentRebooted,
            person,
            "Killed KillRequested None",
        ),
        (ExitCause::Forgotten, None, "Lost TaskUnknown None"),
        (invalid, None, "Error TaskInvalid None"),
        (unfetched, None, "Failed FetchFailed None"),
    ];
    let brief = |end: &RunExit, killed| {
        let verdict = end.terminal_status(killed, ToleratedInterruptions::default());
        let reason = verdict.reason.unwrap_or("-");
        format!("{} {reason} {:?}", verdict.state, verdict.exit_code)
    };
    for (cause, killed, wanted) in table {
        let end = end(cause);
        assert_eq!(brief(&end, killed), wanted, "{end:?} {killed:?}");
    }
    let mut of_host = end(signaled(9, false));
    of_host.host_out_of_memory = true;
    let wanted = "Failed MachineOutOfMemory Some(137)";
    assert_eq!(brief(&of_host, None), wanted);
}

#[test]
fn exits_during_agent_downtime_are_reinterpreted() {
    let signaled = |signal| {
        end(ExitCause::Signaled {
            signal,
            out_of_memory: false,
        })
    };
    // A service that exits cleanly because the host is shutting down.
    let reported = RunExit {
        stopped: Some(StopReason::AgentStopped),
        ..exited(0)
    };
    let of_manager = RunExit {
        host_out_of_memory: true,
        ..signaled(9)
    };
    let ends = [
        signaled(15),
        signaled(9),
        signaled(11),
        exited(0),
        reported,
        of_manager,
    ];
    let table = [
        (
            DowntimeCause::Crashed,
            "SupervisorLost: CommandSignaled CommandSignaled CommandSignaled - AgentStopped MachineOutOfMemory",
        ),
        (
            DowntimeCause::Stopped,
            "AgentStopped: AgentStopped AgentStopped CommandSignaled - AgentStopped MachineOutOfMemory",
        ),
        (
            DowntimeCause::Restarted,
            "AgentRebooted: AgentRebooted AgentRebooted CommandSignaled - AgentRebooted MachineOutOfMemory",
        ),
        (
            DowntimeCause::Rebooted,
            "AgentRebooted: AgentRebooted AgentRebooted CommandSignaled - AgentRebooted MachineOutOfMemory",
        ),
    ];
    let reason = |end: RunExit| {
        end.terminal_status(None, ToleratedInterruptions::default())
            .reason
            .unwrap_or("-")
    };
    for (absence, wanted) in table {
        let found = ends
            .clone()
            .map(|end| reason(reinterpret_exit(end, absence)));
        let lost = reason(lost_exit(absence, Some(STARTED), 2_000_000));
        assert_eq!(
            format!("{lost}: {}", found.join(" ")),
            wanted,
            "{absence:?}"
        );
    }
}

#[test]
fn run_ids_are_safe_file_names() {
    let id = RunId::new("0b1c-2", 3).unwrap();
    assert_eq!(id.to_string().parse::<RunId>().unwrap(), id);
    for bad in ["", "../x", "a/b", "a.b", "ä", &"x".repeat(65)] {
        assert_eq!(RunId::new(bad, 0), None, "{bad:?}");
    }
    for bad in ["", "a", ".1", "a.", "a.-1", "a.b.1", "a.99999999999"] {
        assert!(bad.parse::<RunId>().is_err(), "{bad:?}");
    }
}

/// A task manager with helpers for driving it.
struct ManagerFixture {
    manager: TaskManager,
    now_ms: u64,
}

fn observed_task(
    attempt: u32,
    version: u64,
    state: &str,
    more: &serde_json::Value,
) -> ObservedTask {
    let mut task = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task",
        "metadata": {"name": "t", "namespace": "n", "uid": "u", "resourceVersion": version.to_string()},
        "spec": {"framework": "f", "command": ["true"], "agent": "a1", "env": {"HOME": "/h", "STOA_TASK": "x"}},
        "status": {"state": state, "attempt": attempt},
    });
    json_merge(&mut task, more);
    ObservedTask::new(serde_json::from_value(task).unwrap()).unwrap()
}

fn json_merge(into: &mut serde_json::Value, more: &serde_json::Value) {
    match (into, more) {
        (serde_json::Value::Object(into), serde_json::Value::Object(more)) => {
            for (key, value) in more {
                json_merge(into.entry(key).or_insert(json!(null)), value);
            }
        }
        (into, more) => *into = more.clone(),
    }
}

impl ManagerFixture {
    fn new() -> Self {
        let settings = TaskManagerSettings {
            agent: "a1".to_owned(),
            sandboxes: "/s".into(),
            pids_max: 64,
            retention_ms: 60_000,
            mesos: MesosEnvironment::default(),
        };
        Self {
            manager: TaskManager::new(settings),
            now_ms: 1_000,
        }
    }

    /// Handles one event and describes its effects. No run has rows.
    fn handle(&mut self, event: Event) -> String {
        let mut effects = self.manager.handle(event, self.now_ms);
        for (id, _) in self.manager.deleted_runs(None) {
            effects.extend(self.manager.handle(Event::HasNoRows(id), self.now_ms));
        }
        let word = |effect: &Effect| match effect {
            Effect::Checkpoint(id, _) => format!("checkpoint {}", id.attempt()),
            Effect::Fetch(id) => format!("fetch {}", id.attempt()),
            Effect::ManageContainers(id) => format!("manage {}", id.attempt()),
            Effect::UpdateSpec(id, _) => format!("update pod {}", id.attempt()),
            Effect::Spawn(id) => format!("spawn {}", id.attempt()),
            Effect::Abort(id, _, ExitCause::KilledBeforeStart { stop }) => {
                format!("settle {} KilledBeforeStart {stop:?}", id.attempt())
            }
            Effect::Abort(id, _, cause) => format!("settle {} {cause:?}", id.attempt()),
            Effect::Terminate(id, kill) => {
                format!("terminate {} by {}", id.attempt(), kill.deadline_ms)
            }
            Effect::Destroy(id, _) => format!("destroy {}", id.attempt()),
            Effect::MarkReported(id) => format!("mark {}", id.attempt()),
            Effect::Remove(id) => format!("remove {}", id.attempt()),
            Effect::KeepOutput(_, namespace, name) => format!("keep {namespace}/{name}"),
        };
        effects.iter().map(word).collect::<Vec<_>>().join(", ")
    }

    fn observe(&mut self, attempt: u32, version: u64, state: &str) -> String {
        self.handle(Event::Observed(Box::new(observed_task(
            attempt,
            version,
            state,
            &json!({}),
        ))))
    }

    fn run(&mut self, attempt: u32, event: RunEvent) -> String {
        self.handle(Event::Run(RunId::new("u", attempt).unwrap(), event))
    }

    fn prepared(&mut self, attempt: u32) -> String {
        self.handle(Event::Prepared(
            RunId::new("u", attempt).unwrap(),
            vec!["mem: no".to_owned()],
        ))
    }

    /// Returns the states that are reported now, and responds that they were stored as `version`.
    fn report(&mut self, version: u64) -> String {
        let Some(batch) = self.manager.take_reports(self.now_ms) else {
            return String::new();
        };
        let reported: Vec<String> = batch
            .iter()
            .map(|r| format!("{} {}", r.id.attempt(), r.state()))
            .collect();
        let responses = batch
            .into_iter()
            .map(|r| (r, ReportResponse::Stored { version }))
            .collect();
        let effects = self.handle(Event::ReportResponses(responses));
        [reported.join(", "), effects].join("; ")
    }

    /// Creates a running first attempt, reported as Running in version 12.
    fn running() -> Self {
        let mut fixture = Self::new();
        assert_eq!(fixture.observe(0, 10, "Staging"), "checkpoint 0");
        assert_eq!(fixture.report(11), "");
        assert_eq!(fixture.prepared(0), "spawn 0");
        assert_eq!(
            fixture.report(11),
            "",
            "a quick launch is not worth a report"
        );
        assert_eq!(fixture.run(0, RunEvent::Started(STARTED)), "");
        assert_eq!(fixture.report(12), "0 Running; ");
        fixture
    }
}

#[test]
fn a_task_from_binding_to_its_end() {
    let mut fixture = ManagerFixture::running();
    assert_eq!(fixture.observe(0, 12, "Running"), "");
    assert_eq!(fixture.report(13), "", "nothing is said twice");
    assert_eq!(fixture.run(0, RunEvent::Ended(exited(0))), "");
    assert!(fixture.manager.is_busy());
    assert_eq!(fixture.report(13), "0 Finished; mark 0");
    assert!(!fixture.manager.is_busy());
    assert_eq!(fixture.observe(0, 13, "Finished"), "");
    assert_eq!(fixture.handle(Event::Deleted("u".to_owned())), "");
    fixture.now_ms += 60_000;
    assert_eq!(fixture.handle(Event::Tick), "remove 0");
}

#[test]
fn a_report_has_the_full_status_and_a_version_precondition() {
    let mut fixture = ManagerFixture::new();
    let bound = json!({"status": {"conditions": [{"type": "Scheduled", "status": "True"}]}});
    fixture.handle(Event::Observed(Box::new(observed_task(
        0, 10, "Staging", &bound,
    ))));
    fixture.prepared(0);
    fixture.run(0, RunEvent::Ended(exited(3)));
    let batch = fixture.manager.take_reports(1_000).unwrap();
    assert_eq!(
        (batch.len(), batch[0].version, batch[0].name.as_str()),
        (1, 10, "t")
    );
    let failed = |kind: &str, status: &str| {
        json!({"type": kind, "status": status, "reason": "CommandFailed",
               "message": "the command exited with code 3", "lastTransitionTime": "1970-01-01T00:00:02Z"})
    };
    let conditions = json!([
        {"type": "Scheduled", "status": "True"},
        {"type": "Started", "status": "True", "lastTransitionTime": "1970-01-01T00:00:01Z"},
        failed("Complete", "False"),
        failed("Failed", "True"),
    ]);
    let wanted = json!({
        "state": "Failed", "source": "Agent", "agent": "a1", "reason": "CommandFailed",
        "message": "the command exited with code 3", "exitCode": 3, "signal": null,
        "startedAt": "1970-01-01T00:00:01.000000Z", "finishedAt": "1970-01-01T00:00:02.000000Z",
        "notEnforced": ["mem: no"], "conditions": conditions,
    });
    assert_eq!(batch[0].status, wanted);
    assert_eq!(
        fixture.manager.take_reports(1_000),
        None,
        "one batch is under way at a time"
    );
}

#[test]
fn a_slow_launch_is_reported_as_starting() {
    let mut fixture = ManagerFixture::new();
    fixture.observe(0, 10, "Staging");
    fixture.prepared(0);
    assert_eq!(fixture.manager.wake_ms(), Some(1_200));
    fixture.now_ms = 1_200;
    assert_eq!(fixture.handle(Event::Tick), "");
    assert_eq!(fixture.report(11), "0 Starting; ");
}

#[test]
fn a_delete_kills_with_grace_and_then_by_force() {
    let mut fixture = ManagerFixture::running();
    let deleted = json!({
        "metadata": {"deletionTimestamp": "2024-01-01T00:00:00Z"},
        "spec": {"killPolicy": {"gracePeriod": "5s"}},
    });
    let event = Event::Observed(Box::new(observed_task(0, 13, "Running", &deleted)));
    assert_eq!(fixture.handle(event), "terminate 0 by 6000");
    assert_eq!(fixture.report(14), "0 Killing; ");
    fixture.now_ms = 6_000;
    assert_eq!(fixture.handle(Event::Tick), "destroy 0");
    let killed = end(ExitCause::Signaled {
        signal: 9,
        out_of_memory: false,
    });
    assert_eq!(fixture.run(0, RunEvent::Ended(killed)), "");
    assert_eq!(fixture.report(15), "0 Killed; mark 0");
}

#[test]
fn the_sigkill_timer_survives_a_launch_timer_for_the_same_time() {
    let mut fixture = ManagerFixture::new();
    fixture.observe(0, 10, "Staging");
    fixture.prepared(0);
    let killed = json!({"spec": {"killed": true, "killPolicy": {"gracePeriod": "5s"}}});
    let event = Event::Observed(Box::new(observed_task(0, 11, "Staging", &killed)));
    assert_eq!(fixture.handle(event), "");
    assert_eq!(
        fixture.run(0, RunEvent::Started(STARTED)),
        "terminate 0 by 6000"
    );
    // The timer for a slow launch.
    fixture.now_ms = 1_200;
    assert_eq!(fixture.handle(Event::Tick), "");
    assert_eq!(fixture.manager.wake_ms(), Some(6_000));
    fixture.now_ms = 6_000;
    assert_eq!(fixture.handle(Event::Tick), "destroy 0");
}

#[test]
fn a_kill_before_the_start_is_persisted_first() {
    let mut fixture = ManagerFixture::new();
    let killed = json!({"spec": {"killed": true}});
    let event = Event::Observed(Box::new(observed_task(0, 10, "Staging", &killed)));
    assert_eq!(
        fixture.handle(event),
        "settle 0 KilledBeforeStart Requested"
    );
    assert_eq!(fixture.report(11), "", "not said before it is on disk");
    let stop = StopReason::Requested;
    let end = RunExit::without_start(ExitCause::KilledBeforeStart { stop }, 5);
    fixture.run(0, RunEvent::Ended(end));
    assert_eq!(fixture.report(11), "0 Killed; mark 0");
}

#[test]
fn the_state_is_reported_again_if_the_stored_one_differs() {
    let mut fixture = ManagerFixture::running();
    assert_eq!(fixture.observe(0, 20, "Unreachable"), "");
    assert_eq!(fixture.report(21), "0 Running; ");
    assert_eq!(fixture.observe(0, 19, "Staging"), "", "a stale version");
    assert_eq!(fixture.report(22), "");
}

#[test]
fn a_stale_report_waits_for_the_next_version() {
    let mut fixture = ManagerFixture::running();
    fixture.run(0, RunEvent::Ended(exited(0)));
    let batch = fixture.manager.take_reports(1_000).unwrap();
    let responses = batch
        .into_iter()
        .map(|report| (report, ReportResponse::Stale))
        .collect();
    assert_eq!(fixture.handle(Event::ReportResponses(responses)), "");
    assert_eq!(fixture.report(14), "", "the same would fail the same way");
    fixture.observe(0, 15, "Running");
    assert_eq!(fixture.report(16), "0 Finished; mark 0");
}

#[test]
fn a_rejected_report_is_retried_with_backoff() {
    let mut fixture = ManagerFixture::running();
    fixture.now_ms = 2_000;
    fixture.handle(Event::Tick);
    fixture.run(0, RunEvent::Ended(exited(0)));
    for pause_s in [1, 2, 4, 8, 16, 32, 60, 60] {
        let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
        let message = "no".to_owned();
        let refused = ReportResponse::Refused { message };
        let responses = batch.into_iter().map(|r| (r, refused.clone())).collect();
        assert_eq!(fixture.handle(Event::ReportResponses(responses)), "");
        assert_eq!(fixture.report(14), "");
        assert_eq!(
            fixture.manager.wake_ms(),
            Some(fixture.now_ms + pause_s * 1_000)
        );
        fixture.now_ms += pause_s * 1_000 - 1;
        fixture.handle(Event::Tick);
        assert_eq!(fixture.report(14), "", "not before its time");
        fixture.now_ms += 1;
        fixture.handle(Event::Tick);
    }
    assert_eq!(fixture.report(14), "0 Finished; mark 0");
}

#[test]
fn a_new_state_skips_the_backoff_of_a_rejected_report() {
    let mut fixture = ManagerFixture::running();
    fixture.observe(0, 20, "Unreachable");
    let batch = fixture.manager.take_reports(1_000).unwrap();
    assert_eq!(batch[0].state().to_string(), "Running");
    let message = "no".to_owned();
    let refused = ReportResponse::Refused { message };
    let responses = batch.into_iter().map(|r| (r, refused.clone())).collect();
    fixture.handle(Event::ReportResponses(responses));
    assert_eq!(fixture.report(21), "");
    fixture.run(0, RunEvent::Ended(exited(0)));
    assert_eq!(fixture.report(21), "0 Finished; mark 0");
}

#[test]
fn a_later_attempt_stops_the_earlier_one() {
    let mut fixture = ManagerFixture::running();
    assert_eq!(fixture.observe(1, 30, "Staging"), "terminate 0 by 4000");
    assert_eq!(
        fixture.observe(0, 31, "Running"),
        "",
        "late word of the first attempt"
    );
    assert_eq!(
        fixture.run(0, RunEvent::Ended(exited(0))),
        "mark 0, checkpoint 1"
    );
    fixture.prepared(1);
    fixture.run(1, RunEvent::Started(STARTED));
    assert_eq!(
        fixture.report(32),
        "1 Running; ",
        "the first attempt's exit is not reported"
    );
}

#[test]
fn a_later_attempt_starts_after_the_earlier_has_ended() {
    let killed = json!({"spec": {"killed": true}});
    let kill = Event::Observed(Box::new(observed_task(1, 31, "Staging", &killed)));
    let ended = || Event::Run(RunId::new("u", 0).unwrap(), RunEvent::Ended(exited(0)));
    let again = Event::Observed(Box::new(observed_task(1, 31, "Staging", &json!({}))));
    let third = Event::Observed(Box::new(observed_task(2, 31, "Staging", &json!({}))));
    let given_up = "settle 1 KilledBeforeStart Requested";
    let table = [
        (vec![ended()], "mark 0, checkpoint 1"),
        (vec![again, ended()], "; mark 0, checkpoint 1"),
        (
            vec![kill, ended()],
            "settle 1 KilledBeforeStart Requested; mark 0",
        ),
        (vec![Event::Deleted("u".to_owned())], given_up),
        (
            vec![Event::KillAll(8_000), ended()],
            "settle 1 KilledBeforeStart AgentStopped; mark 0",
        ),
        (
            vec![third, ended()],
            "settle 1 KilledBeforeStart Requested; mark 0",
        ),
    ];
    for (events, wanted) in table {
        let mut fixture = ManagerFixture::running();
        assert_eq!(fixture.observe(1, 30, "Staging"), "terminate 0 by 4000");
        let found: Vec<String> = events.iter().map(|e| fixture.handle(e.clone())).collect();
        assert_eq!(found.join("; "), wanted, "{events:?}");
    }
}

fn named_spec() -> RunSpec {
    RunSpec::empty(&observed_task(0, 1, "Staging", &json!({})).task)
}

#[test]
fn a_task_that_has_lost_its_checkpoint_is_not_started_again() {
    let (mut fixture, id) = (ManagerFixture::new(), RunId::new("u", 0).unwrap());
    let lost = (RunSpec::default(), RunDiskState::default());
    fixture.manager.adopt(&id, lost.0, lost.1, 1_000);
    assert_eq!(fixture.observe(0, 10, "Staging"), "settle 0 AgentRebooted");
}

#[test]
fn a_held_run_waits_for_the_earlier_attempt_too() {
    let mut fixture = ManagerFixture::running();
    let id = RunId::new("u", 1).unwrap();
    let held = (named_spec(), RunDiskState::default());
    fixture.manager.adopt(&id, held.0, held.1, 1_000);
    assert_eq!(fixture.observe(1, 30, "Staging"), "terminate 0 by 4000");
    let effects = fixture.run(0, RunEvent::Ended(exited(0)));
    assert_eq!(effects, "mark 0, spawn 1");
}

/// A task with a file that has not been fetched yet.
fn with_file() -> serde_json::Value {
    json!({"spec": {"uris": [{"value": "http://h/f"}], "resources": {"disk": "1Mi"}}})
}

#[test]
fn files_are_fetched_before_launch_without_blocking_other_runs() {
    let mut fixture = ManagerFixture::new();
    let bound = Event::Observed(Box::new(observed_task(0, 10, "Staging", &with_file())));
    assert_eq!(fixture.handle(bound), "checkpoint 0");
    assert_eq!(fixture.prepared(0), "fetch 0");
    for n in 0..LAUNCHES_MAX {
        let mut other = observed_task(0, 10, "Staging", &json!({}));
        other.id = RunId::new(&format!("t{n:02}"), 0).unwrap();
        let begins = fixture.handle(Event::Observed(Box::new(other)));
        assert_eq!(begins, "checkpoint 0", "{n}");
    }
    fixture.now_ms += 200;
    fixture.handle(Event::Tick);
    let id = RunId::new("u", 0).unwrap();
    let note = RunNote::Message(Some("fetching f".to_owned()));
    fixture.handle(Event::Note(id, note));
    let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    let reported = &batch[0].status;
    assert_eq!(
        (&reported["state"], &reported["message"]),
        (&json!("Starting"), &json!("fetching f"))
    );
    assert_eq!(
        fixture.run(0, RunEvent::Fetched),
        "",
        "it lines up for its launch"
    );
}

#[test]
fn a_kill_does_not_wait_for_files_and_a_new_agent_fetches_them_again() {
    let mut fixture = ManagerFixture::new();
    let bound = || observed_task(0, 10, "Staging", &with_file());
    let id = RunId::new("u", 0).unwrap();
    let spec = RunSpec::new(&bound().task, &id, "a1", "/s".as_ref(), 64).unwrap();
    assert_eq!(spec.files.bytes_max, Some(1 << 20));
    fixture
        .manager
        .adopt(&id, spec, RunDiskState::default(), 1_000);
    assert_eq!(
        fixture.handle(Event::Observed(Box::new(bound()))),
        "fetch 0"
    );
    let settled = "settle 0 KilledBeforeStart Requested";
    assert_eq!(fixture.handle(Event::Deleted("u".to_owned())), settled);
    assert_eq!(fixture.run(0, RunEvent::Fetched), "");
}

#[test]
fn the_disk_request_limits_fetched_files_except_for_mesos_tasks() {
    for (more, expected) in [
        (json!({}), Some(1 << 20)),
        (json!({"limits": {"disk": "2Mi"}}), Some(2 << 20)),
        (json!({"mesos": {"task": {}}}), None),
        (
            json!({"mesos": {"task": {}}, "limits": {"disk": "2Mi"}}),
            Some(2 << 20),
        ),
    ] {
        let mut task = with_file();
        json_merge(&mut task["spec"], &more);
        let task = observed_task(0, 10, "Staging", &task).task;
        let id = RunId::new("u", 0).unwrap();
        let spec = RunSpec::new(&task, &id, "a1", "/s".as_ref(), 64).unwrap();
        assert_eq!(spec.files.bytes_max, expected, "{more}");
    }
}

/// Binds this many tasks at once. Returns the number of checkpoints started.
fn bind(fixture: &mut ManagerFixture, tasks: usize) -> usize {
    let all = (0..tasks).map(|n| {
        let uid = format!("t{n:02}");
        let mut one = observed_task(0, 10, "Staging", &json!({"metadata": {"uid": uid}}));
        one.id = RunId::new(&uid, 0).unwrap();
        one
    });
    let effects = fixture.handle(Event::Synced(all.collect()));
    effects.matches("checkpoint").count()
}

#[test]
fn concurrent_launches_are_limited_and_fifo() {
    let mut fixture = ManagerFixture::new();
    assert_eq!(bind(&mut fixture, LAUNCHES_MAX + 3), LAUNCHES_MAX);
    let id = |n: usize| RunId::new(&format!("t{n:02}"), 0).unwrap();
    let of = |effects: Vec<Effect>| match &effects[..] {
        [Effect::Checkpoint(id, _)] => id.to_string(),
        other => panic!("{other:?}"),
    };
    let manager = &mut fixture.manager;
    assert_eq!(
        manager.handle(Event::Prepared(id(0), vec![]), 1_000),
        [Effect::Spawn(id(0))],
        "it keeps its slot until the command runs"
    );
    let started = Event::Run(id(0), RunEvent::Started(STARTED));
    assert_eq!(of(manager.handle(started, 1_000)), "t16.0");
    let ended = Event::Run(id(1), RunEvent::Ended(exited(0)));
    assert_eq!(of(manager.handle(ended, 1_000)), "t17.0");
    // Hung launches lose their slots.
    assert_eq!(of(manager.handle(Event::Tick, 6_000)), "t18.0");
}

#[test]
fn reports_are_delayed_only_while_runs_wait_for_a_launch_slot() {
    let mut fixture = ManagerFixture::new();
    bind(&mut fixture, LAUNCHES_MAX + 4);
    let start = |fixture: &mut ManagerFixture, n: usize| {
        let id = RunId::new(&format!("t{n:02}"), 0).unwrap();
        fixture.handle(Event::Prepared(id.clone(), vec![]));
        fixture.handle(Event::Run(id, RunEvent::Started(STARTED)));
        fixture.report(11).matches("Running").count()
    };
    assert_eq!([0, 1, 2].map(|n| start(&mut fixture, n)), [1, 0, 0]);
    fixture.now_ms += 100;
    assert_eq!(fixture.manager.wake_ms(), Some(fixture.now_ms));
    fixture.handle(Event::Tick);
    assert_eq!(fixture.report(11).matches("Running").count(), 2);
    assert_eq!([3, 4].map(|n| start(&mut fixture, n)), [1, 1]);
}

#[test]
fn a_kill_does_not_wait_for_a_launch_slot() {
    let mut fixture = ManagerFixture::running();
    let last = format!("t{LAUNCHES_MAX:02}");
    let mut all = vec![observed_task(0, 12, "Running", &json!({}))];
    all.extend((0..=LAUNCHES_MAX).map(|n| {
        let mut one = observed_task(0, 10, "Staging", &json!({}));
        one.id = RunId::new(&format!("t{n:02}"), 0).unwrap();
        one
    }));
    fixture.handle(Event::Synced(all));
    let id = RunId::new(&last, 0).unwrap();
    assert!(matches!(
        fixture.manager.run(&id),
        Some(RunState::Waiting { .. })
    ));
    assert_eq!(
        fixture.handle(Event::Deleted(last)),
        "settle 0 KilledBeforeStart Requested",
        "one that waits for its turn"
    );
    assert_eq!(
        fixture.handle(Event::Deleted("u".to_owned())),
        "terminate 0 by 4000",
        "one that runs"
    );
}

/// Sends a note for the first attempt.
fn send_note(fixture: &mut ManagerFixture, note: RunNote) {
    let id = RunId::new("u", 0).unwrap();
    assert_eq!(fixture.handle(Event::Note(id, note)), "");
}

fn message(text: &str) -> RunNote {
    RunNote::Message(Some(text.to_owned()))
}

#[test]
fn details_are_reported_once_a_second_including_the_last() {
    let mut fixture = ManagerFixture::running();
    let mut reported = Vec::new();
    // Ten changes per second for 3.5 seconds.
    for n in 0..35 {
        send_note(&mut fixture, message(&format!("step {n}")));
        if let Some(batch) = fixture.manager.take_reports(fixture.now_ms) {
            reported.push(batch[0].status["message"].as_str().unwrap().to_owned());
            let version = 13 + reported.len() as u64;
            let taken = |report| (report, ReportResponse::Stored { version });
            fixture.handle(Event::ReportResponses(
                batch.into_iter().map(taken).collect(),
            ));
        }
        fixture.now_ms += 100;
    }
    assert_eq!(reported, ["step 10", "step 21", "step 32"]);
    fixture.now_ms = 5_299;
    fixture.handle(Event::Tick);
    assert_eq!(fixture.report(20), "", "not before its time");
    assert_eq!(fixture.manager.wake_ms(), Some(5_300));
    fixture.now_ms = 5_300;
    fixture.handle(Event::Tick);
    let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    assert_eq!(batch[0].status["message"], "step 34");
}

#[test]
fn a_state_change_reports_pending_details_at_once() {
    let mut fixture = ManagerFixture::running();
    let healthy = |status: &str| {
        let condition = json!({"type": "Healthy", "status": status});
        RunNote::Condition(serde_json::from_value(condition).unwrap())
    };
    send_note(&mut fixture, healthy("True"));
    send_note(&mut fixture, message("warming up"));
    assert_eq!(fixture.report(13), "");
    fixture.run(0, RunEvent::Ended(exited(0)));
    let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    let status = &batch[0].status;
    assert_eq!(
        (&status["state"], &status["message"]),
        (&json!("Finished"), &json!(null)),
        "what it was at is past"
    );
    assert_eq!(
        status["conditions"][1],
        json!({"type": "Healthy", "status": "True"})
    );
}

#[test]
fn changes_during_agent_downtime_are_reported() {
    let status = json!({"status": {
        "source": "Agent", "agent": "a1", "startedAt": "1970-01-01T00:00:01.000000Z",
        "conditions": [{"type": "Started", "status": "True",
                        "lastTransitionTime": "1970-01-01T00:00:01Z"}],
    }});
    for (not_enforced, wanted) in [(vec![], ""), (vec!["mem: no".to_owned()], "0 Running; ")] {
        let mut fixture = ManagerFixture::new();
        let spec = RunSpec {
            name: "t".to_owned(),
            not_enforced,
            ..RunSpec::default()
        };
        let evidence = RunDiskState {
            claimed: true,
            started: Some(STARTED),
            ..RunDiskState::default()
        };
        let id = RunId::new("u", 0).unwrap();
        fixture.manager.adopt(&id, spec, evidence, 1_000);
        fixture.handle(Event::Observed(Box::new(observed_task(
            0, 12, "Running", &status,
        ))));
        assert_eq!(fixture.report(13), "");
        fixture.now_ms = 2_000;
        fixture.handle(Event::Tick);
        assert_eq!(fixture.report(13), wanted);
    }
}

#[test]
fn a_run_that_the_servers_marked_terminal_is_stopped() {
    for event in [
        Event::Synced(vec![]),
        Event::Deleted("u".to_owned()),
        Event::Observed(Box::new(observed_task(0, 30, "GoneByOperator", &json!({})))),
        Event::Observed(Box::new(observed_task(
            0,
            30,
            "Staging",
            &json!({"spec": {"agent": "a2"}}),
        ))),
    ] {
        let mut fixture = ManagerFixture::running();
        assert_eq!(
            fixture.handle(event.clone()),
            "terminate 0 by 4000",
            "{event:?}"
        );
        assert_eq!(fixture.report(31), "");
        assert_eq!(fixture.run(0, RunEvent::Ended(exited(0))), "mark 0");
        fixture.now_ms = 61_000;
        assert_eq!(fixture.handle(Event::Tick), "remove 0");
    }
}

#[test]
fn a_run_without_a_record() {
    let table = [
        ("Staging", json!({}), "checkpoint 0"),
        ("Unreachable", json!({}), "checkpoint 0"),
        (
            "Unreachable",
            json!({"status": {"startedAt": "2024-01-01T00:00:00Z"}}),
            "settle 0 Forgotten",
        ),
        // The agent's clock is behind the servers'.
        (
            "Unreachable",
            json!({"status": {
                "startedAt": "2024-01-01T00:00:00Z",
                "boundAt": "2024-01-01T00:00:09Z",
            }}),
            "settle 0 Forgotten",
        ),
        ("Running", json!({}), "settle 0 Forgotten"),
        ("Finished", json!({}), ""),
        (
            "Staging",
            json!({"spec": {"command": []}}),
            r#"settle 0 Invalid { message: "spec.command: names no program" }"#,
        ),
    ];
    for (state, more, wanted) in table {
        let event = Event::Observed(Box::new(observed_task(0, 10, state, &more)));
        assert_eq!(
            ManagerFixture::new().handle(event),
            wanted,
            "{state} {more}"
        );
    }
}

#[test]
fn a_held_run_starts_only_when_the_servers_still_want_it() {
    let held = || {
        let mut fixture = ManagerFixture::new();
        let id = RunId::new("u", 0).unwrap();
        let effects = fixture
            .manager
            .adopt(&id, named_spec(), RunDiskState::default(), 1_000);
        assert_eq!(effects, []);
        fixture
    };
    assert_eq!(held().observe(0, 10, "Staging"), "spawn 0");
    assert_eq!(
        held().observe(0, 10, "GoneByOperator"),
        "settle 0 KilledBeforeStart Requested"
    );
    assert_eq!(
        held().handle(Event::Synced(vec![])),
        "settle 0 KilledBeforeStart Requested"
    );
    assert_eq!(
        held().observe(1, 10, "Staging"),
        "settle 0 KilledBeforeStart Requested"
    );
}

#[test]
fn kill_all_stops_every_run() {
    let mut fixture = ManagerFixture::running();
    assert_eq!(fixture.handle(Event::KillAll(8_000)), "terminate 0 by 4000");
    assert!(fixture.manager.is_busy());
    let mut another = observed_task(0, 30, "Staging", &json!({"metadata": {"uid": "v"}}));
    another.id = RunId::new("v", 0).unwrap();
    let event = Event::Observed(Box::new(another));
    assert_eq!(fixture.handle(event), "", "nothing is started any more");
}

#[test]
fn a_stuck_run_delays_a_system_pod_only_for_the_longest_grace_period() {
    let mut fixture = ManagerFixture::running();
    let system = json!({"metadata": {"uid": "v"}, "spec": {
        "command": [], "containers": [{"name": "c", "command": ["true"]}],
        "pod": {"uid": "p", "restartPolicy": "Always"}, "priority": 2_000_000_000,
    }});
    let observed = observed_task(1, 30, "Staging", &system);
    let id = observed.id.clone();
    fixture.handle(Event::Observed(Box::new(observed)));
    fixture.handle(Event::Run(id, RunEvent::Started(STARTED)));
    assert_eq!(fixture.handle(Event::KillAll(8_000)), "terminate 0 by 4000");
    fixture.now_ms = 8_999;
    assert_eq!(fixture.handle(Event::Tick), "destroy 0");
    assert_eq!(fixture.manager.wake_ms(), Some(9_000));
    fixture.now_ms = 9_000;
    assert_eq!(fixture.handle(Event::Tick), "terminate 1 by 14000");
}

/// A task whose command changed after its run was bound.
fn changed(more: &serde_json::Value) -> Event {
    let mut change =
        json!({"status": {"process": {"digest": "another", "resources": {}, "since": 0}}});
    json_merge(&mut change, more);
    Event::Observed(Box::new(observed_task(0, 20, "Running", &change)))
}

#[test]
fn a_changed_task_has_its_run_stopped_by_its_kill_policy() {
    let policy = json!({"spec": {"killPolicy": {"gracePeriod": "5s"}}});
    let mut fixture = ManagerFixture::running();
    assert_eq!(fixture.handle(changed(&policy)), "terminate 0 by 6000");
    assert_eq!(fixture.report(21), "0 Killing; ");
    fixture.run(0, RunEvent::Ended(exited(0)));
    let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
    let status = &batch[0].status;
    assert_eq!(status["state"], "Killed", "although it succeeded");
    assert_eq!(status["reason"], "SpecChanged");
    let complete = &status["conditions"][1];
    assert_eq!(
        (&complete["type"], &complete["status"]),
        (&json!("Complete"), &json!("False"))
    );

    let mut fixture = ManagerFixture::new();
    let staging = json!({"status": {"state": "Staging"}});
    let refused = "settle 0 KilledBeforeStart SpecChanged";
    assert_eq!(
        fixture.handle(changed(&staging)),
        refused,
        "one that was not started"
    );
}

#[test]
fn a_user_request_is_the_reported_reason() {
    for first in [changed(&json!({})), Event::KillAll(8_000)] {
        let mut fixture = ManagerFixture::running();
        fixture.handle(first);
        let killed = json!({"spec": {"killed": true}});
        fixture.handle(Event::Observed(Box::new(observed_task(
            0, 21, "Running", &killed,
        ))));
        fixture.run(0, RunEvent::Ended(exited(3)));
        let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
        assert_eq!(batch[0].status["reason"], "KillRequested");
    }
}

#[test]
fn a_run_that_ended_before_the_signal_keeps_its_result() {
    for stop in [
        StopReason::Requested,
        StopReason::SpecChanged,
        StopReason::DeadlineExceeded,
    ] {
        for (grace_ms, code, wanted) in [
            (1_000, 0, TaskState::Finished),
            (1_000, 3, TaskState::Failed),
            (0, 0, TaskState::Finished),
            (0, 3, TaskState::Failed),
        ] {
            let mut fixture = ManagerFixture::running();
            fixture.run(0, RunEvent::Kill { grace_ms, stop });
            fixture.handle(Event::Tick);
            fixture.report(13);
            let end = RunExit {
                before_stop: true,
                ..exited(code)
            };
            fixture.run(0, RunEvent::Ended(end));
            let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
            assert_eq!(batch[0].state(), wanted, "{stop:?}");
            assert_ne!(batch[0].status["reason"], stop.reason());
        }
    }
}

#[test]
fn a_task_stopped_with_its_agent_does_not_count_as_finished() {
    let code = |code| RunEvent::Ended(exited(code));
    let table = [
        (vec![code(0)], "Killed AgentStopped"),
        (vec![code(3)], "Killed AgentStopped"),
        // It had exited on its own just before.
        (vec![RunEvent::TooLate, code(0)], "Finished null"),
        (vec![RunEvent::TooLate, code(3)], "Killed AgentStopped"),
    ];
    for (events, wanted) in table {
        let mut fixture = ManagerFixture::running();
        assert_eq!(fixture.handle(Event::KillAll(8_000)), "terminate 0 by 4000");
        assert_eq!(fixture.report(13), "0 Killing; ");
        for event in &events {
            fixture.run(0, event.clone());
        }
        let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
        let status = &batch[0].status;
        let reason = status["reason"].as_str().unwrap_or("null");
        let found = format!("{} {reason}", status["state"].as_str().unwrap());
        assert_eq!(found, wanted, "{events:?}");
    }
}

/// The servers accept only `Killed` for a run that is Killing, and `Dropped` only for one that has
/// not started.
#[test]
fn the_terminal_state_is_valid_from_the_stored_state() {
    let full = || ExitCause::DiskFull {
        message: "full".to_owned(),
    };
    let broken = || ExitCause::host_fault("broken".to_owned());
    let killed = json!({"spec": {"killed": true}});
    let stop = StopReason::AgentStopped;
    let table = [
        ("Staging", json!({}), full(), "Dropped DiskFull"),
        ("Starting", json!({}), full(), "Failed DiskFull"),
        ("Running", json!({}), broken(), "Failed HostFailed"),
        ("Killing", killed.clone(), full(), "Killed KillRequested"),
        (
            "Staging",
            json!({}),
            ExitCause::KilledBeforeStart { stop },
            "Dropped AgentStopped",
        ),
        (
            "Starting",
            json!({}),
            ExitCause::KilledBeforeStart { stop },
            "Killed AgentStopped",
        ),
        ("Killing", killed, exited(3).cause, "Killed KillRequested"),
        ("Killing", json!({}), exited(3).cause, "Killed AgentStopped"),
        (
            "Running",
            json!({}),
            exited(3).cause,
            "Failed CommandFailed",
        ),
    ];
    for (state, more, cause, wanted) in table {
        let mut fixture = ManagerFixture::new();
        let id = RunId::new("u", 0).unwrap();
        let evidence = RunDiskState {
            claimed: true,
            end: Some(end(cause)),
            ..RunDiskState::default()
        };
        fixture
            .manager
            .adopt(&id, RunSpec::default(), evidence, 1_000);
        fixture.handle(Event::Observed(Box::new(observed_task(
            0, 20, state, &more,
        ))));
        let batch = fixture.manager.take_reports(fixture.now_ms).unwrap();
        let status = &batch[0].status;
        let found = format!("{} {}", status["state"], status["reason"]).replace('"', "");
        assert_eq!(found, wanted, "{state} {more}");
    }
}

#[test]
fn stoas_variables_cannot_be_overridden() {
    let seen = observed_task(2, 10, "Staging", &json!({}));
    let spec = RunSpec::new(&seen.task, &seen.id, "a1", "/s/u.2".as_ref(), 64).unwrap();
    let get = |name: &str| spec.env.get(name).map(String::as_str);
    assert_eq!((get("HOME"), get("STOA_TASK")), (Some("/h"), Some("t")));
    assert_eq!(
        (get("STOA_ATTEMPT"), get("STOA_SANDBOX")),
        (Some("2"), Some("/s/u.2"))
    );
}
