//! Async wait for a file descriptor to become readable.

use std::io;
use std::os::fd::OwnedFd;

use tokio::net::unix::pipe::Receiver;

/// A file descriptor registered with the Tokio reactor.
///
/// Creating a general `AsyncFd` is unsafe. Tokio's pipe type accepts any owned descriptor and also
/// works for a pidfd, since epoll handles both.
#[derive(Debug)]
pub(crate) struct PollableFd(Receiver);

impl PollableFd {
    pub(crate) fn new(descriptor: OwnedFd) -> io::Result<Self> {
        Receiver::from_owned_fd_unchecked(descriptor).map(Self)
    }

    /// Returns when the descriptor is readable.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.0.readable().await
    }
}
