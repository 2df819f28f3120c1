//! Previews of clusters with two pools.

use super::*;
use crate::replay::plan::{agent, object};

/// Builds a full cluster in which pools `a` and `b` each run half of their tasks.
fn full_cluster(cpus: usize, b_preempts: bool) -> AllocatorSnapshot {
    let mut snapshot = AllocatorSnapshot::new(1_000_000, BTreeSet::new());
    let mut add = |kind, namespace, name: &str, spec| {
        let key = ObjectKey::new(namespace, name);
        snapshot.add(object(kind, &key, &spec)).unwrap();
    };
    for (name, preempts, restart) in [("a", false, "Always"), ("b", b_preempts, "Never")] {
        let pool = json!({ "fairSharePreemption": preempts });
        add("ResourcePool", "", name, pool);
        add("Framework", "default", name, json!({ "pool": name }));
        for n in 0..cpus {
            let task = json!({
                "framework": name, "command": ["true"], "resources": { "cpus": 1 }, "restartPolicy": restart,
            });
            add("Task", "default", &format!("{name}{n}"), task);
        }
    }
    let agent = agent("n1", &json!({}), &json!({ "cpus": cpus }));
    snapshot.add(agent).unwrap();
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
    let preview = preview(&full_cluster(12, true), "b=5");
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
    let preview = preview(&full_cluster(8, false), "b=3");
    assert_eq!(
        shares(&preview),
        ["a 0.50/0.50 0.50/0.25", "b 0.50/0.50 0.50/0.75"]
    );
    assert_eq!((preview.started.count, preview.preempted.count), (0, 0));
}

#[test]
fn the_current_weight_changes_nothing() {
    let preview = preview(&full_cluster(8, true), "b=1");
    assert!(preview.pools.iter().all(|pool| pool.before == pool.after));
    assert_eq!((preview.started.count, preview.preempted.count), (0, 0));
}

#[test]
fn long_lists_are_cut_but_counted() {
    let tasks = preview(&full_cluster(4, true), "b=3").started.tasks;
    let many = listed(tasks.iter().cycle().take(250));
    assert_eq!((many.count, many.tasks.len()), (250, TASKS_LISTED_MAX));
}

#[test]
fn bad_input_and_cancellation_are_errors() {
    for text in ["b", "b=", "b=0", "b=-1", "b=NaN", "b=inf", "b=1000001"] {
        assert!(text.parse::<WeightChange>().is_err(), "{text}");
    }
    let mut snapshot = full_cluster(2, false);
    assert!(snapshot.add(json!({ "kind": "Secret" })).is_err());
    let missing = snapshot.what_if(&"c=2".parse().unwrap(), &|| false);
    assert!(matches!(missing, Err(ReplayError::Rejected { .. })));
    let cancelled = snapshot.what_if(&"b=2".parse().unwrap(), &|| true);
    assert_eq!(cancelled, Err(ReplayError::Cancelled));
}
