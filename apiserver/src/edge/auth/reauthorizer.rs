//! Re-authorizes watches and other long-running requests, and closes them when their user loses the
//! permission.
//!
//! Once a second it reads the latest changes and checks only the requests that they may affect, so
//! ten thousand idle watches cost nothing. Every new request is checked once more, because
//! permissions may have changed while it started.

use std::collections::HashMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context as Task, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::task::AtomicWaker;
use http_body::{Body, Frame};
use stoa_objects::keys;
use stoa_objects::status::StatusError;
use stoa_registry::rbac;
use stoa_store::ChangeCursor;
use tokio::time::{Instant, MissedTickBehavior};

use super::access_grant::{AccessGrant, AuthChanges, ReauthorizationState};
use super::authenticator::Authenticator;
use crate::ambient;
use crate::authn::revoked;
use crate::authn::session::SessionStage;

/// How long a request may outlive its permission.
const INTERVAL: Duration = Duration::from_secs(1);

/// How many requests are checked before yielding to other tasks.
const BATCH: usize = 256;

/// The registry of all long-running requests. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Reauthorizer(Arc<LongRunningRequests>);

#[derive(Debug, Default)]
struct LongRunningRequests {
    all: Mutex<HashMap<u64, Arc<LongRunningRequest>>>,
    next_id: AtomicU64,
}

#[derive(Debug)]
struct LongRunningRequest {
    grant: AccessGrant,
    /// True until the request has been checked for the first time.
    is_new: AtomicBool,
    close_reason: OnceLock<StatusError>,
    waker: AtomicWaker,
}

/// The registration of one long-running request. Dropping it unregisters the request.
#[derive(Debug)]
pub(crate) struct ReauthorizationGuard {
    entry: Arc<LongRunningRequest>,
    reauthorizer: Reauthorizer,
    id: u64,
}

/// A response body that ends when its permission is lost.
#[derive(Debug)]
pub(crate) struct ReauthorizedBody<B> {
    body: B,
    guard: ReauthorizationGuard,
    /// Builds the final chunk of the body.
    final_chunk: fn(&StatusError) -> Bytes,
    is_finished: bool,
}

impl Reauthorizer {
    /// Registers a long-running request.
    pub(crate) fn register(&self, grant: AccessGrant) -> ReauthorizationGuard {
        let entry = Arc::new(LongRunningRequest {
            grant,
            is_new: AtomicBool::new(true),
            close_reason: OnceLock::new(),
            waker: AtomicWaker::new(),
        });
        let id = self.0.next_id.fetch_add(1, Ordering::Relaxed);
        self.lock().insert(id, Arc::clone(&entry));
        ReauthorizationGuard {
            entry,
            reauthorizer: self.clone(),
            id,
        }
    }

    /// Returns the requests that must be checked now.
    fn due(&self, changed: AuthChanges, now_s: u64) -> Vec<Arc<LongRunningRequest>> {
        let all = self.lock();
        let due = |entry: &&Arc<LongRunningRequest>| {
            entry.is_new.swap(false, Ordering::Relaxed)
                || entry.grant.expires_s().is_some_and(|end_s| end_s <= now_s)
                || !changed.is_none() && entry.grant.is_affected_by(changed)
        };
        let open = all
            .values()
            .filter(|entry| entry.close_reason.get().is_none());
        open.filter(due).cloned().collect()
    }

    /// Runs the re-authorization loop forever.
    pub(crate) async fn run(self, authenticator: Arc<Authenticator>) {
        let mut turns = tokio::time::interval(INTERVAL);
        turns.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut reader = AuthChangeReader::new(&authenticator);
        let mut trust = authenticator.cas.changes();
        loop {
            turns.tick().await;
            let mut changed = reader.poll(&authenticator);
            // Credentials from a retired CA are treated as revoked.
            changed.revoked |= trust.borrow_and_update().has_changed();
            self.check_due(&authenticator, changed).await;
        }
    }

    async fn check_due(&self, authenticator: &Authenticator, changed: AuthChanges) {
        let due = self.due(changed, ambient::now_s());
        if due.is_empty() {
            return;
        }
        let state = ReauthorizationState::current(authenticator);
        let mut ended = 0;
        for some in due.chunks(BATCH) {
            for entry in some {
                if let Err(failure) = entry.grant.check(&state) {
                    ended += 1;
                    entry.close(failure);
                }
            }
            tokio::task::yield_now().await;
        }
        if ended > 0 {
            tracing::info!(
                judged = due.len(),
                ended,
                "closed watches and log streams whose permission was lost"
            );
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, Arc<LongRunningRequest>>> {
        self.0.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl LongRunningRequest {
    fn close(&self, failure: StatusError) {
        // The first reason wins.
        let _earlier = self.close_reason.set(failure);
        self.waker.wake();
    }
}

impl ReauthorizationGuard {
    /// Completes when the permission is lost.
    pub(crate) async fn revoked(&self) {
        poll_fn(|cx| {
            self.entry.waker.register(cx.waker());
            match self.entry.close_reason.get() {
                Some(_) => Poll::Ready(()),
                None => Poll::Pending,
            }
        })
        .await;
    }

    /// Wraps a body so that it ends, with the chunk that `final_chunk` builds, when the permission
    /// is lost.
    pub(crate) fn wrap<B>(
        self,
        body: B,
        final_chunk: fn(&StatusError) -> Bytes,
    ) -> ReauthorizedBody<B> {
        ReauthorizedBody {
            body,
            guard: self,
            final_chunk,
            is_finished: false,
        }
    }
}

impl Drop for ReauthorizationGuard {
    fn drop(&mut self) {
        self.reauthorizer.lock().remove(&self.id);
    }
}

impl<B: Body<Data = Bytes> + Unpin> Body for ReauthorizedBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Task<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        let this = self.get_mut();
        if this.is_finished {
            return Poll::Ready(None);
        }
        let entry = &this.guard.entry;
        entry.waker.register(cx.waker());
        let Some(failure) = entry.close_reason.get() else {
            return Pin::new(&mut this.body).poll_frame(cx);
        };
        this.is_finished = true;
        let last = (this.final_chunk)(failure);
        Poll::Ready((!last.is_empty()).then(|| Ok(Frame::data(last))))
    }
}

/// Tails the store for changes that affect permissions.
struct AuthChangeReader {
    changes: Option<ChangeCursor>,
    file_generation: u64,
}

impl AuthChangeReader {
    fn new(authenticator: &Authenticator) -> Self {
        Self {
            changes: open_cursor(authenticator),
            file_generation: token_file_generation(authenticator),
        }
    }

    fn poll(&mut self, authenticator: &Authenticator) -> AuthChanges {
        let mut changed = AuthChanges::default();
        loop {
            let Some(cursor) = &mut self.changes else {
                self.changes = open_cursor(authenticator);
                changed = AuthChanges::ALL;
                break;
            };
            match cursor.next_records().now_or_never() {
                Some(Ok(changes)) => changes
                    .iter()
                    .for_each(|change| record_change(&mut changed, change.key())),
                // The history was replaced, so anything may have changed.
                Some(Err(_compacted)) => self.changes = None,
                None => break,
            }
        }
        let file = token_file_generation(authenticator);
        changed.tokens |= file != std::mem::replace(&mut self.file_generation, file);
        changed
    }
}

/// Returns a cursor at the next change, or `None` if the history is being replaced.
fn open_cursor(authenticator: &Authenticator) -> Option<ChangeCursor> {
    let store = authenticator.store();
    store.changes(store.view().revision()).ok()
}

/// The generation of the file of static tokens.
fn token_file_generation(authenticator: &Authenticator) -> u64 {
    let file = authenticator.file.as_ref();
    file.map_or(0, |file| file.generation(Instant::now()))
}

/// Records what a change to this key may affect.
fn record_change(changed: &mut AuthChanges, key: &[u8]) {
    if key.starts_with(keys::AGENT_IDENTITIES) {
        changed.agent_names = true;
    }
    changed.sessions |= key.starts_with(SessionStage::Session.prefix().as_bytes());
    let Some(parts) = keys::parse(key) else {
        return;
    };
    match (parts.group, parts.plural) {
        (rbac::GROUP, _) => changed.rbac = true,
        (stoa_manifests::kinds::GROUP, revoked::PLURAL) => changed.revoked = true,
        ("", "serviceaccounts" | "secrets") => changed.tokens = true,
        ("", "pods") => changed.sessions = true,
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn which_changes_affect_permissions() {
        let none = AuthChanges::default();
        for (key, expected) in [
            ("/core/configmaps/a/x", none),
            ("/stoa.dev/tasks/a/x", none),
            ("/vault/data-keys", none),
            ("/console-links/x", none),
            (
                "/console-sessions/x",
                AuthChanges {
                    sessions: true,
                    ..none
                },
            ),
            (
                "/core/secrets/a/x",
                AuthChanges {
                    tokens: true,
                    ..none
                },
            ),
            (
                "/core/serviceaccounts/a/x",
                AuthChanges {
                    tokens: true,
                    ..none
                },
            ),
            (
                "/agent-identities/a1",
                AuthChanges {
                    agent_names: true,
                    ..none
                },
            ),
            (
                "/stoa.dev/revocations/-/x",
                AuthChanges {
                    revoked: true,
                    ..none
                },
            ),
            (
                "/rbac.authorization.k8s.io/roles/a/x",
                AuthChanges { rbac: true, ..none },
            ),
        ] {
            let mut changed = AuthChanges::default();
            record_change(&mut changed, key.as_bytes());
            assert_eq!(changed, expected, "{key}");
        }
    }
}
