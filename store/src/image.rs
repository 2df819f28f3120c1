//! The state, with its log position and the membership at that point.

use serde::{Deserialize, Serialize};

use crate::raft::{LogId, Membership};
use crate::state::{Counters, KvState};

/// What a checkpoint holds and a snapshot carries. Cloning is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct StateImage {
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: Membership,
    pub(crate) state: KvState,
}

/// An image without its items and requests: enough to check that they arrived complete.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) cluster_id: u128,
    pub(crate) applied: Option<LogId>,
    pub(crate) membership: Membership,
    pub(crate) counters: Counters,
    pub(crate) items: u64,
    pub(crate) requests: u64,
    pub(crate) digest: u128,
}

impl StateImage {
    pub(crate) fn header(&self, cluster_id: u128) -> Header {
        Header {
            cluster_id,
            applied: self.applied,
            membership: self.membership.clone(),
            counters: self.state.counters(),
            items: self.state.view().len() as u64,
            requests: self.state.dedupe().len() as u64,
            digest: self.state.digest(),
        }
    }

    /// Size of a file with the whole image, roughly. Visits every item.
    pub(crate) fn bytes(&self) -> u64 {
        /// Bytes of an item beside key and value, or of a request.
        const OVERHEAD_BYTES: u64 = 48;
        let view = self.state.view();
        let requests = self.state.dedupe().len();
        view.bytes() + (view.len() + requests) as u64 * OVERHEAD_BYTES
    }

    pub(crate) fn applied_index(&self) -> Option<u64> {
        self.applied.map(|id| id.index)
    }
}

impl Header {
    /// An empty image to be filled with the items that belong to this header.
    pub(crate) fn empty_image(&self) -> StateImage {
        StateImage {
            applied: self.applied,
            membership: self.membership.clone(),
            state: KvState::default(),
        }
    }

    /// Sets the counters, and checks that the filled image is the one this header describes.
    pub(crate) fn finish(&self, mut image: StateImage) -> Result<StateImage, String> {
        image.state.restore_counters(self.counters);
        let found = image.header(self.cluster_id);
        if found == *self {
            Ok(image)
        } else {
            Err(format!(
                "expected {} items and digest {:032x}, found {} and {:032x}",
                self.items, self.digest, found.items, found.digest
            ))
        }
    }
}
