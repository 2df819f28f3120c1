//! Small random clusters. Each has only a few placement rules, so that its tasks meet on them.

use serde_json::{Value, json};

use crate::allocator::promises::cluster::{PromiseCluster, PromiseResult};
use crate::allocator::rng::ScenarioRng;
use crate::allocator::{ScenarioCommand, SimScenario};

/// The framework under test. `sibling` shares its pool `a`, and `other` is in pool `b`.
pub(super) const FRAMEWORK: &str = "e";

/// Stands for a fixed host port, for which the scenario language has no word.
const PORT: &str = "port";

const TASK_RULES: [&str; 10] = [
    "",
    PORT,
    "tolerates=gpu",
    "constraint=rack:r1",
    "constraint=host:n2",
    "label=app:web",
    "label=app:web apart=app:web",
    "label=app:web apart=app:web@rack",
    "near=app:db@rack",
    "label=app:spread spread=rack:1",
];

/// The rules that the tasks of one cluster choose from.
pub(super) type ChosenRules = [&'static str; 2];

/// Writes a cluster, and the work of [`FRAMEWORK`]. `scheduler` is `external`, or empty.
pub(super) fn cluster(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
    scheduler: &str,
) -> PromiseResult<ChosenRules> {
    let rules = [(); 2].map(|()| rng.one_of(&TASK_RULES));
    for n in 0..rng.between(2, 3) {
        let cpus = rng.between(2, 4);
        let taint = rng.pick(if n == 0 { "" } else { "|||taint=gpu" });
        let size = format!("cpus={cpus} mem=4Gi ports=100-107");
        write(
            cluster,
            &format!("agent n{n} {size} host=n{n} rack=r{} {taint}", n % 2),
        )?;
    }
    let limit = rng.pick("|||limits=cpus:2|limits=cpus:4|limits=cpus:6");
    let cap = rng.pick("||||cap=1|cap=2");
    let price = rng.pick("||||policy=LimitedPrice reserve=2 budget=1000");
    write(cluster, &format!("pool a {limit} {cap} {price}"))?;
    write(cluster, "pool b")?;
    write(cluster, "framework sibling pool=a")?;
    write(cluster, "framework other pool=b")?;
    occupy(cluster, rng, &rules)?;
    write(
        cluster,
        &format!("framework {FRAMEWORK} pool=a {scheduler}"),
    )?;
    let has_gang = rng.one_in(3);
    if has_gang {
        let fields = format!("cpus={} {}", rng.between(1, 3), rng.pick("|in=rack"));
        write(
            cluster,
            &format!("group g framework={FRAMEWORK} size=2 bid=2 {fields}"),
        )?;
    }
    for n in u64::from(has_gang)..rng.between(2, 3) {
        let task = task(cluster, rng, &rules, &format!("t{n}"), FRAMEWORK)?;
        cluster.put("Task", task)?;
    }
    Ok(rules)
}

/// Places what stays for the whole scenario: a reservation, and the task that rules refer to.
fn occupy(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
    rules: &ChosenRules,
) -> PromiseResult {
    let steps = cluster.steps.len();
    if rng.one_in(3) {
        let owners = [
            ("a", None),
            ("a", Some(FRAMEWORK)),
            ("a", Some("sibling")),
            ("b", None),
        ];
        let (pool, framework) = rng.one_of(&owners);
        let size = rng.pick("cpus=1|cpus=2|cpus=2 mem=2Gi");
        let line = format!("reservation r pool={pool} {size}");
        write_with(cluster, &line, &json!({ "framework": framework }))?;
    }
    if rules
        .iter()
        .any(|it| it.contains("app:db") || *it == "label=app:web")
    {
        write(
            cluster,
            "task db framework=other mem=1Gi label=app:db apart=app:web",
        )?;
    }
    if cluster.steps.len() > steps {
        super::deliver_all(cluster)?;
    }
    Ok(())
}

/// Returns a task that is not written yet.
pub(super) fn task(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
    rules: &ChosenRules,
    name: &str,
    framework: &str,
) -> PromiseResult<Value> {
    let (rule, more) = match rng.one_of(rules) {
        // The second is outside the agents' range.
        PORT => (
            "",
            json!({ "ports": [{ "containerPort": rng.one_of(&[107, 8080]) }] }),
        ),
        rule => (rule, Value::Null),
    };
    let size = rng.pick("cpus=1|cpus=1|cpus=1 mem=1Gi|cpus=2 mem=1Gi|cpus=3");
    let bid = rng.pick("1|2|3|3");
    let line = format!("task {name} framework={framework} {size} bid={bid} {rule}");
    Ok(parse(cluster, &line, &more)?.1)
}

/// Writes equal agents, each of which could take all replicas.
pub(super) fn idle_cluster(cluster: &mut PromiseCluster, rng: &mut ScenarioRng) -> PromiseResult {
    for n in 0..rng.between(2, 4) {
        write(cluster, &format!("agent n{n} cpus=4 rack=r{}", n % 2))?;
    }
    write(cluster, "pool b")?;
    write(cluster, "framework other pool=b")
}

/// Writes an external framework, which may have a task that fits, or one that fits nowhere.
pub(super) fn silent_framework(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
) -> PromiseResult {
    write(cluster, rng.pick("pool a|pool a|pool a limits=cpus:4"))?;
    write(cluster, &format!("framework {FRAMEWORK} pool=a external"))?;
    match rng.pick("||1|100") {
        "" => Ok(()),
        cpus => write(
            cluster,
            &format!("task t framework={FRAMEWORK} cpus={cpus}"),
        ),
    }
}

/// Writes replicas that prefer to be apart, and returns the topology key of that preference.
pub(super) fn replicas(
    cluster: &mut PromiseCluster,
    rng: &mut ScenarioRng,
    count: u64,
) -> PromiseResult<&'static str> {
    let key = rng.pick("agent|agent|rack");
    let mut term =
        json!({ "topologyKey": key, "labelSelector": { "matchLabels": { "app": "web" } } });
    let preference = if key == "agent" && rng.one_in(3) {
        // The pool's `placement: Spread` is the only reason.
        Value::Null
    } else if rng.one_in(2) {
        let terms = json!([{ "weight": 100, "podAffinityTerm": term }]);
        let rule = json!({ "preferredDuringSchedulingIgnoredDuringExecution": terms });
        json!({ "affinity": { "podAntiAffinity": rule } })
    } else {
        term["maxSkew"] = 1.into();
        term["whenUnsatisfiable"] = "ScheduleAnyway".into();
        json!({ "topologySpreadConstraints": [term] })
    };
    let cpus = rng.pick("0.1|0.5|1");
    for n in 0..count {
        let line = format!("task web{n} framework=other cpus={cpus} label=app:web");
        write_with(cluster, &line, &preference)?;
    }
    Ok(key)
}

fn write(cluster: &mut PromiseCluster, line: &str) -> PromiseResult {
    write_with(cluster, line, &Value::Null)
}

fn write_with(cluster: &mut PromiseCluster, line: &str, more: &Value) -> PromiseResult {
    let (resource, object) = parse(cluster, line, more)?;
    let written = cluster.sim.server.put(resource, object);
    written.map_err(|rejection| rejection.message)
}

/// Logs a scenario line, and returns its resource and its object, with `more` in the spec.
fn parse(
    cluster: &mut PromiseCluster,
    line: &str,
    more: &Value,
) -> PromiseResult<(&'static str, Value)> {
    cluster.log(line);
    let mut scenario = line.parse::<SimScenario>().map_err(|it| it.to_string())?;
    let Some((
        _,
        ScenarioCommand::Write {
            resource,
            mut objects,
        },
    )) = scenario.commands.pop()
    else {
        return Err(format!("`{line}` writes no object"));
    };
    let mut object = objects.swap_remove(0);
    for (field, value) in more.as_object().into_iter().flatten() {
        cluster.log(&format!("# with {field}: {value}"));
        object["spec"][field] = value.clone();
    }
    // Every write copies and decodes the object, so absent fields cost time.
    if let Some(spec) = object["spec"].as_object_mut() {
        spec.retain(|_, value| !value.is_null());
    }
    Ok((resource, object))
}
