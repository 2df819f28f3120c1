//! Reads the work that waits, and on request what occupies the agents.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::{Client, ResourceExt};
use serde::Deserialize;
use stoa_manifests::kinds::{
    API_VERSION, Agent, Framework, Offer, Reservation, ResourcePool, Task, TaskSpec, TaskStatus,
};
use stoa_manifests::resources::Resources;

use super::lister::ScopedLister;
use super::read::{self, ReadResult};
use crate::explain::pool;
use crate::queue_listing::builder::{QueueContext, QueueListingBuilder};
use crate::queue_listing::timeline::TimelineBuilder;
use crate::queue_listing::{QueueListing, QueueQuery, ServingOrderFn};
use crate::url::with_query;

/// The objects that are read of each list. The first in a queue can have any name, so a lower bound
/// would make the order wrong for a cluster of the supported size.
const OBJECTS_MAX: usize = 100_000;

/// The pools that are requested one by one, for a caller who may not list them.
const POOLS_MAX: usize = 16;

const PENDING: &str = "?fieldSelector=status.state%3DPending";

const PLACED: &str = "?fieldSelector=status.state!%3DPending,status.state!%3DFinished";

/// A Task without the metadata that takes long to decode.
#[derive(Deserialize)]
struct ListedTask {
    metadata: ListedTaskMetadata,
    spec: TaskSpec,
    status: Option<TaskStatus>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct ListedTaskMetadata {
    name: Option<String>,
    namespace: Option<String>,
    creation_timestamp: Option<Time>,
    deletion_timestamp: Option<Time>,
}

impl From<ListedTask> for Task {
    fn from(listed: ListedTask) -> Self {
        Self {
            metadata: ObjectMeta {
                name: listed.metadata.name,
                namespace: listed.metadata.namespace,
                creation_timestamp: listed.metadata.creation_timestamp,
                deletion_timestamp: listed.metadata.deletion_timestamp,
                ..ObjectMeta::default()
            },
            spec: listed.spec,
            status: listed.status,
        }
    }
}

/// Lists the waiting work that the client's user may list. `server` may read everything, and is used
/// only for the cluster's capacity, and for the amounts and times that complete the timelines.
///
/// # Errors
/// A list fails, or the user may not list Tasks in the namespace.
pub async fn list_queue(
    client: &Client,
    server: &Client,
    query: &QueueQuery,
    order: ServingOrderFn<'_>,
    now: Timestamp,
) -> ReadResult<QueueListing> {
    let mut lister = ScopedLister::new(client, query.namespace.as_deref()).await?;
    let mut timeline = TimelineBuilder::new(query.timeline.as_deref().unwrap_or_default(), now);
    let mut context = Box::pin(read_context(&mut lister, &mut timeline)).await?;
    // Shares are fractions of the capacity, and a tenant may not list agents. The response shows only
    // the order that follows from it.
    if context.total.is_zero() && context.frameworks.len() > 1 {
        context.total = Box::pin(read_capacity(server)).await?;
    }
    let mut builder = QueueListingBuilder::new(query, context, now);
    let add = |listed: ListedTask| {
        let task = Task::from(listed);
        builder.add_task(&task);
        timeline.add_task(&task);
    };
    let tasks = (API_VERSION, "tasks");
    lister.scan(tasks, PENDING, OBJECTS_MAX, add).await?;

    if query.namespace.is_some()
        && let Some(error) = lister.forbidden.remove("tasks")
    {
        return Err(error);
    }

    let add = |group| builder.add_group(&group);
    let groups = (API_VERSION, "taskgroups");
    lister.scan(groups, "", OBJECTS_MAX, add).await?;
    let add = |job| builder.add_job(job);
    let jobs = ("batch/v1", "jobs");
    lister.scan(jobs, "", OBJECTS_MAX, add).await?;

    let add = |reservation: Reservation| {
        builder.add_reservation(&reservation);
        timeline.add_reservation(&reservation);
    };
    lister.for_each(API_VERSION, "reservations", add).await?;

    let (mut listing, held) = builder.finish(order);
    if query.timeline.is_some() {
        held.iter().for_each(|item| timeline.add_hold(item));
        let add = |task: ListedTask| timeline.add_task(&task.into());
        lister.scan(tasks, PLACED, OBJECTS_MAX, add).await?;
        let agents = timeline.close_agents();
        Box::pin(add_unlisted(server, &mut lister, &agents, &mut timeline)).await?;
        listing.timeline = Some(timeline.finish());
    }
    listing.notes.extend(lister.cut.iter().map(|plural| {
        format!("only the first {OBJECTS_MAX} {plural} by name were read; others may be ahead")
    }));
    listing.notes.extend(lister.forbidden_note());
    Ok(listing)
}

/// Adds the capacity of these agents and the work on them, as far as the caller has not listed that.
/// A full agent would otherwise look empty.
async fn add_unlisted(
    server: &Client,
    lister: &mut ScopedLister<'_>,
    agents: &[String],
    timeline: &mut TimelineBuilder<'_>,
) -> ReadResult<()> {
    if agents.is_empty() {
        return Ok(());
    }
    for name in agents {
        if !timeline.has_agent(name) {
            match read::get::<Agent>(server, &read::stoa_object(None, "agents", name)).await {
                Err(error) if error.is_not_found() => {}
                agent => timeline.add_agent(&agent?),
            }
        }
    }

    let add = |offer: Offer| timeline.add_offer(&offer);
    read::for_each(server, &read::stoa_collection(None, "offers"), add).await?;
    if !lister.has_listed_all("reservations") {
        let add = |reservation: Reservation| timeline.add_other_reservation(&reservation);
        read::for_each(server, &read::stoa_collection(None, "reservations"), add).await?;
    }
    if lister.has_listed_all("tasks") {
        return Ok(());
    }

    // Tasks are indexed by agent, so a small tenant does not make the server read all that run.
    let tasks = read::stoa_collection(None, "tasks");
    let existing = agents.iter().filter(|name| timeline.has_agent(name));
    let placed = existing.map(|name| {
        let selector = format!("spec.agent={name},status.state!=Pending,status.state!=Finished");
        with_query(&tasks, &[("fieldSelector", selector.as_str())])
    });
    let paths = Vec::from_iter(placed.chain([format!("{tasks}{PENDING}")]));
    let mut left = OBJECTS_MAX;
    for path in paths {
        let add = |task: ListedTask| timeline.add_other_task(&task.into());
        if !read::for_some(server, &path, &mut left, add).await? {
            lister.cut.insert("tasks".to_owned());
        }
    }
    Ok(())
}

async fn read_context(
    lister: &mut ScopedLister<'_>,
    timeline: &mut TimelineBuilder<'_>,
) -> ReadResult<QueueContext> {
    let mut context = QueueContext::default();
    let add = |framework: Framework| {
        let key = (
            framework.namespace().unwrap_or_default(),
            framework.name_any(),
        );
        context.frameworks.insert(key, framework);
    };
    lister.for_each(API_VERSION, "frameworks", add).await?;
    context.has_all_frameworks = !lister.forbidden.contains_key("frameworks");

    let frameworks = context.frameworks.values();
    let used: BTreeSet<&str> = frameworks
        .flat_map(|framework| pool::with_ancestors(&framework.spec.pool))
        .collect();
    context.pools = read_pools(lister.client, used).await?;

    let add = |agent: Agent| {
        timeline.add_agent(&agent);
        let allocatable = pool::total_allocatable(&[agent]);
        context.total = context.total.saturating_add(&allocatable);
    };
    let path = read::stoa_collection(None, "agents");
    match read::for_each(lister.client, &path, add).await {
        Err(error) if error.code() != Some(403) => Err(error),
        Ok(()) | Err(_) => Ok(context),
    }
}

async fn read_capacity(server: &Client) -> ReadResult<Resources> {
    let mut total = Resources::default();
    let add = |agent: Agent| total = total.saturating_add(&pool::total_allocatable(&[agent]));
    read::for_each(server, &read::stoa_collection(None, "agents"), add).await?;
    Ok(total)
}

/// Reads all pools, or else those of `used` that the caller may get.
async fn read_pools(
    client: &Client,
    used: BTreeSet<&str>,
) -> ReadResult<BTreeMap<String, ResourcePool>> {
    let mut pools: Vec<ResourcePool> = Vec::new();
    match read::list(client, &read::stoa_collection(None, "resourcepools")).await {
        Err(error) if error.code() == Some(403) => {
            for name in used.into_iter().take(POOLS_MAX) {
                let path = read::stoa_object(None, "resourcepools", name);
                pools.extend(read::get::<ResourcePool>(client, &path).await.ok());
            }
        }
        listed => pools = listed?,
    }
    Ok(pools
        .into_iter()
        .map(|pool| (pool.name_any(), pool))
        .collect())
}

#[cfg(test)]
mod tests {
    use http::{Request, Response};
    use kube::client::Body;
    use serde_json::json;

    use super::*;
    use crate::queue_listing::CompetingQueues;

    /// Serves two frameworks, and responds to a list of agents with this status.
    fn client_with(agents_status: u16) -> Client {
        let service = tower::service_fn(move |request: Request<Body>| {
            let framework = |name: &str| json!({"metadata": {"name": name, "namespace": "ns"}, "spec": {"pool": "p"}});
            let status = json!({"phase": "Ready", "allocatable": {"cpus": "32"}});
            let agent = json!({"metadata": {"name": "a"}, "spec": {}, "status": status});
            let (code, items) = match request.uri().path().rsplit('/').next().unwrap() {
                "agents" if agents_status == 200 => (200, json!([agent])),
                "agents" => (agents_status, json!([])),
                "frameworks" => (200, json!([framework("ann"), framework("bob")])),
                _ => (200, json!([])),
            };
            let body = Body::from(json!({"items": items}).to_string().into_bytes());
            std::future::ready(Response::builder().status(code).body(body))
        });
        Client::new(service, "ns")
    }

    #[tokio::test]
    async fn shares_order_the_queue_of_a_user_who_may_not_list_agents() {
        let tenant = client_with(403);
        let server = client_with(200);
        let query = QueueQuery {
            namespace: Some("ns".to_owned()),
            ..QueueQuery::default()
        };
        let order = |competing: CompetingQueues, _: usize| {
            assert_eq!(competing.total.to_string(), "cpus 32");
            Vec::new()
        };
        let listing = list_queue(&tenant, &server, &query, &order, Timestamp::UNIX_EPOCH);
        Box::pin(listing).await.unwrap();
    }
}
