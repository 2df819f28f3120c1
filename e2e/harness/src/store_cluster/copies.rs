//! Moves a node to another address, copies its data, and starts it from a copy.

use std::fs;
use std::path::{Path, PathBuf};

use super::StoreCluster;
use super::node::StoreNodeProcess;
use super::plan::{StoreNodeLocation, free_loopback_addr};
use crate::TestResult;
use crate::host::run_tool;
use crate::process::{TestProcess, tail};

impl StoreCluster {
    /// Starts a stopped node at a new peer address.
    pub(crate) fn start_moved(&mut self, name: &str) -> TestResult<()> {
        let mut location = self.node(name)?.location.clone();
        location.peer_addr = free_loopback_addr()?;
        *self.node_mut(name)? = self.start_at(location, "")?;
        Ok(())
    }

    /// Copies the data of a stopped node, in place of any earlier copy.
    pub(crate) fn copy_data(&self, name: &str) -> TestResult<()> {
        let copy = self.copy_dir();
        if copy.exists() {
            fs::remove_dir_all(&copy)?;
        }
        run_tool(&format!(
            "cp -a {} {}",
            self.dir(name)?.display(),
            copy.display()
        ))
        .map(drop)
    }

    /// Starts the copy beside its original.
    pub(crate) fn start_clone(&self, name: &str, failpoints: &str) -> TestResult<TestProcess> {
        let location = StoreNodeLocation {
            name: name.to_owned(),
            dir: self.copy_dir(),
            peer_addr: free_loopback_addr()?,
            client_addr: free_loopback_addr()?,
            grpc_addr: None,
        };
        Ok(self.start_at(location, failpoints)?.process)
    }

    /// Replaces the data of a stopped node with the copy, and starts the node.
    pub(crate) fn start_rolled_back(&mut self, name: &str, failpoints: &str) -> TestResult<()> {
        let location = self.node(name)?.location.clone();
        fs::remove_dir_all(&location.dir)?;
        fs::rename(self.copy_dir(), &location.dir)?;
        *self.node_mut(name)? = self.start_at(location, failpoints)?;
        Ok(())
    }

    /// Returns why the node has left its cluster, if it has exited. It can then be restarted.
    pub(crate) fn take_exit(&mut self, name: &str) -> TestResult<Option<String>> {
        let node = self.node_mut(name)?;
        Ok(left_reason(&mut node.process, &node.location.dir))
    }

    /// Returns why the clone has left the cluster, if it has exited.
    pub(crate) fn take_clone_exit(&self, clone: &mut TestProcess) -> Option<String> {
        left_reason(clone, &self.copy_dir())
    }

    fn copy_dir(&self) -> PathBuf {
        self.config.root.join("copy")
    }

    fn start_at(
        &self,
        location: StoreNodeLocation,
        failpoints: &str,
    ) -> TestResult<StoreNodeProcess> {
        let all: Vec<_> = self.nodes.values().map(|it| it.location.clone()).collect();
        StoreNodeProcess::start(&self.config.clone().failpoints(failpoints), location, &all)
    }
}

fn left_reason(process: &mut TestProcess, dir: &Path) -> Option<String> {
    process.reap().then(|| tail(&dir.join("left"), 2))
}
