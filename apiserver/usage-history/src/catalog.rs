//! The catalog of what the database holds, and the rules for what is merged and dropped.
//!
//! The database consists of segments that are written once: the blocks of one kind for one window of
//! time. A segment counts once the catalog lists it. Segments expire by their number, not by their
//! age, so a clock that jumps ahead drops nothing. After a jump back, windows overlap, and queries
//! add them up.

use serde::{Deserialize, Serialize};

use crate::block::{self, floor};
use crate::subject::UsageKind;

/// The length of the finest step, in seconds.
pub const INTERVAL_S: i64 = 10;

/// The tiers, finest first. Each keeps at least one window more than it promises.
pub const TIERS: [UsageTier; 3] = [
    UsageTier::new(INTERVAL_S, 600, 7),
    UsageTier::new(60, 3_600, 25),
    UsageTier::new(600, 86_400, 32),
];

/// How many days pools and users are kept, so that a month can still be billed two months later.
const BILLED_DAYS: usize = 100;

/// One resolution of the history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsageTier {
    /// Seconds for each sample.
    pub step_s: i64,
    /// Seconds for each segment.
    pub window_s: i64,
    /// How many segments of each kind are kept.
    pub windows: usize,
}

impl UsageTier {
    const fn new(step_s: i64, window_s: i64, windows: usize) -> Self {
        Self {
            step_s,
            window_s,
            windows,
        }
    }
}

/// What each key is counted as beyond its bytes. sled logs it with a header, and then again with its
/// page, so many small values would otherwise fill the files beyond their limit.
const KEY_OVERHEAD_BYTES: usize = 64;

/// A range of sled's keys that start with `id`. The checksum finds what sled has lost.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyExtent {
    pub(crate) id: u32,
    pub(crate) bytes: u64,
    pub(crate) checksum: u32,
}

impl KeyExtent {
    pub(crate) fn empty(id: u32) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }

    pub(crate) fn add(&mut self, key: &[u8], value: &[u8]) {
        let mut hasher = crc32fast::Hasher::new_with_initial(self.checksum);
        hasher.update(key);
        hasher.update(value);
        self.checksum = hasher.finalize();
        self.bytes += (key.len() + value.len() + KEY_OVERHEAD_BYTES) as u64;
    }
}

/// The blocks of one kind for one window.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsageSegment {
    pub(crate) extent: KeyExtent,
    pub(crate) kind: UsageKind,
    pub(crate) tier: usize,
    pub(crate) start_s: i64,
    /// True once a segment of the next tier includes it.
    pub(crate) is_merged: bool,
    /// True if its values are [packs](crate::pack). The file says so by the list that it is in.
    #[serde(skip)]
    pub(crate) is_packed: bool,
}

/// Everything that is not in sled.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UsageCatalog {
    /// Names sled's directory. A compaction writes the next one.
    pub(crate) generation: u64,
    pub(crate) next_id: u32,
    /// In the order in which they were written.
    pub(crate) segments: Vec<UsageSegment>,
    /// The frames of the head.
    pub(crate) journal: Vec<KeyExtent>,
    /// The start of the last interval in the head, unless that is empty.
    pub(crate) last_s: Option<i64>,
    /// Until when samples were dropped or left out for lack of space.
    pub(crate) incomplete_until_s: Option<i64>,
    /// When and why a damaged history was discarded.
    pub(crate) discarded: Option<(i64, String)>,
}

impl UsageCatalog {
    /// The packed segments follow the rest in a list of their own. That list may be absent.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let (packed, segments): (Vec<UsageSegment>, _) =
            self.segments.iter().partition(|one| one.is_packed);
        let unpacked = Self {
            segments,
            ..self.clone()
        };
        let mut bytes = Vec::new();
        block::append(&mut bytes, &(unpacked, packed));
        bytes
    }

    /// Returns `None` if the bytes are malformed.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (mut catalog, rest): (Self, _) = postcard::take_from_bytes(bytes).ok()?;
        if !rest.is_empty() {
            for mut segment in postcard::from_bytes::<Vec<UsageSegment>>(rest).ok()? {
                segment.is_packed = true;
                catalog.segments.push(segment);
            }
            catalog.segments.sort_by_key(|one| one.extent.id);
        }
        Some(catalog)
    }

    pub(crate) fn new_id(&mut self) -> u32 {
        self.next_id += 1;
        self.next_id
    }

    pub(crate) fn extents(&self) -> impl Iterator<Item = KeyExtent> {
        let segments = self.segments.iter().map(|segment| segment.extent);
        segments.chain(self.journal.iter().copied())
    }

    /// Returns the segments that hold each sample of a kind once, at this tier or a finer one.
    pub(crate) fn visible(
        &self,
        kind: UsageKind,
        tier: usize,
    ) -> impl Iterator<Item = &UsageSegment> {
        self.segments.iter().filter(move |one| {
            one.kind == kind && (one.tier == tier || one.tier < tier && !one.is_merged)
        })
    }

    /// Finds a window that has ended and is not yet in its tier. Returns the segment to write, and
    /// those that it sums, which are marked as merged.
    pub(crate) fn next_merge(
        &mut self,
        tiers: &[UsageTier],
        now_s: i64,
    ) -> Option<(UsageSegment, Vec<UsageSegment>)> {
        let target = |segment: &UsageSegment| {
            if segment.is_merged {
                return None;
            }
            let window_s = tiers.get(segment.tier + 1)?.window_s;
            let start_s = floor(segment.start_s, window_s);
            (start_s != floor(now_s, window_s)).then_some((segment.tier + 1, segment.kind, start_s))
        };
        let first = self.segments.iter().filter_map(target).min()?;
        let mut sources = Vec::new();
        for source in &mut self.segments {
            if target(source) == Some(first) {
                source.is_merged = true;
                sources.push(*source);
            }
        }
        let (tier, kind, start_s) = first;
        Some((self.new_segment(kind, tier, start_s), sources))
    }

    pub(crate) fn new_segment(
        &mut self,
        kind: UsageKind,
        tier: usize,
        start_s: i64,
    ) -> UsageSegment {
        UsageSegment {
            extent: KeyExtent::empty(self.new_id()),
            kind,
            tier,
            start_s,
            is_merged: false,
            // There are too few pools and users for packs to save anything.
            is_packed: !kind.is_billed(),
        }
    }

    /// Drops the segments beyond each tier's number.
    pub(crate) fn expire(&mut self, tiers: &[UsageTier]) {
        let mut newer = std::collections::BTreeMap::<_, usize>::new();
        self.segments.reverse();
        self.segments.retain(|one| {
            let is_last_tier = one.tier + 1 == tiers.len();
            let kept = if is_last_tier && one.kind.is_billed() {
                BILLED_DAYS
            } else {
                tiers[one.tier].windows
            };
            let count = newer.entry((one.kind, one.tier)).or_default();
            *count += 1;
            *count <= kept || !(one.is_merged || is_last_tier)
        });
        self.segments.reverse();
    }

    /// Drops segments until the rest fit: the oldest of tasks and agents first, then those of users, and
    /// those of pools last.
    pub(crate) fn evict(&mut self, tiers: &[UsageTier], bytes_max: u64) {
        let end_s = |one: &UsageSegment| one.start_s + tiers[one.tier].window_s;
        while self.extents().map(|extent| extent.bytes).sum::<u64>() > bytes_max {
            let all = self.segments.iter().enumerate();
            let all = all.filter(|(_, one)| one.extent.bytes > 0);
            let rank = |kind: UsageKind| (kind.is_billed(), kind.is_bounded());
            let Some((at, _)) = all.min_by_key(|(_, one)| (rank(one.kind), end_s(one))) else {
                return;
            };
            let dropped = self.segments.remove(at);
            self.incomplete_until_s = self.incomplete_until_s.max(Some(end_s(&dropped)));
        }
    }
}
