//! The ZooKeeper listener for Mesos master detection. `zk.rs` implements the protocol.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::context::MasterContext;
use crate::zk::ZkSession;

/// Maximum request size. Master detectors send a few hundred bytes.
const FRAME_MAX: u64 = 64 * 1024;

/// Maximum concurrent connections. Each client keeps one connection open for as long as it runs.
const CONNECTIONS_MAX: usize = 4096;

/// Delay after a failed `accept`, which usually means that file descriptors have run out.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Serves `zk://` clients until `stop`, directing each to this server's Mesos endpoint.
pub(crate) async fn serve(listener: TcpListener, context: MasterContext, stop: CancellationToken) {
    let session = move |local_address: SocketAddr| {
        let context = context.for_local_address(local_address);
        ZkSession::new(context.address, &context.master_info())
    };
    listen(listener, session, stop).await;
}

async fn listen(
    listener: TcpListener,
    session: impl Fn(SocketAddr) -> ZkSession,
    stop: CancellationToken,
) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let tasks = TaskTracker::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let connection = accepted.and_then(|(stream, _peer)| Ok((stream.local_addr()?, stream)));
        let (reached, stream) = match connection {
            Ok(connection) => connection,
            Err(error) => {
                tracing::debug!(%error, "a ZooKeeper client could not connect");
                tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        // If the connection limit is reached, close the new connection. The client then retries
        // this server or the next one in its list.
        if let Ok(permit) = Arc::clone(&permits).try_acquire_owned() {
            let session = session(reached);
            let stop = stop.clone();
            tasks.spawn(async move {
                let _permit = permit;
                if let Some(Err(error)) = stop
                    .run_until_cancelled(serve_client(stream, session))
                    .await
                {
                    tracing::debug!(%error, "a ZooKeeper client disconnected");
                }
            });
        }
    }
    tasks.close();
    tasks.wait().await;
}

/// Serves one client until it disconnects or times out.
async fn serve_client(mut stream: TcpStream, mut session: ZkSession) -> io::Result<()> {
    stream.set_nodelay(true)?;
    loop {
        let session_timeout = Duration::from_millis(session.timeout_ms());
        let frame = timeout(session_timeout, read_frame(&mut stream)).await??;
        let reply = session.handle(&frame).map_err(io::Error::other)?;
        timeout(session_timeout, stream.write_all(&reply.frame)).await??;
        if reply.closes_connection {
            return Ok(());
        }
    }
}

/// Reads a length-prefixed frame. The buffer grows only as data arrives.
async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let length = u64::from(stream.read_u32().await?);
    if length > FRAME_MAX {
        return Err(io::Error::other(
            "the frame is too large for a ZooKeeper request",
        ));
    }
    let mut frame = Vec::new();
    stream.take(length).read_to_end(&mut frame).await?;
    if frame.len() as u64 == length {
        Ok(frame)
    } else {
        Err(io::ErrorKind::UnexpectedEof.into())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// A connect request with no session and a ten-second timeout.
    const HELLO: &[u8] = b"\0\0\0\x1c\0\0\0\0\0\0\0\0\0\0\0\0\0\0\x27\x10\0\0\0\0\0\0\0\0\0\0\0\0";

    /// Children of `/`.
    const CHILDREN: &[u8] = b"\0\0\0\x0e\0\0\0\x01\0\0\0\x08\0\0\0\x01/\0";

    #[tokio::test]
    async fn clients_are_served_until_the_server_stops() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let session = |reached| ZkSession::new(reached, &json!({}));
        let server = tokio::spawn(listen(listener, session, stop.clone()));

        let mut lost = TcpStream::connect(address).await.unwrap();
        lost.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
        assert_eq!(lost.read(&mut [0; 9]).await.unwrap_or(0), 0);

        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(&[HELLO, CHILDREN].concat()).await.unwrap();
        assert_eq!(read_frame(&mut client).await.unwrap().len(), 36);
        let children = read_frame(&mut client).await.unwrap();
        assert!(String::from_utf8_lossy(&children).contains("json.info_"));

        stop.cancel();
        server.await.unwrap();
        assert_eq!(client.read(&mut [0; 9]).await.unwrap_or(0), 0);
    }
}
