//! `GET /stoa/v1/snapshot`: the whole store at one revision, as a file.

use axum::body::Body;
use axum::response::Response;
use futures::stream;
use http::{HeaderName, HeaderValue, Method};
use objects::status::StatusError;

use crate::edge::context::ApiContext;
use crate::edge::transport::response;

const REVISION: HeaderName = HeaderName::from_static("stoa-revision");

/// Sends a snapshot that contains every write acknowledged before the request.
pub(crate) async fn snapshot(
    context: &ApiContext,
    method: &Method,
) -> Result<Response, StatusError> {
    context.store().barrier().await?;
    let backup = context.store().backup();
    let revision = HeaderValue::from(backup.revision());
    let body = if *method == Method::HEAD {
        Body::empty()
    } else {
        // Each chunk is produced when the connection can take it. Readers detect a truncated file.
        Body::from_stream(stream::iter(backup))
    };
    let mut response = response::bytes(200, "application/octet-stream", body);
    response.headers_mut().insert(REVISION, revision);
    Ok(response)
}
