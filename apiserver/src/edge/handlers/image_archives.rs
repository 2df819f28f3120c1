//! `imagearchives`: the archives of `stoa image load`, for agents that join later. A loaded name
//! holds for all namespaces, so only a permission for the whole cluster grants these routes.

use axum::body::Body;
use axum::extract::{Path, State};
use axum::response::Response;
use bytes::Bytes;
use stoa_manifests::wire::{ArchivedImage, ArchivedImageList};
use stoa_objects::status::StatusError;
use stoa_store::TxnOp;
use uuid::Uuid;

use crate::edge::archive_files;
use crate::edge::archive_files::images::{self, PREFIX};
use crate::edge::chunk_files::CHUNKS_MAX;
use crate::edge::context::ApiContext;
use crate::edge::extract::{ApiState, JsonBody, RequestInfo};
use crate::edge::store_txn::txn;
use crate::edge::transport::response;

/// Longer than a registry, a repository and a tag together.
const NAME_BYTES_MAX: usize = 512;

pub(crate) async fn show(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    refuse_dry_run(&info)?;
    respond(&context, list(&context, info.params.other("name")).await?)
}

pub(crate) async fn add(
    State(context): ApiState,
    info: RequestInfo,
    JsonBody(added): JsonBody<ArchivedImageList>,
) -> Result<Response, StatusError> {
    refuse_dry_run(&info)?;
    let puts = added.items.iter().map(put).collect::<Result<_, _>>()?;
    context.store().txn(txn(puts)).await?;
    respond(&context, added.items)
}

pub(crate) async fn remove(
    State(context): ApiState,
    info: RequestInfo,
) -> Result<Response, StatusError> {
    refuse_dry_run(&info)?;
    let name = info.params.other("name").unwrap_or_default();
    let items = list(&context, Some(name)).await?;
    if !items.is_empty() {
        let delete = TxnOp::Delete { key: key(name) };
        context.store().txn(txn(vec![delete])).await?;
    }
    respond(&context, items)
}

pub(super) fn refuse_dry_run(info: &RequestInfo) -> Result<(), StatusError> {
    if info.params.dry_run {
        return Err(StatusError::bad_request("images do not support dryRun"));
    }
    Ok(())
}

fn respond(context: &ApiContext, items: Vec<ArchivedImage>) -> Result<Response, StatusError> {
    let cluster = context.store().cluster_id().to_string();
    response::object(200, &ArchivedImageList { items, cluster })
}

async fn list(context: &ApiContext, name: Option<&str>) -> Result<Vec<ArchivedImage>, StatusError> {
    context.store().barrier().await?;
    let mut all = images::list(context);
    all.retain(|image| name.is_none_or(|name| image.name == name));
    Ok(all)
}

/// With the name's slashes, it would look like the key of an object.
fn key(name: &str) -> Bytes {
    format!("{PREFIX}{}", name.replace('/', "%2F")).into()
}

fn archive_id(text: &str) -> Result<Uuid, StatusError> {
    let invalid = |_cause| StatusError::bad_request(format!("archive: {text:?} is not a UUID"));
    text.parse().map_err(invalid)
}

fn put(image: &ArchivedImage) -> Result<TxnOp, StatusError> {
    archive_id(&image.archive)?;
    if image.chunks() > CHUNKS_MAX || image.name.len() > NAME_BYTES_MAX {
        return Err(StatusError::too_large(
            "the archive or its name is too large",
        ));
    }
    let value = serde_json::to_vec(image).map_err(StatusError::internal)?;
    Ok(TxnOp::Put {
        key: key(&image.name),
        value: value.into(),
    })
}

pub(crate) async fn transfer_chunk(
    State(context): ApiState,
    Path(archive): Path<String>,
    info: RequestInfo,
    body: Body,
) -> Result<Response, StatusError> {
    refuse_dry_run(&info)?;
    let archive = archive_id(&archive)?;
    info.omit_audited_bodies();
    let index = info.params.other("index").and_then(|it| it.parse().ok());
    let index = index.ok_or_else(|| StatusError::bad_request("index: expected a number"))?;
    let files = &context.image_files;
    let file = images::chunk_file(archive, index);
    if info.verb == "create" {
        let chunk = context
            .body_reader
            .receive(body, ArchivedImage::CHUNK_BYTES)
            .await?;
        files.write(&file, chunk).await.map_err(|error| {
            StatusError::internal(format!("the server cannot store the archive: {error}"))
        })?;
        return Ok(response::text(204, ""));
    }
    let chunk = match tokio::fs::read(files.path(&file)).await {
        Ok(chunk) => Some(chunk.into()),
        Err(_) if info.params.flag("local") => None,
        Err(_) => {
            let path = ArchivedImage::chunk_path(&archive.to_string(), index);
            archive_files::from_peers(&context, &path).await
        }
    };
    let chunk = chunk.ok_or_else(|| {
        StatusError::conflict_text(
            "no server that responds has its archive; run `stoa image load` again",
        )
    })?;
    Ok(response::bytes(200, "application/octet-stream", chunk))
}
