//! What an agent and a standby send each other. The two can be of different releases.

use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::{TcpListener, UdpSocket};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use stoa_manifests::codec;
use stoa_services::{DnsConfig, IngressConfig};

/// From the agent: start to serve. From the standby: it does.
pub(crate) const SERVE: u8 = b'S';

/// From an agent: close the sockets, finish the requests, and exit.
pub(crate) const DISMISS: u8 = b'X';

/// The sockets, and the listener for the next agent.
const DESCRIPTORS_MAX: usize = 5;

/// The sockets of DNS and the Ingress. All are non-blocking.
#[derive(Debug, Default)]
pub(crate) struct TrafficSockets {
    /// For HTTP and for HTTPS.
    pub(crate) ingress: [Option<TcpListener>; 2],
    pub(crate) dns: Option<(UdpSocket, TcpListener)>,
}

/// What a standby needs in order to serve.
#[derive(Debug, Serialize, serde::Deserialize)]
pub(crate) struct StandbyConfig {
    pub(crate) name: String,
    /// It is absolute.
    pub(crate) data_dir: PathBuf,
    pub(crate) pki_dir: PathBuf,
    pub(crate) servers: Vec<String>,
    pub(crate) ingress: IngressConfig,
    pub(crate) dns: DnsConfig,
}

impl TrafficSockets {
    pub(crate) fn has_ingress(&self) -> bool {
        self.ingress.iter().any(Option::is_some)
    }
}

/// Sends a byte whose bits say which descriptors come with it, a length, and that much JSON.
pub(crate) fn send(
    mut stream: &UnixStream,
    value: &impl Serialize,
    sockets: &TrafficSockets,
    further: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let [http, https] = sockets
        .ingress
        .each_ref()
        .map(|it| it.as_ref().map(AsFd::as_fd));
    let (udp, tcp) = sockets
        .dns
        .as_ref()
        .map(|(udp, tcp)| (udp.as_fd(), tcp.as_fd()))
        .unzip();
    let all = [http, https, udp, tcp, further];
    let bits = all
        .iter()
        .rev()
        .fold(0_u8, |bits, one| bits << 1 | u8::from(one.is_some()));
    let present: Vec<BorrowedFd<'_>> = all.into_iter().flatten().collect();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&present));
    sendmsg(
        stream,
        &[IoSlice::new(&[bits])],
        &mut control,
        SendFlags::NOSIGNAL,
    )?;
    let json = serde_json::to_vec(value)?;
    stream.write_all(&[&(json.len() as u64).to_be_bytes()[..], &json].concat())
}

/// Receives what [`send`] has sent.
pub(crate) fn receive<T: DeserializeOwned>(
    mut stream: &UnixStream,
) -> io::Result<(T, TrafficSockets, Option<OwnedFd>)> {
    let mut bits = [0_u8];
    let mut length = [0; 8];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_MAX))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(
        stream,
        &mut [IoSliceMut::new(&mut bits)],
        &mut control,
        RecvFlags::CMSG_CLOEXEC,
    )?;
    let mut received = Vec::new();
    for message in control.drain() {
        if let RecvAncillaryMessage::ScmRights(descriptors) = message {
            received.extend(descriptors);
        }
    }
    let mut received = received.into_iter();
    let [http, https, udp, tcp, further] =
        [0, 1, 2, 3, 4].map(|bit| (bits[0] >> bit & 1 == 1).then(|| received.next()).flatten());
    let sockets = TrafficSockets {
        ingress: [http, https].map(|it| it.map(TcpListener::from)),
        dns: udp.map(UdpSocket::from).zip(tcp.map(TcpListener::from)),
    };
    stream.read_exact(&mut length)?;
    let mut json = Vec::new();
    stream
        .take(u64::from_be_bytes(length))
        .read_to_end(&mut json)?;
    Ok((codec::from_slice(&json)?, sockets, further))
}
