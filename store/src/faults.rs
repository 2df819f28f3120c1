//! Failpoints for fault injection, at every place where the store does disk or network I/O.
//!
//! Each replica has its own table, passed in its options, so that replicas in one process fail
//! independently. Only tests and campaigns arm a point. An unarmed point costs one atomic load.

use std::collections::BTreeMap;
use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

macro_rules! points {
    ($($(#[$doc:meta])* $variant:ident = $name:literal),+ $(,)?) => {
        /// A failpoint.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Point {
            $($(#[$doc])* $variant,)+
        }

        impl Point {
            /// All failpoints.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// Returns the name used to arm it.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

points! {
    /// Before records are written to the log. `Lie`: acknowledge now, write a moment later.
    WalWrite = "wal-write",
    /// Before the log's fdatasync. `Lie`: skip it and say it was done.
    WalSync = "wal-sync",
    /// Before the mark that follows a completed sync.
    WalMark = "wal-mark",
    /// Before a segment is made or recycled.
    WalSegment = "wal-segment",
    /// Before a vote is written. `Lie`: acknowledge it now, and write it after later records.
    WalVote = "wal-vote",
    /// Before entries are read back from the log.
    WalRead = "wal-read",
    /// While the log is opened, before each segment is read.
    WalOpen = "wal-open",
    /// Before purged segments are removed.
    WalPurge = "wal-purge",
    /// Before a block of a checkpoint is written.
    CheckpointWrite = "checkpoint-write",
    /// Before a checkpoint's files are synced.
    CheckpointSync = "checkpoint-sync",
    /// Before a checkpoint becomes the current one.
    CheckpointCommit = "checkpoint-commit",
    /// Before a block of a checkpoint is read.
    CheckpointRead = "checkpoint-read",
    /// Before a value that is not in memory is read.
    ValueRead = "value-read",
    /// Before a piece of a snapshot is sent to a peer.
    SnapshotSend = "snapshot-send",
    /// Before a snapshot from a peer is installed.
    SnapshotInstall = "snapshot-install",
    /// Before a peer is dialled.
    PeerConnect = "peer-connect",
    /// Before a request is written to a peer.
    PeerSend = "peer-send",
    /// Before a message from a peer is processed.
    PeerReceive = "peer-receive",
    /// Before a batch of entries is applied.
    Apply = "apply",
    /// Before a read is confirmed with a quorum. `Lie`: skip the confirmation.
    ReadIndex = "read-index",
    /// Before a change enters the history. `Lie`: drop it, so that its watchers miss it.
    History = "history",
    /// Before identity, founders or peers are written.
    Identity = "identity",
    /// When the clock is compared with the peers'. `Lie`: it is two hours ahead.
    Clock = "clock",
}

/// What happens at an armed point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailpointAction {
    /// The operation fails with this kind of error.
    Fail(io::ErrorKind),
    /// The operation is delayed by this long.
    Delay(Duration),
    /// The thread panics.
    Panic,
    /// The process ends at once, as by SIGKILL.
    Abort,
    /// The store deliberately misbehaves, as the point describes under `Lie`.
    Lie,
}

/// What the code at a point must do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailpointBehavior {
    /// Continue normally.
    Normal,
    /// Misbehave as the point describes.
    Lie,
}

/// One replica's failpoints. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Faults(Arc<FailpointTable>);

#[derive(Debug, Default)]
struct FailpointTable {
    any: AtomicBool,
    armed: Mutex<BTreeMap<Point, Armed>>,
}

#[derive(Clone, Copy, Debug)]
struct Armed {
    action: FailpointAction,
    /// Remaining hits, or `None` for unlimited.
    remaining: Option<u64>,
}

impl Faults {
    /// Arms the point: the next `times` hits, or all of them.
    pub fn arm(&self, point: Point, action: FailpointAction, times: Option<u64>) {
        let armed = Armed {
            action,
            remaining: times,
        };
        self.table().insert(point, armed);
        self.0.any.store(true, Ordering::Relaxed);
    }

    /// Disarms the point.
    pub fn disarm(&self, point: Point) {
        let mut table = self.table();
        table.remove(&point);
        self.0.any.store(!table.is_empty(), Ordering::Relaxed);
    }

    /// True until the point has failed as often as it was armed for.
    #[must_use]
    pub fn is_armed(&self, point: Point) -> bool {
        self.0.any.load(Ordering::Relaxed) && self.table().contains_key(&point)
    }

    /// Arms the points listed in a text such as
    /// `wal-sync=fail:full*3,wal-write=delay:100,apply=panic`.
    ///
    /// # Errors
    /// Names the item that cannot be parsed.
    pub fn arm_all(&self, text: &str) -> Result<(), String> {
        for word in text.split(',').filter(|word| !word.is_empty()) {
            let (point, rest) = word.split_once('=').ok_or(format!("`{word}` lacks `=`"))?;
            let (action, times) = match rest.split_once('*') {
                Some((action, times)) => (action, Some(times)),
                None => (rest, None),
            };
            let times = times.map(str::parse).transpose();
            let times = times.map_err(|_not_a_number| format!("`{word}`: invalid repeat count"))?;
            self.arm(point.parse()?, action.parse()?, times);
        }
        Ok(())
    }

    /// Call this at the point, where blocking is allowed.
    pub(crate) fn hit(&self, point: Point) -> io::Result<FailpointBehavior> {
        let Some(action) = self.next_action(point) else {
            return Ok(FailpointBehavior::Normal);
        };
        if let FailpointAction::Delay(delay) = action {
            std::thread::sleep(delay);
        }
        perform(point, action)
    }

    /// Call this at the point in async code.
    pub(crate) async fn hit_async(&self, point: Point) -> io::Result<FailpointBehavior> {
        let Some(action) = self.next_action(point) else {
            return Ok(FailpointBehavior::Normal);
        };
        if let FailpointAction::Delay(delay) = action {
            tokio::time::sleep(delay).await;
        }
        perform(point, action)
    }

    fn next_action(&self, point: Point) -> Option<FailpointAction> {
        if !self.0.any.load(Ordering::Relaxed) {
            return None;
        }
        let mut table = self.table();
        let armed = table.get_mut(&point)?;
        let action = armed.action;
        if let Some(left) = &mut armed.remaining {
            *left = left.saturating_sub(1);
            if *left == 0 {
                table.remove(&point);
            }
        }
        Some(action)
    }

    fn table(&self) -> std::sync::MutexGuard<'_, BTreeMap<Point, Armed>> {
        self.0.armed.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn perform(point: Point, action: FailpointAction) -> io::Result<FailpointBehavior> {
    match action {
        FailpointAction::Fail(kind) => Err(io::Error::new(
            kind,
            format!("{point} was armed to fail: {kind}"),
        )),
        FailpointAction::Panic => panic!("{point} was armed to panic"),
        FailpointAction::Abort => std::process::abort(),
        FailpointAction::Lie => Ok(FailpointBehavior::Lie),
        // The delay is over.
        FailpointAction::Delay(_) => Ok(FailpointBehavior::Normal),
    }
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Point {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.iter().find(|point| point.name() == text);
        found.copied().ok_or(format!("no failpoint `{text}`"))
    }
}

impl FromStr for FailpointAction {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.split_once(':').unwrap_or((text, "")) {
            ("fail", "full") => Ok(Self::Fail(io::ErrorKind::StorageFull)),
            ("fail", "io" | "") => Ok(Self::Fail(io::ErrorKind::Other)),
            ("delay", ms) => ms
                .parse()
                .map(|ms| Self::Delay(Duration::from_millis(ms)))
                .map_err(|_not_a_number| format!("`{text}`: invalid number of milliseconds")),
            ("panic", "") => Ok(Self::Panic),
            ("abort", "") => Ok(Self::Abort),
            ("lie", "") => Ok(Self::Lie),
            _ => Err(format!(
                "`{text}` is none of fail:io, fail:full, delay:MS, panic, abort, lie"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn armed_points_fail_the_given_number_of_times() {
        let faults = Faults::default();
        assert_eq!(
            faults.hit(Point::WalSync).unwrap(),
            FailpointBehavior::Normal
        );
        faults.arm_all("wal-sync=fail:full*2,apply=lie").unwrap();
        for _ in 0..2 {
            let error = faults.hit(Point::WalSync).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        }
        assert_eq!(
            faults.hit(Point::WalSync).unwrap(),
            FailpointBehavior::Normal
        );
        assert_eq!(faults.hit(Point::Apply).unwrap(), FailpointBehavior::Lie);
        faults.disarm(Point::Apply);
        assert_eq!(faults.hit(Point::Apply).unwrap(), FailpointBehavior::Normal);
    }

    #[test]
    fn invalid_failpoint_specs_are_explained() {
        let faults = Faults::default();
        for (text, reason) in [
            ("wal-sync", "lacks `=`"),
            ("disk=panic", "no failpoint `disk`"),
            ("wal-sync=explode", "is none of"),
            ("wal-sync=delay:long", "invalid number of milliseconds"),
            ("wal-sync=panic*x", "invalid repeat count"),
        ] {
            let error = faults.arm_all(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
        for point in Point::ALL {
            assert_eq!(point.name().parse(), Ok(*point));
        }
    }
}
