//! The verbs of every stored kind: checks the verb, then calls the engine or starts a watch.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::Response;
use http::{HeaderMap, header};
use stoa_objects::body::RawBody;
use stoa_objects::managed::field_manager;
use stoa_objects::registry::{ResourceDescriptor, ResourceOrigin};
use stoa_objects::status::StatusError;
use stoa_objects::{discovery, keys};
use stoa_registry::authorize::agent_name;

use super::{aggregation, reviews, uploads, view, watch};
use crate::ambient;
use crate::call::{EngineReply, RequestVerb, ResourceCall};
use crate::edge::audit::AuditRecord;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, RequestInfo};
use crate::edge::transport::in_process_client::InProcessRequest;
use crate::edge::transport::list_response::ListEncoder;
use crate::edge::transport::negotiate::{self, Representation, ResponseKind, header_text};
use crate::edge::transport::response::{self, ResponseFormat};
use crate::edge::transport::websocket;
use crate::flow_control::{current, flow_name};
use crate::scope::ReadScope;
use crate::server_annotations::ServerAnnotations;

/// Handles a request that no route of its own has.
pub(crate) async fn handle(
    State(context): ApiState,
    info: RequestInfo,
    request: Request,
) -> Result<Response, StatusError> {
    if uploads::is_read_by_agent(&info) {
        return Box::pin(uploads::read_as_agent(&context, &info)).await;
    }
    if info.params.flag("view") {
        if !matches!(info.verb, "list" | "watch") || info.path.name.is_some() {
            return Err(view::unavailable());
        }
        let resource = find_resource(&context, &info)?;
        return Box::pin(view::handle(&context, info, resource, request)).await;
    }

    let resource = match find_resource(&context, &info) {
        Ok(resource) => without_needless_conversion(resource, &info, &request),
        Err(failure) => {
            return Box::pin(aggregation::forward_or(&context, info, request, failure)).await;
        }
    };
    if info.verb == "watch" {
        return start_watch(&context, info, resource, &request);
    }

    let _permit = current::acquire_permit().await?;
    let limit = context.limits.request_timeout;
    let call = Box::pin(call(&context, info, resource, request));
    let late = || StatusError::timeout("the request took too long; its outcome is unknown");
    tokio::time::timeout(limit, call)
        .await
        .map_err(|_elapsed| late())?
}

/// The garbage collector reads the metadata of every kind, and no deletion with dependents ends before it
/// has. A conversion cannot change what it reads, so a webhook that is down must not hold it up.
fn without_needless_conversion(
    resource: Arc<ResourceDescriptor>,
    info: &RequestInfo,
    request: &Request,
) -> Arc<ResourceDescriptor> {
    if resource.webhook().is_none()
        || !info.user.is_system()
        || request.method() != http::Method::GET
    {
        return resource;
    }
    let accept = header_text(request.headers(), header::ACCEPT);
    match negotiate::accept(accept, ResponseKind::Watch) {
        Ok((_, Representation::Partial)) => Arc::new(ResourceDescriptor {
            crd_versions: None,
            ..ResourceDescriptor::clone(&resource)
        }),
        Ok(_) | Err(_) => resource,
    }
}

/// Stoa's own parts read those annotations: the controllers, the agents, `why` and the console.
fn hidden_annotations(
    resource: &ResourceDescriptor,
    info: &RequestInfo,
    request: &Request,
) -> ServerAnnotations {
    let is_own_part = info.user.is_system()
        || agent_name(&info.user).is_some()
        || request.extensions().get::<InProcessRequest>().is_some()
        || info.grant.authentication().session().is_some();
    if is_own_part {
        ServerAnnotations::default()
    } else {
        ServerAnnotations::of(resource)
    }
}

/// Returns the resource if it is served at this path with this verb.
fn find_resource(
    context: &ApiContext,
    info: &RequestInfo,
) -> Result<Arc<ResourceDescriptor>, StatusError> {
    let RequestInfo { path, verb, .. } = info;
    let registry = context.engine.registry();
    let resource = registry
        .lookup(&path.group, &path.version, &path.resource)
        .ok_or_else(StatusError::no_such_resource)?;
    let everywhere = matches!(*verb, "list" | "watch" | "deletecollection");
    let scoped = match &path.namespace {
        Some(_) => resource.namespaced,
        None => !resource.namespaced || path.name.is_none() && everywhere,
    };
    let known = path
        .subresource
        .as_deref()
        .is_none_or(|sub| resource.has_subresource(sub));
    if !scoped || !known {
        return Err(StatusError::no_such_resource());
    }
    let served = match &path.subresource {
        Some(sub) => discovery::subresource_verbs(sub).contains(verb),
        // POST needs a collection, PUT and PATCH need an object.
        None => {
            let named = path.name.is_some();
            let fits = if *verb == "create" {
                !named
            } else {
                named || !matches!(*verb, "update" | "patch")
            };
            fits && resource.serves(verb)
        }
    };
    if !served {
        return Err(resource.not_allowed(verb));
    }
    Ok(resource)
}

fn start_watch(
    context: &ApiContext,
    info: RequestInfo,
    resource: Arc<ResourceDescriptor>,
    request: &Request,
) -> Result<Response, StatusError> {
    let hidden = hidden_annotations(&resource, &info, request);
    let RequestInfo {
        user,
        path,
        mut params,
        grant,
        ..
    } = info;
    let accept = header_text(request.headers(), header::ACCEPT);
    let (_, representation) = negotiate::accept(accept, ResponseKind::Watch)?;
    let call = websocket::upgrade_request(request)?;
    let permit = context.watches.try_acquire(flow_name(&user))?;
    if let Some(name) = &path.name {
        // The old `/watch/.../NAME`, and GET of a name with `watch=true`.
        let comma = if params.field_selector.is_empty() {
            ""
        } else {
            ","
        };
        params.field_selector += &format!("{comma}metadata.name={name}");
    }
    let watch_request = watch::WatchRequest {
        scope: ReadScope::new(&resource, grant.attributes()).hiding(hidden),
        resource,
        namespace: path.namespace,
        params,
        representation,
        permit,
        guard: context.reauthorizer.register(grant),
    };
    let response = watch::start(watch_request, &context.engine, context.hub.clone())?;
    Ok(match call {
        Some(call) => call.serve(response, context.limits.header_timeout),
        None => response,
    })
}

async fn call(
    context: &ApiContext,
    info: RequestInfo,
    resource: Arc<ResourceDescriptor>,
    request: Request,
) -> Result<Response, StatusError> {
    if let Some(row) = reviews::find(info.verb, &info.path) {
        return reviews::handle(context, &info, &resource, row, request).await;
    }
    let hidden = hidden_annotations(&resource, &info, &request);
    let RequestInfo {
        user,
        path,
        mut params,
        verb,
        grant,
        audit: record,
    } = info;
    let verb = engine_verb(verb)
        .ok_or_else(|| StatusError::method_not_allowed(&resource.group_resource(), verb))?;
    let form = response_kind(verb);
    let (encoding, representation) =
        negotiate::accept(header_text(request.headers(), header::ACCEPT), form)?;
    params.client_name = client_name(verb, request.headers());
    params.is_kubectl_drain = (request.headers().get("kubectl-command"))
        .is_some_and(|command| command == "kubectl drain");
    let gzip = negotiate::accepts_gzip(header_text(request.headers(), header::ACCEPT_ENCODING));
    let annotations = record.as_ref().map(AuditRecord::annotations);
    let body = read_body(context, verb, &resource, request).await?;
    if let Some(record) = &record
        && !matches!(verb, RequestVerb::Get | RequestVerb::List)
    {
        record.set_request_body(&body.bytes);
    }
    let reader = (verb == RequestVerb::Get).then(|| user.clone());
    let call = ResourceCall {
        verb,
        resource: Arc::clone(&resource),
        namespace: path.namespace,
        name: path.name,
        subresource: path.subresource,
        params: params.clone(),
        user,
        body,
        now: ambient::now(),
        seed: ambient::seed(),
        runs_admission: true,
        annotations: annotations.unwrap_or_default(),
    };
    let format = ResponseFormat {
        resource: &resource,
        params: &params,
        encoding,
        representation,
    };
    current::reserve_decoding(decoded_bytes(context, &call)).await?;
    let mut reply = context.engine.call(call).await?;
    // A write has happened by now, so it must get its response.
    if matches!(verb, RequestVerb::Get | RequestVerb::List) {
        current::check_unread()?;
    }
    let scope = || ReadScope::new(&resource, grant.attributes()).hiding(hidden);
    if let EngineReply::Object { object, .. } = &mut reply {
        hidden.remove_from_response(object);
    }
    if let Some(user) = &reader
        && let EngineReply::Object { object, .. } = &mut reply
    {
        scope().check(object)?;
        let authorizer = context.engine.authorizer();
        authorizer.redact_pool(user, grant.attributes(), object)?;
    }
    if let Some(record) = &record
        && let EngineReply::Object { code, object, .. } = &reply
        && *code == 201
    {
        record.set_created_name(object);
    }
    let EngineReply::List(mut list) = reply else {
        return response::reply(reply, format);
    };
    let limit = context.limits.request_timeout;
    let rest = context.engine.take_rest(&resource, &mut list);
    ListEncoder::new(&resource, scope(), format).respond(list, rest, format, gzip, limit)
}

/// A write decodes its body and the object that it changes.
fn decoded_bytes(context: &ApiContext, call: &ResourceCall) -> usize {
    let mut bytes = call.body.bytes.len();
    if call.verb != RequestVerb::Get
        && let Some(name) = &call.name
    {
        let key = keys::for_object(&call.resource, call.namespace.as_deref(), name);
        bytes += context.store().view().size(&key).unwrap_or(0);
    }
    bytes
}

const fn response_kind(verb: RequestVerb) -> ResponseKind {
    match verb {
        RequestVerb::List | RequestVerb::DeleteCollection => ResponseKind::List,
        RequestVerb::Get
        | RequestVerb::Create
        | RequestVerb::Update
        | RequestVerb::Patch
        | RequestVerb::Delete => ResponseKind::Object,
    }
}

/// Returns the client's program name, which becomes the field manager if the request names none.
fn client_name(verb: RequestVerb, headers: &HeaderMap) -> String {
    match verb {
        RequestVerb::Create | RequestVerb::Update | RequestVerb::Patch => {
            field_manager::program_name(
                header_text(headers, header::USER_AGENT).unwrap_or_default(),
            )
        }
        RequestVerb::Get
        | RequestVerb::List
        | RequestVerb::Delete
        | RequestVerb::DeleteCollection => String::new(),
    }
}

fn engine_verb(verb: &str) -> Option<RequestVerb> {
    const ALL: [RequestVerb; 7] = [
        RequestVerb::Get,
        RequestVerb::List,
        RequestVerb::Create,
        RequestVerb::Update,
        RequestVerb::Patch,
        RequestVerb::Delete,
        RequestVerb::DeleteCollection,
    ];
    ALL.into_iter().find(|one| one.as_str() == verb)
}

async fn read_body(
    context: &ApiContext,
    verb: RequestVerb,
    resource: &ResourceDescriptor,
    request: Request,
) -> Result<RawBody, StatusError> {
    let content_type = header_text(request.headers(), header::CONTENT_TYPE);
    let media = match verb {
        RequestVerb::Get | RequestVerb::List => return Ok(RawBody::default()),
        RequestVerb::Patch => negotiate::patch_media(content_type, resource.patch_types())?,
        // Options may be protobuf for every kind, objects only for built-in ones.
        RequestVerb::Delete | RequestVerb::DeleteCollection => {
            negotiate::typed_media(content_type)?
        }
        RequestVerb::Create | RequestVerb::Update if resource.origin == ResourceOrigin::BuiltIn => {
            negotiate::typed_media(content_type)?
        }
        RequestVerb::Create | RequestVerb::Update => negotiate::body_media(content_type)?,
    };
    let bytes = context
        .body_reader
        .receive(request.into_body(), context.limits.body_bytes)
        .await?;
    Ok(RawBody { bytes, media })
}
