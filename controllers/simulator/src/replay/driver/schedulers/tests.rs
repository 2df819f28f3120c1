//! Compares `best_fit` with the built-in scheduler.

use stoa_framework::{AcceptRefusal, RefusalCause, Round};

use super::*;
use crate::replay::driver::START_MS;
use crate::replay::tests::{plan, simulation};
use crate::replay::{ReplayPlan, ReplayReport, compare, run};

struct BestFit;

impl FrameworkScheduler for BestFit {
    fn schedule(&mut self, round: &mut Round<'_>) {
        for unit in &round.pending {
            unit.best_fit(&mut round.offers).ok();
        }
    }

    fn on_refusal(&mut self, name: &str, refusal: &AcceptRefusal) {
        assert_eq!(
            refusal.cause,
            RefusalCause::MaxRunningReached,
            "{name}: {refusal}"
        );
    }
}

fn replayed(mut plan: ReplayPlan, is_external: bool) -> ReplayDriver<'static> {
    plan.complete().unwrap();
    let mut driver = ReplayDriver::new(START_MS, &|| false);
    for (resource, object) in std::mem::take(&mut plan.objects) {
        driver.write(resource, object).unwrap();
    }
    driver.start_schedulers(&plan, &mut |_| is_external.then(|| Box::new(BestFit) as _));
    driver.run_until_idle().unwrap();
    driver.run_plan(&plan).unwrap();
    driver
}

/// Returns the agent of each task at the end.
fn placements(plan: ReplayPlan, is_external: bool) -> Vec<String> {
    let driver = replayed(plan, is_external);
    let tasks = driver.core.cache.tasks.iter();
    let mut all = Vec::from_iter(
        tasks.map(|it| format!("{} {}", it.key.name, it.agent.as_deref().unwrap_or("-"))),
    );
    all.sort();
    all
}

fn pool(spec: &str) -> String {
    format!(
        "{{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {{name: f}}, spec: {{{spec}}}}}\n---\n"
    )
}

fn term(app: &str, key: &str) -> Value {
    json!({"labelSelector": {"matchLabels": {"app": app}}, "topologyKey": key})
}

const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";

/// Sets of replicas arrive one after another, each with a rule about itself or the first set.
fn generate(seed: u64) -> String {
    let mut state = seed;
    let mut pick = |count: usize| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % count
    };
    let agents = Value::from_iter((0..4).map(|n| {
        json!({"name": format!("n{n}"), "resources": {"cpus": 16 << pick(3)}, "attributes": {"rack": format!("r{}", pick(3))}})
    }));
    let tasks = Value::from_iter((0..4).map(|n| {
        let name = format!("t{n}");
        let term = term([&name, "t0"][pick(2)], ["rack", "kubernetes.io/hostname"][pick(2)]);
        let weighted = json!([{"weight": 1 + pick(100), "podAffinityTerm": term}]);
        let rack = json!({"matchExpressions": [{"key": "rack", "operator": "In", "values": ["r1"]}]});
        let mut spread = term.clone();
        spread["maxSkew"] = 1.into();
        spread["whenUnsatisfiable"] = "ScheduleAnyway".into();
        let mut spec = match pick(7) {
            0 => json!({"affinity": {"podAntiAffinity": {REQUIRED: [term]}}}),
            1 => json!({"affinity": {"podAntiAffinity": {PREFERRED: weighted}}}),
            2 => json!({"affinity": {"podAffinity": {PREFERRED: weighted}}}),
            3 => json!({"affinity": {"nodeAffinity": {PREFERRED: [{"weight": 5, "preference": rack}]}}}),
            4 => json!({"affinity": {"nodeAffinity": {REQUIRED: {"nodeSelectorTerms": [rack]}}}}),
            5 => json!({"topologySpreadConstraints": [spread]}),
            _ => json!({}),
        };
        spec["framework"] = "f".into();
        spec["resources"] = json!({"cpus": 1 + pick(2)});
        json!({"name": name, "labels": {"app": name}, "count": 1 + pick(4), "at": format!("{}s", 10 * n), "spec": spec})
    }));
    let spec = json!({"until": "40s", "agents": agents, "tasks": tasks});
    pool(["placement: Spread", "placement: Pack"][pick(2)]) + &simulation(&format!("  {spec}"))
}

#[test]
fn best_fit_chooses_the_agents_of_the_builtin_scheduler() {
    for seed in 0..12 {
        let text = generate(seed);
        let [builtin, external] = [false, true].map(|it| placements(plan(&text), it));
        assert_eq!(builtin, external, "seed {seed}: {text}");
    }
}

#[test]
fn a_gang_gets_the_one_rack_that_has_a_host_for_each_member() {
    let term = |key| json!({"labelSelector": {"matchLabels": {"stoa.dev/group": "g"}}, "topologyKey": key});
    let affinity = json!({
        "podAffinity": {REQUIRED: [term("rack")]},
        "podAntiAffinity": {REQUIRED: [term("kubernetes.io/hostname")]},
    });
    let text = simulation(&format!(
        "  agents:
  - {{name: large, count: 2, resources: {{cpus: 64}}, attributes: {{rack: r1}}}}
  - {{name: small, count: 3, resources: {{cpus: 4}}, attributes: {{rack: r2}}}}
  tasks: [{{name: g, gang: 3, spec: {{framework: f, resources: {{cpus: 1}}, affinity: {affinity}}}}}]"
    ));
    let placed = placements(plan(&text), true);
    let agents = placed.iter().filter_map(|it| it.split(' ').nth(1));
    assert_eq!(Vec::from_iter(agents), ["small-1", "small-2", "small-3"]);
}

#[test]
fn a_long_queue_under_a_cap_runs_as_with_the_builtin_scheduler() {
    let text = pool("maxRunning: 4")
        + &simulation(
            "  agents: [{name: n, count: 2, resources: {cpus: 8}}]
  tasks: [{name: t, count: 40, lasts: 1m, spec: {framework: f, resources: {cpus: 1}}}]",
        );
    let both = compare(plan(&text), |_| Some(BestFit)).unwrap();
    assert_eq!(both.external.tasks, both.builtin.tasks);
    assert!(
        both.external.waits.longest.ms() < both.builtin.waits.longest.ms() + 30_000,
        "{both}"
    );
}

#[test]
fn an_empty_selector_keeps_tasks_without_labels_apart() {
    let affinity = json!({"podAntiAffinity": {REQUIRED: [{"labelSelector": {}, "topologyKey": "kubernetes.io/hostname"}]}});
    let plain = "framework: f, resources: {cpus: 1}";
    let text = pool("placement: Pack")
        + &simulation(&format!(
            "  agents: [{{name: n, count: 2, resources: {{cpus: 4}}}}]
  tasks:
  - {{name: a, spec: {{{plain}}}}}
  - {{name: b, at: 10s, spec: {{framework: f, resources: {{cpus: 2}}, affinity: {affinity}}}}}
  - {{name: c, at: 20s, spec: {{{plain}}}}}"
        ));
    for is_external in [false, true] {
        let placed = placements(plan(&text), is_external);
        let agents = placed.iter().filter_map(|it| it.split(' ').nth(1));
        assert_eq!(Vec::from_iter(agents), ["n-1", "n-2", "n-1"]);
    }
}

#[test]
fn an_anti_affinity_keeps_away_a_task_that_was_pending_before_it() {
    let affinity = json!({"podAntiAffinity": {REQUIRED: [term("a", "kubernetes.io/hostname")]}});
    let text = pool("policy: Priority")
        + &simulation(&format!(
            "  agents: [{{name: n, resources: {{cpus: 4}}}}]
  tasks:
  - {{name: a, labels: {{app: a}}, spec: {{framework: f, resources: {{cpus: 1}}}}}}
  - {{name: b, spec: {{framework: f, priority: 9, resources: {{cpus: 1}}, affinity: {affinity}}}}}"
        ));
    let placed = placements(plan(&text), false);
    assert_eq!(
        placed.iter().filter(|it| it.ends_with(" -")).count(),
        1,
        "{placed:?}"
    );
}

const EXTERNAL: &str = "{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: f}, \
    spec: {pool: f, scheduler: External, demand: {suppressed: true}}}\n---\n";

/// A task of `f` arrives at 1m and at 11m.
fn with_model(model: &str) -> ReplayReport {
    let text = simulation(&format!(
        "  agents: [{{name: n, resources: {{cpus: 2}}}}]
  frameworks: [{model}]
  tasks: [{{name: t, count: 2, at: 1m, every: 10m, lasts: 1m, spec: {{framework: f, resources: {{cpus: 1}}}}}}]"
    ));
    run(plan(&format!("{EXTERNAL}{text}"))).unwrap()
}

#[test]
fn an_external_framework_without_a_model_works_and_is_reported() {
    let report = with_model("");
    assert_eq!(report.tasks.finished, 2);
    assert_eq!(
        report.schedulers[0].to_string(),
        "framework default/f ran with a working library scheduler; \
         choose another model in a Simulation's `frameworks`"
    );
}

#[test]
fn a_slow_scheduler_launches_a_round_late() {
    let report = with_model("{name: f, model: Slow, roundTime: 20s}");
    assert_eq!(report.tasks.finished, 2);
    let waits_s = [report.waits.p50, report.waits.longest].map(|wait| wait.as_secs());
    assert!(waits_s[0] >= 20 && waits_s[1] <= 60, "{waits_s:?}");
}

#[test]
fn a_dead_scheduler_launches_nothing_after_its_death() {
    for (model, finished) in [("Dead", 0), ("Dead, at: 5m", 1), ("Builtin", 2)] {
        let tasks = with_model(&format!("{{name: f, model: {model}}}")).tasks;
        assert_eq!((tasks.finished, tasks.waiting), (finished, 2 - finished));
    }
}

#[test]
fn a_holder_and_a_decliner_launch_and_only_the_holder_keeps_the_rest() {
    for (model, offers) in [("Holds", 1), ("Declines", 0)] {
        let text = simulation(&format!(
            "  until: 25s
  agents: [{{name: n, resources: {{cpus: 2}}}}]
  frameworks: [{{name: f, model: {model}}}]
  tasks: [{{name: t, at: 2s, spec: {{framework: f, resources: {{cpus: 1}}}}}}]"
        ));
        let driver = replayed(plan(&text), false);
        assert_eq!(
            driver
                .core
                .cache
                .tasks
                .iter()
                .filter(|task| task.is_active())
                .count(),
            1,
            "{model}"
        );
        let open = driver.server.objects.all("offers");
        assert_eq!(open.count(), offers, "{model}");
    }
}

#[test]
fn a_comparison_gives_an_external_framework_the_builtin_scheduler() {
    let text = simulation(
        "  agents: [{name: n, resources: {cpus: 2}}]
  frameworks: [{name: f, model: Dead}]
  tasks: [{name: t, lasts: 1m, spec: {framework: f, resources: {cpus: 1}}}]",
    );
    let both = compare(plan(&format!("{EXTERNAL}{text}")), |_| Some(BestFit)).unwrap();
    let finished = [both.builtin, both.external].map(|report| report.tasks.finished);
    assert_eq!(finished, [1, 1]);
}

#[test]
fn an_invalid_model_is_refused() {
    for (entries, expected) in [
        ("{name: f, model: Lazy}", "unknown variant `Lazy`"),
        ("{name: f, model: Holds, at: 1m}", "unknown field `at`"),
        ("{name: f}", "missing field `model`"),
        ("{name: F_, model: Holds}", "name: "),
        (
            "{name: f, model: Holds}, {name: f, model: Dead}",
            "has a model already",
        ),
    ] {
        let text = simulation(&format!("  frameworks: [{entries}]"));
        let document = &stoa_manifests::decode::decode(text.as_bytes()).documents[0];
        let problems = ReplayPlan::default().add(document).expect_err(entries);
        assert!(problems[0].message.contains(expected), "{problems:?}");
    }
}
