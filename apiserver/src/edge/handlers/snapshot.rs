//! `GET /stoa/v1/snapshot`: the whole store at one revision, as a file.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::Response;
use futures::stream;
use http::{HeaderName, HeaderValue};
use stoa_objects::status::StatusError;

use crate::edge::extract::ApiState;
use crate::edge::snapshots::keys;
use crate::edge::transport::response;

const REVISION: HeaderName = HeaderName::from_static("stoa-revision");

/// Sends a snapshot that contains every write acknowledged before the request. A stale one has
/// only what this server has applied, and needs no quorum.
pub(crate) async fn snapshot(
    State(context): ApiState,
    Query(query): Query<BTreeMap<String, String>>,
) -> Result<Response, StatusError> {
    if query.get("stale").is_none_or(|stale| stale != "true") {
        context.store().barrier().await?;
        // A cluster that cannot write, for example on a full disk, still gets its snapshot.
        Box::pin(keys::ensure(&context)).await.ok();
    }
    let backup = context.store().backup();
    let attachment = keys::local(&context).map(|key| keys::attachment(&context, &key));
    let attachment = attachment.transpose().map_err(StatusError::internal)?;
    let revision = HeaderValue::from(backup.view().revision());
    // Each chunk is produced when the connection can take it. Readers detect a truncated file.
    let body = Body::from_stream(stream::iter(backup.into_chunks(attachment)));
    let mut response = response::bytes(200, "application/octet-stream", body);
    response.headers_mut().insert(REVISION, revision);
    Ok(response)
}
