//! Confined path resolution with `openat2`.

use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::io::{Errno, Result};

/// Maximum number of attempts. One takes microseconds, and a busy host mounts in bursts.
const TRIES_MAX: u32 = 1_000;

/// Opens a path below `root`. The kernel fails with EAGAIN if any rename or mount on the host
/// happens while it resolves `..`, so that error is retried.
pub fn open(root: impl AsFd, path: &Path, flags: OFlags, resolve: ResolveFlags) -> Result<OwnedFd> {
    retry(|| openat2(root.as_fd(), path, flags, Mode::empty(), resolve))
}

fn retry<T>(mut call: impl FnMut() -> Result<T>) -> Result<T> {
    let mut results = (0..TRIES_MAX).map(|_| call());
    let last = results.find(|result| !matches!(result, Err(Errno::AGAIN)));
    last.unwrap_or(Err(Errno::AGAIN))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_eagain_is_retried_and_not_forever() {
        let mut results = [
            Err(Errno::AGAIN),
            Err(Errno::AGAIN),
            Err(Errno::XDEV),
            Ok(()),
        ]
        .into_iter();
        assert_eq!(retry(|| results.next().unwrap()), Err(Errno::XDEV));
        assert_eq!(retry(|| Err::<(), _>(Errno::AGAIN)), Err(Errno::AGAIN));
    }
}
