//! Repeats a request that got 429 with `Retry-After`, as kubectl does. The server has not executed it.
//!
//! Refused requests take turns. If all of a command's concurrent requests competed for each free slot,
//! some would reach their time limit although the command makes progress.

use std::sync::Arc;
use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{Request, Response, StatusCode};
use kube::client::Body;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

/// From the start of a request's turn. Enough for the dozens of requests of `why` at one per second.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) fn with_retries(client: kube::Client) -> kube::Client {
    let namespace = client.default_namespace().to_owned();
    let turns = Arc::new(Mutex::new(()));
    let service =
        tower::service_fn(move |request| send(client.clone(), Arc::clone(&turns), request));
    kube::Client::new(service, namespace)
}

async fn send(
    client: kube::Client,
    turns: Arc<Mutex<()>>,
    request: Request<Body>,
) -> kube::Result<Response<Body>> {
    let mut turn = None;
    let (head, body) = request.into_parts();
    // For an eviction, 429 is the verdict of a disruption budget, which `drain` reports.
    while !head.uri.path().ends_with("/eviction")
        && let Some(copy) = body.try_clone()
    {
        let response = client.send(Request::from_parts(head.clone(), copy)).await?;
        let Some(delay) = retry_delay(&response) else {
            return Ok(response);
        };
        let due = Instant::now() + delay;
        if turn.is_none() {
            turn = Some((turns.lock().await, Instant::now() + RETRY_TIME_MAX));
        }
        if turn.as_ref().is_some_and(|(_, end)| due >= *end) {
            return Ok(response);
        }
        sleep_until(due).await;
    }
    client.send(Request::from_parts(head, body)).await
}

fn retry_delay(response: &Response<Body>) -> Option<Duration> {
    let seconds: u16 = response
        .headers()
        .get(RETRY_AFTER)?
        .to_str()
        .ok()?
        .parse()
        .ok()?;
    let delay = Duration::from_secs(seconds.max(1).into());
    (response.status() == StatusCode::TOO_MANY_REQUESTS).then_some(delay)
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_requests_all_pass_a_throttle() {
        let mut next_slot = Instant::now();
        let server = tower::service_fn(move |_: Request<Body>| {
            let mut code = StatusCode::TOO_MANY_REQUESTS;
            if Instant::now() >= next_slot {
                next_slot = Instant::now() + Duration::from_secs(1);
                code = StatusCode::OK;
            }
            let response = Response::builder().status(code);
            ready(response.header(RETRY_AFTER, "1").body(Body::empty()))
        });
        let client = with_retries(kube::Client::new(server, "default"));
        let requests = (0..100).map(|_| client.send(Request::new(b"{}".to_vec().into())));
        for response in futures::future::join_all(requests).await {
            assert_eq!(response.unwrap().status(), StatusCode::OK);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_429_is_repeated_and_not_for_ever() {
        for (path, code, times, expected) in [
            ("/tasks", 429, 3, 201),
            ("/tasks", 429, 100, 429),
            ("/tasks", 503, 1, 503),
            ("/pods/a/eviction", 429, 1, 429),
        ] {
            let mut codes = std::iter::repeat_n(code, times);
            let server = tower::service_fn(move |_: Request<Body>| {
                let response = Response::builder().status(codes.next().unwrap_or(201_u16));
                ready(response.header(RETRY_AFTER, "1").body(Body::empty()))
            });
            let client = with_retries(kube::Client::new(server, "default"));
            let request = Request::post(path).body(b"{}".to_vec().into()).unwrap();
            assert_eq!(
                client.send(request).await.unwrap().status().as_u16(),
                expected
            );
        }
    }
}
