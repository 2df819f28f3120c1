//! Runs the browser tests of the web console: one test for each file in `e2e/console/tests`.

use std::path::{Path, PathBuf};

use libtest_mimic::Trial;
use stoa_harness::host;
use stoa_harness::prerequisite::Prerequisite;
use tokio::process::Command;

pub(crate) fn trials() -> Vec<Trial> {
    let browser = Prerequisite::browser();
    let dir = host::repository_root().join("e2e/console/tests");
    let files = std::fs::read_dir(dir).unwrap();
    let mut files: Vec<_> = files.map(|entry| entry.unwrap().path()).collect();
    files.sort();
    let trial = |file: PathBuf| {
        let name = format!("console::{}", file.file_stem().unwrap().to_string_lossy());
        browser.trial(&name, move |_| run_file(&file))
    };
    files.into_iter().map(trial).collect()
}

/// Each test in the file has its own timeout. On a busy host, their sum can exceed that of
/// `stoa_harness::command`.
fn run_file(file: &Path) {
    // Chromium aborts its requests when another test adds an address to the host.
    host::run_isolated(async || {
        let mut node = Command::new("node");
        node.arg("--test-reporter=spec").arg(file);
        let output = node.env("STOA_BIN", host::stoa_binary()?).output().await?;
        let report = [output.stdout, output.stderr].concat();
        let report = String::from_utf8_lossy(&report);
        assert!(output.status.success(), "{report}");
        Ok(())
    });
}
