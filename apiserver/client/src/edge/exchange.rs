//! Raw HTTP requests and responses.

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::BodyExt;
use kube::client::Body;

use crate::error::{ApiRequestError, FailureStatus};

/// Sends a request and returns the response without reading its body.
///
/// # Errors
/// The server rejects the request or does not respond.
pub async fn open(
    client: &kube::Client,
    request: Request<Body>,
) -> Result<Response<Body>, ApiRequestError> {
    let response = client.send(request).await?;
    if response.status().is_success() {
        return Ok(response);
    }
    let code = response.status().as_u16();
    let body = read_body(response).await?;
    Err(FailureStatus::from_response(code, &body).into())
}

/// Reads a whole body.
///
/// # Errors
/// The connection broke.
pub async fn read_body(response: Response<Body>) -> Result<Bytes, ApiRequestError> {
    let body = response.into_body().collect().await;
    Ok(body?.to_bytes())
}
