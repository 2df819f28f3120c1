//! Runs command-line tools against the cluster with admin credentials.

use std::path::Path;

use super::TestCluster;
use crate::command::{self, CommandOutput};
use crate::{TestError, TestResult};

impl TestCluster {
    /// Runs `stoa` as the administrator, in the cluster's directory.
    ///
    /// # Errors
    /// Fails if it cannot be started or times out.
    pub async fn stoa(&self, args: &[&str]) -> TestResult<CommandOutput> {
        self.run_tool(&self.binary, args, "").await
    }

    /// Runs `stoa` with `input` on stdin.
    ///
    /// # Errors
    /// Fails if it cannot be started or times out.
    pub async fn stoa_with_stdin(&self, args: &[&str], input: &str) -> TestResult<CommandOutput> {
        self.run_tool(&self.binary, args, input).await
    }

    /// Runs `kubectl` as the administrator, with `input` on stdin.
    ///
    /// # Errors
    /// Fails if it cannot be started or times out.
    pub async fn kubectl(&self, args: &[&str], input: &str) -> TestResult<CommandOutput> {
        self.run_tool(Path::new("kubectl"), args, input).await
    }

    /// Runs a program with `KUBECONFIG` set, in the cluster's directory.
    ///
    /// # Errors
    /// Fails if it cannot be started or times out.
    pub async fn run_tool(
        &self,
        program: &Path,
        args: &[&str],
        input: &str,
    ) -> TestResult<CommandOutput> {
        let server = self
            .running_server()
            .ok_or_else(|| TestError::new("no server is running"))?;
        let env = [
            ("KUBECONFIG", self.kubeconfig(&server)),
            ("HOME", self.root().to_owned()),
        ];
        command::run(program, args, &env, self.root(), input).await
    }
}
