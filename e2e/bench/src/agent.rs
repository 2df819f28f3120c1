//! Benchmark of task start-up on one agent, with and without an image, compared with `crun` and
//! `runc` on the same host.

mod runtime;
mod supervisor;

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use kube::{Client, ResourceExt};
use stoa_harness::measurement::{Measurement, PerfTarget, milliseconds, percentile, to_f64};
use stoa_harness::{
    ClusterConfig, TestCluster, TestResult, command, error, host, objects, process, wait,
};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;

use super::{binding, latency};

/// Parameters of the agent benchmark.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Options {
    /// Number of servers.
    #[arg(long, default_value_t = 3)]
    pub replicas: usize,
    /// Number of tasks that are pending when the agent is uncordoned.
    #[arg(long, default_value_t = 1_000)]
    pub launches: usize,
    /// Number of tasks created sequentially to measure latency.
    #[arg(long, default_value_t = 200)]
    pub singles: usize,
    /// Number of containers to start with each of crun and runc, if installed.
    // A sample of a second or two varies by half on a shared host.
    #[arg(long, default_value_t = 1_000)]
    pub containers: usize,
}

/// An image built from this host's binaries.
pub(crate) struct BenchImage {
    /// The image reference for task specs.
    pub(crate) name: String,
    /// The unpacked root file system.
    root: PathBuf,
}

/// Measures the reference runtimes while the host is idle, then an agent.
///
/// # Errors
/// Fails if a measured operation fails.
pub async fn run(options: &Options) -> TestResult<Vec<Measurement>> {
    let dir = tempfile::tempdir()?;
    let image = build_image(dir.path()).await?;
    let mut measurements = Vec::new();
    let mut crun = None;
    for runtime in runtime::ALL
        .into_iter()
        .filter(|name| command::is_installed(name))
    {
        let rate = runtime::rate(runtime, &image.root, dir.path(), options.containers).await?;
        crun = crun.or((runtime == runtime::CRUN).then_some(rate));
        let name = format!("{runtime}: containers per second, four at a time");
        measurements.push(Measurement::new(name, rate, "/s", PerfTarget::None));
    }
    let target = crun.map_or(PerfTarget::None, |rate| {
        PerfTarget::AtLeast((2.0 * rate).ceil())
    });
    // Ample capacity, so that only the agent limits the rate.
    let config = ClusterConfig::new(options.replicas, 1)
        .resources("cpus=100000;mem=100Ti;disk=100Ti;ports=[31000-32000]");
    let cluster = TestCluster::start(config).await?;
    tokio::time::sleep(super::memory::SETTLE_TIME).await;
    let kib = process::memory_kib(cluster.pid("a1")?, "RssAnon")?;
    let idle = to_f64(usize::try_from(kib)?) * 1_024.0 / 1_000_000.0;
    measurements.push(Measurement::new(
        "idle agent, anonymous",
        idle,
        "MB",
        PerfTarget::AtMost(12.0),
    ));
    let client = cluster.client(&cluster.leader().await?).await?;
    objects::create_tenant(&client, "bench", 1.0).await?;
    let supervisor_mb = supervisor::private_mb(&client).await?;
    measurements.push(Measurement::new(
        "supervisor, private memory",
        supervisor_mb,
        "MB",
        PerfTarget::AtMost(1.0),
    ));
    let plain = TaskWorkload {
        name: "command",
        image: None,
        running_ms: 15.0,
    };
    let with_image = TaskWorkload {
        name: "image",
        image: Some(image.name),
        running_ms: 40.0,
    };
    for kind in [plain, with_image] {
        measurements.extend(kind.measure(&client, options, target).await?);
    }
    cluster.finish();
    Ok(measurements)
}

pub(crate) async fn build_image(dir: &Path) -> TestResult<BenchImage> {
    let script = host::repository_root().join("e2e/images/image.sh");
    let (layout, root) = (dir.join("layout"), dir.join("root"));
    let (layout, unpacked) = (layout.display().to_string(), root.display().to_string());
    let made = command::run(&script, &[&layout, &unpacked], &[], dir, "").await?;
    made.ok()?;
    let name = format!("oci:{layout}:latest");
    Ok(BenchImage { name, root })
}

/// A kind of task to measure, with or without an image.
struct TaskWorkload {
    name: &'static str,
    image: Option<String>,
    /// Target for the median latency from create to Running.
    running_ms: f64,
}

impl TaskWorkload {
    fn task(&self, phase: &str, number: usize, args: &[&str]) -> Task {
        let name = format!("{}-{phase}-{number:05}", self.name);
        let mut task = objects::task(&name, "bench", "", "1");
        task.spec.command = args.iter().map(|word| (*word).to_owned()).collect();
        task.spec.image.clone_from(&self.image);
        // A node that starts many containers from one image has the image cached.
        task.spec.image_pull_policy = self.image.as_ref().map(|_| "IfNotPresent".to_owned());
        task
    }

    async fn measure(
        &self,
        client: &Client,
        options: &Options,
        target: PerfTarget,
    ) -> TestResult<Vec<Measurement>> {
        let name = self.name;
        // Warm-up: the first task unpacks the image.
        objects::create(client, &self.task("first", 0, &["/bin/true"])).await?;
        self.wait_all_finished(client, "first", 1).await?;
        let single = |number| self.task("single", number, &["/bin/sleep", "1"]);
        let samples = latency::sample(client, (0..options.singles).map(single)).await?;
        let ms = |percent| milliseconds(percentile(&samples, percent));
        let rate = self.launch_rate(client, options.launches).await?;
        let median = PerfTarget::AtMost(self.running_ms);
        Ok(vec![
            Measurement::new(
                format!("{name}: create to Running, p50"),
                ms(50),
                "ms",
                median,
            ),
            Measurement::new(
                format!("{name}: create to Running, p99"),
                ms(99),
                "ms",
                PerfTarget::None,
            ),
            Measurement::new(format!("{name}: tasks run per second"), rate, "/s", target),
        ])
    }

    /// Returns how many tasks per second are bound, started, finished and reported after the agent
    /// is uncordoned.
    async fn launch_rate(&self, client: &Client, count: usize) -> TestResult<f64> {
        binding::cordon(client, true).await?;
        for first in (0..count).step_by(binding::BATCH) {
            let numbers = first..count.min(first + binding::BATCH);
            let tasks = numbers.map(|number| self.task("many", number, &["/bin/true"]));
            binding::create(client, tasks).await?;
        }
        let opened = Timestamp::now();
        binding::cordon(client, false).await?;
        let last = self.wait_all_finished(client, "many", count).await?;
        // The 1 ms floor guards against a clock step.
        Ok(to_f64(count) / last.duration_since(opened).as_secs_f64().max(0.001))
    }

    /// Waits until the tasks have finished and returns the latest finish time.
    async fn wait_all_finished(
        &self,
        client: &Client,
        phase: &str,
        count: usize,
    ) -> TestResult<Timestamp> {
        let prefix = format!("{}-{phase}-", self.name);
        let waited = format!("{count} tasks {prefix}* to finish");
        let ends = wait::until(&waited, binding::BACKLOG_TIMEOUT, async || {
            // Listing all tasks again and again would take CPU time from the agent.
            let last = objects::tasks(client)
                .get(&format!("{prefix}{:05}", count.saturating_sub(1)))
                .await?;
            error::ensure(objects::state(&last).is_terminal(), || {
                format!("the last has the status {:?}", last.status)
            })?;
            let mut tasks = objects::list_tasks(client).await?;
            tasks.retain(|task| task.name_any().starts_with(&prefix));
            let is_over = |task: &&Task| objects::state(task).is_terminal();
            let over = tasks.iter().filter(is_over).count();
            error::ensure(over == count, || {
                let behind = tasks.iter().find(|task| !is_over(task));
                let status = behind.and_then(|task| task.status.as_ref());
                let message = status.and_then(|status| status.message.clone());
                format!("{over} have ended; {}", message.unwrap_or_default())
            })?;
            Ok(tasks)
        });
        let tasks = ends.await?;
        if let Some(failed) = tasks
            .iter()
            .find(|task| objects::state(task) != TaskState::Finished)
        {
            let name = failed.name_any();
            return Err(stoa_harness::TestError::new(format!(
                "{name}: {:?}",
                failed.status
            )));
        }
        let ends = tasks.iter().filter_map(|task| {
            let finished = task.status.as_ref()?.finished_at.as_ref()?;
            Some(finished.0)
        });
        ends.max()
            .ok_or_else(|| stoa_harness::TestError::new("no task has status.finishedAt"))
    }
}
