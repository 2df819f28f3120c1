//! Sends a response that is computed again when its objects change: a view or the overview.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use stoa_objects::status::StatusError;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};

use super::watch;
use crate::edge::auth::reauthorizer::ReauthorizationGuard;
use crate::edge::context::ApiContext;
use crate::edge::extract::RequestInfo;
use crate::edge::transport::{response, websocket};
use crate::flow_control::{current, flow_name};

/// The shortest time between two messages of a watch.
const INTERVAL: Duration = Duration::from_millis(100);

/// A response that can be computed again.
pub(crate) trait LiveSource: Send + 'static {
    /// Returns the next line, or `None` if it has nothing new. The first call returns a line.
    fn next_line(&mut self) -> impl Future<Output = Result<Option<Bytes>, StatusError>> + Send;

    /// Completes when there may be something new.
    fn changed(&mut self) -> impl Future<Output = ()> + Send;
}

/// Responds with the first line of a source, and for a watch with all further ones. A watch also
/// ends, without an error, when the permission of one of `guards` is lost.
///
/// # Errors
/// 429 if too many are open, or the error of the first line.
pub(crate) async fn respond<S: LiveSource>(
    context: &Arc<ApiContext>,
    (info, request): (RequestInfo, Request),
    guards: Vec<ReauthorizationGuard>,
    open: impl FnOnce() -> S,
) -> Result<Response, StatusError> {
    let is_watch = info.verb == "watch";
    let upgrade = is_watch.then(|| websocket::upgrade_request(&request));
    let upgrade = upgrade.transpose()?.flatten();
    let permit = if is_watch {
        Some(context.watches.try_acquire(flow_name(&info.user))?)
    } else {
        current::acquire_permit().await?
    };
    let permits = (
        permit,
        context.live.open.try_acquire(flow_name(&info.user))?,
    );
    let mut source = open();
    let late = |_elapsed| StatusError::timeout("the request took too long; try it again");
    let first = timeout(context.limits.request_timeout, source.next_line()).await;
    let first = first.map_err(late)??.unwrap_or_default();
    if !is_watch {
        return Ok(response::bytes(
            200,
            response::JSON,
            current::charge_response(first),
        ));
    }
    // A task of its own is always polled. A body is not, and must not hold a lock that others need.
    let (sender, mut lines) = mpsc::channel(1);
    let shutdown = context.shutdown.clone();
    let duration = watch::duration(&info.params);
    tokio::spawn(async move {
        tokio::select! {
            _ended = send_lines(first, source, &sender) => {}
            () = sender.closed() => {}
            () = shutdown.cancelled() => {}
            () = tokio::time::sleep(duration) => {}
        }
        drop(permits);
    });
    let lines = futures::stream::poll_fn(move |cx| {
        lines
            .poll_recv(cx)
            .map(|line| line.map(Ok::<_, Infallible>))
    });
    let wrap = |body, guard: ReauthorizationGuard| Body::new(guard.wrap(body, |_| Bytes::new()));
    let body = guards
        .into_iter()
        .fold(current::fair_body(Body::from_stream(lines)), wrap);
    let body = context
        .reauthorizer
        .register(info.grant)
        .wrap(body, watch::encoder::error);
    let response = response::bytes(200, response::JSON, Body::new(body));
    Ok(match upgrade {
        Some(upgrade) => upgrade.serve(response, context.limits.header_timeout),
        None => response,
    })
}

/// Sends lines until one fails or the client is gone. A slow client gets fewer lines, not a queue.
async fn send_lines(
    first: Bytes,
    mut source: impl LiveSource,
    sender: &mpsc::Sender<Bytes>,
) -> Option<()> {
    sender.send(first).await.ok()?;
    loop {
        source.changed().await;
        let slot = sender.reserve().await.ok()?;
        let started = Instant::now();
        match source.next_line().await {
            Ok(Some(line)) => slot.send(line),
            Ok(None) => drop(slot),
            Err(failure) => {
                slot.send(watch::encoder::error(&failure));
                return None;
            }
        }
        sleep_until(started + INTERVAL).await;
    }
}
