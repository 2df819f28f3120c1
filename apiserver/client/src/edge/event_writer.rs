//! `EventWriter`: writes an agent's Events slowly and without retries, so that they never delay a
//! status report. Controllers write theirs in transactions.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use http::Request;
use http::header::CONTENT_TYPE;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Event, EventSource};
use kube::{Client, ResourceExt};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::exchange;
use crate::error::{ApiRequestError, error_chain};
use crate::path::{CollectionPath, checked_segment, path_segment};
use crate::recorder::{EventGrouping, EventPolicy, EventRecorder, EventReport};

/// Capacity of the queue. Further Events are dropped.
const QUEUE_MAX: usize = 1_000;

/// Timeout of one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// When an [`EventWriter`] writes.
#[derive(Clone, Copy, Debug)]
pub struct EventPacing {
    /// How long an Event waits at least.
    pub delay: Duration,
    /// The time between two writes.
    pub interval: Duration,
}

/// Records and writes Events until it is dropped. If the policy limits each message, one that could
/// not be written may be reported again at once.
#[derive(Debug)]
pub struct EventWriter {
    recorder: Arc<Mutex<EventRecorder>>,
    queue: mpsc::Sender<UnwrittenEvent>,
    _task: AbortOnDropHandle<()>,
}

struct UnwrittenEvent {
    event: Box<Event>,
    group: u64,
    reported: Instant,
}

impl EventWriter {
    /// Starts the writer. It drops the Events that are due before `client` is set.
    #[must_use]
    pub fn spawn(client: Arc<OnceLock<Client>>, policy: EventPolicy, pacing: EventPacing) -> Self {
        let (queue, mut queued) = mpsc::channel::<UnwrittenEvent>(QUEUE_MAX);
        let recorder = Arc::new(Mutex::new(EventRecorder::new(policy)));
        let shared = Arc::clone(&recorder);
        let task = tokio::spawn(async move {
            while let Some(next) = queued.recv().await {
                sleep_until(next.reported + pacing.delay).await;
                let Some(client) = client.get() else { continue };
                let written = timeout(WRITE_TIMEOUT, write(client, &next.event)).await;
                if let Ok(Err(error)) = &written {
                    tracing::debug!(error = error_chain(error), "cannot record an event");
                }
                if written.map_or(true, |result| {
                    result.is_err_and(|error| error.is_transient())
                }) {
                    lock(&shared).reset_limit(next.group);
                }
                sleep(pacing.interval).await;
            }
        });
        Self {
            recorder,
            queue,
            _task: AbortOnDropHandle::new(task),
        }
    }

    /// Queues an Event, unless it exceeds a rate limit or the queue is full.
    pub fn report(&self, report: EventReport, source: EventSource) {
        let Ok(slot) = self.queue.try_reserve() else {
            return;
        };
        let group = report.group(EventGrouping::Message);
        if let Some(event) = lock(&self.recorder).record(report, source, Timestamp::now()) {
            slot.send(UnwrittenEvent {
                event: Box::new(event),
                group,
                reported: Instant::now(),
            });
        }
    }
}

fn lock(recorder: &Mutex<EventRecorder>) -> MutexGuard<'_, EventRecorder> {
    recorder.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Updates a repeated Event, or creates the Event if it is new or has expired.
async fn write(client: &Client, event: &Event) -> Result<(), ApiRequestError> {
    let path = CollectionPath::of::<Event>(event.metadata.namespace.as_deref());
    let events = &path.requests()?.url_path;
    if event.count > Some(1) {
        let name = event.name_any();
        let name = path_segment(checked_segment("name", &name)?);
        let patch = Request::patch(format!("{events}/{name}"));
        let patch = patch.header(CONTENT_TYPE, "application/merge-patch+json");
        match send(client, patch, event).await {
            Err(error) if error.is_not_found() => {}
            patched => return patched,
        }
    }
    let create = Request::post(events).header(CONTENT_TYPE, "application/json");
    send(client, create, event).await
}

async fn send(
    client: &Client,
    request: http::request::Builder,
    event: &Event,
) -> Result<(), ApiRequestError> {
    let body = serde_json::to_vec(event).map_err(kube::Error::SerdeError)?;
    let request = request.body(body.into()).map_err(kube::Error::HttpError)?;
    let response = exchange::open(client, request).await?;
    exchange::read_body(response).await.map(drop)
}
