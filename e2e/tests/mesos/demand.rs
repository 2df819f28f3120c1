//! Tests what the scheduler API writes to a Framework: its demand, and its end.

use std::time::Duration;

use kube::Client;
use libtest_mimic::Trial;
use serde_json::{Value, json};
use stoa_harness::mesos::client::MesosEndpoint;
use stoa_harness::mesos::http;
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{TestResult, connect, error, host, wait};
use stoa_mesos_types::wire::MesosWireFormat::Protobuf;

use crate::lifecycle::start_small_cluster;

const TIMEOUT: Duration = Duration::from_secs(60);

fn path(id: &str) -> String {
    format!("/apis/stoa.dev/v1/namespaces/default/frameworks/{id}")
}

pub(crate) fn trial() -> Trial {
    Prerequisite::none().trial("demand::reaches_the_framework", |_| reaches_the_framework())
}

fn reaches_the_framework() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let client = cluster.client("s1").await?;
        let filter = |cpus: f64| {
            let quantities = json!([{"quantities": {"cpus": {"value": cpus}}}]);
            json!({"min_allocatable_resources": {"quantities": quantities}})
        };
        let mut info = scheduler::framework_info("demand", 600.0);
        info["capabilities"] = json!([{"type": "MULTI_ROLE"}]);
        info["roles"] = json!(["a", "b"]);
        info["offer_filters"] = json!({"a": filter(5.0), "b": filter(2.0)});
        let mut framework = TestScheduler::start(&address, Protobuf, info).await?;
        let path = path(framework.id());
        let read = async || connect::get_json(&client, &path).await;
        let expected = json!([
            {"pool": "a", "anyOf": [{"cpus": "5"}]}, {"pool": "b", "anyOf": [{"cpus": "2"}]},
        ]);
        assert_eq!(read().await?["spec"]["demand"]["poolMinimums"], expected);

        let one = json!({"resources": scheduler::resources(1.0, 64.0)});
        let request = json!({"requests": [one, one]});
        framework.call("REQUEST", request.clone()).await?;
        let first = read().await?;
        let requested = json!({"size": {"cpus": "1", "mem": "64Mi"}, "count": 2});
        assert_eq!(first["spec"]["demand"]["requested"], requested);
        framework.call("REQUEST", request).await?;
        let generation = &first["metadata"]["generation"];
        assert_eq!(read().await?["metadata"]["generation"], *generation);
        framework.call("REQUEST", json!({"requests": []})).await?;
        assert_eq!(read().await?["spec"]["demand"]["requested"], Value::Null);

        let (tasks, tolerations) = (
            json!({"size": {"cpus": "2"}}),
            json!([{"operator": "Exists"}]),
        );
        let patch = json!({"spec": {"demand": {"tasks": tasks}, "tolerations": tolerations}});
        connect::write_json(&client, "PATCH", &path, &patch).await?;
        let mut framework = framework.resubscribe(&address).await?;
        let mut info = framework.info().clone();
        info["offer_filters"] = json!({});
        let update = framework.send_call("UPDATE_FRAMEWORK", json!({"framework_info": info}));
        update.await?.expect_status(200)?;
        let spec = read().await?["spec"].take();
        assert_eq!(
            (&spec["demand"]["tasks"], &spec["tolerations"]),
            (&tasks, &tolerations)
        );
        assert_eq!(spec["demand"]["poolMinimums"], Value::Null);

        check_late_teardown(&client, &address, framework).await?;
        cluster.finish();
        Ok(())
    });
}

/// TEARDOWN ends a framework that has already closed the stream that the call names.
async fn check_late_teardown(
    client: &Client,
    address: &str,
    framework: TestScheduler,
) -> TestResult<()> {
    let (id, stream) = (framework.id().to_owned(), framework.stream_id().to_owned());
    drop(framework);
    let read = async || connect::get_json(client, &path(&id)).await;
    wait::until("the framework to be disconnected", TIMEOUT, async || {
        let status = read().await?["status"].take();
        error::ensure(status["connection"]["connected"] == false, || {
            status.to_string()
        })
    })
    .await?;
    let call = json!({"type": "TEARDOWN", "framework_id": {"value": id}});
    for (stream, status) in [("another", 403), (&stream, 202)] {
        let request = MesosEndpoint::scheduler(address, Protobuf).request(&call, Some(stream));
        http::round_trip(address, &request)
            .await?
            .expect_status(status)?;
    }
    assert!(read().await?["status"]["endedAt"].is_string());
    Ok(())
}
