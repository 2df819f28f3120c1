//! A host or Pod as a place to open sockets in.

use std::fs::File;
use std::net::{Ipv4Addr, SocketAddrV4, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::multi_host::cluster::MultiHostCluster;
use crate::{TestError, TestResult, error};

/// Timeout for an operation that must succeed.
pub(super) const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// A connection counts as blocked after this time. The kernel completes an allowed one within the
/// caller's system call, however busy the host is.
const BLOCKED_AFTER: Duration = Duration::from_millis(150);

/// A network namespace and its address.
#[derive(Clone, Debug)]
pub(super) struct NetworkEndpoint {
    pub(super) namespace: PathBuf,
    pub(super) address: Ipv4Addr,
    /// The name server of a Pod.
    pub(super) name_server: Option<Ipv4Addr>,
}

impl NetworkEndpoint {
    /// Returns the host of a server or agent.
    pub(super) fn host(cluster: &MultiHostCluster, node: &str) -> TestResult<Self> {
        let (namespace, address) = cluster.host_network(node)?;
        Ok(Self {
            namespace,
            address: address.parse()?,
            name_server: None,
        })
    }

    pub(super) const fn at(&self, port: u16) -> SocketAddrV4 {
        SocketAddrV4::new(self.address, port)
    }

    /// Runs `work` on a thread in the namespace. The sockets that it returns stay there.
    pub(super) fn enter<T: Send>(
        &self,
        work: impl FnOnce() -> TestResult<T> + Send,
    ) -> TestResult<T> {
        let namespace = File::open(&self.namespace)?;
        let inside = || {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
            work()
        };
        let ended = thread::scope(|scope| scope.spawn(inside).join());
        ended.map_err(|_panic| TestError::new("a thread in a network namespace panicked"))?
    }

    pub(super) fn listen(&self, port: u16) -> TestResult<TcpListener> {
        self.enter(|| Ok(TcpListener::bind(self.at(port))?))
    }

    /// Binds a UDP socket. Port 0 is any free port.
    pub(super) fn bind_udp(&self, port: u16) -> TestResult<UdpSocket> {
        let socket = self.enter(|| Ok(UdpSocket::bind(self.at(port))?))?;
        socket.set_read_timeout(Some(IO_TIMEOUT))?;
        Ok(socket)
    }

    pub(super) fn connect_to(&self, other: &Self, port: u16) -> TestResult<TcpStream> {
        self.connect(other.at(port), IO_TIMEOUT)
    }

    fn connect(&self, target: SocketAddrV4, limit: Duration) -> TestResult<TcpStream> {
        let stream = self.enter(|| Ok(TcpStream::connect_timeout(&target.into(), limit)?));
        stream.map_err(|e| e.context(&format!("{} to {target}", self.address)))
    }

    /// Checks whether a TCP connection succeeds.
    pub(super) fn expect(&self, target: SocketAddrV4, is_allowed: bool) -> TestResult<()> {
        match self.connect(target, BLOCKED_AFTER) {
            Ok(_stream) => {
                error::ensure(is_allowed, || format!("{} reaches {target}", self.address))
            }
            Err(error) if is_allowed => Err(error),
            Err(error) => error::ensure(error.to_string().contains("timed out"), || {
                error.to_string()
            }),
        }
    }

    /// Runs `ip` in the namespace, and returns its output.
    pub(super) fn ip(&self, args: &str) -> TestResult<String> {
        self.run(&format!("ip {args}"))
    }

    /// Drops the packets that match at this hook, by a rule in the nftables table `fault`.
    pub(super) fn drop_packets(&self, hook: &str, packets: &str) -> TestResult<()> {
        let chain = format!("add chain ip fault {hook} {{ type filter hook {hook} priority 0; }}");
        let rule = format!("add rule ip fault {hook} {packets} drop");
        self.run(&format!("nft add table ip fault; {chain}; {rule}"))
            .map(drop)
    }

    /// Runs a program in the namespace, and returns its output.
    pub(super) fn run(&self, line: &str) -> TestResult<String> {
        let namespace = self.namespace.display();
        crate::host::run_tool(&format!("nsenter --net={namespace} {line}"))
    }
}
