//! Serves DNS on a UDP and a TCP socket, and forwards other names to other resolvers.

use std::collections::BTreeMap;
use std::io::{self, PipeReader};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fmt, thread};

use domain::base::iana::OptRcode;
use futures::future::BoxFuture;
use k8s_openapi::api::core::v1::ObjectReference;
use rustix::event::{PollFd, PollFlags, poll};
use stoa_client::recorder::EventReport;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::time::{sleep, timeout};
use tracing::warn;

use self::upstream::{Upstreams, read_framed, write_framed};
use super::ambient::{lock, now};
use super::events::ServiceEventRecorder;
use super::handle::ServicesHandle;
use super::limiter::{SHARE_EXCEEDED, ShareLimiter, SharePermit, SocketCapacity};
use super::net::{self, AcceptedStream, DATAGRAM_BYTES_MAX, ERROR_PAUSE, TaskScope};
use crate::dns::DnsConfig;
use crate::dns::message::{DnsPlan, DnsQuery, DnsReply, DnsTransport};
use crate::dns::zone::ZoneView;
use crate::fair_share::ShareHolder;
use crate::outage::{OutageReports, about_part};
use crate::route::{ServiceId, SourceRange};

mod upstream;

/// Maximum number of queries that wait for a resolver. Each holds a socket. One namespace gets at
/// most half.
pub(super) const FORWARDS: SocketCapacity = SocketCapacity {
    max: 1_024,
    divisor: 16,
};

/// Maximum number of TCP clients. One namespace gets at most half.
pub(super) const CONNECTIONS: SocketCapacity = SocketCapacity {
    max: 512,
    divisor: 32,
};

/// How long a TCP client may take to send a query or to read a response.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(10);

/// How many queries are served between two checks for a stop.
const QUERIES_PER_POLL: usize = 64;

/// How many forwarded queries in a row may get no response before that is reported.
const FAILURES_QUIET: u32 = 3;

type ResolverSource = Box<dyn Fn() -> Vec<SocketAddr> + Send + Sync>;

type TaskLookup = Box<dyn Fn(IpAddr) -> Option<ObjectReference> + Send + Sync>;

/// The sockets and neighbours of a DNS server.
pub struct DnsOptions {
    /// It must not block, and must be bound to one address, from which the responses then come.
    pub udp: UdpSocket,
    /// The listener on the same address.
    pub tcp: TcpListener,
    /// Returns the current resolvers for names outside the cluster, in order of preference.
    pub upstreams: ResolverSource,
    /// The operator's settings.
    pub config: DnsConfig,
    /// Who may query, besides loopback addresses and the server's own.
    pub clients: Vec<SourceRange>,
    /// Returns the Pod or Task that has an address. Any other client has a share of its own.
    pub task_at: TaskLookup,
    /// Warns a Pod or Task whose namespace has its share, and reports silent resolvers.
    pub events: ServiceEventRecorder,
}

impl fmt::Debug for DnsOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DnsOptions").finish_non_exhaustive()
    }
}

struct DnsServer {
    handle: ServicesHandle,
    udp: UdpSocket,
    own_ip: Option<IpAddr>,
    host_resolvers: ResolverSource,
    upstreams: Arc<Upstreams>,
    config: DnsConfig,
    clients: Vec<SourceRange>,
    task_at: TaskLookup,
    events: ServiceEventRecorder,
    forwards: ShareLimiter,
    connections: ShareLimiter,
    /// By the resolvers that were asked.
    outages: Mutex<BTreeMap<Vec<SocketAddr>, OutageReports>>,
}

/// Serves DNS until the future is dropped.
pub fn serve_dns(handle: ServicesHandle, options: DnsOptions) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let (scope, _guard) = TaskScope::new();
        let (server, listener) = DnsServer::new(handle, options);
        let tcp = async {
            let listener = listener;
            let admit = |client| {
                let is_allowed = server.allows(client);
                is_allowed.then(|| server.admit(&server.connections, client))?
            };
            loop {
                let accepted = net::accept_with(&listener, admit).await;
                let connection = Arc::clone(&server).serve_connection(accepted);
                scope.spawn(server.handle.listeners().in_flight.track_future(connection));
            }
        };
        server
            .handle
            .while_listening(async { _ = tokio::join!(server.serve_udp(&scope), tcp) })
            .await;
        // The scope's tasks finish the last queries.
        std::future::pending().await
    })
}

impl DnsServer {
    fn new(handle: ServicesHandle, options: DnsOptions) -> (Arc<Self>, TcpListener) {
        let own = options.udp.local_addr().ok();
        let server = Self {
            udp: options.udp,
            own_ip: own.map(|address| address.ip()),
            host_resolvers: options.upstreams,
            upstreams: Arc::default(),
            config: options.config,
            clients: options.clients,
            task_at: options.task_at,
            events: options.events,
            forwards: ShareLimiter::new("forwarded DNS queries", FORWARDS.get(), &handle),
            connections: ShareLimiter::new("DNS connections", CONNECTIONS.get(), &handle),
            outages: Mutex::default(),
            handle,
        };
        (Arc::new(server), options.tcp)
    }

    /// Returns a permit of the client's namespace, or warns the client that there is none.
    fn admit(&self, limiter: &ShareLimiter, client: IpAddr) -> Option<SharePermit> {
        let task = (self.task_at)(client);
        let namespace = task.as_ref().and_then(|task| task.namespace.clone());
        let permit =
            limiter.acquire(namespace.map_or(ShareHolder::Client(client), ShareHolder::Namespace));
        if permit.is_none()
            && let Some(about) = task
            && about.name.is_some()
        {
            self.events.report(EventReport {
                about,
                is_warning: true,
                reason: SHARE_EXCEEDED,
                message: limiter.message(),
            });
        }
        permit
    }

    fn allows(&self, client: IpAddr) -> bool {
        let is_listed = |ip| self.clients.iter().any(|range| range.contains(ip));
        client.is_loopback()
            || Some(client) == self.own_ip
            || matches!(client, IpAddr::V4(ip) if is_listed(ip))
    }

    /// Serves until the future is dropped. A thread of its own responds without waiting for the agent's
    /// other work, and costs less for each query than a task.
    async fn serve_udp(self: &Arc<Self>, scope: &TaskScope) {
        loop {
            let server = Arc::clone(self);
            let scope = scope.clone();
            let runtime = Handle::current();
            let started = io::pipe().and_then(|(stop, keep_running)| {
                thread::Builder::new()
                    .name("dns".to_owned())
                    .spawn(move || {
                        let _runtime = runtime.enter();
                        server.respond_until(&stop, &scope);
                    })?;
                Ok(keep_running)
            });
            match started {
                Ok(_keep_running) => return std::future::pending().await,
                Err(error) => warn!(%error, "cannot start the thread for DNS queries"),
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    fn respond_until(self: &Arc<Self>, stop: &PipeReader, scope: &TaskScope) {
        // A handover waits for it, so no query that has been read is lost.
        let _in_flight = self.handle.listeners().in_flight.token();
        let mut buffer = vec![0; DATAGRAM_BYTES_MAX];
        let mut files = [
            PollFd::new(stop, PollFlags::IN),
            PollFd::new(&self.udp, PollFlags::IN),
        ];
        while poll(&mut files, None).is_err() || files[0].revents().is_empty() {
            for _ in 0..QUERIES_PER_POLL {
                let Ok((length, client)) = self.udp.recv_from(&mut buffer) else {
                    break;
                };
                if let Some(query) = DnsQuery::parse(&buffer[..length], DnsTransport::Udp) {
                    self.respond(query, client, scope);
                }
            }
        }
    }

    fn respond(self: &Arc<Self>, query: DnsQuery, client: SocketAddr, scope: &TaskScope) {
        match self.plan(&query, client.ip().to_canonical()) {
            (DnsPlan::Reply(reply), _) => {
                let _lost = self.udp.send_to(&query.respond(&reply), client);
            }
            (plan @ DnsPlan::Forward(..), permit) => {
                let server = Arc::clone(self);
                scope.spawn(self.handle.listeners().in_flight.track_future(async move {
                    let response = server.complete(&query, plan).await;
                    drop(permit);
                    let _lost = server.udp.send_to(&response, client);
                }));
            }
        }
    }

    async fn serve_connection(
        self: Arc<Self>,
        accepted: AcceptedStream<SharePermit>,
    ) -> io::Result<()> {
        let mut stream = accepted.stream;
        let _permit = accepted.permit;
        loop {
            let bytes = timeout(CLIENT_TIMEOUT, read_framed(&mut stream)).await??;
            let Some(query) = DnsQuery::parse(&bytes, DnsTransport::Tcp) else {
                return Ok(());
            };
            let (plan, permit) = self.plan(&query, accepted.client);
            let response = self.complete(&query, plan).await;
            drop(permit);
            timeout(CLIENT_TIMEOUT, write_framed(&mut stream, &response)).await??;
            // A client may send a second query at once, for the other type of address.
            if self.handle.listeners().closing.is_cancelled()
                && timeout(ERROR_PAUSE, stream.peek(&mut [0])).await.is_err()
            {
                return Ok(());
            }
        }
    }

    /// A plan that needs a resolver comes with its permit.
    fn plan(&self, query: &DnsQuery, client: IpAddr) -> (DnsPlan, Option<SharePermit>) {
        let failure = |code| (DnsPlan::Reply(DnsReply::empty(code)), None);
        if !self.allows(client) {
            return failure(OptRcode::REFUSED);
        }
        let namespace = || (self.task_at)(client)?.namespace;
        let seed = rand::random_range(..usize::from(u16::MAX));
        let plan = query.plan(
            &ZoneView {
                table: &self.handle.table(),
                config: &self.config,
                namespace: &namespace,
                host: &|| source_address(client),
            },
            seed,
        );
        let plan = match plan {
            plan @ DnsPlan::Reply(_) => return (plan, None),
            DnsPlan::Forward(reply, question) => {
                match self.upstreams.cached(&question, &(self.host_resolvers)()) {
                    None => DnsPlan::Forward(reply, question),
                    cached => return (DnsPlan::Reply(reply.complete(cached)), None),
                }
            }
        };
        match self.admit(&self.forwards, client) {
            None => failure(OptRcode::SERVFAIL),
            permit => (plan, permit),
        }
    }

    async fn complete(&self, query: &DnsQuery, plan: DnsPlan) -> Vec<u8> {
        match plan {
            DnsPlan::Reply(reply) => query.respond(&reply),
            DnsPlan::Forward(reply, question) => {
                let mut resolvers = self
                    .config
                    .stub_resolvers(&question.name.to_string().to_ascii_lowercase());
                if resolvers.is_empty() {
                    resolvers = (self.host_resolvers)();
                }
                // A host that uses this server as its resolver would make it forward to itself.
                let own = self.udp.local_addr().ok();
                resolvers.retain(|resolver| Some(*resolver) != own);
                let response = self.upstreams.resolve(question, resolvers.clone()).await;
                if !resolvers.is_empty() {
                    self.report_outcome(&resolvers, response.is_some());
                }
                query.respond(&reply.complete(response))
            }
        }
    }

    /// Reports on the Service `kube-dns` that these resolvers are silent, and that they respond again.
    fn report_outcome(&self, resolvers: &[SocketAddr], has_responded: bool) {
        let mut outages = lock(&self.outages);
        let is_due = if has_responded {
            outages.get_mut(resolvers).is_some_and(OutageReports::end)
        } else {
            let reports = outages.entry(resolvers.to_vec()).or_default();
            reports.fail(FAILURES_QUIET, now())
        };
        drop(outages);
        if !is_due {
            return;
        }
        let Some(about) = self
            .events
            .service(&ServiceId::new("kube-system", "kube-dns"))
        else {
            return;
        };

        let list = Vec::from_iter(resolvers.iter().map(ToString::to_string)).join(", ");
        let (reason, message) = if has_responded {
            (
                "UpstreamDnsRestored",
                format!("the name servers {list} respond again"),
            )
        } else {
            let message = format!(
                "names outside the cluster do not resolve, because the name servers {list} do not \
                 respond; check the hosts' resolv.conf, and their route to those"
            );
            ("UpstreamDnsFailing", message)
        };
        let report = EventReport {
            about,
            is_warning: !has_responded,
            reason,
            message,
        };
        self.events
            .report_outage(&about_part(report, format!("upstream[{list}]")));
    }
}

/// Returns this host's address on the route to `client`. A rootless agent's host has no route to Pods,
/// so that is the address of its default route, at which they reach it too.
fn source_address(client: IpAddr) -> Option<Ipv4Addr> {
    // Connecting a UDP socket looks up the route and sends nothing.
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect((client, 53)).ok()?;
    match socket.local_addr().ok()?.ip() {
        IpAddr::V4(own) => Some(own),
        IpAddr::V6(_) => None,
    }
}

#[cfg(test)]
mod tests;
