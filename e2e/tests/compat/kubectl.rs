//! Tests with the installed kubectl, and with a newer one from PyPI that uses streaming lists.

pub(crate) mod apply;
pub(crate) mod definition;
pub(crate) mod everyday;
pub(crate) mod limits;
pub(crate) mod runner;
pub(crate) mod tenant;

use std::path::{Path, PathBuf};

use serde_json::Value;
use stoa_harness::{ClusterConfig, TestCluster, TestError, TestResult, host};

use crate::session::{self, SessionTools};

pub(crate) fn installed_version_works_unmodified(_: &Path) {
    host::run_test(async || run_sessions(None).await);
}

pub(crate) fn newer_version_works_unmodified(dir: &Path) {
    host::run_test(async || run_sessions(Some(&dir.join("kubectl"))).await);
}

/// Runs all sessions with the installed kubectl, or with `program`.
async fn run_sessions(program: Option<&Path>) -> TestResult<()> {
    let sessions = session::load("kubectl")?;
    // A Pod listens on the agent's port, and other clusters run on this host.
    let resources = format!("cpus=4;mem=4Gi;ports=[{0}-{0}]", host::free_port()?);
    let cluster = TestCluster::start(
        ClusterConfig::new(3, 1)
            .with_stable_leader()
            .resources(&resources),
    )
    .await?;
    let dir = cluster.root().join("tools");
    let dirs: Vec<PathBuf> = program
        .map(|program| path_dir(&dir, program))
        .transpose()?
        .into_iter()
        .collect();
    let named = program.unwrap_or(Path::new("kubectl"));
    let minor = minor_version(&cluster, named).await?;
    session::run_all(&cluster, &SessionTools { dirs, minor }, sessions).await?;
    cluster.finish();
    Ok(())
}

/// Creates a directory with only this kubectl, to prepend to `PATH`.
fn path_dir(dir: &Path, program: &Path) -> TestResult<PathBuf> {
    std::fs::create_dir_all(dir)?;
    std::os::unix::fs::symlink(program, dir.join("kubectl"))?;
    Ok(dir.to_path_buf())
}

/// Returns kubectl's minor version when talking to this server. Some installations choose a client
/// version by server.
async fn minor_version(cluster: &TestCluster, program: &Path) -> TestResult<u32> {
    let args = ["version", "--output=json"];
    let said: Value = serde_json::from_str(&cluster.run_tool(program, &args, "").await?.ok()?)?;
    let minor = &said["clientVersion"]["minor"];
    // Vendor builds append `+`.
    let digits = minor.as_str().unwrap_or_default().trim_end_matches('+');
    digits
        .parse()
        .map_err(|_digits| TestError::new(format!("no minor version of kubectl: {said}")))
}
