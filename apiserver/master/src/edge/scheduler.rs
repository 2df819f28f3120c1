//! `POST /api/v1/scheduler`: judges a request in the order in which Mesos does, and hands it on.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use door::{Answer, Asked, text};
use http::{HeaderValue, Method, StatusCode};
use mesos::wire::{self, Format, Message};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::calendar::Calendar;
use super::line::Line;
use super::{calls, presence, subscribe};
use crate::callers::{Caller, Callers};
use crate::office::Office;
use crate::scheduler::check;

/// Realm of the scheduler API.
const REALM: &str = "mesos-master-scheduler";

/// The header that tells one subscription from the next.
const STREAM: &str = "Mesos-Stream-Id";

/// The frameworks that are connected to this server.
#[derive(Debug)]
pub struct Desk {
    /// What it shares with other requests.
    pub office: Office,
    /// Ends all streams.
    pub stop: CancellationToken,
    pub(super) calendar: Calendar,
    lines: Mutex<HashMap<(String, String), Arc<Line>>>,
}

impl Desk {
    /// Without frameworks.
    #[must_use]
    pub fn new(office: Office, stop: CancellationToken) -> Self {
        Self {
            office,
            stop,
            calendar: Calendar::default(),
            lines: Mutex::default(),
        }
    }

    fn lines(&self) -> std::sync::MutexGuard<'_, HashMap<(String, String), Arc<Line>>> {
        self.lines.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A framework has a new stream. Answers the one that it had.
    pub(super) fn enter(&self, line: Arc<Line>) -> Option<Arc<Line>> {
        let key = (line.namespace.clone(), line.framework.clone());
        self.lines().insert(key, line)
    }

    /// A stream has ended.
    pub(super) fn leave(&self, line: &Line) {
        let key = (line.namespace.clone(), line.framework.clone());
        let mut lines = self.lines();
        if lines.get(&key).is_some_and(|own| own.stream == line.stream) {
            lines.remove(&key);
        }
    }

    fn line(&self, namespace: &str, framework: &str) -> Option<Arc<Line>> {
        let key = (namespace.to_owned(), framework.to_owned());
        self.lines().get(&key).cloned()
    }
}

/// Answers a request.
pub(super) async fn answer(desk: &Arc<Desk>, callers: &Callers, asked: &Asked) -> Answer {
    let caller = match callers.of(&desk.office, asked, REALM).await {
        Ok(caller) => caller,
        Err(refused) => return refused,
    };
    let (call, format) = match read(asked, Message::SchedulerCall) {
        Ok(read) => read,
        Err(refused) => return refused,
    };
    if let Some(why) = check::problem(&call, caller.principal.as_deref()) {
        let why = format!("Failed to validate scheduler::Call: {why}");
        return text(StatusCode::BAD_REQUEST, why);
    }
    let kind = check::kind(&call);
    if matches!(kind, "SUBSCRIBE" | "RECONCILE_OPERATIONS")
        && Format::accepted(asked.header("accept")).is_none()
    {
        let why = "Expecting 'Accept' to allow 'application/json' or 'application/x-protobuf'";
        return text(StatusCode::NOT_ACCEPTABLE, why);
    }
    if kind != "SUBSCRIBE" {
        return called(desk, &caller, asked, &call).await;
    }
    if asked.header(STREAM).is_some() {
        return text(
            StatusCode::BAD_REQUEST,
            "Subscribe calls should not include the 'Mesos-Stream-Id' header",
        );
    }
    let stream = Format::accepted(asked.header("accept")).unwrap_or(format);
    subscribe::subscribe(desk, caller, asked, &call, stream).await
}

/// Reads the call in a request, or says why it cannot be read.
pub(crate) fn read(asked: &Asked, message: Message) -> Result<(Value, Format), Answer> {
    if asked.method != Method::POST {
        let mut answer = text(
            StatusCode::METHOD_NOT_ALLOWED,
            "Expecting one of { 'POST' }, but received another method",
        );
        answer
            .headers_mut()
            .insert(http::header::ALLOW, HeaderValue::from_static("POST"));
        return Err(answer);
    }
    let Some(media) = asked.header("content-type") else {
        return Err(text(
            StatusCode::BAD_REQUEST,
            "Expecting 'Content-Type' to be present",
        ));
    };
    let Some(format) = Format::of(media) else {
        let why = "Expecting 'Content-Type' of application/json or application/x-protobuf";
        return Err(text(StatusCode::UNSUPPORTED_MEDIA_TYPE, why));
    };
    match wire::decode(message, format, &asked.body) {
        Ok(call) => Ok((call, format)),
        Err(why) => Err(text(
            StatusCode::BAD_REQUEST,
            format!("Failed to parse body into Call: {why}"),
        )),
    }
}

/// A call other than SUBSCRIBE, of a framework that has to be connected.
async fn called(desk: &Arc<Desk>, caller: &Caller, asked: &Asked, call: &Value) -> Answer {
    let id = check::framework(call).unwrap_or_default();
    if let Err(why) = subscribe::authorize(caller, id) {
        return text(StatusCode::FORBIDDEN, why);
    }
    let line = desk.line(&caller.namespace, id);
    let Some(line) = line.filter(|line| line.stands()) else {
        return absent(desk, caller, id).await;
    };
    if line.caller.principal != caller.principal {
        let why = format!("Authenticated principal does not match that of framework {id}");
        return text(StatusCode::BAD_REQUEST, why);
    }
    match asked.header(STREAM) {
        None => {
            let why = "All non-subscribe calls should include the 'Mesos-Stream-Id' header";
            return text(StatusCode::BAD_REQUEST, why);
        }
        Some(stream) if stream != line.stream => {
            let why = format!(
                "The stream ID '{stream}' included in this request didn't match the stream ID currently associated with framework ID '{id}'"
            );
            return text(StatusCode::BAD_REQUEST, why);
        }
        Some(_) => {}
    }
    if check::is_unknown(call) {
        return text(
            StatusCode::NOT_IMPLEMENTED,
            format!("Stoa does not know the call {}", check::kind(call)),
        );
    }
    calls::perform(desk, caller, &line, call).await
}

/// The framework is not connected here.
async fn absent(desk: &Desk, caller: &Caller, id: &str) -> Answer {
    if !mesos::names::is_object_name(id) {
        return text(StatusCode::BAD_REQUEST, "Framework cannot be found");
    }
    let frameworks: kube::Api<manifests::kinds::Framework> =
        kube::Api::namespaced(desk.office.client.clone(), &caller.namespace);
    let known = match frameworks.get_opt(id).await {
        Ok(Some(known)) => known.status.unwrap_or_default(),
        Ok(None) => return text(StatusCode::BAD_REQUEST, "Framework cannot be found"),
        Err(error) => return text(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    if known.ended_at.is_some() {
        return text(StatusCode::BAD_REQUEST, "Framework cannot be found");
    }
    let elsewhere = known
        .connection
        .filter(|own| own.connected && own.server != desk.office.server);
    if let Some(connection) = elsewhere
        && let Some(address) = presence::address(&desk.office, &connection.server).await
        && let Ok(location) = HeaderValue::from_str(&format!("//{address}/api/v1/scheduler"))
    {
        let mut answer = text(StatusCode::TEMPORARY_REDIRECT, "");
        answer
            .headers_mut()
            .insert(http::header::LOCATION, location);
        return answer;
    }
    text(StatusCode::FORBIDDEN, "Framework is not subscribed")
}
