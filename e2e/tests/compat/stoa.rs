//! Tests the output and exit codes of the `stoa` CLI, with the same session format as kubectl.

use std::path::Path;

use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

use crate::session::{self, SessionTools};

pub(crate) fn output_and_exit_codes_match(_: &Path) {
    host::run_test(async || {
        let sessions = session::load("stoa")?;
        // Pods listen on the agent's ports, and other clusters run on this host.
        let ports = (0..6).map(|_| Ok(host::free_port()?.to_string()));
        let ports = ports.collect::<TestResult<Vec<_>>>()?.join(",");
        let resources = format!("cpus=4;mem=4Gi;ports=[{ports}]");
        let cluster = TestCluster::start(
            ClusterConfig::new(3, 1)
                .with_stable_leader()
                .resources(&resources),
        )
        .await?;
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
