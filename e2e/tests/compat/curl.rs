//! Tests the wire protocol with plain curl, including the rules that other clients rely on
//! implicitly.

use std::path::Path;

use stoa_harness::{ClusterConfig, TestCluster, host};

use crate::session::{self, SessionTools};

pub(crate) fn wire_protocol_matches_kubernetes(_: &Path) {
    host::run_test(async || {
        let sessions = session::load("curl")?;
        let cluster = TestCluster::start(ClusterConfig::new(3, 0).with_stable_leader()).await?;
        session::run_all(&cluster, &SessionTools::default(), sessions).await?;
        cluster.finish();
        Ok(())
    });
}
