//! Reports which keys of a list have changed. It never fails: after a gap it reports that anything
//! may have.

use std::collections::VecDeque;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use stoa_objects::registry::ResourceDescriptor;

use crate::hub::{Event, HubSubscription, WatchFilter, WatchHub};
use crate::object_index::ChangedKeys;

/// The changes of one resource, in one namespace or in all.
#[derive(Debug)]
pub(crate) struct KeyFeed {
    hub: WatchHub,
    subscription: HubSubscription,
    /// Those that `poll_changed` has taken from the queue.
    events: VecDeque<Arc<Event>>,
    has_gap: bool,
}

impl KeyFeed {
    pub(crate) fn new(
        hub: &WatchHub,
        resource: &ResourceDescriptor,
        namespace: Option<&str>,
    ) -> Self {
        let filter = WatchFilter {
            group: resource.stored().group.clone(),
            plural: resource.stored().plural.clone(),
            namespace: resource.effective_namespace(namespace).map(str::to_owned),
            ..WatchFilter::default()
        };
        Self {
            hub: hub.clone(),
            subscription: hub.subscribe(filter, None, None),
            events: VecDeque::new(),
            has_gap: true,
        }
    }

    /// Ready if `take` would return changes.
    pub(crate) fn poll_changed(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.has_gap || !self.events.is_empty() {
            return Poll::Ready(());
        }
        self.poll_hub(cx)
    }

    /// Returns the changes since the last call, if there are any.
    pub(crate) fn take(&mut self) -> Option<ChangedKeys> {
        let mut cx = Context::from_waker(Waker::noop());
        // A closed hub reports a gap for ever.
        while self.poll_hub(&mut cx).is_ready() && !self.has_gap {}
        let events = std::mem::take(&mut self.events);
        if std::mem::take(&mut self.has_gap) {
            return Some(ChangedKeys::Unknown);
        }
        let key = |event: &Arc<Event>| (Bytes::copy_from_slice(event.key()), event.revision());
        (!events.is_empty()).then(|| ChangedKeys::Listed(events.iter().map(key).collect()))
    }

    fn poll_hub(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let taken = self.subscription.poll_take(cx, &mut self.events);
        taken.map(|taken| {
            if taken.is_err() {
                self.subscription =
                    self.hub
                        .subscribe(self.subscription.filter().clone(), None, None);
                self.has_gap = true;
            }
        })
    }
}
