//! Restores a cluster from a snapshot, as after the loss of every server.

use std::path::Path;

use super::TestCluster;
use crate::{TestResult, command};

impl TestCluster {
    /// Moves the stopped single server's data aside, restores the snapshot in its place and
    /// restarts the server.
    ///
    /// # Errors
    /// Fails if the server is running or the restore fails.
    pub async fn restore(&mut self, server: &str, snapshot: &Path) -> TestResult<()> {
        let data = self.data_dir(server);
        std::fs::rename(&data, self.root().join(format!("{server}.lost")))?;
        let (file, dir) = (snapshot.display().to_string(), data.display().to_string());
        let member = format!("{server}={}", self.servers[server].peer_address());
        let args = ["snapshot", "restore", &file, "--data-dir", &dir];
        let named = ["--name", server, "--initial-cluster", &member];
        let args: Vec<&str> = args.into_iter().chain(named).collect();
        command::run(&self.binary, &args, &[], self.root(), "")
            .await?
            .ok()?;
        self.restart(server)
    }
}
