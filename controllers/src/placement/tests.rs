//! Checks that `choose` matches an exhaustive search, and that every placement rule takes effect.

use proptest::collection::vec;
use proptest::prelude::{ProptestConfig, prop_assert_eq, proptest};
use serde_json::{Value, json};
use stoa_manifests::resources::ResourceList;

use super::*;
use crate::ledger::{ChargeOwner, Ledger};
use crate::model::ObjectKey;
use crate::model::ReservationHold;
use crate::object_cache::{ListWatchEvent, WatchedEvent};

/// One ledger change: operation, agent index, CPU and memory.
type LedgerOp = (u8, usize, u16, u16);

fn observe(cache: &mut ObjectCache, plural: &str, object: &Value) {
    let seen = WatchedEvent::read(plural, ListWatchEvent::Item(Box::new(object)));
    cache.apply(seen.unwrap().unwrap(), UnixMillis::EPOCH);
}

fn agent(cache: &mut ObjectCache, ledger: &mut Ledger, name: &str, spec: &Value) {
    let object = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": name}, "spec": spec,
        "status": {"phase": "Ready", "abilities": ["Mounts"], "allocatable": {"cpus": "8", "mem": "8"}},
    });
    observe(cache, "agents", &object);
    let name = ObjectName::from(name);
    ledger.set_capacity(&name, amount(8, 8));
    ledger.set_open(&name, true);
}

fn amount(cpus: u16, mem: u16) -> Resources {
    let list: ResourceList = format!("cpus={cpus};mem={mem}").parse().unwrap();
    list.exact().unwrap()
}

fn request<'a>(shape: &'a TaskShape, pool: &'a str, strategy: Strategy) -> PlacementRequest<'a> {
    PlacementRequest {
        is_in_gang: false,
        shapes: vec![shape],
        resources: &shape.resources,
        ports: &shape.ports,
        pool,
        pool_tolerations: &[],
        framework: None,
        pinned_agent: None,
        chosen_agent: None,
        accepted_parts: None,
        domain: None,
        failures: None,
        strategy,
        expected_duration: None,
        bypass: HoldBypass::NONE,
        is_placeholder: false,
        offered: None,
    }
}

/// Reference implementation that checks every agent.
fn exhaustive_search(
    cache: &ObjectCache,
    ledger: &Ledger,
    request: &PlacementRequest<'_>,
) -> Option<(ObjectName, ResourceSource)> {
    let found = cache.agents.iter().filter_map(|agent| {
        let account = ledger.get(&agent.name)?;
        let source = check_fit(cache, agent, account, request, UnixMillis::EPOCH).ok()?;
        let load = match source {
            Some(_) => account.load(),
            None => account.load_with(request.resources),
        };
        Some((source, load, agent.name.clone()))
    });
    let best = found.min_by(|a, b| {
        let load = a.1.cmp(&b.1);
        let load = match request.strategy {
            Strategy::Spread => load,
            Strategy::Pack => load.reverse(),
        };
        let held = a.0.is_none().cmp(&b.0.is_none());
        held.then(load).then_with(|| a.2.cmp(&b.2))
    });
    best.map(|(source, _, name)| (name, source))
}

fn apply_op(
    ledger: &mut Ledger,
    charges: &mut Vec<(ObjectName, ChargeOwner, ResourceSource, Resources)>,
    act: LedgerOp,
) {
    let (what, agent, cpus, mem) = act;
    let name = ObjectName::from(format!("n{agent}"));
    let reservation = ObjectKey::new("default", if cpus % 2 == 0 { "r" } else { "s" });
    let pool = if mem % 2 == 0 { "a" } else { "a.b" };
    match what {
        0 => ledger.set_capacity(&name, amount(cpus, mem)),
        1 => {
            let held = ReservationHold {
                framework: None,
                task: None,
                pool: pool.into(),
                resources: amount(cpus / 2, mem / 2),
                exclusive: false,
                nominee_leaves_at: UnixMillis::EPOCH,
            };
            ledger.set_hold(&name, &reservation, (cpus > 2).then_some(held));
        }
        2 => ledger.set_open(&name, cpus > 2),
        3 | 4 => {
            if let Some((agent, payer, source, amount)) = charges.pop() {
                ledger.release(&agent, &payer, &source, &amount);
            }
        }
        _charge => {
            let payer = ChargeOwner::Task(charges.len().to_string());
            let source = (what == 5).then_some(reservation);
            let amount = amount(cpus / 3, mem / 3);
            ledger.charge(&name, &payer, &source, &amount);
            charges.push((name, payer, source, amount));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn choice_matches_exhaustive_search(acts in vec((0_u8..12, 0_usize..9, 0_u16..12, 0_u16..12), 1..120)) {
        let mut cache = ObjectCache::default();
        let mut ledger = Ledger::default();
        for n in 0..9 {
            agent(&mut cache, &mut ledger, &format!("n{n}"), &json!({}));
        }
        let mut charges = Vec::new();
        for act in acts {
            apply_op(&mut ledger, &mut charges, act);
            let shape = TaskShape {
                id: 0,
                resources: amount(1 + act.2 / 2, act.3 / 2),
                ports: HostPortRequest::default(),
                constraints: Vec::new(),
                required_abilities: stoa_manifests::kinds::AbilitySet::default(),
                is_bridged: false,
                user: None,
                rules: None,
            };
            for (pool, strategy) in [("a.b", Strategy::Spread), ("a", Strategy::Pack), ("c", Strategy::Pack), ("c", Strategy::Spread)] {
                let query = request(&shape, pool, strategy);
                let expected = exhaustive_search(&cache, &ledger, &query);
                prop_assert_eq!(choose(&cache, &ledger, &query, None, UnixMillis::EPOCH), expected);
            }
        }
    }
}

fn task(cache: &mut ObjectCache, name: &str, app: &str, spec: &Value) {
    let mut object = json!({
        "apiVersion": "stoa.dev/v1", "kind": "Task",
        "metadata": {"name": name, "namespace": "default", "uid": name, "labels": {"app": app}},
        "spec": {"framework": "f", "command": ["true"], "resources": {"cpus": "1"}},
    });
    let more = spec.as_object().into_iter().flatten();
    for (field, value) in more {
        object["spec"][field] = value.clone();
    }
    observe(cache, "tasks", &object);
}

/// Returns an affinity term that matches this app's tasks in the same rack.
fn term(app: &str) -> Value {
    json!({"topologyKey": "rack", "labelSelector": {"matchLabels": {"app": app}}})
}

/// Builds three racks: two agents in the first (the second runs two databases), one in the next,
/// and a tainted one in the last.
fn racks() -> (ObjectCache, Ledger) {
    let mut cache = ObjectCache::default();
    let mut ledger = Ledger::default();
    for (name, rack) in [("n1", "r1"), ("n2", "r1"), ("n3", "r2")] {
        let spec = json!({"attributes": {"rack": rack}});
        agent(&mut cache, &mut ledger, name, &spec);
    }
    let old = json!([{"key": "old", "effect": "NoSchedule"}]);
    let spec = json!({"attributes": {"rack": "r3"}, "taints": old});
    agent(&mut cache, &mut ledger, "n4", &spec);
    for placed in ["g1", "g2"] {
        task(&mut cache, placed, "db", &json!({}));
        let placed = cache.tasks.get(&ObjectKey::new("default", placed)).unwrap();
        ledger.add_task(&"n2".into(), placed);
    }
    (cache, ledger)
}

#[test]
fn each_placement_rule_takes_effect() {
    let anti_affinity = json!({"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term("db")]}});
    let near =
        json!({"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term("db")]}});
    let rather = json!({"podAffinity": {"preferredDuringSchedulingIgnoredDuringExecution":
        [{"weight": 5, "podAffinityTerm": term("db")}]}});
    let even = json!([{"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "DoNotSchedule",
        "labelSelector": {"matchLabels": {"app": "db"}}}]);
    let not_r1 = json!({"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms":
        [{"matchExpressions": [{"key": "rack", "operator": "NotIn", "values": ["r1"]}]}]}}});
    let tolerant = json!([{"key": "old", "operator": "Exists"}]);
    for (app, spec, chosen, first) in [
        ("web", json!({}), Some("n1"), None),
        (
            "web",
            json!({"affinity": anti_affinity}),
            Some("n3"),
            Some("rack r1 has a task that matches its anti-affinity"),
        ),
        ("web", json!({"affinity": near}), Some("n1"), None),
        ("web", json!({"affinity": rather}), Some("n1"), None),
        (
            "db",
            json!({"topologySpreadConstraints": even}),
            Some("n3"),
            Some("rack r1 has 2 matching tasks; maxSkew allows 1 more than the minimum (0)"),
        ),
        (
            "web",
            json!({"affinity": not_r1}),
            Some("n3"),
            Some("meets none of the terms of its node affinity"),
        ),
        (
            "web",
            json!({"constraints": [{"attribute": "rack", "operator": "In", "values": ["r3"]}]}),
            None,
            None,
        ),
        (
            "web",
            json!({"tolerations": tolerant, "constraints": [{"attribute": "rack", "operator": "In", "values": ["r3"]}]}),
            Some("n4"),
            None,
        ),
    ] {
        let (mut cache, ledger) = racks();
        task(&mut cache, "t", app, &spec);
        let task = cache.tasks.get(&ObjectKey::new("default", "t")).unwrap();
        let query = request(&task.shape, "p", Strategy::Spread);
        let found = choose(&cache, &ledger, &query, None, UnixMillis::EPOCH).map(|(name, _)| name);
        assert_eq!(found.as_deref(), chosen, "{spec}");
        if let Some(first) = first {
            let agent = cache.agents.get("n1").unwrap();
            let refused = check_fit(
                &cache,
                agent,
                ledger.get("n1").unwrap(),
                &query,
                UnixMillis::EPOCH,
            );
            assert_eq!(
                refused.unwrap_err().message().as_deref(),
                Some(first),
                "{spec}"
            );
        }
    }
}

#[test]
fn added_and_removed_tasks_are_counted_once() {
    let mut cache = ObjectCache::default();
    let mut ledger = Ledger::default();
    for name in ["n1", "n2"] {
        agent(&mut cache, &mut ledger, name, &json!({}));
    }
    let alone = json!({"topologyKey": "agent", "labelSelector": {"matchLabels": {"app": "db"}}});
    let alone = json!({"affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [alone]}}});
    for name in ["t1", "t2", "t3"] {
        task(&mut cache, name, "db", &alone);
    }
    let tasks: Vec<_> = cache.tasks.iter().cloned().collect();
    let place = |ledger: &Ledger| {
        let query = request(&tasks[0].shape, "p", Strategy::Spread);
        choose(&cache, ledger, &query, None, UnixMillis::EPOCH).map(|(name, _)| name.to_string())
    };
    assert_eq!(place(&ledger).as_deref(), Some("n1"));
    ledger.add_task(&"n1".into(), &tasks[0]);
    ledger.add_task(&"n1".into(), &tasks[0]);
    assert_eq!(place(&ledger).as_deref(), Some("n2"));
    ledger.add_task(&"n2".into(), &tasks[1]);
    assert_eq!(place(&ledger), None);
    let full = ledger.stamp();
    ledger.remove_task(&"n2".into(), "t1");
    assert_eq!(place(&ledger), None, "it is on the other agent");
    ledger.remove_task(&"n1".into(), "t1");
    assert_eq!(place(&ledger).as_deref(), Some("n1"));
    let named: Vec<&ObjectName> = ledger.freed_since(full).unwrap().collect();
    assert_eq!(named, [&ObjectName::from("n1")]);
}

#[test]
fn a_task_is_not_placed_where_maintenance_starts_before_it_ends() {
    let mut cache = ObjectCache::default();
    let mut ledger = Ledger::default();
    let window = json!([{"from": "1970-01-01T00:01:00Z", "until": "1970-01-01T00:02:00Z"}]);
    agent(
        &mut cache,
        &mut ledger,
        "n1",
        &json!({"maintenance": window}),
    );
    let agent = cache.agents.get("n1").unwrap();
    for (now_s, expected_s, may) in [
        (0, None, true),
        (0, Some(60), true),
        (0, Some(61), false),
        (60, None, false),
        (119, Some(1), false),
        (120, Some(9_999), true),
    ] {
        let stays = expected_s.map(|seconds: u64| seconds * 1_000);
        let refused = maintenance_conflict(&agent.maintenance, stays, now_s * 1_000);
        assert_eq!(
            refused.is_none(),
            may,
            "{now_s} {expected_s:?}: {refused:?}"
        );
    }
}

#[test]
fn a_bridged_task_avoids_an_agent_without_pod_addresses() {
    for (mode, reason, expected) in [
        ("Bridge", "PodRangeFull", false),
        ("Bridge", "NoRouteCreated", true),
        ("Host", "PodRangeFull", true),
    ] {
        let (mut cache, ledger) = racks();
        let condition = json!({"type": "NetworkUnavailable", "status": "True", "reason": reason});
        let agent = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "n1", "uid": "n1"},
            "spec": {}, "status": {"phase": "Ready", "abilities": ["Mounts"], "conditions": [condition]},
        });
        observe(&mut cache, "agents", &agent);
        task(&mut cache, "t", "web", &json!({"network": {"mode": mode}}));
        let shape = &cache
            .tasks
            .get(&ObjectKey::new("default", "t"))
            .unwrap()
            .shape;
        let n1 = cache.agents.get(&ObjectName::from("n1")).unwrap();
        let query = request(shape, "default", Strategy::Spread);
        let fits = check_fit(
            &cache,
            n1,
            ledger.account(&n1.name),
            &query,
            UnixMillis::EPOCH,
        )
        .is_ok();
        assert_eq!(fits, expected, "{mode} {reason}");
    }
}

#[test]
fn a_bridged_task_prefers_an_agent_without_a_network_condition() {
    for (mode, status, is_avoided) in [
        ("Bridge", "True", true),
        ("Bridge", "False", false),
        ("Host", "True", false),
    ] {
        let (mut cache, ledger) = racks();
        let condition = json!({"type": "NetworkDegraded", "status": status});
        let agent = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "n1", "uid": "n1"},
            "spec": {}, "status": {"phase": "Ready", "abilities": ["Mounts"], "conditions": [condition]},
        });
        observe(&mut cache, "agents", &agent);
        task(&mut cache, "t", "web", &json!({"network": {"mode": mode}}));
        let task = cache.tasks.get(&ObjectKey::new("default", "t")).unwrap();
        let query = request(&task.shape, "default", Strategy::Spread);
        let (chosen, _) = choose(&cache, &ledger, &query, None, UnixMillis::EPOCH).unwrap();
        assert_eq!(&*chosen != "n1", is_avoided, "{mode} {status}");
    }
}

#[test]
fn only_her_tasks_in_that_namespace_avoid_an_agent_that_lacks_a_submitters_account() {
    for (reason, namespace, submitter, minutes, is_avoided) in [
        ("AccountMissing", "default", "ann", 14, true),
        ("AccountMissing", "default", "ann", 15, false),
        ("AccountMissing", "default", "bob", 0, false),
        ("AccountMissing", "other", "ann", 0, false),
        ("LaunchFailed", "default", "ann", 0, false),
    ] {
        let (mut cache, ledger) = racks();
        let run = json!({"digest": "d", "resources": {"cpus": "1"}, "since": 0, "account": "ann"});
        let failed = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task",
            "metadata": {"name": "failed", "namespace": namespace, "uid": "failed"},
            "spec": {"framework": "f", "command": ["true"], "agent": "n1", "restartPolicy": "Never"},
            "status": {"state": "Failed", "reason": reason, "process": run},
        });
        observe(&mut cache, "tasks", &failed);
        let spec = json!({"namespaceUser": true, "submitter": submitter});
        task(&mut cache, "t", "web", &spec);

        let task = cache.tasks.get(&ObjectKey::new("default", "t")).unwrap();
        // The agents of `racks` have no namespace users, so place a shape that requires none.
        let plain = cache.tasks.get(&ObjectKey::new("default", "g1")).unwrap();
        let query = PlacementRequest {
            failures: cache.failures_of(task),
            ..request(&plain.shape, "default", Strategy::Spread)
        };
        let now = UnixMillis::from_ms(minutes * 60_000);
        let (chosen, _) = choose(&cache, &ledger, &query, None, now).unwrap();
        assert_eq!(
            &*chosen != "n1",
            is_avoided,
            "{reason} {namespace} {submitter} {minutes}"
        );
    }
}

#[test]
fn pressure_repels_tasks_as_in_kubernetes() {
    let tolerant = json!([{"key": "node.kubernetes.io/pid-pressure", "operator": "Exists"}]);
    for (kind, status, spec, fits) in [
        ("MemoryPressure", "True", json!({}), true),
        ("MemoryPressure", "True", json!({"resources": {}}), false),
        ("PIDPressure", "True", json!({}), false),
        ("PIDPressure", "False", json!({}), true),
        (
            "PIDPressure",
            "True",
            json!({"tolerations": tolerant}),
            true,
        ),
    ] {
        let mut cache = ObjectCache::default();
        let object = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Agent", "metadata": {"name": "n"}, "spec": {},
            "status": {"conditions": [{"type": kind, "status": status}]},
        });
        observe(&mut cache, "agents", &object);
        task(&mut cache, "t", "web", &spec);
        let pending = cache.tasks.get(&ObjectKey::new("default", "t")).unwrap();
        let query = request(&pending.shape, "p", Strategy::Spread);
        let checked = check_agent_properties(cache.agents.iter().next().unwrap(), &query);
        assert_eq!(checked.is_ok(), fits, "{kind} {status} {spec}");
        assert!(
            checked
                .err()
                .is_none_or(|obstacle| obstacle.is_agent_condition())
        );
    }
}
