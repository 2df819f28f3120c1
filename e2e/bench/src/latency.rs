//! Measures the latency from a task's create request until a watch shows it Running.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use futures::StreamExt;
use kube::api::{WatchEvent, WatchParams};
use kube::{Client, ResourceExt};
use stoa_harness::measurement::{Measurement, PerfTarget, milliseconds, percentile};
use stoa_harness::{TestCluster, TestError, TestResult, objects, wait};
use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;
use tokio::sync::mpsc;

/// Interval between creates, long enough that tasks do not queue behind each other.
const CREATE_INTERVAL: Duration = Duration::from_millis(50);

/// Timeout for a single task to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Creates `count` tasks sequentially and reports latency percentiles.
///
/// # Errors
/// Fails if a task is not seen running in time.
pub(crate) async fn measure(cluster: &TestCluster, count: usize) -> TestResult<Vec<Measurement>> {
    let client = cluster.client(&cluster.leader().await?).await?;
    let task = |number| objects::task(&format!("single-{number:04}"), "bench", "sleep 1", "1");
    let samples = sample(&client, (0..count).map(task)).await?;
    let measurement = |name, percent, target| {
        Measurement::new(
            name,
            milliseconds(percentile(&samples, percent)),
            "ms",
            target,
        )
    };
    Ok(vec![
        measurement("create to Running, p50", 50, PerfTarget::AtMost(50.0)),
        measurement("create to Running, p99", 99, PerfTarget::None),
    ])
}

/// Creates the tasks sequentially and returns the latency of each.
///
/// # Errors
/// Fails if a task is not seen running in time.
pub(crate) async fn sample(
    client: &Client,
    tasks: impl Iterator<Item = Task>,
) -> TestResult<Vec<Duration>> {
    let mut seen = watch(client).await?;
    let mut created = HashMap::new();
    let mut samples = Vec::new();
    let mut ticks = tokio::time::interval(CREATE_INTERVAL);
    for task in tasks {
        ticks.tick().await;
        created.insert(task.name_any(), Instant::now());
        objects::create(client, &task).await?;
        while let Ok(event) = seen.try_recv() {
            samples.extend(take_latency(&mut created, event));
        }
    }
    while !created.is_empty() {
        let event = wait::timeout("a task to be seen to run", START_TIMEOUT, seen.recv()).await?;
        let event = event.ok_or_else(|| TestError::new("the watch ended"))?;
        samples.extend(take_latency(&mut created, event));
    }
    Ok(samples)
}

/// A task's name and the time at which the watch showed it started.
type ObservedStart = (String, Instant);

fn take_latency(
    created: &mut HashMap<String, Instant>,
    (name, at): ObservedStart,
) -> Option<Duration> {
    created.remove(&name).map(|start| at.duration_since(start))
}

/// Streams the names of started tasks until the receiver is dropped.
async fn watch(client: &Client) -> TestResult<mpsc::Receiver<ObservedStart>> {
    let (send, receive) = mpsc::channel(10_000);
    let params = WatchParams::default().timeout(290);
    let mut events = objects::tasks(client).watch(&params, "0").await?.boxed();
    tokio::spawn(async move {
        while let Some(Ok(event)) = events.next().await {
            let at = Instant::now();
            if let WatchEvent::Modified(task) = event
                && has_started(&task)
                && send.send((task.name_any(), at)).await.is_err()
            {
                return;
            }
        }
    });
    Ok(receive)
}

fn has_started(task: &Task) -> bool {
    objects::state(task) == TaskState::Running || objects::state(task) == TaskState::Finished
}
