//! `GET /api/v1/nodes/NAME/proxy/PAGE` serves the kubelet's read-only pages, and nothing else of the agent's API.

use axum::extract::State;
use axum::response::Response;
use http::{HeaderMap, Uri, header};
use serde::Deserialize;
use serde_json::json;
use stoa_manifests::wire::{KUBELET_PAGES, PODS_PAGE};
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::user::RequestAttributes;
use stoa_objects::{keys, object};

use super::agent_proxy;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::response;

#[derive(Deserialize)]
struct PlacedPodJson {
    spec: PlacedPodSpecJson,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct PlacedPodSpecJson {
    node_name: String,
}

/// Returns the narrower permission that also allows this request, if it is for a node's Pods.
pub(crate) fn pods_permission(proxy: &RequestAttributes, uri: &Uri) -> Option<RequestAttributes> {
    (page_name(uri) == &PODS_PAGE[1..]).then(|| RequestAttributes {
        subresource: "pods".to_owned(),
        ..proxy.clone()
    })
}

fn page_name(uri: &Uri) -> &str {
    let page = uri.path().splitn(7, '/').nth(6);
    page.unwrap_or_default().trim_end_matches('/')
}

pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    uri: Uri,
) -> Result<Response, StatusError> {
    let nodes = GroupResource::new("", "nodes");
    if info.verb != "get" {
        return Err(info.not_allowed());
    }
    // The name may be followed by the kubelet's port.
    let target = info.path.name.as_deref().unwrap_or_default();
    let name = target.split(':').next().unwrap_or_default();
    context.store().barrier().await?;
    let view = context.store().view();
    view.revision_of(&keys::object("", "nodes", None, name))
        .ok_or_else(|| StatusError::not_found(&nodes, name))?;
    let wanted = page_name(&uri);
    let (page, _) = KUBELET_PAGES
        .into_iter()
        .find(|(page, _)| page[1..] == *wanted)
        .ok_or_else(StatusError::no_such_resource)?;
    if page == PODS_PAGE {
        let is_there = |pod: PlacedPodJson| pod.spec.node_name == name;
        let prefix = keys::resource_prefix("", "pods");
        let pods = view.prefix(&prefix);
        let pods = pods.filter(|item| object::decode_as(&item.value).is_some_and(is_there));
        let items = Vec::from_iter(pods.map(|item| object::decode(&item)));
        return Ok(response::value(
            200,
            &json!({"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": items}),
        ));
    }
    let (head, body) = agent_proxy::call_agent(&context, name, (page, &HeaderMap::new()))
        .await?
        .into_parts();
    if !head.status.is_success() {
        let text = format!("agent {name:?} has no page {page} ({})", head.status);
        return Err(StatusError::unavailable(text));
    }
    let is_json = head
        .headers
        .get(header::CONTENT_TYPE)
        .is_some_and(|it| it == response::JSON);
    let media = if is_json {
        response::JSON
    } else {
        agent_proxy::METRICS_MEDIA
    };
    Ok(response::bytes(
        200,
        media,
        agent_proxy::read_response(&context, name, body).await?,
    ))
}
