//! `WorkloadController`: what a controller implements, and what it is given.

use std::cell::Cell;
use std::fmt::Debug;

use jiff::Timestamp;
use stoa_manifests::bundle::TransactionVerb;

use crate::cache::{ObjectChange, WorkloadCache};
use crate::object::ObjectKey;
use crate::plan::WritePlan;
use crate::recovery::RecoveryView;

/// The characters of generated names and hashes. Without vowels they spell no word.
const NAME_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";

/// Most creations or deletions in one plan. A transaction of this size takes some tens of
/// milliseconds, so that other writes do not wait long behind it.
pub(crate) const BATCH_MAX: usize = 100;

/// A queue of keys with its own limit on the plans in flight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SyncLane {
    /// The plans may need a webhook. The server rejects them if that is slow.
    #[default]
    Admitted,
    /// The plans are exempt from webhooks, and must go on while one hangs.
    Exempt,
    /// The key's last plan needed a slow webhook, so its next one waits for that. No controller has this lane.
    SlowWebhook,
}

/// The controller of one kind.
///
/// A key is not reconciled while its plan is being written, nor before the cache shows those writes.
/// A controller therefore needs no record of what it has created. After that the key is reconciled
/// again only if `observe` has queued it, so a controller must observe the kinds that it writes.
pub(crate) trait WorkloadController: Debug + Send {
    /// The source of its Events, e.g. `replicaset-controller`.
    fn name(&self) -> &'static str;

    /// The queue of its keys.
    fn lane(&self) -> SyncLane {
        SyncLane::Admitted
    }

    /// Queues the keys that a change affects. It runs for every change, so it must be quick.
    fn observe(&mut self, change: &ObjectChange, cache: &WorkloadCache, queue: &mut Vec<ObjectKey>);

    /// Compares the desired state of one key with the cache. The object may no longer exist.
    fn reconcile(&mut self, key: &ObjectKey, context: &SyncContext<'_>) -> WritePlan;
}

/// The inputs of one reconciliation.
#[derive(Debug)]
pub(crate) struct SyncContext<'a> {
    pub cache: &'a WorkloadCache,
    pub now: Timestamp,
    pub recovery: RecoveryView<'a>,
    /// Most objects that the plan should create. It shrinks to what admission accepts, and doubles
    /// up to [`BATCH_MAX`] with each plan that is applied.
    pub creates_max: usize,
    /// Most pending Pods of one workload.
    pub pending_max: usize,
    /// Set during the backoff that follows a rejected plan. The new plan should report the failure
    /// and leave out writes of that sort. When the backoff ends, the key is reconciled without it.
    pub failure: Option<&'a WriteFailure>,
    /// The state of the generator behind [`Self::generate_name`].
    pub random: &'a Cell<u64>,
}

/// The first write of a plan that the server rejected, for another reason than a conflict.
#[derive(Clone, Debug)]
pub(crate) struct WriteFailure {
    pub verb: TransactionVerb,
    /// The server's message.
    pub message: String,
}

impl SyncContext<'_> {
    /// Whether a clock that was ahead has stored this time. Waiting for it could take years.
    pub(crate) fn is_from_the_future(&self, time: Timestamp) -> bool {
        stoa_health::is_from_the_future(time, self.now)
    }

    /// Appends five random characters to a prefix, within 63 characters, as `generateName` does.
    pub(crate) fn generate_name(&self, prefix: &str) -> String {
        // SplitMix64.
        let state = self.random.get().wrapping_add(0x9e37_79b9_7f4a_7c15);
        self.random.set(state);
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let prefix = prefix.get(..58).unwrap_or(prefix);
        format!("{prefix}{}", encode_name(mixed ^ (mixed >> 31), 5))
    }
}

/// Returns a hash of ten characters for use in names and labels. It is the same in every release.
pub(crate) fn short_hash(bytes: &[u8]) -> String {
    // FNV-1a.
    let hash = bytes.iter().fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    });
    encode_name(hash, 10)
}

fn encode_name(number: u64, length: u32) -> String {
    let base = NAME_ALPHABET.len() as u64;
    let digit = |place| NAME_ALPHABET[(number / base.pow(place) % base) as usize];
    (0..length).map(digit).map(char::from).collect()
}
