//! The flags of `stoa agent` for its Ingress and its DNS, besides the addresses.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use stoa_agent::{DnsConfig, IngressConfig};

use crate::exit::{CliError, CliResult};

#[derive(Debug, clap::Args)]
pub(super) struct TrafficFlags {
    /// Proxies in front of the Ingress, whose X-Forwarded-For and X-Forwarded-Proto it believes
    #[arg(long, env = "STOA_INGRESS_TRUSTED_PROXIES", value_delimiter = ',', value_parser = parse_range, value_name = "CIDR")]
    ingress_trusted_proxies: Vec<IpNet>,
    /// Expect the PROXY protocol from the trusted proxies, instead of those headers
    #[arg(long, env = "STOA_INGRESS_PROXY_PROTOCOL")]
    ingress_proxy_protocol: bool,
    /// Append a line of JSON for each request to the Ingress to this file
    #[arg(long, env = "STOA_INGRESS_ACCESS_LOG", value_name = "FILE")]
    ingress_access_log: Option<PathBuf>,
    /// Send Pods' queries for a domain to another name server, e.g. consul=10.0.0.5:8600; may be repeated
    #[arg(long, env = "STOA_DNS_STUB_DOMAIN", value_delimiter = ',', value_parser = parse_stub_domain, value_name = "DOMAIN=IP[:PORT]")]
    dns_stub_domain: Vec<(String, SocketAddr)>,
    /// Give a name this address in Pods' DNS, e.g. db.corp=10.0.0.7; may be repeated
    #[arg(long, env = "STOA_DNS_HOST", value_delimiter = ',', value_parser = parse_host, value_name = "NAME=IP")]
    dns_host: Vec<(String, IpAddr)>,
}

impl TrafficFlags {
    pub(super) fn into_configs(self) -> CliResult<(IngressConfig, DnsConfig)> {
        if self.ingress_proxy_protocol && self.ingress_trusted_proxies.is_empty() {
            let error = CliError::new("--ingress-proxy-protocol needs --ingress-trusted-proxies");
            return Err(error.hint(
                "list the load balancer's addresses; any other client could claim any address",
            ));
        }
        let ingress = IngressConfig {
            trusted_proxies: self.ingress_trusted_proxies,
            proxy_protocol: self.ingress_proxy_protocol,
            access_log: self
                .ingress_access_log
                .map(|path| std::path::absolute(&path).unwrap_or(path)),
        };
        Ok((
            ingress,
            DnsConfig {
                stub_domains: self.dns_stub_domain,
                hosts: self.dns_host,
            },
        ))
    }
}

fn parse_range(text: &str) -> Result<IpNet, &'static str> {
    let range = text
        .trim()
        .parse()
        .or_else(|_| text.trim().parse::<IpAddr>().map(IpNet::from));
    range
        .ok()
        .ok_or("use an address or a range, e.g. 10.0.0.0/8")
}

fn parse_stub_domain(text: &str) -> Result<(String, SocketAddr), &'static str> {
    let (domain, server) = named(text)?;
    let server = server
        .parse()
        .or_else(|_| server.parse().map(|ip| SocketAddr::new(ip, 53)));
    Ok((
        domain,
        server.ok().ok_or("the name server must be IP or IP:PORT")?,
    ))
}

fn parse_host(text: &str) -> Result<(String, IpAddr), &'static str> {
    let (name, address) = named(text)?;
    Ok((
        name,
        address
            .parse()
            .ok()
            .ok_or("the address must be an IP address")?,
    ))
}

fn named(text: &str) -> Result<(String, &str), &'static str> {
    let (name, value) = text
        .split_once('=')
        .ok_or("use a DNS name, `=` and an address")?;
    let name = name.trim().trim_matches('.').to_ascii_lowercase();
    if stoa_manifests::names::dns_subdomain(&name).is_some() {
        return Err("the name must be a DNS name, without wildcards");
    }
    if format!(".{name}").ends_with(".cluster.local") {
        return Err(
            "the names in cluster.local are those of Services; create an ExternalName or a Service without a selector",
        );
    }
    Ok((name, value.trim()))
}
