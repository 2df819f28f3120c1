//! Builders for test objects, and create and wait helpers.

use std::fmt::Debug;
use std::time::Duration;

use kube::api::{ListParams, PostParams};
use kube::core::NamespaceResourceScope;
use kube::{Api, Client, Resource, ResourceExt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use stoa_manifests::kinds::{
    Framework, FrameworkSpec, Reservation, ReservationSpec, ResourcePool, ResourcePoolSpec,
    Scheduler, Task, TaskSpec,
};
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::resources::ResourceList;

use crate::{TestError, TestResult, wait};

/// The namespace of all test objects.
pub const NAMESPACE: &str = "default";

/// Overall timeout for a write, including retries and elections.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout of one write attempt, after which its outcome is unknown.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);

/// Parses resources such as `cpus=1;mem=32Mi`.
///
/// # Panics
/// Panics if the text is malformed.
#[must_use]
pub fn resources(text: &str) -> ResourceList {
    text.parse().unwrap_or_else(|e| panic!("{text}: {e}"))
}

/// Returns a pool with this weight.
#[must_use]
pub fn pool(name: &str, weight: f64) -> ResourcePool {
    ResourcePool::new(
        name,
        ResourcePoolSpec {
            weight,
            ..Default::default()
        },
    )
}

/// Returns a framework that uses the built-in scheduler.
#[must_use]
pub fn framework(name: &str, pool: &str) -> Framework {
    Framework::new(
        name,
        FrameworkSpec {
            pool: pool.to_owned(),
            ..Default::default()
        },
    )
}

/// Returns a framework with an external scheduler.
#[must_use]
pub fn external_framework(name: &str, pool: &str) -> Framework {
    let mut framework = framework(name, pool);
    framework.spec.scheduler = Scheduler::External;
    framework
}

/// A task that runs a shell script.
#[must_use]
pub fn task(name: &str, framework: &str, script: &str, cpus: &str) -> Task {
    let command = ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
    let framework = framework.to_owned();
    let resources = resources(&format!("cpus={cpus};mem=16Mi"));
    Task::new(
        name,
        TaskSpec {
            framework,
            command,
            resources,
            ..Default::default()
        },
    )
}

/// Returns a reservation of `each` on `count` agents for a pool.
#[must_use]
pub fn reservation(name: &str, pool: &str, count: u32, each: &str) -> Reservation {
    let spec = ReservationSpec {
        pool: pool.to_owned(),
        count,
        resources: resources(each),
        ..Default::default()
    };
    Reservation::new(name, spec)
}

/// Returns the API for tasks in the default namespace.
#[must_use]
pub fn tasks(client: &Client) -> Api<Task> {
    Api::namespaced(client.clone(), NAMESPACE)
}

/// Creates an object in the default namespace.
///
/// # Errors
/// Fails if the server rejects it.
pub async fn create<K>(client: &Client, object: &K) -> TestResult<K>
where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + Serialize
        + DeserializeOwned,
{
    let api: Api<K> = Api::namespaced(client.clone(), NAMESPACE);
    let created = api.create(&PostParams::default(), object).await;
    created.map_err(|e| TestError::from(e).context(&format!("creating {}", object.name_any())))
}

/// Creates a pool.
///
/// # Errors
/// Fails if the server rejects it.
pub async fn create_pool(client: &Client, name: &str, weight: f64) -> TestResult<()> {
    let api: Api<ResourcePool> = Api::all(client.clone());
    api.create(&PostParams::default(), &pool(name, weight))
        .await?;
    Ok(())
}

/// Creates a pool and a framework in it, both with this name.
///
/// # Errors
/// Fails if the server rejects either.
pub async fn create_tenant(client: &Client, name: &str, weight: f64) -> TestResult<()> {
    create_pool(client, name, weight).await?;
    create(client, &framework(name, name)).await?;
    Ok(())
}

/// Creates a task, retrying on each server in turn. A failed attempt may still have been applied,
/// so a later `AlreadyExists` counts as success.
///
/// # Errors
/// Fails if the task is rejected or no server responds in time.
pub(crate) async fn create_with_retry(
    clients: &[Client],
    first: usize,
    task: &Task,
) -> TestResult<Task> {
    let mut turn = first;
    let mut unknown = false;
    wait::until(
        &format!("{} to be created", task.name_any()),
        WRITE_TIMEOUT,
        async || {
            let api = tasks(&clients[turn % clients.len()]);
            turn += 1;
            let params = PostParams::default();
            let attempt = tokio::time::timeout(ATTEMPT_TIMEOUT, api.create(&params, task)).await;
            match attempt {
                Ok(Ok(created)) => Ok(created),
                Ok(Err(kube::Error::Api(status))) if status.code == 409 && unknown => {
                    Ok(api.get(&task.name_any()).await?)
                }
                Ok(Err(e)) => {
                    unknown = true;
                    Err(e.into())
                }
                Err(_) => {
                    unknown = true;
                    Err(TestError::new(format!(
                        "no response within {ATTEMPT_TIMEOUT:?}"
                    )))
                }
            }
        },
    )
    .await
}

/// Lists the tasks in the default namespace.
///
/// # Errors
/// Fails if the server does not respond.
pub async fn list_tasks(client: &Client) -> TestResult<Vec<Task>> {
    Ok(tasks(client).list(&ListParams::default()).await?.items)
}

/// The state of a task.
#[must_use]
pub fn state(task: &Task) -> TaskState {
    task.status
        .as_ref()
        .map(|status| status.state)
        .unwrap_or_default()
}

/// Counts a framework's tasks in this state.
#[must_use]
pub fn count(tasks: &[Task], framework: &str, wanted: TaskState) -> usize {
    tasks
        .iter()
        .filter(|t| t.spec.framework == framework && state(t) == wanted)
        .count()
}

/// Waits until a task is in this state and returns it.
///
/// # Errors
/// Fails on timeout, with the task's status.
pub async fn wait_for_state(
    client: &Client,
    name: &str,
    wanted: TaskState,
    limit: Duration,
) -> TestResult<Task> {
    let api = tasks(client);
    wait::until(&format!("task {name} to be {wanted}"), limit, async || {
        let task = api.get(name).await?;
        if state(&task) == wanted {
            return Ok(task);
        }
        Err(TestError::new(format!(
            "it is {} ({:?})",
            state(&task),
            task.status
        )))
    })
    .await
}
