//! Tasks with claims or host ports, whose objects arrive on separate watches in any order.

use serde_json::{Value, json};
use stoa_manifests::resources::DISK;

use super::*;
use crate::effect::WriteRejection;
use crate::model::{ObjectKey, TaskListParser};
use crate::object_cache::{ListWatchEvent, RESOURCE_TYPES, WatchedEvent};
use crate::task_events::inherited::StoredEvent;

/// A core with the agents `a1` and `a2`, of 10Gi each, and a server that never responds.
struct CoreFixture {
    core: ControllerCore,
    version: u64,
}

impl CoreFixture {
    fn new() -> Self {
        let mut fixture = Self::listing_tasks();
        fixture.deliver("tasks", ListWatchEvent::Synced(0));
        fixture
    }

    fn listing_tasks() -> Self {
        let core = ControllerCore::new(CoreSettings {
            epoch: 1,
            run: 1,
            agent_timeout_ms: 60_000,
            offer_timeout_ms: 60_000,
        });
        let mut fixture = Self { core, version: 0 };
        for resource in RESOURCE_TYPES
            .iter()
            .filter(|resource| resource.plural != "tasks")
        {
            fixture.deliver(&resource.plural, ListWatchEvent::Synced(0));
        }
        fixture.observe("resourcepools", "/p", json!({"spec": {}}));
        fixture.observe("frameworks", "n/f", json!({"spec": {"pool": "p"}}));
        for name in ["/a1", "/a2"] {
            let status = json!({
                "phase": "Ready", "allocatable": {"cpus": "4", "disk": "10Gi"},
                "csiPlugins": [{"driver": "d", "nodeId": name, "maxVolumes": 2}],
            });
            fixture.observe("agents", name, json!({"spec": {}, "status": status}));
        }
        for (name, provisioner) in [
            ("/local", "local.stoa.dev"),
            ("/cloud", "d"),
            ("/disks", "kubernetes.io/no-provisioner"),
        ] {
            let class =
                json!({"provisioner": provisioner, "volumeBindingMode": "WaitForFirstConsumer"});
            fixture.observe("storageclasses", name, class);
        }
        fixture
    }

    fn deliver(&mut self, plural: &str, event: ListWatchEvent<&Value>) {
        let event = WatchedEvent::read(plural, event).unwrap().unwrap();
        self.core.handle(Event::Watched(event), 1_000);
    }

    fn observe(&mut self, plural: &str, key: &str, mut object: Value) {
        let (namespace, name) = key.split_once('/').unwrap();
        self.version += 1;
        object["metadata"] = json!({
            "namespace": namespace, "name": name, "uid": name,
            "resourceVersion": self.version.to_string(),
        });
        self.deliver(plural, ListWatchEvent::Item(Box::new(&object)));
    }

    fn claim(&mut self, name: &str, class: &str, volume: Option<&str>) {
        let resources = json!({"requests": {"storage": "6Gi"}});
        let spec = json!({"storageClassName": class, "resources": resources, "volumeName": volume});
        let key = format!("n/{name}");
        self.observe("persistentvolumeclaims", &key, json!({"spec": spec}));
    }

    fn task(&mut self, name: &str, claims: &[&str], agent: Option<&str>) {
        let volume = |name| json!({"name": name, "persistentVolumeClaim": {"claimName": name}});
        let volumes: Vec<Value> = claims.iter().map(volume).collect();
        let spec = json!({"framework": "f", "volumes": volumes, "agent": agent, "pool": agent.map(|_| "p")});
        let state = agent.map_or("Pending", |_| "Staging");
        let task = json!({"spec": spec, "status": {"state": state}});
        self.observe("tasks", &format!("n/{name}"), task);
    }

    /// Delivers one of the four objects that binding the task `t` with the claim `c` to `a2` writes.
    fn observe_binding(&mut self, part: usize) {
        let volume = json!({
            "spec": {"agent": "a2", "pool": "p", "size": "6Gi"}, "status": {"allocated": "6Gi"},
        });
        let persistent_volume = json!({"spec": {
            "capacity": {"storage": "6Gi"}, "claimRef": {"namespace": "n", "name": "c", "uid": "c"},
            "csi": {"driver": "local.stoa.dev", "volumeHandle": "pvc-c"},
        }});
        match part {
            0 => self.task("t", &["c"], Some("a2")),
            1 => self.claim("c", "local", Some("pvc-c")),
            2 => self.observe("volumes", "kube-system/pvc-c", volume),
            _ => self.observe("persistentvolumes", "/pvc-c", persistent_volume),
        }
    }

    /// Returns the agent that the next step chooses for a task.
    fn placement(&mut self, task: &str) -> Option<String> {
        self.core.step(1_000);
        let bindings = self.core.allocator.pending_bindings();
        let binding = bindings.get(&ObjectKey::new("n", task))?;
        Some(binding.target.agent.to_string())
    }

    fn free_gib(&self, agent: &str) -> u64 {
        let account = self.core.allocator.ledger().account(&agent.into());
        account.uncharged().get(DISK).floor() >> 30
    }
}

#[test]
fn a_new_volume_takes_disk_when_its_task_is_placed() {
    let mut fixture = CoreFixture::new();
    for name in ["x", "y", "z"] {
        fixture.task(name, &[name], None);
        fixture.claim(name, "local", None);
    }
    let mut agents = ["x", "y", "z"].map(|task| fixture.placement(task).unwrap_or_default());
    agents.sort();
    assert_eq!(agents, ["", "a1", "a2"]);
}

#[test]
fn a_binding_that_conflicts_again_waits_for_the_watch() {
    let mut fixture = CoreFixture::new();
    fixture.task("t", &[], None);
    assert!(fixture.placement("t").is_some());
    let keys = [ObjectKey::new("n", "t")];
    let conflict = Err(WriteRejection {
        code: 409,
        ..WriteRejection::default()
    });
    let resends = |core: &mut ControllerCore| core.allocator.resend_bindings(&core.cache).len();
    let reject = |core: &mut ControllerCore| {
        core.allocator.on_bind_result(&core.cache, &keys, &conflict);
        resends(core)
    };
    assert_eq!(reject(&mut fixture.core), 1);
    assert_eq!(reject(&mut fixture.core), 0);
    fixture.task("t", &[], None);
    assert_eq!(resends(&mut fixture.core), 1);

    // The wait and the number of resends are limited.
    assert_eq!(reject(&mut fixture.core), 0);
    fixture.core.handle(Event::Tick, 2_000);
    assert_eq!(resends(&mut fixture.core), 1);
    assert_eq!(reject(&mut fixture.core), 0);
    assert!(fixture.core.allocator.pending_bindings().is_empty());
}

#[test]
fn the_space_of_a_new_volume_is_never_free() {
    let orders = (0..256).map(|n: usize| [n & 3, n >> 2 & 3, n >> 4 & 3, n >> 6]);
    for order in orders.filter(|order| (0..4).all(|part| order.contains(&part))) {
        let mut fixture = CoreFixture::new();
        fixture.claim("c", "local", None);
        let mut is_charged = false;
        for part in order {
            fixture.observe_binding(part);
            is_charged |= part == 0 || part == 2;
            assert!(!is_charged || fixture.free_gib("a2") <= 4, "{order:?}");
        }
        assert_eq!(fixture.free_gib("a2"), 4, "{order:?}");
    }
}

#[test]
fn a_task_follows_its_volume_and_never_gets_a_new_one() {
    for (parts, expected) in [(&[1, 2, 3][..], Some("a2")), (&[1, 3], None), (&[1], None)] {
        let mut fixture = CoreFixture::new();
        fixture.task("later", &["c"], None);
        parts.iter().for_each(|part| fixture.observe_binding(*part));
        assert_eq!(fixture.placement("later").as_deref(), expected, "{parts:?}");
    }
}

#[test]
fn two_claims_need_two_existing_volumes_on_one_agent() {
    let mut fixture = CoreFixture::new();
    fixture.claim("c", "disks", None);
    fixture.claim("d", "disks", None);
    fixture.task("t", &["c", "d"], None);
    for (name, agent) in [("/v1", "a1"), ("/v2", "a2"), ("/v3", "a2")] {
        assert_eq!(fixture.placement("t"), None, "before {name}");
        let host = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [agent]});
        let spec = json!({
            "storageClassName": "disks", "capacity": {"storage": "1Ti"}, "local": {"path": name},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [host]}]}},
        });
        fixture.observe("persistentvolumes", name, json!({"spec": spec}));
    }
    assert_eq!(fixture.placement("t").as_deref(), Some("a2"));
}

impl CoreFixture {
    /// Adds a task on the host's network. It is running if it has an agent.
    fn task_with_port(&mut self, name: &str, port: &Value, agent: Option<&str>) {
        let spec =
            json!({"framework": "f", "ports": [port], "agent": agent, "pool": agent.map(|_| "p")});
        let process = json!({"resources": {"ports": port["containerPort"].to_string()}});
        let status = agent.map(|_| json!({"state": "Running", "process": process}));
        self.observe(
            "tasks",
            &format!("n/{name}"),
            json!({"spec": spec, "status": status}),
        );
    }
}

#[test]
fn csi_volumes_stay_within_each_agents_maximum() {
    let mut fixture = CoreFixture::new();
    fixture.task("running", &["a", "b"], Some("a1"));
    for name in ["a", "b", "c", "d", "e"] {
        fixture.claim(name, "cloud", None);
    }
    for (task, claim) in [("c", "c"), ("d", "d"), ("e", "e"), ("sharing", "a")] {
        fixture.task(task, &[claim], None);
    }
    let agents = ["c", "d", "e", "sharing"].map(|task| fixture.placement(task).unwrap_or_default());
    assert_eq!(agents, ["a2", "a2", "", "a1"]);
    let ended = json!({"spec": {"framework": "f", "agent": "a1"}, "status": {"state": "Finished"}});
    fixture.observe("tasks", "n/running", ended);
    assert_eq!(fixture.placement("e").as_deref(), Some("a1"));
}

#[test]
fn a_new_volume_goes_where_its_driver_has_capacity() {
    let mut fixture = CoreFixture::new();
    fixture.observe(
        "csidrivers",
        "/d",
        json!({"spec": {"storageCapacity": true}}),
    );
    fixture.claim("c", "cloud", None);
    fixture.task("t", &["c"], None);
    for (agent, class, size_max, placed) in [
        ("a1", "other", None, None),
        ("a1", "cloud", Some("5Gi"), None),
        ("a2", "cloud", None, Some("a2")),
    ] {
        let capacity = json!({
            "storageClassName": class, "capacity": "6Gi", "maximumVolumeSize": size_max,
            "nodeTopology": {"matchLabels": {"kubernetes.io/hostname": agent}},
        });
        fixture.observe(
            "csistoragecapacities",
            &format!("n/{agent}-{class}"),
            capacity,
        );
        assert_eq!(fixture.placement("t").as_deref(), placed, "{agent} {class}");
    }
}

#[test]
fn a_node_port_is_no_host_port_until_its_service_frees_it() {
    let mut fixture = CoreFixture::new();
    let status = json!({"phase": "Ready", "allocatable": {"cpus": "4", "ports": "31000-31001"}});
    fixture.observe("agents", "/a1", json!({"spec": {}, "status": status}));
    let ports = [30_080, 31_000].map(|number| json!({"port": 80, "nodePort": number}));
    fixture.observe("services", "other/web", json!({"spec": {"ports": ports}}));
    fixture.task_with_port("fixed", &json!({"containerPort": 30_080}), None);
    let any = json!({"containerPort": 80, "hostPort": 0});
    let placed = ["first", "second"].map(|name| {
        fixture.task_with_port(name, &any, None);
        fixture.placement(name).is_some()
    });
    assert_eq!((placed, fixture.placement("fixed")), ([true, false], None));
    let account = fixture.core.allocator.ledger().account(&"a1".into());
    assert_eq!(account.total_charged().ports().to_string(), "31001");
    fixture.observe("services", "other/web", json!({"spec": {}}));
    assert!(fixture.placement("fixed").is_some() && fixture.placement("second").is_some());
}

#[test]
fn tasks_share_a_host_port_with_another_protocol_or_address() {
    let port = |protocol, ip| json!({"containerPort": 53, "protocol": protocol, "hostIP": ip});
    for (running, new, fits) in [
        (port("TCP", ""), port("TCP", ""), false),
        (port("TCP", ""), port("UDP", ""), true),
        (port("UDP", ""), port("TCP", ""), true),
        (port("UDP", "0.0.0.0"), port("UDP", "10.0.0.1"), false),
        (port("TCP", "10.0.0.1"), port("TCP", "10.0.0.2"), true),
    ] {
        let mut fixture = CoreFixture::new();
        for agent in ["a1", "a2"] {
            fixture.task_with_port(agent, &running, Some(agent));
        }
        fixture.task_with_port("new", &new, None);
        assert_eq!(fixture.placement("new").is_some(), fits, "{running} {new}");
    }
}

#[test]
fn a_new_leader_gives_what_listed_tasks_leave_to_the_oldest_pending_one() {
    let mut fixture = CoreFixture::listing_tasks();
    let mut parser = TaskListParser::new();
    // The list has the newest task first, and the running ones last.
    let agents = [None, None, None, Some("a1"), Some("a1"), Some("a2")];
    for (number, agent) in agents.into_iter().enumerate() {
        let name = format!("t{number}");
        let state = agent.map_or("Pending", |_| "Running");
        let queued = format!("1970-01-01T00:00:00.00000{}Z", 9 - number);
        let task = json!({
            "metadata": {"namespace": "n", "name": name, "uid": name, "resourceVersion": "1"},
            "spec": {"framework": "f", "agent": agent, "resources": {"cpus": "2"}},
            "status": {"state": state, "queuedAt": queued},
        });
        let task = parser
            .parse(task.to_string().as_bytes(), UnixMillis::from_ms(1_000))
            .unwrap();
        fixture
            .core
            .handle(Event::ListedTask(Box::new(task)), 1_000);
        assert!(fixture.core.step(1_000).effects.is_empty());
    }
    fixture.deliver("tasks", ListWatchEvent::Synced(1));
    fixture.core.step(1_000);
    let bindings = fixture.core.allocator.pending_bindings();
    assert_eq!(
        ["a1", "a2"].map(|agent| bindings.on_agent(agent).count()),
        [0, 1]
    );
    let waits = |name| {
        fixture
            .core
            .queue
            .position(&ObjectKey::new("n", name))
            .is_some()
    };
    assert_eq!(["t0", "t1", "t2"].map(waits), [true, true, false]);
}

fn at_second(second: u64) -> String {
    crate::txn::format_time(second * 1_000)
}

/// Returns an Event about the object with this name and uid.
fn stored_event(name: &str, reason: &str, second: u64, version: u64) -> StoredEvent {
    let event = json!({
        "metadata": {"resourceVersion": version.to_string()},
        "involvedObject": {"namespace": "n", "name": name, "uid": name},
        "reportingComponent": "stoa-controllers", "reason": reason, "lastTimestamp": at_second(second),
    });
    StoredEvent::from_event(serde_json::from_value(event).unwrap()).unwrap()
}

/// Returns the object, the reason and the time of each Event that is due.
fn written_events(core: &mut ControllerCore, now_ms: u64) -> Vec<String> {
    let mut events = Vec::new();
    for write in core
        .recorder
        .flush(&core.cache, UnixMillis::from_ms(now_ms))
    {
        let event = write.operations[0].to_json().body;
        let parts = [
            &event["involvedObject"]["name"],
            &event["reason"],
            &event["lastTimestamp"],
        ];
        events.push(parts.map(|part| part.as_str().unwrap()).join(" "));
    }
    events
}

#[test]
fn a_new_leader_records_the_events_that_its_predecessor_had_not_stored() {
    const NOW_MS: u64 = 600_000;
    let mut fixture = CoreFixture::listing_tasks();
    let run = |state: &str, second: u64| json!({"state": state, "boundAt": at_second(second), "startedAt": at_second(second + 1)});
    let mut failed = run("Failed", 500);
    failed["exitCode"] = 1.into();
    failed["finishedAt"] = at_second(505).into();
    let mut retried = run("Staging", 504);
    retried["attempt"] = 1.into();
    retried["earlierRuns"] = json!([{"state": "Failed", "requeuedAt": at_second(503)}]);
    for (name, framework, pod, status) in [
        ("failed", "f", None, failed),
        ("retried", "f", None, retried),
        ("pod", "f", Some(json!({"uid": "pod"})), run("Running", 502)),
        ("expired", "f", None, run("Running", 100)),
        ("counted", "g", None, run("Running", 495)),
    ] {
        let task = json!({
            "metadata": {"namespace": "n", "name": name, "uid": name, "resourceVersion": "5"},
            "spec": {"framework": framework, "agent": "a1", "pod": pod}, "status": status,
        });
        let task =
            TaskListParser::new().parse(task.to_string().as_bytes(), UnixMillis::from_ms(NOW_MS));
        fixture
            .core
            .handle(Event::ListedTask(Box::new(task.unwrap())), NOW_MS);
    }
    fixture.deliver("tasks", ListWatchEvent::Synced(10));

    let stored = vec![
        stored_event("retried", "Scheduled", 490, 1),
        stored_event("g", "ManyTasks", 499, 2),
        stored_event("failed", "Scheduled", 500, 3),
        // This leader's own summary counts none of those.
        stored_event("f", "ManyTasks", 599, 11),
    ];
    fixture.core.handle(Event::StoredEvents(stored), NOW_MS);
    let expected = [
        ("failed Started", 501),
        ("failed Failed", 505),
        ("retried Retried", 503),
        ("retried Scheduled", 504),
        ("pod Scheduled", 502),
    ];
    assert_eq!(
        written_events(&mut fixture.core, NOW_MS),
        expected.map(|(event, second)| format!("{event} {}", at_second(second)))
    );
}
