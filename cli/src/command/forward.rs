//! `stoa port-forward`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use client::channel::ChannelFrame;
use client::edge::socket::{WebSocketReader, WebSocketWriter};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::task_stream::{self, CHUNK_BYTES, TaskStream};
use crate::cluster::{CliRequest, ClusterConnection, path_segment};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output;

/// Flags of `port-forward`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// NAME or task/NAME
    #[arg(value_name = "TASK")]
    task: String,
    /// Port of the task. LOCAL:PORT sets a different local port, and :PORT picks a free one
    #[arg(required = true, value_name = "[LOCAL:]PORT")]
    ports: Vec<ForwardedPort>,
    /// Local address to listen on
    #[arg(long, value_name = "IP", default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    address: IpAddr,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// A local port and the task port that it forwards to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ForwardedPort {
    local: u16,
    remote: u16,
}

impl FromStr for ForwardedPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |word: &str| {
            let port = word.parse::<u16>().ok().filter(|port| *port > 0);
            port.ok_or_else(|| format!("{word:?} is not a valid port: expected e.g. 80 or 8080:80"))
        };
        let (local, remote) = text.split_once(':').unwrap_or((text, text));
        Ok(Self {
            local: match local {
                "" => 0,
                local => number(local)?,
            },
            remote: number(remote)?,
        })
    }
}

/// Maximum concurrent connections. The agent allows 1,000 streams across all users.
const CONNECTIONS_MAX: usize = 100;

/// Runs `port-forward`, until Ctrl-C.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let task: Arc<str> = task_stream::parse_task_name(&args.task)?.into();
    let namespace = &cluster.namespace;
    let path = format!(
        "/apis/stoa.dev/v1/namespaces/{}/tasks/{}",
        path_segment(namespace),
        path_segment(&task)
    );
    // Report a wrong task name now, not on the first connection.
    cluster.fetch(CliRequest::get(path)).await?;
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut listeners = JoinSet::new();
    for pair in args.ports {
        let at = SocketAddr::new(args.address, pair.local);
        let listener = TcpListener::bind(at).await;
        let listener = listener.map_err(|e| {
            CliError::new(format!("cannot listen on {at}"))
                .with_cause(e)
                .hint(format!("use :{} to pick a free local port", pair.remote))
        })?;
        let at = listener.local_addr()?;
        output::line(&format!("{at} forwards to port {} of {task}", pair.remote))?;
        let forwarder = LocalPortForwarder {
            cluster: cluster.clone(),
            task: Arc::clone(&task),
            port: pair.remote,
        };
        listeners.spawn(forwarder.listen(listener, Arc::clone(&permits)));
    }
    while let Some(ended) = listeners.join_next().await {
        ended.map_err(|e| CliError::new("a listener failed").with_cause(e))??;
    }
    Ok(())
}

/// Forwards connections to one port of a task.
#[derive(Clone)]
struct LocalPortForwarder {
    cluster: ClusterConnection,
    task: Arc<str>,
    port: u16,
}

impl LocalPortForwarder {
    async fn listen(self, listener: TcpListener, permits: Arc<Semaphore>) -> CliResult {
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let (stream, _) = listener.accept().await?;
            let forwarder = self.clone();
            tokio::spawn(async move {
                if let Err(failure) = forwarder.forward(stream).await {
                    eprintln!("error: {failure}");
                }
                drop(permit);
            });
        }
        Ok(())
    }

    /// Forwards one connection.
    async fn forward(self, stream: TcpStream) -> CliResult {
        stream.set_nodelay(true)?;
        let port = self.port.to_string();
        let pairs = [("ports", port.as_str())];
        let session = task_stream::open(&self.cluster, &self.task, "portforward", &pairs).await?;
        let TaskStream {
            mut writer,
            mut reader,
        } = session;
        let (output, input) = stream.into_split();
        let send = async {
            send(output, &mut writer).await;
            // The task may still be sending.
            std::future::pending::<()>().await;
        };
        tokio::select! {
            received = receive(&mut reader, input) => received,
            () = send => Ok(()),
        }
    }
}

/// The data and error channels of the port.
const DATA_CHANNEL: u8 = 0;
const ERROR_CHANNEL: u8 = 1;

async fn send(mut from: OwnedReadHalf, writer: &mut WebSocketWriter) {
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer).await {
        let chunk = buffer.get(..count).unwrap_or_default();
        let frame = ChannelFrame::Data(DATA_CHANNEL, Bytes::copy_from_slice(chunk));
        if writer.send_frame(&frame).await.is_none() {
            return;
        }
    }
    // `receive` reports a closed connection.
    let _ended = writer.send_frame(&ChannelFrame::End(DATA_CHANNEL)).await;
}

async fn receive(reader: &mut WebSocketReader, mut to: OwnedWriteHalf) -> CliResult {
    // The first frame on each channel is the port number.
    let mut port_received = [false; 2];
    while let Some(frame) = reader.recv_frame().await {
        match frame {
            ChannelFrame::Data(channel @ (DATA_CHANNEL | ERROR_CHANNEL), _)
                if !port_received[usize::from(channel)] =>
            {
                port_received[usize::from(channel)] = true;
            }
            ChannelFrame::Data(DATA_CHANNEL, data) => {
                if to.write_all(&data).await.is_err() {
                    // The local client has disconnected.
                    return Ok(());
                }
            }
            ChannelFrame::Data(ERROR_CHANNEL, message) => {
                return Err(CliError::new(String::from_utf8_lossy(&message)));
            }
            ChannelFrame::End(DATA_CHANNEL) => {
                let _gone = to.shutdown().await;
            }
            ChannelFrame::Data(..) | ChannelFrame::End(_) => {}
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn port_pairs_are_parsed() {
        for (text, expected) in [
            ("80", Some((80, 80))),
            ("8080:80", Some((8_080, 80))),
            (":80", Some((0, 80))),
            ("80:", None),
            ("0", None),
            ("70000", None),
            ("http", None),
            ("", None),
        ] {
            let pair = text.parse::<ForwardedPort>().ok();
            let pair = pair.map(|pair| (pair.local, pair.remote));
            assert_eq!(pair, expected, "{text:?}");
        }
    }
}
