//! Resumes a followed log after the connection to a server drops.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use client::ApiRequestError;
use futures::{Stream, StreamExt};
use tokio::time::sleep;

use crate::cluster::ClusterConnection;
use crate::exit::CliResult;

/// Delay before reconnecting.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Give up after this many consecutive attempts without new data. A leader election takes two
/// seconds.
const RETRIES_MAX: u32 = 5;

/// Why a log could not be read to its end.
#[derive(Debug)]
pub(crate) enum LogStreamError {
    /// A server rejected the request.
    Rejected(ApiRequestError),
    /// The stream broke, and retries returned no more data.
    Interrupted(String),
}

/// Prints a log to its end. If the connection drops, requests it again from the next server and
/// skips the bytes already printed. `open` must therefore return the same bytes every time.
pub(crate) async fn copy_log<F, S>(
    cluster: &ClusterConnection,
    open: impl Fn() -> F,
    write: impl Fn(&[u8]) -> CliResult,
) -> CliResult<Option<LogStreamError>>
where
    F: Future<Output = Result<S, ApiRequestError>>,
    S: Stream<Item = io::Result<Bytes>> + Unpin,
{
    let mut printed = 0;
    let mut retries = 0;
    loop {
        let before = printed;
        let reason = match open().await {
            Ok(bytes) => match print_remaining(bytes, &mut printed, &write).await? {
                Some(error) => error.to_string(),
                None => return Ok(None),
            },
            Err(ApiRequestError::Status(denial)) if denial.code < 500 => {
                return Ok(Some(LogStreamError::Rejected(ApiRequestError::Status(
                    denial,
                ))));
            }
            Err(refused) => cluster.to_cli_error(refused).text(),
        };
        retries = if printed > before { 0 } else { retries + 1 };
        if retries > RETRIES_MAX {
            return Ok(Some(LogStreamError::Interrupted(reason)));
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// Prints a log, skipping the bytes already printed. Returns the error if the stream broke.
async fn print_remaining(
    mut bytes: impl Stream<Item = io::Result<Bytes>> + Unpin,
    printed: &mut usize,
    write: &impl Fn(&[u8]) -> CliResult,
) -> CliResult<Option<io::Error>> {
    let mut known = *printed;
    while let Some(chunk) = bytes.next().await {
        let chunk = match chunk {
            Ok(chunk) => chunk,
            Err(error) => return Ok(Some(error)),
        };
        let old = known.min(chunk.len());
        known -= old;
        let fresh = chunk.get(old..).unwrap_or_default();
        write(fresh)?;
        *printed += fresh.len();
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[tokio::test]
    async fn interrupted_log_resumes_at_its_offset() {
        let shown = RefCell::new(Vec::new());
        let mut printed = 0;
        let write = |bytes: &[u8]| {
            shown.borrow_mut().extend_from_slice(bytes);
            Ok(())
        };
        let broken = || Err(io::Error::from(io::ErrorKind::UnexpectedEof));
        for (chunks, is_broken, expected) in [
            (vec![Ok("one\nt"), broken()], true, "one\nt"),
            (vec![broken()], true, "one\nt"),
            (vec![Ok("one"), Ok("\ntwo\n")], false, "one\ntwo\n"),
        ] {
            let chunks = chunks.into_iter().map(|chunk| chunk.map(Bytes::from));
            let broke = print_remaining(futures::stream::iter(chunks), &mut printed, &write).await;
            assert_eq!(broke.unwrap().is_some(), is_broken);
            assert_eq!(*shown.borrow(), expected.as_bytes());
        }
    }
}
