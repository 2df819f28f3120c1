//! Binds a server's listeners, and determines the addresses that it advertises.

use std::net::{IpAddr, SocketAddr};

use stoa_manifests::names;
use tokio::net::TcpListener;

use super::{ConsoleOptions, Options, ServerBootstrap, ServerStartError};
use crate::load_balancer::{LoadBalancerAddress, LoadBalancerFlag};

/// The bound listeners and the advertised addresses.
pub(super) struct BoundListeners {
    pub(super) api: TcpListener,
    pub(super) peer: Option<TcpListener>,
    pub(super) console: Option<TcpListener>,
    /// The console's options, with the port that was bound.
    pub(super) console_options: ConsoleOptions,
    /// The address that `api` is bound to.
    pub(super) api_socket: SocketAddr,
    /// `host:port` of the API.
    pub(super) api_address: String,
    /// `host:port` for other replicas.
    pub(super) peer_address: String,
    pub(super) host: String,
    pub(super) load_balancer: LoadBalancerFlag,
}

pub(super) async fn bind(options: &Options) -> Result<BoundListeners, ServerStartError> {
    if let Some(problem) = names::dns_subdomain(&options.name) {
        return Err(ServerStartError::Invalid(format!(
            "--name {:?}: {problem}",
            options.name
        )));
    }
    let (api, api_port) = listen(options.listen).await?;
    let (peer, peer_port) = listen(options.peer_listen).await?;
    let (console, console_options) = bind_console(options.console.clone()).await?;
    let (host, port) = match &options.advertise {
        None => (dialable_host(options.listen.ip()), api_port),
        Some(text) => parse_host_port("--advertise", text, api_port)?,
    };
    let own = |members: &[(String, String)]| {
        members
            .iter()
            .find(|(name, _)| *name == options.name)
            .map(|(_, address)| address.clone())
    };
    let peer_address = match &options.bootstrap {
        // The others dial the address in the initial member list, so that is the one to advertise.
        ServerBootstrap::Initial(members) => own(members).ok_or_else(|| {
            ServerStartError::Invalid(format!(
                "the initial cluster does not name {:?}",
                options.name
            ))
        })?,
        ServerBootstrap::Standalone | ServerBootstrap::Join { .. } => {
            format!("{}:{peer_port}", bracketed(&host))
        }
    };
    let api_address = format!("{}:{port}", bracketed(&host));
    Ok(BoundListeners {
        api,
        api_socket: SocketAddr::new(options.listen.ip(), api_port),
        peer: Some(peer),
        console,
        console_options,
        api_address,
        peer_address,
        host,
        load_balancer: parse_load_balancer(options.load_balancer.as_deref(), api_port)?,
    })
}

async fn bind_console(
    mut options: ConsoleOptions,
) -> Result<(Option<TcpListener>, ConsoleOptions), ServerStartError> {
    let Some(address) = &mut options.listen else {
        return Ok((None, options));
    };
    if !address.ip().is_loopback() {
        return Err(ServerStartError::Invalid(format!(
            "--console-listen {address} is not a loopback address, and this listener has no TLS. \
             Other hosts reach the console on the API's port"
        )));
    }
    let (listener, port) = listen(*address).await?;
    address.set_port(port);
    Ok((Some(listener), options))
}

async fn listen(address: SocketAddr) -> Result<(TcpListener, u16), ServerStartError> {
    let bound = async {
        let listener = TcpListener::bind(address).await?;
        let port = listener.local_addr()?.port();
        Ok((listener, port))
    };
    bound
        .await
        .map_err(|source| ServerStartError::Listen { address, source })
}

/// Returns the host that others dial when none is advertised. An unspecified address cannot be
/// dialled, so it becomes the host name.
pub(super) fn dialable_host(ip: IpAddr) -> String {
    if ip.is_unspecified() {
        hostname().unwrap_or_else(|| "localhost".into())
    } else {
        ip.to_string()
    }
}

pub(super) fn hostname() -> Option<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/hostname").ok()?;
    let name = text.trim().to_lowercase();
    names::dns_subdomain(&name).is_none().then_some(name)
}

fn parse_load_balancer(
    text: Option<&str>,
    port: u16,
) -> Result<LoadBalancerFlag, ServerStartError> {
    let text = match text {
        None => return Ok(LoadBalancerFlag::Absent),
        Some("none") => return Ok(LoadBalancerFlag::Remove),
        Some(text) => text,
    };
    let (host, port) = parse_host_port("--load-balancer", text, port)?;
    if port == 0 || host.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified()) {
        return Err(ServerStartError::Invalid(format!(
            "--load-balancer {text:?} cannot be connected to: give the address that clients use"
        )));
    }
    let address = format!("{}:{port}", bracketed(&host));
    Ok(LoadBalancerFlag::Set(LoadBalancerAddress { host, address }))
}

/// `host`, `host:port`, `[v6]:port` or a bare v6 address.
fn parse_host_port(flag: &str, text: &str, port: u16) -> Result<(String, u16), ServerStartError> {
    let wrong = || ServerStartError::Invalid(format!("{flag} {text:?} is not HOST or HOST:PORT"));
    if text.parse::<IpAddr>().is_ok() {
        return Ok((text.to_owned(), port));
    }
    let (host, port) = match text.rsplit_once(':') {
        Some((host, digits)) => (host, digits.parse().ok().ok_or_else(wrong)?),
        None => (text, port),
    };
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let good =
        host.parse::<IpAddr>().is_ok() || names::dns_subdomain(&host.to_lowercase()).is_none();
    if good {
        Ok((host.to_owned(), port))
    } else {
        Err(wrong())
    }
}

fn bracketed(host: &str) -> String {
    if host.contains(':') {
        format!("[{host}]")
    } else {
        host.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advertising() {
        for (text, expected) in [
            ("h", Some(("h", 1))),
            ("h.example:7", Some(("h.example", 7))),
            ("10.0.0.1", Some(("10.0.0.1", 1))),
            ("10.0.0.1:7", Some(("10.0.0.1", 7))),
            ("::1", Some(("::1", 1))),
            ("[::1]:7", Some(("::1", 7))),
            ("h:x", None),
            ("https://h", None),
            ("", None),
        ] {
            let found = parse_host_port("--advertise", text, 1).ok();
            assert_eq!(
                found,
                expected.map(|(host, port)| (host.to_owned(), port)),
                "{text}"
            );
        }
        assert_eq!(bracketed("::1"), "[::1]");
    }

    #[test]
    fn a_load_balancer_has_an_address_that_can_be_dialled() {
        let parse = |text| parse_load_balancer(Some(text), 7443).ok();
        let expected = LoadBalancerAddress {
            host: "fd00::1".to_owned(),
            address: "[fd00::1]:7443".to_owned(),
        };
        assert_eq!(parse("fd00::1"), Some(LoadBalancerFlag::Set(expected)));
        assert_eq!(parse("none"), Some(LoadBalancerFlag::Remove));
        for text in ["", "https://lb:7443", "0.0.0.0", "[::]:7443", "lb:0"] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
