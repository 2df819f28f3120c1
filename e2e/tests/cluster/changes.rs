//! A task follows its spec after an update: a finished task runs again, a running one is replaced,
//! and a spec that no agent could run is rejected.

use std::time::Duration;

use kube::api::{Patch, PatchParams};
use serde_json::json;
use stoa_harness::{ClusterConfig, TestCluster, error, host, objects, wait};
use stoa_manifests::lifecycle::TaskState::{Finished, Running};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn task_follows_its_updated_spec() {
    host::run_test(async || {
        let cluster =
            TestCluster::start(ClusterConfig::new(1, 1).resources("cpus=2;mem=1Gi")).await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "shop", 1.0).await?;
        let file = cluster.root().join("said.txt");
        let say = format!("echo $STOA_TASK $WORD >> {}", file.display());
        let output = async |line: &str| {
            let what = format!("a run that says {line:?}");
            let seen = wait::until(&what, TIMEOUT, async || {
                let lines = std::fs::read_to_string(&file).unwrap_or_default();
                error::ensure(lines.lines().any(|other| other == line), || lines.clone())
            });
            seen.await
        };
        for (name, script) in [
            ("report", say.clone()),
            ("web", format!("{say}; exec sleep 600")),
        ] {
            let mut task = objects::task(name, "shop", &script, "1");
            task.spec.env.insert("WORD".to_owned(), "one".to_owned());
            objects::create(&client, &task).await?;
        }
        objects::wait_for_state(&client, "report", Finished, TIMEOUT).await?;
        objects::wait_for_state(&client, "web", Running, TIMEOUT).await?;
        let tasks = objects::tasks(&client);
        let change = async |name: &str, spec: serde_json::Value| {
            let patch = Patch::Merge(json!({ "spec": spec }));
            tasks.patch(name, &PatchParams::default(), &patch).await
        };

        let large = change("web", json!({ "resources": { "cpus": "50" } })).await;
        let refusal = large.expect_err("no agent has 50 cpus").to_string();
        assert!(
            refusal.contains("the largest agent has 2 cpus"),
            "{refusal}"
        );

        for name in ["report", "web"] {
            change(name, json!({ "env": { "WORD": "two" } })).await?;
            output(&format!("{name} two")).await?;
        }
        let report = objects::wait_for_state(&client, "report", Finished, TIMEOUT).await?;
        assert_eq!(report.status.unwrap_or_default().attempt, 1);
        let web = objects::wait_for_state(&client, "web", Running, TIMEOUT).await?;
        assert_eq!(web.status.unwrap_or_default().attempt, 1);
        cluster.finish();
        Ok(())
    });
}
