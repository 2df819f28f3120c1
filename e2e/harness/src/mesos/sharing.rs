//! Unmodified Spark shares two agents with a Deployment and an endless queue of short Jobs.
//!
//! The Deployment fills the cluster, and so borrows Spark's guarantee. An idle Spark application
//! comes and goes, a busy one takes the guarantee back, and then the Jobs start. All tasks sleep, so
//! the agents can declare more CPUs than the host has.
//!
//! There are three servers, and each agent has 6 CPUs. The pools of Spark, the Deployment and the
//! Jobs have the weights 2, 1 and 3, and all want more than their share. Spark declares no demand,
//! and lends a guarantee of 2 CPUs. The Jobs' pool has `fairSharePreemption`. A run takes 14
//! minutes, unless `--seconds` shortens it.
//!
//! | phase | check |
//! |---|---|
//! | The Deployment has all CPUs, and an idle Spark application declines every offer | Pods are evicted for the guarantee at most once |
//! | A busy Spark application subscribes | It has its guarantee within the grace period plus 5 s |
//! | The Jobs start. After at most 90 s the measurement starts, and halfway the leader is killed | On average, each pool is within one executor (1 CPU) of its share, and 90 % of the CPUs are allocated. Offers do not count |

mod workloads;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use kube::{Client, ResourceExt};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::CPUS;

use super::job::ExternalJob;
use super::report::MesosReport;
use super::spark::Spark;
use super::up::UpCluster;
use crate::{TestError, TestResult, error, host, objects, wait};

/// The memory is so large that CPUs are the dominant resource of every pool.
const AGENT_RESOURCES: &str = "cpus=6;mem=64Gi;disk=16Gi;ports=[31000-31999]";
const CLUSTER_CPUS: u32 = 12;

/// The pools and their weights, which give them 4, 2 and 6 CPUs.
const POOLS: [(&str, f64); 3] = [("spark", 2.0), ("web", 1.0), ("batch", 3.0)];

/// Spark's guarantee. It is below Spark's share, so that Spark has to compete for the rest.
const GUARANTEE_CPUS: u32 = 2;

const EXECUTOR_CPUS: f64 = 1.0;
const ALLOCATED_PERCENT_MIN: f64 = 90.0;
const GRACE_PERIOD: Duration = Duration::from_secs(3);

/// The grace period plus 5 s.
const RECLAIM_TIME_MAX: Duration = Duration::from_secs(GRACE_PERIOD.as_secs() + 5);

/// How long the shares may take to settle before they are measured.
const WARM_UP_MAX: Duration = Duration::from_secs(90);

/// The idle application runs for a fifth of the duration, but at least for several offer cycles.
const IDLE_TIME_MIN: Duration = Duration::from_secs(30);

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for a JVM to start or stop, and for the cluster to respond.
const TIMEOUT: Duration = Duration::from_secs(120);

/// The allocated CPUs of each of [`POOLS`].
type PoolCpus = [f64; POOLS.len()];

/// The state of one run.
struct SharingRun<'a> {
    spark: &'a Spark,
    up: &'a UpCluster,
    client: Client,
    /// The number of Jobs so far. `None` until the queue starts.
    jobs_created: Option<u64>,
    /// The number of samples in which no Job waited, and so the Jobs' pool may have wanted less.
    empty_queue_samples: u32,
}

/// Runs the campaign. The shares are measured for `duration`, and the leader is killed halfway.
///
/// # Errors
/// Fails if the cluster, the Deployment or Spark does not start.
pub async fn run(spark: &Spark, duration: Duration, keep: bool) -> TestResult<MesosReport> {
    let mut report = MesosReport::default();
    let up = UpCluster::start_with(&["--agent-resources", AGENT_RESOURCES]).await?;
    let mut run = SharingRun {
        spark,
        up: &up,
        client: up.client().await?,
        jobs_created: None,
        empty_queue_samples: 0,
    };
    workloads::create(&run.client).await?;

    let pods = run.wait_for_deployment().await?;
    let idle = run.start_spark("idle").await?;
    let evictions = run.check_evictions(pods, (duration / 5).max(IDLE_TIME_MIN));
    report
        .check("an idle Spark causes no repeated evictions", evictions)
        .await;
    idle.stop(TIMEOUT).await?;

    run.wait_for_deployment().await?;
    let busy = run.start_spark("busy").await?;
    report
        .check("the lent guarantee returns", run.check_guarantee())
        .await;

    run.warm_up().await?;
    let mut samples = Vec::new();
    let measured = run.measure(&busy, duration, &mut samples);
    report
        .check("Spark and the Jobs outlast the leader", measured)
        .await;
    for (index, (pool, _)) in POOLS.into_iter().enumerate() {
        let what = format!("pool {pool} is within one executor of its share");
        report
            .check(&what, async { check_share(&samples, index) })
            .await;
    }
    report
        .check("the CPUs are allocated", async {
            check_allocated(&samples)
        })
        .await;
    busy.stop(TIMEOUT).await?;
    up.finish(keep).await?;
    Ok(report)
}

impl SharingRun<'_> {
    /// Waits for the next sample, tops up the queue of Jobs, and returns the tasks that hold CPUs.
    async fn sample(&mut self) -> TestResult<Vec<Task>> {
        tokio::time::sleep(SAMPLE_INTERVAL).await;
        let mut has_failed = false;
        let mut tasks = wait::until("a server to respond", TIMEOUT, async || {
            if std::mem::replace(&mut has_failed, true) {
                self.client = self.up.client().await?;
            }
            if let Some(created) = &mut self.jobs_created {
                workloads::fill_queue(&self.client, created).await?;
            }
            objects::list_tasks(&self.client).await
        })
        .await?;
        let is_waiting_job = |task: &Task| {
            objects::state(task) == TaskState::Pending && task.name_any().starts_with("batch")
        };
        self.empty_queue_samples += u32::from(!tasks.iter().any(is_waiting_job));
        tasks.retain(|task| objects::state(task).is_active());
        Ok(tasks)
    }

    /// Samples until the tasks are as `wanted`. Returns the CPUs of the last sample as the error.
    async fn sample_until(
        &mut self,
        limit: Duration,
        wanted: impl Fn(&[Task]) -> bool,
    ) -> TestResult<Result<(), PoolCpus>> {
        let start = Instant::now();
        loop {
            let tasks = self.sample().await?;
            if wanted(&tasks) {
                return Ok(Ok(()));
            }
            if start.elapsed() > limit {
                return Ok(Err(pool_cpus(&tasks)));
            }
        }
    }

    /// Waits until the Deployment has all CPUs, and returns the names of its Pods.
    async fn wait_for_deployment(&mut self) -> TestResult<BTreeSet<String>> {
        let is_full = |tasks: &[Task]| running_pods(tasks).len() == CLUSTER_CPUS as usize;
        let filled = self.sample_until(TIMEOUT, is_full).await?;
        filled.map_err(|cpus| TestError::new(format!("the Deployment lacks CPUs: {cpus:?}")))?;
        Ok(running_pods(&self.sample().await?))
    }

    /// Starts an application and waits until it has subscribed. Nobody declares its demand.
    async fn start_spark(&self, mode: &str) -> TestResult<ExternalJob> {
        let java = "extraJavaOptions=-XX:TieredStopAtLevel=1 -XX:+UseSerialGC";
        let mut command = self.spark.submit_command(self.up, mode, true);
        for setting in [
            "spark.mesos.role=spark",
            &format!("spark.cores.max={CLUSTER_CPUS}"),
            &format!("spark.executor.cores={EXECUTOR_CPUS}"),
            // With this, an application without jobs declines every offer.
            &format!("spark.dynamicAllocation.enabled={}", mode == "idle"),
            &format!("spark.driver.{java}"),
            &format!("spark.executor.{java}"),
        ] {
            command = command.args(&["--conf", setting]);
        }
        let script = host::repository_root().join("e2e/harness/src/mesos/sharing/application.py");
        let command = command.arg(script).arg(mode);
        let job = ExternalJob::start(&command, self.up.root(), &format!("{mode}.log"))?;
        wait::until("Spark to subscribe", TIMEOUT, async || {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            self.up.framework(mode).await
        })
        .await?;
        Ok(job)
    }

    /// The guarantee may be reclaimed once, because only then can the application decline it.
    /// `seen` has the Pods from before it subscribed, because evictions start at once.
    async fn check_evictions(
        &mut self,
        mut seen: BTreeSet<String>,
        duration: Duration,
    ) -> TestResult<String> {
        let (start, mut evicted_s) = (Instant::now(), Vec::new());
        while start.elapsed() < duration {
            let tasks = self.sample().await?;
            let running = running_pods(&tasks);
            evicted_s.extend(seen.difference(&running).map(|_| start.elapsed().as_secs()));
            seen = running;
        }
        let count = evicted_s.len();
        let found = format!("{count} Pods were evicted in {duration:?}, at {evicted_s:?} s");
        verdict(count <= GUARANTEE_CPUS as usize, found)
    }

    /// Measures from Spark's subscription until its executors are bound.
    async fn check_guarantee(&mut self) -> TestResult<String> {
        let status = self.up.framework("busy").await?.status;
        let since = status.and_then(|status| status.connection?.since);
        let since = since.map_or_else(jiff::Timestamp::now, |since| since.0);
        let has_guarantee = |tasks: &[Task]| pool_cpus(tasks)[0] >= f64::from(GUARANTEE_CPUS);
        let returned = self
            .sample_until(RECLAIM_TIME_MAX * 3, has_guarantee)
            .await?;
        let took = jiff::Timestamp::now().duration_since(since).unsigned_abs();
        let cpus = returned.map_or_else(|cpus| cpus[0], |()| f64::from(GUARANTEE_CPUS));
        let found = format!(
            "{cpus} of {GUARANTEE_CPUS} CPUs after {took:.1?}; the limit is {RECLAIM_TIME_MAX:?}"
        );
        verdict(took <= RECLAIM_TIME_MAX, found)
    }

    /// Starts the Jobs, and gives the shares time to settle.
    async fn warm_up(&mut self) -> TestResult<()> {
        self.jobs_created = Some(0);
        let is_settled = |tasks: &[Task]| {
            let mut all = pool_cpus(tasks).into_iter().enumerate();
            all.all(|(pool, cpus)| (cpus - share_cpus(pool)).abs() < EXECUTOR_CPUS)
        };
        self.sample_until(WARM_UP_MAX, is_settled).await.map(drop)
    }

    /// Records the CPUs of the pools, each with the seconds since the previous sample.
    async fn measure(
        &mut self,
        spark: &ExternalJob,
        duration: Duration,
        samples: &mut Vec<(PoolCpus, f64)>,
    ) -> TestResult<String> {
        let (mut last, mut progress, mut leader) = (Instant::now(), Vec::new(), None);
        self.empty_queue_samples = 0;
        for end in [last + duration / 2, last + duration] {
            while last < end {
                let cpus = pool_cpus(&self.sample().await?);
                let previous = std::mem::replace(&mut last, Instant::now());
                samples.push((cpus, (last - previous).as_secs_f64()));
            }
            let finished = spark.output()?.matches("finished a job").count();
            progress.push((finished, self.jobs_created.unwrap_or(0)));
            if leader.is_none() {
                leader = Some(self.up.kill_leader().await?);
            }
        }
        let (before, all) = (progress[0], progress[1]);
        let found = format!(
            "{} Spark jobs and {} Jobs before {} was killed, {} and {} after; \
             no Job waited in {} of {} samples",
            before.0,
            before.1,
            leader.unwrap_or_default(),
            all.0 - before.0,
            all.1 - before.1,
            self.empty_queue_samples,
            samples.len(),
        );
        verdict(all.0 > before.0 && all.1 > before.1, found)
    }
}

/// Returns the names of the Deployment's running Pods.
fn running_pods(tasks: &[Task]) -> BTreeSet<String> {
    let running = tasks
        .iter()
        .filter(|task| objects::state(task) == TaskState::Running);
    let names = running.map(ResourceExt::name_any);
    names.filter(|name| name.starts_with("web")).collect()
}

fn pool_cpus(tasks: &[Task]) -> PoolCpus {
    // The workloads are named after their pools.
    let is_in = |task: &Task, pool| match task.spec.mesos {
        Some(_) => pool == "spark",
        None => task.name_any().starts_with(pool),
    };
    POOLS.map(|(pool, _)| {
        let own = tasks.iter().filter(|task| is_in(task, pool));
        let milli = own.map(|task| {
            task.spec
                .resources
                .exact()
                .unwrap_or_default()
                .get(CPUS)
                .get()
        });
        milli.sum::<i64>() as f64 / 1_000.0
    })
}

fn share_cpus(pool: usize) -> f64 {
    let weights: f64 = POOLS.iter().map(|(_, weight)| weight).sum();
    f64::from(CLUSTER_CPUS) * POOLS[pool].1 / weights
}

/// Returns the mean of a value over time, and its range.
fn summary(samples: &[(PoolCpus, f64)], value: impl Fn(&PoolCpus) -> f64) -> (f64, String) {
    let seconds: f64 = samples.iter().map(|(_, seconds)| seconds).sum();
    let weighted = samples.iter().map(|(cpus, seconds)| value(cpus) * seconds);
    let values = || samples.iter().map(|(cpus, _)| value(cpus));
    let (low, high) = (
        values().fold(f64::NAN, f64::min),
        values().fold(f64::NAN, f64::max),
    );
    (
        weighted.sum::<f64>() / seconds,
        format!("between {low:.1} and {high:.1}"),
    )
}

fn check_share(samples: &[(PoolCpus, f64)], pool: usize) -> TestResult<String> {
    let ((mean, range), share) = (summary(samples, |cpus| cpus[pool]), share_cpus(pool));
    let found = format!("{mean:.2} CPUs on average, {range}; its share is {share}");
    verdict((mean - share).abs() <= EXECUTOR_CPUS, found)
}

fn check_allocated(samples: &[(PoolCpus, f64)]) -> TestResult<String> {
    let percent = |cpus: &PoolCpus| 100.0 * cpus.iter().sum::<f64>() / f64::from(CLUSTER_CPUS);
    let (mean, range) = summary(samples, percent);
    let found = format!("{mean:.1} % on average, {range}; the minimum is {ALLOCATED_PERCENT_MIN}");
    verdict(mean >= ALLOCATED_PERCENT_MIN, found)
}

fn verdict(has_passed: bool, found: String) -> TestResult<String> {
    error::ensure(has_passed, || found.clone()).map(|()| found)
}
