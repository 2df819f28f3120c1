//! Runs unmodified Flink 1.13.6: SQL jobs on workers that are started on demand and stopped when
//! idle.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::http::{self, RawHttpRequest};
use super::installer::InstallCache;
use super::job::{ExternalJob, JobCommand};
use super::report::MesosReport;
use super::spark;
use super::up::UpCluster;
use crate::{TestError, TestResult, error, host, objects, wait};

/// Name of the framework.
const NAME: &str = "flink";

/// Timeout for the session to start and for a job to finish. Workers first fetch 200 MB.
const JOB_MAX: Duration = Duration::from_secs(600);

/// Timeout for idle workers to stop, which Flink does after `IDLE_MS`.
const GONE_MAX: Duration = Duration::from_secs(120);

/// How long a worker may idle.
const IDLE_MS: u32 = 5_000;

/// A streaming sum of the numbers from 1 to 1,000.
const JOB: &str = "SET sql-client.execution.result-mode=tableau;
CREATE TABLE numbers (n BIGINT) WITH ('connector' = 'datagen', 'fields.n.kind' = 'sequence',
  'fields.n.start' = '1', 'fields.n.end' = '1000');
SELECT SUM(n) FROM numbers;
";

/// The expected sum.
const EXPECTED_SUM: &str = "500500";

/// Packages that this Flink version accesses by reflection, which Java 17 forbids by default.
const OPENED: [&str; 13] = [
    "java.lang",
    "java.lang.invoke",
    "java.lang.reflect",
    "java.util",
    "java.util.concurrent",
    "java.util.concurrent.atomic",
    "java.net",
    "java.nio",
    "java.time",
    "java.text",
    "java.io",
    "sun.nio.ch",
    "sun.net.util",
];

/// An installed Flink, the Hadoop classes that it needs, and Stoa's library.
#[derive(Clone, Debug)]
pub struct Flink {
    home: PathBuf,
    hadoop: String,
    library: PathBuf,
}

/// A Flink session cluster.
#[derive(Debug)]
struct FlinkSession<'a> {
    flink: &'a Flink,
    up: &'a UpCluster,
    settings: PathBuf,
    rest: String,
}

impl Flink {
    /// Installs Flink if needed. The Hadoop classes come from Spark.
    ///
    /// # Errors
    /// Fails if the installation fails or Stoa's JNI library has not been built.
    pub async fn install() -> TestResult<Self> {
        let library = spark::library()?;
        let kit = InstallCache::open()?;
        let home = kit.flink().await?;
        let jars = kit.spark().await?.join("home/jars");
        let hadoop = hadoop(&jars)?;
        Ok(Self {
            home,
            hadoop,
            library,
        })
    }

    fn line(&self, script: &str, settings: &Path) -> JobCommand {
        JobCommand::new(self.home.join("bin").join(script))
            .env("MESOS_NATIVE_JAVA_LIBRARY", &self.library)
            .env("HADOOP_CLASSPATH", &self.hadoop)
            .env("FLINK_CONF_DIR", settings)
            .env("JVM_ARGS", java())
    }
}

/// The class path of Hadoop's client.
fn hadoop(jars: &Path) -> TestResult<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(jars)? {
        let path = entry?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        if name.starts_with("hadoop-client-") || name.starts_with("commons-logging-") {
            found.push(path.display().to_string());
        }
    }
    found.sort();
    error::ensure(found.len() >= 3, || {
        format!("{} has no Hadoop client: {found:?}", jars.display())
    })?;
    Ok(found.join(":"))
}

fn java() -> String {
    let opened = OPENED.map(|name| format!("--add-opens=java.base/{name}=ALL-UNNAMED"));
    let exported = "--add-exports=java.base/sun.net.util=ALL-UNNAMED";
    format!("{exported} {}", opened.join(" "))
}

impl FlinkSession<'_> {
    /// Writes a configuration next to the cluster's files, leaving the installation unchanged. The
    /// directory must be named `conf`, because Flink ships it to workers under its own name.
    fn configure(&self) -> TestResult<()> {
        fs::create_dir(&self.settings)?;
        for entry in fs::read_dir(self.flink.home.join("conf"))? {
            let entry = entry?;
            fs::copy(entry.path(), self.settings.join(entry.file_name()))?;
        }
        let port = self.rest.rsplit(':').next().unwrap_or_default();
        let text = format!(
            "mesos.master: {master}\n\
             mesos.resourcemanager.framework.name: {NAME}\n\
             mesos.resourcemanager.tasks.cpus: 1\n\
             mesos.failover-timeout: 600\n\
             jobmanager.rpc.address: 127.0.0.1\n\
             jobmanager.rpc.port: {rpc}\n\
             jobmanager.bind-host: 127.0.0.1\n\
             rest.address: 127.0.0.1\n\
             rest.bind-address: 127.0.0.1\n\
             rest.port: {port}\n\
             jobmanager.memory.process.size: 1024m\n\
             taskmanager.memory.process.size: 1024m\n\
             taskmanager.numberOfTaskSlots: 1\n\
             parallelism.default: 1\n\
             resourcemanager.taskmanager-timeout: {IDLE_MS}\n\
             env.java.opts: {java}\n",
            master = self.up.master(),
            rpc = host::free_port()?,
            java = java()
        );
        Ok(fs::write(self.settings.join("flink-conf.yaml"), text)?)
    }

    /// Waits until the session has subscribed and accepts jobs.
    async fn ready(&self, job: &mut ExternalJob) -> TestResult<String> {
        wait::until("the session to respond", JOB_MAX, async || {
            error::ensure(job.is_running()?, || "it has exited".to_owned())?;
            let request = RawHttpRequest::new("GET", "/overview", Vec::new());
            http::round_trip(&self.rest, &request).await?.expect(200)?;
            let status = self.up.framework(NAME).await?.status;
            let connection = status.unwrap_or_default().connection;
            error::ensure(connection.is_some_and(|c| c.connected), || {
                "it has not subscribed".to_owned()
            })
        })
        .await?;
        Ok("it has subscribed and accepts jobs".to_owned())
    }

    async fn sum(&self) -> TestResult<String> {
        let file = self.up.root().join("job.sql");
        fs::write(&file, JOB)?;
        let line = self.flink.line("sql-client.sh", &self.settings);
        let line = line.args(&["embedded", "-f"]).arg(file);
        let output = ExternalJob::run(&line, self.up.root(), "sql.log", JOB_MAX).await?;
        // The log also has earlier jobs. The last number belongs to this one.
        let last = output.lines().rev().find_map(|line| {
            let number = line.trim().trim_end_matches('|').rsplit('|').next()?.trim();
            number.parse::<u64>().ok()
        });
        let last =
            last.ok_or_else(|| TestError::new(format!("the client shows no sum: {output}")))?;
        error::ensure(last.to_string() == EXPECTED_SUM, || {
            format!("the sum is {last}, not {EXPECTED_SUM}")
        })?;
        fs::remove_file(self.up.root().join("sql.log"))?;
        Ok(format!("the sum is {last}"))
    }

    async fn idle_workers_stop(&self) -> TestResult<String> {
        wait::until("idle workers to stop", GONE_MAX, async || {
            let tasks = self.up.tasks(NAME).await?;
            let going = tasks.iter().filter(|t| !objects::state(t).is_terminal());
            let going = going.count();
            error::ensure(!tasks.is_empty(), || "no worker was started".to_owned())?;
            error::ensure(going == 0, || format!("{going} are still running"))?;
            Ok(format!("{} were started, none is left", tasks.len()))
        })
        .await
    }

    /// Tears down the framework, which would otherwise stay until its failover timeout.
    async fn torn_down(&self) -> TestResult<String> {
        let id = self.up.framework(NAME).await?.metadata.name;
        let body = format!("frameworkId={}", id.unwrap_or_default());
        let request = RawHttpRequest::new("POST", "/master/teardown", body.into_bytes())
            .with("Content-Type", "application/x-www-form-urlencoded");
        let master = self.up.master().split(',').next().unwrap_or_default();
        http::round_trip(master, &request).await?.expect(200)?;
        wait::until("the framework to end", GONE_MAX, async || {
            let status = self.up.framework(NAME).await?.status.unwrap_or_default();
            error::ensure(status.ended_at.is_some(), || "it has not ended".to_owned())
        })
        .await?;
        Ok("the disconnected framework was torn down".to_owned())
    }
}

/// Runs a session and its jobs.
///
/// # Errors
/// Fails if the cluster or the session cannot be started or stopped.
pub async fn run(flink: &Flink, keep: bool) -> TestResult<MesosReport> {
    let mut report = MesosReport::default();
    let up = UpCluster::start().await?;
    let session = FlinkSession {
        flink,
        up: &up,
        settings: up.root().join("conf"),
        rest: format!("127.0.0.1:{}", host::free_port()?),
    };
    session.configure()?;
    let line = flink.line("mesos-appmaster.sh", &session.settings);
    let mut job = ExternalJob::start(&line, up.root(), "session.log")?;
    report.check("a session", session.ready(&mut job)).await;
    report.check("a SQL job", session.sum()).await;
    report
        .check("idle workers are released", session.idle_workers_stop())
        .await;
    let again = async {
        let server = up.kill_server_of(NAME).await?;
        session.ready(&mut job).await?;
        Ok(format!("{server} was killed; {}", session.sum().await?))
    };
    report.check("another job after a server died", again).await;
    job.stop(GONE_MAX).await?;
    report.check("teardown", session.torn_down()).await;
    up.finish(keep).await?;
    Ok(report)
}
