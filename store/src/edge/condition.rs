//! The condition of this replica and of its peers: their clocks, and their obstacles to leading.
//! Each response to a ping carries it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use crate::faults::{Faults, Point};
use crate::item::NodeId;
use crate::leader_choice::{ControllerState, LeadershipObstacles};
use crate::member::ReplicaStatus;
use crate::wire::ReplicaCondition;

/// How far ahead the failpoint `clock` sets the clock.
const LIE_MS: i64 = 7_200_000;

/// A peer's condition is forgotten after this long without a response.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(3);

/// What a replica knows about conditions, apart from its own disk.
#[derive(Debug)]
pub(crate) struct ReplicaConditions {
    faults: Faults,
    controllers: Mutex<ControllerState>,
    peers: Mutex<BTreeMap<NodeId, PeerSample>>,
}

#[derive(Clone, Copy, Debug)]
struct PeerSample {
    at: Instant,
    /// The peer's wall clock at that instant.
    wall_ms: i64,
    obstacles: LeadershipObstacles,
}

/// A peer that responds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PeerCondition {
    /// How far its clock is ahead of this replica's.
    pub(crate) offset_ms: i64,
    pub(crate) obstacles: LeadershipObstacles,
}

impl ReplicaConditions {
    pub(crate) fn new(faults: Faults) -> Self {
        Self {
            faults,
            controllers: Mutex::default(),
            peers: Mutex::default(),
        }
    }

    pub(crate) fn controllers(&self) -> ControllerState {
        *lock(&self.controllers)
    }

    /// A failure outlasts the term, so that the next leader does not hand the leadership back.
    pub(crate) fn set_controllers(&self, state: ControllerState) {
        let mut own = lock(&self.controllers);
        if (*own, state) != (ControllerState::Failed, ControllerState::Standby) {
            *own = state;
        }
    }

    /// Records the response to a ping that was sent at `sent`.
    pub(crate) fn record(
        &self,
        status: &ReplicaStatus,
        condition: ReplicaCondition,
        sent: Instant,
    ) {
        if condition.controllers_run {
            let mut own = lock(&self.controllers);
            if *own == ControllerState::Failed {
                *own = ControllerState::Standby;
            }
        }
        let sample = PeerSample {
            // A late response is thus too old to be used.
            at: sent + sent.elapsed() / 2,
            wall_ms: condition.wall_ms,
            obstacles: LeadershipObstacles {
                disk_full: !status.has_space,
                ..condition.obstacles
            },
        };
        lock(&self.peers).insert(status.id, sample);
    }

    /// Returns the condition of a peer that responds. A step of this replica's clock shows in the
    /// offset immediately.
    pub(crate) fn peer(&self, id: NodeId) -> Option<PeerCondition> {
        let sample = *lock(&self.peers).get(&id)?;
        let age = Some(sample.at.elapsed()).filter(|age| *age <= SAMPLE_AGE_MAX)?;
        let then_ms = self.wall_ms() - age.as_millis() as i64;
        Some(PeerCondition {
            offset_ms: sample.wall_ms.saturating_sub(then_ms),
            obstacles: sample.obstacles,
        })
    }

    pub(crate) fn wall_ms(&self) -> i64 {
        let lie_ms = LIE_MS * i64::from(self.faults.is_armed(Point::Clock));
        unix_ms() as i64 + lie_ms
    }
}

#[expect(clippy::disallowed_methods, reason = "the edge is where time is read")]
pub(crate) fn unix_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH);
    since_epoch.unwrap_or_default().as_millis() as u64
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
