//! `Work`: the commands of one run. Each appends its index to one file, which shows what has run.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use stoa_harness::{TestError, TestResult, error, process, wait};
use tempfile::TempDir;
use tokio::process::Command;

/// Timeout of a run.
const TIMEOUT: Duration = Duration::from_secs(3_600);

/// The memory that each command requests.
pub(super) const MEMORY_MIB: u32 = 16;

#[derive(Debug)]
pub(super) struct Work {
    pub(super) tasks: u32,
    pub(super) slots: u32,
    sleep_ms: u32,
    directory: TempDir,
}

/// The result of a run, from its submission to its end.
#[derive(Clone, Copy, Debug)]
pub(super) struct RunCost {
    pub(super) tasks_per_s: f64,
    /// The CPU time of all of the host's processes, for each command.
    pub(super) host_cpu_ms: f64,
}

impl Work {
    pub(super) fn new(tasks: u32, slots: u32, sleep_ms: u32) -> TestResult<Self> {
        let work = Self {
            tasks,
            slots,
            sleep_ms,
            directory: tempfile::tempdir()?,
        };
        File::create(work.journal())?;
        Ok(work)
    }

    pub(super) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(super) fn journal(&self) -> PathBuf {
        self.directory().join("journal")
    }

    /// Returns the shell command for an index, which may be a variable.
    pub(super) fn script(&self, index: &str) -> String {
        let append = format!("echo {index} >>'{}'", self.journal().display());
        if self.sleep_ms == 0 {
            return append;
        }
        format!("sleep {}; {append}", f64::from(self.sleep_ms) / 1_000.0)
    }

    /// Writes a file of the run, and returns its path.
    pub(super) fn write(&self, name: &str, text: &str) -> TestResult<PathBuf> {
        let path = self.directory().join(name);
        fs::write(&path, text)?;
        Ok(path)
    }

    /// Runs a program in the run's directory. Its output goes to a file, so that no reader uses CPU time.
    pub(super) async fn run_to_end(&self, command: &mut Command) -> TestResult<()> {
        let path = self.directory().join("client.log");
        let log = File::create(&path)?;
        command.current_dir(self.directory()).kill_on_drop(true);
        command
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log);
        let status = command.status().await?;
        error::ensure(status.success(), || {
            format!("{status}\n{}", process::tail(&path, 10))
        })
    }

    /// Measures `run`, which submits all commands and waits for them.
    pub(super) async fn measure(
        &self,
        run: impl Future<Output = TestResult<()>>,
    ) -> TestResult<RunCost> {
        // The writeback of an earlier run's files would slow down this run's syncs.
        rustix::fs::sync();
        let busy_before_ms = host_busy_ms()?;
        let start = Instant::now();
        wait::timeout("the run", TIMEOUT, run).await??;
        let tasks = f64::from(self.tasks);
        Ok(RunCost {
            tasks_per_s: tasks / start.elapsed().as_secs_f64(),
            host_cpu_ms: (host_busy_ms()? - busy_before_ms) / tasks,
        })
    }

    /// Waits until the journal is as long as all indexes together.
    pub(super) async fn wait_for_journal(&self) -> TestResult<()> {
        let lines = (0..self.tasks).map(|index| index.to_string().len() as u64 + 1);
        let bytes: u64 = lines.sum();
        while fs::metadata(self.journal())?.len() < bytes {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    pub(super) fn check_each_ran_once(&self) -> TestResult<()> {
        let mut runs = vec![0_u32; self.tasks as usize];
        for line in fs::read_to_string(self.journal())?.lines() {
            let count = line
                .parse()
                .ok()
                .and_then(|index: usize| runs.get_mut(index));
            *count.ok_or_else(|| TestError::new(format!("{line:?} is not an index")))? += 1;
        }
        match runs.iter().position(|count| *count != 1) {
            Some(index) => Err(TestError::new(format!(
                "index {index} ran {} times",
                runs[index]
            ))),
            None => Ok(()),
        }
    }
}

/// Returns the CPU time that the host has used since it started.
fn host_busy_ms() -> TestResult<f64> {
    /// The columns `user`, `nice`, `system`, `irq` and `softirq` of the first line.
    const BUSY: [usize; 5] = [1, 2, 3, 6, 7];
    /// Linux reports these times in hundredths of a second.
    const TICK_MS: f64 = 10.0;

    let text = fs::read_to_string("/proc/stat")?;
    let words: Vec<&str> = text.split_whitespace().take(8).collect();
    let ticks = BUSY.iter().map(|at| words.get(*at)?.parse::<f64>().ok());
    let ticks: Option<f64> = ticks.sum();
    Ok(ticks.ok_or_else(|| TestError::new("/proc/stat has no CPU times"))? * TICK_MS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_repeated_or_foreign_index_fails_the_run() {
        let work = Work::new(3, 1, 0).unwrap();
        for (journal, expected) in [
            ("2\n0\n1\n", None),
            ("0\n2\n", Some("index 1 ran 0 times")),
            ("0\n1\n2\n2\n", Some("index 2 ran 2 times")),
            ("0\n1\n2\n3\n", Some("\"3\" is not an index")),
        ] {
            fs::write(work.journal(), journal).unwrap();
            let error = work.check_each_ran_once().err().map(|it| it.to_string());
            assert_eq!(error.as_deref(), expected);
        }
    }
}
