//! Computes `why`, `whatif`, `problems`, `queue` and the subresources of work for the API server, which
//! links neither the crate `why` nor the controllers.

use std::collections::BTreeSet;

use futures::future::LocalBoxFuture;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ListMeta;
use kube::Client;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stoa_apiserver::{ExplanationRequest, ExplanationSource};
use stoa_client::{ApiRequestError, FailureStatus};
use stoa_controllers::model::ResourceType;
use stoa_simulator::replay::{AllocatorSnapshot, ReplayError, WeightChange};
use stoa_why::url::{path_segment, with_query};
use tokio_util::sync::CancellationToken;

use super::serving_order::serving_order;
use crate::ambient;
use crate::command::work_query;

/// Maximum number of objects in a `whatif`.
const OBJECTS_MAX: usize = 20_000;

/// Maximum size of their JSON. The simulator needs about ten times as much memory.
const BYTES_MAX: usize = 32 << 20;

/// Objects per list request.
const PAGE_SIZE: &str = "500";

/// The server's [`ExplanationSource`].
#[derive(Debug)]
pub(super) struct ServerExplanations {
    /// The resources that do not count towards shares.
    pub(super) unshared: BTreeSet<String>,
}

#[derive(Deserialize)]
struct SnapshotPage {
    metadata: ListMeta,
    items: Vec<Value>,
}

impl ExplanationSource for ServerExplanations {
    fn explain(
        &self,
        client: Client,
        server: Client,
        request: ExplanationRequest,
        cancelled: CancellationToken,
    ) -> LocalBoxFuture<'_, Result<Value, FailureStatus>> {
        Box::pin(async move {
            match request {
                ExplanationRequest::Why { path, singular } => {
                    let why = stoa_why::explain_object(
                        &client,
                        &path,
                        singular.as_deref(),
                        ambient::now(),
                    );
                    Ok(json!(Box::pin(why).await.map_err(to_status)?))
                }
                ExplanationRequest::Problems {
                    namespace,
                    resource,
                } => {
                    let namespace = namespace.as_deref();
                    let resource = resource.as_deref();
                    let list =
                        stoa_why::list_problems(&client, namespace, resource, ambient::now());
                    Ok(json!(Box::pin(list).await.map_err(to_status)?))
                }
                ExplanationRequest::ProblemCounts => {
                    let counts = stoa_why::count_problems(&client, ambient::now());
                    Ok(json!(Box::pin(counts).await.map_err(to_status)?))
                }
                ExplanationRequest::Queue {
                    namespace,
                    pool,
                    limit,
                    timeline,
                } => {
                    let query = stoa_why::QueueQuery {
                        namespace,
                        pool,
                        limit,
                        timeline,
                    };
                    let order =
                        |all, turns| serving_order(all, turns, &self.unshared, ambient::now_ms());
                    let listing =
                        stoa_why::list_queue(&client, &server, &query, &order, ambient::now());
                    Ok(json!(Box::pin(listing).await.map_err(to_status)?))
                }
                ExplanationRequest::Work(query) => {
                    Box::pin(work_query::respond(client, &query)).await
                }
                ExplanationRequest::WhatIf { pool, weight } => {
                    let change = WeightChange::new(&pool, &weight);
                    let change = change.map_err(|text| failure(400, "BadRequest", text))?;
                    let path = format!("/apis/stoa.dev/v1/resourcepools/{}", path_segment(&pool));
                    get::<Value>(&client, &path).await?;
                    check_permissions_and_size(&client).await?;
                    let snapshot = self.read_snapshot(&client).await?;
                    let effect = snapshot.what_if(&change, &|| cancelled.is_cancelled());
                    Ok(json!(effect.map_err(|error| simulation_failure(&error))?))
                }
            }
        })
    }
}

impl ServerExplanations {
    async fn read_snapshot(&self, client: &Client) -> Result<AllocatorSnapshot, FailureStatus> {
        let mut snapshot = AllocatorSnapshot::new(ambient::now_ms(), self.unshared.clone());
        let mut bytes = 0;
        for resource in AllocatorSnapshot::resource_types() {
            let mut next = Some(String::new());
            while let Some(token) = next {
                let query = [("limit", PAGE_SIZE), ("continue", &token)];
                let page = list(client, resource, &query).await?;
                for object in page.items {
                    bytes += snapshot
                        .add(object)
                        .map_err(|error| simulation_failure(&error))?;
                }
                if bytes > BYTES_MAX {
                    return Err(too_large(&format!("{} MiB of objects", BYTES_MAX >> 20)));
                }
                next = page.metadata.continue_.filter(|token| !token.is_empty());
            }
        }
        Ok(snapshot)
    }
}

/// Lists one object of each kind, which shows all missing permissions and the number of objects.
async fn check_permissions_and_size(client: &Client) -> Result<(), FailureStatus> {
    let mut forbidden = Vec::new();
    let mut count = 0;
    for resource in AllocatorSnapshot::resource_types() {
        match list(client, resource, &[("limit", "1")]).await {
            Ok(page) => {
                let remaining = page.metadata.remaining_item_count.unwrap_or_default();
                count += page.items.len() + usize::try_from(remaining).unwrap_or_default();
            }
            Err(error) if error.code == 403 => forbidden.push(resource.plural.as_str()),
            Err(error) => return Err(error),
        }
    }
    if !forbidden.is_empty() {
        let forbidden = forbidden.join(", ");
        let text =
            format!("the preview needs the permission to list {forbidden} in the whole cluster");
        return Err(failure(403, "Forbidden", text));
    }
    if count > OBJECTS_MAX {
        return Err(too_large(&format!(
            "{OBJECTS_MAX} objects, and the cluster has {count}"
        )));
    }
    Ok(())
}

async fn list(
    client: &Client,
    resource: &ResourceType,
    query: &[(&str, &str)],
) -> Result<SnapshotPage, FailureStatus> {
    let root = if resource.group().is_empty() {
        "api"
    } else {
        "apis"
    };
    let path = format!("/{root}/{}/{}", resource.api_version, resource.plural);
    get(client, &with_query(&path, query)).await
}

async fn get<K: DeserializeOwned>(client: &Client, path: &str) -> Result<K, FailureStatus> {
    stoa_why::get(client, path).await.map_err(to_status)
}

fn too_large(limit: &str) -> FailureStatus {
    let text = format!(
        "a server previews at most {limit}; run `stoa simulate --weight` on your own host instead"
    );
    failure(413, "RequestEntityTooLarge", text)
}

fn simulation_failure(error: &ReplayError) -> FailureStatus {
    failure(
        500,
        "InternalError",
        format!("the simulation failed: {error}"),
    )
}

fn to_status(error: ApiRequestError) -> FailureStatus {
    match error {
        ApiRequestError::Status(status) => *status,
        ApiRequestError::NoResponse(_) => {
            failure(500, "InternalError", stoa_client::error_chain(&error))
        }
    }
}

fn failure(code: u16, reason: &str, message: String) -> FailureStatus {
    FailureStatus {
        code,
        reason: reason.to_owned(),
        message,
        ..FailureStatus::default()
    }
}
