//! The event stream of the operator API.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use serde_json::{Value, json};
use stoa_mesos_listener::{MesosBody, MesosResponse, RecordSender, RecordStreamLimits};
use stoa_mesos_types::wire::{self, MesosMessageType, MesosWireFormat};
use tokio::sync::broadcast;
use tokio::time::{Instant, interval_at};

use crate::auth::MesosCaller;
use crate::operator::OperatorContext;
use crate::operator::error::OperatorError;
use crate::operator::event::heartbeat;
use crate::operator::read::{self, OperatorView};
use crate::operator::snapshot::OperatorSnapshot;
use crate::operator::visibility::CallerVisibility;
use crate::operator::writer::ResponseWriter;
use crate::scheduler::events::HEARTBEAT_INTERVAL_S;

/// Maximum subscribers per server, the same as in Mesos.
const SUBSCRIBERS_MAX: usize = 1_000;

/// An event that is sent to every subscriber who may watch the changed object. The event is encoded
/// once per wire format.
#[derive(Debug)]
pub(crate) struct OperatorEvent {
    plural: &'static str,
    namespace: String,
    event: Value,
    json: OnceLock<Bytes>,
    protobuf: OnceLock<Bytes>,
}

impl OperatorEvent {
    /// Creates an event about an object of this kind and namespace.
    pub(crate) const fn new(plural: &'static str, namespace: String, event: Value) -> Self {
        Self {
            plural,
            namespace,
            event,
            json: OnceLock::new(),
            protobuf: OnceLock::new(),
        }
    }

    fn record(&self, format: MesosWireFormat) -> Bytes {
        let cell = match format {
            MesosWireFormat::Json => &self.json,
            MesosWireFormat::Protobuf => &self.protobuf,
        };
        cell.get_or_init(|| encode_record(&self.event, format))
            .clone()
    }
}

fn encode_record(event: &Value, format: MesosWireFormat) -> Bytes {
    let message = wire::encode(MesosMessageType::MasterEvent, format, event);
    wire::record(&message).into()
}

/// The client of one event stream.
struct Subscriber {
    caller: MesosCaller,
    /// The kinds and namespaces of the objects sent to this subscriber so far. The stream ends if
    /// the caller loses permission to watch any of them.
    visibility: Mutex<CallerVisibility>,
}

/// What to do with an event for one subscriber.
enum Delivery {
    Send,
    Skip,
    /// End the stream. The subscriber may no longer watch objects of this kind in this namespace,
    /// and would otherwise miss the event without noticing.
    End,
}

impl Subscriber {
    fn is_permitted(&self) -> bool {
        let visibility = self
            .visibility
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        visibility.is_still_allowed(|plural, namespace| may_watch(&self.caller, plural, namespace))
    }

    fn delivery(&self, event: &OperatorEvent) -> Delivery {
        let mut visibility = self
            .visibility
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let is_allowed = may_watch(&self.caller, event.plural, &event.namespace);
        match (
            is_allowed,
            visibility.includes(event.plural, &event.namespace),
        ) {
            (true, true) => Delivery::Send,
            (true, false) => {
                visibility.extend(event.plural, &event.namespace);
                Delivery::Send
            }
            (false, true) => Delivery::End,
            (false, false) => Delivery::Skip,
        }
    }
}

fn may_watch(caller: &MesosCaller, plural: &str, namespace: &str) -> bool {
    caller.may("watch", plural, (namespace, ""))
}

/// Handles `SUBSCRIBE`: sends the full state, then streams events.
pub(crate) async fn subscribe(
    context: &OperatorContext,
    caller: &MesosCaller,
    format: MesosWireFormat,
) -> Result<MesosResponse, OperatorError> {
    if context.cache.subscriber_count() >= SUBSCRIBERS_MAX {
        let message =
            format!("This server already has {SUBSCRIBERS_MAX} subscribers; try another server");
        return Err(OperatorError::unavailable(message));
    }
    let (snapshot, events) = context.cache.subscribe(&context.master.client).await?;
    let (sender, body) = stoa_mesos_listener::record_stream(RecordStreamLimits::default());
    let cache = context.cache.clone();
    let visibility = CallerVisibility::compute(&snapshot, |plural, namespace| {
        may_watch(caller, plural, namespace)
    });
    let subscriber = Subscriber {
        caller: caller.clone(),
        visibility: Mutex::new(visibility.clone()),
    };
    tokio::spawn(async move {
        let first = cache.render_uncached(snapshot, move |snapshot| {
            subscribed_record(&visibility.filter(snapshot), format)
        });
        match first.await {
            Ok(first) => tokio::select! {
                biased;
                () = subscriber.caller.access_ended(|| subscriber.is_permitted()) => {}
                () = send_events(sender, first, events, &subscriber, format) => {}
            },
            // The stream ends, and the client reconnects.
            Err(error) => {
                tracing::debug!(why = error.message, "dropping an operator API subscriber")
            }
        }
    });
    Ok(stream_response(body, format))
}

fn stream_response(body: MesosBody, format: MesosWireFormat) -> MesosResponse {
    let mut response = MesosResponse::new(body);
    let media = HeaderValue::from_static(format.media_type());
    response.headers_mut().insert(CONTENT_TYPE, media);
    response
}

/// Sends events to one subscriber until it disconnects or lags too far behind.
async fn send_events(
    sender: RecordSender,
    first: Bytes,
    mut events: broadcast::Receiver<Arc<OperatorEvent>>,
    subscriber: &Subscriber,
    format: MesosWireFormat,
) {
    // Send the first heartbeat immediately: some clients process a record only when the next one
    // starts.
    let beat = encode_record(&heartbeat(), format);
    if sender
        .send(first)
        .and_then(|()| sender.send(beat.clone()))
        .is_err()
    {
        return;
    }
    let interval = Duration::from_secs(HEARTBEAT_INTERVAL_S.into());
    let mut beats = interval_at(Instant::now() + interval, interval);
    loop {
        let record = tokio::select! {
            () = sender.closed() => return,
            _ = beats.tick() => beat.clone(),
            received = events.recv() => match received {
                Ok(events) => match subscriber.delivery(&events) {
                    Delivery::Send => events.record(format),
                    Delivery::Skip => continue,
                    Delivery::End => return,
                },
                // The subscriber missed events and must resubscribe.
                Err(_) => return,
            },
        };
        if sender.send(record).is_err() {
            return;
        }
    }
}

/// Encodes the `SUBSCRIBED` event, which contains the full cluster state.
fn subscribed_record(snapshot: &OperatorSnapshot, format: MesosWireFormat) -> Vec<u8> {
    let mut writer = ResponseWriter::new(MesosMessageType::MasterEvent, format);
    writer.field("type", &"SUBSCRIBED".into());
    writer.enter("subscribed");
    read::state(&OperatorView::new(snapshot), &mut writer);
    writer.field(
        "heartbeat_interval_seconds",
        &json!(f64::from(HEARTBEAT_INTERVAL_S)),
    );
    writer.leave();
    wire::record(&writer.finish())
}
