//! Metadata-only watches on all kinds that the object cache does not hold, for garbage collection
//! by owner reference. The kinds come from API discovery, which is repeated whenever a
//! CustomResourceDefinition changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kube::api::{Api, ApiResource, DynamicObject};
use kube::core::GroupVersionKind;
use kube::discovery::{Discovery, Scope, verbs};
use kube::{Client, Error, Resource};
use stoa_client::ObjectWatcher;
use tokio::sync::Notify;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::timeout;

use super::watch::{self, Inbox};
use crate::event::Event;
use crate::model::{ObjectRef, OwnerRef, ResourceType};
use crate::object_cache::RESOURCE_TYPES;

/// Maximum interval between discovery requests.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(60);

/// Discovery is repeated once no CRD has changed for this long. They often arrive in batches, and
/// each discovery lists all kinds and makes the collector check all dependents.
const DISCOVERY_DELAY: Duration = Duration::from_millis(200);

/// The longest that a batch of CRDs delays discovery.
const DISCOVERY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Delay for batching watch events: garbage collection is not urgent, and these watches see every
/// write in the cluster. The delay is short enough that the server does not drop a watch as too
/// slow, even at 10,000 writes per second.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// Runs the watches until the inbox is closed.
pub(super) async fn watch_all(client: Client, inbox: Inbox) {
    let changed = Arc::new(Notify::new());
    let mut tasks = JoinSet::new();
    let mut watches: BTreeMap<Arc<ResourceType>, AbortHandle> = BTreeMap::new();
    let mut known: Option<Vec<Arc<ResourceType>>> = None;
    while !inbox.is_closed() {
        match resource_types(&client).await {
            Ok(resource_types) if known.as_ref() != Some(&resource_types) => {
                known = Some(resource_types.clone());
                watches.retain(|resource_type, task| {
                    let kept = resource_types.contains(resource_type);
                    if !kept {
                        task.abort();
                    }
                    kept
                });
                let foreign: Vec<_> = resource_types
                    .iter()
                    .filter(|s| !RESOURCE_TYPES.contains(s))
                    .cloned()
                    .collect();
                if inbox
                    .send(Event::ResourceTypes(resource_types))
                    .await
                    .is_err()
                {
                    return;
                }
                for resource_type in foreign {
                    watches
                        .entry(Arc::clone(&resource_type))
                        .or_insert_with(|| {
                            tasks.spawn(watch_type(
                                client.clone(),
                                resource_type,
                                inbox.clone(),
                                changed.clone(),
                            ))
                        });
                }
            }
            Ok(_same) => {}
            Err(error) => {
                tracing::debug!(%error, "discovery failed");
                changed.notify_one();
            }
        }
        tokio::select! {
            () = changed.notified() => {}
            () = tokio::time::sleep(DISCOVERY_INTERVAL) => {}
        }
        let batch = async { while timeout(DISCOVERY_DELAY, changed.notified()).await.is_ok() {} };
        _ = timeout(DISCOVERY_DELAY_MAX, batch).await;
        while tasks.try_join_next().is_some() {}
    }
}

async fn watch_type(
    client: Client,
    resource_type: Arc<ResourceType>,
    inbox: Inbox,
    changed: Arc<Notify>,
) {
    let defines = resource_type.kind == "CustomResourceDefinition";
    let path = DynamicObject::url_path(&api_resource(&resource_type), None);
    let feed = ObjectWatcher::metadata(&client, path, watch::BACKOFF);
    let wrap = |seen| {
        if defines {
            changed.notify_one();
        }
        Event::Metadata(Arc::clone(&resource_type), seen)
    };
    watch::watch_kind(feed, wrap, inbox, BATCH_DELAY).await;
}

/// Returns every resource type that supports list, watch and delete, sorted. Events are left out, as
/// in Kubernetes: they are the most frequent writes, and they expire.
async fn resource_types(client: &Client) -> Result<Vec<Arc<ResourceType>>, Error> {
    let discovery = Discovery::new(client.clone()).run_aggregated().await?;
    let resources = discovery
        .groups()
        .flat_map(kube::discovery::ApiGroup::resources_by_stability);
    let fit = resources.filter(|(resource, capabilities)| {
        let is_event =
            resource.plural == "events" && matches!(&*resource.group, "" | "events.k8s.io");
        let needed = [verbs::LIST, verbs::WATCH, verbs::DELETE];
        !is_event
            && needed
                .iter()
                .all(|verb| capabilities.supports_operation(verb))
    });
    let mut resource_types: Vec<_> = fit
        .map(|(resource, capabilities)| {
            Arc::new(ResourceType {
                api_version: resource.api_version,
                kind: resource.kind,
                plural: resource.plural,
                namespaced: capabilities.scope == Scope::Namespaced,
            })
        })
        .collect();
    resource_types.sort();
    Ok(resource_types)
}

fn api_resource(resource_type: &ResourceType) -> ApiResource {
    let version = resource_type
        .api_version
        .rsplit('/')
        .next()
        .unwrap_or_default();
    let kind = GroupVersionKind::gvk(resource_type.group(), version, &resource_type.kind);
    ApiResource::from_gvk_with_plural(&kind, &resource_type.plural)
}

/// Checks whether each owner exists. An object with the same name but a different uid does not
/// count.
pub(super) async fn verify_owners(
    client: &Client,
    owners: Vec<OwnerRef>,
) -> Vec<(OwnerRef, Option<bool>)> {
    let mut seen = Vec::with_capacity(owners.len());
    for owner in owners {
        let exists = match current_uid(client, &owner.object).await {
            Ok(uid) => Some(uid.as_ref() == Some(&owner.uid)),
            Err(error) => {
                tracing::debug!(owner = %owner.object.key, %error, "cannot look up owner");
                None
            }
        };
        seen.push((owner, exists));
    }
    seen
}

/// Returns the uid of the object that currently has this name.
async fn current_uid(client: &Client, object: &ObjectRef) -> Result<Option<String>, Error> {
    let client = client.clone();
    let resource = api_resource(&object.resource_type);
    let api: Api<DynamicObject> = if object.resource_type.namespaced {
        Api::namespaced_with(client, &object.key.namespace, &resource)
    } else {
        Api::all_with(client, &resource)
    };
    let partial = api.get_metadata_opt(&object.key.name).await?;
    Ok(partial.and_then(|partial| partial.metadata.uid))
}
