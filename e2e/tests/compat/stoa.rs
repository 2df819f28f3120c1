//! Tests the output and exit codes of the `stoa` CLI, with the same session format as kubectl.

use std::path::Path;

use harness::{ClusterConfig, TestCluster, host};

use crate::session::{self, SessionTools};

pub(crate) fn output_and_exit_codes_match(_: &Path) {
    host::run_test(async || {
        let sessions = session::load("stoa")?;
        let cluster =
            TestCluster::start(ClusterConfig::new(3, 1).resources("cpus=4;mem=4Gi")).await?;
        let program = host::stoa_binary()?;
        let dir = program.parent().unwrap_or(&program).to_path_buf();
        let tools = SessionTools {
            dirs: vec![dir],
            ..SessionTools::default()
        };
        session::run_all(&cluster, &tools, sessions).await?;
        cluster.finish();
        Ok(())
    });
}
