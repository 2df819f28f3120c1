//! Runs third-party clients, if they are installed.

use std::time::Duration;

use libtest_mimic::Trial;
use stoa_harness::mesos::flink::{self, Flink};
use stoa_harness::mesos::installer::InstallCache;
use stoa_harness::mesos::pymesos::{self, PYTHONS, Python};
use stoa_harness::mesos::sharing;
use stoa_harness::mesos::spark::{self, Spark};
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{TestResult, host};

/// Tasks per batch. The `stoa-e2e` command uses 500.
const TASKS: usize = 40;

/// How long shares are measured. The `stoa-e2e` command takes ten minutes.
const SHARING_TIME: Duration = Duration::from_secs(60);

/// Returns the tests that have prerequisites.
pub(crate) fn trials() -> Vec<Trial> {
    let mut trials: Vec<_> = PYTHONS.into_iter().map(pymesos_trial).collect();
    let spark = installed(
        InstallCache::has_spark,
        "`stoa-e2e mesos spark` installs Spark",
    );
    trials.push(spark.trial("third_party::spark_shares_the_cluster", |_| {
        host::run_test(async || {
            sharing::run(&Spark::install().await?, SHARING_TIME, false)
                .await?
                .outcome()
        });
    }));
    let hint = "`stoa-e2e mesos flink` installs Flink and Spark";
    let large = installed(InstallCache::has_spark_and_flink, hint);
    trials.push(large.trial("third_party::spark_gets_right_results", |_| {
        host::run_test(async || spark::run(&Spark::install().await?, false).await?.outcome());
    }));
    trials.push(large.trial("third_party::flink_gets_right_results", |_| {
        host::run_test(async || flink::run(&Flink::install().await?, false).await?.outcome());
    }));
    trials
}

fn pymesos_trial(version: &'static str) -> Trial {
    let name = format!(
        "third_party::pymesos_works_on_python_{}",
        version.replace('.', "_")
    );
    let (need, python) = match find_python(version) {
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

fn find_python(version: &'static str) -> TestResult<Python> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(Python::from_cache(&InstallCache::open_offline()?, version))
}

/// Spark and Flink are 500 MB and take minutes to run, so tests never download them.
fn installed(is_in: fn(&InstallCache) -> bool, hint: &str) -> Prerequisite {
    match spark::libmesos_path().and_then(|_| InstallCache::open()) {
        Ok(cache) if is_in(&cache) => Prerequisite::none(),
        Ok(_) | Err(_) => {
            Prerequisite::missing(&format!("`cargo build` builds libmesos.so, and {hint}"))
        }
    }
}
