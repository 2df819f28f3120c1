//! Port-forward over WebSocket channels. Each port has a data channel and an error channel.
//!
//! The first message on each channel contains the port number, as in the kubelet's protocol.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use stoa_client::channel::{ChannelFrame, ExecResult};
use stoa_client::edge::socket::WebSocketReader;
use stoa_runtime::edge::kernel::{dial, procs};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use super::exec::CHUNK_BYTES;
use super::{StreamingClient, StreamingSession};
use crate::edge::probe::namespace;

/// Timeout for connecting to a task's port. It is short, because the connection is local to the
/// host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Forwards these ports until all connections close or the client disconnects.
pub(super) async fn run(
    session: &StreamingSession,
    ports: &[u16],
    conn: &StreamingClient,
    ws_reader: &mut WebSocketReader,
) -> Option<ExecResult> {
    let mut inputs = Vec::new();
    let mut outputs = Vec::new();
    for (channel, port) in (0_u8..).step_by(2).zip(ports) {
        for channel in [channel, channel + 1] {
            let number = Bytes::copy_from_slice(&port.to_le_bytes());
            conn.send_frame(&ChannelFrame::Data(channel, number))
                .await?;
        }
        match connect(session, *port).await {
            Ok(stream) => {
                let (output, input) = stream.into_split();
                inputs.push(Some(input));
                outputs.push((channel, output));
            }
            Err(error) => {
                let message = format!("cannot connect to port {port} of the task: {error}");
                inputs.push(None);
                conn.send_frame(&ChannelFrame::Data(channel + 1, message.into()))
                    .await?;
            }
        }
    }
    let outputs = outputs.into_iter();
    let outputs = outputs.map(|(channel, output)| copy_output(channel, output, conn));
    tokio::select! {
        _all = join_all(outputs) => {}
        () = forward_input(ws_reader, conn, inputs) => {}
    }
    None
}

/// Copies data from a forwarded TCP connection to the client. As under a kubelet, its end is not
/// announced: kube-rs offers version 5 of the protocol, but fails on a message that closes a channel.
async fn copy_output(channel: u8, mut output: OwnedReadHalf, conn: &StreamingClient) -> Option<()> {
    let mut buffer = vec![0; CHUNK_BYTES];
    loop {
        // A read error is treated as EOF.
        let count = output.read(&mut buffer).await.unwrap_or(0);
        let chunk = buffer.get(..count).filter(|chunk| !chunk.is_empty())?;
        let frame = ChannelFrame::Data(channel, Bytes::copy_from_slice(chunk));
        conn.send_frame(&frame).await?;
    }
}

/// Copies data from the client to the forwarded TCP connections until the client disconnects.
async fn forward_input(
    ws_reader: &mut WebSocketReader,
    conn: &StreamingClient,
    mut inputs: Vec<Option<OwnedWriteHalf>>,
) {
    while let Some(frame) = ws_reader.recv_frame().await {
        conn.touch();
        let (ChannelFrame::Data(channel, _) | ChannelFrame::End(channel)) = &frame;
        if channel % 2 != 0 {
            continue;
        }
        let Some(slot) = inputs.get_mut(usize::from(channel / 2)) else {
            continue;
        };
        let is_open = match (&frame, slot.as_mut()) {
            (ChannelFrame::Data(_, data), Some(input)) => input.write_all(data).await.is_ok(),
            (ChannelFrame::End(_), _) | (_, None) => false,
        };
        if !is_open {
            // Half-close: the task sees EOF but can keep sending.
            *slot = None;
        }
    }
}

/// Returns the PID and start time of each running container. All share one network namespace.
pub(super) fn running_processes(session: &StreamingSession) -> io::Result<Vec<(i32, u64)>> {
    let run = session.dir.spec()?.and_then(|spec| spec.container_spec);
    let others = run.into_iter().flat_map(|run| run.containers);
    let others = others.map(|container| container.spec.name);
    let names = [session.process_name(None)?].into_iter().chain(others);
    names
        .filter_map(|name| session.process(&name).transpose())
        .collect()
}

/// Connects to a loopback port in the run's network namespace.
pub(super) async fn connect(session: &StreamingSession, port: u16) -> io::Result<TcpStream> {
    let gone = || io::Error::other("its process is not running");
    let (pid, ticks) = *running_processes(session)?.first().ok_or_else(gone)?;
    let network = File::open(format!("/proc/{pid}/ns/net"))?;
    // Check the process after opening its namespace, because another task's process may have reused
    // the PID.
    if !procs::is_alive(pid, ticks)? {
        return Err(gone());
    }
    let theirs = PathBuf::from(format!("/proc/self/fd/{}", network.as_raw_fd()));
    // Skip `setns` if the run shares the agent's network namespace, because the call requires root
    // even then.
    let is_own = fs::read_link(&theirs)? == fs::read_link("/proc/self/ns/net")?;
    let dial = |host: IpAddr| {
        let at = SocketAddr::new(host, port);
        let theirs = theirs.clone();
        async move {
            if is_own {
                return timeout(CONNECT_TIMEOUT, dial::connect_for_task(at)).await?;
            }
            namespace::connect(theirs, at, CONNECT_TIMEOUT).await
        }
    };
    // The task may listen on IPv4 or IPv6, so try both. If both fail, return the IPv4 error, which
    // is more useful.
    let stream = match dial(Ipv4Addr::LOCALHOST.into()).await {
        Ok(stream) => stream,
        Err(error) => dial(Ipv6Addr::LOCALHOST.into())
            .await
            .map_err(|_same| error)?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}
