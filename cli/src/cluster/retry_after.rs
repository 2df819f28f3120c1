//! Repeats a request that got 429 with `Retry-After`, as kubectl does. The server has not executed it.

use std::time::Duration;

use http::header::RETRY_AFTER;
use http::{Request, Response, StatusCode};
use kube::client::Body;
use tokio::time::{Instant, sleep};

/// Enough for the dozens of requests of `why` at one per second.
const RETRY_TIME_MAX: Duration = Duration::from_secs(60);

pub(super) fn with_retries(client: kube::Client) -> kube::Client {
    let namespace = client.default_namespace().to_owned();
    let service = tower::service_fn(move |request| send(client.clone(), request));
    kube::Client::new(service, namespace)
}

async fn send(client: kube::Client, request: Request<Body>) -> kube::Result<Response<Body>> {
    let started = Instant::now();
    let (head, body) = request.into_parts();
    // For an eviction, 429 is the verdict of a disruption budget, which `drain` reports.
    while !head.uri.path().ends_with("/eviction")
        && let Some(copy) = body.try_clone()
    {
        let response = client.send(Request::from_parts(head.clone(), copy)).await?;
        match retry_delay(&response).filter(|delay| started.elapsed() + *delay < RETRY_TIME_MAX) {
            Some(delay) => sleep(delay).await,
            None => return Ok(response),
        }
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
