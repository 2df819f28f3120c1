//! A `maxRunning` or a ResourceQuota makes a Mesos framework wait: it gets no offers, and what it has launched
//! beyond the limit starts later.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

/// The Mesos framework `m` in the pool `p`, on the real verbs.
struct MesosCluster {
    sim: ControllerSimulation,
    shown: Vec<String>,
}

const CLUSTER: &str = "pool p
    pool q
    agent n1 cpus=4 mem=4Gi ports=30000-30003
    framework other pool=q";

const CONNECT: &str = "framework m pool=p external mesos=MULTI_ROLE failover=1h timeout=1h
    renew s1
    connect m";

/// Each leaves space for two tasks, and has its name in explanations.
const LIMITS: [(&str, &str); 4] = [
    ("pool p cap=2", "pool p runs at most 2 tasks"),
    ("quota team pods=2", "pods=2 of ResourceQuota team"),
    ("quota team tasks=2 pods=0", "tasks=2 of ResourceQuota team"),
    (
        "quota team count/tasks.stoa.dev=2",
        "count/tasks.stoa.dev=2 of",
    ),
];

impl MesosCluster {
    fn start(script: &str) -> Self {
        let mut cluster = Self {
            sim: ControllerSimulation::new(ScenarioBackend::Verbs),
            shown: Vec::new(),
        };
        cluster.play(&format!("{CLUSTER}\n{script}\npass 1\n{CONNECT}"));
        cluster
    }

    /// Returns what the script shows, as one line.
    #[track_caller]
    fn play(&mut self, script: &str) -> String {
        let scenario: SimScenario = script.parse().unwrap();
        for (line, command) in &scenario.commands {
            let shown = self.sim.execute(command);
            let shown = shown.unwrap_or_else(|problem| panic!("line {line}: {problem}\n{script}"));
            self.shown.extend(shown);
        }
        self.sim.run_until_idle().unwrap();
        std::mem::take(&mut self.shown).join("; ")
    }

    /// Advances the time while the framework's server stays alive.
    fn pass(&mut self, seconds: u64) {
        for _ in 0..seconds.div_ceil(5) {
            self.play("renew s1\npass 5000");
        }
    }

    fn launch(&mut self, tasks: &[Value]) {
        let offer = self.sim.server.all("offers").next().unwrap();
        let key = ObjectKey::new("default", offer["metadata"]["name"].as_str().unwrap());
        self.sim
            .accept(&[(key, json!({ "tasks": tasks }))])
            .unwrap();
        self.sim.run_until_idle().unwrap();
    }

    fn task(&self, name: &str) -> &Value {
        let key = ObjectKey::new("default", name);
        self.sim.server.get("tasks", &key).unwrap()
    }

    fn states(&self, names: &str) -> String {
        let state = |name| self.task(name)["status"]["state"].as_str().unwrap();
        Vec::from_iter(names.split(',').map(state)).join(" ")
    }

    fn kill(&mut self, name: &str) {
        let key = ObjectKey::new("default", name);
        let patch = json!({ "spec": { "killed": true } });
        self.sim.server.patch("tasks", &key, &patch).unwrap();
        self.sim.run_until_idle().unwrap();
    }
}

fn task(name: &str) -> Value {
    json!({ "metadata": { "name": name }, "spec": {
        "command": ["true"], "resources": { "cpus": "0.5" },
        "mesos": { "task": { "task_id": { "value": name } } },
    }})
}

fn executor() -> Value {
    let mut executor = task("e");
    executor["spec"]["mesos"] = json!({ "executor": { "executor_id": { "value": "e" } } });
    executor
}

/// Returns a task of the executor, with its position in a task group if it has one.
fn in_executor(name: &str, position: Option<&str>) -> Value {
    let mut task = task(name);
    task["spec"]["executor"] = "e".into();
    task["spec"]["command"] = json!([]);
    if let Some(position) = position {
        task["metadata"]["annotations"] = json!({ "mesos.stoa.dev/group-position": position });
    }
    task
}

#[test]
fn the_server_model_lets_a_launch_wait_too() {
    crate::check(
        &format!(
            "{CLUSTER}
             pool p cap=1
             {CONNECT}
             accept n1 tasks=a,b cpus=1
             show tasks
             show offers
             finish a
             show tasks"
        ),
        "a Staging n1
         b Pending -
         a Finished n1
         b Staging n1",
    );
}

#[test]
fn launches_beyond_a_limit_start_in_order_and_then_offers_resume() {
    for (limit, name) in LIMITS {
        let mut cluster = MesosCluster::start(limit);
        cluster.play("accept n1 tasks=a,b,c,d cpus=0.5");
        cluster.pass(10);
        assert_eq!(
            cluster.states("a,b,c,d"),
            "Staging Staging Pending Pending",
            "{limit}"
        );
        assert_eq!(cluster.play("show offers"), "", "{limit}");
        for view in ["why", "status kind=frameworks name=m fields=conditions"] {
            let shown = cluster.play(&format!("show {view}"));
            assert!(shown.contains(name), "{limit}: {shown}");
        }

        cluster.play("finish a");
        assert_eq!(cluster.states("c,d"), "Staging Pending", "{limit}");
        assert_eq!(
            cluster.play("leader 2\npass 2000\nfinish b\nshow offers"),
            "",
            "{limit}"
        );
        assert_eq!(cluster.states("d"), "Staging", "{limit}");
        let offers = cluster.play("finish c\nshow offers");
        assert!(offers.starts_with("m on n1: cpus 3.5"), "{limit}: {offers}");
    }
}

#[test]
fn a_launch_waits_for_as_long_as_the_limit_is_reached() {
    for (limit, _) in &LIMITS[..2] {
        let mut cluster = MesosCluster::start(limit);
        cluster.play("accept n1 tasks=a,b,c cpus=0.5\ndisconnect m\npass 400000\nfinish a");
        assert_eq!(cluster.states("c"), "Staging", "{limit}");
    }
}

#[test]
fn offers_are_within_the_requests_of_a_quota() {
    let mut cluster = MesosCluster::start(
        "quota team requests.cpu=1.5 limits.memory=1Gi\nagent n2 cpus=4 mem=4Gi",
    );
    let offers = cluster.play("show offers");
    assert_eq!(offers.matches("cpus 1.5, mem 1Gi").count(), 2, "{offers}");

    cluster.play("accept n1 tasks=a cpus=1.5 mem=64Mi\naccept n2 tasks=b cpus=1 mem=64Mi");
    cluster.pass(10);
    assert_eq!(cluster.states("a,b"), "Staging Pending");
    assert_eq!(cluster.play("show offers"), "");
    cluster.play("quota team requests.cpu=2.5");
    assert_eq!(cluster.states("b"), "Staging");
}

#[test]
fn a_quota_evicts_nothing_for_a_framework_that_it_blocks() {
    let mut cluster = MesosCluster::start(
        "pool p guarantees=cpus:4 lend
         framework far/f pool=q
         task far/t count=4 framework=f cpus=1
         quota team pods=0",
    );
    cluster.pass(10);
    assert_eq!(
        cluster
            .play("show offers\nshow events")
            .matches("Reclaimed")
            .count(),
        0
    );
    let events = cluster.play("quota team pods=1\npass 5000\nshow events");
    assert!(events.contains("Reclaimed"), "{events}");
}

#[test]
fn pending_tasks_get_offers_at_the_quota_that_counts_them() {
    let mut cluster = MesosCluster::start(
        "quota team pods=1
         framework library pool=q external
         task t framework=library cpus=1",
    );
    assert!(cluster.play("show offers").starts_with("library on n1"));
    cluster.launch(&[json!({ "name": "t" })]);
    assert_eq!(cluster.states("t"), "Staging");
}

#[test]
fn a_waiting_launch_keeps_no_capacity_and_is_dropped_if_its_agent_stays_full() {
    let mut cluster = MesosCluster::start("pool p cap=1");
    cluster.play("accept n1 tasks=a,b cpus=2\ntask s count=2 framework=other cpus=1");
    assert_eq!(cluster.states("s-1,s-2"), "Staging Staging");
    cluster.play("agent n1 cpus=2 mem=4Gi\nfinish a");
    cluster.pass(290);
    assert_eq!(cluster.states("b"), "Pending");
    cluster.pass(20);
    assert_eq!(cluster.states("b"), "Dropped");
}

#[test]
fn a_launch_is_dropped_if_others_take_every_place_while_its_agent_is_full() {
    let mut cluster = MesosCluster::start("pool p cap=1");
    cluster.play(
        "accept n1 tasks=a,b cpus=2
         task s framework=other cpus=2
         pass 1
         agent n1 cpus=2 mem=4Gi
         agent n2 cpus=4 mem=4Gi
         framework sibling pool=p
         task next framework=sibling cpus=1
         finish a",
    );
    assert_eq!(cluster.states("next"), "Staging");
    cluster.pass(310);
    assert_eq!(cluster.states("b"), "Dropped");
}

#[test]
fn a_waiting_launch_ends_with_its_agent_or_its_framework() {
    for (change, state, updates) in [
        (
            "agent n1 cpus=4 mem=4Gi drain",
            "Dropped",
            json!("TASK_DROPPED"),
        ),
        ("delete n1 kind=agents", "Dropped", json!("TASK_DROPPED")),
        (
            "edit b framework=m cpus=4",
            "Dropped",
            json!("TASK_DROPPED"),
        ),
        ("end m", "Killed", Value::Null),
    ] {
        let mut cluster = MesosCluster::start("pool p cap=1");
        cluster.launch(&[task("a"), task("b")]);
        cluster.play(change);
        cluster.pass(5);
        assert_eq!(cluster.states("b"), state, "{change}");
        assert_eq!(
            cluster.task("b")["status"]["updates"][0]["state"],
            updates,
            "{change}"
        );
    }
}

#[test]
fn a_task_group_starts_as_a_whole_with_its_executor() {
    for limit in ["pool p cap=2", "quota team pods=3"] {
        let mut cluster = MesosCluster::start(limit);
        let [x, y] = [("x", "g/0/2"), ("y", "g/1/2")].map(|(name, at)| in_executor(name, Some(at)));
        cluster.launch(&[task("a"), executor(), x, y, in_executor("z", None)]);
        cluster.kill("z");
        let before = cluster.states("a,x,y");
        assert_eq!(before, "Staging Pending Pending", "{limit}");
        cluster.play("killed z\nfinish a");
        assert_eq!(
            cluster.states("e,x,y"),
            "Staging Staging Staging",
            "{limit}"
        );
    }
}

#[test]
fn an_executor_waits_with_its_tasks_and_ends_with_them() {
    let mut cluster = MesosCluster::start("pool p cap=2");
    let [x, y] = [("x", "g/0/2"), ("y", "g/1/2")].map(|(name, at)| in_executor(name, Some(at)));
    cluster.launch(&[task("a"), executor(), x, y]);
    assert_eq!(cluster.states("e,x,y"), "Pending Pending Pending");
    cluster.kill("x");
    cluster.pass(5);
    assert_eq!(cluster.states("e,x,y"), "Dropped Killed Dropped");
}

#[test]
fn idle_executors_that_fill_a_quota_get_the_next_tasks() {
    let mut cluster = MesosCluster::start("quota team pods=2\nagent n2 cpus=4 mem=4Gi");
    let mut second = executor();
    second["metadata"]["name"] = "f".into();
    let mut in_second = in_executor("y", None);
    in_second["spec"]["executor"] = "f".into();
    cluster.launch(&[executor(), in_executor("x", None)]);
    cluster.launch(&[second, in_second]);
    cluster.pass(60);
    assert_eq!(cluster.states("e,x,f,y"), "Staging Staging Pending Pending");

    cluster.play("finish x");
    cluster.pass(40);
    assert_eq!(cluster.states("f,y"), "Dropped Dropped");
    let offered = |cluster: &MesosCluster| {
        let offers = cluster.sim.server.all("offers");
        Vec::from_iter(offers.map(|offer| offer["spec"]["agent"].clone()))
    };
    let home = cluster.task("e")["spec"]["agent"].clone();
    assert_eq!(offered(&cluster), std::slice::from_ref(&home));

    cluster.play("finish e");
    cluster.pass(5);
    assert!(offered(&cluster).iter().any(|agent| *agent != home));
}

#[test]
fn a_waiting_launch_gets_the_ports_and_the_reservations_that_it_has_named() {
    let mut cluster = MesosCluster::start(
        "pool p cap=1
         reservation one pool=p cpus=0.2
         reservation two pool=p cpus=1",
    );
    let mut mixed = task("b");
    let parts = json!({ "default/one": { "cpus": "0.2" }, "default/two": { "cpus": "0.1" } });
    mixed["reserved"] = parts.clone();
    mixed["spec"]["resources"]["ports"] = "[30000-30000]".into();
    cluster.launch(&[task("a"), mixed, task("c")]);
    let offers = cluster.play("framework e pool=q external\nshow offers");
    assert!(offers.contains("30001-30003"), "{offers}");

    cluster.play("finish a\npass 1000");
    assert_eq!(cluster.states("b"), "Staging");
    assert_eq!(cluster.task("b")["status"]["process"]["reserved"], parts);
    cluster.play("finish b\npass 1000");
    assert_eq!(cluster.states("c"), "Staging");
    assert_eq!(cluster.task("c")["spec"]["reservation"], Value::Null);
}

#[test]
fn a_waiting_launch_cannot_be_accepted_past_its_quota() {
    let mut cluster = MesosCluster::start("quota team pods=1\nagent n2 cpus=4 mem=4Gi");
    cluster.play("accept n1 tasks=a,b cpus=1");
    let offer = cluster.sim.server.all("offers").next().unwrap();
    let key = ObjectKey::new("default", offer["metadata"]["name"].as_str().unwrap());
    let refusal = cluster
        .sim
        .accept(&[(key, json!({ "tasks": [{ "name": "b" }] }))]);
    assert_eq!(refusal.unwrap_err().causes[0].reason, "TaskNotPending");
}

#[test]
fn ended_tasks_do_not_fill_the_count_of_tasks() {
    let mut cluster = MesosCluster::start("quota team count/tasks.stoa.dev=2");
    for n in 0..8 {
        cluster.play(&format!("accept n1 tasks=t{n} cpus=4 mem=4Gi"));
        assert_eq!(cluster.states(&format!("t{n}")), "Staging");
        cluster.play(&format!("finish t{n}\npass 1000"));
    }
}

/// Returns a cluster whose only task has ended, and takes 200 KiB.
fn with_large_ended_task() -> MesosCluster {
    let mut cluster = MesosCluster::start("quota team count/stored-bytes.stoa.dev=1Mi");
    let mut large = task("a");
    large["metadata"]["annotations"] = json!({ "padding": "x".repeat(200 << 10) });
    cluster.launch(&[large]);
    cluster.play("finish a\npass 1000");
    cluster
}

impl MesosCluster {
    /// Sets the limit on the stored bytes, and returns the offers that are made under it.
    fn offers_under(&mut self, limit: &str) -> String {
        self.play(&format!("quota team count/stored-bytes.stoa.dev={limit}"));
        while self.sim.server.all("offers").next().is_some() {
            self.play("decline n1");
        }
        self.pass(10);
        self.play("show offers")
    }
}

#[test]
fn offers_go_on_while_ended_work_makes_space_for_a_launch() {
    let mut cluster = with_large_ended_task();
    assert!(cluster.offers_under("200Ki").starts_with("m on n1"));
    cluster.launch(&[task("b")]);
    assert_eq!(cluster.states("b"), "Staging");
}

#[test]
fn offers_wait_while_ended_work_makes_too_little_space() {
    let mut cluster = with_large_ended_task();
    let held = json!({ "metadata": { "finalizers": ["example.com/keep"] } });
    let key = ObjectKey::new("default", "a");
    cluster.sim.server.patch("tasks", &key, &held).unwrap();
    assert_eq!(cluster.offers_under("64Ki"), "");
    let shown = cluster.play("show status kind=frameworks name=m fields=conditions");
    assert!(shown.contains("stored-bytes.stoa.dev=64Ki of"), "{shown}");

    assert!(cluster.offers_under("1Mi").starts_with("m on n1"));
}
