//! Client for one Mesos v1 API endpoint in one encoding: calls, and the event stream that SUBSCRIBE
//! opens.
//!
//! It is stricter than most clients. A chunk that is not exactly one RecordIO record is an error,
//! because some real clients would lose events.

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::Value;
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat, RecordIoDecoder};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::http::{RawHttpConnection, RawHttpRequest, RawResponseHead};
use crate::{TestError, TestResult, error};

/// Maximum record size.
const RECORD_MAX: usize = 64 << 20;

/// Capacity of the event queue.
const EVENT_QUEUE_CAPACITY: usize = 1_024;

/// The header that identifies a subscription.
pub(crate) const STREAM_ID: &str = "Mesos-Stream-Id";

/// The address and encoding of a Mesos API.
#[derive(Clone, Debug)]
pub struct MesosEndpoint {
    /// `host:port`.
    pub address: String,
    /// Encoding of calls and events.
    pub format: MesosWireFormat,
    /// The value of the header `Authorization`.
    authorization: Option<String>,
    path: &'static str,
    call: MesosMessageType,
    event: MesosMessageType,
}

impl MesosEndpoint {
    /// Returns the scheduler API endpoint. The address may start with `PRINCIPAL:SECRET@`.
    #[must_use]
    pub fn scheduler(address: &str, format: MesosWireFormat) -> Self {
        let (login, address) = address
            .split_once('@')
            .map_or((None, address), |(login, rest)| (Some(login), rest));
        Self {
            address: address.to_owned(),
            format,
            authorization: login.map(|it| format!("Basic {}", BASE64_STANDARD.encode(it))),
            path: "/api/v1/scheduler",
            call: MesosMessageType::SchedulerCall,
            event: MesosMessageType::SchedulerEvent,
        }
    }

    /// Returns the executor API endpoint.
    #[must_use]
    pub fn executor(address: &str, format: MesosWireFormat) -> Self {
        Self {
            address: address.to_owned(),
            format,
            authorization: None,
            path: "/api/v1/executor",
            call: MesosMessageType::ExecutorCall,
            event: MesosMessageType::ExecutorEvent,
        }
    }

    /// Builds the HTTP request for a call.
    #[must_use]
    pub fn request(&self, call: &Value, stream: Option<&str>) -> RawHttpRequest {
        let body = wire::encode(self.call, self.format, call);
        let request = RawHttpRequest::new("POST", self.path, body)
            .with_header("Content-Type", self.format.media_type())
            .with_header("Accept", self.format.media_type());
        let optional = [
            (STREAM_ID, stream),
            ("Authorization", self.authorization.as_deref()),
        ];
        optional
            .into_iter()
            .fold(request, |request, (name, value)| match value {
                Some(value) => request.with_header(name, value),
                None => request,
            })
    }

    /// Sends SUBSCRIBE.
    ///
    /// # Errors
    /// Fails if the response is not a RecordIO stream.
    pub async fn subscribe(&self, call: &Value) -> TestResult<MesosEventStream> {
        let mut socket = RawHttpConnection::open(&self.address).await?;
        socket.send(&self.request(call, None).to_bytes()).await?;
        let head = socket.read_head().await?;
        if head.status != 200 || !head.is_chunked() {
            return Err(TestError::new(format!(
                "SUBSCRIBE to {}: {head:?}",
                self.address
            )));
        }
        self.check_media_type(&head)?;
        let (send, events) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let mut reader = JoinSet::new();
        reader.spawn(read_events(socket, self.event, self.format, send));
        Ok(MesosEventStream {
            id: head.header(STREAM_ID).map(str::to_owned),
            events,
            _reader: reader,
        })
    }

    /// Checks that the media type has no parameters, since some clients compare it verbatim.
    fn check_media_type(&self, head: &RawResponseHead) -> TestResult<()> {
        let media = head.header("content-type").unwrap_or_default();
        error::ensure(media == self.format.media_type(), || {
            format!("unexpected content type of the event stream: `{media}`")
        })
    }
}

/// The events of a subscription. Dropping it closes the connection.
#[derive(Debug)]
pub struct MesosEventStream {
    /// The stream ID that later calls must send.
    pub id: Option<String>,
    events: mpsc::Receiver<TestResult<Value>>,
    _reader: JoinSet<()>,
}

impl MesosEventStream {
    /// Returns the next event, including heartbeats. Cancel safe.
    ///
    /// # Errors
    /// Fails with the reason if the stream has ended.
    pub async fn next(&mut self) -> TestResult<Value> {
        let next = self.events.recv().await;
        next.unwrap_or_else(|| Err(TestError::new("the stream has ended")))
    }
}

async fn read_events(
    mut socket: RawHttpConnection,
    message: MesosMessageType,
    format: MesosWireFormat,
    send: mpsc::Sender<TestResult<Value>>,
) {
    let mut records = RecordIoDecoder::new(RECORD_MAX);
    loop {
        let event = read_event(&mut socket, &mut records, message, format).await;
        let last = event.is_err();
        if send.send(event).await.is_err() || last {
            return;
        }
    }
}

async fn read_event(
    socket: &mut RawHttpConnection,
    records: &mut RecordIoDecoder,
    message: MesosMessageType,
    format: MesosWireFormat,
) -> TestResult<Value> {
    let chunk = socket.read_chunk().await?;
    let chunk = chunk.ok_or_else(|| TestError::new("the server ended the stream"))?;
    let mut complete = records.push(&chunk)?;
    match (complete.pop(), complete.is_empty()) {
        (Some(record), true) => Ok(wire::decode(message, format, &record)?),
        (_, _) => Err(TestError::new(format!(
            "a chunk of {} bytes is not one record: {}",
            chunk.len(),
            String::from_utf8_lossy(chunk.get(..80).unwrap_or(&chunk))
        ))),
    }
}
