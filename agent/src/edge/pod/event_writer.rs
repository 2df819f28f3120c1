//! Writes the events of Pods to the servers: late, slowly and without retries, so that they never
//! delay a status report.

use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use kube::api::{Api, Patch, PatchParams, PostParams};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::debug;

use crate::edge::volume::LazyClient;

/// Capacity of the queue. Further events are dropped.
const QUEUE_MAX: usize = 1_000;

/// How long an event waits, so that the status that it accompanies is written first.
const DELAY: Duration = Duration::from_millis(500);

/// The pause after each write. It allows at most 50 events per second, the kubelet's default.
const INTERVAL: Duration = Duration::from_millis(20);

/// Timeout of one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The queue of events to write.
#[derive(Debug)]
pub(super) struct PodEventWriter(mpsc::Sender<(Instant, Box<Event>)>);

impl PodEventWriter {
    /// Starts the writer. It stops when this value is dropped.
    pub(super) fn spawn(client: LazyClient) -> Self {
        let (sender, mut queue) = mpsc::channel::<(Instant, Box<Event>)>(QUEUE_MAX);
        tokio::spawn(async move {
            while let Some((at, event)) = queue.recv().await {
                sleep_until(at).await;
                let Some(client) = client.get() else { continue };
                let written = timeout(WRITE_TIMEOUT, Box::pin(write(client, &event))).await;
                if let Ok(Err(error)) = written {
                    debug!(%error, "cannot record an event of a Pod");
                }
                sleep(INTERVAL).await;
            }
        });
        Self(sender)
    }

    pub(super) fn enqueue(&self, event: Event) {
        let _full = self.0.try_send((Instant::now() + DELAY, Box::new(event)));
    }
}

/// Updates a repeated event, or creates the event if it is new or has expired.
async fn write(client: &kube::Client, event: &Event) -> kube::Result<()> {
    let namespace = event.metadata.namespace.as_deref().unwrap_or_default();
    let events: Api<Event> = Api::namespaced(client.clone(), namespace);
    if let Some(name) = event
        .metadata
        .name
        .as_ref()
        .filter(|_| event.count > Some(1))
    {
        let (params, patch) = (PatchParams::default(), Patch::Merge(event));
        match events.patch(name, &params, &patch).await {
            Err(kube::Error::Api(status)) if status.code == 404 => {}
            patched => return patched.map(drop),
        }
    }
    events.create(&PostParams::default(), event).await.map(drop)
}
