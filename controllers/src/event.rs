//! Events: all inputs to the controller core.

use std::sync::Arc;

use kube::core::PartialObjectMeta;
use stoa_manifests::wire::HeartbeatAges;

use crate::effect::{BatchId, BatchResponse};
use crate::model::{CachedTask, NamespaceContents, OwnerRef, ResourceType};
use crate::object_cache::{ListWatchEvent, WatchedEvent};
use crate::task_events::inherited::StoredEvent;

/// An input to the controller core.
#[derive(Clone, Debug)]
pub enum Event {
    /// A watch event for a cached kind.
    Watched(WatchedEvent),
    /// A Task of a list, which the edge has parsed.
    ListedTask(Box<CachedTask>),
    /// The age of each agent's last heartbeat, from the leader's memory.
    Heartbeats(HeartbeatAges),
    /// The response to a transaction.
    BatchCompleted(BatchId, BatchResponse),
    /// A purge of a terminating namespace finished. Holds the namespace's name and the objects that
    /// remain in it.
    NamespacePurged(String, NamespaceContents),
    /// All resource types that the API currently serves.
    ResourceTypes(Vec<Arc<ResourceType>>),
    /// A metadata-only watch event for a kind that is not cached.
    Metadata(Arc<ResourceType>, ListWatchEvent<PartialObjectMeta>),
    /// The result of an owner lookup: whether each owner exists, or `None` if the request failed.
    OwnersVerified(Vec<(OwnerRef, Option<bool>)>),
    /// The controllers' stored core/v1 Events. They are listed once, after the cache is complete.
    StoredEvents(Vec<StoredEvent>),
    /// The wake-up time requested by the last step has arrived.
    Tick,
}
