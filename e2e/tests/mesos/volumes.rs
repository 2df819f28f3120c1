//! Tests reservations and persistent volumes, through the Mesos APIs and through Stoa's own.

use std::time::Duration;

use kube::Api;
use kube::api::ListParams;
use libtest_mimic::Trial;
use serde_json::{Value, json};
use stoa_harness::mesos::http::{self, RawHttpRequest};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};
use stoa_manifests::kinds::{Reservation, VolumeObject};
use stoa_mesos_types::wire::MesosWireFormat;

const TIMEOUT: Duration = Duration::from_secs(60);

const RESOURCES: &str = "cpus=4;mem=4Gi;disk=1Gi;ports=[31000-31099]";

pub(crate) fn trials() -> [Trial; 2] {
    let need = Prerequisite::none();
    [
        need.trial("volumes::data_outlives_agent_leader_and_scheduler", |_| {
            host::run_test(outlives_faults)
        }),
        need.trial("volumes::operators_and_tasks_use_them", |_| {
            host::run_test(operators_and_tasks)
        }),
    ]
}

pub(crate) fn free(name: &str, value: f64) -> Value {
    json!({"name": name, "type": "SCALAR", "scalar": {"value": value}, "role": "*"})
}

/// Each resource has its own label, as in the DC/OS SDK.
pub(crate) fn held(name: &str, value: f64) -> Value {
    let labels = json!({"labels": [{"key": "resource_id", "value": name}]});
    let mut resource = free(name, value);
    resource["role"] = "db".into();
    resource["reservation"] = json!({"principal": "p", "labels": labels});
    resource
}

pub(crate) fn volume(size: f64) -> Value {
    let mut resource = held("disk", size);
    resource["disk"] = json!({
        "persistence": {"id": "db#data#1", "principal": "p"},
        "volume": {"container_path": "data", "mode": "RW"},
    });
    resource
}

fn operation(kind: &str, body: Value) -> Value {
    let mut operation = json!({"type": kind, "id": {"value": kind}});
    operation[kind.to_lowercase()] = body;
    operation
}

/// A task that uses reserved CPU, unreserved CPU and memory, and the volume.
fn launch(id: &str, offer: &Value, command: &str) -> Value {
    let mut task = scheduler::command_task(id, offer, command);
    task["resources"] = json!([
        held("cpus", 1.0),
        free("cpus", 2.5),
        free("mem", 64.0),
        volume(16.0)
    ]);
    json!({"type": "LAUNCH", "launch": {"task_infos": [task]}})
}

async fn subscribe(address: &str) -> TestResult<TestScheduler> {
    let mut info = scheduler::framework_info("db", 600.0);
    (info["role"], info["principal"]) = ("db".into(), "p".into());
    TestScheduler::start(address, MesosWireFormat::Protobuf, info).await
}

/// Declines offers until one has all these resources.
pub(crate) async fn offer_with(
    framework: &mut TestScheduler,
    wanted: &[Value],
) -> TestResult<Value> {
    wait::until("an offer", TIMEOUT, async || {
        let offer = framework.next_offer().await?;
        let resources = offer["resources"].as_array().unwrap();
        if wanted.iter().all(|one| resources.contains(one)) {
            return Ok(offer);
        }
        framework.accept(&offer, &[]).await?;
        Err(stoa_harness::TestError::new(format!(
            "{offer} lacks some of {}",
            json!(wanted)
        )))
    })
    .await
}

async fn result_of(framework: &mut TestScheduler, id: &str) -> TestResult<Value> {
    let is_ours =
        |event: &Value| event["update_operation_status"]["status"]["operation_id"]["value"] == id;
    let mut event = framework.wait_for_event(id, is_ours).await?;
    Ok(event["update_operation_status"]["status"].take())
}

async fn reconcile(framework: &mut TestScheduler, id: &str) -> TestResult<Value> {
    let call = json!({"operations": [{"operation_id": {"value": id}}]});
    framework.call("RECONCILE_OPERATIONS", call).await?;
    loop {
        let status = result_of(framework, id).await?;
        if status["uuid"].is_null() {
            return Ok(status["state"].clone());
        }
    }
}

/// Returns the number of Volumes, of Reservations, and of volumes on the agent's disk.
async fn counts(cluster: &TestCluster, server: &str) -> TestResult<[usize; 3]> {
    let (client, all) = (cluster.client(server).await?, ListParams::default());
    let volumes = Api::<VolumeObject>::all(client.clone()).list(&all).await?;
    let reservations = Api::<Reservation>::all(client).list(&all).await?;
    let on_disk = std::fs::read_dir(cluster.data_dir("a1").join("persistent"));
    Ok([
        volumes.items.len(),
        reservations.items.len(),
        on_disk.map_or(0, Iterator::count),
    ])
}

/// Kills the leader while it handles the operations, and resubscribes through another server.
async fn accept_while_the_leader_dies(
    cluster: &mut TestCluster,
    mut framework: TestScheduler,
    (offer, operations): (&Value, &[Value]),
) -> TestResult<(TestScheduler, String)> {
    cluster.wait_all_voters().await?;
    let leader = cluster.leader().await?;
    let (_accepted, killed) = tokio::join!(framework.accept(offer, operations), async {
        tokio::task::yield_now().await;
        cluster.kill(&leader).await
    });
    killed?;
    let other = cluster
        .server_names()
        .into_iter()
        .find(|name| *name != leader)
        .unwrap();
    let address = cluster.mesos_address(&other)?;
    let framework = wait::until("a new leader", TIMEOUT, async || {
        framework.resubscribe(&address).await
    })
    .await?;
    cluster.restart(&leader)?;
    Ok((framework, other))
}

async fn outlives_faults() -> TestResult<()> {
    let mut cluster =
        TestCluster::start(ClusterConfig::new(3, 1).with_mesos().resources(RESOURCES)).await?;
    let mut framework = subscribe(&cluster.mesos_address(&cluster.leader().await?)?).await?;
    let reserved = json!({"resources": [held("cpus", 1.0), held("disk", 48.0)]});
    let offer = framework.next_offer().await?;
    let operations = [
        operation("RESERVE", reserved.clone()),
        operation("CREATE", json!({"volumes": [volume(16.0)]})),
        launch("write", &offer, "echo 42 > data/value"),
    ];
    framework.accept(&offer, &operations).await?;
    let created = result_of(&mut framework, "CREATE").await?;
    assert_eq!(
        created["converted_resources"],
        json!([volume(16.0)]),
        "{created}"
    );
    framework.wait_for_state("write", "TASK_FINISHED").await?;
    let all = [
        held("cpus", 1.0),
        free("cpus", 3.0),
        held("disk", 32.0),
        volume(16.0),
        free("disk", 976.0),
    ];
    let offer = offer_with(&mut framework, &all).await?;

    // The id of a task that has ended can be used again.
    framework
        .accept(&offer, &[launch("write", &offer, "test -s data/value")])
        .await?;
    framework.wait_for_state("write", "TASK_FINISHED").await?;
    let offer = offer_with(&mut framework, &all).await?;

    cluster.kill("a1").await?;
    cluster.restart("a1")?;
    let (mut framework, _) =
        accept_while_the_leader_dies(&mut cluster, framework, (&offer, &[])).await?;
    assert_eq!(
        result_of(&mut framework, "CREATE").await?["uuid"],
        created["uuid"]
    );
    assert_eq!(
        reconcile(&mut framework, "CREATE").await?,
        "OPERATION_FINISHED"
    );
    let uuid = &created["uuid"]["value"];
    let call =
        json!({"agent_id": offer["agent_id"], "uuid": uuid, "operation_id": {"value": "CREATE"}});
    framework.call("ACKNOWLEDGE_OPERATION_STATUS", call).await?;
    assert_eq!(
        reconcile(&mut framework, "CREATE").await?,
        "OPERATION_UNKNOWN"
    );
    // An offer of the old leader may be rescinded while it is accepted.
    wait::until("the value to be read", TIMEOUT, async || {
        let offer = offer_with(&mut framework, &all).await?;
        framework
            .accept(&offer, &[launch("read", &offer, "grep -x 42 data/value")])
            .await?;
        framework.wait_for_state("read", "TASK_FINISHED").await
    })
    .await?;

    let offer = offer_with(&mut framework, &all).await?;
    check_destroy(&mut cluster, framework, &offer, reserved).await?;
    cluster.finish();
    Ok(())
}

async fn check_destroy(
    cluster: &mut TestCluster,
    framework: TestScheduler,
    offer: &Value,
    reserved: Value,
) -> TestResult<()> {
    let operations = [
        operation("DESTROY", json!({"volumes": [volume(16.0)]})),
        operation("UNRESERVE", reserved),
    ];
    let (mut framework, server) =
        accept_while_the_leader_dies(cluster, framework, (offer, &operations)).await?;
    // The operations have happened together with their results, or not at all.
    wait::until("the volume to be destroyed", TIMEOUT, async || {
        if reconcile(&mut framework, "DESTROY").await? == "OPERATION_UNKNOWN" {
            let offer = framework.next_offer().await?;
            framework.accept(&offer, &operations).await?;
        }
        let left = counts(cluster, &server).await?;
        error::ensure(left == [0; 3], || {
            format!("volumes, reservations and directories: {left:?}")
        })
    })
    .await?;
    offer_with(&mut framework, &[free("cpus", 4.0), free("disk", 1024.0)]).await?;
    Ok(())
}

async fn operator(address: &str, kind: &str, mut body: Value) -> TestResult<u16> {
    body["agent_id"] = json!({"value": "a1"});
    let call = json!({"type": kind, kind.to_lowercase(): body});
    let request = RawHttpRequest::new("POST", "/api/v1", call.to_string().into_bytes());
    let request = request.with_header("Content-Type", "application/json");
    Ok(http::round_trip(address, &request).await?.head.status)
}

async fn operators_and_tasks() -> TestResult<()> {
    let cluster =
        TestCluster::start(ClusterConfig::new(1, 2).with_mesos().resources(RESOURCES)).await?;
    let address = cluster.mesos_address(&cluster.leader().await?)?;
    check_tasks(&cluster).await?;
    cluster.stoa(&["cordon", "a2"]).await?.ok()?;

    // The framework holds an offer that fills its quota, which the operator's calls take back.
    let pool = json!({
        "apiVersion": "stoa.dev/v1", "kind": "ResourcePool", "metadata": {"name": "db"},
        "spec": {"quota": {"limits": {"cpus": "4"}}},
    });
    cluster
        .stoa_with_stdin(&["apply", "-f", "-"], &pool.to_string())
        .await?
        .ok()?;
    let mut framework = subscribe(&address).await?;
    framework.next_offer().await?;
    let call = async |kind, body| operator(&address, kind, body).await;
    let reserved = json!({"resources": [held("cpus", 1.0), held("disk", 48.0)]});
    assert_eq!(call("RESERVE_RESOURCES", reserved.clone()).await?, 202);
    assert_eq!(
        call("CREATE_VOLUMES", json!({"volumes": [volume(49.0)]})).await?,
        409
    );
    assert_eq!(
        call("CREATE_VOLUMES", json!({"volumes": [volume(8.0)]})).await?,
        202
    );
    let grow = json!({"volume": volume(8.0), "addition": held("disk", 24.0)});
    assert_eq!(call("GROW_VOLUME", grow).await?, 202);
    assert_eq!(call("UNRESERVE_RESOURCES", reserved.clone()).await?, 409);
    let offer = offer_with(&mut framework, &[volume(32.0), held("disk", 16.0)]).await?;
    let shrink = json!({"volume": volume(32.0), "subtract": {"value": 16.0}});
    framework
        .accept(&offer, &[operation("SHRINK_VOLUME", shrink)])
        .await?;
    assert_eq!(
        result_of(&mut framework, "SHRINK_VOLUME").await?["state"],
        "OPERATION_FINISHED"
    );

    let all = [
        held("cpus", 1.0),
        free("cpus", 3.0),
        volume(16.0),
        held("disk", 32.0),
    ];
    let offer = offer_with(&mut framework, &all).await?;
    framework
        .accept(&offer, &[launch("user", &offer, "sleep 600")])
        .await?;
    framework.wait_for_state("user", "TASK_RUNNING").await?;
    check_pages(&address, &offer).await?;
    let destroy = json!({"volumes": [volume(16.0)]});
    assert_eq!(call("DESTROY_VOLUMES", destroy.clone()).await?, 409);
    framework
        .call("KILL", json!({"task_id": {"value": "user"}}))
        .await?;
    framework.wait_for_state("user", "TASK_KILLED").await?;
    wait::until("the volume to be free", TIMEOUT, async || {
        let code = call("DESTROY_VOLUMES", destroy.clone()).await?;
        error::ensure(code == 202, || code.to_string())
    })
    .await?;
    assert_eq!(call("UNRESERVE_RESOURCES", reserved).await?, 202);
    offer_with(&mut framework, &[free("cpus", 4.0), free("disk", 1024.0)]).await?;
    cluster.finish();
    Ok(())
}

/// The master and the agent show the same reservations and volumes.
async fn check_pages(master: &str, offer: &Value) -> TestResult<()> {
    let page = async |address: &str, path: &str| -> TestResult<Value> {
        let request = RawHttpRequest::new("GET", path, Vec::new());
        let response = http::round_trip(address, &request).await?;
        Ok(serde_json::from_slice(&response.expect_status(200)?.body)?)
    };
    let at = &offer["url"]["address"];
    let agent = format!("{}:{}", at["ip"].as_str().unwrap(), at["port"]);
    let (state, slaves) = (
        page(&agent, "/state").await?,
        page(master, "/slaves").await?,
    );
    let reserved = state["reserved_resources_full"]["db"].to_string();
    assert!(reserved.contains("db#data#1"), "{state}");
    for field in ["reserved_resources_full", "unreserved_resources_full"] {
        assert_eq!(state[field], slaves["slaves"][0][field]);
    }
    assert_eq!(state["reserved_resources"]["db"]["disk"], 48.0);
    assert_eq!(state["unreserved_resources"]["cpus"], 3.0);
    Ok(())
}

/// Tasks follow their Volume to its agent, and a Volume that does not fit says so.
async fn check_tasks(cluster: &TestCluster) -> TestResult<()> {
    let apply = async |kind: &str, name: &str, spec: Value| {
        let object = json!({"apiVersion": "stoa.dev/v1", "kind": kind, "metadata": {"name": name}, "spec": spec});
        cluster
            .stoa_with_stdin(&["apply", "-f", "-"], &object.to_string())
            .await?
            .ok()
    };
    let why = async |object: &str, words: &str| {
        wait::until(words, TIMEOUT, async || {
            let text = cluster.stoa(&["why", object]).await?.ok()?;
            error::ensure(text.contains(words), || text.clone())
        })
        .await
    };
    let task = |command: &str| {
        json!({
            "framework": "jobs", "command": ["sh", "-c", command], "resources": {"cpus": "0.1", "mem": "32Mi"},
            "volumes": [{"name": "v", "persistent": {"name": "data"}}],
            "volumeMounts": [{"name": "v", "mountPath": "data"}],
        })
    };
    apply("ResourcePool", "jobs", json!({})).await?;
    apply("Framework", "jobs", json!({"pool": "jobs"})).await?;
    apply("Task", "write", task("echo 42 > data/value")).await?;
    apply(
        "Volume",
        "data",
        json!({"agent": "a2", "pool": "jobs", "size": "2Gi"}),
    )
    .await?;
    why("volume/data", "does not have 2Gi of free disk").await?;
    why("task/write", "its volume data needs 2Gi of disk").await?;
    apply(
        "Volume",
        "data",
        json!({"agent": "a2", "pool": "jobs", "size": "16Mi"}),
    )
    .await?;
    why("task/write", "succeeded").await?;
    apply("Task", "read", task("grep -x 42 data/value")).await?;
    why("task/read", "succeeded").await?;
    cluster
        .stoa(&["delete", "volume/data"])
        .await?
        .ok()
        .map(drop)
}
