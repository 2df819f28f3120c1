//! Routes for Stoa's own endpoints, which bypass the generic resource handlers: transactions, join,
//! heartbeats, members, tokens, tunnels, task configuration, and requests that are proxied to
//! agents.

use std::sync::Arc;

use axum::extract::Request;
use axum::response::Response;
use http::header;
use serde::de::DeserializeOwned;
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::value_budget::BATCH_VALUES_MAX;
use stoa_objects::body::{BodyMediaType, RawBody};
use stoa_objects::managed::field_manager;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::status::{GroupResource, StatusError};

use super::exec::{self, usage};
use super::resources::{RequestInfo, header_text};
use super::{
    agent_config, agent_images, agent_proxy, ca_rotation, claim_transfer, csi, gpus, heartbeat,
    image_archives, ingress_secrets, inventory, join, kept_runs, manifest_review, mesos_access,
    node_proxy, pod_proxy, run_history, sandbox_files, saved_logs, scores, search, self_service,
    server_load, token_request, top, usage_history, variables,
};
use crate::call::TransactionCall;
use crate::edge::audit::AuditRecord;
use crate::edge::auth::cert_rotation;
use crate::edge::auth::join_tokens;
use crate::edge::context::ApiContext;
use crate::edge::transport::in_process_client::InProcessRequest;
use crate::edge::transport::negotiate::{self, ResponseKind};
use crate::edge::transport::request_info::ResourcePath;
use crate::edge::transport::response::{self, ResponseFormat};
use crate::edge::transport::tunnels;
use crate::{ambient, members};

/// Cluster-scoped resources and subresources of `stoa.dev` that have their own handlers. Discovery
/// does not list them.
pub const CLUSTER_ROUTES: [&str; 35] = [
    "transactions",
    "join",
    "jointokens",
    "consolelinks",
    "consolesessions",
    "selfnamespaces",
    "sealedvariables",
    "search",
    "gpus",
    "manifestreviews",
    "authorities",
    "heartbeats",
    "members",
    "splits",
    "overview",
    "problems",
    "queue",
    "datakeys",
    "serverloads",
    "storedbytes",
    "imagearchives",
    "imagearchives/chunk",
    "agents/heartbeat",
    "agents/inventory",
    "agents/keptruns",
    "agents/logtails",
    "agents/token",
    "agents/line",
    "agents/relay",
    "agents/metrics",
    "agents/images",
    "agents/config",
    "agents/csi",
    "agents/ingresssecrets",
    "agents/mesosaccess",
];

/// Returns true if this module routes the path.
pub(crate) fn serves(path: &ResourcePath) -> bool {
    if is_token_request(path) {
        return true;
    }
    let is_at = |route: &&str| match route.split_once('/') {
        Some((resource, sub)) => {
            path.resource == resource && path.subresource.as_deref() == Some(sub)
        }
        None => path.resource == *route,
    };
    let is_ours = path.group == GROUP
        && path.version == stoa_manifests::kinds::VERSION
        && CLUSTER_ROUTES.iter().any(is_at);
    is_ours
        || agent_proxy::subresource(path).is_some()
        || exec::required_verb(path).is_some()
        || sandbox_files::page(path).is_some()
        || run_history::part(path).is_some()
        || claim_transfer::direction(path).is_some()
        || usage::serves(path)
        || path.is_proxy()
        || top::serves(path)
        || scores::serves(path)
}

fn is_token_request(path: &ResourcePath) -> bool {
    let ResourcePath {
        group,
        version,
        resource,
        subresource,
        ..
    } = path;
    (&**group, &**version, &**resource) == ("", "v1", "serviceaccounts")
        && subresource.as_deref() == Some("token")
}

/// Dispatches a request to the handler of its endpoint.
pub(crate) async fn handle(
    context: &Arc<ApiContext>,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let path = &info.path;
    if is_token_request(path) {
        return token_request::handle(context, info, request).await;
    }
    if usage::serves(path) && path.name.is_some() {
        return usage_history::handle(context, &info).await;
    }
    if usage::serves(path) {
        return usage::handle(context, &info).await;
    }
    if scores::serves(path) {
        return scores::handle(context, &info).await;
    }
    if top::serves(path) {
        return top::handle(context, &info).await;
    }
    if path.is_proxy() && path.resource == "nodes" {
        return node_proxy::handle(context, &info, request.uri()).await;
    }
    if let Some(direction) = claim_transfer::direction(path) {
        return Box::pin(claim_transfer::handle(context, info, direction, request)).await;
    }
    if let Some(part) = run_history::part(path) {
        return Box::pin(run_history::handle(context, part, info, request)).await;
    }
    // Only tasks, Pods and Services are namespaced. A permission in a namespace must not grant access
    // to the other endpoints.
    if path.namespace.is_some() != (path.resource == "tasks" || path.is_pod() || path.is_proxy()) {
        return Err(StatusError::no_such_resource());
    }
    if path.is_proxy() {
        return pod_proxy::handle(context, info, request).await;
    }
    if let Some(subresource) = agent_proxy::subresource(path).filter(|one| one.verb == info.verb) {
        return agent_proxy::handle(context, subresource, info, request).await;
    }
    if exec::required_verb(path).is_some() {
        return exec::handle(context, info, request).await;
    }
    if sandbox_files::page(path).is_some() {
        return sandbox_files::handle(context, info).await;
    }
    handle_cluster_route(context, info, request).await
}

/// Handles one of [`CLUSTER_ROUTES`].
async fn handle_cluster_route(
    context: &Arc<ApiContext>,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let path = &info.path;
    let name = path.name.as_deref();
    let sub = path.subresource.as_deref();
    match (info.verb, path.resource.as_str(), name, sub) {
        ("create", "transactions", None, None) => transaction(context, info, request).await,
        ("create", "join", None, None) => join::handle(context, &info.user, request).await,
        ("create", "jointokens", None, None) => join_tokens::create(context, request).await,
        (_, "consolelinks" | "consolesessions" | "selfnamespaces", _, _) => {
            self_service::handle(context, &info, request).await
        }
        ("create", "sealedvariables", None, None) => {
            variables::seal(context, &info.user, request).await
        }
        ("list", "gpus", None, None) => gpus::list(context).await,
        ("list", "search", None, None) => search::handle(context, info).await,
        ("create", "manifestreviews", None, None) => {
            manifest_review::handle(context, request).await
        }
        (_, "imagearchives", _, _) => image_archives::handle(context, &info, request).await,
        (_, "authorities", _, _) => ca_rotation::handle(context, &info, request).await,
        (_, "agents", _, _) => handle_agent_route(context, info, request).await,
        ("list", "heartbeats", None, None) => heartbeat::ages(context).await,
        ("create", "datakeys", None, None) => rotate_data_key(context).await,
        ("list", "serverloads", None, None) => server_load::list(context, &info).await,
        ("list", "storedbytes", None, None) => server_load::list_stored_bytes(context).await,
        ("list", "members", None, None) => list_members(context).await,
        ("create", "members", Some(name), Some(change @ ("promote" | "transfer"))) => {
            change_member(context, name, change).await
        }
        ("delete", "members", Some(name), None) => change_member(context, name, "remove").await,
        ("create", "splits", None, None) => resolve_splits(context, request).await,
        _ => Err(not_allowed(&info)),
    }
}

async fn handle_agent_route(
    context: &Arc<ApiContext>,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let path = &info.path;
    match (info.verb, path.name.as_deref(), path.subresource.as_deref()) {
        ("create", Some(agent), Some("heartbeat")) => {
            heartbeat::handle(context, agent, request).await
        }
        ("create", Some(agent), Some("inventory")) => {
            inventory::handle(context, agent, request).await
        }
        ("create", Some(_), Some("keptruns")) => kept_runs::handle(context, request).await,
        ("create", Some(agent), Some("logtails")) => {
            saved_logs::save(context, agent, request).await
        }
        ("create", Some(agent), Some("token")) => {
            join_tokens::create_for_agent(context, agent).await
        }
        ("create", Some(agent), Some("config")) => {
            agent_config::handle(context, agent, &info.user, request).await
        }
        ("create", Some(agent), Some("csi")) => {
            agent_config::refuse_borrowed(context, agent)?;
            csi::handle(context, agent, &info.user, request).await
        }
        ("create", Some(agent), Some("ingresssecrets")) => {
            agent_config::refuse_borrowed(context, agent)?;
            ingress_secrets::handle(context, agent, &info.user, request).await
        }
        ("create", Some(agent), Some("mesosaccess")) => {
            mesos_access::handle(context, agent, &info.user, request).await
        }
        ("get", Some(agent), Some("line")) => {
            let agent = agent.to_owned();
            tunnels::handle(context, &agent, info, &request)
        }
        ("get", Some(agent), Some("relay")) => {
            tunnels::relay::handle(context, agent, &info, request).await
        }
        ("get", Some(agent), Some("metrics")) => agent_proxy::metrics(context, agent).await,
        ("create" | "get" | "delete", Some(agent), Some("images")) => {
            let agent = agent.to_owned();
            agent_images::handle(context, info, &agent, request).await
        }
        _ => Err(not_allowed(&info)),
    }
}

fn not_allowed(info: &RequestInfo) -> StatusError {
    let resource = GroupResource::new(&info.path.group, &info.path.resource);
    StatusError::method_not_allowed(&resource, info.verb)
}

async fn transaction(
    context: &ApiContext,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    let accept = header_text(request.headers(), header::ACCEPT);
    let (encoding, representation) = negotiate::accept(accept, ResponseKind::Plain)?;
    let media = negotiate::body_media(header_text(request.headers(), header::CONTENT_TYPE))?;
    let mut params = info.params.clone();
    let agent = header_text(request.headers(), header::USER_AGENT);
    params.client_name = field_manager::program_name(agent.unwrap_or_default());
    let limit = context.limits.transaction_bytes;
    let is_in_process = request.extensions().get::<InProcessRequest>().is_some();
    let record = request.extensions().get::<AuditRecord>().cloned();
    let bytes = context.body_reader.read(request.into_body(), limit).await?;
    let annotations = record.as_ref().map(AuditRecord::annotations);
    let body = RawBody { bytes, media };
    let call = TransactionCall {
        is_in_process,
        user: info.user.clone(),
        body,
        params,
        now: ambient::now(),
        seed: ambient::seed(),
        runs_admission: true,
        annotations: annotations.unwrap_or_default(),
    };
    let late = || StatusError::timeout("the transaction took too long; its outcome is unknown");
    if let Some(record) = &record {
        record.omit_bodies();
    }
    let run = context
        .engine
        .audited_transaction(call, |bundle, registry| {
            if let Some(record) = &record {
                record.record_transaction(bundle, registry);
            }
        });
    let reply = tokio::time::timeout(context.limits.request_timeout, run)
        .await
        .map_err(|_elapsed| late())??;
    if let Some(record) = &record {
        record.record_results(&reply);
    }
    let resource = ResourceDescriptor::default();
    response::reply(
        reply,
        ResponseFormat {
            resource: &resource,
            params: &info.params,
            encoding,
            representation,
        },
    )
}

/// Reads the body as JSON of this type.
pub(crate) async fn read_json<T: DeserializeOwned>(
    context: &ApiContext,
    request: Request,
) -> Result<T, StatusError> {
    let media = negotiate::body_media(header_text(request.headers(), header::CONTENT_TYPE))?;
    let bytes = context
        .body_reader
        .read(request.into_body(), context.limits.body_bytes)
        .await?;
    if media != BodyMediaType::Json {
        return Err(StatusError::unsupported_media(&["application/json"]));
    }
    stoa_objects::body::check_values(&bytes, BATCH_VALUES_MAX)?;
    let wrong = |error| StatusError::bad_request(format!("cannot parse the request body: {error}"));
    codec::from_slice(&bytes).map_err(wrong)
}

async fn rotate_data_key(context: &ApiContext) -> Result<Response, StatusError> {
    let rotated = context
        .engine
        .rotate_data_key(ambient::now(), ambient::seed())
        .await?;
    // The old root key may be removed next, and every later CA rotation reads this record.
    if let Some(stored) = cert_rotation::read_rotation(context)
        && let Ok(rotation) = &stored.content
    {
        cert_rotation::write_rotation(context, rotation, Some(stored.revision)).await?;
    }
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "message": format!("data key {} encrypts {} objects", rotated.key, rotated.objects),
        "details": {"group": "stoa.dev", "kind": "datakeys", "name": rotated.key.to_string()},
    });
    Ok(response::value(201, &status))
}

async fn list_members(context: &ApiContext) -> Result<Response, StatusError> {
    let store = context.store();
    let all = store.members().await?;
    let list = members::list(&all, &store.status().name, &store.undecided_splits());
    Ok(response::value(200, &list))
}

async fn resolve_splits(context: &ApiContext, request: Request) -> Result<Response, StatusError> {
    let members::SplitDecision { keep } = read_json(context, request).await?;
    let resolved = context.store().resolve_splits(keep);
    resolved.map_err(|refusal| StatusError::conflict_text(refusal.to_string()))?;
    let status = json!({"kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success"});
    Ok(response::value(200, &status))
}

async fn change_member(
    context: &ApiContext,
    name: &str,
    change: &str,
) -> Result<Response, StatusError> {
    let store = context.store();
    let all = store.members().await?;
    let member = members::find(&all, name)?;
    match change {
        "promote" => store.promote(member.id).await?,
        "transfer" => store.transfer(member.id).await?,
        _ => store.remove(member.id).await?,
    }
    let status = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success",
        "details": {"group": "stoa.dev", "kind": "members", "name": name},
    });
    Ok(response::value(200, &status))
}
