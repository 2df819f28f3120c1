//! `GET /apis/stoa.dev/v1/usage`: queries all agents concurrently for the resource usage of their
//! hosts and tasks.
//!
//! `/apis/stoa.dev/v1/namespaces/NS/usage` reports only the tasks of one namespace, and queries
//! only their agents.

use std::collections::BTreeSet;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use futures::{StreamExt, stream};
use http::HeaderMap;
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_manifests::lifecycle::TaskState;
use stoa_manifests::wire::{AgentUsage, ResourceUsageSample, UsageList};
use stoa_objects::object;
use stoa_objects::status::StatusError;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::handlers::agent_proxy;
use crate::edge::transport::response;

/// How many agents are queried concurrently, not counting the slow ones.
const CONCURRENCY: usize = 256;

/// An agent that has not responded by then gives up its turn. Otherwise each 256 silent agents would add
/// their timeout to the request.
const SLOW_AFTER: Duration = Duration::from_millis(100);

/// The limit with the slow agents. Each may hold a socket.
const OPEN_QUERIES_MAX: usize = 2_048;

/// Timeout per agent. A busy agent measures a thousand tasks in less.
pub(crate) const AGENT_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum size of an agent's response, enough for a few thousand tasks.
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// All that is decoded of each task of a namespace.
#[derive(Deserialize)]
struct PlacedTask {
    status: Option<TaskPlacement>,
}

#[derive(Deserialize)]
struct TaskPlacement {
    state: TaskState,
    agent: Option<String>,
}

/// Handles a usage request by querying the agents.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    let agents = queried_agents(&context, &info).await?;
    let agents = measure(&context, agents, info.path.namespace.as_deref()).await;
    response::object(200, &UsageList { agents })
}

/// Returns all agents, or for a request in a namespace those that run its tasks.
pub(crate) async fn queried_agents(
    context: &ApiContext,
    info: &RequestInfo,
) -> Result<Vec<Value>, StatusError> {
    let agents = agent_proxy::list(context, info, "agents").await?;
    let mut agents = Vec::from_iter(agents.map(|agent| object::decode(&agent)));
    if info.path.namespace.is_some() {
        let tasks = agent_proxy::list(context, info, "tasks").await?;
        let tasks = tasks.filter_map(|task| object::decode_as(&task.value));
        let theirs = BTreeSet::from_iter(tasks.filter_map(running_agent));
        agents.retain(|agent| {
            let name = agent_proxy::str_at(agent, "/metadata/name");
            name.is_some_and(|name| theirs.contains(name))
        });
    }
    Ok(agents)
}

/// Queries these agents. Returns their usage by name, restricted to the namespace if one is given.
pub(crate) async fn measure(
    context: &ApiContext,
    agents: Vec<Value>,
    namespace: Option<&str>,
) -> Vec<AgentUsage> {
    let turns = Semaphore::new(CONCURRENCY);
    let query = |agent| query_in_turn(&turns, agent_usage(context, agent));
    let all: Vec<AgentUsage> = stream::iter(agents.into_iter().map(query))
        .buffer_unordered(OPEN_QUERIES_MAX)
        .collect()
        .await;
    let mut agents: Vec<AgentUsage> = match namespace {
        None => all,
        Some(name) => all
            .into_iter()
            .filter_map(|one| restrict_to_namespace(one, name))
            .collect(),
    };
    agents.sort_by(|one, other| one.agent.cmp(&other.agent));
    agents
}

async fn query_in_turn<F: Future>(turns: &Semaphore, query: F) -> F::Output {
    let turn = turns.acquire().await;
    let mut query = Box::pin(query);
    if let Ok(usage) = timeout(SLOW_AFTER, &mut query).await {
        return usage;
    }
    drop(turn);
    query.await
}

/// The agent on which a task runs, if it does.
fn running_agent(task: PlacedTask) -> Option<String> {
    let TaskPlacement { state, agent } = task.status?;
    agent.filter(|_| state.is_active())
}

/// Restricts an agent's usage to one namespace. Returns `None` if nothing is left.
fn restrict_to_namespace(mut usage: AgentUsage, namespace: &str) -> Option<AgentUsage> {
    usage.host = ResourceUsageSample::default();
    usage.tasks.retain(|task| task.namespace == namespace);
    usage.claims.retain(|claim| claim.namespace == namespace);
    (usage.problem.is_some() || !usage.tasks.is_empty()).then_some(usage)
}

async fn agent_usage(context: &ApiContext, agent: Value) -> AgentUsage {
    let name = agent_proxy::str_at(&agent, "/metadata/name").unwrap_or_default();
    let result = timeout(AGENT_TIMEOUT, query_agent(context, name, &agent)).await;
    let result = result.unwrap_or_else(|_late| Err("it does not respond".to_owned()));
    let usage = result.unwrap_or_else(|problem| AgentUsage {
        problem: Some(problem),
        ..AgentUsage::default()
    });
    AgentUsage {
        agent: name.to_owned(),
        ..usage
    }
}

async fn query_agent(
    context: &ApiContext,
    name: &str,
    agent: &Value,
) -> Result<AgentUsage, String> {
    // Do not wait for an agent that is not Ready.
    let phase = agent_proxy::str_at(agent, "/status/phase").unwrap_or("Ready");
    if phase != "Ready" {
        return Err(format!("it is {phase}"));
    }
    fetch(context, name, agent_proxy::str_at(agent, "/status/address")).await
}

/// Requests an agent's usage through a tunnel, or else at its address.
pub(crate) async fn fetch(
    context: &ApiContext,
    name: &str,
    address: Option<&str>,
) -> Result<AgentUsage, String> {
    let headers = HeaderMap::new();
    let request = (&http::Method::GET, "/v1/usage", &headers);
    let response = context.agents.send(name, address, request, Bytes::new());
    let (head, body) = response.await?.into_parts();
    if !head.status.is_success() {
        let code = head.status.as_u16();
        return Err(format!("it returned status {code}"));
    }
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await;
    let body = body.map_err(|error| error.to_string())?.to_bytes();
    codec::from_slice(&body).map_err(|error| format!("cannot parse its response: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_manifests::wire::TaskUsage;

    use super::*;

    #[test]
    fn a_namespace_sees_its_own_tasks_alone() {
        let task = |namespace: &str| TaskUsage {
            namespace: namespace.to_owned(),
            ..TaskUsage::default()
        };
        let usage = AgentUsage {
            host: ResourceUsageSample {
                cpu_us: 7,
                ..ResourceUsageSample::default()
            },
            tasks: vec![task("a"), task("b")],
            ..AgentUsage::default()
        };
        let seen = restrict_to_namespace(usage.clone(), "a").unwrap();
        assert_eq!(seen.tasks, [task("a")]);
        assert_eq!(seen.host, ResourceUsageSample::default());
        assert_eq!(restrict_to_namespace(usage, "c"), None);
        let silent = AgentUsage {
            problem: Some("it does not respond".to_owned()),
            ..AgentUsage::default()
        };
        assert_eq!(restrict_to_namespace(silent.clone(), "a"), Some(silent));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_agents_do_not_hold_up_the_others() {
        let turns = Semaphore::new(1);
        let silent = query_in_turn(&turns, std::future::pending());
        let answer = query_in_turn(&turns, std::future::ready(7));
        let first = timeout(AGENT_TIMEOUT, async {
            tokio::select! { biased; usage = silent => usage, usage = answer => usage }
        });
        assert_eq!(first.await, Ok(7));
    }

    #[test]
    fn only_agents_with_running_tasks_are_queried() {
        for (status, expected) in [
            (json!({"state": "Running", "agent": "a1"}), Some("a1")),
            (json!({"state": "Killing", "agent": "a1"}), Some("a1")),
            (json!({"state": "Finished", "agent": "a1"}), None),
            (json!({"state": "Pending"}), None),
            (Value::Null, None),
        ] {
            let task = json!({"status": status});
            let agent = running_agent(codec::from_value(&task).unwrap());
            assert_eq!(agent.as_deref(), expected, "{task}");
        }
    }
}
