//! Connections to ports inside a run. Each port has two channels: its bytes, and what went wrong with it.
//!
//! Both begin with a message that holds the port's number, as the kubelet has it.

use std::fs::{self, File};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::AsRawFd;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use client::channel::{Ending, Frame};
use client::edge::socket::Ear;
use futures::future::join_all;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::time::timeout;

use super::exec::CHUNK;
use super::{Listener, Scene};
use crate::edge::kernel::{dial, procs};
use crate::edge::life::namespace;

/// How long a connection may take. It is one to the machine itself.
const CONNECT: Duration = Duration::from_secs(5);

/// Connects the client with these ports until all connections have ended, or the client has gone.
pub(super) async fn run(
    scene: &Scene,
    ports: &[u16],
    listener: &Listener,
    ear: &mut Ear,
) -> Option<Ending> {
    let mut inputs = Vec::new();
    let mut outputs = Vec::new();
    for (channel, port) in (0_u8..).step_by(2).zip(ports) {
        for channel in [channel, channel + 1] {
            let number = Bytes::copy_from_slice(&port.to_le_bytes());
            listener.say(&Frame::Data(channel, number)).await?;
        }
        match connect(scene, *port).await {
            Ok(stream) => {
                let (output, input) = stream.into_split();
                inputs.push(Some(input));
                outputs.push((channel, output));
            }
            Err(error) => {
                let message = format!("nothing answers at port {port} of the task: {error}");
                inputs.push(None);
                listener
                    .say(&Frame::Data(channel + 1, message.into()))
                    .await?;
            }
        }
    }
    let outputs = outputs.into_iter();
    let outputs = outputs.map(|(channel, output)| tell(channel, output, listener));
    tokio::select! {
        _all = join_all(outputs) => {}
        () = listen(ear, listener, inputs) => {}
    }
    None
}

/// Sends what comes out of a connection.
async fn tell(channel: u8, mut output: OwnedReadHalf, listener: &Listener) -> Option<()> {
    let mut buffer = vec![0; CHUNK];
    loop {
        // A connection that breaks has ended too.
        let count = output.read(&mut buffer).await.unwrap_or(0);
        let Some(chunk) = buffer.get(..count).filter(|chunk| !chunk.is_empty()) else {
            return listener.say(&Frame::End(channel)).await;
        };
        let frame = Frame::Data(channel, Bytes::copy_from_slice(chunk));
        listener.say(&frame).await?;
    }
}

/// Writes what the client sends, until it has gone.
async fn listen(ear: &mut Ear, listener: &Listener, mut inputs: Vec<Option<OwnedWriteHalf>>) {
    while let Some(frame) = ear.hear().await {
        listener.touch();
        let (Frame::Data(channel, _) | Frame::End(channel)) = &frame;
        let input = inputs.get_mut(usize::from(channel / 2));
        let Some(slot) = input.filter(|_| channel % 2 == 0) else {
            continue;
        };
        let is_open = match (&frame, slot.as_mut()) {
            (Frame::Data(_, data), Some(input)) => input.write_all(data).await.is_ok(),
            (Frame::End(_), _) | (_, None) => false,
        };
        if !is_open {
            // The other side sees the end, and may go on sending.
            *slot = None;
        }
    }
}

/// A connection to a port on the loopback address that the run sees.
pub(super) async fn connect(scene: &Scene, port: u16) -> io::Result<TcpStream> {
    let member = scene.member(None)?;
    let gone = || io::Error::other("its process is not running");
    let (pid, ticks) = scene.process(&member)?.ok_or_else(gone)?;
    let network = File::open(format!("/proc/{pid}/ns/net"))?;
    // By now the number may be that of a process of another task.
    if !procs::is_alive(pid, ticks)? {
        return Err(gone());
    }
    let theirs = PathBuf::from(format!("/proc/self/fd/{}", network.as_raw_fd()));
    // Only root may join a network, be it its own.
    let is_own = fs::read_link(&theirs)? == fs::read_link("/proc/self/ns/net")?;
    let dial = |host: IpAddr| {
        let (at, theirs) = (SocketAddr::new(host, port), theirs.clone());
        async move {
            if is_own {
                return timeout(CONNECT, dial::for_task(at)).await?;
            }
            namespace::connect(theirs, at, CONNECT).await
        }
    };
    // A server may listen on either. The first answer explains more.
    let stream = match dial(Ipv4Addr::LOCALHOST.into()).await {
        Ok(stream) => stream,
        Err(error) => dial(Ipv6Addr::LOCALHOST.into())
            .await
            .map_err(|_same| error)?,
    };
    stream.set_nodelay(true)?;
    Ok(stream)
}
