//! Retries leader-only operations across leader changes.
//!
//! A leader that vanishes silently never responds. An attempt is therefore abandoned when its
//! leader is replaced, and none is made while this replica is partitioned from the quorum.

use std::future::Future;
use std::time::Duration;

use tokio::time::Instant;

use crate::edge::core::ReplicaCore;
use crate::edge::reads::final_error;
use crate::edge::wal::pool::LogSpace;
use crate::error::TxnError;
use crate::item::Revision;
use crate::member::RaftLeadership;
use crate::wire::{LeaderRefusal, MemberChange};

/// Timeout of one attempt, for a leader that neither responds nor closes the connection.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the old leader's response after another has taken over. It may have
/// transferred leadership itself and be about to confirm that.
const OLD_LEADER_GRACE: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

/// When an attempt may be retried.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum RetrySafety {
    /// The operation is idempotent.
    Always,
    /// Only if the attempt certainly had no effect.
    Unsent,
}

impl RetrySafety {
    /// A transfer can outlast an attempt. At the new leader, its repetition has no effect.
    pub(crate) const fn of_change(change: &MemberChange) -> Self {
        if matches!(change, MemberChange::Transfer(_)) {
            Self::Always
        } else {
            Self::Unsent
        }
    }
}

impl ReplicaCore {
    /// Waits until this replica has applied everything that was acknowledged before the call.
    pub(crate) async fn barrier(&self) -> Result<Revision, TxnError> {
        let deadline = Instant::now() + self.limits.request_timeout;
        let attempt = |_leader| self.read_index();
        let result = self
            .with_retries(deadline, RetrySafety::Always, attempt)
            .await;
        // A read has no side effects, so report a partition instead of an unknown outcome.
        let index = result.map_err(|error| match self.partition_error() {
            Some(cut_off) if error == TxnError::Timeout => cut_off,
            Some(_) | None => error,
        })?;
        let rest = deadline.saturating_duration_since(Instant::now());
        if self.published.wait_applied(index, rest).await {
            Ok(self.published.view().revision())
        } else {
            Err(self.stop_cause.get().unwrap_or(TxnError::Timeout))
        }
    }

    /// Retries an attempt against the current leader until it succeeds, fails permanently or times
    /// out. Fails immediately while this replica is partitioned.
    pub(crate) async fn with_retries<T, F: Future<Output = Result<T, LeaderRefusal>>>(
        &self,
        deadline: Instant,
        safety: RetrySafety,
        attempt: impl Fn(RaftLeadership) -> F,
    ) -> Result<T, TxnError> {
        let mut unknown = false;
        loop {
            if let Some(fault) = self.stop_cause.get() {
                return Err(fault);
            }
            if let Some(cut_off) = self.partition_error() {
                return Err(if unknown { TxnError::Timeout } else { cut_off });
            }
            let limit = deadline.min(Instant::now() + ATTEMPT_TIMEOUT);
            let refusal = match self.wait_for_leader(limit).await {
                // A replica with a full disk cannot persist votes, so it does not learn who the
                // leader is.
                None if *self.space.borrow() == LogSpace::Exhausted => {
                    LeaderRefusal::Error(TxnError::LowSpace)
                }
                None => LeaderRefusal::NotLeader,
                Some(leader) => tokio::select! {
                    biased;
                    result = tokio::time::timeout_at(limit, attempt(leader)) => match result {
                        Ok(Ok(response)) => return Ok(response),
                        Ok(Err(refusal)) => refusal,
                        Err(_elapsed) => LeaderRefusal::Unknown,
                    },
                    () = self.wait_until_superseded(leader, safety) => LeaderRefusal::Unknown,
                },
            };
            if let Some(error) = final_error(&refusal) {
                return Err(error);
            }
            unknown |= refusal == LeaderRefusal::Unknown;
            if unknown && safety == RetrySafety::Unsent {
                return Err(TxnError::Timeout);
            }
            if Instant::now() + RETRY_INTERVAL >= deadline {
                return Err(if unknown {
                    TxnError::Timeout
                } else {
                    TxnError::NoLeader
                });
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Waits for a leader. Returns `None` on timeout, or if this replica is partitioned.
    async fn wait_for_leader(&self, limit: Instant) -> Option<RaftLeadership> {
        let now = *self.leadership.borrow();
        if now.leader.is_some() {
            return Some(now);
        }
        let mut leadership = self.leadership.clone();
        let mut reach = self.published.reach.subscribe();
        tokio::select! {
            led = leadership.wait_for(|now| now.leader.is_some()) => led.ok().map(|now| *now),
            _cut_off = reach.wait_for(|now| !now.majority) => None,
            () = tokio::time::sleep_until(limit) => None,
        }
    }

    /// Completes when it is no longer worth waiting for this leader: another replica has taken
    /// over, or this one is partitioned.
    async fn wait_until_superseded(&self, leader: RaftLeadership, safety: RetrySafety) {
        let mut leadership = self.leadership.clone();
        let moved = leadership.wait_for(|now| {
            *now != leader && (now.leader.is_some() || !self.published.reach.borrow().majority)
        });
        let is_ended = moved.await.is_err();
        if is_ended {
            // The replica is stopping. The attempt reports why.
            return std::future::pending().await;
        }
        if safety == RetrySafety::Unsent {
            tokio::time::sleep(OLD_LEADER_GRACE).await;
        }
    }
}
