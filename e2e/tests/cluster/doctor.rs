//! `stoa doctor` names each fault with its remedy, and recognises a working cluster.

use std::fs;
use std::net::TcpListener;
use std::path::Path;

use stoa_harness::cluster::{ClusterConfig, TestCluster};
use stoa_harness::command::{self, CommandOutput};
use stoa_harness::{TestResult, host};

#[test]
fn doctor_recognises_a_running_cluster() {
    host::run_isolated(async || {
        let cluster = TestCluster::start(ClusterConfig::new(1, 1)).await?;
        let api = cluster.api_address("s1");
        let config = format!("data-dir: a1\nlisten: '{api}'\nserver: ['https://{api}']");
        let report = doctor(cluster.root(), &config).await?.stdout;
        for text in ["is held by stoa", "is ready", "agrees with"] {
            assert_finding(&report, "ok", text);
        }
        assert_finding(&report, "skipped", "no agent on another host");
        cluster.finish();
        Ok(())
    });
}

#[test]
fn doctor_reports_a_taken_port_a_silent_server_and_a_wrong_key() {
    host::run_isolated(async || {
        let root = tempfile::tempdir()?;
        let silent = TcpListener::bind("127.0.0.1:0")?;
        let taken = silent.local_addr()?;
        let config = format!("data-dir: new\nlisten: '{taken}'\nserver: ['https://{taken}']");
        let output = doctor(root.path(), &config).await?;
        assert_eq!(output.code, Some(1));
        assert_finding(&output.stdout, "FAILED", "(agent --listen) is held by");
        assert_finding(&output.stdout, "FAILED", "is unreachable: timed out");
        assert_finding(&output.stdout, "skipped", "no server to compare");
        assert!(!root.path().join("new").exists());

        let report = doctor(root.path(), "lisen: x").await?.expect_failure()?;
        assert_finding(&report, "FAILED", "--lisen");
        Ok(())
    });
}

async fn doctor(dir: &Path, config: &str) -> TestResult<CommandOutput> {
    fs::write(dir.join("agent.yaml"), config)?;
    let args = ["doctor", "--agent-config", "agent.yaml"];
    command::run(&host::stoa_binary()?, &args, &[], dir, "").await
}

fn assert_finding(report: &str, level: &str, text: &str) {
    let mut lines = report.lines();
    let is_found = lines.any(|line| line.starts_with(level) && line.contains(text));
    assert!(is_found, "no `{level}` with `{text}` in:\n{report}");
    let has_remedy = lines.next().is_some_and(|line| line.contains("remedy:"));
    assert_eq!(has_remedy, level != "ok", "{report}");
}
