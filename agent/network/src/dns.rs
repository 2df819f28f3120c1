//! Generates `/etc/hosts` and `/etc/resolv.conf` for a run. A Pod gets them as from the kubelet.

use std::net::{IpAddr, Ipv4Addr};

use k8s_openapi::api::core::v1::{HostAlias, PodDNSConfig};
use serde::Deserialize;
use stoa_manifests::kinds::{MesosContainer, PodSettings};
use stoa_runtime::container_spec::{NetworkMode, RunContainers};

/// The resolver of the C library ignores further name servers.
const NAMESERVERS_MAX: usize = 3;

/// Generates a run's `/etc/hosts`, which maps its hostname to its address.
pub(crate) fn hosts(hostname: &str, address: Option<IpAddr>) -> String {
    // Without an address, use 127.0.1.1 as Debian does.
    let address = address.unwrap_or_else(|| IpAddr::from([127, 0, 1, 1]));
    format!(
        "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n{address}\t{hostname}\n"
    )
}

/// Generates the `/etc/hosts` of a Pod with its own network. Programs recognise the first line.
pub(crate) fn pod_hosts(pod: &PodSettings, hostname: &str, address: Option<IpAddr>) -> String {
    let names = match &pod.fqdn {
        // With `setHostnameAsFQDN`, the hostname is the FQDN.
        Some(fqdn) => format!("{fqdn}\t{}", fqdn.split('.').next().unwrap_or(hostname)),
        None => hostname.to_owned(),
    };
    let own = address.map(|address| format!("{address}\t{names}\n"));
    format!(
        "# Kubernetes-managed hosts file.\n\
         127.0.0.1\tlocalhost\n\
         ::1\tlocalhost ip6-localhost ip6-loopback\n\
         fe00::0\tip6-localnet\n\
         fe00::0\tip6-mcastprefix\n\
         fe00::1\tip6-allnodes\n\
         fe00::2\tip6-allrouters\n{}{}",
        own.unwrap_or_default(),
        alias_lines(&pod.host_aliases)
    )
}

/// Generates the `/etc/hosts` of a Pod on the host network from the host's file.
pub(crate) fn host_network_hosts(pod: &PodSettings, host: &str) -> String {
    let aliases = alias_lines(&pod.host_aliases);
    format!("# Kubernetes-managed hosts file (host network).\n{host}{aliases}")
}

fn alias_lines(aliases: &[HostAlias]) -> String {
    if aliases.is_empty() {
        return String::new();
    }
    let lines = aliases.iter().map(|alias| {
        let names = alias.hostnames.as_deref().unwrap_or_default();
        format!("{}\t{}\n", alias.ip, names.join("\t"))
    });
    format!(
        "\n# Entries added by HostAliases.\n{}",
        lines.collect::<String>()
    )
}

/// Applies a Pod's `dnsPolicy` and `dnsConfig` to the `/etc/resolv.conf` of its network.
pub(crate) fn pod_resolv_conf(pod: &PodSettings, network: &str) -> String {
    let base = if pod.dns_policy == "None" {
        ""
    } else {
        network
    };
    match &pod.dns_config {
        Some(config) => Dns::parse(base).merged(config).to_resolv_conf(),
        None => base.to_owned(),
    }
}

/// Appends the extra hosts of a Mesos task to the `/etc/hosts` of its network.
pub(crate) fn mesos_hosts(settings: &MesosContainer, network: &str) -> String {
    let extra = settings.extra_hosts.iter();
    let extra = extra.map(|entry| format!("{}\t{}\n", entry.ip, entry.name));
    let lines = network.lines().map(|line| format!("{line}\n"));
    lines.chain(extra).collect()
}

/// Applies the name servers and search domains of a Mesos task to the `/etc/resolv.conf` of its
/// network. As in Docker, they replace the network's, and the domain `.` stands for none.
pub(crate) fn mesos_resolv_conf(settings: &MesosContainer, network: &str) -> String {
    if settings.nameservers.is_empty() && settings.search_domains.is_empty() {
        return network.to_owned();
    }
    let mut dns = Dns::parse(network);
    if !settings.nameservers.is_empty() {
        dns.nameservers.clone_from(&settings.nameservers);
    }
    if !settings.search_domains.is_empty() {
        dns.search.clone_from(&settings.search_domains);
        dns.search.retain(|domain| domain != ".");
    }
    dns.to_resolv_conf()
}

/// The cluster's DNS, as a run of one namespace uses it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterDns {
    /// The name server's address.
    pub server: Ipv4Addr,
    /// The run's namespace, for the search path.
    pub namespace: String,
}

impl ClusterDns {
    /// Returns true if a run resolves names through the cluster's DNS.
    pub fn is_used_by(run: &RunContainers) -> bool {
        let policy = run.pod.as_ref().map(|pod| pod.dns_policy.as_str());
        let is_bridged = run.network == NetworkMode::Bridge;
        let has_own_servers = run.mesos.iter().any(|own| !own.nameservers.is_empty());
        match policy {
            Some("ClusterFirstWithHostNet") => true,
            Some("Default" | "None") => false,
            Some(_) | None => is_bridged && !run.host_dns && !has_own_servers,
        }
    }

    /// Generates `/etc/resolv.conf`. It keeps the search domains of the host's file.
    pub(crate) fn resolv_conf(&self, host: &str) -> String {
        let zones = [&format!("{}.svc.", self.namespace), "svc.", ""];
        let cluster = Dns {
            nameservers: vec![self.server.to_string()],
            search: zones.map(|zone| format!("{zone}cluster.local")).into(),
            options: vec!["ndots:5".to_owned()],
            ..Dns::default()
        };
        let of_host = PodDNSConfig {
            searches: Some(Dns::parse(host).search),
            ..PodDNSConfig::default()
        };
        cluster.merged(&of_host).to_resolv_conf()
    }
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

/// The DNS settings of a CNI result or a `resolv.conf` file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub(crate) struct Dns {
    nameservers: Vec<String>,
    domain: String,
    search: Vec<String>,
    options: Vec<String>,
}

impl Dns {
    fn parse(resolv_conf: &str) -> Self {
        let mut dns = Self::default();
        for line in resolv_conf.lines() {
            let mut words = line.split_whitespace().map(str::to_owned);
            match words.next().as_deref() {
                Some("nameserver") => dns.nameservers.extend(words.next()),
                // The last of these lines wins (resolv.conf(5)).
                Some("search" | "domain") => dns.search = words.filter(|one| one != ".").collect(),
                Some("options") => dns.options.extend(words),
                Some(_) | None => {}
            }
        }
        dns
    }

    /// Generates `/etc/resolv.conf` from a CNI result. If the result has no name servers, it only
    /// overrides the search domains and options of the host's file.
    pub(crate) fn override_resolv_conf(&self, host: &str) -> String {
        if *self == Self::default() {
            return host.to_owned();
        }
        let mut dns = self.clone();
        if dns.nameservers.is_empty() {
            let host = Self::parse(host);
            dns.nameservers = host.nameservers;
            if dns.search.is_empty() && dns.domain.is_empty() {
                dns.search = host.search;
            }
            if dns.options.is_empty() {
                dns.options = host.options;
            }
        }
        dns.to_resolv_conf()
    }

    /// Adds a Pod's name servers and search domains. Its options replace those of the same name.
    fn merged(mut self, config: &PodDNSConfig) -> Self {
        for (list, more) in [
            (&mut self.nameservers, &config.nameservers),
            (&mut self.search, &config.searches),
        ] {
            for value in more.iter().flatten() {
                if !list.contains(value) {
                    list.push(value.clone());
                }
            }
        }
        self.nameservers.truncate(NAMESERVERS_MAX);
        for option in config.options.iter().flatten() {
            let name = option.name.as_deref().unwrap_or_default();
            self.options
                .retain(|old| old.split(':').next() != Some(name));
            self.options.push(match option.value.as_deref() {
                None | Some("") => name.to_owned(),
                Some(value) => format!("{name}:{value}"),
            });
        }
        self
    }

    fn to_resolv_conf(&self) -> String {
        let servers = self.nameservers.iter();
        let mut lines: Vec<String> = servers.map(|name| format!("nameserver {name}\n")).collect();
        let domain = (!self.domain.is_empty()).then(|| format!("domain {}\n", self.domain));
        lines.extend(domain);
        for (word, values) in [("search", &self.search), ("options", &self.options)] {
            if !values.is_empty() {
                lines.push(format!("{word} {}\n", values.join(" ")));
            }
        }
        lines.concat()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    const HOST_CONF: &str = "# the host's\nnameserver 9.9.9.9\nsearch lan\noptions ndots:1 edns0\n";

    fn pod(mut fields: Value) -> PodSettings {
        fields["uid"] = "u".into();
        serde_json::from_value(fields).unwrap()
    }

    #[test]
    fn the_policy_and_the_network_decide_on_the_cluster_dns() {
        for (network, policy, host_dns, expected) in [
            (NetworkMode::Bridge, Some("ClusterFirst"), false, true),
            (NetworkMode::Bridge, Some("Default"), false, false),
            (NetworkMode::Host, Some("ClusterFirst"), false, false),
            (
                NetworkMode::Host,
                Some("ClusterFirstWithHostNet"),
                false,
                true,
            ),
            (NetworkMode::Bridge, None, false, true),
            (NetworkMode::Bridge, None, true, false),
            (NetworkMode::None, None, false, false),
        ] {
            let run = RunContainers {
                pod: policy.map(|policy| Box::new(pod(json!({"dnsPolicy": policy})))),
                network,
                host_dns,
                ..RunContainers::default()
            };
            assert_eq!(ClusterDns::is_used_by(&run), expected, "{run:?}");
        }
        let dns = ClusterDns {
            server: [10, 96, 0, 10].into(),
            namespace: "shop".to_owned(),
        };
        let expected = "nameserver 10.96.0.10\n\
            search shop.svc.cluster.local svc.cluster.local cluster.local lan\noptions ndots:5\n";
        assert_eq!(dns.resolv_conf(HOST_CONF), expected);
    }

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
    fn a_plugin_may_set_servers_or_only_search_domains_and_options() {
        for (result, expected) in [
            (json!({}), HOST_CONF),
            (
                json!({"nameservers": ["10.1.0.1"], "search": ["a", "b"], "x": 1}),
                "nameserver 10.1.0.1\nsearch a b\n",
            ),
            (
                json!({"search": ["a"]}),
                "nameserver 9.9.9.9\nsearch a\noptions ndots:1 edns0\n",
            ),
            (
                json!({"options": ["ndots:5"]}),
                "nameserver 9.9.9.9\nsearch lan\noptions ndots:5\n",
            ),
        ] {
            let dns = Dns::deserialize(&result).unwrap();
            assert_eq!(dns.override_resolv_conf(HOST_CONF), expected, "{result}");
        }
    }

    #[test]
    fn a_pod_gets_the_kubelets_hosts_file() {
        let address = Some([10, 209, 0, 2].into());
        let plain = pod_hosts(&pod(json!({})), "web", address);
        assert!(plain.starts_with("# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n"));
        assert!(plain.ends_with("allrouters\n10.209.0.2\tweb\n"), "{plain}");
        let aliases = json!([{"ip": "10.0.0.9", "hostnames": ["a", "b"]}]);
        let named = pod(json!({"fqdn": "web.sub.ns.svc", "hostAliases": aliases}));
        let added = "\n# Entries added by HostAliases.\n10.0.0.9\ta\tb\n";
        for hostname in ["web", "web.sub.ns.svc"] {
            let found = pod_hosts(&named, hostname, address);
            let end = format!("\n10.209.0.2\tweb.sub.ns.svc\tweb\n{added}");
            assert!(found.ends_with(&end), "{found}");
        }
        assert_eq!(
            host_network_hosts(&named, "::1 here\n"),
            format!("# Kubernetes-managed hosts file (host network).\n::1 here\n{added}")
        );
    }

    #[test]
    fn a_mesos_task_replaces_name_servers_and_search_domains() {
        for (settings, expected) in [
            (json!({}), HOST_CONF),
            (
                json!({"nameservers": ["10.0.0.2"]}),
                "nameserver 10.0.0.2\nsearch lan\noptions ndots:1 edns0\n",
            ),
            (
                json!({"searchDomains": ["."]}),
                "nameserver 9.9.9.9\noptions ndots:1 edns0\n",
            ),
        ] {
            let settings = serde_json::from_value(settings).unwrap();
            assert_eq!(mesos_resolv_conf(&settings, HOST_CONF), expected);
        }
    }

    #[test]
    fn a_pod_merges_its_dns_config_by_its_policy() {
        let config = json!({
            "nameservers": ["1.1.1.1", "9.9.9.9", "2.2.2.2"], "searches": ["x", "lan"],
            "options": [{"name": "ndots", "value": "2"}, {"name": "rotate"}],
        });
        for (fields, expected) in [
            (json!({"dnsPolicy": "ClusterFirst"}), HOST_CONF),
            (
                json!({"dnsPolicy": "Default", "dnsConfig": config}),
                "nameserver 9.9.9.9\nnameserver 1.1.1.1\nnameserver 2.2.2.2\nsearch lan x\n\
                 options edns0 ndots:2 rotate\n",
            ),
            (
                json!({"dnsPolicy": "None", "dnsConfig": {"nameservers": ["1.1.1.1"]}}),
                "nameserver 1.1.1.1\n",
            ),
        ] {
            let found = pod_resolv_conf(&pod(fields.clone()), HOST_CONF);
            assert_eq!(found, expected, "{fields}");
        }
    }
}
