//! `RenderedResponseCache`: shares large responses between concurrent requests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::operator::error::OperatorError;
use crate::operator::snapshot::OperatorSnapshot;

/// A response stays cached for this many times as long as it took to render. As a result, polling
/// uses at most a tenth of a core, and the responses of a small cluster are always fresh.
const TTL_FACTOR: u32 = 10;

/// Maximum time that a response is cached.
const TTL_MAX: Duration = Duration::from_secs(1);

/// Memory budget in MiB for all responses that are still being sent. A response stays in memory
/// until even the slowest client has read it.
const BUDGET_MIB: u32 = 1_024;

/// Maximum number of responses rendered concurrently.
const CONCURRENT_RENDERS_MAX: usize = 2;

/// Rendered responses, by cache key.
#[derive(Debug)]
pub(super) struct RenderedResponseCache {
    slots: Mutex<BTreeMap<String, Arc<ResponseSlot>>>,
    budget: Arc<Semaphore>,
    render_permits: Arc<Semaphore>,
}

/// The cache slot for one response. If several requests need the response at once, only one of them
/// renders it.
type ResponseSlot = OnceCell<RenderedResponse>;

#[derive(Debug)]
struct RenderedResponse {
    body: Bytes,
    expires_at: Instant,
}

/// A response body that counts against the memory budget until it is dropped.
struct BudgetedBody {
    body: Vec<u8>,
    _budget: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for BudgetedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl Default for RenderedResponseCache {
    fn default() -> Self {
        Self {
            slots: Mutex::default(),
            budget: Arc::new(Semaphore::new(BUDGET_MIB as usize)),
            render_permits: Arc::new(Semaphore::new(CONCURRENT_RENDERS_MAX)),
        }
    }
}

impl RenderedResponseCache {
    /// Returns the cached response for `name`, rendering it from the snapshot if there is none.
    pub(super) async fn get(
        &self,
        name: String,
        snapshot: impl FnOnce() -> OperatorSnapshot,
        write: impl FnOnce(&OperatorSnapshot) -> Vec<u8> + Send + 'static,
    ) -> Result<Bytes, OperatorError> {
        let page = {
            let mut all = self.lock();
            remove_expired(&mut all);
            Arc::clone(all.entry(name).or_default())
        };
        let written = page
            .get_or_try_init(|| self.render(snapshot, write))
            .await?;
        Ok(written.body.clone())
    }

    /// Renders an uncached response. The concurrency limit and memory budget still apply.
    pub(super) async fn render_uncached(
        &self,
        snapshot: OperatorSnapshot,
        write: impl FnOnce(&OperatorSnapshot) -> Vec<u8> + Send + 'static,
    ) -> Result<Bytes, OperatorError> {
        let written = self.render(|| snapshot, write).await?;
        Ok(written.body)
    }

    /// Evicts expired responses.
    pub(super) fn evict_expired(&self) {
        remove_expired(&mut self.lock());
    }

    /// Evicts all responses. Called after a write.
    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    async fn render(
        &self,
        snapshot: impl FnOnce() -> OperatorSnapshot,
        write: impl FnOnce(&OperatorSnapshot) -> Vec<u8> + Send + 'static,
    ) -> Result<RenderedResponse, OperatorError> {
        // The semaphore is never closed.
        let permit = Arc::clone(&self.render_permits).acquire_owned().await.ok();
        let started = Instant::now();
        let snapshot = snapshot();
        let body = spawn_blocking(move || {
            // Hold the permit until rendering ends, even if the request is cancelled. Clients that
            // time out retry immediately, and would otherwise exceed the limit on concurrent
            // renders.
            let _permit = permit;
            write(&snapshot)
        });
        let body = body.await;
        let body = body.map_err(|error| {
            tracing::error!(%error, "cannot render an operator API response");
            OperatorError::new(
                http::StatusCode::INTERNAL_SERVER_ERROR,
                "The response could not be rendered",
            )
        })?;
        let mib = u32::try_from(body.len() >> 20).unwrap_or(BUDGET_MIB);
        let budget = Arc::clone(&self.budget).try_acquire_many_owned(mib);
        let Ok(budget) = budget else {
            return Err(OperatorError::unavailable(
                "Too many large responses are being sent; try again later",
            ));
        };
        let now = Instant::now();
        let ttl = ((now - started) * TTL_FACTOR).min(TTL_MAX);
        Ok(RenderedResponse {
            body: Bytes::from_owner(BudgetedBody {
                body,
                _budget: budget,
            }),
            expires_at: now + ttl,
        })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<String, Arc<ResponseSlot>>> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn remove_expired(all: &mut BTreeMap<String, Arc<ResponseSlot>>) {
    let now = Instant::now();
    // A response that is still being rendered has no expiry yet.
    all.retain(|_, page| page.get().is_none_or(|written| now < written.expires_at));
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_cancelled_render_keeps_its_permit_until_it_finishes() {
        let pages = RenderedResponseCache::default();
        let (begun, begins) = oneshot::channel();
        let (end, ends) = mpsc::channel::<()>();
        let write = move |_: &OperatorSnapshot| {
            _ = begun.send(());
            _ = ends.recv();
            Vec::new()
        };
        tokio::select! {
            _ = pages.get("a".to_owned(), OperatorSnapshot::default, write) => panic!("nothing is written yet"),
            begun = begins => begun.unwrap(),
        }
        // The client has disconnected.
        assert_eq!(
            pages.render_permits.available_permits(),
            CONCURRENT_RENDERS_MAX - 1
        );
        drop(end);
        let all = u32::try_from(CONCURRENT_RENDERS_MAX).unwrap();
        drop(pages.render_permits.acquire_many(all).await.unwrap());
    }
}
