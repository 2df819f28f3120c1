//! TCP connections inside an isolated network namespace.

use std::fs::File;
use std::io;
use std::net::{self, SocketAddr};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

/// Connects to `address` from inside a network namespace. Uses a throwaway thread, because a thread
/// stays in a namespace that it has joined. The socket remains in the namespace in which it was
/// created.
pub(crate) async fn connect(
    namespace: PathBuf,
    address: SocketAddr,
    time_limit: Duration,
) -> io::Result<TcpStream> {
    let (sender, receiver) = oneshot::channel();
    let builder = thread::Builder::new().name("connect".to_owned());
    builder.spawn(move || {
        // The receiver is gone if the caller timed out.
        let _late = sender.send(connect_in_namespace(&namespace, address, time_limit));
    })?;
    let stream = receiver.await.map_err(io::Error::other)??;
    TcpStream::from_std(stream)
}

fn connect_in_namespace(
    namespace: &Path,
    address: SocketAddr,
    time_limit: Duration,
) -> io::Result<net::TcpStream> {
    let namespace = File::open(namespace)?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
    let stream = net::TcpStream::connect_timeout(&address, time_limit)?;
    stream.set_nonblocking(true)?;
    Ok(stream)
}
