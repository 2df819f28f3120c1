//! Bounded waits for a condition. A timeout reports the last reason why it was not met.

use std::time::{Duration, Instant};

use crate::{TestError, TestResult};

/// The pause after a check is twice as long as the check, within these bounds. One that starts a process
/// or a TLS connection would otherwise take the CPU time that its condition needs.
const PAUSE_MIN: Duration = Duration::from_millis(40);
const PAUSE_MAX: Duration = Duration::from_millis(300);

/// Timeout of a single check, so that a hung connection is reported instead of hanging the test.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Awaits a future with a timeout.
///
/// # Errors
/// Fails after `limit`, naming `what`.
pub async fn timeout<T>(
    what: &str,
    limit: Duration,
    future: impl Future<Output = T>,
) -> TestResult<T> {
    match tokio::time::timeout(limit, future).await {
        Ok(value) => Ok(value),
        Err(_) => Err(TestError::new(format!("{what} took longer than {limit:?}"))),
    }
}

/// Polls `check` until it succeeds and returns its result.
///
/// # Errors
/// Fails after `limit`, with `what` and the last error.
pub async fn until<T>(
    what: &str,
    limit: Duration,
    check: impl AsyncFnMut() -> TestResult<T>,
) -> TestResult<T> {
    until_with(what, limit, CHECK_TIMEOUT, check).await
}

/// Like [`until`], with another timeout of a single check.
pub(crate) async fn until_with<T>(
    what: &str,
    limit: Duration,
    check_timeout: Duration,
    mut check: impl AsyncFnMut() -> TestResult<T>,
) -> TestResult<T> {
    let start = Instant::now();
    loop {
        let check_start = Instant::now();
        let reason = match tokio::time::timeout(check_timeout, check()).await {
            Ok(Ok(found)) => return Ok(found),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no response within {check_timeout:?}"),
        };
        if start.elapsed() > limit {
            return Err(TestError::new(format!(
                "waited {limit:?} for {what}; last: {reason}"
            )));
        }
        tokio::time::sleep((2 * check_start.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX)).await;
    }
}
