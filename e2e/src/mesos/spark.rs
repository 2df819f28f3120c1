//! Spark 3.5.8, unmodified: jobs whose right result is known, while servers, executors and agents die.

use std::path::PathBuf;
use std::time::Duration;

use super::job::{Job, Line};
use super::kit::Kit;
use super::report::Report;
use super::up::Up;
use crate::{Fault, Outcome, fault, machine, wait};

/// Longest a job may take, on two cores that also run the cluster.
const JOB_MAX: Duration = Duration::from_secs(600);

/// Longest until a job is at work.
const WORK_MAX: Duration = Duration::from_secs(180);

/// Seconds that each of the sixteen parts of a job takes that something happens to.
const PART_S: &str = "3";

/// What happens during a job.
#[derive(Clone, Copy, Debug)]
enum Trouble {
    LeaderDies,
    ConnectedServerDies,
    ExecutorDies,
    AgentRestarts,
}

const TROUBLES: [(Trouble, &str); 4] = [
    (Trouble::LeaderDies, "the leading server is killed"),
    (
        Trouble::ConnectedServerDies,
        "the server it is connected to is killed",
    ),
    (Trouble::ExecutorDies, "an executor is killed"),
    (
        Trouble::AgentRestarts,
        "an agent is killed and started again",
    ),
];

/// An installed Spark, and Stoa's library for it.
#[derive(Clone, Debug)]
pub struct Spark {
    folder: PathBuf,
    library: PathBuf,
}

/// `libmesos.so`, which is built beside `stoa`.
///
/// # Errors
/// When it is not there, with the command that makes it.
pub fn library() -> Outcome<PathBuf> {
    let library = machine::stoa_binary()?.with_file_name("libmesos.so");
    fault::ensure(library.is_file(), || {
        let hint = "`cargo build --release --workspace` makes it";
        format!("{} is missing: {hint}", library.display())
    })?;
    Ok(library)
}

impl Spark {
    /// Installs it, if it is not there yet.
    ///
    /// # Errors
    /// When it cannot be installed, or Stoa's library was not built.
    pub async fn install() -> Outcome<Self> {
        let library = library()?;
        let folder = Kit::open()?.spark().await?;
        Ok(Self { folder, library })
    }

    /// A job as its user starts it.
    fn submit(&self, up: &Up, name: &str, is_coarse: bool) -> Line {
        let settings = [
            "spark.driver.host=127.0.0.1",
            "spark.cores.max=2",
            "spark.executor.memory=512m",
            "spark.ui.enabled=false",
        ];
        let mut line = Line::new(self.folder.join("bin/spark-submit"))
            .args(&["--master", &format!("mesos://{}", up.master())])
            .args(&["--name", name])
            .args(&["--conf", &format!("spark.mesos.coarse={is_coarse}")])
            .env("MESOS_NATIVE_JAVA_LIBRARY", &self.library)
            .env("PYSPARK_PYTHON", self.folder.join("bin/python"))
            .env("SPARK_HOME", self.folder.join("home"))
            .env("SPARK_LOCAL_IP", "127.0.0.1");
        for setting in settings {
            line = line.args(&["--conf", setting]);
        }
        line
    }

    async fn pi(&self, up: &Up, is_coarse: bool) -> Outcome<String> {
        let example = "home/examples/src/main/python/pi.py";
        let line = self.submit(up, "pi", is_coarse);
        let line = line.arg(self.folder.join(example)).arg("20");
        let said = Job::run(&line, up.root(), "pi.log", JOB_MAX).await?;
        let found = said.lines().rev().find_map(|line| {
            let number = line.strip_prefix("Pi is roughly ")?;
            // A line of Spark's log may follow before the end of this one.
            number.get(..4)?.parse::<f64>().ok()
        });
        let pi = found.ok_or_else(|| Fault::new("pi.py found no Pi"))?;
        fault::ensure((3.1..3.2).contains(&pi), || format!("Pi is not {pi}"))?;
        Ok(format!("Pi is roughly {pi}"))
    }

    fn sums(&self, up: &Up, name: &str, is_coarse: bool, rows: u64, seconds: &str) -> Line {
        let example = machine::repository().join("manifests/examples/spark/sums.py");
        let line = self.submit(up, name, is_coarse).arg(example);
        line.args(&[&rows.to_string(), seconds])
    }

    async fn shuffle(&self, up: &Up, is_coarse: bool) -> Outcome<String> {
        let line = self.sums(up, "shuffle", is_coarse, 1_000_000, "0");
        let said = Job::run(&line, up.root(), "shuffle.log", JOB_MAX).await?;
        right_sums(&said, 1_000_000)
    }

    /// A job to which something happens while its parts are at work.
    async fn troubled(&self, up: &Up, trouble: Trouble) -> Outcome<String> {
        let name = format!("{trouble:?}");
        let line = self.sums(up, &name, true, 1_000, PART_S);
        let mut job = Job::start(&line, up.root(), &format!("{name}.log"))?;
        wait::until("the job to be at work", WORK_MAX, async || {
            fault::ensure(job.is_running()?, || "it has ended".to_owned())?;
            // Python runs beside an executor only while a part is worked on.
            fault::ensure(up.is_at_work("pyspark.daemon")?, || {
                "no part is worked on".to_owned()
            })
        })
        .await?;
        let what = match trouble {
            Trouble::LeaderDies => up.kill_leader().await?,
            Trouble::ConnectedServerDies => up.kill_server_of(&name).await?,
            Trouble::ExecutorDies => {
                up.kill_task("CoarseGrainedExecutorBackend")?;
                "one".to_owned()
            }
            Trouble::AgentRestarts => {
                up.kill_agent("a1")?;
                "a1".to_owned()
            }
        };
        fault::ensure(job.is_running()?, || "the job ended too soon".to_owned())?;
        let said = job.succeed(JOB_MAX).await?;
        up.whole().await?;
        Ok(format!("{what}; {}", right_sums(&said, 1_000)?))
    }
}

/// Checks the line that `sums.py` prints.
fn right_sums(said: &str, rows: u64) -> Outcome<String> {
    let line = said.lines().rev().find_map(|l| l.strip_prefix("sums: "));
    let line = line.ok_or_else(|| Fault::new("sums.py printed no sums"))?;
    let tens = rows / 10;
    let expected = (0..10).map(|digit| (5 * tens * (tens - 1) + tens * digit).to_string());
    let expected = expected.collect::<Vec<_>>().join(" ");
    fault::ensure(line.trim() == expected, || {
        format!("the sums are {line}, not {expected}")
    })?;
    Ok(format!("the sums of {rows} numbers are right"))
}

/// Runs all jobs.
///
/// # Errors
/// When no cluster can be started or stopped.
pub async fn run(spark: &Spark, keep: bool) -> Outcome<Report> {
    let mut report = Report::default();
    let up = Up::start().await?;
    for (mode, is_coarse) in [("coarse-grained", true), ("fine-grained", false)] {
        let pi = format!("Pi, {mode}");
        report.fact(&pi, spark.pi(&up, is_coarse)).await;
        let shuffle = format!("a DataFrame with a shuffle, {mode}");
        report.fact(&shuffle, spark.shuffle(&up, is_coarse)).await;
    }
    for (trouble, what) in TROUBLES {
        report.fact(what, spark.troubled(&up, trouble)).await;
    }
    up.finish(keep).await?;
    Ok(report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sums_by_last_digit_are_known() {
        let right = "x\nsums: 20 22 24 26 28 30 32 34 36 38\n";
        // 0 + 10 = 10 for 20 rows, and so on; the ones above are of other numbers.
        assert!(right_sums(right, 20).is_err());
        let right = "sums: 10 12 14 16 18 20 22 24 26 28";
        assert!(right_sums(right, 20).is_ok());
        assert!(right_sums("nothing", 20).is_err());
    }
}
