//! A minimal ZooKeeper server for Mesos master detection, so that unmodified clients with a
//! `zk://host:port/path` URL can find this server.
//!
//! Every path has exactly one child, which holds the address of this server's Mesos endpoint. Any
//! server can act as the master, so no state, consensus or writes are needed. A client that loses
//! its server connects to the next server in its URL. That server reports the session as expired,
//! so the client reads the path again and finds the new server's address.
//!
//! `ZkSession` implements the protocol, and `edge/zk.rs` listens. The protocol is that of ZooKeeper
//! 3.4 to 3.9 (`zookeeper.jute` and `ZooDefs.java` in apache/zookeeper).

mod jute;

use std::net::{IpAddr, SocketAddr};

use serde_json::Value;

pub(crate) use jute::MalformedZkRequest;
use jute::{JuteReader, JuteWriter};

/// Name prefix of the sequential znodes that Mesos masters create.
const ZNODE_PREFIX: &str = "json.info_";

/// The transaction id (zxid) in all responses. It is the same on every server, because a client
/// rejects a server whose zxid is lower than the last one it saw.
const ZXID: i64 = 1;

/// Minimum and maximum session timeout in milliseconds: ZooKeeper's defaults.
const SESSION_TIMEOUT_RANGE_MS: std::ops::RangeInclusive<i32> = 4_000..=40_000;

/// Requests (`ZooDefs.OpCode`).
mod op {
    pub(super) const CREATE: i32 = 1;
    pub(super) const DELETE: i32 = 2;
    pub(super) const EXISTS: i32 = 3;
    pub(super) const GET_DATA: i32 = 4;
    pub(super) const SET_DATA: i32 = 5;
    pub(super) const SET_ACL: i32 = 7;
    pub(super) const GET_CHILDREN: i32 = 8;
    pub(super) const SYNC: i32 = 9;
    pub(super) const PING: i32 = 11;
    pub(super) const GET_CHILDREN_2: i32 = 12;
    pub(super) const MULTI: i32 = 14;
    pub(super) const CREATE_2: i32 = 15;
    pub(super) const RECONFIG: i32 = 16;
    pub(super) const CREATE_CONTAINER: i32 = 19;
    pub(super) const DELETE_CONTAINER: i32 = 20;
    pub(super) const CREATE_TTL: i32 = 21;
    pub(super) const AUTH: i32 = 100;
    pub(super) const SET_WATCHES: i32 = 101;
    pub(super) const SET_WATCHES_2: i32 = 105;
    pub(super) const CLOSE: i32 = -11;
}

/// Error codes (`KeeperException.Code`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
enum ZkErrorCode {
    Unimplemented = -6,
    BadArguments = -8,
    NoNode = -101,
    NodeExists = -110,
    ReadOnly = -119,
}

/// A response to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ZkReply {
    /// The frame to send.
    pub frame: Vec<u8>,
    /// Whether to close the connection afterwards.
    pub closes_connection: bool,
}

/// The protocol state of one client connection.
#[derive(Debug)]
pub(crate) struct ZkSession {
    /// Name of the only child znode.
    child: String,
    /// The data of the child znode: a `MasterInfo` as JSON.
    data: Vec<u8>,
    /// The session id. Sessions have no state, so all clients of this server share one.
    session: i64,
    /// The session timeout in milliseconds. `None` before the handshake.
    timeout_ms: Option<i32>,
}

impl ZkSession {
    /// Creates a session that serves `master`, the `MasterInfo` of the Mesos endpoint at `address`.
    #[must_use]
    pub(crate) fn new(address: SocketAddr, master: &Value) -> Self {
        let number = sequence_number(address);
        Self {
            child: format!("{ZNODE_PREFIX}{number:010}"),
            data: master.to_string().into_bytes(),
            session: i64::from(number) << 32 | 1,
            timeout_ms: None,
        }
    }

    /// Returns the session timeout in milliseconds.
    #[must_use]
    pub(crate) fn timeout_ms(&self) -> u64 {
        let timeout_ms = self.timeout_ms.unwrap_or(*SESSION_TIMEOUT_RANGE_MS.end());
        u64::try_from(timeout_ms).unwrap_or_default()
    }

    /// Handles a frame, given without its length prefix.
    ///
    /// # Errors
    /// The frame is malformed. ZooKeeper closes the connection in that case.
    pub(crate) fn handle(&mut self, frame: &[u8]) -> Result<ZkReply, MalformedZkRequest> {
        let mut input = JuteReader(frame);
        if self.timeout_ms.is_none() {
            return self.handshake(&mut input);
        }
        let id = input.int()?;
        let request = input.int()?;
        let (code, body) = match self.handle_request(request, &mut input) {
            Ok(body) => (0, body),
            Err(ZkRequestError::Refused(refusal)) => (refusal as i32, JuteWriter::default()),
            Err(ZkRequestError::Malformed) => return Err(MalformedZkRequest),
        };
        let response = JuteWriter::default()
            .int(id)
            .long(ZXID)
            .int(code)
            .append(&body);
        Ok(ZkReply {
            frame: response.into_frame(),
            closes_connection: request == op::CLOSE,
        })
    }

    /// Handles the connect request, which starts or resumes a session.
    fn handshake(&mut self, input: &mut JuteReader<'_>) -> Result<ZkReply, MalformedZkRequest> {
        let _version = input.int()?;
        let _last_zxid = input.long()?;
        let timeout_ms = input.int()?.clamp(
            *SESSION_TIMEOUT_RANGE_MS.start(),
            *SESSION_TIMEOUT_RANGE_MS.end(),
        );
        let session = input.long()?;
        let _password = input.bytes()?;
        // Old clients neither send nor expect the read-only flag.
        let is_old = input.0.is_empty();

        let expired = session != 0 && session != self.session;
        let (session, timeout_ms) = if expired {
            (0, 0)
        } else {
            (self.session, timeout_ms)
        };
        self.timeout_ms = Some(timeout_ms);
        let response = JuteWriter::default()
            .int(0)
            .int(timeout_ms)
            .long(session)
            .bytes(&[0; 16]);
        // Send the read-only flag as false. True would mean that this server is partitioned, and
        // Mesos clients would disconnect from it.
        let response = if is_old {
            response
        } else {
            response.flag(false)
        };
        Ok(ZkReply {
            frame: response.into_frame(),
            closes_connection: expired,
        })
    }

    /// Returns the response body for a request.
    fn handle_request(
        &self,
        request: i32,
        input: &mut JuteReader<'_>,
    ) -> Result<JuteWriter, ZkRequestError> {
        let output = JuteWriter::default();
        match request {
            // Nothing changes while a client is connected, so watches need not be stored.
            op::PING | op::AUTH | op::SET_WATCHES | op::SET_WATCHES_2 | op::CLOSE => Ok(output),
            op::SYNC => Ok(output.bytes(input.bytes()?)),
            op::EXISTS => Ok(self.stat(output, self.resolve_path(input.text()?)?)),
            op::GET_DATA => {
                let node = self.resolve_path(input.text()?)?;
                Ok(self.stat(output.bytes(self.data(node)), node))
            }
            op::GET_CHILDREN | op::GET_CHILDREN_2 => {
                let node = self.resolve_path(input.text()?)?;
                let output = match node {
                    ZkNode::Directory => output.int(1).bytes(self.child.as_bytes()),
                    ZkNode::Master => output.int(0),
                };
                let with_stat = request == op::GET_CHILDREN_2;
                Ok(if with_stat {
                    self.stat(output, node)
                } else {
                    output
                })
            }
            op::CREATE | op::CREATE_2 => {
                let path = input.text()?;
                // Master detectors try to create the path that they watch. The last field of the
                // request holds the flags. Bit 1 requests a sequential znode, which is how a Mesos
                // master registers.
                let is_sequential = input.0.last().is_some_and(|flags| flags & 2 != 0);
                let exists = !is_sequential && self.resolve_path(path).is_ok();
                let refusal = if exists {
                    ZkErrorCode::NodeExists
                } else {
                    ZkErrorCode::ReadOnly
                };
                Err(ZkRequestError::Refused(refusal))
            }
            op::DELETE
            | op::SET_DATA
            | op::SET_ACL
            | op::MULTI
            | op::RECONFIG
            | op::CREATE_CONTAINER
            | op::DELETE_CONTAINER
            | op::CREATE_TTL => Err(ZkRequestError::Refused(ZkErrorCode::ReadOnly)),
            _other => Err(ZkRequestError::Refused(ZkErrorCode::Unimplemented)),
        }
    }

    /// Resolves a path to a znode. This server's child znode resolves to the master. Paths below it
    /// and the znodes of other servers do not exist. Every other path is a directory.
    fn resolve_path(&self, path: &str) -> Result<ZkNode, ZkRequestError> {
        let names = path
            .strip_prefix('/')
            .ok_or(ZkRequestError::Refused(ZkErrorCode::BadArguments))?;
        match names.split_once(ZNODE_PREFIX) {
            None => Ok(ZkNode::Directory),
            Some(_) if names.rsplit('/').next() == Some(self.child.as_str()) => Ok(ZkNode::Master),
            Some(_) => Err(ZkRequestError::Refused(ZkErrorCode::NoNode)),
        }
    }

    fn data(&self, node: ZkNode) -> &[u8] {
        match node {
            ZkNode::Directory => &[],
            ZkNode::Master => &self.data,
        }
    }

    /// Writes a node's `Stat`.
    fn stat(&self, output: JuteWriter, node: ZkNode) -> JuteWriter {
        let (owner, children) = match node {
            ZkNode::Directory => (0, 1),
            ZkNode::Master => (self.session, 0),
        };
        let length = i32::try_from(self.data(node).len()).unwrap_or(i32::MAX);
        let created = ZXID;
        let modified = ZXID;
        let output = output.long(created).long(modified).long(0).long(0);
        let version = 0;
        let children_version = children;
        let acl_version = 0;
        let output = output.int(version).int(children_version).int(acl_version);
        output.long(owner).int(length).int(children).long(ZXID)
    }
}

/// The kind of znode at a path.
#[derive(Clone, Copy, Debug)]
enum ZkNode {
    Directory,
    Master,
}

/// Why a request failed.
enum ZkRequestError {
    Malformed,
    Refused(ZkErrorCode),
}

impl From<MalformedZkRequest> for ZkRequestError {
    fn from(_malformed: MalformedZkRequest) -> Self {
        Self::Malformed
    }
}

/// Returns the sequence number in the name of a master's znode. The number is a hash of the
/// master's address, because clients cache a znode's data by name. It must fit in a signed 32-bit
/// integer, because Mesos parses it as one.
///
/// The hash is FNV-1a. A weaker hash would give servers in neighbouring networks the same number.
fn sequence_number(address: SocketAddr) -> u32 {
    const OFFSET_BASIS: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;
    let mix = |number: u32, byte: u8| (number ^ u32::from(byte)).wrapping_mul(PRIME);
    let number = match address.ip() {
        IpAddr::V4(ip) => ip.octets().into_iter().fold(OFFSET_BASIS, mix),
        IpAddr::V6(ip) => ip.octets().into_iter().fold(OFFSET_BASIS, mix),
    };
    let port = address.port().to_be_bytes();
    port.into_iter().fold(number, mix) & 0x7fff_ffff
}

#[cfg(test)]
mod tests;
