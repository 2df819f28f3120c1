//! The effects of spec changes: every row of `lifecycle::CHANGES` that the controllers implement,
//! in each task state.

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;
use stoa_manifests::kinds::{TaskSpec, TaskStatus};
use stoa_manifests::lifecycle::{
    self, AGENT_STOPPED, CHANGES, Effect, SPEC_CHANGED, SpecChangeRule, TaskState,
};
use stoa_simulation::allocator::{ControllerSimulation, SimScenario};

use crate::check;

const CLUSTER: &str = "pool p
    framework f pool=p
    agent n1 cpus=4 mem=4Gi rack=r1
    agent n2 cpus=4 mem=4Gi rack=r2";

/// A cluster with the task t on n1 in a given state.
struct SpecChangeFixture {
    sim: ControllerSimulation,
}

impl SpecChangeFixture {
    fn new(more: &str) -> Self {
        let mut stage = Self {
            sim: ControllerSimulation::default(),
        };
        stage.play(CLUSTER);
        stage.play(more);
        stage
    }

    fn play(&mut self, script: &str) {
        let scenario: SimScenario = script.parse().unwrap();
        for (_, command) in &scenario.commands {
            self.sim.execute(command).unwrap();
            self.sim.run_until_idle().unwrap();
        }
        let abilities = [
            "Images",
            "Mounts",
            "Users",
            "Seccomp",
            "Attach",
            "Submissions",
            "Rlimits",
        ];
        let patch = json!({ "status": { "abilities": abilities } });
        for agent in ["n1", "n2"] {
            let key = ObjectKey::new("", agent);
            self.sim.server.patch("agents", &key, &patch).unwrap();
        }
    }

    fn patch(&mut self, patch: &Value) {
        let task = ObjectKey::new("default", "t");
        self.sim.server.patch("tasks", &task, patch).unwrap();
    }

    fn task(&self) -> (TaskSpec, TaskStatus) {
        let task = self
            .sim
            .server
            .get("tasks", &ObjectKey::new("default", "t"));
        let task = task.expect("t is there");
        let read = |part: &str| task[part].clone();
        let spec = serde_json::from_value(read("spec")).unwrap();
        let status: Option<TaskStatus> = serde_json::from_value(read("status")).unwrap();
        (spec, status.unwrap_or_default())
    }

    /// Lets the agent stop an outdated run, and runs the simulation to quiescence.
    fn settle(&mut self) -> (TaskState, u32, Option<String>) {
        self.sim.run_until_idle().unwrap();
        let (spec, status) = self.task();
        if status.state.is_active() && lifecycle::is_outdated(&spec, &status) {
            self.patch(&json!({ "status": { "state": "Killed", "reason": SPEC_CHANGED } }));
        }
        self.sim.advance(2_000).unwrap();
        let (spec, status) = self.task();
        assert!(!status.state.is_active() || !lifecycle::is_outdated(&spec, &status));
        (status.state, status.attempt, spec.agent)
    }

    /// Marks the current or last run as outdated, as the server would.
    fn mark_outdated(&mut self) {
        self.patch(&json!({ "status": { "process": { "digest": "" } } }));
    }
}

/// Returns a different value for a field of the task spec.
fn different_value(field: &str) -> Value {
    let rack = json!({ "attribute": "rack", "operator": "In", "values": ["r2"] });
    let value = match field {
        "command" => json!(["other"]),
        "env" => json!({ "A": "b" }),
        "resources" => json!({ "cpus": "2" }),
        "limits" => json!({ "mem": "2Gi" }),
        "rlimits" => json!([{ "resource": "CORE" }]),
        "constraints" => json!([rack]),
        "priority" => json!(7),
        "bid" => json!(2.5),
        "expectedDuration" | "ttlAfterFinished" => json!("1h"),
        "affinity" => json!({ "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{ "matchExpressions": [{ "key": "rack", "operator": "In", "values": ["r2"] }] }],
        } } }),
        "topologySpreadConstraints" => json!([{
            "maxSkew": 1, "topologyKey": "rack", "whenUnsatisfiable": "ScheduleAnyway",
        }]),
        "tolerations" => json!([{ "operator": "Exists" }]),
        "reservationAffinity" => json!({ "except": ["*"] }),
        "revocable" => json!(true),
        "restartPolicy" => json!("Always"),
        "retry" => json!({ "maxAttempts": 5 }),
        "killPolicy" => json!({ "gracePeriod": "9s" }),
        "killed" => json!(true),
        "unreachable" => json!({ "replaceAfter": "1m" }),
        "uris" => json!([{ "value": "https://example.com/a.tar.gz" }]),
        "image" => json!("busybox:1.36"),
        "args" => json!(["-v"]),
        "workingDir" => json!("/srv"),
        "user" => json!("nobody"),
        "securityContext" => json!({ "readOnlyRootFilesystem": true }),
        "hostUsers" | "initProcess" | "expectOomKills" => json!(true),
        "namespaceUser" => json!(false),
        "submitter" => json!("ann"),
        "submission" => json!({ "umask": 0o027 }),
        "gpuSelector" => json!({ "model": "a100" }),
        "network" => json!({ "mode": "Bridge" }),
        "ports" => json!([{ "containerPort": 8080 }]),
        "volumes" => json!([{ "name": "data" }]),
        "volumeMounts" => json!([{ "name": "data", "mountPath": "/data" }]),
        "envFrom" => json!([{ "configMapRef": { "name": "settings" } }]),
        "startupProbe" | "readinessProbe" | "livenessProbe" => {
            json!({ "tcpSocket": { "port": 8080 } })
        }
        "lifecycle" => json!({ "preStop": { "exec": { "command": ["sync"] } } }),
        "initContainers" | "containers" => json!([{ "name": "side", "command": ["true"] }]),
        "imagePullPolicy" => json!("Never"),
        "imagePullSecrets" => json!([{ "name": "registry" }]),
        "attach" => json!({ "stdin": true }),
        "maxRunTime" => json!("1h"),
        "after" => json!({ "end": ["task/other"] }),
        field => panic!("say here how spec.{field} of a task may change"),
    };
    json!({ "spec": { field: value } })
}

/// Returns the task rows whose change the server accepts.
fn rows() -> impl Iterator<Item = &'static SpecChangeRule> {
    let rows = CHANGES.iter().filter(|change| change.kind == "Task");
    rows.filter(|change| change.waiting != Effect::Rejected)
}

#[test]
fn a_pending_task_runs_with_its_latest_spec() {
    for row in rows() {
        let mut stage = SpecChangeFixture::new(
            "agent n1 cpus=4 mem=4Gi rack=r1 cordoned
             agent n2 cpus=4 mem=4Gi rack=r2 cordoned
             task t framework=f cpus=1",
        );
        stage.patch(&different_value(row.field));
        stage.play(CLUSTER);
        let (state, attempt, agent) = stage.settle();
        assert_eq!(row.waiting, Effect::Applies, "{}", row.field);
        let expected = match row.field {
            "killed" => (TaskState::Killed, None),
            "after" => (TaskState::Pending, None),
            "constraints" | "affinity" => (TaskState::Staging, Some("n2")),
            _ => (TaskState::Staging, Some("n1")),
        };
        assert_eq!((state, agent.as_deref()), expected, "{}", row.field);
        assert_eq!(attempt, 0, "{}", row.field);
    }
}

#[test]
fn a_changed_task_does_without_a_deleted_parent_but_not_without_a_new_one() {
    for (parent, expected) in [("old", TaskState::Staging), ("new", TaskState::Pending)] {
        let mut stage = SpecChangeFixture::new(
            "task old framework=f cpus=1
             task t framework=f cpus=1 success=old
             finish old
             finish t
             delete old",
        );
        stage.patch(&json!({ "spec": { "command": ["other"], "after": { "success": [parent] } } }));
        assert_eq!(stage.settle().0, expected, "{parent}");
    }
}

#[test]
fn a_running_task_is_replaced_if_the_table_says_so() {
    for row in rows() {
        let mut stage = SpecChangeFixture::new("task t framework=f cpus=1\nrun t");
        stage.patch(&different_value(row.field));
        if row.running == Effect::Rescheduled {
            stage.mark_outdated();
        }
        let (state, attempt, agent) = stage.settle();
        let expected = match row.running {
            Effect::Replaced => (TaskState::Staging, 1, None),
            Effect::Rescheduled => (TaskState::Staging, 1, Some("n2")),
            Effect::Applies | Effect::NextRun | Effect::Unaffected => {
                (TaskState::Running, 0, Some("n1"))
            }
            Effect::Rejected | Effect::RunsAgain | Effect::Reevaluated | Effect::NoEffect => {
                panic!("{row:?}")
            }
        };
        assert_eq!((state, attempt), (expected.0, expected.1), "{}", row.field);
        assert!(
            expected.2.is_none() || agent.as_deref() == expected.2,
            "{}",
            row.field
        );
    }
}

#[test]
fn an_ended_task_runs_again_if_the_table_says_so() {
    for row in rows() {
        // The first attempt of a task that could be retried.
        let failed = row.field == "retry";
        let end = if failed { "fail t" } else { "finish t" };
        let mut stage = SpecChangeFixture::new("task t framework=f cpus=1");
        if failed {
            stage.patch(
                &json!({ "spec": { "restartPolicy": "OnFailure", "retry": { "maxAttempts": 1 } } }),
            );
        }
        stage.play(end);
        let ended = stage.settle();
        assert_eq!(ended.1, 0, "{}: it has terminated permanently", row.field);
        let mut change = different_value(row.field);
        if row.field == "killed" {
            // Clearing `killed` lets it run again.
            stage.patch(&change);
            change["spec"]["killed"] = false.into();
            stage.mark_outdated();
        }
        stage.patch(&change);
        let (state, attempt, _) = stage.settle();
        let expected = match row.ended {
            Effect::RunsAgain | Effect::Reevaluated => (TaskState::Staging, 1),
            Effect::NextRun | Effect::Unaffected | Effect::Applies => (ended.0, 0),
            Effect::Rejected | Effect::Replaced | Effect::Rescheduled | Effect::NoEffect => {
                panic!("{row:?}")
            }
        };
        assert_eq!((state, attempt), expected, "{}", row.field);
    }
}

#[test]
fn a_run_is_charged_what_it_was_bound_with() {
    let mut stage = SpecChangeFixture::new("task t framework=f cpus=1 constraint=agent:n1\nrun t");
    let free = |stage: &SpecChangeFixture| {
        let account = stage.sim.core.allocator.ledger().get("n1");
        account.unwrap().clone().free(&None).get("cpus").to_string()
    };
    assert_eq!(free(&stage), "3");
    stage.patch(&json!({ "spec": { "resources": { "cpus": "4" } } }));
    stage.sim.run_until_idle().unwrap();
    assert_eq!(free(&stage), "3", "the old run is still there");
    assert_eq!(stage.settle().1, 1);
    assert_eq!(free(&stage), "0");
}

#[test]
fn a_fixed_spec_skips_the_restart_backoff() {
    let mut stage = SpecChangeFixture::new("task t framework=f cpus=1 restart=OnFailure");
    stage.patch(&json!({ "spec": { "retry": { "backoff": "4m" } } }));
    stage.play("fail t");
    stage.sim.advance(3_000).unwrap();
    assert_eq!(stage.task().1.state, TaskState::Pending);
    stage.patch(&different_value("command"));
    stage.sim.run_until_idle().unwrap();
    assert_eq!(stage.task().1.state, TaskState::Staging);
}

#[test]
fn a_backoff_written_by_a_fast_clock_is_capped_by_the_tasks_policy() {
    let mut stage = SpecChangeFixture::new("task t framework=f cpus=1 restart=OnFailure\nfail t");
    let far = json!({ "status": { "notBefore": "1970-01-01T02:16:41Z" } });
    stage.patch(&far);
    stage.sim.run_until_idle().unwrap();
    assert_eq!(stage.task().1.state, TaskState::Pending);
    stage.sim.advance(2_000).unwrap();
    assert_eq!(stage.task().1.state, TaskState::Staging);
}

#[test]
fn a_task_stopped_with_its_agent_is_requeued_immediately_in_its_old_position() {
    let mut stage = SpecChangeFixture::new("task t framework=f cpus=4 restart=Always");
    stage.sim.advance(1_000).unwrap();
    stage.play("task u count=3 framework=f cpus=4");
    stage.sim.run_until_idle().unwrap();
    stage.patch(&json!({ "status": { "state": "Killed", "reason": AGENT_STOPPED } }));
    stage.sim.run_until_idle().unwrap();
    let (_, status) = stage.task();
    assert_eq!((status.state, status.attempt), (TaskState::Staging, 1));
}

/// The effects of changes to pools, frameworks, reservations and agents: kind, field, script and
/// expected output.
const SCENARIOS: &[(&str, &str, &str, &str)] = &[
    (
        "ResourcePool",
        "revocable",
        "pool p
         framework f pool=p
         agent n1 cpus=1 idle=1
         task a framework=f cpus=1
         pass 1
         task b framework=f cpus=1
         show shares
         pool p revocable
         show shares",
        "f 1\nf 2",
    ),
    (
        "AgentGroup",
        "template",
        "pool p
         framework f pool=p
         agentgroup g cpus=1
         provision g
         task t count=2 framework=f cpus=2
         pass 2000
         show status kind=agentgroups name=g fields=agents
         agentgroup g cpus=4
         pass 2000
         show status kind=agentgroups name=g fields=agents",
        "0\n1",
    ),
    (
        "AgentGroup",
        "min",
        "pool p
         framework f pool=p
         agentgroup g cpus=1
         provision g
         pass 2000
         show status kind=agentgroups name=g fields=agents
         agentgroup g cpus=1 min=2
         pass 2000
         show status kind=agentgroups name=g fields=agents",
        "0\n2",
    ),
    (
        "AgentGroup",
        "max",
        "pool p
         framework f pool=p
         agentgroup g cpus=2 max=1
         provision g
         task t count=2 framework=f cpus=2
         pass 2000
         show status kind=agentgroups name=g fields=agents
         agentgroup g cpus=2 max=2
         pass 2000
         show status kind=agentgroups name=g fields=agents",
        "1\n2",
    ),
    (
        "AgentGroup",
        "pools",
        "pool p
         framework f pool=p
         agentgroup g cpus=1 pools=q
         provision g
         task t framework=f cpus=1
         pass 1000
         show status kind=agentgroups name=g fields=agents
         agentgroup g cpus=1 pools=q,p
         pass 1000
         show status kind=agentgroups name=g fields=agents",
        "0\n1",
    ),
    (
        "AgentGroup",
        "consolidateAfter",
        "pool p
         framework f pool=p
         agentgroup g cpus=4
         provision g
         task t framework=f cpus=1 restart=Always
         pass 1000
         provision g ready
         pass 1000
         run t
         agent n1 cpus=4
         pass 30000
         show status kind=tasks name=t fields=eviction
         agentgroup g cpus=4 consolidate=5s
         pass 15000
         killed t
         pass 1000
         show tasks",
        "null\nt Staging n1",
    ),
    (
        "AgentGroup",
        "idleAfter",
        "pool p
         framework f pool=p
         agentgroup g cpus=1 min=1
         provision g
         pass 1000
         provision g ready
         agentgroup g cpus=1 idle=1h
         pass 12000
         show status kind=agentgroups name=g fields=agents
         agentgroup g cpus=1 idle=1s
         pass 2000
         provision g
         pass 1000
         show status kind=agentgroups name=g fields=agents",
        "1\n0",
    ),
    (
        "AgentGroup",
        "startTimeout",
        "pool p
         framework f pool=p
         agentgroup g cpus=4
         provision g
         task t count=2 framework=f cpus=2
         pass 5000
         show status kind=agentgroups name=g fields=agents
         agentgroup g cpus=4 timeout=1s
         pass 2000
         show status kind=agentgroups name=g fields=agents",
        "1\n0",
    ),
    (
        "AgentGroup",
        "priority",
        "pool p
         framework f pool=p
         agentgroup a cpus=4
         agentgroup g cpus=4
         provision a
         provision g
         agentgroup g cpus=4 priority=1
         pass 1000
         task t count=2 framework=f cpus=2
         pass 2000
         show status kind=agentgroups name=g fields=agents",
        "1",
    ),
    (
        "ResourcePool",
        "weight",
        "pool a
         pool b
         agent n1 cpus=4
         framework fa pool=a
         framework fb pool=b
         task ta count=9 framework=fa cpus=1
         task tb count=9 framework=fb cpus=1
         show shares
         pool a weight=3
         agent n2 cpus=4
         show shares",
        "fa 2
         fb 2
         fa 6
         fb 2",
    ),
    (
        "ResourcePool",
        "priority",
        "pool a
         pool b
         agent n1 cpus=1
         framework fa pool=a
         framework fb pool=b
         task hog framework=fa cpus=1
         show shares
         task ta framework=fa cpus=1
         task tb framework=fb cpus=1
         pass 1
         pool b priority=5
         finish hog
         show shares",
        "fa 1
         fb 1",
    ),
    (
        "ResourcePool",
        "policy",
        "pool p
         agent n1 cpus=1
         framework f pool=p
         task hog framework=f cpus=1
         show tasks
         task low framework=f cpus=1
         task top framework=f cpus=1 priority=5
         pass 1
         pool p policy=Priority
         finish hog
         show tasks",
        "hog Staging n1
         hog Finished n1
         low Pending -
         top Staging n1",
    ),
    (
        "ResourcePool",
        "ageing",
        "pool p policy=Priority
         framework f pool=p
         task old framework=f cpus=1
         pass 3000
         task new framework=f cpus=1 priority=1
         pass 1
         pool p policy=Priority ageing=1s
         agent n1 cpus=1
         show tasks",
        "new Pending -
         old Staging n1",
    ),
    (
        "ResourcePool",
        "reservePrice",
        "pool a policy=LimitedPrice reserve=5
         pool b policy=LimitedPrice reserve=1
         agent n1 cpus=4
         framework f pool=a pools=b
         task poor framework=f cpus=1 bid=0.5
         task rich framework=f cpus=1 bid=1
         show tasks
         pool b policy=LimitedPrice reserve=0.5
         show tasks",
        "poor Pending -
         rich Staging n1
         poor Staging n1
         rich Staging n1",
    ),
    (
        "ResourcePool",
        "budget",
        "pool p policy=LimitedPrice budget=0
         framework f pool=p
         task early framework=f cpus=1 bid=1
         task rich framework=f cpus=1 bid=5
         pass 1
         pool p policy=LimitedPrice budget=10
         agent n1 cpus=1
         show tasks",
        "early Pending -
         rich Staging n1",
    ),
    (
        "ResourcePool",
        "weightRange",
        "pool p range=2..4
         pass 2000
         show status kind=resourcepools name=p fields=weight
         pool p range=3..4
         pass 2000
         show status kind=resourcepools name=p fields=weight",
        "2.0
         3.0",
    ),
    (
        "ResourcePool",
        "runTime",
        "pool p default=1m
         agent n1 cpus=1
         framework f pool=p
         task t count=2 framework=f cpus=1
         pass 1
         pool p default=2m
         show status kind=tasks name=t-1 fields=process.maxRunTime
         finish t-1
         show status kind=tasks name=t-2 fields=process.maxRunTime",
        "\"1m\"
         \"2m\"",
    ),
    (
        "ResourcePool",
        "maxRunning",
        "pool p cap=1
         agent n1 cpus=4
         framework f pool=p
         task t count=4 framework=f cpus=1
         show shares
         pool p cap=3
         show shares
         pool p cap=1
         finish t-1
         show shares",
        "f 1
         f 3
         f 2",
    ),
    (
        "ResourcePool",
        "namespaces",
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task t framework=f cpus=1
         show tasks
         pool p namespaces=other
         task u framework=f cpus=1
         show tasks",
        "t Staging n1
         t Staging n1
         u Pending -",
    ),
    (
        "ResourcePool",
        "fairSharePreemption",
        "pool p
         pool q
         agent n1 cpus=2
         framework f pool=p
         framework g pool=q
         task a count=2 framework=g cpus=1
         pass 1000
         task b framework=f cpus=1
         pass 1000
         show why
         pool p fair
         pass 12000
         show why",
        "b: the only agent cannot take it now: needs 1 cpus, 0 free
         b: preempting task default/a-1",
    ),
    (
        "ResourcePool",
        "usageHalfLife",
        "pool p
         pool q
         agent n1 cpus=1
         framework f pool=p
         framework g pool=q
         task a count=2 framework=f cpus=1
         pass 1000
         task b framework=g cpus=1
         pool p halflife=0s
         pass 1000
         finish a-1
         show shares",
        "f 1",
    ),
    (
        "ResourcePool",
        "defragment",
        "pool p
         agent n1 cpus=4
         agent n2 cpus=4
         framework f pool=p
         task a framework=f cpus=1 restart=Always
         show tasks
         task b framework=f cpus=1 restart=Always
         show tasks
         run a
         run b
         task big framework=f cpus=4
         pass 30000
         show tasks
         pool p defrag
         pass 30000
         killed a
         pass 1000
         show tasks",
        "a Staging n1
         a Staging n1
         b Staging n2
         a Running n1
         b Running n2
         big Pending -
         a Staging n2
         b Running n2
         big Staging n1",
    ),
    (
        "ResourcePool",
        "quota.guarantees",
        "pool big
         pool small
         agent n1 cpus=4
         framework e pool=big external
         show offers
         pool small guarantees=cpus:2
         show offers",
        "e on n1: cpus 4 Open
         e on n1: cpus 2 Open",
    ),
    (
        "ResourcePool",
        "quota.limits",
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task t count=3 framework=f cpus=1
         show shares
         pool p limits=cpus:2
         task u framework=f cpus=1
         show shares
         finish t-1
         show shares
         finish t-2
         show tasks",
        "f 3
         f 3
         f 2
         t-1 Finished n1
         t-2 Finished n1
         t-3 Staging n1
         u Staging n1",
    ),
    (
        "Framework",
        "scheduler",
        "pool p
         agent n1 cpus=4
         framework f pool=p external
         task t framework=f cpus=1
         show tasks
         show offers
         framework f pool=p
         show tasks
         show offers
         framework f pool=p external
         show tasks
         show offers",
        "t Pending -
         f on n1: cpus 4 Open
         t Staging n1
         t Staging n1
         f on n1: cpus 3 Open",
    ),
    (
        "Framework",
        "policy",
        "pool p
         framework f pool=p
         task old framework=f cpus=1
         task new framework=f cpus=1 priority=1
         pass 1
         framework f pool=p policy=Priority
         agent n1 cpus=1
         show tasks",
        "new Staging n1
         old Pending -",
    ),
    (
        "Framework",
        "offerTimeout",
        "pool p
         agent n1 cpus=4
         framework e pool=p external
         show offers
         framework e pool=p external timeout=5s
         pass 4999
         show offers
         pass 1
         show offers",
        "e on n1: cpus 4 Open
         e on n1: cpus 4 Open",
    ),
    (
        "Framework",
        "pools",
        "pool a
         pool b
         agent n1 cpus=4
         agent n2 cpus=4
         framework e pool=a pools=b external
         show offers
         framework e pool=a external
         show offers",
        "e on n1: cpus 4 Open
         e for b on n2: cpus 4 Open
         e on n1: cpus 4 Open
         e on n2: cpus 4 Open",
    ),
    (
        "Framework",
        "mesos",
        "pool p
         agent n1 cpus=4 gpus=1
         framework e pool=p external mesos=GPU_RESOURCES
         connect e
         show offers
         framework e pool=p external mesos
         show offers",
        "e on n1: cpus 4, gpus 1 Open",
    ),
    (
        "Framework",
        "failoverTeardown",
        "pool p
         framework e pool=p external failover=12s
         lease e
         pass 15000
         pass 15000
         show status kind=frameworks name=e fields=endedAt
         framework e pool=p external failover=12s revived=1 teardown
         show status kind=frameworks name=e fields=endedAt",
        "null
         \"1970-01-01T00:17:10.000000Z\"",
    ),
    (
        "Framework",
        "taskTtlAfterFinished",
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task t framework=f cpus=1
         finish t
         pass 20000
         show tasks
         framework f pool=p ttl=10s
         pass 10000
         show tasks",
        "t Finished -",
    ),
    (
        "Framework",
        "failoverTimeout",
        "pool p
         framework e pool=p external mesos failover=1h
         connect e
         disconnect e
         pass 5000
         framework e pool=p external mesos failover=12s
         pass 6999
         show status kind=frameworks name=e fields=endedAt
         pass 1
         show status kind=frameworks name=e fields=endedAt",
        "null
         \"1970-01-01T00:16:52.000000Z\"",
    ),
    (
        "Framework",
        "demand",
        "pool p
         agent n1 cpus=4
         framework e pool=p external
         show offers
         framework e pool=p external total=cpus:2
         show offers
         framework e pool=p external suppressed
         show offers",
        "e on n1: cpus 4 Open
         e on n1: cpus 2 Open",
    ),
    (
        "Volume",
        "size",
        "pool p
         agent n1 cpus=4 disk=10Gi
         framework f pool=p
         volume v agent=n1 pool=p size=4Gi
         task t framework=f cpus=1 disk=5Gi
         show tasks
         volume v agent=n1 pool=p size=6Gi
         show status kind=volumes name=v fields=allocated,waiting
         finish t
         pass 1000
         show status kind=volumes name=v fields=allocated,waiting
         task u framework=f cpus=1 disk=5Gi
         show tasks",
        "t Staging n1
         \"4Gi\" \"agent n1 does not have 2Gi of free disk for pool p\"
         \"6Gi\" null
         t Finished n1
         u Pending -",
    ),
    (
        "Reservation",
        "task",
        "pool p
         agent n1 cpus=2
         reservation r pool=p cpus=2 task=db
         pass 100
         framework f pool=p
         task t framework=f cpus=1
         show tasks
         reservation r pool=p cpus=2 task=t
         show tasks
         reservation r pool=p cpus=2 task=db
         show tasks",
        "t Pending -
         t Staging n1
         t Staging n1",
    ),
    (
        "Reservation",
        "lend",
        "pool p
         agent n1 cpus=2
         reservation r pool=p cpus=2 task=db
         pass 100
         framework f pool=p
         task t framework=f cpus=1
         show tasks
         reservation r pool=p cpus=2 task=db lend
         show tasks",
        "t Pending -
         t Staging n1",
    ),
    (
        "Reservation",
        "count",
        "pool p
         agent n1 cpus=4
         agent n2 cpus=4
         reservation r pool=p cpus=2
         show status kind=reservations name=r fields=phase,agents
         reservation r pool=p cpus=2 count=2
         show status kind=reservations name=r fields=phase,agents
         framework f pool=p
         task t framework=f cpus=1 constraint=agent:n2
         show tasks
         reservation r pool=p cpus=2
         show status kind=reservations name=r fields=phase,agents",
        "\"Bound\" [\"n1\"]
         \"Bound\" [\"n1\",\"n2\"]
         t Staging n2
         \"Bound\" [\"n2\"]",
    ),
    (
        "Reservation",
        "exclusive",
        "pool a
         pool b
         agent n1 cpus=4
         framework fb pool=b
         reservation r pool=a cpus=1
         task tb framework=fb cpus=1
         show tasks
         reservation r pool=a cpus=1 exclusive
         show status kind=reservations name=r fields=phase,message
         task tc framework=fb cpus=1
         finish tb
         show status kind=reservations name=r fields=phase,message
         show tasks",
        "tb Staging n1
         \"Degraded\" \"1 of 1 agents: agent n1 still runs task default/tb\"
         \"Bound\" null
         tb Finished n1
         tc Pending -",
    ),
    (
        "Reservation",
        "agentSelector",
        "pool p
         agent n1 cpus=4 rack=r1
         agent n2 cpus=4 rack=r2
         reservation r pool=p cpus=2
         show status kind=reservations name=r fields=phase,agents
         reservation r pool=p cpus=2 select=rack:r2
         show status kind=reservations name=r fields=phase,agents",
        "\"Bound\" [\"n1\"]
         \"Bound\" [\"n2\"]",
    ),
    (
        "Reservation",
        "resources",
        "pool p
         pool q
         agent n1 cpus=4
         reservation r pool=p cpus=1
         pass 1
         framework f pool=p
         framework g pool=q
         task t framework=f cpus=1
         task u framework=g cpus=2
         show tasks
         agent n2 cpus=4
         reservation r pool=p cpus=3
         show status kind=reservations name=r fields=phase,agents,message
         finish u
         show status kind=reservations name=r fields=phase,agents
         finish t
         reservation r pool=p cpus=5
         agent n3 cpus=8
         show status kind=reservations name=r fields=phase,agents",
        "t Staging n1
         u Staging n1
         \"Degraded\" [\"n1\"] \"1 of 1 agents: agent n1 needs 3 cpus, 2 free\"
         \"Bound\" [\"n1\"]
         \"Bound\" [\"n3\"]",
    ),
    (
        "Reservation",
        "drain",
        "pool a
         pool b
         agent n1 cpus=4
         framework fb pool=b
         task tb framework=fb cpus=1 restart=Always
         pass 1
         run tb
         reservation r pool=a cpus=1 exclusive
         show status kind=reservations name=r fields=phase,agents
         reservation r pool=a cpus=1 exclusive drain
         pass 1
         killed tb
         show status kind=reservations name=r fields=phase,agents
         show tasks",
        "\"Pending\" []
         \"Bound\" [\"n1\"]
         tb Pending -",
    ),
    (
        "Reservation",
        "from",
        "pool a
         agent n1 cpus=4
         agent n2 cpus=4
         reservation o pool=a cpus=2 select=agent:n2
         reservation r pool=a cpus=1
         show status kind=reservations name=r fields=agents
         reservation r pool=a cpus=1 from=o
         show status kind=reservations name=r fields=agents",
        "[\"n1\"]
         [\"n2\"]",
    ),
    (
        "Reservation",
        "expiresAt",
        "pool a
         agent n1 cpus=4
         reservation r pool=a cpus=1
         pass 2000
         show status kind=reservations name=r fields=phase
         reservation r pool=a cpus=1 expires=1001
         show status kind=reservations name=r fields=phase",
        "\"Bound\"
         null",
    ),
    (
        "Agent",
        "taints",
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task t framework=f cpus=1 restart=Always
         run t
         agent n1 cpus=4 taint=gpu:NoExecute
         killed t
         show tasks
         agent n1 cpus=4
         show tasks",
        "t Pending -
         t Staging n1",
    ),
    (
        "Agent",
        "drain",
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task t framework=f cpus=1 restart=Always
         run t
         agent n1 cpus=4 drain
         killed t
         show tasks
         agent n1 cpus=4
         show tasks",
        "t Pending -
         t Staging n1",
    ),
    (
        "Agent",
        "maintenance",
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task t framework=f cpus=1 restart=Always
         run t
         agent n1 cpus=4 away=900..1060
         killed t
         show tasks",
        "t Pending -",
    ),
    (
        "Agent",
        "reserved",
        "pool p
         pool q
         agent n1 cpus=4
         framework f pool=p
         agent n1 cpus=4 reserve=q:cpus:3
         task t framework=f cpus=2
         show tasks
         agent n1 cpus=4
         show tasks",
        "t Pending -
         t Staging n1",
    ),
    (
        "Agent",
        "disabledGpus",
        "pool p
         agent n1 cpus=4 gpus=2 cards=L4,L4 disabled-gpus=1
         framework f pool=p
         task t count=2 framework=f gpus=1
         show tasks
         agent n1 cpus=4 gpus=2 cards=L4,L4
         show tasks",
        "t-1 Staging n1
         t-2 Pending -
         t-1 Staging n1
         t-2 Staging n1",
    ),
    (
        "Agent",
        "unschedulable",
        "pool p
         agent n1 cpus=4
         framework f pool=p
         task t framework=f cpus=1
         show tasks
         agent n1 cpus=4 cordoned
         task u framework=f cpus=1
         show tasks",
        "t Staging n1
         t Staging n1
         u Pending -",
    ),
    (
        "ResourcePool",
        "placement",
        "pool p
         agent n1 cpus=4
         agent n2 cpus=4
         framework f pool=p
         task a framework=f cpus=1
         task b framework=f cpus=1
         pass 1
         pool p placement=Pack
         task c framework=f cpus=1
         task d framework=f cpus=1
         show tasks",
        "a Staging n1
         b Staging n2
         c Staging n1
         d Staging n1",
    ),
    (
        "ResourcePool",
        "preemption",
        "pool p
         agent n1 cpus=1
         framework f pool=p
         task t framework=f cpus=1 restart=Always
         pass 1
         run t
         task u framework=f cpus=1 priority=5
         pass 2000
         show tasks
         pool p preempts
         pass 2000
         killed t
         pass 2000
         show tasks",
        "t Running n1
         u Pending -
         t Pending -
         u Staging n1",
    ),
    (
        "ResourcePool",
        "frameworkDemand",
        "pool p
         framework e pool=p external
         pool p wants=cpus:3
         pass 2000
         show status kind=frameworks name=e fields=demand.source,demand.size.cpus",
        r#""Declared" "3""#,
    ),
    (
        "ResourcePool",
        "tolerations",
        "pool p tolerates=db
         agent n1 cpus=4 taint=db
         framework e pool=p external
         show offers
         pool p
         show offers",
        "e on n1: cpus 4 Open",
    ),
    (
        "Framework",
        "tolerations",
        "pool p
         agent n1 cpus=4 taint=db
         framework f pool=p
         task t framework=f cpus=1
         show tasks
         framework f pool=p tolerates=db
         show tasks",
        "t Pending -
         t Staging n1",
    ),
    (
        "ResourcePool",
        "quota.lend",
        "pool a guarantees=cpus:3
         pool b
         agent n1 cpus=4
         framework f pool=b
         task t count=4 framework=f cpus=1
         show shares
         pool a guarantees=cpus:3 lend
         show shares",
        "f 1
         f 4",
    ),
    (
        "Agent",
        "attributes",
        "pool p
         agent n1 cpus=4 rack=r1
         framework f pool=p
         task t framework=f cpus=1 constraint=rack:r1
         task u framework=f cpus=1 constraint=rack:r2
         show tasks
         agent n1 cpus=4 rack=r2
         show tasks",
        "t Staging n1
         u Pending -
         t Staging n1
         u Staging n1",
    ),
];

#[test]
fn every_other_row_has_a_scenario() {
    let reported = |row: &&SpecChangeRule| {
        let mut stories = SCENARIOS.iter();
        stories.any(|(kind, field, ..)| (*kind, *field) == (row.kind, row.field))
    };
    let own = CHANGES
        .iter()
        .filter(|row| !["Task", "TaskGroup"].contains(&row.kind));
    let acted = own.filter(|row| ![Effect::Rejected, Effect::NoEffect].contains(&row.waiting));
    // Only the server reads this field, when the pool is written.
    let acted = acted.filter(|row| row.field != "quota.force");
    // The Job controller has its own test.
    let acted = acted.filter(|row| row.field != "ignoreDisruptions");
    let missing: Vec<_> = acted.filter(|row| !reported(row)).collect();
    assert!(missing.is_empty(), "no scenario covers {missing:?}");
    for (_, _, script, expected) in SCENARIOS {
        check(script, expected);
    }
}
