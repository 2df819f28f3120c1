//! Writes warnings as events: slowly, and once for all agents that have the same problem.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use kube::api::{Api, PostParams};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::DropGuard;
use tracing::debug;

use super::ambient::timestamp;
use super::handle::ServicesHandle;
use super::net::TaskScope;
use crate::route::ServiceId;
use crate::warning::RoutingWarning;

/// Events expire, so a problem that persists is written again after this time.
pub(super) const REPEAT_INTERVAL: Duration = Duration::from_secs(600);

/// Capacity of the queue. Further warnings are dropped.
const QUEUE_MAX: usize = 1_000;

/// The pause after each write.
const WRITE_PAUSE: Duration = Duration::from_millis(100);

/// Timeout of one write.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// The longest part of an object's name that leaves space for the suffix in an event's name.
const NAME_BYTES_MAX: usize = 230;

/// The queue of warnings to write.
#[derive(Clone, Debug)]
pub(super) struct WarningWriter(pub(super) mpsc::Sender<RoutingWarning>);

/// Records warnings about Services for the agent's nftables rules, until it is dropped.
#[derive(Debug)]
pub struct ServiceEventRecorder {
    handle: ServicesHandle,
    writer: WarningWriter,
    _scope: DropGuard,
}

impl ServiceEventRecorder {
    /// Starts the task that writes the events.
    #[must_use]
    pub fn spawn(handle: ServicesHandle, client: kube::Client) -> Self {
        let (scope, guard) = TaskScope::new();
        let node = handle.table().node().to_owned();
        Self {
            handle,
            writer: WarningWriter::spawn(&scope, client, node),
            _scope: guard,
        }
    }

    /// Queues a Warning event, if the Service still exists.
    pub fn warn(&self, service: &ServiceId, reason: &'static str, message: String) {
        if let Some(known) = self.handle.table().service(service) {
            self.writer.report(RoutingWarning {
                api_version: "v1",
                kind: "Service",
                namespace: service.namespace.clone(),
                name: service.name.clone(),
                uid: known.record.uid.clone(),
                reason,
                message,
            });
        }
    }
}

impl WarningWriter {
    pub(super) fn spawn(scope: &TaskScope, client: kube::Client, node: String) -> Self {
        let (sender, mut queue) = mpsc::channel(QUEUE_MAX);
        scope.spawn(async move {
            let mut written: HashMap<RoutingWarning, Instant> = HashMap::new();
            while let Some(warning) = queue.recv().await {
                let is_recent = |at: &Instant| at.elapsed() < REPEAT_INTERVAL;
                if written.get(&warning).is_some_and(is_recent) {
                    continue;
                }
                if Box::pin(write(&client, &warning, &node)).await {
                    written.retain(|_, at| is_recent(at));
                    written.insert(warning, Instant::now());
                }
                sleep(WRITE_PAUSE).await;
            }
        });
        Self(sender)
    }

    pub(super) fn report(&self, warning: RoutingWarning) {
        let _full = self.0.try_send(warning);
    }
}

/// Returns true if repeating the request is pointless, as when another agent wrote the event first.
async fn write(client: &kube::Client, warning: &RoutingWarning, node: &str) -> bool {
    let events: Api<Event> = Api::namespaced(client.clone(), &warning.namespace);
    let (params, event) = (PostParams::default(), event(warning, node));
    match timeout(WRITE_TIMEOUT, events.create(&params, &event)).await {
        Ok(Ok(_)) => true,
        Ok(Err(kube::Error::Api(status))) => {
            debug!(
                warning.message,
                response = status.message,
                "event not created"
            );
            status.code < 500 && status.code != 429
        }
        Ok(Err(_)) | Err(_) => false,
    }
}

fn event(warning: &RoutingWarning, node: &str) -> Event {
    let mut hasher = DefaultHasher::new();
    warning.hash(&mut hasher);
    let prefix = warning.name.get(..NAME_BYTES_MAX).unwrap_or(&warning.name);
    let prefix = prefix.trim_end_matches(['.', '-']);
    let now = Time(timestamp());
    Event {
        metadata: ObjectMeta {
            name: Some(format!("{prefix}.{:016x}", hasher.finish())),
            namespace: Some(warning.namespace.clone()),
            ..ObjectMeta::default()
        },
        involved_object: ObjectReference {
            api_version: Some(warning.api_version.to_owned()),
            kind: Some(warning.kind.to_owned()),
            namespace: Some(warning.namespace.clone()),
            name: Some(warning.name.clone()),
            uid: Some(warning.uid.clone()),
            ..ObjectReference::default()
        },
        type_: Some("Warning".to_owned()),
        reason: Some(warning.reason.to_owned()),
        message: Some(warning.message.clone()),
        count: Some(1),
        first_timestamp: Some(now.clone()),
        last_timestamp: Some(now),
        source: Some(EventSource {
            component: Some("stoa-agent".to_owned()),
            host: Some(node.to_owned()),
        }),
        ..Event::default()
    }
}
