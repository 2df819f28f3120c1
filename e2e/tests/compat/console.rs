//! Runs the browser tests of the web console: one test for each file in `e2e/console/tests`.

use std::path::{Path, PathBuf};

use harness::prerequisite::Prerequisite;
use harness::{command, host};
use libtest_mimic::Trial;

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

fn run_file(file: &Path) {
    host::run_test(async || {
        let args = ["--test-reporter=spec", file.to_str().unwrap()];
        let env = [("STOA_BIN", host::stoa_binary()?)];
        let root = host::repository_root();
        let output = command::run("node".as_ref(), &args, &env, &root, "").await?;
        output.ok().map(drop)
    });
}
