//! Tests of the order of plans, of a Task's deadline, and of its containers' statuses.

use k8s_openapi::api::core::v1::ContainerState;
use stoa_runtime::StartBlocker;
use stoa_runtime::container_spec::{
    ContainerHistory, ContainerRole, ProcessRecord, RunContainer, RunContainers,
};

use super::state::{LifecycleRecords, LifecycleState};
use crate::probe::run_prober::ProbeTime;

fn at(second: u32) -> ProbeTime {
    ProbeTime {
        ms: u64::from(second) * 1_000,
        us: i64::from(second) * 1_000_000,
    }
}

fn state_of(container: &RunContainer, run_max_ms: Option<u64>) -> LifecycleState {
    let mut records = LifecycleRecords::default();
    records.spec.container_spec = Some(RunContainers {
        containers: vec![container.clone()],
        run_max_ms,
        ..RunContainers::default()
    });
    LifecycleState::new(records, 0, at(1))
}

fn container(role: ContainerRole, policy: Option<&str>) -> RunContainer {
    let mut container = RunContainer {
        role,
        ..RunContainer::default()
    };
    container.spec.name = "web".to_owned();
    container.spec.restart_policy = policy.map(str::to_owned);
    container
}

/// Summarises a status.
fn summarize(container: &RunContainer, record: ProcessRecord, is_over: bool) -> String {
    let mut run = state_of(container, None);
    run.observe("web", record, at(10));
    let all = run.status(is_over, at(10)).containers;
    let state = |state: Option<ContainerState>| {
        let state = state.unwrap_or_default();
        let waiting = state.waiting.and_then(|waiting| waiting.reason);
        let end = state.terminated.map(|end| {
            let reason = end.reason.unwrap_or_default();
            format!("{reason} {}", end.exit_code)
        });
        let running = state.running.map(|_| "running".to_owned());
        waiting
            .or(end)
            .or(running)
            .unwrap_or_else(|| "-".to_owned())
    };
    let status = all[0].clone();
    let ready = if status.ready { ", ready" } else { "" };
    format!(
        "{}, {}{ready}",
        state(status.state),
        state(status.last_state)
    )
}

#[test]
fn container_statuses_follow_the_process_record() {
    let fresh = ProcessRecord::default();
    let running = ProcessRecord {
        running: Some((7, 70)),
        started_us: Some(9_000_000),
        ..ProcessRecord::default()
    };
    // The supervisor adds each exit to the history.
    let with_exit = |mut record: ProcessRecord| {
        record.history.exit = record.last_exit();
        record
    };
    let ended = |code| {
        with_exit(ProcessRecord {
            ended: Some((code, 5_000_000)),
            started_us: Some(1_000_000),
            ..ProcessRecord::default()
        })
    };
    let waits = |code| {
        let mut record = ended(code);
        record.history.backoff_ms = Some(0);
        record
    };
    let again = ProcessRecord {
        restarts: 1,
        history: ContainerHistory {
            previous: Some(Box::new(ended(1).history)),
            ..ContainerHistory::default()
        },
        ..running.clone()
    };
    let hungry = with_exit(ProcessRecord {
        out_of_memory: true,
        ..ended(137)
    });
    let refused = with_exit(ProcessRecord {
        refused: Some("no such program".to_owned()),
        ..ProcessRecord::default()
    });
    let main = container(ContainerRole::Main, None);
    let init = container(ContainerRole::Init, None);
    let sidecar = container(ContainerRole::Sidecar, Some("Always"));
    for (container, record, is_over, expected) in [
        (&main, fresh, false, "ContainerCreating, -"),
        (&main, running.clone(), false, "running, -, ready"),
        (&main, again, false, "running, Error 1, ready"),
        (&main, running, true, "ContainerStatusUnknown 137, -"),
        (&main, ended(0), false, "Completed 0, -"),
        (&main, ended(143), true, "Error 143, -"),
        (&main, hungry, true, "OOMKilled 137, -"),
        (&main, refused, false, "StartError 128, -"),
        (&init, ended(0), false, "Completed 0, -, ready"),
        (&sidecar, waits(0), false, "CrashLoopBackOff, Completed 0"),
        (&sidecar, waits(0), true, "Completed 0, -"),
        (&main, waits(1), false, "CrashLoopBackOff, Error 1"),
    ] {
        let found = summarize(container, record.clone(), is_over);
        assert_eq!(found, expected, "{record:?}");
    }
}

#[test]
fn an_exceeded_deadline_is_reported_once() {
    let mut state = state_of(&container(ContainerRole::Main, None), Some(60_000));
    assert_eq!(state.check_deadline(at(100)), None, "it has not started");
    // The run started 30 seconds before this agent process.
    state.on_started(at(70).us, at(100));
    assert_eq!(state.wake_ms(at(100)), Some(130_000));
    assert_eq!(state.check_deadline(at(129)), None);
    let fault = state.check_deadline(at(130)).unwrap();
    assert_eq!(
        fault.message,
        "ran longer than the 1m that its maxRunTime or its pool allows"
    );
    assert_eq!(state.check_deadline(at(131)), None);
}

#[test]
fn a_step_of_the_clock_before_an_agents_restart_stops_no_run() {
    let mut state = state_of(&container(ContainerRole::Main, None), Some(60_000));
    state.on_started(at(100).us, at(100));
    let stepped = ProbeTime {
        us: at(9_000_000).us,
        ..at(110)
    };
    let mut state = LifecycleState::new(state.records().clone(), 0, stepped);
    state.on_started(at(100).us, stepped);
    assert_eq!(state.wake_ms(stepped), Some(160_000));
}

#[test]
fn an_extension_moves_the_deadline_and_is_checkpointed() {
    let mut state = state_of(&container(ContainerRole::Main, None), Some(60_000));
    state.on_started(at(100).us, at(100));
    let mut wanted = state.spec().clone();
    assert!(!wanted.extend_run(Some(10_000)) && !wanted.extend_run(None));
    assert!(wanted.extend_run(Some(90_000)));
    state.update_spec(&wanted);
    assert_eq!(state.wake_ms(at(100)), Some(190_000));
    assert_eq!(state.records().spec.run_max_ms(), Some(90_000));
}

#[test]
fn a_pilot_has_no_deadline_and_gets_its_ranges_as_directives() {
    let mut records = LifecycleRecords::default();
    records.spec.container_spec = Some(RunContainers {
        is_pilot: true,
        run_max_ms: Some(60_000),
        ..RunContainers::default()
    });
    let checkpoint = records.spec.clone();
    let mut state = LifecycleState::new(records, 0, at(1));
    state.on_started(at(100).us, at(100));
    assert_eq!(state.check_deadline(at(1_000)), None);

    let mut wanted = checkpoint.clone();
    wanted.pilot = Some(Box::default());
    state.update_spec(&wanted);
    // A restarted agent has only the checkpoint, until the servers have listed the task.
    state.update_spec(&checkpoint);
    assert!(state.records().directives.pilot.is_some());
    assert_eq!(state.records().spec, checkpoint);
}

#[test]
fn the_deadline_also_applies_to_a_run_that_is_stopping() {
    let mut state = state_of(&container(ContainerRole::Main, None), Some(60_000));
    state.on_started(at(100).us, at(100));
    state.on_stopping();
    assert_eq!(state.wake_ms(at(100)), Some(160_000));
    assert!(state.check_deadline(at(160)).is_some());
    assert_eq!(state.records().directives.failure, None);
}

#[test]
fn a_container_is_planned_after_an_earlier_one_with_a_post_start_hook() {
    let hook = serde_json::json!({"postStart": {"sleep": {"seconds": 1}}});
    let pod = serde_json::json!({"pod": {"uid": "p"}, "members": [
        {"role": "main", "container": {"name": "a"}},
        {"role": "main", "container": {"name": "b", "lifecycle": hook}},
        {"role": "main", "container": {"name": "c"}},
    ]});
    let mut records = LifecycleRecords::default();
    records.spec.container_spec = serde_json::from_value(pod).unwrap();
    let mut state = LifecycleState::new(records, 0, at(1));
    let wanted = |state: &LifecycleState| String::from_iter(state.wanted_plans(at(1)).into_keys());
    assert_eq!(wanted(&state), "ab");
    state.set_blocker("b", Some((StartBlocker::ImageBackOff, String::new())));
    assert_eq!(wanted(&state), "abc");
}
