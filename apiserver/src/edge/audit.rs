//! Writes the audit log. Each request has a record, and one thread writes finished records to the
//! file. A full queue applies backpressure to requests instead of dropping records.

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
use stoa_objects::object::ResponseObject;
use stoa_objects::user::{RequestAttributes, User};
use stoa_objects::{keys, metadata};
use tokio::sync::{mpsc, oneshot};

use super::transport::{request_info, response};
use crate::ambient;
use crate::audit::policy::{AuditDecision, AuditStage, AuditedRequest};
use crate::audit::{AuditData, AuditLevel, AuditPolicy, Event};
use crate::call::Annotations;

/// Maximum number of records waiting to be written.
const QUEUE_CAPACITY: usize = 4_096;

/// Longer response bodies are not recorded, so that they need not be buffered.
const RESPONSE_BYTES_MAX: u64 = 1 << 20;

/// Where and how the audit log is written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The log file. Rotated files are kept next to it, with the rotation time in their names.
    pub path: PathBuf,
    /// Which requests are recorded, and at which level.
    pub policy: AuditPolicy,
    /// The file is rotated before it would exceed this size.
    pub file_bytes_max: u64,
    /// How many rotated files to keep; 0 keeps all.
    pub backups: usize,
    /// Rotated files are removed after this time; zero means never.
    pub age_max: Duration,
}

/// Writes records.
#[derive(Debug)]
pub(crate) struct Audit {
    policy: AuditPolicy,
    sender: mpsc::Sender<AuditCommand>,
    lost: Arc<AtomicU64>,
}

#[derive(Debug)]
enum AuditCommand {
    Line(Vec<u8>),
    /// Acknowledged once all earlier records are in the file.
    Flush(oneshot::Sender<()>),
}

/// The audit record of one request, filled in while it is handled. Clones share their content.
#[derive(Clone, Debug)]
pub(crate) struct AuditRecord {
    audit: Arc<Audit>,
    data: Arc<Mutex<AuditData>>,
    head: Arc<AuditRequestHead>,
}

#[derive(Debug)]
struct AuditRequestHead {
    id: HeaderValue,
    uri: String,
    method: String,
    source: String,
    user_agent: String,
    received: Timestamp,
    /// The parts of a transaction.
    operations: Mutex<Vec<transaction::AuditedOperation>>,
}

impl Audit {
    /// Opens the file and starts the thread.
    ///
    /// # Errors
    /// The file cannot be opened, or the thread cannot be started.
    pub(crate) fn start(options: Options) -> std::io::Result<Arc<Self>> {
        let (sender, from) = mpsc::channel(QUEUE_CAPACITY);
        let lost = Arc::new(AtomicU64::new(0));
        let file = file::AuditFile::open(&options)?;
        let count = Arc::clone(&lost);
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(move || run_writer(file, from, &count))?;
        let policy = options.policy;
        Ok(Arc::new(Self {
            policy,
            sender,
            lost,
        }))
    }

    /// The number of records that could not be written.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Waits until all records so far are in the file.
    pub(crate) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        if self.sender.send(AuditCommand::Flush(done)).await.is_ok() {
            _ = flushed.await;
        }
    }

    /// Starts the record for a request. `from` is the client's address if it came over the network.
    pub(crate) fn start_record(
        self: &Arc<Self>,
        id: &HeaderValue,
        head: &Parts,
        from: Option<SocketAddr>,
    ) -> AuditRecord {
        let agent = head.headers.get(http::header::USER_AGENT);
        let head = AuditRequestHead {
            id: id.clone(),
            uri: head
                .uri
                .path_and_query()
                .map_or_else(String::new, ToString::to_string),
            method: head.method.to_string(),
            source: from.map_or_else(String::new, |from| from.ip().to_string()),
            user_agent: agent
                .and_then(|agent| agent.to_str().ok())
                .unwrap_or_default()
                .to_owned(),
            received: ambient::now(),
            operations: Mutex::default(),
        };
        AuditRecord {
            audit: Arc::clone(self),
            data: Arc::default(),
            head: Arc::new(head),
        }
    }
}

/// The thread's loop. It ends when no sender is left.
fn run_writer(mut file: file::AuditFile, mut from: mpsc::Receiver<AuditCommand>, lost: &AtomicU64) {
    let mut batch = Vec::new();
    while from.blocking_recv_many(&mut batch, QUEUE_CAPACITY) > 0 {
        let mut waiting = Vec::new();
        let mut failed = 0;
        for message in batch.drain(..) {
            match message {
                AuditCommand::Line(line) => failed += u64::from(!file.append(&line)),
                AuditCommand::Flush(done) => waiting.push(done),
            }
        }
        failed += file.flush();
        lost.fetch_add(failed, Ordering::Relaxed);
        for done in waiting {
            _ = done.send(());
        }
    }
}

impl AuditRecord {
    /// Records the user, and the user that they impersonate.
    pub(crate) fn set_user(&self, user: Option<&User>, impersonated: Option<&User>) {
        let mut data = self.lock();
        data.user = user.cloned();
        data.impersonated = impersonated.cloned();
    }

    /// Records the attributes of a resource request.
    pub(crate) fn set_resource(&self, attributes: &RequestAttributes) {
        let mut data = self.lock();
        let request = AuditedRequest::Resource(attributes);
        data.decision = Some(self.audit.policy.decide(data.user.as_ref(), request));
        if data.level() > AuditLevel::None {
            data.attributes = Some(attributes.clone());
        }
    }

    /// Records the name of a created object, which the server may have generated.
    pub(crate) fn set_created_name(&self, object: &ResponseObject) {
        let name = match object {
            ResponseObject::Stored(item) => keys::parse(&item.key).map(|parts| parts.name),
            ResponseObject::Value(value) => Some(metadata::text(value, "name")),
        };
        if let Some(name) = name
            && let Some(attributes) = &mut self.lock().attributes
            && attributes.name.is_empty()
        {
            name.clone_into(&mut attributes.name);
        }
    }

    /// Returns the map into which the engine writes admission annotations.
    pub(crate) fn annotations(&self) -> Annotations {
        self.lock().annotations.clone()
    }

    /// Records the request body.
    pub(crate) fn set_request_body(&self, body: &Bytes) {
        let mut data = self.lock();
        if data.level() >= AuditLevel::Request {
            data.request_body = Some(body.clone());
        }
    }

    /// Writes the record at the end of the request. A watch gets one record when it starts and one
    /// when it ends.
    pub(crate) async fn finish(self, response: Response, is_panic: bool) -> Response {
        let code = response.status().as_u16();
        self.finish_operations(code).await;
        let decision = self.decision();
        if decision.level == AuditLevel::None {
            return response;
        }
        if self.lock().is_watch() && response.status().is_success() {
            return self.record_watch(response, code, decision).await;
        }
        let response = self.record_response_body(response, decision.level).await;
        let stage = if is_panic {
            AuditStage::Panic
        } else {
            AuditStage::ResponseComplete
        };
        if !decision.omits_end || is_panic {
            let line = self.line(stage, code);
            self.send(line).await;
        }
        response
    }

    /// Returns the audit policy's decision. A request that reached no resource is matched by its
    /// path.
    fn decision(&self) -> AuditDecision {
        let mut data = self.lock();
        if let Some(decision) = data.decision {
            return decision;
        }
        let path = self.head.uri.split('?').next().unwrap_or_default();
        let plain = request_info::normalize(path);
        let verb = self.head.method.to_lowercase();
        let request = AuditedRequest::Path(&verb, plain.as_deref().unwrap_or(path));
        let decision = self.audit.policy.decide(data.user.as_ref(), request);
        data.decision = Some(decision);
        decision
    }

    async fn record_watch(
        self,
        response: Response,
        code: u16,
        decision: AuditDecision,
    ) -> Response {
        if !decision.omits_start {
            let line = self.line(AuditStage::ResponseStarted, code);
            self.send(line).await;
        }
        if decision.omits_end {
            return response;
        }
        let end = WatchEndGuard { record: self, code };
        response.map(|body| {
            let end = Arc::new(end);
            Body::new(body.map_frame(move |frame| {
                // The closure lives as long as the body, and keeps `end` alive.
                let _held = &end;
                frame
            }))
        })
    }

    /// Records the response body if the audit level calls for it and it is small enough.
    async fn record_response_body(&self, response: Response, level: AuditLevel) -> Response {
        use http_body::Body as _;
        let short = |body: &Body| {
            body.size_hint()
                .exact()
                .is_some_and(|bytes| bytes <= RESPONSE_BYTES_MAX)
        };
        let is_secret = response::is_confidential(&response);
        if level < AuditLevel::RequestResponse || is_secret || !short(response.body()) {
            return response;
        }
        let (head, body) = response.into_parts();
        match body.collect().await {
            Ok(collected) => {
                let bytes = collected.to_bytes();
                self.lock().response_body = Some(bytes.clone());
                Response::from_parts(head, Body::from(bytes))
            }
            Err(_broken) => Response::from_parts(head, Body::empty()),
        }
    }

    fn line(&self, stage: AuditStage, code: u16) -> AuditCommand {
        self.line_for(&self.lock(), stage, code)
    }

    fn line_for(&self, data: &AuditData, stage: AuditStage, code: u16) -> AuditCommand {
        let head = &self.head;
        let event = Event {
            id: head.id.to_str().unwrap_or("-"),
            stage,
            uri: &head.uri,
            method: &head.method,
            source: &head.source,
            user_agent: &head.user_agent,
            code,
            received: head.received,
            now: ambient::now(),
        };
        AuditCommand::Line(event.to_line(data))
    }

    async fn send(&self, line: AuditCommand) {
        if self.audit.sender.send(line).await.is_err() {
            self.audit.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn operations(&self) -> MutexGuard<'_, Vec<transaction::AuditedOperation>> {
        let operations = self.head.operations.lock();
        operations.unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, AuditData> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Writes the record of a watch's end when its body is dropped.
struct WatchEndGuard {
    record: AuditRecord,
    code: u16,
}

impl Drop for WatchEndGuard {
    fn drop(&mut self) {
        let line = self.record.line(AuditStage::ResponseComplete, self.code);
        // Drop cannot wait. If the queue is full, the record is lost and counted.
        if self.record.audit.sender.try_send(line).is_err() {
            self.record.audit.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}
