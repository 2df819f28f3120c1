//! Runs unmodified pymesos 0.3.15: a batch of tasks on a custom executor, with the scheduler killed
//! halfway.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::installer::{self, InstallCache};
use super::job::{ExternalJob, JobCommand};
use super::report::MesosReport;
use super::up::UpCluster;
use crate::{TestError, TestResult, error, host, objects, wait};

/// The Python versions that pymesos supports.
pub const PYTHONS: [&str; 2] = ["2.7", "3.10"];

/// Timeout for a batch. Each task and each message takes a few writes.
const BATCH_TIMEOUT: Duration = Duration::from_secs(900);

/// Timeout for a framework's tasks to stop after teardown.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(60);

/// Number of extra tasks that `scheduler.py` launches in order to kill them.
const TASKS_TO_KILL: usize = 5;

/// A Python interpreter with pymesos.
#[derive(Clone, Debug)]
pub struct Python {
    version: &'static str,
    program: PathBuf,
    library: PathBuf,
}

impl Python {
    /// Installs pymesos for this version of Python.
    ///
    /// # Errors
    /// Fails if that Python is missing or pymesos cannot be installed.
    pub async fn install(version: &'static str) -> TestResult<Self> {
        Self::from_cache(&InstallCache::open()?, version).await
    }

    /// Like [`Self::install`], with a cache that may be offline.
    ///
    /// # Errors
    /// Fails if that Python or pymesos is not available.
    pub async fn from_cache(cache: &InstallCache, version: &'static str) -> TestResult<Self> {
        let program = installer::find_python(version);
        let missing = || TestError::new(format!("Python {version} is not installed"));
        let program = program.ok_or_else(missing)?;
        let library = cache.pymesos(&program, version).await?;
        Ok(Self {
            version,
            program,
            library,
        })
    }

    /// Returns the command of `keeper.py`, a scheduler that keeps one task running.
    #[must_use]
    pub fn keeper(&self) -> std::process::Command {
        let mut command = std::process::Command::new(&self.program);
        command.arg(scripts_dir().join("keeper.py"));
        command.env("PYTHONPATH", &self.library);
        command
    }

    fn command(&self, script: &str) -> JobCommand {
        JobCommand::new(&self.program)
            .arg(scripts_dir().join(script))
            .env("PYTHONPATH", &self.library)
            .env("PYTHONDONTWRITEBYTECODE", "1")
    }
}

fn scripts_dir() -> PathBuf {
    host::repository_root().join("e2e/harness/src/mesos/pymesos")
}

/// Runs a batch of `tasks` tasks with each interpreter.
///
/// # Errors
/// Fails if the cluster cannot be started or stopped.
pub async fn run(pythons: &[Python], tasks: usize, keep: bool) -> TestResult<MesosReport> {
    let mut report = MesosReport::default();
    let up = UpCluster::start().await?;
    for python in pythons {
        let name = format!("Python {}", python.version);
        report.check(&name, run_batch(&up, python, tasks)).await;
    }
    up.finish(keep).await?;
    Ok(report)
}

async fn run_batch(up: &UpCluster, python: &Python, tasks: usize) -> TestResult<String> {
    let dir = up.root().join(format!("pymesos-{}", python.version));
    fs::create_dir(&dir)?;
    // pymesos takes one address only.
    let master = up.master().split(',').next().unwrap_or_default();
    let count = tasks.to_string();
    let ran = dir.join("ran");
    let executor = format!(
        "RAN='{}' PYTHONPATH='{}' PYTHONDONTWRITEBYTECODE=1 '{}' '{}'",
        ran.display(),
        python.library.display(),
        python.program.display(),
        scripts_dir().join("executor.py").display()
    );
    let scheduler = |die_after: usize| {
        python
            .command("scheduler.py")
            .args(&[master, &dir.display().to_string(), &count])
            .args(&[&die_after.to_string(), &executor])
    };
    let watcher = python.command("watcher.py").args(&[master, &count]);
    let mut watcher = ExternalJob::start(&watcher, &dir, "watcher.log")?;
    wait::until(
        "the operator's driver to subscribe",
        TEARDOWN_TIMEOUT,
        async || {
            error::ensure(watcher.is_running()?, || "it has exited".to_owned())?;
            error::ensure(watcher.output()?.contains("client subscribed"), || {
                "it has not".to_owned()
            })
        },
    )
    .await?;
    let first = ExternalJob::start(&scheduler(tasks.div_ceil(2)), &dir, "first.log")?;
    first.wait_killed(BATCH_TIMEOUT).await?;
    let output = ExternalJob::run(&scheduler(0), &dir, "second.log", BATCH_TIMEOUT).await?;
    check_ran_once(&ran, tasks + TASKS_TO_KILL)?;
    let watched = watcher.wait_success(TEARDOWN_TIMEOUT).await?;
    let ended = wait_for_teardown(up).await?;
    let facts = reported_results(&output).chain(reported_results(&watched));
    let facts: String = facts.map(|fact| format!("\n{:20}{fact}", "")).collect();
    Ok(format!(
        "{tasks} tasks, the scheduler killed half way; each ran once; {ended}{facts}"
    ))
}

fn reported_results(output: &str) -> impl Iterator<Item = &str> {
    output
        .lines()
        .filter_map(|line| line.strip_prefix("fact: "))
}

/// Checks that every task wrote exactly one line.
fn check_ran_once(file: &Path, count: usize) -> TestResult<()> {
    let text = fs::read_to_string(file)?;
    let mut runs: BTreeMap<&str, usize> = BTreeMap::new();
    for name in text.lines() {
        *runs.entry(name).or_default() += 1;
    }
    let twice: Vec<_> = runs.iter().filter(|(_, times)| **times > 1).collect();
    error::ensure(twice.is_empty(), || {
        format!("ran more than once: {twice:?}")
    })?;
    error::ensure(runs.len() == count, || {
        format!("{} of {count} tasks ran", runs.len())
    })
}

/// Checks that after TEARDOWN the framework and its tasks have ended and every update is
/// acknowledged.
async fn wait_for_teardown(up: &UpCluster) -> TestResult<String> {
    wait::until("the framework to end", TEARDOWN_TIMEOUT, async || {
        let framework = up.framework("pymesos").await?;
        let status = framework.status.unwrap_or_default();
        error::ensure(status.ended_at.is_some(), || "it has not ended".to_owned())?;
        let tasks = up.tasks("pymesos").await?;
        let active = tasks.iter().filter(|t| !objects::state(t).is_terminal());
        let active = active.count();
        error::ensure(active == 0, || format!("{active} tasks are still running"))?;
        let statuses = tasks.iter().filter_map(|task| task.status.as_ref());
        let waiting: usize = statuses.map(|status| status.updates.len()).sum();
        error::ensure(waiting == 0, || {
            format!("{waiting} updates are not acknowledged")
        })?;
        Ok("every update was acknowledged".to_owned())
    })
    .await
}
