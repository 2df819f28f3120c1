//! Generates `/etc/hosts` and `/etc/resolv.conf` for a run with its own network namespace.

use std::net::IpAddr;

use serde::Deserialize;

/// Generates a run's `/etc/hosts`, which maps its hostname to its address.
pub(crate) fn hosts(hostname: &str, address: Option<IpAddr>) -> String {
    // Without an address, use 127.0.1.1 as Debian does.
    let address = address.unwrap_or_else(|| IpAddr::from([127, 0, 1, 1]));
    format!(
        "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n{address}\t{hostname}\n"
    )
}

/// Generates a run's `/etc/resolv.conf` from the host's file. A run cannot reach name servers on
/// the host's loopback. If the host's file lists no other server, `upstream` is used instead: the
/// file that lists systemd-resolved's upstream servers.
pub(crate) fn resolv_conf(host: &str, upstream: Option<&str>) -> String {
    let has_server = |text: &&str| {
        text.lines()
            .any(|line| nameserver(line).is_some_and(is_reachable))
    };
    let mut files = [Some(host), upstream].into_iter().flatten();
    let text = files.find(has_server).unwrap_or(host);
    let lines = text
        .lines()
        .filter(|line| nameserver(line).is_none_or(is_reachable));
    lines.flat_map(|line| [line, "\n"]).collect()
}

/// Returns the address in a `nameserver` line.
fn nameserver(line: &str) -> Option<&str> {
    let mut words = line.split_whitespace();
    (words.next() == Some("nameserver")).then(|| words.next().unwrap_or_default())
}

fn is_reachable(server: &str) -> bool {
    // An address may have a zone: fe80::1%eth0.
    let address = server.split('%').next().unwrap_or_default();
    address
        .parse::<IpAddr>()
        .is_ok_and(|address| !address.is_loopback() && !address.is_unspecified())
}

/// The DNS settings in a CNI result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Dns {
    nameservers: Vec<String>,
    domain: String,
    search: Vec<String>,
    options: Vec<String>,
}

impl Dns {
    /// Generates `/etc/resolv.conf`. Returns `None` if there are no name servers.
    pub(crate) fn resolv_conf(&self) -> Option<String> {
        let servers = self.nameservers.iter();
        let mut lines: Vec<String> = servers.map(|name| format!("nameserver {name}\n")).collect();
        if lines.is_empty() {
            return None;
        }
        let domain = (!self.domain.is_empty()).then(|| format!("domain {}\n", self.domain));
        lines.extend(domain);
        for (word, values) in [("search", &self.search), ("options", &self.options)] {
            if !values.is_empty() {
                lines.push(format!("{word} {}\n", values.join(" ")));
            }
        }
        Some(lines.concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_maps_the_hostname_of_the_run() {
        let with = hosts("web", Some([10, 209, 0, 2].into()));
        assert!(with.ends_with("\n10.209.0.2\tweb\n"), "{with}");
        assert!(hosts("web", None).ends_with("\n127.0.1.1\tweb\n"));
    }

    #[test]
    fn unreachable_name_servers_are_omitted() {
        let stub = "# by systemd\nnameserver 127.0.0.53\noptions edns0\nsearch lan\n";
        let real = "nameserver 192.168.1.1\nsearch lan\n";
        let mixed = "nameserver 127.0.0.1\nnameserver 9.9.9.9\nnameserver fe80::1%eth0\n";
        let table = [
            (real, None, real),
            (real, Some("nameserver 1.1.1.1\n"), real),
            (stub, Some(real), real),
            (stub, None, "# by systemd\noptions edns0\nsearch lan\n"),
            (
                mixed,
                Some(real),
                "nameserver 9.9.9.9\nnameserver fe80::1%eth0\n",
            ),
            ("", None, ""),
        ];
        for (host, beyond, wanted) in table {
            assert_eq!(resolv_conf(host, beyond), wanted, "{host:?}");
        }
    }

    #[test]
    fn a_plugin_may_name_servers() {
        assert_eq!(Dns::default().resolv_conf(), None);
        let response = r#"{"nameservers": ["10.1.0.1"], "search": ["a", "b"], "x": 1}"#;
        let dns: Dns = serde_json::from_str(response).unwrap();
        let wanted = "nameserver 10.1.0.1\nsearch a b\n";
        assert_eq!(dns.resolv_conf().as_deref(), Some(wanted));
    }
}
