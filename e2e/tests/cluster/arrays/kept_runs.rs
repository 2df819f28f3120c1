//! An agent keeps the logs and files of rows across its restarts, until their history is deleted.

use std::fs;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, error, host, wait};

use super::{TIMEOUT, expect_output, stoa};

const QUOTA: &str = "{apiVersion: v1, kind: ResourceQuota, metadata: {name: one}, spec: {hard: {count/tasks.stoa.dev: 1}}}";

#[test]
fn rows_keep_their_logs_and_files_until_their_history_is_deleted() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        let script = "echo index $JOB_COMPLETION_INDEX | tee result";
        let array = ["run", "scan", "--array=1-2%1", "--", "sh", "-c", script];
        cluster.stoa(&array).await?.ok()?;
        expect_output(&cluster, "get tasks -o name", "").await?;

        let create = ["create", "-f", "-"];
        cluster.stoa_with_stdin(&create, QUOTA).await?.ok()?;
        let task = ["run", "first", "--", "sh", "-c", "echo task | tee result"];
        cluster.stoa(&task).await?.ok()?;
        stoa(&cluster, "run second -- true").await?;
        expect_output(&cluster, "get task first --ignore-not-found -o name", "").await?;
        expect_entries(&cluster, "kept/histories", 2).await?;
        expect_entries(&cluster, "tasks", 1).await?;

        restart_agent(&mut cluster).await?;
        for (name, text) in [("scan_2", "index 2"), ("first", "task")] {
            expect_output(&cluster, &format!("logs {name}"), text).await?;
            stoa(&cluster, &format!("cp {name}:result copy-{name}")).await?;
            let copy = fs::read_to_string(cluster.root().join(format!("copy-{name}")))?;
            assert_eq!(copy.trim(), text);
        }

        // An agent checks its histories once a minute, and when it starts.
        stoa(&cluster, "delete runhistory/tasks").await?;
        restart_agent(&mut cluster).await?;
        expect_entries(&cluster, "kept/histories", 1).await?;
        expect_output(&cluster, "logs scan_1", "index 1").await?;

        stoa(&cluster, "delete job/scan").await?;
        expect_output(&cluster, "get runhistories -o name", "").await?;
        restart_agent(&mut cluster).await?;
        for dir in ["kept/histories", "kept/tasks", "kept/sandboxes"] {
            expect_entries(&cluster, dir, 0).await?;
        }
        cluster.finish();
        Ok(())
    });
}

async fn restart_agent(cluster: &mut TestCluster) -> TestResult<()> {
    cluster.kill("a1").await?;
    cluster.restart("a1")?;
    cluster.wait_agents_ready().await
}

/// Waits until a directory of the agent has so many entries.
async fn expect_entries(cluster: &TestCluster, dir: &str, wanted: usize) -> TestResult<()> {
    wait::until(dir, TIMEOUT, async || {
        let count = fs::read_dir(cluster.data_dir("a1").join(dir))?.count();
        error::ensure(count == wanted, || {
            format!("{count} entries instead of {wanted}")
        })
    })
    .await
}
