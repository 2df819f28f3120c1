//! Binds the sockets of DNS, and starts DNS and the Ingress, in the agent or in its standby.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;
use std::{fs, io, net};

use k8s_openapi::api::core::v1::ObjectReference;
use stoa_runtime::edge::files::data_dir::remove_tree;
use stoa_runtime::edge::files::write_atomic;
use stoa_runtime::edge::kernel::rootless::in_bridge_namespace;
use stoa_services::{
    DnsConfig, DnsOptions, IngressConfig, IngressOptions, ServiceEventRecorder, ServicesHandle,
    SourceRange,
};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::warn;

use super::lock;
use crate::edge::standby::TrafficSockets;

/// How many ephemeral ports are tried, since one that is free for TCP may be in use for UDP.
const BIND_TRIES: usize = 16;

/// How long the content of `/etc/resolv.conf` is used before the file is read again.
const RESOLVERS_AGE_MAX: Duration = Duration::from_millis(100);

/// The directory of the Ingress's rules and keys.
const INGRESS_DIR: &str = "ingress";

/// How long listeners wait for current objects before they use the saved ones. Clients wait meanwhile,
/// and those of DNS give up after five seconds.
pub(crate) const START_DELAY_MAX: Duration = Duration::from_secs(3);

/// The settings of DNS and the Ingress.
#[derive(Debug)]
pub(crate) struct ListenerSettings {
    /// The agent's data directory.
    pub(crate) dir: PathBuf,
    pub(crate) ingress: IngressConfig,
    pub(crate) dns: DnsConfig,
}

impl ListenerSettings {
    /// Starts the watch of Services, and serves on copies of the sockets. `task_at` finds a client.
    pub(crate) fn spawn(
        &self,
        (routes, client): (&ServicesHandle, &kube::Client),
        sockets: &TrafficSockets,
        task_at: impl Fn(Ipv4Addr) -> Option<ObjectReference> + Send + Sync + 'static,
        parts: &mut JoinSet<()>,
    ) -> io::Result<()> {
        let copy = |listener: &net::TcpListener| TcpListener::from_std(listener.try_clone()?);
        parts.spawn(stoa_services::watch_services(
            routes.clone(),
            client.clone(),
            Some(self.dir.join("services.json")),
        ));
        if sockets.has_ingress() {
            let [http, https] = sockets
                .ingress
                .each_ref()
                .map(|it| it.as_ref().map(copy).transpose());
            let options = IngressOptions {
                http: http?,
                https: https?,
                config: self.ingress.clone(),
                state_file: Some(self.dir.join(INGRESS_DIR).join("state.json")),
            };
            parts.spawn(stoa_services::run_ingress(
                routes.clone(),
                client.clone(),
                options,
            ));
        } else if let Err(error) = remove_saved_ingress(&self.dir) {
            warn!(%error, "cannot remove the saved keys of the Ingress");
        }
        if let Some((udp, tcp)) = &sockets.dns {
            let options = DnsOptions {
                udp: udp.try_clone()?,
                tcp: copy(tcp)?,
                upstreams: Box::new(host_resolvers()),
                config: self.dns.clone(),
                // Only the host and the agent's bridge can reach the address.
                clients: vec![SourceRange::around(Ipv4Addr::UNSPECIFIED, 0)],
                task_at: Box::new(move |client| match client {
                    IpAddr::V4(address) => task_at(address),
                    IpAddr::V6(_) => None,
                }),
                events: ServiceEventRecorder::spawn(routes.clone(), client.clone()),
            };
            parts.spawn(stoa_services::serve_dns(routes.clone(), options));
        }
        Ok(())
    }
}

/// Removes the Ingress's rules and keys from a data directory.
pub(crate) fn remove_saved_ingress(dir: &Path) -> io::Result<()> {
    remove_tree(&dir.join(INGRESS_DIR))
}

/// Binds DNS on 127.0.0.1, to which the rules lead the cluster IP of `kube-dns`. The port is that of the
/// previous agent process if possible, because the rules of that process still lead to it.
pub(super) fn bind_dns(dir: &Path) -> Option<(net::UdpSocket, net::TcpListener)> {
    let file = dir.join("dns-port");
    let saved = fs::read_to_string(&file).ok();
    let saved = saved.and_then(|text| text.parse().ok());
    let mut bound = bind(saved.unwrap_or(0));
    for _ in 0..BIND_TRIES {
        if bound.is_err() {
            bound = bind(0);
        }
    }
    let bound = bound.inspect_err(|error| warn!(%error, "cannot listen for DNS on 127.0.0.1"));
    let (port, udp, tcp) = bound.ok()?;
    if saved != Some(port)
        && let Err(error) = write_atomic(&file, port.to_string().as_bytes())
    {
        warn!(%error, "cannot write {}", file.display());
    }
    Some((udp, tcp))
}

fn host_resolvers() -> impl Fn() -> Vec<SocketAddr> {
    let read = || {
        (
            Instant::now(),
            stoa_services::resolver_addresses(
                &fs::read_to_string("/etc/resolv.conf").unwrap_or_default(),
            ),
        )
    };
    let last = Mutex::new(read());
    move || {
        let mut last = lock(&last);
        if last.0.elapsed() > RESOLVERS_AGE_MAX {
            *last = read();
        }
        last.1.clone()
    }
}

fn bind(port: u16) -> io::Result<(u16, net::UdpSocket, net::TcpListener)> {
    in_bridge_namespace(|| {
        let tcp = net::TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let address = tcp.local_addr()?;
        let udp = net::UdpSocket::bind(address)?;
        tcp.set_nonblocking(true).and(udp.set_nonblocking(true))?;
        Ok((address.port(), udp, tcp))
    })
}
