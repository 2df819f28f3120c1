//! Async wait for a file descriptor to become readable.

use std::io;
use std::os::fd::OwnedFd;

use tokio::net::unix::pipe::Receiver;

/// A file descriptor registered with the Tokio reactor.
///
/// This wraps Tokio's pipe type, because creating a general `AsyncFd` is unsafe. The pipe type
/// accepts any owned descriptor, and it works for a pidfd because epoll handles pidfds like pipes.
#[derive(Debug)]
pub(crate) struct PollableFd(Receiver);

impl PollableFd {
    pub(crate) fn new(descriptor: OwnedFd) -> io::Result<Self> {
        Receiver::from_owned_fd_unchecked(descriptor).map(Self)
    }

    /// Waits until the descriptor is readable.
    pub(crate) async fn readable(&self) -> io::Result<()> {
        self.0.readable().await
    }
}
