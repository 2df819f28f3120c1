//! Purges a terminating namespace: deletes the objects of every namespaced kind, then removes the
//! namespace's finalizer.

use k8s_openapi::api::core::v1::Namespace;
use kube::api::{Api, ApiResource, DeleteParams, DynamicObject, ListParams, PostParams};
use kube::discovery::{Discovery, Scope, verbs};
use kube::{Client, Error};
use serde_json::json;
use stoa_manifests::wire::DELETING_CONTROLLER;
use tokio::task::JoinSet;

use crate::model::{NamespaceContents, PartialObject, RemainingObjects};

/// Maximum number of remaining objects to list per kind.
const LIST_LIMIT: u32 = 500;

/// Concurrency of individual deletions. An admission webhook may be slow for each one.
const CONCURRENCY: usize = 50;

/// The namespace finalizer that this module removes.
const KUBERNETES_FINALIZER: &str = "kubernetes";

const PODS: &str = "pods";

/// Maximum number of attempts to remove the finalizer if the write keeps conflicting.
const FINALIZE_ATTEMPTS: usize = 5;

/// Deletes the namespace's objects and returns those that remain. Removes the namespace's finalizer
/// once none remain.
pub(super) async fn purge(client: &Client, namespace: &str) -> NamespaceContents {
    let mut left = NamespaceContents::default();
    let resources = match namespaced_resources(client).await {
        Ok(resources) => resources,
        Err(error) => {
            left.discovery_error = Some(error_message(error));
            return left;
        }
    };
    // A failure for one kind must not block the deletion of the others.
    for resource in resources {
        // As in Kubernetes, Pods keep their NetworkPolicies and configuration until they have stopped.
        if left.by_resource.contains_key(PODS) {
            break;
        }
        let api = Api::namespaced_with(client.clone(), namespace, &resource);
        let name = match resource.group.as_str() {
            "" => resource.plural,
            group => format!("{}.{group}", resource.plural),
        };
        let failed = |error| format!("{name}: {}", error_message(error));
        match delete_all(&api).await {
            Ok((remaining, refused)) => {
                left.failures.extend(refused.map(failed));
                if !remaining.items.is_empty() {
                    left.by_resource.insert(name, remaining);
                }
            }
            // The kind was removed, along with its objects.
            Err(Error::Api(status)) if status.code == 404 => {}
            Err(error) => left.failures.push(failed(error)),
        }
    }
    if left.is_empty() {
        let error = finalize(client, namespace).await.err();
        left.failures.extend(error.map(error_message));
    }
    left
}

/// Returns the kinds to purge, Pods first.
async fn namespaced_resources(client: &Client) -> Result<Vec<ApiResource>, Error> {
    let discovery = Discovery::new(client.clone()).run_aggregated().await?;
    let resources = discovery
        .groups()
        .flat_map(kube::discovery::ApiGroup::resources_by_stability);
    let fit = resources.filter(|(_, capabilities)| {
        capabilities.scope == Scope::Namespaced
            && capabilities.supports_operation(verbs::LIST)
            && capabilities.supports_operation(verbs::DELETE)
    });
    let mut resources: Vec<ApiResource> = fit.map(|(resource, _)| resource).collect();
    resources.sort_by_cached_key(|resource| {
        (
            resource.group.clone(),
            resource.plural != PODS,
            resource.plural.clone(),
        )
    });
    Ok(resources)
}

/// Deletes all objects of one kind. Returns those that remain, and the error if the server rejected
/// the deletion.
async fn delete_all(api: &Api<DynamicObject>) -> Result<(RemainingObjects, Option<Error>), Error> {
    let found = list_remaining(api).await?;
    let (terminating, undeleted): (Vec<&PartialObject>, _) =
        found.items.iter().partition(|head| head.meta.deleting);
    if terminating.len() == found.count {
        return Ok((found, None));
    }
    let refused = delete(api, None).await.err();
    if refused.is_some() {
        // A refusal ends the deletion of a collection. Delete individually, so that one protected
        // object does not block the rest.
        delete_each(api, &undeleted).await;
    }
    Ok((list_remaining(api).await?, refused))
}

async fn delete_each(api: &Api<DynamicObject>, objects: &[&PartialObject]) {
    for chunk in objects.chunks(CONCURRENCY) {
        let mut deletions = JoinSet::new();
        for object in chunk {
            let api = api.clone();
            let name = object.key.name.clone();
            deletions.spawn(async move {
                // Ignore this error: the caller already reports the error from deleting the whole
                // collection.
                delete(&api, Some(&name)).await.ok();
            });
        }
        while deletions.join_next().await.is_some() {}
    }
}

/// Deletes one object or all, subject to admission.
async fn delete(api: &Api<DynamicObject>, name: Option<&str>) -> Result<(), Error> {
    let collection = kube::core::Request::new(api.resource_url());
    let request = match name {
        Some(name) => collection.delete(name, &DeleteParams::background()),
        None => collection.delete_collection(&DeleteParams::background(), &ListParams::default()),
    };
    let options =
        json!({"propagationPolicy": "Background", DELETING_CONTROLLER: "namespace-controller"});
    let request = request
        .map_err(Error::BuildRequest)?
        .map(|_| options.to_string().into_bytes());
    api.clone()
        .into_client()
        .request_text(request)
        .await
        .map(drop)
}

/// Lists the remaining objects.
async fn list_remaining(api: &Api<DynamicObject>) -> Result<RemainingObjects, Error> {
    let page = ListParams::default().limit(LIST_LIMIT);
    let list = api.list_metadata(&page).await?;
    let items: Vec<PartialObject> = list
        .items
        .iter()
        .map(|o| PartialObject::from_metadata(&o.metadata))
        .collect();
    let more = list.metadata.remaining_item_count.unwrap_or(0);
    Ok(RemainingObjects {
        count: items.len() + usize::try_from(more).unwrap_or(0),
        items,
    })
}

/// Removes the `kubernetes` finalizer, as kube-controller-manager does. Other finalizers stay.
async fn finalize(client: &Client, namespace: &str) -> Result<(), Error> {
    let api = stoa_client::Api::<Namespace>::all(client.clone());
    let mut tries = 0;
    loop {
        let Some(mut object) = api.get_opt(namespace).await? else {
            return Ok(());
        };
        let spec = object.spec.get_or_insert_default();
        let finalizers = spec.finalizers.get_or_insert_default();
        finalizers.retain(|finalizer| finalizer != KUBERNETES_FINALIZER);
        tries += 1;
        let params = PostParams::default();
        let response = api.replace_subresource("finalize", namespace, &params, &object);
        match response.await {
            Err(Error::Api(status)) if status.code == 404 => return Ok(()),
            Err(Error::Api(status)) if status.code == 409 && tries < FINALIZE_ATTEMPTS => {}
            Ok(_) => return Ok(()),
            Err(error) => return Err(error),
        }
    }
}

fn error_message(error: Error) -> String {
    if let Error::Api(status) = error {
        return status.message;
    }
    error.to_string()
}
