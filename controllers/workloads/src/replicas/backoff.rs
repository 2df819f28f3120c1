//! `ReplacementBackoff`: how soon a Pod that has ended is replaced in the same place.

use std::collections::BTreeMap;

use jiff::{SignedDuration, Timestamp};

use crate::cached_pod::CachedPod;
use crate::object::ApiObject;

const FIRST_DELAY: SignedDuration = SignedDuration::from_secs(1);

/// The last ended Pod of each node or ordinal of one owner. Without a delay, a Pod that its node
/// rejects would be replaced as fast as the server can write.
#[derive(Debug, Default)]
pub(crate) struct ReplacementBackoff(BTreeMap<String, EndedPod>);

#[derive(Debug)]
struct EndedPod {
    uid: String,
    delete_at: Timestamp,
    /// The least time from its deletion to that of its successor.
    delay: SignedDuration,
}

impl ReplacementBackoff {
    /// Returns when an ended Pod may be deleted: the first of a place at once, and each further one
    /// after twice the delay of the one before.
    pub(crate) fn delete_at(
        &mut self,
        place: &str,
        pod: &CachedPod,
        delay_max: SignedDuration,
        now: Timestamp,
    ) -> Timestamp {
        let (delete_at, delay) = match self.0.get(place) {
            Some(last) if last.uid == pod.uid() => return last.delete_at,
            Some(last) => (
                now.max(last.delete_at + last.delay),
                delay_max.min(last.delay * 2),
            ),
            None => (now, FIRST_DELAY),
        };
        let uid = pod.uid().to_owned();
        self.0.insert(
            place.to_owned(),
            EndedPod {
                uid,
                delete_at,
                delay,
            },
        );
        delete_at
    }

    /// Forgets the places in which no Pod has ended for twice the longest delay.
    pub(crate) fn expire(&mut self, delay_max: SignedDuration, now: Timestamp) {
        self.0
            .retain(|_, last| now < last.delete_at + delay_max * 2);
    }
}
