//! Follows the kernel's notifications of nftables transactions, as `nft monitor` does.

use std::collections::BTreeSet;
use std::{io, mem};

use rustix::net::bind;
use rustix::net::netlink::SocketAddrNetlink;
use rustix::net::sockopt::set_socket_recv_buffer_size_force;
use tokio::net::unix::pipe::Receiver;

use super::socket::{DATAGRAM_BYTES_MAX, NetlinkSocket, OWN_SEQUENCE};
use crate::firewall::ruleset::table_of;
use crate::message::split_messages;

/// The bit of `NFNLGRP_NFTABLES`.
const GROUP: u32 = 1 << 6;

/// `NFT_MSG_NEWGEN` ends a transaction's notifications, and has the request's sequence number.
const NEW_GENERATION: u16 = 0x0a0f;

/// Holds the notifications of a transaction with some ten thousand rules.
const QUEUE_BYTES: usize = 8 << 20;

/// What programs other than Stoa have changed.
#[derive(Clone, Debug, Default)]
pub(super) struct ForeignChanges {
    pub(super) tables: BTreeSet<String>,
    /// True if notifications were missed, so that any table may have changed.
    pub(super) is_incomplete: bool,
}

impl ForeignChanges {
    pub(super) fn is_empty(&self) -> bool {
        self.tables.is_empty() && !self.is_incomplete
    }
}

#[derive(Debug)]
pub(super) struct NftMonitor {
    /// Tokio's pipe type takes any descriptor, and needs no unsafe code.
    socket: Receiver,
    buffer: Vec<u8>,
    /// The tables of the transaction whose end has not been read yet.
    pending: BTreeSet<String>,
}

impl NftMonitor {
    pub(super) fn open() -> io::Result<Self> {
        let socket = NetlinkSocket::netfilter()?.into_fd();
        let _denied_in_user_namespaces = set_socket_recv_buffer_size_force(&socket, QUEUE_BYTES);
        rustix::io::ioctl_fionbio(&socket, true)?;
        bind(&socket, &SocketAddrNetlink::new(0, GROUP))?;
        Ok(Self {
            socket: Receiver::from_owned_fd_unchecked(socket)?,
            buffer: vec![0; DATAGRAM_BYTES_MAX],
            pending: BTreeSet::new(),
        })
    }

    /// Waits for a transaction of another program, and adds it to `changes`. Cancel safe.
    pub(super) async fn next(&mut self, changes: &mut ForeignChanges) {
        let mut is_found = false;
        while !is_found {
            let ready = self.socket.readable().await;
            let length = match ready.and_then(|()| self.socket.try_read(&mut self.buffer)) {
                Ok(length) => length,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(_overflow) => {
                    // The kernel now drops notifications silently until the queue is empty.
                    while self.socket.try_read(&mut self.buffer).is_ok() {}
                    self.pending.clear();
                    changes.is_incomplete = true;
                    return;
                }
            };
            for (kind, sequence, body) in split_messages(&self.buffer[..length]) {
                if kind != NEW_GENERATION {
                    self.pending
                        .extend(table_of(body).map(|(_, name)| name.to_owned()));
                } else if sequence == OWN_SEQUENCE {
                    self.pending.clear();
                } else {
                    changes.tables.extend(mem::take(&mut self.pending));
                    is_found = true;
                }
            }
        }
    }
}
