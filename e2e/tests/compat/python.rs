//! Tests the Python Kubernetes client (typed and dynamic), and a kopf operator.

use std::path::Path;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

pub(crate) fn the_client_works_unmodified(dir: &Path) {
    host::run_test(async || {
        run_script(
            dir,
            "python.py",
            ClusterConfig::new(3, 0).with_stable_leader(),
        )
        .await?
        .finish();
        Ok(())
    });
}

pub(crate) fn kopf_operator_works_unmodified(dir: &Path) {
    host::run_test(async || {
        let plan = ClusterConfig::new(3, 0).with_stable_leader();
        run_script(dir, "kopf_drive.py", plan).await?.finish();
        Ok(())
    });
}

/// Runs a self-checking script from `e2e/clients` on a new cluster.
async fn run_script(dir: &Path, name: &str, config: ClusterConfig) -> TestResult<TestCluster> {
    let cluster = TestCluster::start(config).await?;
    let script = host::repository_root().join("e2e/clients").join(name);
    let script = script.display().to_string();
    cluster
        .run_tool(&dir.join("python"), &[&script], "")
        .await?
        .ok()?;
    Ok(cluster)
}
