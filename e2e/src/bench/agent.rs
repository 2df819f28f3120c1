//! What it takes one agent to start tasks, with and without an image, beside `crun` and `runc` on the same machine.

mod runtime;
mod supervisor;

use std::path::{Path, PathBuf};

use jiff::Timestamp;
use kube::{Client, ResourceExt};
use manifests::kinds::Task;
use manifests::lifecycle::TaskState;

use super::figure::{Bar, Figure, milliseconds, number, percentile};
use super::{binding, latency};
use crate::{Cluster, Outcome, Plan, command, fault, machine, objects, process, wait};

/// Sizes of the benchmark.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Servers.
    pub replicas: usize,
    /// Tasks that wait when the agent opens its doors.
    pub launches: usize,
    /// Tasks created one after another for the latency.
    pub singles: usize,
    /// Containers that each other runtime starts.
    pub containers: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            replicas: 3,
            launches: 1_000,
            singles: 200,
            containers: 200,
        }
    }
}

/// An image of this machine's programs.
struct Image {
    /// As tasks name it.
    name: String,
    /// The same files, unpacked.
    root: PathBuf,
}

/// Measures the other runtimes first, while nothing else runs, and then an agent.
///
/// # Errors
/// When the cluster does not do what is to be measured.
pub async fn run(options: &Options) -> Outcome<Vec<Figure>> {
    let folder = tempfile::tempdir()?;
    let image = make_image(folder.path()).await?;
    let mut figures = Vec::new();
    let mut crun = None;
    for runtime in runtime::ALL
        .into_iter()
        .filter(|name| command::is_installed(name))
    {
        let rate = runtime::rate(runtime, &image.root, folder.path(), options.containers).await?;
        crun = crun.or((runtime == runtime::CRUN).then_some(rate));
        let name = format!("{runtime}: containers per second, four at a time");
        figures.push(Figure::new(name, rate, "/s", Bar::None));
    }
    let bar = crun.map_or(Bar::None, |rate| Bar::AtLeast((2.0 * rate).ceil()));
    // More than any number of tasks needs: it is the agent that is measured, not the room.
    let plan = Plan::new(options.replicas, 1)
        .resources("cpus=100000;mem=100Ti;disk=100Ti;ports=[31000-32000]");
    let cluster = Cluster::start(plan).await?;
    tokio::time::sleep(super::memory::SETTLE).await;
    let kib = process::memory_kib(cluster.pid("a1")?, "VmRSS")?;
    let idle = number(usize::try_from(kib)?) * 1_024.0 / 1_000_000.0;
    figures.push(Figure::new(
        "idle agent, resident",
        idle,
        "MB",
        Bar::AtMost(12.0),
    ));
    let client = cluster.client(&cluster.leader().await?).await?;
    objects::create_tenant(&client, "bench", 1.0).await?;
    let own = supervisor::own_mb(&client).await?;
    figures.push(Figure::new(
        "a supervisor's own memory",
        own,
        "MB",
        Bar::AtMost(1.0),
    ));
    let plain = Kind {
        name: "command",
        image: None,
        running_ms: 15.0,
    };
    let packed = Kind {
        name: "image",
        image: Some(image.name),
        running_ms: 40.0,
    };
    for kind in [plain, packed] {
        figures.extend(kind.measure(&client, options, bar).await?);
    }
    cluster.finish();
    Ok(figures)
}

async fn make_image(folder: &Path) -> Outcome<Image> {
    let script = machine::repository().join("e2e/image.sh");
    let (layout, root) = (folder.join("layout"), folder.join("root"));
    let (layout, unpacked) = (layout.display().to_string(), root.display().to_string());
    let made = command::run(&script, &[&layout, &unpacked], &[], folder, "").await?;
    made.ok()?;
    let name = format!("oci:{layout}:latest");
    Ok(Image { name, root })
}

/// Tasks with an image, or without one.
struct Kind {
    name: &'static str,
    image: Option<String>,
    /// The bar for the median from create to Running.
    running_ms: f64,
}

impl Kind {
    fn task(&self, what: &str, number: usize, words: &[&str]) -> Task {
        let name = format!("{}-{what}-{number:05}", self.name);
        let mut task = objects::task(&name, "bench", "", "1");
        task.spec.command = words.iter().map(|word| (*word).to_owned()).collect();
        task.spec.image.clone_from(&self.image);
        // Whoever starts many containers of one image has it by then.
        task.spec.image_pull_policy = self.image.as_ref().map(|_| "IfNotPresent".to_owned());
        task
    }

    async fn measure(&self, client: &Client, options: &Options, bar: Bar) -> Outcome<Vec<Figure>> {
        let name = self.name;
        // The first one has the image unpacked.
        objects::create(client, &self.task("first", 0, &["/bin/true"])).await?;
        self.all_finished(client, "first", 1).await?;
        let single = |number| self.task("single", number, &["/bin/sleep", "1"]);
        let samples = latency::sample(client, (0..options.singles).map(single)).await?;
        let ms = |percent| milliseconds(percentile(&samples, percent));
        let rate = self.launches(client, options.launches).await?;
        let median = Bar::AtMost(self.running_ms);
        Ok(vec![
            Figure::new(
                format!("{name}: create to Running, p50"),
                ms(50),
                "ms",
                median,
            ),
            Figure::new(
                format!("{name}: create to Running, p99"),
                ms(99),
                "ms",
                Bar::None,
            ),
            Figure::new(format!("{name}: tasks run per second"), rate, "/s", bar),
        ])
    }

    /// How many tasks a second are bound, started, ended and reported, once the agent takes them.
    async fn launches(&self, client: &Client, count: usize) -> Outcome<f64> {
        binding::cordon(client, true).await?;
        for first in (0..count).step_by(binding::BATCH) {
            let numbers = first..count.min(first + binding::BATCH);
            let tasks = numbers.map(|number| self.task("many", number, &["/bin/true"]));
            binding::create(client, tasks).await?;
        }
        let opened = Timestamp::now();
        binding::cordon(client, false).await?;
        let last = self.all_finished(client, "many", count).await?;
        // A millisecond guards against a clock that was set.
        Ok(number(count) / last.duration_since(opened).as_secs_f64().max(0.001))
    }

    /// Waits until these tasks have finished. Answers with when the last one did.
    async fn all_finished(&self, client: &Client, what: &str, count: usize) -> Outcome<Timestamp> {
        let prefix = format!("{}-{what}-", self.name);
        let waited = format!("{count} tasks {prefix}* to finish");
        let ends = wait::until(&waited, binding::DONE_MAX, async || {
            let mut tasks = objects::list_tasks(client).await?;
            tasks.retain(|task| task.name_any().starts_with(&prefix));
            let is_over = |task: &&Task| objects::state(task).is_terminal();
            let over = tasks.iter().filter(is_over).count();
            fault::ensure(over == count, || {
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
            return Err(crate::Fault::new(format!("{name}: {:?}", failed.status)));
        }
        let ends = tasks.iter().filter_map(|task| {
            let finished = task.status.as_ref()?.finished_at.as_ref()?;
            Some(finished.0)
        });
        ends.max()
            .ok_or_else(|| crate::Fault::new("no task says when it finished"))
    }
}
