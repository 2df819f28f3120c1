//! The waits in a run's start. Each gets a name once it is slow, and has an end.

use std::pin::pin;
use std::time::Duration;

use tokio::time::timeout;

/// A step of a start normally takes milliseconds. After this long, the task's status names it.
pub(crate) const SLOW_AFTER: Duration = Duration::from_secs(2);

/// How long a step may then take. That is enough for an automounter or a directory service to fail over
/// to its next server.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(90);

/// Waits for `step`, and awaits `on_slow` if it is slow. Returns `None` if it then outlasts `limit`.
pub(crate) async fn wait_for<T>(
    step: impl Future<Output = T>,
    on_slow: impl Future<Output = ()>,
    limit: Duration,
) -> Option<T> {
    let mut step = pin!(step);
    if let Ok(done) = timeout(SLOW_AFTER, &mut step).await {
        return Some(done);
    }
    on_slow.await;
    timeout(limit, step).await.ok()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn only_a_slow_step_is_named_and_it_ends() {
        let is_named = Cell::new(false);
        let name = async || is_named.set(true);
        assert_eq!(wait_for(async {}, name(), Duration::ZERO).await, Some(()));
        assert!(!is_named.get());
        let hung = std::future::pending::<()>();
        assert_eq!(wait_for(hung, name(), Duration::ZERO).await, None);
        assert!(is_named.get());
    }
}
