//! Tests what a framework sees of a ResourceQuota and of a `maxRunning`.

use std::time::Duration;

use kube::Client;
use libtest_mimic::Trial;
use serde_json::{Value, json};
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{TestResult, connect, error, host, objects, wait};
use stoa_mesos_types::wire::MesosWireFormat::Json;

use crate::lifecycle::start_small_cluster;

const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn trial() -> Trial {
    Prerequisite::none().trial("limits::make_launches_wait", |_| make_launches_wait())
}

fn make_launches_wait() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let client = cluster.client("s1").await?;
        let quota = json!({
            "apiVersion": "v1", "kind": "ResourceQuota", "metadata": {"name": "team"},
            "spec": {"hard": {"pods": 3}},
        });
        let quotas = "/api/v1/namespaces/default/resourcequotas";
        connect::write_json(&client, "POST", quotas, &quota).await?;
        let info = scheduler::framework_info("limited", 600.0);
        let mut framework = TestScheduler::start(&address, Json, info).await?;

        // The group needs the whole quota, with its executor.
        let offer = framework.next_offer().await?;
        let tasks = |ids: &[&str]| -> Vec<Value> {
            let task = |id: &&str| scheduler::command_task(id, &offer, "sleep 600");
            ids.iter().map(task).collect()
        };
        let executor = json!({
            "type": "DEFAULT", "executor_id": {"value": "group"},
            "framework_id": {"value": framework.id()}, "resources": scheduler::resources(0.1, 32.0),
        });
        let group = json!({"executor": executor, "task_group": {"tasks": tasks(&["x", "y"])}});
        let operations = [
            json!({"type": "LAUNCH", "launch": {"task_infos": tasks(&["a", "b", "c", "d"])}}),
            json!({"type": "LAUNCH_GROUP", "launch_group": group}),
        ];
        framework.accept(&offer, &operations).await?;
        for task in ["a", "b", "c"] {
            framework.wait_for_state(task, "TASK_RUNNING").await?;
        }

        let mut framework = framework.resubscribe(&address).await?;
        let reconcile = json!({"tasks": [{"task_id": {"value": "d"}}]});
        framework.call("RECONCILE", reconcile).await?;
        let status = framework.next_update("d").await?;
        assert_eq!(status["state"], "TASK_STAGING");
        assert_eq!(status["agent_id"], offer["agent_id"]);
        wait::until("why to name the quota", TIMEOUT, async || {
            let subject = format!("framework/{}", framework.id());
            let text = cluster.stoa(&["why", &subject]).await?.stdout;
            error::ensure(text.contains("pods=3 of ResourceQuota team"), || text)
        })
        .await?;

        for task in ["d", "a", "b", "c"] {
            framework
                .call("KILL", json!({"task_id": {"value": task}}))
                .await?;
            framework.wait_for_state(task, "TASK_KILLED").await?;
        }
        for task in ["x", "y"] {
            framework.wait_for_state(task, "TASK_RUNNING").await?;
        }

        framework.tear_down().await?;
        check_no_updates_are_left(&client).await?;
        cluster.finish();
        Ok(())
    });
}

async fn check_no_updates_are_left(client: &Client) -> TestResult<()> {
    wait::until("the tasks to end without updates", TIMEOUT, async || {
        let tasks = objects::list_tasks(client).await?;
        let mut statuses = tasks.iter().filter_map(|task| task.status.as_ref());
        let is_clean =
            statuses.all(|status| status.state.is_terminal() && status.updates.is_empty());
        error::ensure(is_clean, || format!("{tasks:?}"))
    })
    .await
}
