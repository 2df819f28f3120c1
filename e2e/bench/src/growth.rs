//! Benchmark of the server's CPU time for one more object, with the usual number of objects and with
//! ten times as many. An event that scans its namespace or its kind shows as a high ratio.
//!
//! The ratio must be at most 1.5. Every new kind needs an entry in `growth/cases.yaml`.

mod cases;
mod cluster;

use std::ops::Range;
use std::time::Duration;

use stoa_harness::measurement::{Measurement, PerfTarget, to_f64};
use stoa_harness::{TestResult, error};

pub use cases::GrowthCase;
use cases::GrowthCases;
use cluster::GrowthCluster;

/// The second measurement has this many times the usual number of objects.
const GROWTH: usize = 10;

/// Allows for deeper trees and colder CPU caches, but not for a scan.
const RATIO_MAX: f64 = 1.5;

/// Longer than the interval of the server's reconcilers, so that they run for each request.
const REQUEST_INTERVAL: Duration = Duration::from_millis(25);

/// Parameters of the growth benchmark.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// Measure only this case, such as `application` or `configmap`. May be repeated.
    #[arg(long, value_name = "NAME")]
    pub only: Vec<String>,
    /// Number of objects in each of the two measurements.
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u16).range(1..))]
    pub sample: u16,
    /// Multiplies the usual number of objects, e.g. by 0.1 for a smoke test.
    #[arg(long, default_value_t = 1.0)]
    pub scale: f64,
}

/// The chosen cases, each of which is measured on a new cluster.
#[derive(Debug)]
pub struct GrowthCampaign {
    /// The cases, in the order of their file.
    pub cases: Vec<GrowthCase>,
    /// The cores that an empty server uses. The results include this time.
    pub idle_cores: f64,
    options: Options,
}

impl GrowthCampaign {
    /// Checks the cases against the discovery of a server, and measures that server's idle CPU use.
    ///
    /// # Errors
    /// Fails if a chosen case does not exist, or a kind has no case.
    pub async fn start(options: Options) -> TestResult<Self> {
        let all = GrowthCases::load()?;
        for name in &options.only {
            let exists = all.cases.iter().any(|case| case.name == *name);
            error::ensure(exists, || format!("there is no case {name}"))?;
        }
        let cluster = Box::pin(GrowthCluster::start()).await?;
        all.check_coverage(&cluster.kinds)?;
        let idle_cores = cluster.idle_cores().await?;
        cluster.finish();
        let mut cases = all.cases;
        cases.retain(|case| options.only.is_empty() || options.only.contains(&case.name));
        Ok(Self {
            cases,
            idle_cores,
            options,
        })
    }

    /// Returns the CPU time per object at both numbers of objects, and their ratio.
    ///
    /// # Errors
    /// Fails if a request fails, or the server stays busy.
    pub async fn measure(&self, case: &GrowthCase) -> TestResult<[Measurement; 3]> {
        let mut cluster = Box::pin(GrowthCluster::start()).await?;
        Box::pin(cluster.prepare(case)).await?;
        let few = (to_f64(case.usual) * self.options.scale).ceil() as usize;
        let sampled = few + usize::from(self.options.sample);
        let many = sampled.max(few * GROWTH);
        let few_us = Box::pin(self.fill_and_sample(&cluster, case, 1..few + 1)).await?;
        let many_us = Box::pin(self.fill_and_sample(&cluster, case, sampled + 1..many + 1)).await?;
        cluster.finish();
        let name = &case.name;
        let time = |count: usize, us: f64| {
            Measurement::new(format!("{name}: after {count}"), us, "us", PerfTarget::None)
        };
        let target = PerfTarget::AtMost(RATIO_MAX);
        let ratio = Measurement::new(format!("{name}: ratio"), many_us / few_us, "times", target);
        Ok([time(few, few_us), time(many, many_us), ratio])
    }

    /// Creates the objects with these indexes, and returns the microseconds of CPU time for each
    /// further one.
    async fn fill_and_sample(
        &self,
        cluster: &GrowthCluster,
        case: &GrowthCase,
        indexes: Range<usize>,
    ) -> TestResult<f64> {
        let sample = indexes.end..indexes.end + usize::from(self.options.sample);
        let sample = case.creations(&cluster.kinds, sample)?;
        let fill = case.creations(&cluster.kinds, indexes)?;
        cluster.create_all(&fill).await?;
        cluster.wait_until_idle(case, self.idle_cores).await?;
        let before = cluster.cpu_times()?;
        for creation in &sample {
            match &case.evict {
                Some(pod) => cluster.try_eviction(&case.name, pod).await?,
                None => cluster.create(creation).await?,
            }
            tokio::time::sleep(REQUEST_INTERVAL).await;
        }
        cluster.wait_until_idle(case, self.idle_cores).await?;
        let used = cluster.cpu_times()?.since(&before);
        Ok(used.as_secs_f64() * 1e6 / f64::from(self.options.sample))
    }
}

/// Creates the objects of every case on one cluster, in a transaction and in single requests. It
/// measures nothing.
///
/// # Errors
/// Fails if a kind has no case, or the server rejects an object.
pub async fn check_cases() -> TestResult<()> {
    let all = GrowthCases::load()?;
    let mut cluster = Box::pin(GrowthCluster::start()).await?;
    all.check_coverage(&cluster.kinds)?;
    for mut case in all.cases {
        // The server accepts the objects without nodes, and the cases would share their names.
        case.nodes = 0;
        let outcome = Box::pin(check_case(&mut cluster, &case)).await;
        outcome.map_err(|error| error.context(&case.name))?;
    }
    cluster.finish();
    Ok(())
}

async fn check_case(cluster: &mut GrowthCluster, case: &GrowthCase) -> TestResult<()> {
    Box::pin(cluster.prepare(case)).await?;
    let first = case.creations(&cluster.kinds, 1..2)?;
    cluster.create_all(&first).await?;
    for creation in case.creations(&cluster.kinds, 2..3)? {
        cluster.create(&creation).await?;
    }
    Ok(())
}
