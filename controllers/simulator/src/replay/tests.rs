//! End-to-end tests of simulations and their reports.

use stoa_manifests::decode::decode;

use super::report::ReportTaskCounts;
use super::*;

pub(super) fn plan(text: &str) -> ReplayPlan {
    let decoded = decode(text.as_bytes());
    assert!(decoded.problems.is_empty(), "{:?}", decoded.problems);
    let mut plan = ReplayPlan::default();
    for document in &decoded.documents {
        plan.add(document).unwrap();
    }
    plan
}

pub(super) fn simulation(spec: &str) -> String {
    format!("apiVersion: stoa.dev/v1\nkind: Simulation\nmetadata: {{name: s}}\nspec:\n{spec}")
}

#[test]
fn tasks_that_do_not_fit_wait_for_earlier_ones() {
    let text = simulation(
        "  agents: [{name: n, count: 2, resources: {cpus: 2}}]
  tasks:
  - {name: t, count: 8, lasts: 10m, spec: {framework: f, resources: {cpus: 1}}}",
    );
    let report = run(plan(&text)).unwrap();
    let ReportTaskCounts {
        arrived,
        finished,
        running,
        waiting,
        ..
    } = report.tasks;
    assert_eq!((arrived, finished, running, waiting), (8, 8, 0, 0));
    assert_eq!(report.waits.count, 8);
    assert_eq!(report.waits.p50.ms(), 0);
    assert_eq!(report.waits.longest.ms(), 600_000);
    let cpus = &report.resources[0];
    assert_eq!(cpus.name, "cpus");
    assert!(cpus.peak > 0.99, "{cpus:?}");
    assert_eq!(report.pools[0].name, "f");
    assert_eq!(report.classes[0].name, "t");
}

#[test]
fn a_larger_group_costs_more_and_shortens_the_waits() {
    let results = [1, 4].map(|max| {
        let spec = format!("{{max: {max}, idleAfter: 6m, template: {{resources: {{cpus: 2, mem: 1Gi}}}}}}");
        let group = format!("{{apiVersion: stoa.dev/v1, kind: AgentGroup, metadata: {{name: g}}, spec: {spec}}}");
        let tasks = "  hostStart: 6m\n  tasks: [{name: t, count: 8, lasts: 30m, spec: {framework: f, resources: {cpus: 1}}}]";
        let report = run(plan(&format!("{group}\n---\n{}", simulation(tasks)))).unwrap();
        let group = &report.agent_groups[0];
        (report.tasks.finished, group.started, format!("{:.1}", group.agent_hours), report.waits.longest.ms() / 60_000)
    });
    assert_eq!(
        results,
        [(8, 1, "2.2".to_owned(), 96), (8, 4, "2.8".to_owned(), 6)]
    );
}

#[test]
fn a_plan_is_deterministic_and_stops_at_its_end_time() {
    let text = simulation(
        "  until: 2h
  agents: [{name: n, count: 3, resources: {cpus: 4, mem: 8Gi}}]
  tasks:
  - {name: a, count: 40, every: 1m..3m, lasts: 5m..20m, spec: {framework: a, resources: {cpus: 1, mem: 1Gi}}}
  - {name: b, count: 3, at: 30m, spec: {framework: b, resources: {cpus: 2, mem: 1Gi}}}",
    );
    let report = run(plan(&text)).unwrap();
    assert_eq!(report, run(plan(&text)).unwrap());
    assert_eq!(report.lasted.ms(), 7_200_000);
    assert_eq!(report.tasks.running, 3, "those without an end");
    let svg = report.svg("day");
    assert!(svg.starts_with("<svg ") && svg.ends_with("</svg>\n"));
}

#[test]
fn preempted_tasks_are_counted_and_run_again() {
    let text = simulation(
        "  agents: [{name: n, resources: {cpus: 2}}]
  tasks:
  - {name: low, lasts: 1h, spec: {framework: f, restartPolicy: OnFailure, resources: {cpus: 2}}}
  - {name: high, at: 10m, lasts: 5m, spec: {framework: f, priority: 9, resources: {cpus: 2}}}",
    );
    let pool = "---\napiVersion: stoa.dev/v1\nkind: ResourcePool\nmetadata: {name: f}\nspec: {preemption: LowerPriority}\n";
    let report = run(plan(&format!("{text}\n{pool}"))).unwrap();
    assert_eq!(report.evictions.get("Preempted"), Some(&1), "{report:?}");
    assert_eq!(report.tasks.finished, 2);
    assert!((600_000..610_000).contains(&report.lost.ms()));
}

#[test]
fn tasks_wait_for_parents_and_reservations_and_end_at_their_pools_limit() {
    let text = simulation(
        "  agents: [{name: n, resources: {cpus: 2}}]
  tasks:
  - {name: first, lasts: 1h, spec: {framework: f, resources: {cpus: 1}}}
  - {name: next, lasts: 1m, spec: {framework: f, after: {failure: [first]}, resources: {cpus: 1}}}
  - {name: never, lasts: 1m, spec: {framework: f, after: {success: [first]}, resources: {cpus: 1}}}",
    );
    let others = "
{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: f}, spec: {runTime: {max: 10m}}}
---
{apiVersion: stoa.dev/v1, kind: Reservation, metadata: {name: r}, spec: {pool: other,
  resources: {cpus: 2}, startsAt: '2026-01-01T00:15:00Z', expiresAt: '2026-01-01T00:30:00Z'}}";
    let report = run(plan(&format!("{text}\n---{others}"))).unwrap();
    assert_eq!(report.tasks.finished, 1, "{report:?}");
    assert_eq!(report.waits.longest.ms() / 60_000, 20, "{report:?}");
    assert!(report.notes.concat().ends_with("1, such as default/never"));
}

#[test]
fn plan_errors_name_their_location() {
    for (spec, path, part) in [
        (
            "  agents: [{name: n, resources: {cpus: many}}]",
            "spec.agents[0]",
            "many",
        ),
        (
            "  agents: [{name: n, count: 9999999, resources: {}}]",
            "spec.agents[0]",
            "more than",
        ),
        (
            "  tasks: [{name: t, evry: 1s, spec: {}}]",
            "spec.tasks[0]",
            "evry",
        ),
        (
            "  tasks: [{name: t, lasts: 9s..1s, spec: {}}]",
            "spec.tasks[0]",
            "ends before",
        ),
        (
            "  tasks: [{name: t, spec: {framework: f, resources: {cpus: x}}}]",
            "spec.tasks[0].spec.resources.cpus",
            "x",
        ),
        ("  untl: 1h", "spec", "untl"),
    ] {
        let decoded = decode(simulation(spec).as_bytes());
        let problems = ReplayPlan::default()
            .add(&decoded.documents[0])
            .unwrap_err();
        assert_eq!(problems[0].path, path, "{problems:?}");
        assert!(problems[0].message.contains(part), "{problems:?}");
    }
    let empty = run(ReplayPlan::default());
    assert_eq!(empty, Err(ReplayError::NoAgents));
}

#[test]
fn an_exported_group_runs_its_unfinished_tasks_once() {
    let spec = "command: [a], resources: {cpus: 1}, expectedDuration: 1m";
    let export = format!(
        "---
{{apiVersion: stoa.dev/v1, kind: Task, metadata: {{name: g-a}}, spec: {{framework: f, group: g, {spec}}}}}
---
apiVersion: stoa.dev/v1
kind: TaskGroup
metadata: {{name: g}}
spec:
  framework: f
  after: {{success: [ended]}}
  tasks: [{{name: a, spec: {{{spec}}}}}, {{name: b, spec: {{{spec}}}}}]
status:
  members: [{{name: a}}, {{name: b, ended: Finished}}]
  conditions: [{{type: 'AfterSuccess:taskgroup/ended', status: 'True', reason: Met}}]
---
{}",
        simulation("  agents: [{name: n, resources: {cpus: 2}}]")
    );
    let tasks = run(plan(&export)).unwrap().tasks;
    assert_eq!((tasks.arrived, tasks.finished), (1, 1));
}
