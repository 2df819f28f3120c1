//! A netlink socket for requests to the kernel.

use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::sockopt::{
    Timeout, set_socket_recv_buffer_size, set_socket_recv_buffer_size_force,
    set_socket_send_buffer_size, set_socket_send_buffer_size_force, set_socket_timeout,
};
use rustix::net::{
    AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType, netlink, recv, send,
    socket_with,
};

use crate::link;
use crate::link::LinkInfo;
use crate::message::{NetlinkResponse, parse_responses, with_sequence};
use crate::nftables::batch::NftBatch;

/// The sequence number of every request. It identifies Stoa's transactions in notifications. Other
/// programs count from zero or from the current time.
pub(super) const OWN_SEQUENCE: i32 = i32::from_be_bytes(*b"Stoa");

/// Receive timeout. The kernel normally replies immediately, so this only prevents hanging forever.
const RECV_TIMEOUT: Duration = Duration::from_secs(30);

/// Size of the receive buffer, in bytes. It is larger than any netlink datagram that the kernel
/// sends.
pub(super) const DATAGRAM_BYTES_MAX: usize = 64 * 1_024;

/// Messages up to this size fit in the default socket buffer.
const DEFAULT_BUFFER_BYTES: usize = 64 * 1_024;

/// A netlink socket. It belongs to the network namespace in which it was opened.
#[derive(Debug)]
pub(super) struct NetlinkSocket(OwnedFd);

impl NetlinkSocket {
    /// Opens a NETLINK_ROUTE socket, for interfaces, addresses and routes.
    pub(super) fn route() -> io::Result<Self> {
        Self::open(None)
    }

    /// Opens a NETLINK_NETFILTER socket, for nftables and conntrack.
    pub(super) fn netfilter() -> io::Result<Self> {
        Self::open(Some(netlink::NETFILTER))
    }

    fn open(protocol: Option<Protocol>) -> io::Result<Self> {
        let family = AddressFamily::NETLINK;
        let flags = SocketFlags::CLOEXEC;
        let socket = socket_with(family, SocketType::RAW, flags, protocol)?;
        set_socket_timeout(&socket, Timeout::Recv, Some(RECV_TIMEOUT))?;
        Ok(Self(socket))
    }

    pub(super) fn into_fd(self) -> OwnedFd {
        self.0
    }

    /// Sends a request and waits for its completion. Returns the bodies of the replies.
    pub(super) fn request(&self, message: &[u8]) -> io::Result<Vec<Vec<u8>>> {
        if message.len() > DEFAULT_BUFFER_BYTES {
            // Request twice the message size, because the kernel counts its own overhead against
            // the socket buffer.
            let socket = &self.0;
            let bytes = message.len() * 2;
            // Only the host's root may exceed `net.core.wmem_max`.
            set_socket_send_buffer_size_force(socket, bytes)
                .or_else(|_denied| set_socket_send_buffer_size(socket, bytes))?;
            set_socket_recv_buffer_size_force(socket, bytes)
                .or_else(|_denied| set_socket_recv_buffer_size(socket, bytes))?;
        }
        send(
            &self.0,
            &with_sequence(message, OWN_SEQUENCE),
            SendFlags::empty(),
        )?;
        let mut buffer = vec![0_u8; DATAGRAM_BYTES_MAX];
        let mut found = Vec::new();
        loop {
            let (length, _full) = match recv(&self.0, buffer.as_mut_slice(), RecvFlags::empty()) {
                Err(Errno::INTR) => continue,
                received => received?,
            };
            for response in parse_responses(buffer.get(..length).unwrap_or_default()) {
                match response {
                    NetlinkResponse::Done => return Ok(found),
                    NetlinkResponse::Errno(error) => {
                        return Err(io::Error::from_raw_os_error(error));
                    }
                    NetlinkResponse::Payload(body) => found.push(body),
                }
            }
        }
    }

    /// Sends a request that creates something. It is no error if that exists.
    pub(super) fn ensure(&self, message: &[u8]) -> io::Result<()> {
        match self.request(message) {
            Err(error) if !is_errno(&error, Errno::EXIST) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Returns true if an nftables chain exists and has a rule.
    pub(super) fn has_rules(&self, table: &str, chain: &str) -> io::Result<bool> {
        let rules = self.request(&NftBatch::dump_rules(table, chain))?;
        Ok(!rules.is_empty())
    }

    /// Looks up an interface by name.
    pub(super) fn find_link(&self, name: &str) -> io::Result<Option<LinkInfo>> {
        match self.request(&link::get_by_name(name)) {
            Ok(found) => Ok(found.first().and_then(|body| link::read_link(body))),
            Err(error) if is_errno(&error, Errno::NODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the host's IPv4 addresses.
    pub(super) fn host_addresses(&self) -> io::Result<Vec<link::HostAddress>> {
        let responses = self.request(&link::dump_addresses())?;
        let addresses = responses.iter().filter_map(|body| link::read_address(body));
        Ok(addresses.collect())
    }

    /// Returns the MTU of an interface.
    pub(super) fn link_mtu(&self, index: link::InterfaceIndex) -> io::Result<u32> {
        let found = self.request(&link::get_by_index(index))?;
        let mtu = found.first().and_then(|body| link::read_link(body)?.mtu);
        mtu.ok_or_else(|| ErrorKind::InvalidData.into())
    }

    /// Returns the index of a newly created interface.
    pub(super) fn link_index(&self, name: &str) -> io::Result<link::InterfaceIndex> {
        let found = self.find_link(name)?.map(|found| found.index);
        found.ok_or_else(|| {
            io::Error::new(
                ErrorKind::NotFound,
                format!("interface {name} no longer exists"),
            )
        })
    }

    /// Deletes an interface, if it exists.
    pub(super) fn remove_link(&self, name: &str) -> io::Result<()> {
        let Some(found) = self.find_link(name)? else {
            return Ok(());
        };
        match self.request(&link::delete(found.index)) {
            Err(error) if !is_errno(&error, Errno::NODEV) => Err(error),
            Ok(_) | Err(_) => Ok(()),
        }
    }
}

/// Returns true if `error` has this errno.
pub(super) fn is_errno(error: &io::Error, wanted: Errno) -> bool {
    error.raw_os_error() == Some(wanted.raw_os_error())
}
