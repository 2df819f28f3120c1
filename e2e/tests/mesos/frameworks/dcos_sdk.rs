//! A stateful service of the DC/OS SDK, such as Cassandra. The messages follow its `PodInfoBuilder`,
//! `ResourceBuilder` and offer recommendations.

use serde_json::{Value, json};
use stoa_harness::TestResult;
use stoa_harness::mesos::scheduler::TestScheduler;
use stoa_mesos_types::wire::MesosWireFormat;

use super::messages::{
    capabilities, environment, first_port, health_check, ip_address, is_free, kill, labels,
    launch_group, operation, parent_volume, port, resources, scalar, update_where, with,
};

const ROLE: &str = "dev__cassandra-role";
const PRINCIPAL: &str = "cassandra-principal";

/// The resources of one pod. The SDK reserves each under a `resource_id` of its own.
struct SdkPodResources {
    executor: Vec<Value>,
    task: Vec<Value>,
}

impl SdkPodResources {
    fn new(framework: &str, port_number: u64) -> Self {
        let mut count = 0;
        let mut reserve = |resource| {
            count += 1;
            let id = format!("3f2b8c1e-5d4a-4c6b-9e7f-{count:012}");
            let own = labels(&[("resource_id", &id), ("framework_id", framework)]);
            let reservation =
                json!({"type": "DYNAMIC", "role": ROLE, "principal": PRINCIPAL, "labels": own});
            with(resource, &json!({"reservations": [reservation]}))
        };
        let volume = |path: &str, id: &str| {
            let disk = json!({
                "persistence": {"id": id, "principal": PRINCIPAL}, "volume": {"container_path": path, "mode": "RW"},
            });
            with(scalar("disk", 16.0), &json!({"disk": disk}))
        };
        let of_pod = volume("pod-data", "9a1d0c44-1111-4c6b-9e7f-000000000001");
        let of_task = volume("task-data", "9a1d0c44-1111-4c6b-9e7f-000000000002");
        let executor = [
            scalar("cpus", 0.1),
            scalar("mem", 32.0),
            scalar("disk", 256.0),
            of_pod,
        ];
        let task = [
            scalar("cpus", 0.5),
            scalar("mem", 128.0),
            port(port_number),
            of_task,
        ];
        Self {
            executor: executor.map(&mut reserve).into(),
            task: task.map(&mut reserve).into(),
        }
    }

    fn all(&self) -> impl Iterator<Item = &Value> {
        self.executor.iter().chain(&self.task)
    }

    /// Returns true if the offer has each resource exactly as it was reserved.
    fn are_in(&self, offer: &Value) -> bool {
        self.all()
            .all(|wanted| resources(offer).any(|own| own == wanted))
    }

    /// Returns one operation for each volume.
    fn on_volumes(&self, kind: &str) -> Vec<Value> {
        let volumes = self.all().filter(|own| own["disk"].is_object());
        volumes
            .map(|own| operation(kind, "volumes", std::slice::from_ref(own)))
            .collect()
    }

    /// Returns one operation for each reservation.
    fn on_reservations(&self, kind: &str) -> Vec<Value> {
        let each = self.all().cloned().map(|mut own| {
            own.as_object_mut().unwrap().remove("disk");
            operation(kind, "resources", &[own])
        });
        each.collect()
    }

    /// Returns the LAUNCH_GROUP of the pod's server. It is ready once `command` has succeeded.
    fn launch(&self, offer: &Value, run: u32, command: &str) -> Value {
        let executor = json!({
            "type": "DEFAULT", "name": "node", "executor_id": {"value": format!("dev.cassandra__node__{run}")},
            "framework_id": offer["framework_id"], "resources": self.executor,
            "labels": labels(&[("DCOS_SPACE", "/dev/cassandra")]),
            "container": {"type": "MESOS", "linux_info": {"share_cgroups": false}},
        });
        let variables = environment(&[("TASK_NAME", "node-0-server"), ("node-0-server", "true")]);
        let is_ready = json!({"value": "test -f /tmp/$TASK_NAME", "environment": variables});
        let command =
            format!("{command} && touch /tmp/$TASK_NAME && test -f tmp/$TASK_NAME && sleep 600");
        let task = json!({
            "name": "node-0-server", "task_id": {"value": task_id(run)}, "agent_id": offer["agent_id"],
            "resources": self.task, "labels": labels(&[("task_type", "node"), ("index", "0")]),
            "command": {"value": command, "user": "nobody", "environment": variables},
            "container": {
                "type": "MESOS", "linux_info": {"share_cgroups": false, "share_pid_namespace": false},
                "volumes": [{"container_path": "/tmp", "host_path": "tmp", "mode": "RW"}, parent_volume("pod-data", "pod-data")],
                "rlimit_info": {"rlimits": [{"type": "RLMT_NOFILE", "soft": 1_000, "hard": 1_000}]},
            },
            "health_check": health_check("COMMAND", &is_ready),
            "check": {
                "type": "COMMAND", "command": {"command": is_ready},
                "delay_seconds": 0, "interval_seconds": 1, "timeout_seconds": 20,
            },
            "kill_policy": {"grace_period": {"nanoseconds": 0}},
        });
        launch_group(&executor, &[task])
    }
}

fn task_id(run: u32) -> String {
    format!("dev.cassandra__node-0-server__c0ffee00-2222-4c6b-9e7f-{run:012}")
}

/// A step of the deployment plan is complete when the readiness check's exit code is 0.
async fn wait_until_ready(sdk: &mut TestScheduler, run: u32) -> TestResult<()> {
    let is_ready = |status: &Value| status["check_status"]["command"]["exit_code"] == 0;
    let status = update_where(sdk, &task_id(run), is_ready).await?;
    assert_eq!(status["state"], "TASK_RUNNING");
    assert_eq!(ip_address(&status), "127.0.0.1");
    Ok(())
}

/// Deploys a pod, restarts it on its volumes under a new scheduler, and uninstalls it.
pub(super) async fn service(address: &str) -> TestResult<()> {
    let info = json!({
        "name": "/dev/cassandra", "principal": PRINCIPAL, "user": "nobody", "role": ROLE,
        "failover_timeout": 1_209_600, "checkpoint": true,
        "capabilities": capabilities(&["PARTITION_AWARE", "RESERVATION_REFINEMENT"]),
    });
    let mut sdk = TestScheduler::start(address, MesosWireFormat::Protobuf, info).await?;
    let offer = sdk.offer_where(is_free).await?;
    let pod = SdkPodResources::new(sdk.id(), first_port(&offer).unwrap());
    let write =
        "test $(ulimit -n) = 1000 && echo one > pod-data/value && echo two > task-data/value";
    let launch = vec![pod.launch(&offer, 1, write)];
    let deployment = [
        pod.on_reservations("RESERVE"),
        pod.on_volumes("CREATE"),
        launch,
    ];
    sdk.accept(&offer, &deployment.concat()).await?;
    wait_until_ready(&mut sdk, 1).await?;

    let mut sdk = sdk.resubscribe(address).await?;
    kill(&mut sdk, &task_id(1)).await?;
    let offer = sdk.offer_where(|offer| pod.are_in(offer)).await?;
    let read = "grep -qx one pod-data/value && grep -qx two task-data/value";
    sdk.accept(&offer, &[pod.launch(&offer, 2, read)]).await?;
    wait_until_ready(&mut sdk, 2).await?;

    kill(&mut sdk, &task_id(2)).await?;
    let offer = sdk.offer_where(|offer| pod.are_in(offer)).await?;
    let removal = [pod.on_volumes("DESTROY"), pod.on_reservations("UNRESERVE")];
    sdk.accept(&offer, &removal.concat()).await?;
    let is_unreserved = |offer: &Value| resources(offer).all(|own| own["reservations"].is_null());
    sdk.offer_where(|offer| is_free(offer) && is_unreserved(offer))
        .await?;
    sdk.tear_down().await
}
