//! Scenarios for the processes of a task that is not a Pod.

use super::slot::BACKOFF_RESET_MS;
use super::*;
use crate::container_spec::{ProcessRestartPolicy, RunDirectives};

const GRACE: Option<u64> = Some(5_000);

fn process_set(slots: &[(ContainerRole, ProcessRestartPolicy)]) -> ProcessSet {
    let plan = |&(role, restart): &(ContainerRole, ProcessRestartPolicy)| ProcessPlan {
        role,
        restart,
        ..ProcessPlan::default()
    };
    let plans: Vec<_> = slots.iter().map(plan).collect();
    let mut set = ProcessSet::new(&LifecyclePolicy::TASK, GRACE);
    let directives = RunDirectives::from_plans(&plans).containers;
    for (index, directive) in directives.iter().enumerate() {
        set.add(directive, &ProcessRecord::default());
        set.direct(index, directive, plans.get(index), 0);
    }
    set
}

/// Runs a scenario with one step per line: `TIME EVENT [PROCESS] > ACTIONS`. Events: `begins`,
/// `ends`, `fails`, `stop` (with its deadline) and `-`. Actions: `+` starts a process, `?`
/// sends its stop signal, `!` kills it.
fn run_scenario(processes: &mut ProcessSet, scenario: &str) {
    for line in scenario.lines().map(str::trim) {
        let (happens, wanted) = line.split_once('>').unwrap();
        let words: Vec<&str> = happens.split_whitespace().collect();
        let now_ms = words[0].parse().unwrap();
        let number = || words[2].parse::<usize>().unwrap();
        match words[1] {
            "begins" => processes.on_started(number()),
            "ends" => _ = processes.on_exited(number(), 0, now_ms),
            "fails" => _ = processes.on_exited(number(), 1, now_ms),
            "stop" => processes.stop(words[2].parse().unwrap()),
            word => assert_eq!(word, "-"),
        }
        let actions = processes
            .take_actions(now_ms)
            .into_iter()
            .map(|order| match order {
                ProcessAction::Start(index) => format!("+{index}"),
                ProcessAction::Terminate(index) => format!("?{index}"),
                ProcessAction::Signal(index) => format!("~{index}"),
                ProcessAction::Kill(index) => format!("!{index}"),
            });
        let actions: Vec<String> = actions.collect();
        assert_eq!(actions.join(" "), wanted.trim(), "{line}");
    }
}

#[test]
fn processes_start_in_order_and_sidecars_stop_last() {
    use ContainerRole::{Init, Main, Sidecar};
    let always = ProcessRestartPolicy::Always;
    let mut processes = process_set(&[
        (Init, ProcessRestartPolicy::Never),
        (Sidecar, always),
        (Init, always),
        (Sidecar, always),
        (Main, ProcessRestartPolicy::Never),
        (Main, ProcessRestartPolicy::Never),
    ]);
    run_scenario(
        &mut processes,
        "0 - > +0
         1 begins 0 >
         2 ends 0 > +1
         3 begins 1 > +2
         4 ends 2 > +3
         5 begins 3 > +4 +5
         6 ends 4 >
         7 ends 5 > ?3
         8 ends 3 > ?1
         5007 - > !1
         5008 - >
         6007 - > !1",
    );
    assert!(!processes.is_over());
    run_scenario(&mut processes, "6008 ends 1 >");
    assert!(processes.is_over());
    assert_eq!(processes.deciding_process(), Some(5));
}

#[test]
fn the_first_failure_ends_the_run() {
    let never = ProcessRestartPolicy::Never;
    let mut mains = process_set(&[(ContainerRole::Main, never), (ContainerRole::Main, never)]);
    run_scenario(
        &mut mains,
        "0 - > +0 +1
         1 fails 1 > ?0
         2 fails 0 >",
    );
    assert!(mains.is_over());
    assert_eq!(mains.deciding_process(), Some(1));
    let mut init = process_set(&[(ContainerRole::Init, never), (ContainerRole::Main, never)]);
    run_scenario(
        &mut init,
        "0 - > +0
         1 fails 0 >",
    );
    assert!(init.is_over());
    assert_eq!(init.deciding_process(), Some(0));
}

#[test]
fn a_failing_process_restarts_with_exponential_backoff() {
    let mut processes = process_set(&[(ContainerRole::Main, ProcessRestartPolicy::OnFailure)]);
    let mut now_ms = 0;
    for backoff_ms in [0, 10_000, 20_000, 40_000, 80_000, 160_000, 300_000, 300_000] {
        assert_eq!(processes.take_actions(now_ms), [ProcessAction::Start(0)]);
        processes.on_exited(0, 1, now_ms);
        assert_eq!(processes.wake_ms(), Some(now_ms + backoff_ms));
        now_ms += backoff_ms;
        let early_ms = now_ms.saturating_sub(1);
        assert!(backoff_ms == 0 || processes.take_actions(early_ms).is_empty());
    }
    assert_eq!(processes.take_actions(now_ms), [ProcessAction::Start(0)]);
    now_ms += BACKOFF_RESET_MS;
    processes.on_exited(0, 1, now_ms);
    assert_eq!(processes.take_actions(now_ms), [ProcessAction::Start(0)]);
    processes.on_exited(0, 0, now_ms);
    assert!(processes.take_actions(now_ms).is_empty());
    assert!(processes.is_over());
}

#[test]
fn a_stopping_run_starts_nothing_and_uses_the_shortest_grace_period() {
    let always = ProcessRestartPolicy::Always;
    let mut processes = process_set(&[
        (ContainerRole::Sidecar, always),
        (ContainerRole::Main, always),
        (ContainerRole::Main, always),
    ]);
    run_scenario(
        &mut processes,
        "0 - > +0
         0 begins 0 > +1 +2
         1 fails 1 > +1
         1 fails 1 >
         2 stop 9000 > ?2
         3 stop 100 >
         100 - > !0 !2
         101 fails 2 >
         102 fails 0 >",
    );
    assert!(processes.is_over());
    assert_eq!(processes.deciding_process(), Some(2));
}

#[test]
fn a_process_stopped_by_the_supervisor_may_restart() {
    let mut processes = process_set(&[(ContainerRole::Main, ProcessRestartPolicy::Always)]);
    run_scenario(&mut processes, "0 - > +0");
    processes.on_post_start_failed(0, 0);
    run_scenario(
        &mut processes,
        "0 - > ?0
         4999 - >
         5000 - > !0
         5001 fails 0 > +0",
    );
}
