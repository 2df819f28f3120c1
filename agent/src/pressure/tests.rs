//! Pressure scenarios on a simulated clock.

use super::*;

const MIB: u64 = 1 << 20;

const NO_PRESSURE: PressureReadings = PressureReadings {
    cpu: 0,
    memory: 0,
    host: used(0, 0),
    runs: used(0, 0),
    shared_bytes: 0,
    kernel_bytes: 0,
    had_oom: false,
};

/// Usage out of 1,000 MiB and 1,000 process ids.
const fn used(memory_mib: u64, pids: u64) -> CapacityUsage {
    CapacityUsage {
        memory: UsageAndTotal {
            used: memory_mib * MIB,
            total: 1_000 * MIB,
        },
        pids: UsageAndTotal {
            used: pids,
            total: 1_000,
        },
    }
}

const MEMORY_PRESSURE: PressureReadings = PressureReadings {
    memory: 60,
    ..NO_PRESSURE
};

const CPU_PRESSURE: PressureReadings = PressureReadings {
    cpu: 99,
    ..NO_PRESSURE
};

fn id(name: &str) -> RunId {
    RunId::new(name, 0).unwrap()
}

/// A run that requested 64 MiB and half a CPU.
pub(crate) fn run(name: &str, priority: i32, memory_mib: u64, cpu: u64) -> RunPressureUsage {
    RunPressureUsage {
        id: id(name),
        priority,
        scope: PriorityScope::default(),
        is_executor: false,
        memory: UsageAndRequest {
            used: memory_mib * MIB,
            requested: 64 * MIB,
        },
        shared_bytes: 0,
        kernel_bytes: 0,
        pids: 40,
        cpu: UsageAndRequest {
            used: cpu,
            requested: 500,
        },
    }
}

/// Returns the actions taken in this period, each with its second. The agent polls every five
/// seconds.
fn actions_during(
    relief: &mut PressureManager,
    strain: PressureReadings,
    runs: &[RunPressureUsage],
    seconds: [u64; 2],
) -> Vec<String> {
    let looks = (seconds[0]..seconds[1]).step_by(5);
    let actions = looks.filter_map(|second| {
        let is_needed = relief.observe(strain, second * 1_000);
        let action = relief.step(runs, second * 1_000)?;
        assert!(is_needed, "{action:?}");
        Some(match action {
            PressureAction::Freeze(id, _) => format!("{second} pause {}", id.uid()),
            PressureAction::Thaw(id) => format!("{second} resume {}", id.uid()),
            PressureAction::Evict(id, _) => format!("{second} end {}", id.uid()),
            PressureAction::EvictNow(id, _) => format!("{second} kill {}", id.uid()),
        })
    });
    actions.collect()
}

#[test]
fn memory_pressure_targets_the_lowest_priority_run_over_its_request() {
    let executor = RunPressureUsage {
        is_executor: true,
        ..run("executor", -9, 900, 0)
    };
    let mut runs = vec![
        executor,
        run("within", -5, 64, 0),
        run("slightly", -5, 79, 0),
        run("small", 0, 200, 0),
        run("large", 0, 300, 0),
        run("important", 5, 900, 0),
    ];
    let mut relief = PressureManager::default();
    // More runs are frozen while the first freeze has no effect, and then the worst offender is
    // evicted.
    let actions = actions_during(&mut relief, MEMORY_PRESSURE, &runs, [0, 50]);
    assert_eq!(
        actions,
        [
            "15 pause large",
            "25 pause small",
            "35 pause important",
            "45 end large"
        ]
    );
    runs.retain(|run| run.id != id("large"));
    let actions = actions_during(&mut relief, NO_PRESSURE, &runs, [50, 100]);
    assert_eq!(actions, ["55 resume important", "65 resume small"]);
    assert!(!relief.observe(NO_PRESSURE, 100_000));
}

#[test]
fn cpu_pressure_freezes_only_lower_priorities_and_evicts_nothing() {
    let equals = [run("one", 0, 0, 2_000), run("two", 0, 0, 400)];
    assert!(
        actions_during(
            &mut PressureManager::default(),
            CPU_PRESSURE,
            &equals,
            [0, 600]
        )
        .is_empty()
    );
    let runs = [
        run("burner", 0, 0, 2_000),
        run("modest", 0, 0, 600),
        run("service", 1, 0, 1_500),
    ];
    let mut relief = PressureManager::default();
    let actions = actions_during(&mut relief, CPU_PRESSURE, &runs, [0, 400]);
    assert_eq!(
        actions,
        ["15 pause burner", "315 resume burner", "375 pause burner"]
    );
    let actions = actions_during(&mut relief, NO_PRESSURE, &runs, [400, 500]);
    assert_eq!(actions, ["400 resume burner"]);
}

#[test]
fn exhaustion_evicts_one_offender_at_once() {
    let runs = [
        run("within", -5, 64, 0),
        run("slightly", -5, 70, 0),
        run("large", 0, 400, 0),
        RunPressureUsage {
            shared_bytes: 300 * MIB,
            ..run("tmpfs", 0, 300, 0)
        },
        RunPressureUsage {
            pids: 900,
            ..run("bomb", 0, 1, 0)
        },
    ];
    let (idle, full) = (used(0, 0), used(960, 0));
    for (host, all, had_oom, count, wanted) in [
        (idle, used(940, 940), false, 5, ""),
        (idle, full, false, 5, "0 kill large"),
        (full, idle, false, 5, "0 kill large"),
        (idle, full, false, 2, ""),
        (used(0, 960), idle, false, 4, ""),
        (idle, used(0, 960), false, 5, "0 kill bomb"),
        (idle, used(800, 0), true, 5, "0 kill tmpfs"),
        (idle, used(800, 0), true, 3, ""),
    ] {
        let readings = PressureReadings {
            host,
            runs: all,
            had_oom,
            ..NO_PRESSURE
        };
        let mut relief = PressureManager::default();
        let actions = actions_during(&mut relief, readings, &runs[..count], [0, 10]);
        assert_eq!(actions.join(", "), wanted, "{readings:?}");
    }
}

#[test]
fn a_condition_outlasts_its_cause() {
    let mut relief = PressureManager::default();
    for (had_oom, second, wanted) in [(true, 0, true), (false, 25, true), (false, 30, false)] {
        relief.observe(
            PressureReadings {
                had_oom,
                ..NO_PRESSURE
            },
            second * 1_000,
        );
        assert_eq!(relief.has_condition(PressureResource::Memory), wanted);
        assert!(!relief.has_condition(PressureResource::Pids));
    }
}

#[test]
fn memory_that_ended_runs_left_is_reported_and_causes_no_futile_eviction() {
    let readings = |used_mib, shared_mib: u64| PressureReadings {
        runs: used(used_mib, 0),
        shared_bytes: shared_mib * MIB,
        kernel_bytes: 32 * MIB,
        ..NO_PRESSURE
    };
    let mut innocent = run("innocent", 0, 30, 0);
    innocent.memory.requested = 0;
    let runs = [innocent];
    let mut relief = PressureManager::default();
    let stalled = PressureReadings {
        memory: 60,
        ..readings(990, 928)
    };
    assert!(actions_during(&mut relief, stalled, &runs, [0, 100]).is_empty());
    let condition = memory_condition(true, relief.leftover(), jiff::Timestamp::UNIX_EPOCH);
    let message = condition.message.unwrap();
    assert!(message.contains("left 928Mi in a tmpfs"), "{message}");
    assert!(message.contains("32Mi of kernel memory"), "{message}");

    // An eviction that ends the shortage takes place, and the condition keeps the replacement away.
    let actions = actions_during(&mut relief, readings(962, 900), &runs, [100, 105]);
    assert_eq!(actions, ["100 kill innocent"]);
    actions_during(&mut relief, readings(932, 900), &[], [105, 300]);
    assert!(relief.has_condition(PressureResource::Memory));
    actions_during(&mut relief, readings(32, 0), &[], [300, 310]);
    assert!(!relief.has_condition(PressureResource::Memory));
}

#[test]
fn brief_pressure_causes_no_action() {
    let runs = [run("large", 0, 900, 0)];
    let mut relief = PressureManager::default();
    for start in [0, 20, 40] {
        assert!(
            actions_during(&mut relief, MEMORY_PRESSURE, &runs, [start, start + 15]).is_empty()
        );
        assert!(
            actions_during(&mut relief, NO_PRESSURE, &runs, [start + 15, start + 20]).is_empty()
        );
    }
}

#[test]
fn priorities_do_not_act_on_another_tenant() {
    let of = |namespace: &str, mut run: RunPressureUsage| {
        run.scope.namespace = namespace.to_owned();
        run
    };
    let mut critical = of("kube-system", run("critical", 0, 2_000, 0));
    critical.scope.is_critical = true;
    let runs = [
        critical,
        of("a", run("neighbour", -9, 400, 2_000)),
        of("a", run("idle", 9, 0, 0)),
        of("b", run("one", 99, 300, 900)),
        of("b", run("two", 99, 290, 900)),
    ];
    let exhausted = PressureReadings {
        runs: used(960, 0),
        ..NO_PRESSURE
    };
    for (readings, seconds, wanted) in [
        (CPU_PRESSURE, 600, ""),
        (
            MEMORY_PRESSURE,
            50,
            "15 pause one, 25 pause two, 45 end one",
        ),
        (exhausted, 10, "0 kill one"),
    ] {
        let actions = actions_during(
            &mut PressureManager::default(),
            readings,
            &runs,
            [0, seconds],
        );
        assert_eq!(actions.join(", "), wanted);
    }
}

#[test]
fn messages_give_the_reason() {
    let share = UsageAndRequest {
        used: 300 * MIB,
        requested: 64 * MIB,
    };
    assert_eq!(
        messages::evicted(PressureResource::Memory, share),
        "The node was low on resource: memory. The task uses 300Mi, and requested 64Mi"
    );
    let share = UsageAndRequest {
        used: 1_500,
        requested: 500,
    };
    assert_eq!(
        messages::frozen(PressureResource::Cpu, share),
        "paused, because the host is short of CPU. The task uses 1.5 cpus, and requested 0.5 \
         cpus. It resumes automatically"
    );
}

#[test]
fn psi_files_are_parsed() {
    let text = "some avg10=96.64 avg60=89.07 avg300=75.59 total=12313376140\nfull avg10=0.00 avg60=0.00 total=0\n";
    for (text, line, expected) in [
        (text, "some", Some(96)),
        (text, "full", Some(0)),
        (text, "none", None),
        ("", "some", None),
    ] {
        assert_eq!(parse_psi_avg10(text, line), expected, "{line}");
    }
}
