//! `stoa-e2e install`: installs the outside clients of the system tier. Tests install nothing.

use std::process::ExitCode;

use stoa_harness::mesos::installer::InstallCache;
use stoa_harness::mesos::pymesos::{PYTHONS, Python};
use stoa_harness::{TestResult, command, error, host};
use tokio::process::Command;

/// Installs what it can, and prints why the rest is missing.
pub(crate) async fn run() -> TestResult<ExitCode> {
    let mut results = vec![
        run_script("e2e/clients/venv.sh").await,
        run_script("e2e/console/install.sh").await,
    ];
    for version in PYTHONS {
        results.push(Python::install(version).await.map(drop));
    }
    if command::is_installed("javac") {
        results.push(InstallCache::open()?.mesos_jar().await.map(drop));
    }
    let mut code = ExitCode::SUCCESS;
    for error in results.into_iter().filter_map(Result::err) {
        eprintln!("some tests will be skipped: {error}");
        code = ExitCode::FAILURE;
    }
    Ok(code)
}

async fn run_script(script: &str) -> TestResult<()> {
    let path = host::repository_root().join(script);
    let status = Command::new("bash").arg(path).status().await?;
    error::ensure(status.success(), || format!("{script}: {status}"))
}
