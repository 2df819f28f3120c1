//! Compares `best_fit` with the built-in scheduler.

use stoa_framework::{AcceptRefusal, RefusalCause, Round};

use super::*;
use crate::replay::driver::START_MS;
use crate::replay::tests::{plan, simulation};
use crate::replay::{ReplayPlan, compare};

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

/// Returns the agent of each task at the end.
fn placements(mut plan: ReplayPlan, is_external: bool) -> Vec<String> {
    plan.complete().unwrap();
    let mut driver = ReplayDriver::new(START_MS, &|| false);
    for (resource, object) in std::mem::take(&mut plan.objects) {
        driver.write(resource, object).unwrap();
    }
    driver.start_schedulers(&mut |_| is_external.then(|| Box::new(BestFit) as _));
    driver.run_until_idle().unwrap();
    driver.run_plan(&plan).unwrap();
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
