//! Writes the audit log. Each request has a record, and one thread writes finished records to the
//! file. A full queue slows requests down, but loses no record of them.

mod file;
mod transaction;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::body::Body;
use axum::response::Response;
use bytes::Bytes;
use http::HeaderValue;
use http::request::Parts;
use http_body_util::BodyExt;
use jiff::Timestamp;
use objects::object::Form;
use objects::user::{Attributes, User};
use objects::{keys, metadata};
use tokio::sync::{mpsc, oneshot};

use super::info;
use crate::ambient;
use crate::audit::policy::{Asked, Decision, Stage};
use crate::audit::{Event, Level, Noted, Policy};
use crate::call::Annotations;

/// Most records that wait to be written.
const QUEUE: usize = 4_096;

/// Longer answers are not recorded, so that they need not be held in memory.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

/// Where and how the audit log is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The file. Older files lie beside it, named by their end.
    pub path: PathBuf,
    /// Which requests are recorded, and in which detail.
    pub policy: Policy,
    /// A file that would exceed this size is renamed, and a new one begins.
    pub file_bytes: u64,
    /// Older files kept; 0: all.
    pub backups: usize,
    /// Older files are removed after this time; zero: never.
    pub age: Duration,
}

/// Writes records.
#[derive(Debug)]
pub(crate) struct Audit {
    policy: Policy,
    to: mpsc::Sender<Message>,
    lost: Arc<AtomicU64>,
}

#[derive(Debug)]
enum Message {
    Line(Vec<u8>),
    /// Answered when all earlier records are in the file.
    Flush(oneshot::Sender<()>),
}

/// The facts about one request. They are collected while it is answered, and clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    audit: Arc<Audit>,
    noted: Arc<Mutex<Noted>>,
    head: Arc<Head>,
}

#[derive(Debug)]
struct Head {
    id: HeaderValue,
    uri: String,
    method: String,
    source: String,
    agent: String,
    received: Timestamp,
    /// The parts of a transaction.
    operations: Mutex<Vec<transaction::Operation>>,
}

impl Audit {
    /// Opens the file and starts the thread.
    ///
    /// # Errors
    /// The file cannot be opened, or the thread cannot be started.
    pub(crate) fn start(options: Options) -> std::io::Result<Arc<Self>> {
        let (to, from) = mpsc::channel(QUEUE);
        let lost = Arc::new(AtomicU64::new(0));
        let file = file::Log::open(&options)?;
        let count = Arc::clone(&lost);
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || write(file, from, &count))?;
        let policy = options.policy;
        Ok(Arc::new(Self { policy, to, lost }))
    }

    /// The number of records that could not be written.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Waits until all records so far are in the file.
    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.to.send(Message::Flush(done)).await.is_ok() {
            _ = flushed.await;
        }
    }

    /// A record for a request, and the client's address if it came over the network.
    pub(crate) fn record(
        self: &Arc<Self>,
        id: &HeaderValue,
        head: &Parts,
        from: Option<SocketAddr>,
    ) -> Record {
        let agent = head.headers.get(http::header::USER_AGENT);
        let head = Head {
            id: id.clone(),
            uri: head
                .uri
                .path_and_query()
                .map_or_else(String::new, ToString::to_string),
            method: head.method.to_string(),
            source: from.map_or_else(String::new, |from| from.ip().to_string()),
            agent: agent
                .and_then(|agent| agent.to_str().ok())
                .unwrap_or_default()
                .to_owned(),
            received: ambient::now(),
            operations: Mutex::default(),
        };
        Record {
            audit: Arc::clone(self),
            noted: Arc::default(),
            head: Arc::new(head),
        }
    }
}

/// The thread's loop. It ends when no sender is left.
fn write(mut file: file::Log, mut from: mpsc::Receiver<Message>, lost: &AtomicU64) {
    let mut batch = Vec::new();
    while from.blocking_recv_many(&mut batch, QUEUE) > 0 {
        let mut waiting = Vec::new();
        let mut failed = 0;
        for message in batch.drain(..) {
            match message {
                Message::Line(line) => failed += u64::from(!file.append(&line)),
                Message::Flush(done) => waiting.push(done),
            }
        }
        failed += file.flush();
        lost.fetch_add(failed, Ordering::Relaxed);
        for done in waiting {
            _ = done.send(());
        }
    }
}

impl Record {
    /// Notes the user, and the user that they impersonate.
    pub(crate) fn user(&self, user: Option<&User>, impersonated: Option<&User>) {
        let mut noted = self.lock();
        noted.user = user.cloned();
        noted.impersonated = impersonated.cloned();
    }

    /// Notes the request on a resource.
    pub(crate) fn resource(&self, attributes: &Attributes) {
        let mut noted = self.lock();
        let asked = Asked::Resource(attributes);
        noted.decision = Some(self.audit.policy.decide(noted.user.as_ref(), asked));
        if noted.level() > Level::None {
            noted.attributes = Some(attributes.clone());
        }
    }

    /// Notes the name of a created object, which the request may have left to the server.
    pub(crate) fn created(&self, object: &Form) {
        let name = match object {
            Form::Stored(item) => keys::parse(&item.key).map(|parts| parts.name),
            Form::Value(value) => Some(metadata::text(value, "name")),
        };
        if let (Some(name), Some(attributes)) = (name, &mut self.lock().attributes)
            && attributes.name.is_empty()
        {
            name.clone_into(&mut attributes.name);
        }
    }

    /// Where the engine puts annotations from admission.
    pub(crate) fn annotations(&self) -> Annotations {
        self.lock().annotations.clone()
    }

    /// Notes the request's body.
    pub(crate) fn sent(&self, body: &Bytes) {
        let mut noted = self.lock();
        if noted.level() >= Level::Request {
            noted.sent = Some(body.clone());
        }
    }

    /// Writes the record at the end of the request. A watch has one at its beginning and one at its
    /// end.
    pub(crate) async fn finish(self, response: Response, is_panic: bool) -> Response {
        let code = response.status().as_u16();
        self.finish_operations(code).await;
        let decision = self.decision();
        if decision.level == Level::None {
            return response;
        }
        if self.lock().is_watch() && response.status().is_success() {
            return self.watch(response, code, decision).await;
        }
        let response = self.answered(response, decision.level).await;
        let stage = if is_panic {
            Stage::Panic
        } else {
            Stage::ResponseComplete
        };
        if !decision.omits_end || is_panic {
            let line = self.line(stage, code);
            self.send(line).await;
        }
        response
    }

    /// The policy's decision. A request that reached no resource is judged by its path.
    fn decision(&self) -> Decision {
        let mut noted = self.lock();
        if let Some(decision) = noted.decision {
            return decision;
        }
        let path = self.head.uri.split('?').next().unwrap_or_default();
        let plain = info::plain(path);
        let verb = self.head.method.to_lowercase();
        let asked = Asked::Path(&verb, plain.as_deref().unwrap_or(path));
        let decision = self.audit.policy.decide(noted.user.as_ref(), asked);
        noted.decision = Some(decision);
        decision
    }

    async fn watch(self, response: Response, code: u16, decision: Decision) -> Response {
        if !decision.omits_start {
            let line = self.line(Stage::ResponseStarted, code);
            self.send(line).await;
        }
        if decision.omits_end {
            return response;
        }
        let end = End { record: self, code };
        response.map(|body| {
            let end = Arc::new(end);
            Body::new(body.map_frame(move |frame| {
                // The closure lives as long as the body, and keeps `end` alive.
                let _held = &end;
                frame
            }))
        })
    }

    /// Keeps the answer's bytes if the policy wants them and they are few enough.
    async fn answered(&self, response: Response, level: Level) -> Response {
        use http_body::Body as _;
        let short = |body: &Body| {
            body.size_hint()
                .exact()
                .is_some_and(|bytes| bytes <= ANSWER_BYTES_MAX)
        };
        if level < Level::RequestResponse || !short(response.body()) {
            return response;
        }
        let (head, body) = response.into_parts();
        match body.collect().await {
            Ok(collected) => {
                let bytes = collected.to_bytes();
                self.lock().answered = Some(bytes.clone());
                Response::from_parts(head, Body::from(bytes))
            }
            Err(_broken) => Response::from_parts(head, Body::empty()),
        }
    }

    fn line(&self, stage: Stage, code: u16) -> Message {
        self.line_of(&self.lock(), stage, code)
    }

    fn line_of(&self, noted: &Noted, stage: Stage, code: u16) -> Message {
        let head = &self.head;
        let event = Event {
            id: head.id.to_str().unwrap_or("-"),
            stage,
            uri: &head.uri,
            method: &head.method,
            source: &head.source,
            agent: &head.agent,
            code,
            received: head.received,
            now: ambient::now(),
        };
        Message::Line(event.line(noted))
    }

    async fn send(&self, line: Message) {
        if self.audit.to.send(line).await.is_err() {
            self.audit.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn operations(&self) -> MutexGuard<'_, Vec<transaction::Operation>> {
        let operations = self.head.operations.lock();
        operations.unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Noted> {
        self.noted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes the record of a watch's end when its body is dropped.
struct End {
    record: Record,
    code: u16,
}

impl Drop for End {
    fn drop(&mut self) {
        let line = self.record.line(Stage::ResponseComplete, self.code);
        // Drop cannot wait. If the queue is full, the record is lost and counted.
        if self.record.audit.to.try_send(line).is_err() {
            self.record.audit.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}
