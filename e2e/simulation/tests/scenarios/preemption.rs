//! Preemption: which tasks are evicted, and what happens to victim and preemptor.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_manifests::kinds::PREEMPTION_COST_ANNOTATION;
use stoa_manifests::lifecycle::{KILL_REQUESTED, SPEC_CHANGED};
use stoa_simulation::allocator::{ControllerSimulation, ScenarioBackend, SimScenario};

/// A cluster whose agents start and stop tasks when the test says so.
struct PreemptionFixture {
    sim: ControllerSimulation,
}

impl PreemptionFixture {
    /// Runs these commands, and lets the agents start all bound tasks.
    fn new(script: &str) -> Self {
        let mut stage = Self {
            sim: ControllerSimulation::new(ScenarioBackend::Verbs),
        };
        stage.play(script);
        stage.play("pass 1000");
        for (key, task) in stage.tasks() {
            if task["status"]["state"] == "Staging" {
                let begun = "1970-01-01T00:16:40.000000Z";
                stage.report(&key, &json!({ "state": "Running", "startedAt": begun }));
            }
        }
        stage.play("pass 1000");
        stage
    }

    #[track_caller]
    fn play(&mut self, script: &str) {
        let scenario: SimScenario = script.parse().unwrap();
        for (_, command) in &scenario.commands {
            self.sim.execute(command).unwrap();
        }
    }

    fn tasks(&self) -> Vec<(ObjectKey, Value)> {
        let key =
            |task: &Value| ObjectKey::new("default", task["metadata"]["name"].as_str().unwrap());
        let tasks = self.sim.server.all("tasks");
        tasks.map(|task| (key(task), task.clone())).collect()
    }

    fn report(&mut self, task: &ObjectKey, status: &Value) {
        let status = json!({ "status": status });
        self.sim.server.patch("tasks", task, &status).unwrap();
    }

    /// Returns the tasks that are being evicted.
    fn stopping(&self) -> String {
        let tasks = self.tasks().into_iter();
        let stopping = tasks.filter(|(_, task)| should_stop(task));
        let names = stopping.map(|(key, _)| key.name.to_string());
        names.collect::<Vec<_>>().join(" ")
    }

    /// Lets the agents stop the tasks that should stop.
    fn stop_requested_tasks(&mut self) {
        for (key, task) in self.tasks() {
            let killed = task["spec"]["killed"] == true;
            if should_stop(&task) {
                let reason = if killed { KILL_REQUESTED } else { SPEC_CHANGED };
                let end = json!({ "state": "Killed", "reason": reason, "message": "stopped" });
                self.report(&key, &end);
            }
        }
        self.play("pass 1000");
    }

    /// Returns the task's state, and its agent if it is bound.
    fn state(&self, name: &str) -> String {
        let task = self
            .sim
            .server
            .get("tasks", &ObjectKey::new("default", name));
        let task = task.unwrap();
        let state = task["status"]["state"].as_str().unwrap_or("Pending");
        let agent = task["spec"]["agent"].as_str().unwrap_or("-");
        format!("{state} {agent}")
    }
}

fn should_stop(task: &Value) -> bool {
    task["status"]["state"] == "Running" && task["status"]["eviction"].is_object()
}

/// Checks the victims for `urgent`, which requests two CPUs at priority 9, after the `before` tasks
/// are running.
#[track_caller]
fn victims(before: &str, urgent: &str, expected: &str) -> PreemptionFixture {
    let mut stage = PreemptionFixture::new(before);
    assert_eq!(stage.stopping(), "", "before anybody waits");
    stage.play(urgent);
    stage.play("pass 2000");
    assert_eq!(stage.stopping(), expected, "{urgent}");
    stage
}

const URGENT: &str = "task urgent framework=f cpus=2 priority=9";

#[test]
fn the_fewest_are_evicted_and_the_capacity_is_held_for_the_preemptor() {
    let mut stage = victims(
        "pool p preempts
         framework f pool=p
         agent n1 cpus=4 rack=r1
         agent n2 cpus=4 rack=r2
         task small count=4 framework=f cpus=1 constraint=rack:r1 restart=Always
         task large framework=f cpus=4 constraint=rack:r2 restart=Always",
        URGENT,
        "large",
    );
    // Another task arrives meanwhile, and is ahead in the queue.
    stage.play("task late framework=f cpus=1");
    assert_eq!(stage.state("urgent"), "Pending -");
    stage.stop_requested_tasks();
    assert_eq!(stage.state("urgent"), "Staging n2");
    assert_eq!(stage.state("large"), "Pending -");
    assert_eq!(stage.state("late"), "Staging n2");
}

#[test]
fn victims_are_chosen_by_lowest_priority_then_restartability() {
    const START: &str = "
        pool p preempts
        framework f pool=p
        agent n1 cpus=4";
    for (tasks, victim) in [
        (["a priority=5 restart=Always", "b priority=1"], "b"),
        (["a restart=Never", "b restart=Always"], "b"),
        (["a priority=9", "b priority=10"], ""),
        (["a priority=9", "b priority=12 revocable"], "b"),
    ] {
        let [a, b] = tasks.map(|task| format!("task {task} framework=f cpus=2"));
        victims(&format!("{START}\n{a}\n{b}"), URGENT, victim);
    }
}

#[test]
fn nothing_is_evicted_if_that_would_not_help() {
    for (pool, urgent) in [
        // The pool does not allow preemption.
        ("pool p", URGENT),
        // The task exceeds its pool's limit, needs an agent that does not exist, or is too large for
        // any.
        (
            "pool p preempts limits=cpus:4\nagent n2 cpus=8",
            "task urgent framework=f cpus=5 priority=9",
        ),
        (
            "pool p preempts",
            "task urgent framework=f cpus=2 priority=9 constraint=rack:r9",
        ),
        (
            "pool p preempts",
            "task urgent framework=f cpus=5 priority=9",
        ),
    ] {
        let before = format!(
            "{pool}
             framework f pool=p
             agent n1 cpus=4
             task low count=2 framework=f cpus=2 restart=Always"
        );
        victims(&before, urgent, "");
    }
}

#[test]
fn a_victim_does_not_preempt_tasks_of_equal_priority() {
    let mut stage = victims(
        "pool p preempts
         framework f pool=p
         agent n1 cpus=4
         task low count=2 framework=f cpus=2 restart=Always",
        URGENT,
        "low-1",
    );
    stage.stop_requested_tasks();
    assert_eq!(stage.state("urgent"), "Staging n1");
    stage.play("pass 120000");
    assert_eq!(stage.stopping(), "");
    assert_eq!(stage.state("low-1"), "Pending -");
}

#[test]
fn disruption_budgets_are_respected() {
    let before = "
        pool p preempts
        framework f pool=p
        agent n1 cpus=2
        budget web min=1 select=app:web
        task web count=2 framework=f cpus=1 label=app:web restart=Always";
    victims(before, URGENT, "");
    let one = "task urgent count=2 framework=f cpus=1 priority=9";
    let mut stage = victims(before, one, "web-1");
    stage.stop_requested_tasks();
    stage.play("pass 120000");
    assert_eq!(stage.stopping(), "", "the other one is all that is left");
    let budget = stage
        .sim
        .server
        .get("poddisruptionbudgets", &ObjectKey::new("default", "web"));
    let status = &budget.unwrap()["status"];
    assert_eq!(status["expectedPods"], 2);
    assert_eq!(status["currentHealthy"], 1);
    assert_eq!(status["disruptionsAllowed"], 0);
}

#[test]
fn a_pool_gets_back_what_it_lent_and_no_more() {
    let mut stage = victims(
        "pool big
         pool small guarantees=cpus:2 lend
         framework b pool=big
         framework f pool=small
         agent n1 cpus=4
         task low count=4 framework=b cpus=1 priority=50 restart=Always",
        "task own count=3 framework=f cpus=1",
        "low-1 low-2",
    );
    stage.stop_requested_tasks();
    stage.play("pass 5000");
    assert_eq!(stage.stopping(), "");
    assert_eq!(stage.state("own-1"), "Staging n1");
    assert_eq!(stage.state("own-2"), "Staging n1");
    assert_eq!(stage.state("own-3"), "Pending -");
}

#[test]
fn a_non_restartable_victim_terminates_and_names_its_preemptor() {
    let mut stage = victims(
        "pool p preempts
         framework f pool=p
         agent n1 cpus=2
         task once framework=f cpus=2",
        URGENT,
        "once",
    );
    stage.stop_requested_tasks();
    assert_eq!(stage.state("once"), "Killed n1");
    let once = stage
        .sim
        .server
        .get("tasks", &ObjectKey::new("default", "once"));
    let status = &once.unwrap()["status"];
    assert_eq!(status["reason"], "Preempted");
    assert_eq!(
        status["message"],
        "stopped for task default/urgent (priority 9)"
    );
}

#[test]
fn a_user_kill_overrides_an_eviction() {
    let mut stage = victims(
        "pool p preempts
         framework f pool=p
         agent n1 cpus=2
         task low framework=f cpus=2 restart=Always",
        URGENT,
        "low",
    );
    let kill = json!({ "spec": { "killed": true } });
    let low = ObjectKey::new("default", "low");
    stage.sim.server.patch("tasks", &low, &kill).unwrap();
    stage.stop_requested_tasks();
    stage.play("pass 5000");
    assert_eq!(stage.state("low"), "Killed n1");
    assert_eq!(stage.state("urgent"), "Staging n1");
}

#[test]
fn a_gang_preempts_for_all_members_or_for_none() {
    let before = "
        pool p preempts
        framework f pool=p
        agent n1 cpus=2
        agent n2 cpus=2
        task low count=2 framework=f cpus=2 restart=Always";
    victims(before, "group g framework=f size=3 cpus=2 priority=9", "");
    let pair = "group g framework=f size=2 cpus=2 priority=9";
    let mut stage = victims(before, pair, "low-1 low-2");
    stage.stop_requested_tasks();
    let gang = ["g-1", "g-2"].map(|member| stage.state(member));
    assert!(
        gang.iter().all(|state| state.starts_with("Staging")),
        "{gang:?}"
    );
}

#[test]
fn the_next_leader_completes_a_preemption() {
    let mut stage = victims(
        "pool p preempts policy=Priority
         framework f pool=p
         agent n1 cpus=2
         task low framework=f cpus=2 restart=Always",
        URGENT,
        "low",
    );
    stage.play("leader 2\nbeat n1\npass 2000");
    assert_eq!(stage.stopping(), "low", "nobody else is stopped");
    stage.stop_requested_tasks();
    stage.play("beat n1\npass 10000");
    assert_eq!(stage.state("urgent"), "Staging n1");
    assert_eq!(stage.state("low"), "Pending -");
}

#[test]
fn a_small_task_is_spared_when_the_next_victim_frees_enough() {
    victims(
        "pool p preempts
         agent n1 cpus=8
         framework f pool=p
         task small framework=f cpus=1 priority=0
         task middle framework=f cpus=3 priority=1
         task large framework=f cpus=4 priority=2",
        "task urgent framework=f cpus=3 priority=5",
        "middle",
    );
}

#[test]
fn an_anti_affinity_evicts_its_task_and_keeps_the_replacement_away() {
    for (low, urgent) in [
        ("label=app:a", "apart=app:a"),
        ("apart=app:a", "label=app:a"),
    ] {
        let mut stage = victims(
            &format!(
                "pool p preempts
                 framework f pool=p
                 agent n1 cpus=8
                 task other framework=f cpus=1
                 task low framework=f cpus=1 priority=1 restart=Always {low}"
            ),
            &format!("{URGENT} {urgent}"),
            "low",
        );
        stage.play(&format!("task new framework=f cpus=1 {low}\npass 1000"));
        assert_eq!(stage.state("urgent"), "Pending -");
        stage.stop_requested_tasks();
        let states = ["urgent", "low", "new", "other"].map(|name| stage.state(name));
        assert_eq!(
            states,
            ["Staging n1", "Pending -", "Pending -", "Running n1"]
        );
        stage.play("run urgent\nfinish urgent\npass 1000");
        assert_eq!(stage.state("new"), "Staging n1");
    }
}

#[test]
fn an_anti_affinity_evicts_only_lower_priorities_of_one_agent() {
    const START: &str = "
        pool p preempts guarantees=cpus:2 lend
        pool q
        framework f pool=p
        framework g pool=q
        agent n1 cpus=8 rack=r1 slot=a
        agent n2 cpus=8 rack=r1 slot=b
        task a label=app:a cpus=1 constraint=slot:a";
    for (rest, expected) in [
        ("framework=f", "a"),
        ("framework=f priority=9", ""),
        ("framework=g", ""),
        ("framework=f\nbudget all min=1 select=app:a", ""),
        (
            "framework=f\ntask b framework=f label=app:a cpus=1 constraint=slot:b",
            "",
        ),
    ] {
        victims(
            &format!("{START} {rest}"),
            &format!("{URGENT} apart=app:a@rack"),
            expected,
        );
    }
}

/// Returns the victims of `urgent`, after the running tasks have got these preemption costs.
#[track_caller]
fn victims_with_costs(before: &str, costs: &[(&str, &str)], urgent: &str) -> String {
    let mut stage = PreemptionFixture::new(&format!(
        "pool p preempts\nframework f pool=p\nframework g pool=p\n{before}"
    ));
    for (name, cost) in costs {
        let patch = json!({ "metadata": { "annotations": { PREEMPTION_COST_ANNOTATION: cost } } });
        let key = ObjectKey::new("default", name);
        stage.sim.server.patch("tasks", &key, &patch).unwrap();
    }
    stage.play("pass 1000");
    for (key, task) in stage.tasks() {
        assert_eq!(task["status"]["state"], "Running", "{key}");
        assert!(!should_stop(&task), "{key}");
    }
    stage.play(&format!("{urgent}\npass 2000"));
    stage.stopping()
}

#[test]
fn a_frameworks_cheapest_tasks_are_preempted_first() {
    for agents in [
        "agent n1 cpus=6",
        "agent n1 cpus=2\nagent n2 cpus=2\nagent n3 cpus=2",
    ] {
        let before = format!("{agents}\ntask t count=3 framework=f cpus=2");
        for name in ["t-1", "t-2", "t-3"] {
            assert_eq!(victims_with_costs(&before, &[(name, "-1")], URGENT), name);
        }
        let costs = [("t-1", "9"), ("t-2", "high"), ("t-3", "1")];
        assert_eq!(victims_with_costs(&before, &costs, URGENT), "t-2");
        let gang = "group urgent framework=f size=2 cpus=2 priority=9";
        assert_eq!(victims_with_costs(&before, &costs, gang), "t-2 t-3");
    }
}

#[test]
fn the_cheapest_task_is_found_among_many_agents() {
    let agents: String = (1..=70)
        .map(|n| format!("agent n{n:02} cpus=2\n"))
        .collect();
    let before = format!("{agents}task t count=70 framework=f cpus=2");
    assert_eq!(victims_with_costs(&before, &[("t-9", "-1")], URGENT), "t-9");
}

#[test]
fn a_priority_outweighs_a_preemption_cost() {
    let before = "agent n1 cpus=4
         task low framework=f cpus=2 priority=1
         task high framework=f cpus=2 priority=2";
    let costs = [("low", "100"), ("high", "-100")];
    assert_eq!(victims_with_costs(before, &costs, URGENT), "low");
}

#[test]
fn a_gang_has_the_highest_preemption_cost_of_its_members() {
    let before = "agent n1 cpus=4
         task single framework=f cpus=2
         group gang framework=f size=2 cpus=1";
    for (member, victims) in [("4", "gang-1 gang-2"), ("6", "single")] {
        let costs = [("single", "5"), ("gang-2", member)];
        assert_eq!(victims_with_costs(before, &costs, URGENT), victims);
    }
}

#[test]
fn preemption_costs_do_not_decide_which_framework_loses_a_task() {
    for agents in [
        "agent n1 cpus=6",
        "agent n1 cpus=2\nagent n2 cpus=2\nagent n3 cpus=2",
    ] {
        // The youngest task is the victim. That is first one of `f`, and then that of `g`.
        let old = format!("{agents}\ntask old framework=f cpus=2\npass 5000");
        let [own, other] = [
            "task own framework=f cpus=2",
            "task other framework=g cpus=2",
        ];
        let costs = [("own", "100"), ("old", "50"), ("other", "-100")];
        let before = format!("{old}\n{other}\npass 5000\n{own}");
        assert_eq!(victims_with_costs(&before, &[], URGENT), "own");
        assert_eq!(victims_with_costs(&before, &costs, URGENT), "old");

        let costs = [("own", "-100"), ("other", "100")];
        let before = format!("{old}\n{own}\npass 5000\n{other}");
        assert_eq!(victims_with_costs(&before, &costs, URGENT), "other");
    }
}

#[test]
fn a_reservation_evicts_a_frameworks_cheapest_task() {
    let before = "pool a
         agent n1 cpus=4
         task t count=2 framework=f cpus=2 revocable restart=OnFailure";
    let start = "reservation r pool=a cpus=2 starts=1100 expires=1200\npass 1000\npass 93000";
    for name in ["t-1", "t-2"] {
        assert_eq!(victims_with_costs(before, &[(name, "-1")], start), name);
    }
}
