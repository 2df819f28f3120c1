//! Runs third-party clients, if they can be installed.

use harness::mesos::flink::{self, Flink};
use harness::mesos::installer::InstallCache;
use harness::mesos::pymesos::{self, PYTHONS, Python};
use harness::mesos::spark::{self, Spark};
use harness::prerequisite::Prerequisite;
use harness::{TestError, TestResult, host};
use libtest_mimic::Trial;

/// Tasks per batch. The `stoa-e2e` command uses 500.
const TASKS: usize = 40;

/// Returns the tests that have prerequisites.
pub(crate) fn trials() -> Vec<Trial> {
    let mut trials: Vec<_> = PYTHONS.into_iter().map(pymesos_trial).collect();
    let large = match has_spark_and_flink() {
        Ok(()) => Prerequisite::none(),
        Err(fault) => Prerequisite::missing(&fault.to_string()),
    };
    trials.push(large.trial("others::spark_gets_right_results", |_| {
        host::run_test(async || spark::run(&Spark::install().await?, false).await?.outcome());
    }));
    trials.push(large.trial("others::flink_gets_right_results", |_| {
        host::run_test(async || flink::run(&Flink::install().await?, false).await?.outcome());
    }));
    trials
}

fn pymesos_trial(version: &'static str) -> Trial {
    let name = format!(
        "others::pymesos_works_on_python_{}",
        version.replace('.', "_")
    );
    let (need, python) = match install_python(version) {
        Ok(python) => (Prerequisite::none(), Some(python)),
        Err(fault) => (Prerequisite::missing(&fault.to_string()), None),
    };
    need.trial(&name, move |_| {
        host::run_test(async || {
            pymesos::run(python.as_slice(), TASKS, false)
                .await?
                .outcome()
        });
    })
}

fn install_python(version: &'static str) -> TestResult<Python> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(Python::install(version))
}

/// Spark and Flink are 500 MB and take minutes to run, so tests never download them.
fn has_spark_and_flink() -> TestResult<()> {
    spark::libmesos_path()?;
    if InstallCache::open()?.has_spark_and_flink() {
        return Ok(());
    }
    Err(TestError::new(
        "`stoa-e2e mesos flink` installs Flink and Spark",
    ))
}
