//! Relays the messages between an attached `stoa run` and its run's supervisor (`stoa_client::pipe`).
//!
//! The agent keeps no state of the pipe. Whenever it cannot go on, it closes the connection, and the
//! client opens another.

use std::future::pending;
use std::io;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use stoa_client::edge::socket::WebSocketReader;
use stoa_client::pipe::{MESSAGE_BYTES_MAX, PipeMessage, take_frame};
use stoa_runtime::edge::files::output::attached;
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::edge::kernel::inotify::FileWatcher;
use tokio::net::UnixDatagram;
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::StreamingClient;

/// The client takes a longer silence for a broken connection.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);

/// How long the exit record may take after the supervisor has closed its socket.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves the client until it has all output, or until one of the connections ends.
pub(super) async fn run(dir: &RunDir, conn: &StreamingClient, ws_reader: &mut WebSocketReader) {
    // Tokio has no type for a socket of sequenced packets, but the calls for datagrams are the same.
    let supervisor =
        attached::connect(dir).and_then(|socket| UnixDatagram::from_std(socket.into()));
    let supervisor = supervisor.ok();
    tokio::select! {
        _ = to_supervisor(dir, ws_reader, supervisor.as_ref()) => {}
        _ = to_client(dir, supervisor.as_ref(), conn) => {}
        _ = send_heartbeats(conn) => {}
    }
}

async fn to_supervisor(
    dir: &RunDir,
    ws_reader: &mut WebSocketReader,
    supervisor: Option<&UnixDatagram>,
) -> Option<()> {
    loop {
        let message = ws_reader.recv_bytes().await?;
        if PipeMessage::parse(message.clone())? == PipeMessage::Close {
            return attached::remove_remainder(dir).ok();
        }
        if let Some(supervisor) = supervisor {
            // `to_client` notices a supervisor that has exited, and the supervisor any other loss.
            let _exited = supervisor.send(&message).await;
        }
    }
}

async fn to_client(
    dir: &RunDir,
    supervisor: Option<&UnixDatagram>,
    conn: &StreamingClient,
) -> Option<()> {
    let mut buffer = vec![0; MESSAGE_BYTES_MAX];
    while let Some(supervisor) = supervisor
        && let Ok(count @ 1..) = supervisor.recv(&mut buffer).await
    {
        conn.send(Bytes::copy_from_slice(&buffer[..count])).await?;
    }

    timeout(EXIT_TIMEOUT, wait_for_exit(dir)).await.ok()?.ok()?;
    let dir = dir.clone();
    let frames = spawn_blocking(move || attached::read_remainder(&dir));
    let mut frames = BytesMut::from(Bytes::from(frames.await.ok()?.unwrap_or_default()));
    let mut is_whole = false;
    while let Some(message) = take_frame(&mut frames) {
        is_whole = matches!(
            PipeMessage::parse(message.clone()),
            Some(PipeMessage::End(_))
        );
        conn.send(message).await?;
    }
    if !is_whole {
        let why = "the agent does not have its end: the supervisor or the host failed, or the disk was full";
        conn.send(PipeMessage::Gap(why.to_owned()).encode()).await?;
    }
    // The client closes the connection.
    pending().await
}

async fn wait_for_exit(dir: &RunDir) -> io::Result<()> {
    if dir.is_finished()? {
        return Ok(());
    }
    let changes = FileWatcher::new();
    changes.add_dir(dir.path())?;
    while !dir.is_finished()? {
        changes.wait().await;
    }
    Ok(())
}

async fn send_heartbeats(conn: &StreamingClient) -> Option<()> {
    loop {
        sleep(HEARTBEAT_INTERVAL).await;
        conn.send(Bytes::new()).await?;
    }
}
