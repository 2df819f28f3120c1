//! Event streams to subscribed executors.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use serde_json::Value;
use stoa_mesos_listener::RecordSender;
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};
use stoa_runtime::RunId;
use tracing::debug;

use super::lock;
use crate::executor::without_body;

/// The event stream to one executor.
#[derive(Clone, Debug)]
pub(super) struct ExecutorStream {
    pub(super) run: RunId,
    pub(super) format: MesosWireFormat,
    pub(super) sender: RecordSender,
}

/// All open streams, keyed by the number of their SUBSCRIBE call.
#[derive(Debug, Default)]
pub(crate) struct ExecutorStreams(Mutex<BTreeMap<u64, ExecutorStream>>);

impl ExecutorStream {
    fn send(&self, event: &Value) {
        // Executors that were generated from an older protocol, such as mesos-go's, exit on this
        // event. The clients that need it to see the previous event all use JSON.
        if self.format == MesosWireFormat::Protobuf && event["type"] == "HEARTBEAT" {
            return;
        }
        let message = wire::encode(MesosMessageType::ExecutorEvent, self.format, event);
        if self
            .sender
            .send(Bytes::from(wire::record(&message)))
            .is_err()
        {
            // The executor receives the missed events when it resubscribes.
            debug!(run = %self.run, "executor is not reading its event stream");
        }
    }
}

impl ExecutorStreams {
    pub(super) fn open(&self, number: u64, stream: ExecutorStream) {
        lock(&self.0).insert(number, stream);
    }

    pub(super) fn send(&self, number: u64, event: &Value) {
        if let Some(stream) = lock(&self.0).get(&number) {
            stream.send(event);
        }
    }

    /// Closes a stream after flushing the queued events.
    pub(super) fn close(&self, number: u64) {
        let stream = lock(&self.0).remove(&number);
        if let Some(stream) = stream {
            stream.sender.close();
        }
    }

    pub(super) fn heartbeat(&self) {
        let beat = without_body("HEARTBEAT");
        for stream in lock(&self.0).values() {
            stream.send(&beat);
        }
    }

    /// Sends SHUTDOWN to a run's executor, as Mesos does. Returns false if the executor has no open
    /// event stream. The executor is killed when its grace period expires.
    pub(crate) fn shut_down(&self, run: &RunId) -> bool {
        let streams = lock(&self.0);
        let mut own = streams
            .values()
            .filter(|stream| stream.run == *run)
            .peekable();
        let has_stream = own.peek().is_some();
        own.for_each(|stream| stream.send(&without_body("SHUTDOWN")));
        has_stream
    }
}
