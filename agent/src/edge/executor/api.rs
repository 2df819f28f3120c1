//! `POST /api/v1/executor`: who calls, and with what; in the order of Mesos's agent.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use door::{Answer, Asked, Body, FeedLimits, Options, Service, feed, text};
use futures::future::BoxFuture;
use http::header::{ALLOW, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{HeaderValue, Method, StatusCode};
use mesos::wire::{self, Format, Message};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};
use tracing::debug;

use super::peers::Peers;
use super::streams::{Stream, Streams};
use super::{Asking, lock, pages};
use crate::edge::files::home::Home;
use crate::executor::{self, Call, Event, Hosts, Key, Refusal, Reply, Wish};
use crate::task::{RunId, Surroundings};

/// The largest call. A status with more data has no place in an object.
const CALL_BYTES_MAX: usize = 8 << 20;

/// An error that passes is answered after this pause: some clients ask again at once.
const PASSING: Duration = Duration::from_secs(1);

/// Hears all requests.
#[derive(Debug)]
pub(super) struct Desk {
    pub(super) core: Arc<Mutex<Hosts>>,
    pub(super) home: Arc<Home>,
    streams: Arc<Streams>,
    around: Surroundings,
    asking: mpsc::Sender<Asking>,
    events: mpsc::Sender<Event>,
    calls: AtomicU64,
    pub(super) peers: Peers,
}

/// How the endpoint serves.
pub(super) fn options() -> Options {
    Options {
        body_max: CALL_BYTES_MAX,
        // Executors are identified by their run, which is cheaper.
        find_origins: false,
        ..Options::default()
    }
}

impl Service for Desk {
    fn answer(self: Arc<Self>, asked: Asked) -> BoxFuture<'static, Answer> {
        Box::pin(async move {
            let path = asked.path.replace("%28", "(").replace("%29", ")");
            let path = path.trim_end_matches('/');
            let path = path.strip_prefix("/slave(1)").unwrap_or(path);
            if path == "/api/v1/executor" {
                self.executor(&asked)
                    .await
                    .unwrap_or_else(|refused| refused)
            } else {
                pages::answer(&self, path, &asked).await
            }
        })
    }
}

impl Desk {
    pub(super) fn new(
        core: Arc<Mutex<Hosts>>,
        streams: Arc<Streams>,
        home: Arc<Home>,
        around: Surroundings,
        asking: mpsc::Sender<Asking>,
        events: mpsc::Sender<Event>,
    ) -> Self {
        Self {
            core,
            peers: Peers::new(Arc::clone(&home)),
            home,
            streams,
            around,
            asking,
            events,
            calls: AtomicU64::new(1),
        }
    }

    async fn executor(&self, asked: &Asked) -> Result<Answer, Answer> {
        let value = message(asked, Message::ExecutorCall)?;
        let call = executor::read(&value).map_err(refused)?;
        let accepted = Format::accepted(asked.header("accept"));
        let format = match (&call.wish, accepted) {
            (Wish::Subscribe { .. }, None) => {
                return Err(text(StatusCode::NOT_ACCEPTABLE, NOT_ACCEPTABLE));
            }
            // It is answered before anybody is looked for.
            (Wish::Heartbeat, _) => return Ok(text(StatusCode::ACCEPTED, "")),
            (_, accepted) => accepted.unwrap_or(Format::Json),
        };
        let found = lock(&self.core).find(&call.framework, &call.executor);
        let found = match found {
            Ok(found) => found,
            Err(refusal) => return Err(slowly(refusal).await),
        };
        let (host, run) = self.admit(asked, found).await?;
        let number = self.calls.fetch_add(1, Ordering::Relaxed);
        let (reply, told) = oneshot::channel();
        let body = self.open(&call, number, run, format);
        let asking = Asking {
            call: number,
            host,
            wish: call.wish,
            reply,
        };
        let _stopping = self.asking.send(asking).await;
        match (told.await, body) {
            (Ok(Reply::Stream), Some(body)) => {
                let mut answer = Answer::new(body);
                let kind = HeaderValue::from_static(format.media());
                answer.headers_mut().insert(CONTENT_TYPE, kind);
                Ok(answer)
            }
            (Ok(Reply::Stream | Reply::Taken), _) => Ok(text(StatusCode::ACCEPTED, "")),
            (Ok(Reply::Refused(refusal)), _) => {
                self.streams.close(number);
                Err(slowly(refusal).await)
            }
            (Err(_stopping), _) => {
                self.streams.close(number);
                let refusal = Refusal::new(503, "This agent is stopping");
                Err(slowly(refusal).await)
            }
        }
    }

    /// Opens a stream for an executor that subscribes, so that events find it. The loop hears of its end.
    fn open(&self, call: &Call, number: u64, run: RunId, format: Format) -> Option<Body> {
        if !matches!(call.wish, Wish::Subscribe { .. }) {
            return None;
        }
        let (feed, body) = feed(FeedLimits::default());
        let (reader, streams, events) = (feed.clone(), self.streams.clone(), self.events.clone());
        self.streams.open(number, Stream { run, format, feed });
        tokio::spawn(async move {
            reader.closed().await;
            streams.close(number);
            let _stopping = events.send(Event::Closed(number)).await;
        });
        Some(body)
    }

    /// Lets in who has the secret of an executor's run, or is one of its processes. Answers which of these it is.
    async fn admit(&self, asked: &Asked, found: Vec<(Key, RunId)>) -> Result<(Key, RunId), Answer> {
        if let Some(token) = asked.header("authorization").and_then(bearer) {
            let mut found = found.into_iter();
            let own = found.find(|(_, run)| is_same(token, &self.around.secret(run)));
            return own.ok_or_else(wrong_token);
        }
        let likely = found.iter().map(|(_, run)| run.clone()).collect();
        let sender = self.peers.run(asked, likely).await;
        let mut found = found.into_iter();
        let own = found.find(|(_, run)| sender.as_ref() == Some(run));
        own.ok_or_else(|| text(StatusCode::FORBIDDEN, STRANGER))
    }
}

fn wrong_token() -> Answer {
    let mut answer = text(StatusCode::UNAUTHORIZED, WRONG_TOKEN);
    let realm = HeaderValue::from_static("Bearer realm=\"mesos-agent-executor\"");
    answer.headers_mut().insert(WWW_AUTHENTICATE, realm);
    answer
}

const NOT_ACCEPTABLE: &str =
    "Expecting 'Accept' to allow application/json or application/x-protobuf";

const WRONG_TOKEN: &str =
    "this is not the token of that executor: it is in MESOS_EXECUTOR_AUTHENTICATION_TOKEN";

const STRANGER: &str = "only the executor's own processes may speak for it; \
    others send the MESOS_EXECUTOR_AUTHENTICATION_TOKEN of its environment as a bearer token";

/// The message in a request.
pub(super) fn message(asked: &Asked, kind: Message) -> Result<Value, Answer> {
    if asked.method != Method::POST {
        let mut answer = text(
            StatusCode::METHOD_NOT_ALLOWED,
            format!(
                "Expecting one of {{ 'POST' }}, but received '{}'",
                asked.method
            ),
        );
        answer
            .headers_mut()
            .insert(ALLOW, HeaderValue::from_static("POST"));
        return Err(answer);
    }
    let Some(kind_of_body) = asked.header("content-type") else {
        let why = "Expecting 'Content-Type' to be present";
        return Err(text(StatusCode::BAD_REQUEST, why));
    };
    let Some(format) = Format::of(kind_of_body) else {
        let why = "Expecting 'Content-Type' of application/json or application/x-protobuf";
        return Err(text(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    };
    wire::decode(kind, format, &asked.body).map_err(|why| {
        text(
            StatusCode::BAD_REQUEST,
            format!("Failed to parse body: {why}"),
        )
    })
}

pub(super) fn refused(refusal: Refusal) -> Answer {
    debug!(refusal.code, refusal.why, "a call is refused");
    let code = StatusCode::from_u16(refusal.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    text(code, refusal.why)
}

async fn slowly(refusal: Refusal) -> Answer {
    if refusal.code == 503 {
        tokio::time::sleep(PASSING).await;
    }
    refused(refusal)
}

/// The token in an `Authorization` header. Clients that have none may send credentials of another kind.
fn bearer(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Takes the same time wherever the texts differ.
fn is_same(one: &str, other: &str) -> bool {
    let pairs = one.bytes().zip(other.bytes());
    one.len() == other.len() && pairs.fold(0, |all, (a, b)| all | (a ^ b)) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens() {
        for (header, token) in [
            ("Bearer abc", Some("abc")),
            ("bearer  abc ", Some("abc")),
            ("Basic Tm9uZTpOb25l", None),
            ("Bearer", None),
        ] {
            assert_eq!(bearer(header), token, "{header}");
        }
        assert!(is_same("abc", "abc") && is_same("", ""));
        assert!(!is_same("abc", "abd") && !is_same("abc", "ab"));
    }
}
