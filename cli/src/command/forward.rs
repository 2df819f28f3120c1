//! `stoa port-forward`.

mod remote_port;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use stoa_client::channel::ChannelFrame;
use stoa_client::edge::socket::{WebSocketReader, WebSocketWriter};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::pod_choice::TaskArg;
use super::task_paths::{self, TaskPaths};
use super::task_stream::{self, CHUNK_BYTES, TaskStream};
use crate::cluster::{CliRequest, ClusterConnection, decode};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::ObjectHeader;
use crate::output;

/// Flags of `port-forward`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    task: TaskArg,
    /// Number or name of a port of the task or Service. LOCAL:PORT sets a different local port, and :PORT picks a free one
    #[arg(required = true, value_name = "[LOCAL:]PORT")]
    ports: Vec<ForwardedPort>,
    /// Local address to listen on
    #[arg(long, value_name = "IP", default_value_t = IpAddr::V4(Ipv4Addr::LOCALHOST))]
    address: IpAddr,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// A local port and the task port that it forwards to.
#[derive(Clone, Debug, PartialEq)]
struct ForwardedPort {
    /// `None` means the number of the remote port.
    local: Option<u16>,
    remote: IntOrString,
}

impl FromStr for ForwardedPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = |word: &str| {
            let port = word.parse::<u16>().ok().filter(|port| *port > 0);
            port.ok_or_else(|| format!("{word:?} is not a valid port: expected e.g. 80 or 8080:80"))
        };
        let (local, remote) = match text.split_once(':') {
            Some(("", remote)) => (Some(0), remote),
            Some((local, remote)) => (Some(number(local)?), remote),
            None => (None, text),
        };
        let remote = if remote.contains(|c: char| c.is_ascii_lowercase()) {
            IntOrString::String(remote.to_owned())
        } else {
            IntOrString::Int(number(remote)?.into())
        };
        Ok(Self { local, remote })
    }
}

/// Maximum concurrent connections. The agent allows 1,000 streams across all users.
const CONNECTIONS_MAX: usize = 100;

/// Runs `port-forward`, until Ctrl-C.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let chosen = args.task.choose(&cluster, "is not a task").await?;
    let task: Arc<str> = chosen.name.into();
    // Report a wrong task name now, not on the first connection.
    let paths = TaskPaths::new(&cluster, &task)?;
    if let Some(pod) = task_paths::read::<Pod>(&cluster, &paths.pod).await? {
        let phase = pod.status.and_then(|it| it.phase).unwrap_or_default();
        if phase != "Running" {
            let flag = cluster.namespace_flag(&cluster.namespace);
            return Err(CliError::new(format!("pod/{task} is {phase}, not Running"))
                .hint(format!("see `stoa why pod/{task}{flag}`")));
        }
    }
    let response = paths.send(|path| cluster.send(CliRequest::get(path))).await;
    let object = response.map_err(|e| cluster.to_cli_error(e))?.value;
    let ports = match ObjectHeader::of(&object).kind {
        "Pod" => remote_port::of_pod(decode(&object)?),
        _ => remote_port::of_task(&decode(&object)?),
    };
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut listeners = JoinSet::new();
    for pair in args.ports {
        let (number, remote) =
            remote_port::resolve(&pair.remote, chosen.service.as_ref(), &task, &ports)
                .map_err(CliError::new)?;
        let local = pair.local.or(u16::try_from(number).ok());
        let at = SocketAddr::new(args.address, local.unwrap_or(0));
        let listener = TcpListener::bind(at).await;
        let listener = listener.map_err(|e| {
            CliError::new(format!("cannot listen on {at}"))
                .with_cause(e)
                .hint(format!("use :{number} to pick a free local port"))
        })?;
        let at = listener.local_addr()?;
        output::line(&format!("{at} forwards to port {remote} of {task}"))?;
        let forwarder = LocalPortForwarder {
            cluster: cluster.clone(),
            task: Arc::clone(&task),
            port: remote,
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
    port: i32,
}

impl LocalPortForwarder {
    async fn listen(self, listener: TcpListener, permits: Arc<Semaphore>) -> CliResult {
        while let Ok(permit) = Arc::clone(&permits).acquire_owned().await {
            let (stream, _) = listener.accept().await?;
            let forwarder = self.clone();
            tokio::spawn(async move {
                if let Err(failure) = forwarder.forward(stream).await {
                    output::note(&format!("error: {failure}"));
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
            ("80", Some((None, IntOrString::Int(80)))),
            ("8080:80", Some((Some(8_080), IntOrString::Int(80)))),
            (":80", Some((Some(0), IntOrString::Int(80)))),
            ("http", Some((None, IntOrString::String("http".to_owned())))),
            ("80:", None),
            ("0", None),
            ("70000", None),
            ("http:80", None),
            ("", None),
        ] {
            let pair = text.parse::<ForwardedPort>().ok();
            let pair = pair.map(|pair| (pair.local, pair.remote));
            assert_eq!(pair, expected, "{text:?}");
        }
    }
}
