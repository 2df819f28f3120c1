//! Previews of clusters that a scenario builds.

use super::*;
use crate::{ControllerSimulation, SimScenario};

/// Builds a full cluster in which pools `a` and `b` each run half of their tasks.
fn full_cluster(cpus: usize, flags_of_b: &str) -> AllocatorSnapshot {
    let tasks = (0..cpus).map(|n| {
        format!("task a{n} framework=a cpus=1 restart=Always\ntask b{n} framework=b cpus=1\n")
    });
    let script = format!(
        "pool a\npool b {flags_of_b}\nframework a pool=a\nframework b pool=b\n{}agent n1 cpus={cpus}",
        tasks.collect::<String>()
    );
    let mut simulation = ControllerSimulation::default();
    for (_, command) in &script.parse::<SimScenario>().unwrap().commands {
        simulation.execute(command).unwrap();
    }
    let mut snapshot = AllocatorSnapshot::new(simulation.now_ms(), BTreeSet::new());
    for resource in AllocatorSnapshot::resource_types() {
        for object in simulation.server.all(&resource.plural) {
            snapshot.add(object.clone()).unwrap();
        }
    }
    snapshot
}

fn preview(snapshot: &AllocatorSnapshot, change: &str) -> WhatIf {
    let change = change.parse().unwrap();
    snapshot.what_if(&change, &|| false).unwrap()
}

/// Formats share / fair_share of each pool, before and after.
fn shares(preview: &WhatIf) -> Vec<String> {
    let cell = |one: WhatIfShare| format!("{:.2}/{:.2}", one.share, one.fair_share);
    let row =
        |pool: &WhatIfPool| format!("{} {} {}", pool.name, cell(pool.before), cell(pool.after));
    preview.pools.iter().map(row).collect()
}

#[test]
fn a_heavier_pool_preempts_and_starts_its_oldest_tasks() {
    let preview = preview(&full_cluster(12, "fair"), "b=5");
    assert_eq!(
        shares(&preview),
        ["a 0.50/0.50 0.17/0.17", "b 0.50/0.50 0.83/0.83"]
    );
    let started = preview.started.tasks.iter().map(|task| task.name.as_str());
    assert_eq!(started.collect::<Vec<_>>(), ["b6", "b7", "b8", "b9"]);
    let victims = preview
        .preempted
        .tasks
        .iter()
        .map(|task| task.pool.as_str());
    assert_eq!(victims.collect::<Vec<_>>(), ["a"; 4]);
}

#[test]
fn without_preemption_only_the_fair_share_changes() {
    let preview = preview(&full_cluster(8, ""), "b=3");
    assert_eq!(
        shares(&preview),
        ["a 0.50/0.50 0.50/0.25", "b 0.50/0.50 0.50/0.75"]
    );
    assert_eq!((preview.started.count, preview.preempted.count), (0, 0));
}

#[test]
fn the_current_weight_changes_nothing() {
    let preview = preview(&full_cluster(8, "fair"), "b=1");
    assert!(preview.pools.iter().all(|pool| pool.before == pool.after));
    assert_eq!((preview.started.count, preview.preempted.count), (0, 0));
}

#[test]
fn long_lists_are_cut_but_counted() {
    let tasks = preview(&full_cluster(4, "fair"), "b=3").started.tasks;
    let many = listed(tasks.iter().cycle().take(250));
    assert_eq!((many.count, many.tasks.len()), (250, TASKS_LISTED_MAX));
}

#[test]
fn bad_input_and_cancellation_are_errors() {
    for text in ["b", "b=", "b=0", "b=-1", "b=NaN", "b=inf", "b=1000001"] {
        assert!(text.parse::<WeightChange>().is_err(), "{text}");
    }
    let mut snapshot = full_cluster(2, "");
    assert!(snapshot.add(json!({ "kind": "Secret" })).is_err());
    let missing = snapshot.what_if(&"c=2".parse().unwrap(), &|| false);
    assert!(matches!(missing, Err(ReplayError::Rejected { .. })));
    let cancelled = snapshot.what_if(&"b=2".parse().unwrap(), &|| true);
    assert_eq!(cancelled, Err(ReplayError::Cancelled));
}
