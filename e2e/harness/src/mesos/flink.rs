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
const JOB_TIMEOUT: Duration = Duration::from_secs(600);

/// Timeout for idle workers to stop, which Flink does after `IDLE_MS`.
const STOP_TIMEOUT: Duration = Duration::from_secs(120);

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
const OPENED_PACKAGES: [&str; 13] = [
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
    hadoop_classpath: String,
    library: PathBuf,
}

/// A Flink session cluster.
#[derive(Debug)]
struct FlinkSession<'a> {
    flink: &'a Flink,
    cluster: &'a UpCluster,
    conf_dir: PathBuf,
    rest_address: String,
}

impl Flink {
    /// Installs Flink if needed. The Hadoop classes come from Spark.
    ///
    /// # Errors
    /// Fails if the installation fails or Stoa's JNI library has not been built.
    pub async fn install() -> TestResult<Self> {
        let library = spark::libmesos_path()?;
        let cache = InstallCache::open()?;
        let home = cache.flink().await?;
        let jars = cache.spark().await?.join("home/jars");
        let hadoop = hadoop_classpath(&jars)?;
        Ok(Self {
            home,
            hadoop_classpath: hadoop,
            library,
        })
    }

    fn command(&self, script: &str, conf_dir: &Path) -> JobCommand {
        JobCommand::new(self.home.join("bin").join(script))
            .env("MESOS_NATIVE_JAVA_LIBRARY", &self.library)
            .env("HADOOP_CLASSPATH", &self.hadoop_classpath)
            .env("FLINK_CONF_DIR", conf_dir)
            .env("JVM_ARGS", jvm_args())
    }
}

/// The class path of Hadoop's client.
fn hadoop_classpath(jars: &Path) -> TestResult<String> {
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

fn jvm_args() -> String {
    let opened = OPENED_PACKAGES.map(|name| format!("--add-opens=java.base/{name}=ALL-UNNAMED"));
    let exported = "--add-exports=java.base/sun.net.util=ALL-UNNAMED";
    format!("{exported} {}", opened.join(" "))
}

impl FlinkSession<'_> {
    /// Writes a configuration next to the cluster's files, leaving the installation unchanged. The
    /// directory must be named `conf`, because Flink ships it to workers under its own name.
    fn configure(&self) -> TestResult<()> {
        fs::create_dir(&self.conf_dir)?;
        for entry in fs::read_dir(self.flink.home.join("conf"))? {
            let entry = entry?;
            fs::copy(entry.path(), self.conf_dir.join(entry.file_name()))?;
        }
        let port = self.rest_address.rsplit(':').next().unwrap_or_default();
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
            master = self.cluster.master(),
            rpc = host::free_port()?,
            java = jvm_args()
        );
        Ok(fs::write(self.conf_dir.join("flink-conf.yaml"), text)?)
    }

    /// Waits until the session has subscribed and accepts jobs.
    async fn wait_ready(&self, job: &mut ExternalJob) -> TestResult<String> {
        wait::until("the session to respond", JOB_TIMEOUT, async || {
            error::ensure(job.is_running()?, || "it has exited".to_owned())?;
            let request = RawHttpRequest::new("GET", "/overview", Vec::new());
            http::round_trip(&self.rest_address, &request)
                .await?
                .expect_status(200)?;
            let status = self.cluster.framework(NAME).await?.status;
            let connection = status.unwrap_or_default().connection;
            error::ensure(connection.is_some_and(|c| c.connected), || {
                "it has not subscribed".to_owned()
            })
        })
        .await?;
        Ok("it has subscribed and accepts jobs".to_owned())
    }

    async fn run_sum_job(&self) -> TestResult<String> {
        let file = self.cluster.root().join("job.sql");
        fs::write(&file, JOB)?;
        let command = self.flink.command("sql-client.sh", &self.conf_dir);
        let command = command.args(&["embedded", "-f"]).arg(file);
        let output =
            ExternalJob::run(&command, self.cluster.root(), "sql.log", JOB_TIMEOUT).await?;
        // The log also has earlier jobs. The last number belongs to this one.
        let last = output.lines().rev().find_map(|command| {
            let number = command
                .trim()
                .trim_end_matches('|')
                .rsplit('|')
                .next()?
                .trim();
            number.parse::<u64>().ok()
        });
        let last =
            last.ok_or_else(|| TestError::new(format!("the client shows no sum: {output}")))?;
        error::ensure(last.to_string() == EXPECTED_SUM, || {
            format!("the sum is {last}, not {EXPECTED_SUM}")
        })?;
        fs::remove_file(self.cluster.root().join("sql.log"))?;
        Ok(format!("the sum is {last}"))
    }

    async fn wait_idle_workers_stopped(&self) -> TestResult<String> {
        wait::until("idle workers to stop", STOP_TIMEOUT, async || {
            let tasks = self.cluster.tasks(NAME).await?;
            let active = tasks.iter().filter(|t| !objects::state(t).is_terminal());
            let active = active.count();
            error::ensure(!tasks.is_empty(), || "no worker was started".to_owned())?;
            error::ensure(active == 0, || format!("{active} are still running"))?;
            Ok(format!("{} were started, none is left", tasks.len()))
        })
        .await
    }

    /// Tears down the framework, which would otherwise stay until its failover timeout.
    async fn tear_down(&self) -> TestResult<String> {
        let id = self.cluster.framework(NAME).await?.metadata.name;
        let body = format!("frameworkId={}", id.unwrap_or_default());
        let request = RawHttpRequest::new("POST", "/master/teardown", body.into_bytes())
            .with_header("Content-Type", "application/x-www-form-urlencoded");
        let master = self.cluster.master().split(',').next().unwrap_or_default();
        http::round_trip(master, &request)
            .await?
            .expect_status(200)?;
        wait::until("the framework to end", STOP_TIMEOUT, async || {
            let status = self
                .cluster
                .framework(NAME)
                .await?
                .status
                .unwrap_or_default();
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
        cluster: &up,
        conf_dir: up.root().join("conf"),
        rest_address: format!("127.0.0.1:{}", host::free_port()?),
    };
    session.configure()?;
    let command = flink.command("mesos-appmaster.sh", &session.conf_dir);
    let mut job = ExternalJob::start(&command, up.root(), "session.log")?;
    report
        .check("a session", session.wait_ready(&mut job))
        .await;
    report.check("a SQL job", session.run_sum_job()).await;
    report
        .check(
            "idle workers are released",
            session.wait_idle_workers_stopped(),
        )
        .await;
    let again = async {
        let server = up.kill_server_of(NAME).await?;
        session.wait_ready(&mut job).await?;
        Ok(format!(
            "{server} was killed; {}",
            session.run_sum_job().await?
        ))
    };
    report.check("another job after a server died", again).await;
    job.stop(STOP_TIMEOUT).await?;
    report.check("teardown", session.tear_down()).await;
    up.finish(keep).await?;
    Ok(report)
}
