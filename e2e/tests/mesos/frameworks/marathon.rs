//! Marathon's apps, pods and resident apps. The messages follow its `TaskBuilder`,
//! `TaskGroupBuilder` and `OfferOperationFactory`.

use serde_json::{Value, json};
use stoa_harness::TestResult;
use stoa_harness::mesos::scheduler::TestScheduler;
use stoa_mesos_types::wire::MesosWireFormat;

use super::messages::{
    capabilities, environment, expect_page, first_port, health_check, ip_address, is_free, kill,
    labels, launch_group, operation, parent_volume, port, resources, scalar, update_where, with,
};

/// The role of DC/OS's public services.
const ROLE: &str = "slave_public";

const INSTANCE: &str = "instance-6b1c4c52-0c3e-11ef-9262-0242ac120002";

/// Subscribes, and returns an offer of the whole agent.
async fn subscribe(address: &str) -> TestResult<(TestScheduler, Value)> {
    let info = json!({
        "name": "marathon", "user": "root", "principal": "marathon", "roles": [ROLE],
        "failover_timeout": 604_800, "checkpoint": true, "hostname": "leader", "webui_url": "http://leader:8080",
        "capabilities": capabilities(&["TASK_KILLING_STATE", "PARTITION_AWARE", "REGION_AWARE", "MULTI_ROLE"]),
    });
    let mut marathon = TestScheduler::start(address, MesosWireFormat::Protobuf, info).await?;
    let offer = marathon.offer_where(is_free).await?;
    assert_eq!(offer["allocation_info"]["role"], ROLE);
    Ok((marathon, offer))
}

/// Returns a little CPU and memory and the other resources, as unreserved parts of an offer.
fn small(others: &[Value]) -> Vec<Value> {
    let all = [scalar("cpus", 0.1), scalar("mem", 64.0)]
        .into_iter()
        .chain(others.to_vec());
    let origin = json!({"role": "*", "allocation_info": {"role": ROLE}});
    all.map(|own| with(own, &origin)).collect()
}

fn task_id(app: &str, incarnation: u32) -> String {
    format!("shop_{app}.{INSTANCE}._app.{incarnation}")
}

fn app(id: &str, offer: &Value, command: &str) -> Value {
    let number = first_port(offer).unwrap();
    let variables = [
        ("MESOS_TASK_ID", id),
        ("MARATHON_APP_ID", "/shop/web"),
        ("HOST", offer["hostname"].as_str().unwrap()),
        ("PORT0", &number.to_string()),
    ];
    let ports = json!({"ports": [{"number": number, "name": "http", "protocol": "tcp"}]});
    json!({
        "name": "web.shop", "task_id": {"value": id}, "agent_id": offer["agent_id"],
        "resources": small(&[port(number)]), "labels": labels(&[("HAPROXY_GROUP", "external")]),
        "discovery": {"name": "web.shop", "visibility": "FRAMEWORK", "ports": ports},
        "command": {"value": command, "environment": environment(&variables)},
        "kill_policy": {"grace_period": {"nanoseconds": 500_000_000}},
    })
}

fn docker(id: &str, image: &str, network: &str) -> Value {
    json!({"type": "DOCKER", "docker": {
        "image": image, "network": network, "privileged": false, "force_pull_image": false,
        "parameters": [{"key": "label", "value": format!("MESOS_TASK_ID={id}")}],
    }})
}

fn http_check() -> Value {
    health_check(
        "HTTP",
        &json!({"scheme": "http", "port": 80, "path": "/", "protocol": "IPv4"}),
    )
}

async fn wait_until_healthy(marathon: &mut TestScheduler, id: &str) -> TestResult<Value> {
    let status = update_where(marathon, id, |status| status["healthy"] == true).await?;
    assert_eq!(status["state"], "TASK_RUNNING");
    Ok(status)
}

/// One instance becomes healthy and is scaled down. Another is killed by its health check.
pub(super) async fn command_app(address: &str) -> TestResult<()> {
    let (mut marathon, offer) = subscribe(address).await?;
    let (web, sick) = (task_id("web", 1), task_id("sick", 1));
    let mut healthy = app(&web, &offer, "echo $PORT0 > port; sleep 600");
    healthy["health_check"] = health_check("COMMAND", &json!({"value": "grep -qx $PORT0 port"}));
    let mut failing = app(&sick, &offer, "sleep 600");
    failing["resources"] = small(&[]).into();
    let strict = json!({"grace_period_seconds": 0, "consecutive_failures": 1});
    failing["health_check"] = with(health_check("COMMAND", &json!({"value": "false"})), &strict);
    marathon.launch(&offer, &[healthy, failing]).await?;

    let running = wait_until_healthy(&mut marathon, &web).await?;
    assert_eq!(ip_address(&running), "127.0.0.1");
    let ended = marathon.wait_for_state(&sick, "TASK_KILLED").await?;
    assert_eq!(ended["healthy"], false, "{ended}");

    let known = json!({"task_id": {"value": web}, "agent_id": offer["agent_id"]});
    marathon
        .call("RECONCILE", json!({"tasks": [known]}))
        .await?;
    let is_response = |status: &Value| status["reason"] == "REASON_RECONCILIATION";
    let current = update_where(&mut marathon, &web, is_response).await?;
    assert_eq!(current["healthy"], true, "{current}");
    kill(&mut marathon, &web).await?;
    marathon.tear_down().await
}

pub(super) async fn docker_app(address: &str, image: &str) -> TestResult<()> {
    let (mut marathon, offer) = subscribe(address).await?;
    let (id, number) = (task_id("web", 1), first_port(&offer).unwrap());
    let command = "cd $MESOS_SANDBOX && echo $MARATHON_APP_ID > index.html && httpd -f -p 80";
    let mut task = app(&id, &offer, command);
    task["container"] = docker(&id, image, "BRIDGE");
    task["container"]["docker"]["port_mappings"] =
        json!([{"host_port": number, "container_port": 80, "protocol": "tcp"}]);
    task["health_check"] = http_check();
    task["limits"] = json!({"cpus": {"value": "Infinity"}, "mem": {"value": 128}});
    marathon.launch(&offer, &[task]).await?;
    let running = wait_until_healthy(&mut marathon, &id).await?;
    assert!(
        ip_address(&running)
            .as_str()
            .is_some_and(|ip| ip != "127.0.0.1"),
        "{running}"
    );
    expect_page(&offer, number, "/shop/web").await?;
    kill(&mut marathon, &id).await?;
    marathon.tear_down().await
}

/// Two containers share a bridge network and an ephemeral volume.
pub(super) async fn pod(address: &str, image: &str) -> TestResult<()> {
    let (mut marathon, offer) = subscribe(address).await?;
    let number = first_port(&offer).unwrap();
    let mapping = json!({"host_port": number, "container_port": 80, "protocol": "tcp"});
    let linux = json!({"share_cgroups": false});
    let executor = json!({
        "type": "DEFAULT", "executor_id": {"value": format!("instance-shop.{INSTANCE}")},
        "framework_id": offer["framework_id"], "labels": {},
        "resources": small(&[scalar("disk", 10.0), port(number)]),
        "container": {"type": "MESOS", "linux_info": linux, "network_infos": [
            {"name": "mesos-bridge", "labels": {}, "port_mappings": [mapping]},
        ]},
    });
    let id = |name: &str| format!("shop.{INSTANCE}.{name}.1");
    let container = |name: &str, path: &str, command: &str| {
        json!({
            "name": name, "task_id": {"value": id(name)}, "agent_id": offer["agent_id"],
            "resources": small(&[]), "command": {"shell": true, "value": command},
            "discovery": {"name": "shop", "visibility": "FRAMEWORK"},
            "kill_policy": {"grace_period": {"nanoseconds": 500_000_000}},
            "container": {"type": "MESOS", "linux_info": linux, "volumes": [parent_volume(path, "volumes/pages")]},
        })
    };
    let mut web = container("web", "/srv", "httpd -f -p 80 -h /srv");
    web["container"]["mesos"] = json!({"image": {"type": "DOCKER", "docker": {"name": image}}});
    web["health_check"] = http_check();
    let mut writer = container("writer", "out", "echo shared > out/index.html; sleep 600");
    writer["health_check"] = health_check("TCP", &json!({"port": 80, "protocol": "IPv4"}));
    marathon
        .accept(&offer, &[launch_group(&executor, &[web, writer])])
        .await?;

    let web = wait_until_healthy(&mut marathon, &id("web")).await?;
    let writer = wait_until_healthy(&mut marathon, &id("writer")).await?;
    assert!(
        ip_address(&web)
            .as_str()
            .is_some_and(|ip| ip != "127.0.0.1"),
        "{web}"
    );
    assert_eq!(ip_address(&web), ip_address(&writer));
    assert_eq!(web["executor_id"], executor["executor_id"]);
    expect_page(&offer, number, "shared").await?;
    kill(&mut marathon, &id("web")).await?;
    marathon
        .wait_for_state(&id("writer"), "TASK_KILLED")
        .await?;
    marathon.tear_down().await
}

/// A Docker app with a local persistent volume at an absolute path runs twice and is removed.
pub(super) async fn resident_app(address: &str, image: &str) -> TestResult<()> {
    let (mut marathon, offer) = subscribe(address).await?;
    let instance = format!("shop_db.{INSTANCE}");
    let own = labels(&[
        ("marathon_framework_id", marathon.id()),
        ("marathon_task_id", &instance),
    ]);
    let reservation = json!({"principal": "marathon", "labels": own});
    let reserved = json!({"role": ROLE, "reservation": reservation});
    let wanted = small(&[scalar("disk", 16.0)]).into_iter();
    let wanted: Vec<Value> = wanted.map(|own| with(own, &reserved)).collect();
    let disk = json!({
        "persistence": {"id": "shop_db#data#7d0f6a1e-0c3e-11ef-9262-0242ac120002", "principal": "marathon"},
        "volume": {"container_path": "data", "mode": "RW"},
    });
    let volume = with(
        with(scalar("disk", 16.0), &reserved),
        &json!({"disk": disk}),
    );
    let operations = [
        operation("RESERVE", "resources", &wanted),
        operation("CREATE", "volumes", &[volume]),
    ];
    marathon.accept(&offer, &operations).await?;

    // Marathon finds an instance's resources only by their labels and the volume's id.
    let ours = |offer: &Value| -> Vec<Value> {
        let all =
            resources(offer).filter(|own| own["role"] == ROLE && own["reservation"] == reservation);
        all.cloned().collect()
    };
    let is_complete =
        |offer: &Value| ours(offer).len() == 3 && ours(offer).iter().any(|own| own["disk"] == disk);
    for (incarnation, command) in [
        (1, "echo kept > /var/db/value"),
        (2, "grep -qx kept /var/db/value"),
    ] {
        let offer = marathon
            .offer_where(|offer| is_complete(offer) && first_port(offer).is_some())
            .await?;
        let id = task_id("db", incarnation);
        let mut task = app(&id, &offer, command);
        task["resources"] = ours(&offer).into();
        task["container"] = docker(&id, image, "HOST");
        task["container"]["volumes"] =
            json!([{"container_path": "/var/db", "host_path": "data", "mode": "RW"}]);
        marathon.launch(&offer, &[task]).await?;
        marathon.wait_for_state(&id, "TASK_FINISHED").await?;
    }

    let offer = marathon.offer_where(is_complete).await?;
    let mut held = ours(&offer);
    let volumes: Vec<Value> = held
        .iter()
        .filter(|own| own["disk"] == disk)
        .cloned()
        .collect();
    for resource in &mut held {
        resource.as_object_mut().unwrap().remove("disk");
    }
    let operations = [
        operation("DESTROY", "volumes", &volumes),
        operation("UNRESERVE", "resources", &held),
    ];
    marathon.accept(&offer, &operations).await?;
    marathon
        .offer_where(|offer| is_free(offer) && ours(offer).is_empty())
        .await?;
    marathon.tear_down().await
}
