//! Hosts that get a notice, or go silent.

use serde_json::{Value, json};
use stoa_simulation::allocator::{ControllerSimulation, SimScenario};

/// The group `g`, whose only host runs the task `t`.
struct SingleHost {
    simulation: ControllerSimulation,
    agent: String,
}

impl SingleHost {
    fn start(group: &str, task: &str) -> Self {
        let line = format!("task t framework=f cpus=1 {task}");
        Self::start_with(group, |host| host.play(&line))
    }

    fn start_with(group: &str, create: impl FnOnce(&mut Self)) -> Self {
        let mut host = Self {
            simulation: ControllerSimulation::default(),
            agent: String::new(),
        };
        host.play(&format!(
            "pool p
             framework f pool=p
             agentgroup g cpus=1 {group}
             provision g"
        ));
        create(&mut host);
        host.play("pass 1000\nprovision g ready\npass 9000\nrun t");
        host.agent = host.task()["spec"]["agent"].as_str().unwrap().to_owned();
        host
    }

    /// Creates the Task of a Deployment's Pod. With `is_apart`, two such Pods never share a zone.
    fn add_replica(&mut self, name: &str, is_apart: bool) {
        let labels = json!({"app": "web"});
        let term = json!({"topologyKey": "zone", "labelSelector": {"matchLabels": labels}});
        let terms = json!({"requiredDuringSchedulingIgnoredDuringExecution": [term]});
        let task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task",
            "metadata": {"name": name, "namespace": "default", "labels": labels},
            "spec": {
                "framework": "f", "command": ["true"], "resources": {"cpus": "1"},
                "affinity": is_apart.then(|| json!({"podAntiAffinity": terms})),
                "pod": {"uid": name, "restartPolicy": "Always", "replacedBy": "Deployment/web"},
            },
        });
        self.simulation.server.put("tasks", task).unwrap();
    }

    fn host_count(&self) -> usize {
        self.simulation.server.all("agents").count()
    }

    fn play(&mut self, script: &str) {
        let scenario: SimScenario = script.replace("HOST", &self.agent).parse().unwrap();
        for (_, command) in &scenario.commands {
            self.simulation.execute(command).unwrap();
        }
    }

    /// Repeats the lines every two seconds.
    fn repeat(&mut self, seconds: usize, lines: &str) {
        self.play(&format!("{lines}\npass 2000\n").repeat(seconds / 2));
    }

    fn task(&self) -> &Value {
        self.simulation.server.all("tasks").next().unwrap()
    }

    fn is_kept(&self) -> bool {
        let mut agents = self
            .simulation
            .server
            .all("agents")
            .map(|it| &it["metadata"]);
        agents.any(|it| it["name"] == *self.agent && it["deletionTimestamp"].is_null())
    }
}

const SILENT: &str = "silence HOST\nprovision g ready";

#[test]
fn a_notice_starts_a_host_at_once_and_evicts_before_the_end() {
    let mut host = SingleHost::start("", "restart=Always label=app:web");
    host.play("budget b min=1 select=app:web\nprovision g ends=1130\npass 1000\nleader 2");
    assert_eq!(host.simulation.server.all("agents").count(), 2);
    host.repeat(82, "provision g ready");
    assert_eq!(host.simulation.server.all("agents").count(), 2);
    assert!(host.task()["status"]["eviction"].is_null());
    host.play("pass 3000");
    assert_eq!(host.task()["status"]["eviction"]["reason"], "Drained");
    host.play("killed t\npass 1000");
    assert_eq!(host.task()["status"]["state"], "Staging");
    assert!(!host.is_kept());
}

#[test]
fn a_notice_starts_a_host_for_a_task_with_anti_affinity_or_at_its_pools_limit() {
    for (rule, pool) in [("apart=app:web@zone", ""), ("", "pool p limits=cpus:1")] {
        let task = format!("restart=Always label=app:web {rule}");
        let mut host = SingleHost::start("zone=a", &task);
        host.play(&format!("{pool}\nprovision g ends=1130\npass 1000"));
        assert_eq!(host.host_count(), 2, "{rule} {pool}");
    }
}

#[test]
fn a_notice_starts_one_host_for_a_replica_and_keeps_it() {
    for case in ["surge", "anti-affinity", "limit", "recreate"] {
        let is_apart = case == "anti-affinity";
        let mut host = SingleHost::start_with("zone=a", |host| host.add_replica("t", is_apart));
        if case == "limit" {
            host.play("pool p limits=cpus:1");
        }
        host.play("provision g ends=1130");
        if case != "recreate" {
            host.add_replica("u", is_apart);
        }
        host.play("pass 1000");
        assert_eq!(host.host_count(), 2, "{case}");
        for step in 0..40 {
            if step == 20 {
                host.play("leader 2");
            }
            host.repeat(2, "provision g ready");
            assert_eq!(host.host_count(), 2, "{case} at step {step}");
        }
    }
}

#[test]
fn a_pool_at_its_limit_gets_no_more_hosts_than_it_loses() {
    let mut host = SingleHost::start_with("", |host| host.add_replica("t", false));
    host.play("pool p limits=cpus:1\nprovision g ends=1130");
    for name in ["u", "v", "w"] {
        host.add_replica(name, false);
    }
    host.repeat(10, "provision g ready");
    assert_eq!(host.host_count(), 2);
}

#[test]
fn the_task_of_the_only_host_moves_after_its_timeout() {
    for group in ["max=1", "max=3"] {
        let mut host = SingleHost::start(group, "restart=Always replace=30s");
        host.repeat(28, SILENT);
        assert!(host.is_kept());
        host.repeat(40, SILENT);
        assert!(!host.is_kept(), "{group}");
        assert_eq!(host.task()["status"]["state"], "Staging");
    }
}

#[test]
fn a_task_that_does_not_restart_keeps_a_silent_host_for_five_minutes() {
    for others in ["", "agent n1 cpus=1\nagent n2 cpus=1"] {
        let mut host = SingleHost::start("", "");
        host.play(others);
        host.repeat(290, SILENT);
        assert!(host.is_kept());
        host.repeat(40, SILENT);
        assert_eq!(host.task()["status"]["state"], "GoneByOperator");
    }
}

#[test]
fn a_silent_host_is_kept_while_it_may_be_cut_off_or_is_irreplaceable() {
    for (task, before, lines) in [
        ("replace=10s", "", "silence HOST\nprovision g"),
        ("replace=10s", "pass 40000", "silence HOST"),
        (
            "replace=10s",
            "agent n1 cpus=1",
            "silence HOST,n1\nprovision g ready",
        ),
        ("replace=10s", "volume v agent=HOST pool=p size=1Gi", SILENT),
        ("replace=never", "", SILENT),
    ] {
        let mut host = SingleHost::start("timeout=1m", &format!("restart=Always {task}"));
        host.play(before);
        host.repeat(400, lines);
        assert!(host.is_kept(), "{task} {before} {lines}");
    }
}
