//! `uploadrequests` and `uploads/NAME/chunk`. `manifests/src/kinds/upload.rs` describes the protocol.
//!
//! The servers call each other with `local=true`, which confines a request to the one that gets it. With
//! an empty `sha256`, that server lists the chunks that it lacks.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use stoa_manifests::kinds::upload::{
    Upload, UploadChunk, UploadContent, UploadResponse, UploadSpec, UploadStatus,
};
use stoa_manifests::kinds::{GROUP, Task, VERSION};
use stoa_objects::selector::Selector;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, object};
use stoa_registry::authorize::agent_name;
use stoa_registry::read::ReadRevision;
use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::uploads::item_counter::{InvalidItem, ItemCounter};
use stoa_registry::uploads::{self, PLURAL};
use stoa_registry::verbs::upload_collection::CollectionCause;
use stoa_registry::write::WriteContext;
use stoa_store::StoreView;
use tokio::task::spawn_blocking;

use super::exec;
use crate::ambient;
use crate::edge::archive_files::uploads::UploadChunks;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::edge::transport::response;
use crate::engine::ApiEngine;
use crate::engine::write::WriteRequest;
use crate::flow_control::current;
use crate::reconcilers::uploads::collect;

/// `POST uploadrequests`.
pub(crate) async fn request(
    State(context): ApiState,
    Path(namespace): Path<String>,
    info: RequestInfo,
    JsonBody(mut spec): JsonBody<UploadSpec>,
) -> Result<Response, StatusError> {
    refuse_dry_run(&info)?;
    if spec.user.is_empty() {
        spec.user.clone_from(&info.user.name);
    }
    // A restore names the original sender, on whom the Upload's name depends.
    if spec.user != info.user.name && !exec::acts_for_any_user(&context, &info) {
        return Err(StatusError::forbidden_text(format!(
            "only {} and administrators may send an upload of that user",
            spec.user
        )));
    }
    response::object(200, &request_upload(&context, &namespace, &spec).await?)
}

/// `GET` and `POST` of `uploads/NAME/chunk`.
pub(crate) async fn transfer_chunk(
    State(context): ApiState,
    Path((namespace, name)): Path<(String, String)>,
    info: RequestInfo,
    body: Body,
) -> Result<Response, StatusError> {
    refuse_dry_run(&info)?;
    let upload = find_allowed(&context, &info, &namespace, &name).await?;
    info.omit_audited_bodies();
    if info.verb == "create" {
        receive_chunk(&context, &info, &upload, body).await
    } else {
        send_chunk(&context, &info, &upload).await
    }
}

/// Returns true for an agent's request for the object itself, which needs one of its tasks.
pub(super) fn is_read_by_agent(info: &RequestInfo) -> bool {
    let path = &info.path;
    (&*path.resource, &*path.group, &*path.version) == (PLURAL, GROUP, VERSION)
        && path.namespace.is_some()
        && path.subresource.is_none()
        && agent_name(&info.user).is_some()
}

pub(super) async fn read_as_agent(
    context: &ApiContext,
    info: &RequestInfo,
) -> Result<Response, StatusError> {
    let _permit = current::acquire_permit().await?;
    refuse_dry_run(info)?;
    let ("get", Some(name)) = (info.verb, &info.path.name) else {
        return Err(info.not_allowed());
    };
    let namespace = info.path.namespace.as_deref().unwrap_or_default();
    response::object(200, &*find_allowed(context, info, namespace, name).await?)
}

fn refuse_dry_run(info: &RequestInfo) -> Result<(), StatusError> {
    if info.params.dry_run {
        return Err(StatusError::bad_request("uploads do not support dryRun"));
    }
    Ok(())
}

/// Creates the Upload if it is new, and completes it if no chunk is missing.
async fn request_upload(
    context: &ApiContext,
    namespace: &str,
    spec: &UploadSpec,
) -> Result<UploadResponse, StatusError> {
    uploads::validate(spec)
        .map_err(|error| StatusError::bad_request(format!("invalid upload: {error}")))?;
    let name = uploads::name(spec);
    let view = context.engine.view(ReadRevision::Latest).await?;
    let upload = match context.uploads.at(&view).get(namespace, &name) {
        Ok(upload) => upload,
        Err(_not_found) => create(context, namespace, spec).await?,
    };
    renew(context, &upload).await?;

    let chunks = UploadChunks::new(context, &upload);
    let missing = chunks.missing().await.map_err(StatusError::internal)?;
    let is_complete = upload.status.as_ref().is_some_and(|status| status.complete);
    if missing.is_empty() && !is_complete {
        let items = match spec.content {
            UploadContent::Files => None,
            UploadContent::Items => Some(count_items(chunks, spec).await?),
        };
        update_status(context, &upload, |status| {
            status.complete = true;
            status.items = items;
            status.unused_since = Some(Time(ambient::now()));
        })
        .await?;
    }
    Ok(UploadResponse { name, missing })
}

async fn create(
    context: &ApiContext,
    namespace: &str,
    spec: &UploadSpec,
) -> Result<Arc<Upload>, StatusError> {
    let engine = &context.engine;
    let view = engine.store().view();
    let index = context.uploads.at(&view);
    if uploads::check_quota(&StagedTxn::new(view), &index, namespace, spec).is_err() {
        for _marks_then_deletes in 0..2 {
            Box::pin(collect(engine, namespace, CollectionCause::FullQuota)).await?;
        }
    }

    // Simultaneous requests to this server must not all take the same part of the quota.
    let _lock = engine.lock_quotas_in(namespace).await;
    let index = context
        .uploads
        .at(&engine.view(ReadRevision::Latest).await?);
    let plan = |staged: &mut StagedTxn, write: &mut WriteContext<'_>| {
        uploads::ensure_created(staged, write, &index, namespace, spec).map(|()| Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    Box::pin(engine.write(&request, &plan)).await?;

    let index = context
        .uploads
        .at(&engine.view(ReadRevision::Latest).await?);
    index.get(namespace, &uploads::name(spec))
}

/// Keeps an unused Upload while its sender works on it, however slow her link is.
async fn renew(context: &ApiContext, upload: &Upload) -> Result<(), StatusError> {
    let now = ambient::now();
    if !uploads::needs_renewal(upload, now) {
        return Ok(());
    }
    let restart = |status: &mut UploadStatus| status.unused_since = Some(Time(now));
    update_status(context, upload, restart).await
}

async fn update_status(
    context: &ApiContext,
    upload: &Upload,
    change: impl Fn(&mut UploadStatus) + Send + Sync,
) -> Result<(), StatusError> {
    let namespace = upload.namespace().unwrap_or_default();
    let plan = |staged: &mut StagedTxn, _: &mut WriteContext<'_>| {
        uploads::update_status(staged, &namespace, &upload.name_any(), &change).map(|_| Vec::new())
    };
    let request = WriteRequest::internal(ambient::now(), ambient::seed());
    Box::pin(context.engine.write(&request, &plan)).await?;
    Ok(())
}

async fn count_items(chunks: UploadChunks<'_>, spec: &UploadSpec) -> Result<u32, StatusError> {
    let invalid = |error: InvalidItem| StatusError::bad_request(format!("invalid upload: {error}"));
    let mut counter = ItemCounter::default();
    for chunk in &spec.chunks {
        counter.push(&chunks.read(chunk).await?).map_err(invalid)?;
    }
    counter.finish().map_err(invalid)
}

/// Returns the Upload, if the user may do with its content what the request does.
async fn find_allowed(
    context: &ApiContext,
    info: &RequestInfo,
    namespace: &str,
    name: &str,
) -> Result<Arc<Upload>, StatusError> {
    let view = context.engine.view(ReadRevision::Latest).await?;
    let found = context.uploads.at(&view).get(namespace, name);
    if let Some(agent) = agent_name(&info.user) {
        let engine = context.engine.clone();
        let names = [agent, namespace, name].map(str::to_owned);
        let search = move || {
            let [agent, namespace, name] = &names;
            is_named_on(&engine, &view, agent, namespace, name)
        };
        if !spawn_blocking(search)
            .await
            .map_err(StatusError::internal)??
        {
            return Err(StatusError::forbidden_text(format!(
                "no task of agent {agent:?} names upload {name:?}"
            )));
        }
        return found;
    }

    let upload = found?;
    let user = upload.spec.user.as_str();
    let is_private = upload.spec.content == UploadContent::Files || info.verb == "create";
    if is_private && user != info.user.name && !exec::acts_for_any_user(context, info) {
        return Err(StatusError::forbidden_text(format!(
            "upload {name:?} belongs to {user}, so only that user and administrators may use it"
        )));
    }
    Ok(upload)
}

/// Whether a task that is bound to the agent names the Upload.
fn is_named_on(
    engine: &ApiEngine,
    view: &StoreView,
    agent: &str,
    namespace: &str,
    name: &str,
) -> Result<bool, StatusError> {
    let tasks = engine.registry().by_plural(GROUP, "tasks");
    let tasks = tasks.ok_or_else(StatusError::no_such_resource)?;
    let selector = Selector::parse("", &format!("spec.agent={agent}"), &tasks)?;
    let candidates = engine.candidates(view, (&tasks, Some(namespace)), &selector);
    let candidates = candidates.unwrap_or_else(|| {
        let prefix = keys::object(GROUP, "tasks", Some(namespace), "");
        view.keys(&prefix).map(|(key, _)| key).collect()
    });

    let items = candidates.iter().filter_map(|key| view.get(key));
    let mut specs = items
        .filter(|item| String::from_utf8_lossy(object::stored_json(item)).contains(name))
        .filter_map(|item| Some(object::decode_as::<Task>(&item.value)?.spec));
    Ok(specs.any(|spec| {
        let submission = spec.submission.unwrap_or_default();
        let named = [submission.files.as_deref(), submission.items.as_deref()];
        spec.agent.as_deref() == Some(agent) && named.contains(&Some(name))
    }))
}

fn requested_chunk<'a>(
    info: &RequestInfo,
    upload: &'a Upload,
) -> Result<&'a UploadChunk, StatusError> {
    let hash = info.params.other("sha256").unwrap_or_default();
    let found = upload.spec.chunks.iter().find(|chunk| chunk.sha256 == hash);
    found.ok_or_else(|| StatusError::bad_request("sha256: expected that of a chunk of the upload"))
}

async fn receive_chunk(
    context: &ApiContext,
    info: &RequestInfo,
    upload: &Upload,
    body: Body,
) -> Result<Response, StatusError> {
    let chunk = requested_chunk(info, upload)?;
    let reader = &context.body_reader;
    let bytes = reader.receive(body, Upload::CHUNK_BYTES_MAX).await?;
    let hashed = bytes.clone();
    let hash = spawn_blocking(move || uploads::sha256(&hashed)).await;
    if bytes.len() != chunk.bytes as usize || hash.map_err(StatusError::internal)? != chunk.sha256 {
        return Err(StatusError::bad_request(
            "the chunk does not have its size and SHA-256; has a file changed while it was sent?",
        ));
    }

    let chunks = UploadChunks::new(context, upload);
    if info.params.flag("local") {
        chunks.write_local(chunk, bytes).await?;
    } else {
        renew(context, upload).await?;
        chunks.write(chunk, bytes).await?;
    }
    Ok(response::text(204, ""))
}

async fn send_chunk(
    context: &ApiContext,
    info: &RequestInfo,
    upload: &Upload,
) -> Result<Response, StatusError> {
    let chunks = UploadChunks::new(context, upload);
    let is_local = info.params.flag("local");
    if is_local && info.params.other("sha256").is_none_or(str::is_empty) {
        return response::object(200, &chunks.lacking().await.map_err(StatusError::internal)?);
    }

    let chunk = requested_chunk(info, upload)?;
    let bytes = if is_local {
        let found = chunks.read_local(chunk).await;
        found.ok_or_else(|| StatusError::conflict_text("this server lacks the chunk"))?
    } else {
        chunks.read(chunk).await?
    };
    Ok(response::bytes(200, "application/octet-stream", bytes))
}
