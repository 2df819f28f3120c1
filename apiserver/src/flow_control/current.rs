//! What the request that is being polled needs. The engine also serves the server's own reconcilers, so
//! outside a request these functions limit nothing.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use stoa_objects::status::StatusError;

use super::capacity::LISTS;
use super::work::{COUNTED_BYTES_MIN, CURRENT, FairBody, RequestWork};
use super::{ClientClass, FlowBudget, RequestKind, RequestPermit, limiter};

/// From this size on, a write takes milliseconds to parse and plan.
const LARGE_BYTES: usize = 16 << 10;

/// How long a large request waits for its flow to read earlier responses.
const UNREAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Waits until the request may start.
///
/// # Errors
/// 429.
pub(crate) async fn acquire_permit() -> Result<Option<RequestPermit>, StatusError> {
    let Some(work) = limited() else {
        return Ok(None);
    };
    let limiter = match work.kind {
        RequestKind::Renewal => &work.capacity.renewals,
        RequestKind::Ordinary | RequestKind::Watch => &work.capacity.requests,
    };
    let permit = work.acquire(limiter, 1).await;
    let permit = permit.ok_or_else(limiter::overloaded)?;
    work.check_unread()?;
    Ok(Some(permit))
}

/// Checks the flow's unread responses again, because a burst of requests is admitted before the first of
/// them has a response.
///
/// # Errors
/// 429.
pub(crate) fn check_unread() -> Result<(), StatusError> {
    limited().map_or(Ok(()), |work| work.check_unread())
}

/// Waits for the memory to receive a body.
///
/// # Errors
/// 429.
pub(crate) async fn reserve_upload(bytes: usize) -> Result<(), StatusError> {
    if let Some(work) = limited() {
        let permit = work.acquire(&work.capacity.uploads, bytes).await;
        work.permits().upload = Some(permit.ok_or_else(too_many_large_requests)?);
    }
    Ok(())
}

/// Waits until the handler may decode this many bytes in all, and respond with as many.
///
/// # Errors
/// 429.
pub(crate) async fn reserve_decoding(bytes: usize) -> Result<(), StatusError> {
    if bytes < COUNTED_BYTES_MIN {
        return Ok(());
    }
    // Boxed, so that the futures of small requests stay small.
    Box::pin(wait_for_decoding(bytes)).await
}

async fn wait_for_decoding(bytes: usize) -> Result<(), StatusError> {
    let is_large = bytes >= LARGE_BYTES;
    if is_large {
        // First, so that no connection holds these permits while it waits for its client.
        set_large(true);
        end_turn().await;
    }
    let Some(work) = limited().filter(|work| is_large || work.kind != RequestKind::Renewal) else {
        return Ok(());
    };
    // Two requests that each kept an earlier reservation could wait for each other.
    work.permits().decoded = None;
    loop {
        let permit = work.acquire(&work.capacity.decoded_bytes, bytes).await;
        let permit = permit.ok_or_else(too_many_large_requests)?;
        if is_large {
            work.check_total()?;
        }
        // Lists and watches pause at the limit itself, so that unread ones do not stop their user's writes.
        let responses = &work.responses;
        if !is_large || responses.own.used() <= responses.limit() * 3 / 2 {
            work.permits().decoded = Some(permit);
            return Ok(());
        }
        drop(permit);
        let space = responses.wait_for_space();
        if tokio::time::timeout(UNREAD_TIMEOUT, space).await.is_err() {
            work.route.rejected.add(1);
            return Err(unread_responses());
        }
    }
}

/// Waits until a large list may start. It must hold no view of the store meanwhile. One that converts or
/// deletes its objects is expensive: it decodes them, so fewer run at once.
///
/// # Errors
/// 429.
pub(crate) async fn start_list(is_expensive: bool) -> Result<(), StatusError> {
    const TEXT: &str = "too many large lists and starting watches are in progress; try again later, \
        list less often, and close watches that are not read";
    let Some(work) = limited() else {
        return Ok(());
    };
    let permits = if is_expensive { LISTS / 4 } else { 1 };
    let permit = work.acquire(&work.capacity.lists, permits).await;
    work.permits().list = Some(permit.ok_or_else(|| StatusError::too_many_requests(TEXT))?);
    set_large(true);
    end_turn().await;
    Ok(())
}

/// Counts the bytes that an expensive list holds besides its encoded chunks towards the total, until its
/// response ends. Under the flow's own budget, its chunks would wait for the list itself.
///
/// # Errors
/// 429.
pub(crate) fn charge_held_list(bytes: usize) -> Result<(), StatusError> {
    let Some(work) = limited() else {
        return Ok(());
    };
    let mut permits = work.permits();
    let is_large = permits.list.is_some();
    if is_large && let Some(total) = &work.responses.total {
        work.check_total()?;
        // However large one list is, it must stop neither itself nor other users.
        permits.held_list = Some(total.charge(bytes.min(total.limit() / 2)));
    }
    Ok(())
}

/// Says whether the request's next polls are long. A watch's list ends with `false`.
pub(crate) fn set_large(is_large: bool) {
    _ = CURRENT.try_with(|work| {
        work.is_large.store(is_large, Relaxed);
        work.permits().list.take_if(|_| !is_large)
    });
}

/// Lets other requests run.
pub(crate) async fn end_turn() {
    poll_fn(|cx| Poll::Ready(cx.waker().clone())).await.wake();
    futures::pending!();
}

pub(crate) fn count_received(bytes: usize) {
    _ = CURRENT.try_with(|work| work.route.received_bytes.add(bytes));
}

/// Counts a whole response towards the flow's budget until it is sent.
pub(crate) fn charge_response(bytes: Bytes) -> Bytes {
    match limited() {
        Some(work) => work.charge_response(bytes),
        None => bytes,
    }
}

/// Makes a body that is produced while it is sent subject to the flow's turns and budget.
pub(crate) fn fair_body(body: Body) -> Body {
    match limited() {
        Some(work) => Body::new(FairBody {
            work,
            body,
            producer: None,
        }),
        None => body,
    }
}

/// Returns the budget for the queues of the flow's watches.
pub(crate) fn watch_budget() -> Option<FlowBudget> {
    limited().map(|work| work.watch_queues.clone())
}

fn limited() -> Option<Arc<RequestWork>> {
    let work = CURRENT.try_with(Arc::clone).ok();
    work.filter(|work| work.class != ClientClass::System)
}

fn too_many_large_requests() -> StatusError {
    StatusError::too_many_requests(
        "this server is receiving too many large requests; try again later",
    )
}

pub(super) fn unread_responses() -> StatusError {
    StatusError::too_many_requests(
        "this user has too many unread responses; read or close its lists and watches",
    )
}
