//! Runs kubectl commands and checks their output for expected text.

use std::sync::Mutex;

use stoa_harness::command::CommandOutput;
use stoa_harness::{ClusterConfig, TestCluster, TestResult, host};

/// The shared servers that no test is using.
static IDLE_SERVERS: Mutex<Vec<TestCluster>> = Mutex::new(Vec::new());

/// Stops the shared servers. Call it after the last test.
pub(crate) fn stop_shared_servers() {
    for cluster in IDLE_SERVERS.lock().unwrap().drain(..) {
        cluster.finish();
    }
}

/// Runs kubectl as a cluster's administrator.
#[derive(Debug)]
pub(crate) struct KubectlRunner {
    pub(crate) cluster: TestCluster,
}

impl KubectlRunner {
    /// Starts a cluster, runs the test and shuts the cluster down.
    pub(crate) fn with_cluster(
        plan: ClusterConfig,
        test: impl AsyncFnOnce(&Self) -> TestResult<()>,
    ) {
        host::run_test(async || {
            let cluster = TestCluster::start(plan).await?;
            let kubectl = Self { cluster };
            test(&kubectl).await?;
            kubectl.cluster.finish();
            Ok(())
        });
    }

    /// Runs a test that only uses the API, on a server that other such tests use before and after
    /// it. The test must delete the objects that would affect them.
    pub(crate) fn with_shared_server(test: impl AsyncFnOnce(&Self) -> TestResult<()>) {
        host::run_test(async || {
            let idle = IDLE_SERVERS.lock().unwrap().pop();
            let cluster = match idle {
                Some(cluster) => cluster,
                None => TestCluster::start(ClusterConfig::new(1, 0)).await?,
            };
            let kubectl = Self { cluster };
            test(&kubectl).await?;
            IDLE_SERVERS.lock().unwrap().push(kubectl.cluster);
            Ok(())
        });
    }

    /// Runs a command line, split at spaces.
    pub(crate) async fn run(&self, line: &str, input: &str) -> TestResult<CommandOutput> {
        let words: Vec<_> = line.split_whitespace().collect();
        self.cluster.kubectl(&words, input).await
    }

    /// Checks that the command succeeds and that its output contains all of `words`.
    pub(crate) async fn expect(&self, line: &str, words: &[&str]) -> TestResult<()> {
        self.expect_with_stdin(line, "", words).await
    }

    /// Like `expect`, with `input` on stdin.
    pub(crate) async fn expect_with_stdin(
        &self,
        line: &str,
        input: &str,
        words: &[&str],
    ) -> TestResult<()> {
        let said = self.run(line, input).await?.ok()?;
        for word in words {
            assert!(
                said.contains(word),
                "kubectl {line}: {word:?} is not in:\n{said}"
            );
        }
        Ok(())
    }

    /// Checks that the command fails with this text.
    pub(crate) async fn expect_failure(
        &self,
        line: &str,
        input: &str,
        words: &str,
    ) -> TestResult<()> {
        let output = self.run(line, input).await?;
        let said = format!("{}{}", output.stdout, output.stderr);
        assert_ne!(output.code, Some(0), "kubectl {line}:\n{said}");
        assert!(
            said.contains(words),
            "kubectl {line}: {words:?} is not in:\n{said}"
        );
        Ok(())
    }

    /// Runs a script with lines of the form `command => text; text` or `command ! error text`.
    pub(crate) async fn run_script(&self, script: &str, input: &str) -> TestResult<()> {
        for line in script.lines().filter(|line| !line.is_empty()) {
            if let Some((line, words)) = line.split_once(" ! ") {
                self.expect_failure(line, input, words.trim()).await?;
                continue;
            }
            let (line, words) = line.split_once("=>").unwrap();
            let words: Vec<&str> = words.split("; ").map(str::trim).collect();
            self.expect_with_stdin(line, input, &words).await?;
        }
        Ok(())
    }
}
