//! Applies a user's rate limit, and runs the rest of the request within their share of the server.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;
use futures::FutureExt;
use stoa_objects::status::StatusError;
use tracing::{Instrument, Span};

use super::observe::RequestTrace;
use crate::edge::extract::{ApiState, Caller};
use crate::edge::metrics::RequestLabels;
use crate::edge::transport::in_process_client::RateLimitExemption;

/// An anonymous client has no share, and reaches only cheap routes.
pub(super) async fn layer(
    State(context): ApiState,
    request: Request,
    next: Next,
) -> Result<Response, StatusError> {
    let extensions = request.extensions();
    let user = extensions
        .get::<Caller>()
        .and_then(|caller| caller.user.as_ref());
    let Some((user, labels)) = user.zip(extensions.get::<RequestLabels>()) else {
        return Ok(next.run(request).await);
    };
    let work = if extensions.get::<RateLimitExemption>().is_some() {
        context.flows.admit(user, labels.route(), None)?
    } else {
        context.admit(user, labels.route())?
    };

    // Long work moves to another task, which must keep the span.
    let trace = extensions.get::<RequestTrace>();
    let span = trace.map_or_else(Span::none, |trace| trace.span.clone());
    work.run(next.run(request).map(Ok).instrument(span).boxed())
        .await
}
