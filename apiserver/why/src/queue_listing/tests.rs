//! Which work is listed, in which order and with which expected start; and the spans of agents.

use jiff::Timestamp;
use serde_json::json;
use stoa_manifests::kinds::{Agent, Task};

use super::builder::{QueueContext, QueueListingBuilder};
use super::timeline::TimelineBuilder;
use super::*;
use crate::workload::fixtures::read;

fn now() -> Timestamp {
    "2026-01-01T10:00:00Z".parse().unwrap()
}

fn task(name: &str, spec: &str, status: &str) -> Task {
    read(&format!(
        "{{metadata: {{name: {name}, namespace: ns}}, \
         spec: {{framework: f, resources: {{cpus: 1}}, {spec}}}, status: {{{status}}}}}"
    ))
}

fn listing(limit: usize, has_pool: bool) -> QueueListing {
    let framework = read("{metadata: {name: f, namespace: ns}, spec: {pool: p}}");
    let pool = read("{metadata: {name: p}, spec: {policy: Priority}}");
    let context = QueueContext {
        frameworks: [(("ns".to_owned(), "f".to_owned()), framework)].into(),
        pools: has_pool.then(|| ("p".into(), pool)).into_iter().collect(),
        ..QueueContext::default()
    };
    let query = QueueQuery {
        limit,
        ..QueueQuery::default()
    };
    let mut builder = QueueListingBuilder::new(&query, context, now());
    let forecast = |time| format!("waiting: {{summary: s, earliestStart: '2026-01-01T{time}Z'}}");
    for pending in [
        task("a", "priority: 1", &forecast("09:59:30")),
        task("b", "priority: 3, pod: {uid: u}", &forecast("10:05:00")),
        task("child", "priority: 9, after: {success: [a]}", ""),
        task("g-0", "priority: 2, group: g", &forecast("09:59:00")),
        task("g-1", "priority: 2, group: g", &forecast("09:59:00")),
        task("killed", "killed: true", ""),
    ] {
        builder.add_task(&pending);
    }
    builder.add_job(read(
        "{metadata: {name: j, namespace: ns, annotations: {stoa.dev/after-end: task/a}}, spec: \
         {parallelism: 3, template: {spec: {containers: [{name: c, resources: {limits: {cpu: '2'}}}]}}}}",
    ));
    builder.add_reservation(&read(
        "{metadata: {name: r, namespace: ns}, status: {phase: Confirmed}, \
         spec: {pool: p, resources: {cpus: 4}, startsAt: '2026-01-02T00:00:00Z'}}",
    ));
    let only = |all: CompetingQueues, _| vec![0; all.queues[0].requests.len()];
    builder.finish(&only).0
}

fn lines(listing: &QueueListing) -> Vec<String> {
    let line = |entry: &QueueItem| {
        let position = entry.position.unwrap_or_default();
        let request = items::scalars(&entry.request);
        let start = entry.expected_start.as_ref().map(|at| at.0.to_string());
        let start = start.unwrap_or_else(|| entry.cause.clone());
        format!("{position} {}/{} {request} {start}", entry.kind, entry.name)
    };
    listing.items.iter().map(line).collect()
}

#[test]
fn each_item_has_its_own_expected_start_unless_that_has_long_passed() {
    let expected = [
        "1 pod/b cpus 1 2026-01-01T10:05:00Z",
        "2 taskgroup/g cpus 2 Pending",
        "3 task/a cpus 1 2026-01-01T10:00:00Z",
        "0 task/child cpus 1 WaitingForParent",
        "0 job/j cpus 6 WaitingForParent",
        "0 reservation/r cpus 4 2026-01-02T00:00:00Z",
    ];
    assert_eq!(lines(&listing(0, true)), expected);
    let cut = listing(2, true);
    assert_eq!(lines(&cut), expected[..2]);
    assert_eq!((cut.omitted, cut.notes.len()), (4, 0));
}

#[test]
fn an_order_that_is_assumed_says_so() {
    let listing = listing(0, false);
    assert_eq!(listing.items[0].name, "a");
    assert!(listing.notes[0].contains("oldest first"), "{listing:?}");
}

#[test]
fn a_timeline_is_bounded_and_shows_only_declared_ends() {
    let mut builder = TimelineBuilder::new("", now());
    builder.add_reservation(&read(
        "{metadata: {name: r}, spec: {pool: p, resources: {}}, \
         status: {planned: [{name: z, since: '2026-01-01T00:00:00Z'}]}}",
    ));
    builder.add_agent(&agent("a0"));
    let status = "state: Running, startedAt: '2026-01-01T09:00:00.000000Z'";
    for spec in [
        "expectedDuration: 30m",
        "expectedDuration: 30m, maxRunTime: 3h",
        "expectedDuration: 2h, maxRunTime: 3h",
    ] {
        builder.add_task(&task("t", &format!("agent: z, {spec}"), status));
    }
    for index in 0..510 {
        builder.add_task(&task("t", &format!("agent: a{index}"), status));
    }
    for _ in 0..20 {
        builder.add_task(&task("t", "agent: a0", status));
    }
    let found = json!(builder.finish());
    let spans = found["agents"][0]["spans"].as_array().unwrap().iter();
    let spans: Vec<_> = spans.map(|span| [&span["type"], &span["end"]]).collect();
    let expected = json!([
        ["Planned", null],
        ["Running", "2026-01-01T11:00:00Z"],
        ["Running", "2026-01-01T12:00:00Z"],
        ["Running", null],
    ]);
    assert_eq!(json!(spans), expected);
    assert_eq!(found["omitted"], 11);
    assert_eq!(found["agents"][1]["omitted"], 13);
    let sum = &found["agents"][1]["omittedSums"][0];
    assert_eq!(sum["request"], json!({"cpus": "13"}));
}

fn agent(name: &str) -> Agent {
    read(&format!(
        "{{metadata: {{name: {name}}}, spec: {{}}, status: {{phase: Ready, allocatable: {{cpus: 32}}}}}}"
    ))
}

#[test]
fn a_timeline_has_planned_runs_and_only_the_amounts_of_other_tenants() {
    let planned =
        "waiting: {summary: s, earliestStart: '2026-01-01T11:00:00Z', planned: {agent: a}}";
    let own = task("own", "", planned);
    let mut builder = TimelineBuilder::new("", now());
    builder.add_task(&own);
    assert_eq!(builder.close_agents(), ["a"]);
    builder.add_agent(&agent("a"));
    builder.add_other_task(&own);
    for (spec, status) in [
        ("agent: a", "state: Running"),
        ("agent: a", "state: Running"),
        ("agent: secret", "state: Running"),
        ("", planned),
    ] {
        let mut other = task("secret", spec, status);
        other.metadata.namespace = Some("secret".to_owned());
        other.spec.resources = read("{cpus: 1, secret: 1}");
        builder.add_other_task(&other);
    }
    let found = json!(builder.finish());
    assert!(!found.to_string().contains("secret"), "{found}");
    let rows = |list: &str| {
        let all = found["agents"][0][list].as_array().unwrap().iter();
        Vec::from_iter(
            all.map(|span| json!([span["type"], span["request"]["cpus"], span["start"]])),
        )
    };
    let expected = [
        json!(["Expected", "1", "2026-01-01T11:00:00Z"]),
        json!(["Running", "2", null]),
    ];
    assert_eq!(rows("spans"), expected[..1]);
    assert_eq!(rows("others"), expected);
}

#[test]
fn an_external_task_is_listed_once_and_with_its_own_cause() {
    let framework = read(
        "{metadata: {name: f, namespace: ns}, spec: {pool: p, scheduler: External}, \
         status: {demand: {source: Pending, size: {cpus: 100}, count: 4}}}",
    );
    let context = QueueContext {
        frameworks: [(("ns".to_owned(), "f".to_owned()), framework)].into(),
        ..QueueContext::default()
    };
    let mut builder = QueueListingBuilder::new(&QueueQuery::default(), context, now());
    let waiting = "waiting: {summary: s, refusals: [{agents: 1, cause: Volume, detail: d}]}";
    builder.add_task(&task("a", "", waiting));
    builder.add_task(&task("b", "", "waiting: {summary: s}"));
    let only = |all: CompetingQueues, _| vec![0; all.queues[0].requests.len()];
    assert_eq!(
        lines(&builder.finish(&only).0),
        ["1 task/a cpus 1 Volume", "2 task/b cpus 1 External"]
    );
}
