//! Formats a simulation report as text tables, with the worst cases first.

use stoa_simulator::replay::{ReplayReport, WaitStats, WhatIf};
use stoa_why::explain::count;

use crate::output::Grid;

/// Maximum pools or classes per table. `-o json` includes all.
const ROWS_MAX: usize = 30;

/// Formats the whole report.
pub(super) fn render(report: &ReplayReport) -> String {
    let tasks = &report.tasks;
    let mut parts = vec![format!(
        "{}: {} tasks arrived, {} finished, {} running and {} pending at the end",
        report.lasted, tasks.arrived, tasks.finished, tasks.running, tasks.waiting
    )];
    if !report.schedulers.is_empty() {
        let lines = report.schedulers.iter().map(ToString::to_string);
        parts.push(lines.collect::<Vec<_>>().join("\n"));
    }
    if !report.worst.is_empty() {
        parts.push(worst_jobs(report));
    }
    let large = &report.large_jobs;
    parts.push(format!(
        "longest wait among the largest tenth: {} (jobs: {}, of size {} or more; never started: {})",
        large.longest,
        large.count,
        percent(large.size_min),
        large.never_started
    ));
    let mut resources = Grid::new(&["RESOURCE", "MEAN", "PEAK"]);
    for usage in &report.resources {
        let name = usage.name.clone();
        resources.add_row(vec![name, percent(usage.mean), percent(usage.peak)]);
    }
    parts.push(resources.render());
    let mut pools = Grid::new(&[
        "POOL", "WEIGHT", "SHARE", "DUE", "WAITS", "P50", "P90", "P99", "LONGEST",
    ]);
    for pool in report.pools.iter().take(ROWS_MAX) {
        let share = percent(pool.share);
        let due = percent(pool.due);
        let mut row = vec![pool.name.clone(), pool.weight.to_string(), share, due];
        row.extend(cells(&pool.waits));
        pools.add_row(row);
    }
    parts.push(pools.render());
    let mut classes = Grid::new(&["TASKS", "WAITS", "P50", "P90", "P99", "LONGEST"]);
    for class in report.classes.iter().take(ROWS_MAX) {
        classes.add_row(row(&class.name, &class.waits));
    }
    classes.add_row(row("all", &report.waits));
    parts.push(classes.render());
    if !report.agent_groups.is_empty() {
        parts.push(agent_groups(report));
    }
    let left =
        [report.pools.len(), report.classes.len()].map(|count| count.saturating_sub(ROWS_MAX));
    if left != [0, 0] {
        let [pools, classes] = left;
        parts.push(format!(
            "{pools} more pools and {classes} more classes are not shown; use -o json to see them all"
        ));
    }
    parts.extend(summary(report));
    parts.join("\n\n")
}

fn worst_jobs(report: &ReplayReport) -> String {
    let mut jobs = Grid::new(&["JOB", "POOL", "SIZE", "ARRIVED", "STARTED", "WAITED"]);
    for job in &report.worst {
        jobs.add_row(vec![
            job.name.clone(),
            job.pool.clone(),
            percent(job.size),
            job.arrived.to_string(),
            if job.started { "yes" } else { "never" }.to_owned(),
            job.waited.to_string(),
        ]);
    }
    jobs.render()
}

/// Sets what the groups cost against how long tasks have waited.
fn agent_groups(report: &ReplayReport) -> String {
    let mut groups = Grid::new(&["GROUP", "MAX", "PEAK", "STARTED", "AGENT-HOURS"]);
    for group in &report.agent_groups {
        let hours = format!("{:.1}", group.agent_hours);
        groups.add_row(vec![
            group.name.clone(),
            group.max.to_string(),
            group.peak.to_string(),
            group.started.to_string(),
            hours,
        ]);
    }
    let hours: f64 = report
        .agent_groups
        .iter()
        .map(|group| group.agent_hours)
        .sum();
    let WaitStats { p50, p99, .. } = report.waits;
    format!(
        "{}\n\n{hours:.1} agent-hours for waits of {p50} at the median and {p99} at the 99th percentile",
        groups.render()
    )
}

/// Returns the lines on fairness, evictions and timeouts.
fn summary(report: &ReplayReport) -> Vec<String> {
    let mut parts = vec![format!(
        "fairness: {}, at worst {}; Jain's index: {:.3}",
        percent(report.fairness.mean),
        percent(report.fairness.lowest),
        report.fairness.jain
    )];
    let evictions = report.evictions.iter();
    let evictions: Vec<String> = evictions
        .map(|(reason, count)| format!("{count} {reason}"))
        .collect();
    parts.push(if evictions.is_empty() {
        "evictions: none".to_owned()
    } else {
        let which = evictions.join(", ");
        let lost = report.lost;
        format!("evictions: {which}; {lost} of work was lost")
    });
    if report.tasks.timed_out > 0 {
        parts.push(format!(
            "runs stopped at maxRunTime: {}",
            report.tasks.timed_out
        ));
    }
    parts
}

fn row(name: &str, waits: &WaitStats) -> Vec<String> {
    let name = std::iter::once(name.to_owned());
    name.chain(cells(waits)).collect()
}

fn cells(waits: &WaitStats) -> [String; 5] {
    [
        waits.count.to_string(),
        waits.p50.to_string(),
        waits.p90.to_string(),
        waits.p99.to_string(),
        waits.longest.to_string(),
    ]
}

/// Formats the effect of a new weight.
pub(super) fn render_what_if(effect: &WhatIf) -> String {
    let mut pools = Grid::new(&["POOL", "WEIGHT", "SHARE", "ENTITLED", "DUE"]);
    let change = |before: f64, after: f64| format!("{} -> {}", percent(before), percent(after));
    for pool in &effect.pools {
        let before = pool.before;
        let after = pool.after;
        pools.add_row(vec![
            pool.name.clone(),
            format!("{} -> {}", before.weight, after.weight),
            change(before.share, after.share),
            change(before.entitlement, after.entitlement),
            change(before.fair_share, after.fair_share),
        ]);
    }
    let mut parts = vec![pools.render()];
    for (verb, moved) in [
        ("start", &effect.started),
        ("be preempted", &effect.preempted),
    ] {
        let mut text = format!("{} would {verb}", count(moved.count, "task"));
        for task in moved.tasks.iter().take(ROWS_MAX) {
            let namespace = &task.namespace;
            let name = &task.name;
            let pool = &task.pool;
            let agent = &task.agent;
            text.push_str(&format!("\n  {namespace}/{name} of pool {pool} on {agent}"));
        }
        parts.push(text);
    }
    parts.join("\n\n")
}

/// Formats a percentage without spaces, so that scripts can split columns.
fn percent(part: f64) -> String {
    format!("{:.1}%", part * 100.0)
}
