//! Session tests: text files with shell commands and their exact expected output.
//!
//! A session file is a list of steps (see `session/parse.rs` for the syntax). Consecutive steps use
//! different replicas, so every replica must show what another has acknowledged. Discovery and
//! authorization do not wait for a replica that lags, so a step that needs a new kind or role first reads
//! its namespace.

mod lines;
mod parse;
mod run;

use std::path::PathBuf;

use futures::StreamExt;
use stoa_harness::{TestCluster, TestError, TestResult, host};

pub(crate) use lines::{json_matches_by_subset, lines_match_with_wildcards};
pub(crate) use parse::{SessionFile, session_syntax_is_parsed};

/// Concurrent sessions. Most of the time goes to client start-up, and there are two cores.
const CONCURRENCY: usize = 3;

/// The programs under test.
#[derive(Clone, Debug, Default)]
pub(crate) struct SessionTools {
    /// Directories to prepend to `PATH`.
    pub(crate) dirs: Vec<PathBuf>,
    /// kubectl's minor version, on which steps may depend.
    pub(crate) minor: u32,
}

/// Loads the sessions of a directory next to this file.
///
/// # Errors
/// Fails if one cannot be read.
pub(crate) fn load(dir: &str) -> TestResult<Vec<SessionFile>> {
    let dir = host::repository_root().join("e2e/tests/compat").join(dir);
    let mut paths: Vec<_> = std::fs::read_dir(&dir)?
        .map(|entry| entry.map(|e| e.path()))
        .collect::<Result<_, _>>()?;
    paths.retain(|path| path.extension().is_some_and(|e| e == "session"));
    let only = std::env::var("STOA_SESSION").unwrap_or_default();
    paths.retain(|path| path.display().to_string().contains(&only));
    paths.sort();
    paths.iter().map(|path| SessionFile::read(path)).collect()
}

/// Runs all sessions against one cluster.
///
/// # Errors
/// Fails with every difference from the expected output.
pub(crate) async fn run_all(
    cluster: &TestCluster,
    tools: &SessionTools,
    sessions: Vec<SessionFile>,
) -> TestResult<()> {
    let played = sessions
        .iter()
        .map(|session| run::run_session(cluster, tools, session));
    let faults: Vec<_> = futures::stream::iter(played)
        .buffer_unordered(CONCURRENCY)
        .filter_map(async |outcome| outcome.err().map(|fault| fault.to_string()))
        .collect()
        .await;
    if faults.is_empty() {
        Ok(())
    } else {
        Err(TestError::new(format!("\n{}", faults.join("\n"))))
    }
}
