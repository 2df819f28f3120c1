//! Shortages on a disk of 10,000 MiB.

use super::*;

const MIB: u64 = 1 << 20;

/// Parses `NAMESPACE STAGE USED/REQUESTED [LOGS]`, in MiB.
fn run(text: &str) -> RunDiskUsage {
    let words: Vec<&str> = text.split([' ', '/']).collect();
    let mib = |index: usize| words.get(index).map_or(0, |n| n.parse::<u64>().unwrap()) * MIB;
    let stage = match words[1] {
        "running" | "critical" => RunStage::Running,
        "ended" => RunStage::Ended,
        "obsolete" => RunStage::Obsolete,
        "untouchable" => RunStage::Untouchable,
        other => panic!("{other}"),
    };
    RunDiskUsage {
        owner: FileOwner {
            namespace: words[0].to_owned(),
            requested_bytes: mib(3),
            is_critical: words[1] == "critical",
            stage,
        },
        used: mib(2),
        logs: mib(4),
    }
}

fn disk(missing_mib: u64, runs: &str) -> DiskMeasurement {
    DiskMeasurement {
        shortage: DiskShortage::Space,
        total: 10_000 * MIB,
        free_before: 100 * MIB,
        free: 100 * MIB,
        free_wanted: (100 + missing_mib) * MIB,
        is_complete: true,
        runs: runs.split(", ").map(run).collect(),
    }
}

fn plan_at(relief: &mut DiskRelief, disk: &DiskMeasurement, now_ms: u64) -> String {
    let plan = relief.plan(disk, now_ms).into_iter();
    let plan = plan.map(|(index, action)| match action {
        DiskAction::Discard => format!("discard {index}"),
        DiskAction::Remove(kind, _) => format!("{kind:?} {index}"),
        DiskAction::Evict(_) => format!("evict {index}"),
    });
    Vec::from_iter(plan).join(", ")
}

fn plan(disk: &DiskMeasurement) -> String {
    plan_at(&mut DiskRelief::new(0), disk, GRACE_MS)
}

#[test]
fn the_namespace_furthest_above_its_requests_loses_its_largest_run() {
    for (missing, runs, wanted) in [
        (50, "a ended 80/1, b running 900/1", "evict 1"),
        (50, "a running 80/0, b ended 900/1", "Sandbox 1"),
        (0, "a running 80/0, b ended 900/1", ""),
        // Many small runs count as one large one.
        (50, "a ended 90/0, b ended 60/0, b ended 70/0", "Sandbox 2"),
        // The ranking changes with each removal.
        (
            600,
            "a ended 300/0, b ended 400/0, b ended 100/0",
            "Sandbox 1, Sandbox 0",
        ),
        (50, "a ended 100/0, a running 900/0", "evict 1"),
        (50, "a critical 900/0, b running 100/0", "evict 1"),
        (50, "a critical 900/0, b running 10/0", "evict 0"),
    ] {
        assert_eq!(plan(&disk(missing, runs)), wanted, "{runs}");
    }
}

#[test]
fn what_is_within_its_request_is_never_taken() {
    for (runs, wanted) in [
        ("a ended 5000/5000, a running 900/900, b ended 60/0", ""),
        ("a ended 5000/5000, b ended 100/1", "Sandbox 1"),
        ("a ended 1/1, a ended 900/1", "Sandbox 1"),
        // An unused request covers no other run.
        ("a ended 1/5000, a ended 900/1", "Sandbox 1"),
    ] {
        assert_eq!(plan(&disk(5_000, runs)), wanted, "{runs}");
    }
}

#[test]
fn a_run_loses_the_larger_of_its_logs_and_its_other_files() {
    for (runs, wanted) in [
        ("a ended 900/100 850", "Logs 0"),
        ("a ended 900/100 50", "Sandbox 0"),
        ("a ended 900/0 300", "Sandbox 0, Logs 0"),
        ("a running 900/100 850", "Logs 0"),
        ("a running 900/0 600", "Logs 0, evict 0"),
    ] {
        assert_eq!(plan(&disk(5_000, runs)), wanted, "{runs}");
    }
}

#[test]
fn obsolete_runs_go_first_and_at_once_unless_their_namespace_has_few() {
    let runs = "a obsolete 1/1, b obsolete 200/500, b obsolete 300/500 200, c running 900/0";
    let mut relief = DiskRelief::new(0);
    assert_eq!(plan_at(&mut relief, &disk(50, runs), 0), "discard 2");
    assert_eq!(plan(&disk(5_000, runs)), "discard 2, discard 1");
}

#[test]
fn nothing_else_is_taken_in_the_grace_period_unless_the_disk_is_about_to_be_full() {
    let short = disk(50, "a ended 900/0");
    let mut relief = DiskRelief::new(0);
    assert_eq!(plan_at(&mut relief, &short, GRACE_MS - 1), "");
    relief.hurry();
    assert_eq!(plan_at(&mut relief, &short, GRACE_MS - 1), "Sandbox 0");
}

#[test]
fn a_quiet_run_outlives_each_stage_of_its_neighbours_eviction() {
    let mut relief = DiskRelief::new(0);
    relief.hurry();
    for (second, runs, wanted) in [
        (0, "a running 80/0, b running 900/0", "evict 1"),
        (1, "a running 80/0, b untouchable 900/0", ""),
        (2, "a running 80/0, b ended 900/0", "Sandbox 1"),
        // The files are gone, but the file system does not count them as free yet.
        (3, "a running 80/0, b ended 0/0", ""),
        (11, "a running 80/0, b ended 0/0", ""),
        // By now the shortage has another cause.
        (13, "a running 80/0, b ended 0/0", "evict 0"),
    ] {
        let found = plan_at(&mut relief, &disk(50, runs), second * 1_000);
        assert_eq!(found, wanted, "{second}");
    }
}

#[test]
fn a_doubtful_measurement_picks_nobody() {
    // The neighbour was measured before it wrote the last 500 MiB.
    let early = |runs| DiskMeasurement {
        free_before: 600 * MIB,
        ..disk(50, runs)
    };
    assert_eq!(plan(&early("a running 80/0, b running 70/0")), "");
    assert_eq!(plan(&early("a running 80/0, b running 7000/0")), "evict 1");

    let incomplete = DiskMeasurement {
        is_complete: false,
        ..disk(50, "a running 80/0, b running 0/0")
    };
    assert_eq!(plan(&incomplete), "");
}

#[test]
fn messages_give_the_usage_of_what_is_short() {
    let message = |disk: &DiskMeasurement| match DiskRelief::new(0).plan(disk, GRACE_MS).remove(0) {
        (_, DiskAction::Remove(_, message) | DiskAction::Evict(message)) => message,
        other @ (_, DiskAction::Discard) => panic!("{other:?}"),
    };
    assert_eq!(
        message(&disk(50, "a running 300/64")),
        "The node was low on resource: ephemeral-storage. The task uses 300Mi, and requested 64Mi"
    );

    let mut inodes = disk(50, "a ended 0/64");
    inodes.shortage = DiskShortage::Inodes;
    inodes.runs[0].used = 9_000;
    assert_eq!(
        message(&inodes),
        "the agent removed the run's sandbox files, because its disk was short of inodes. The run \
         had 9000 files, and its namespace had the most"
    );
}
