//! Writers of one key take turns (decision 074): first on their server and, if they meet another
//! writer, at the leader. The guards alone keep writes correct, so a write proceeds without a turn
//! whenever the leader gives none.

use std::pin::pin;
use std::time::Duration;

use stoa_registry::staged_txn::StagedTxn;
use stoa_registry::write::WriteAction;
use stoa_store::ReplicatedStore;
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};

use super::ApiEngine;
use super::keyed_locks::FairKeyGuard;
use super::leader_turns::{TURN_MAX, TurnRequest};
use super::quota_locks::QuotaLockGuard;
use super::write::WriteRequest;
use crate::ambient;

/// The longest wait for the leader, after which a write tries without a turn.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A client that wins every race never learns that others wait. So one in this many uncontended
/// updates lets them go first, at the cost of a request to the leader.
const YIELD_PERIOD: u128 = 16;

/// What one write holds. It acquires them in the order of the fields.
pub(super) struct WriteTurns<'a> {
    engine: &'a ApiEngine,
    request: &'a WriteRequest<'a>,
    local: Option<FairKeyGuard>,
    quota: Option<QuotaLockGuard>,
    leader: Option<HeldLeaderTurn>,
    /// The key on which the write has last met another.
    contended: Option<String>,
    /// When this attempt first waited for a webhook or the leader.
    waits_since: Option<Instant>,
    /// Set while the write waits for slow webhooks without any turn.
    is_suspended: bool,
}

/// Ends the turn when dropped.
struct HeldLeaderTurn {
    store: ReplicatedStore,
    id: u64,
    started: Instant,
}

impl<'a> WriteTurns<'a> {
    pub(super) const fn new(engine: &'a ApiEngine, request: &'a WriteRequest<'a>) -> Self {
        Self {
            engine,
            request,
            local: None,
            quota: None,
            leader: None,
            contended: None,
            waits_since: None,
            is_suspended: false,
        }
    }

    /// Waits until the write may be planned.
    pub(super) async fn acquire(&mut self) {
        if self.local.is_none()
            && !self.is_suspended
            && let Some(key) = self.own_key()
        {
            self.quota = None;
            let turn = self
                .engine
                .local_turns
                .lock(&key, &self.request.user.name)
                .await;
            if turn.has_waited {
                self.contended.get_or_insert(key);
            }
            self.local = Some(turn);
        }
        if self.quota.is_none() {
            self.quota = self.engine.lock_quotas(self.request.writes).await;
        }
        if self.leader.is_none()
            && !self.is_suspended
            && let Some(key) = self.contended.clone()
        {
            self.leader = Some(Box::pin(self.take_leader_turn(key)).await);
        }
    }

    /// Returns the key on which a write queues locally. The cluster's components never queue behind users
    /// here, and go to the leader only after a conflict.
    fn own_key(&self) -> Option<String> {
        if self.request.dry_run || self.request.user.is_component() {
            return None;
        }
        match self.request.writes {
            [write] if write.action != WriteAction::Create => Some(key_text(&write.key())),
            // The quota lock is a local queue already.
            _ if self.quota.is_some() => None,
            _ => self.contended.clone(),
        }
    }

    async fn take_leader_turn(&self, key: String) -> HeldLeaderTurn {
        let store = &self.engine.store;
        let id = ambient::seed() as u64;
        // It exists before the request, so that a cancelled write leaves the queue.
        let mut turn = HeldLeaderTurn {
            store: store.clone(),
            id,
            started: Instant::now(),
        };
        let user = self.request.user.name.clone();
        if call(store, &TurnRequest::Take { id, key, user }).await {
            turn.started = Instant::now();
            // The plan must see the write of the previous turn.
            _ = timeout(TURN_MAX, store.barrier()).await;
        }
        turn
    }

    /// Now and then, waits for the writers that queue for a key that the plan changes.
    pub(super) async fn before_commit(&self, staged: &StagedTxn) {
        let WriteRequest { seed, user, .. } = self.request;
        if !seed.is_multiple_of(YIELD_PERIOD) || self.contended.is_some() || user.is_component() {
            return;
        }
        let keys: Vec<String> = staged
            .writes()
            .filter(|(key, _)| staged.view().revision_of(key).is_some())
            .map(|(key, _)| key_text(key))
            .collect();
        if !keys.is_empty() {
            let user = user.name.clone();
            Box::pin(call(&self.engine.store, &TurnRequest::Yield { keys, user })).await;
        }
    }

    /// Records that the guard on `key` has failed. The write keeps what it holds, so that it does not
    /// queue again.
    pub(super) fn on_conflict(&mut self, key: Option<&[u8]>) {
        let key = key.map(key_text).or_else(|| self.contended.clone());
        self.leader
            .take_if(|turn| key != self.contended || turn.started.elapsed() >= TURN_MAX);
        self.contended = key;
        self.waits_since = None;
        self.is_suspended = false;
    }

    /// Waits for webhooks or the leader. Writes of other keys never wait for that, and those of this
    /// key for at most one turn.
    pub(super) async fn wait_for<F: Future>(&mut self, future: F) -> F::Output {
        if self.quota.take().is_some() {
            // The next holder of the quota lock may wait for this turn.
            self.leader = None;
        }
        let since = *self.waits_since.get_or_insert_with(Instant::now);
        let mut future = pin!(future);
        if let Ok(output) = tokio::time::timeout_at(since + TURN_MAX, &mut future).await {
            return output;
        }
        self.local = None;
        self.leader = None;
        self.is_suspended = true;
        future.await
    }
}

impl Drop for HeldLeaderTurn {
    fn drop(&mut self) {
        let store = self.store.clone();
        let release = TurnRequest::Release { id: self.id };
        if let Ok(runtime) = Handle::try_current() {
            runtime.spawn(async move { call(&store, &release).await });
        }
    }
}

/// Returns true if the leader has responded in time.
async fn call(store: &ReplicatedStore, request: &TurnRequest) -> bool {
    matches!(
        timeout(WAIT_MAX, store.call_leader(request.encode())).await,
        Ok(Ok(_))
    )
}

fn key_text(key: &[u8]) -> String {
    String::from_utf8_lossy(key).into_owned()
}
