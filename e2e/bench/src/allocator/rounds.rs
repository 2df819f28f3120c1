//! Measures task binding through the API of real servers, with simulated agents.

use std::time::{Duration, Instant};

use jiff::Timestamp;
use kube::api::ListParams;
use kube::{Api, Client, Resource, ResourceExt};
use serde::de::DeserializeOwned;
use stoa_harness::measurement::{Measurement, PerfTarget, milliseconds, percentile, to_f64};
use stoa_harness::simulated_nodes::{SimulatedNodes, TaskReport};
use stoa_harness::transaction::{operation, write_all};
use stoa_harness::{ClusterConfig, TestCluster, TestError, TestResult, error, objects};
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::kinds::{Agent, Task};

use super::audit::{AllocationAudit, parse_resources};
use super::{BenchProgress, BindingRound, Options};
use crate::usage;

/// Tasks created by one transaction.
const BATCH: usize = 250;

/// Timeout for all tasks to be bound.
const BIND_TIMEOUT: Duration = Duration::from_secs(900);

/// Interval between single tasks, so that they do not queue behind each other.
const CREATE_INTERVAL: Duration = Duration::from_millis(20);

/// Page size of list requests.
const PAGE_SIZE: u32 = 5_000;

/// Measures one round on a new cluster.
pub(super) async fn measure(
    options: &Options,
    round: BindingRound,
    progress: BenchProgress<'_>,
) -> TestResult<Vec<Measurement>> {
    error::ensure(round.agents > 0 && round.tasks > 0, || {
        format!("{round}: a round needs agents and tasks")
    })?;
    let cluster = TestCluster::start(ClusterConfig::new(options.replicas, 0)).await?;
    if options.replicas > 1 {
        cluster.wait_all_voters().await?;
    }
    let leader = cluster.leader().await?;
    let (client, pid) = (cluster.client(&leader).await?, cluster.pid(&leader)?);
    objects::create_tenant(&client, "bench", 1.0).await?;
    // Twice the needed capacity, so that only the allocator limits the rate.
    let cpus = 2 * (round.tasks + options.singles).div_ceil(round.agents);
    let mut agents = SimulatedNodes::start_for_tasks(client.clone(), TaskReport::Running);
    agents.add_cordoned(round.agents, cpus).await?;
    create_backlog(&client, round.tasks).await?;
    progress(&format!(
        "  {round}: all tasks are pending; uncordoning the agents"
    ));
    let mut measurements = measure_backlog(&mut agents, round, pid).await?;
    measurements.extend(measure_latency(&client, &mut agents, options, round).await?);
    audit(&client, &agents, round.tasks + options.singles).await?;
    error::ensure(cluster.leader().await? == leader, || {
        "the leader changed during the benchmark, so the results are invalid".to_owned()
    })?;
    drop(agents);
    cluster.finish();
    Ok(measurements)
}

/// Creates tasks of one CPU each for the framework `bench`.
pub(crate) async fn create_backlog(client: &Client, count: usize) -> TestResult<()> {
    let one = |number: usize| -> TestResult<TransactionOperation> {
        let name = format!("backlog-{number:06}");
        let task = objects::task(&name, "bench", "exit 0", "1");
        let task = serde_json::to_value(task)?;
        Ok(operation("tasks", &name, None, task))
    };
    let batch = |first: usize| -> TestResult<Vec<TransactionOperation>> {
        (first..count.min(first + BATCH)).map(one).collect()
    };
    let batches: TestResult<Vec<_>> = (0..count).step_by(BATCH).map(batch).collect();
    write_all(client, batches?).await
}

/// Uncordons the agents and waits until all tasks are bound.
async fn measure_backlog(
    agents: &mut SimulatedNodes,
    round: BindingRound,
    leader: u32,
) -> TestResult<Vec<Measurement>> {
    let before = usage::cpu_times(&[leader])?;
    let (opened, opened_at) = (Instant::now(), Timestamp::now());
    agents.uncordon().await?;
    let opening = opened.elapsed();
    agents.wait_all_bound(round.tasks, BIND_TIMEOUT).await?;
    let used = usage::since(&before, &[leader])?;
    let tracker = agents.bindings();
    let last_at = tracker.bound.values().filter_map(|bound| bound.at).max();
    let last_seen = tracker.bound.values().map(|bound| bound.seen_at).max();
    drop(tracker);
    let (Some(last_at), Some(last_seen)) = (last_at, last_seen) else {
        return Err(TestError::new("no task has status.boundAt"));
    };
    let bound_s = last_at.duration_since(opened_at).as_secs_f64();
    let seen_s = last_seen.duration_since(opened).as_secs_f64();
    // All timestamps come from one host. The 1 ms floor guards against a clock step.
    let rate = |seconds: f64| to_f64(round.tasks) / seconds.max(0.001);
    let each_us = |time: Duration| time.as_secs_f64() * 1e6 / to_f64(round.tasks);
    let measurement = |what: &str, value, unit, bar| {
        let name = format!("{round}: {what}");
        Measurement::new(name, value, unit, bar)
    };
    let (servers, client) = (each_us(used.servers), each_us(used.client));
    Ok(vec![
        measurement("bound", rate(bound_s), "/s", PerfTarget::AtLeast(10_000.0)),
        measurement("seen bound", rate(seen_s), "/s", PerfTarget::None),
        measurement("opening", milliseconds(opening), "ms", PerfTarget::None),
        measurement("leader, for each task", servers, "us", PerfTarget::None),
        measurement(
            "simulated agents, for each task",
            client,
            "us",
            PerfTarget::None,
        ),
        measurement(
            "leader, anonymous",
            used.anonymous_mb,
            "MB",
            PerfTarget::None,
        ),
    ])
}

/// Creates tasks sequentially and measures the latency until each is seen bound.
async fn measure_latency(
    client: &Client,
    agents: &mut SimulatedNodes,
    options: &Options,
    round: BindingRound,
) -> TestResult<Vec<Measurement>> {
    let mut ticks = tokio::time::interval(CREATE_INTERVAL);
    let mut created = Vec::with_capacity(options.singles);
    for number in 0..options.singles {
        ticks.tick().await;
        let task = objects::task(&format!("single-{number:04}"), "bench", "exit 0", "1");
        created.push((task.name_any(), Instant::now()));
        objects::create(client, &task).await?;
    }
    let all = round.tasks + options.singles;
    agents.wait_all_bound(all, BIND_TIMEOUT).await?;
    let tracker = agents.bindings();
    let took = |(name, at): &(String, Instant)| Some(tracker.bound.get(name)?.seen_at - *at);
    let samples: Vec<Duration> = created.iter().filter_map(took).collect();
    let measurement = |percent| {
        let name = format!("{round}: create to bound, p{percent}");
        let value = milliseconds(percentile(&samples, percent));
        Measurement::new(name, value, "ms", PerfTarget::None)
    };
    Ok(vec![measurement(50), measurement(99)])
}

/// Checks the final objects for overcommitted agents.
async fn audit(client: &Client, agents: &SimulatedNodes, expected: usize) -> TestResult<()> {
    let mut audit = AllocationAudit::default();
    for (run, agent) in &agents.bindings().runs {
        audit.record_run(run, agent);
    }
    for_each_object(client, |agent: &Agent| {
        let allocatable = agent.status.as_ref().map(|status| &status.allocatable);
        let allocatable = allocatable
            .map(parse_resources)
            .transpose()?
            .unwrap_or_default();
        audit.add_agent(&agent.name_any(), allocatable);
        Ok(())
    })
    .await?;
    let mut bound = 0;
    for_each_object(client, |task: &Task| {
        if let Some(agent) = &task.spec.agent {
            bound += 1;
            audit.allocate(
                agent,
                &parse_resources(&task.spec.resources)?,
                &task.name_any(),
            );
        }
        Ok(())
    })
    .await?;
    error::ensure(bound == expected, || {
        format!("{bound} of {expected} tasks have an agent in the end")
    })?;
    audit.finish()
}

/// Calls `visit` on every object of a kind, using paginated lists.
async fn for_each_object<K>(
    client: &Client,
    mut visit: impl FnMut(&K) -> TestResult<()>,
) -> TestResult<()>
where
    K: Resource<DynamicType = ()> + Clone + std::fmt::Debug + DeserializeOwned,
{
    let api: Api<K> = Api::all(client.clone());
    let mut params = ListParams::default().limit(PAGE_SIZE);
    loop {
        let page = api.list(&params).await?;
        page.items.iter().try_for_each(&mut visit)?;
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok(()),
        }
    }
}
