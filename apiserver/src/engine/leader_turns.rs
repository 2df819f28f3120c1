//! The leader's queue for each key that writers contend for. Without it, the server that learns of a
//! commit first would win every race. The queues are in memory, and a new leader starts without any.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use stoa_manifests::codec;
use tokio::sync::oneshot;

use super::keyed_locks::FairKeyLocks;

/// The longest turn, so that a slow webhook or a dead server holds up no other writer for long.
pub(super) const TURN_MAX: Duration = Duration::from_secs(1);

/// Distinguishes these requests from the others to the leader.
const PREFIX: &[u8] = b"turn ";

/// A request to the leader. Its response is empty.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TurnRequest {
    /// Returns when the turn starts.
    Take { id: u64, key: String, user: String },
    /// Ends a turn, or the wait for it.
    Release { id: u64 },
    /// Returns after the writers that wait for these keys have had a turn.
    Yield { keys: Vec<String>, user: String },
}

/// The turns that writers have or wait for.
#[derive(Debug, Default)]
pub(crate) struct LeaderTurns {
    locks: FairKeyLocks,
    /// Dropping a sender ends the turn with its id.
    open: Mutex<HashMap<u64, oneshot::Sender<()>>>,
}

impl TurnRequest {
    pub(super) fn encode(&self) -> Bytes {
        let mut payload = PREFIX.to_vec();
        serde_json::to_writer(&mut payload, self).expect("a request is plain data");
        payload.into()
    }
}

impl LeaderTurns {
    /// Responds to a replica. Returns `None` if the request is not about turns.
    pub(crate) fn serve(self: &Arc<Self>, payload: &[u8]) -> Option<BoxFuture<'static, Bytes>> {
        let request = codec::from_slice(payload.strip_prefix(PREFIX)?).ok()?;
        let turns = Arc::clone(self);
        Some(Box::pin(async move {
            match request {
                TurnRequest::Take { id, key, user } => turns.take(id, key, user).await,
                TurnRequest::Release { id } => _ = turns.open().remove(&id),
                TurnRequest::Yield { keys, user } => {
                    for key in keys {
                        drop(turns.locks.lock(&key, &user).await);
                    }
                }
            }
            Bytes::new()
        }))
    }

    async fn take(self: Arc<Self>, id: u64, key: String, user: String) {
        let (release, released) = oneshot::channel();
        let (start, started) = oneshot::channel();
        self.open().insert(id, release);
        tokio::spawn(async move {
            let hold = async {
                let _held = self.locks.lock(&key, &user).await;
                if start.send(()).is_ok() {
                    tokio::time::sleep(TURN_MAX).await;
                }
            };
            tokio::select! {
                () = hold => {}
                _ = released => {}
            }
            self.open().remove(&id);
        });
        _ = started.await;
    }

    fn open(&self) -> MutexGuard<'_, HashMap<u64, oneshot::Sender<()>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_turn_lasts_until_it_is_released_or_expires() {
        let turns = Arc::new(LeaderTurns::default());
        let send = |request: TurnRequest| turns.serve(&request.encode()).unwrap();
        let take = |id| {
            send(TurnRequest::Take {
                id,
                key: "k".into(),
                user: "a".into(),
            })
        };
        let give_way = |key: &str| {
            send(TurnRequest::Yield {
                keys: vec![key.into()],
                user: "b".into(),
            })
        };
        let start = Instant::now();
        take(1).await;
        send(TurnRequest::Release { id: 1 }).await;
        take(2).await;
        give_way("other").await;
        assert_eq!(start.elapsed(), Duration::ZERO);
        give_way("k").await;
        assert!(start.elapsed() >= TURN_MAX);
        assert!(turns.open().is_empty());
    }
}
