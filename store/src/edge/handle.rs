//! The handle through which the rest of Stoa uses the store. Cloning is cheap.

use std::fmt;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::command;
use crate::edge::backup::Backup;
use crate::edge::condition::unix_ms;
use crate::edge::core::ReplicaCore;
use crate::edge::gauges;
use crate::edge::identity;
use crate::edge::link::{LinkError, PeerLink, PendingPeerResponse, flatten_response};
use crate::edge::options::Options;
use crate::edge::retry::RetrySafety;
use crate::edge::start::start;
use crate::error::{StartError, TooNew, TxnError};
use crate::health::StoreHealth;
use crate::history::Compacted;
use crate::item::{NodeId, Revision};
use crate::leader_choice::{ClockAgreement, ControllerState};
use crate::member::{NewMember, RaftLeadership, RaftMember, Reachability, ReplicaStatus};
use crate::snapshot::StoreView;
use crate::split::{ResolveError, SplitSide, UndecidedSplit};
use crate::txn::{Txn, TxnGuard, TxnOutcome};
use crate::wire::{ForwardedTxn, LeaderRefusal, MemberChange, PeerRequest, PeerResponse};

pub use crate::edge::core::LeaderHandler;
pub use crate::edge::published::ChangeCursor;
pub use crate::edge::service::Service;

/// A handle to the replicated store. Cloning is cheap.
#[derive(Clone)]
pub struct ReplicatedStore {
    core: Arc<ReplicaCore>,
}

impl fmt::Debug for ReplicatedStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Store").field(&self.core).finish()
    }
}

impl ReplicatedStore {
    /// Starts a replica on the data directory, or bootstraps an empty one. A static bootstrap of
    /// several members returns once all of them were reached. Spawn the service: dropping it stops
    /// the replica.
    pub fn start(
        options: Options,
    ) -> BoxFuture<'static, Result<(ReplicatedStore, Service), StartError>> {
        Box::pin(async move {
            let (core, service) = Box::pin(start(options)).await?;
            Ok((Self { core }, service))
        })
    }

    /// Applies the transaction on the leader, and waits until this replica shows the result.
    /// Retries across changes of leader under one request id, for up to
    /// `StoreLimits::request_timeout`.
    ///
    /// An epoch guard also fails while this replica's clock is skewed, because the controllers that
    /// use it have then decided by a wrong time.
    pub async fn txn(&self, mut txn: Txn) -> Result<TxnOutcome, TxnError> {
        if let Some(refusal) = self.split_refusal() {
            return Err(refusal);
        }
        let is_epoch = |guard: &TxnGuard| matches!(guard, TxnGuard::Epoch(_));
        if let Some(guard) = txn.guards.iter().position(is_epoch)
            && self.is_clock_skewed()
        {
            return Ok(TxnOutcome::Refused {
                guard,
                current: None,
                revision: self.core.published.progress().revision,
            });
        }
        if txn.request_id == 0 {
            txn.request_id = identity::random();
        }
        let bytes = encode(&txn)?;
        let id = txn.request_id;
        drop(txn);
        let max = self.core.limits.txn_bytes_max;
        if bytes.len() > max {
            return Err(TxnError::TooLarge {
                bytes: bytes.len(),
                max,
            });
        }
        let deadline = self.deadline();
        let attempt = |leader| self.core.try_txn(leader, id, bytes.clone());
        let outcome = self
            .core
            .with_retries(deadline, RetrySafety::Always, attempt)
            .await?;
        let rest = deadline.saturating_duration_since(Instant::now());
        let published = &self.core.published;
        if published.wait_revision(outcome.revision(), rest).await {
            Ok(outcome)
        } else {
            Err(self.core.stop_cause.get().unwrap_or(TxnError::Timeout))
        }
    }

    /// A linearizable read point. Afterwards, `view()` shows at least everything that any replica
    /// acknowledged before this call. Returns the view's revision.
    pub async fn barrier(&self) -> Result<Revision, TxnError> {
        // A server that has returned alone has no quorum, and the split is the cause.
        let reached = self.core.barrier().await;
        reached.map_err(|error| self.split_refusal().unwrap_or(error))
    }

    /// The latest state of this replica.
    pub fn view(&self) -> StoreView {
        self.core.published.view()
    }

    /// The state exactly at this revision. If this replica has not reached it yet, the latest view
    /// (see its `revision()`). `wait_revision` waits instead.
    pub fn view_at(&self, revision: Revision) -> Result<StoreView, Compacted> {
        self.core.published.view_at(revision)
    }

    /// The oldest revision that `view_at` and `changes` can still reach.
    pub fn oldest_revision(&self) -> Revision {
        self.core.published.oldest()
    }

    /// Waits until this replica has reached the revision.
    pub async fn wait_revision(
        &self,
        at_least: Revision,
        limit: Duration,
    ) -> Result<StoreView, TooNew> {
        let reached = self.core.published.wait_revision(at_least, limit).await;
        let view = self.view();
        if reached {
            Ok(view)
        } else {
            Err(TooNew {
                current: view.revision(),
            })
        }
    }

    /// All changes after this revision, as they happen.
    pub fn changes(&self, after: Revision) -> Result<ChangeCursor, Compacted> {
        self.core.published.changes(after)
    }

    /// Watches the leader.
    pub fn leadership(&self) -> watch::Receiver<RaftLeadership> {
        self.core.leadership.clone()
    }

    /// Watches which members this replica can reach.
    pub fn reachability(&self) -> watch::Receiver<Reachability> {
        self.core.published.reach.subscribe()
    }

    /// Returns the ids of the voters and learners that this replica knows, without contacting them.
    pub fn member_ids(&self) -> Vec<NodeId> {
        self.core.membership().nodes().map(|(id, _)| *id).collect()
    }

    /// Watches the API addresses of all members. Empty until the first is known.
    pub fn servers(&self) -> watch::Receiver<Vec<String>> {
        self.core.published.servers.subscribe()
    }

    /// Watches how much disk space the log has.
    #[cfg(test)]
    pub(crate) fn space(&self) -> watch::Receiver<crate::edge::wal::pool::LogSpace> {
        self.core.log.space()
    }

    /// Calls the leader's handler. Retries only if the call certainly did not arrive.
    pub async fn call_leader(&self, payload: Bytes) -> Result<Bytes, TxnError> {
        let attempt = |leader| self.core.try_call(leader, payload.clone());
        self.core
            .with_retries(self.deadline(), RetrySafety::Unsent, attempt)
            .await
    }

    /// Sets the handler for `call_leader`, used while this replica is the leader.
    pub fn set_leader_handler(&self, handler: LeaderHandler) {
        *self
            .core
            .handler
            .write()
            .unwrap_or_else(PoisonError::into_inner) = Some(handler);
    }

    /// Returns all members, querying each for its status.
    pub async fn members(&self) -> Result<Vec<RaftMember>, TxnError> {
        if let Some(fault) = self.core.stop_cause.get() {
            return Err(fault);
        }
        Ok(self.core.members().await)
    }

    /// Returns the names of the cluster's first members. Empty if this replica joined later.
    pub fn founder_names(&self) -> &[String] {
        &self.core.founder_names
    }

    /// Sets this replica's [`RaftMember::has_cluster_mismatch`].
    pub fn report_cluster_mismatch(&self, is_present: bool) {
        self.core
            .has_cluster_mismatch
            .store(is_present, Ordering::Relaxed);
    }

    /// Returns the splits that wait for an administrator.
    pub fn undecided_splits(&self) -> Vec<UndecidedSplit> {
        self.core.splits.get().undecided()
    }

    /// Returns an error if only the other side of a split may write.
    pub fn split_refusal(&self) -> Option<TxnError> {
        self.core.splits.write_refusal()
    }

    /// Decides the splits for this replica's cluster, which must be the side `kept`. The replicas of
    /// the other side stop permanently once they learn of it, and leave their data untouched.
    pub fn resolve_splits(&self, kept: SplitSide) -> Result<(), ResolveError> {
        let splits = &self.core.splits;
        splits.update(|splits| splits.resolve(kept, unix_ms()))?;
        tracing::info!(%kept, "an administrator has resolved the split");
        Ok(())
    }

    /// Adds a replica as a learner under a fresh id, which it must be started with. If a voter has
    /// the same name, the new replica replaces it once it has caught up. Others need `promote`.
    pub async fn add_member(&self, member: NewMember) -> Result<NodeId, TxnError> {
        self.core
            .request_member_change(MemberChange::Add(member))
            .await
    }

    /// Promotes a learner to voter, waiting up to 2 s for it to catch up.
    pub async fn promote(&self, id: NodeId) -> Result<(), TxnError> {
        self.core
            .request_member_change(MemberChange::Promote(id))
            .await
            .map(drop)
    }

    /// Removes a member permanently. Its id is never reused. Refused if the other voters would have
    /// no working majority.
    pub async fn remove(&self, id: NodeId) -> Result<(), TxnError> {
        self.core
            .request_member_change(MemberChange::Remove(id))
            .await
            .map(drop)
    }

    /// Transfers leadership to this voter, and waits until the leader has changed. Refused if the
    /// voter is unreachable or behind.
    pub async fn transfer(&self, id: NodeId) -> Result<(), TxnError> {
        self.core
            .request_member_change(MemberChange::Transfer(id))
            .await
            .map(drop)
    }

    /// Returns this replica's status.
    pub fn status(&self) -> ReplicaStatus {
        self.core.status()
    }

    /// Compares this replica's clock with those of the other voters.
    pub fn clock_agreement(&self) -> ClockAgreement {
        self.core.clock_agreement()
    }

    /// Whether this replica's clock differs from those of a majority that agrees.
    pub fn is_clock_skewed(&self) -> bool {
        matches!(self.clock_agreement(), ClockAgreement::Skewed { .. })
    }

    /// Reports the state of this replica's controllers. A leader whose controllers have failed
    /// transfers the leadership to a voter whose controllers have not.
    pub fn report_controllers(&self, state: ControllerState) {
        self.core.conditions.set_controllers(state);
    }

    /// Returns this replica's health checks.
    pub fn health(&self) -> StoreHealth {
        self.core.health()
    }

    /// Adds the store's current metrics to the registry. Use a new registry for each scrape,
    /// because gauges are sampled here.
    pub fn register(&self, registry: &mut prometheus_client::registry::Registry) {
        gauges::register(&self.core, registry);
    }

    /// The whole state of this replica as one file; see `backup`. Call `barrier` first to include
    /// everything acknowledged so far.
    pub fn backup(&self) -> Backup {
        let image = self.core.checkpointer.latest().unwrap_or_default();
        Backup::new(image, self.core.cluster_id)
    }

    /// The cluster's id, which a joining replica must know.
    pub fn cluster_id(&self) -> u128 {
        self.core.cluster_id
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.core.limits.request_timeout
    }
}

impl ReplicaCore {
    async fn try_txn(
        &self,
        at: RaftLeadership,
        id: u128,
        txn: Bytes,
    ) -> Result<TxnOutcome, LeaderRefusal> {
        if at.is_local {
            return self.propose(txn).await;
        }
        let link = self.leader_link(at)?;
        let awaited = &self.published.awaited;
        let watches = awaited.is_empty();
        let request = PeerRequest::Propose(ForwardedTxn {
            member: self.id,
            txn,
            watches,
        });
        let response = if watches {
            let request_future = async { await_response(link.send_direct(request).await).await };
            // Finish when this replica applies the entry or the leader responds, whichever comes
            // first.
            tokio::select! {
                biased;
                outcome = awaited.register(id) => return Ok(outcome),
                response = request_future => response?,
            }
        } else {
            // Under load, let the link's task batch the writes.
            await_response(link.send(request).await).await?
        };
        if let PeerResponse::Outcome(outcome) = response {
            outcome.map_err(LeaderRefusal::for_forwarder)
        } else {
            Err(unexpected_response(&response))
        }
    }

    async fn try_call(&self, at: RaftLeadership, payload: Bytes) -> Result<Bytes, LeaderRefusal> {
        if at.is_local {
            return self.call_local(payload).await;
        }
        let response = self.request_leader(at, PeerRequest::Call(payload)).await?;
        if let PeerResponse::Called(called) = response {
            called.map_err(LeaderRefusal::for_forwarder)
        } else {
            Err(unexpected_response(&response))
        }
    }

    /// Handles the call if this replica is the leader.
    pub(crate) async fn call_local(&self, payload: Bytes) -> Result<Bytes, LeaderRefusal> {
        if !self.leadership.borrow().is_local {
            return Err(LeaderRefusal::NotLeader);
        }
        let handler = self
            .handler
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        match handler {
            Some(handler) => Ok(handler(payload).await),
            // This replica was just elected and has no handler yet.
            None => Err(LeaderRefusal::NotLeader),
        }
    }

    /// Sends a membership change to the leader.
    pub(crate) async fn request_member_change(
        &self,
        change: MemberChange,
    ) -> Result<NodeId, TxnError> {
        let deadline = Instant::now() + self.limits.request_timeout;
        let attempt = |leader| self.try_change(leader, change.clone());
        let safety = RetrySafety::of_change(&change);
        self.with_retries(deadline, safety, attempt).await
    }

    async fn try_change(
        &self,
        at: RaftLeadership,
        change: MemberChange,
    ) -> Result<NodeId, LeaderRefusal> {
        if at.is_local {
            return self.apply_member_change(change).await;
        }
        let response = self.request_leader(at, PeerRequest::Change(change)).await?;
        if let PeerResponse::Changed(changed) = response {
            changed.map_err(LeaderRefusal::for_forwarder)
        } else {
            Err(unexpected_response(&response))
        }
    }

    /// Has no timeout, because `with_retries` limits every attempt.
    async fn request_leader(
        &self,
        at: RaftLeadership,
        request: PeerRequest,
    ) -> Result<PeerResponse, LeaderRefusal> {
        await_response(self.leader_link(at)?.send(request).await).await
    }

    fn leader_link(&self, at: RaftLeadership) -> Result<PeerLink, LeaderRefusal> {
        let link = at.leader.and_then(|leader| self.control_link(leader));
        link.ok_or(LeaderRefusal::NotLeader)
    }
}

/// Awaits the leader's response, and maps link errors to refusals.
async fn await_response(
    sent: Result<PendingPeerResponse, LinkError>,
) -> Result<PeerResponse, LeaderRefusal> {
    let result = match sent {
        Ok(pending) => flatten_response(pending.await),
        Err(unsent) => Err(unsent),
    };
    result.map_err(|error| match error {
        LinkError::Unreachable => LeaderRefusal::NotLeader,
        LinkError::Broken | LinkError::Timeout => LeaderRefusal::Unknown,
    })
}

fn encode(txn: &Txn) -> Result<Bytes, TxnError> {
    command::encode(txn).map_err(|error| TxnError::Stopped(error.to_string()))
}

/// Handles an unexpected response, e.g. from a leader that is still starting.
fn unexpected_response(response: &PeerResponse) -> LeaderRefusal {
    tracing::debug!(?response, "unexpected response from the leader");
    LeaderRefusal::Unknown
}
