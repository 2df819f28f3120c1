//! The usage of Pods in the kubelet's formats: `/metrics/cadvisor`, `/metrics/resource` and `/stats/summary`.

use std::collections::BTreeMap;

use jiff::Timestamp;
use manifests::wire::ResourceUsageSample;

use serde_json::{Value, json};

/// The counters of a cgroup, or of the host.
#[derive(Clone, Debug, Default)]
pub(crate) struct CgroupStats {
    pub(crate) usage: ResourceUsageSample,
    /// The average number of CPUs in use, in billionths.
    pub(crate) nano_cores: Option<u64>,
    pub(crate) memory_usage_bytes: Option<u64>,
    /// The content of `cpu.stat` and of `memory.stat`.
    pub(crate) stat: String,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct ContainerStats {
    pub(crate) name: String,
    pub(crate) id: String,
    pub(crate) image: String,
    pub(crate) started: Timestamp,
    pub(crate) cgroup: CgroupStats,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct PodStats {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) uid: String,
    pub(crate) started: Timestamp,
    pub(crate) cgroup: CgroupStats,
    pub(crate) containers: Vec<ContainerStats>,
    /// The content of `/proc/net/dev`, if the Pod has a network of its own.
    pub(crate) interfaces: String,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct NodeStats {
    pub(crate) name: String,
    pub(crate) time: Timestamp,
    pub(crate) cores: u64,
    pub(crate) memory_bytes: u64,
    /// The size of the agent's file system and its free space, in bytes.
    pub(crate) disk: (u64, u64),
    pub(crate) host: CgroupStats,
    pub(crate) pods: Vec<PodStats>,
}

/// The metrics of an interface, and their columns in `/proc/net/dev`.
const NETWORK_COLUMNS: [(&str, usize); 8] = [
    ("container_network_receive_bytes_total", 0),
    ("container_network_receive_packets_total", 1),
    ("container_network_receive_errors_total", 2),
    ("container_network_receive_packets_dropped_total", 3),
    ("container_network_transmit_bytes_total", 8),
    ("container_network_transmit_packets_total", 9),
    ("container_network_transmit_errors_total", 10),
    ("container_network_transmit_packets_dropped_total", 11),
];

/// A page in the Prometheus text format, in which the samples of one metric must be adjacent.
#[derive(Default)]
struct MetricFamilies(BTreeMap<String, String>);

impl MetricFamilies {
    fn add(&mut self, name: &str, labels: &str, value: Option<f64>) {
        let Some(value) = value else { return };
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        let family = self.0.entry(name.to_owned()).or_insert_with(|| {
            format!("# HELP {name} The kubelet's metric of this name.\n# TYPE {name} {kind}\n")
        });
        *family += &match labels {
            "" => format!("{name} {value}\n"),
            _ => format!("{name}{{{labels}}} {value}\n"),
        };
    }

    fn add_cgroup(&mut self, labels: &str, cgroup: &CgroupStats, started: Option<Timestamp>) {
        let usage = &cgroup.usage;
        self.add(
            "container_cpu_usage_seconds_total",
            &format!("cpu=\"total\",{labels}"),
            Some(cgroup.cpu_seconds()),
        );
        let throttled_ns = cgroup
            .first_of(&["throttled_time"])
            .or_else(|| Some(cgroup.first_of(&["throttled_usec"])? * 1_000));
        self.add(
            "container_cpu_cfs_throttled_seconds_total",
            labels,
            throttled_ns.map(|it| it as f64 / 1e9),
        );
        for (name, value) in [
            (
                "container_cpu_cfs_periods_total",
                cgroup.first_of(&["nr_periods"]),
            ),
            (
                "container_cpu_cfs_throttled_periods_total",
                cgroup.first_of(&["nr_throttled"]),
            ),
            ("container_fs_reads_bytes_total", Some(usage.read_bytes)),
            ("container_fs_writes_bytes_total", Some(usage.written_bytes)),
            (
                "container_memory_cache",
                cgroup.first_of(&["total_cache", "file"]),
            ),
            ("container_memory_rss", cgroup.rss_bytes()),
            ("container_memory_usage_bytes", cgroup.memory_usage_bytes),
            (
                "container_memory_working_set_bytes",
                Some(usage.memory_bytes),
            ),
            (
                "container_start_time_seconds",
                started.map(|it| it.as_second().unsigned_abs()),
            ),
        ] {
            self.add(name, labels, value.map(|it| it as f64));
        }
    }

    fn add_resources(&mut self, scope: &str, labels: &str, cgroup: &CgroupStats, time: Timestamp) {
        for (name, value) in [
            (
                format!("{scope}_cpu_usage_seconds_total"),
                cgroup.cpu_seconds(),
            ),
            (
                format!("{scope}_memory_working_set_bytes"),
                cgroup.usage.memory_bytes as f64,
            ),
        ] {
            self.add(&name, labels, Some(value));
            // metrics-server needs the time of each sample.
            if let Some(family) = self.0.get_mut(&name) {
                family.insert_str(family.len() - 1, &format!(" {}", time.as_millisecond()));
            }
        }
    }

    fn text(self) -> String {
        self.0.into_values().collect()
    }
}

impl CgroupStats {
    fn cpu_seconds(&self) -> f64 {
        self.usage.cpu_us as f64 / 1e6
    }

    /// Returns a counter by its name in cgroup v1, or else in v2.
    fn first_of(&self, names: &[&str]) -> Option<u64> {
        let value = |name| {
            self.stat
                .lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
        };
        names.iter().copied().find_map(value)
    }

    fn rss_bytes(&self) -> Option<u64> {
        self.first_of(&["total_rss", "anon"])
    }

    fn summary(&self, time: Timestamp, mut others: Value) -> Value {
        let (time, usage) = (time.to_string(), &self.usage);
        others["cpu"] = json!({"time": time, "usageNanoCores": self.nano_cores, "usageCoreNanoSeconds": usage.cpu_us * 1_000});
        others["memory"] = json!({
            "time": time, "usageBytes": self.memory_usage_bytes, "workingSetBytes": usage.memory_bytes, "rssBytes": self.rss_bytes(),
        });
        others
    }
}

impl PodStats {
    fn labels(&self) -> String {
        format!("namespace=\"{}\",pod=\"{}\"", self.namespace, self.name)
    }

    /// Returns the name and the counters of each interface but loopback.
    fn interfaces(&self) -> impl Iterator<Item = (&str, Vec<u64>)> {
        let lines = self
            .interfaces
            .lines()
            .filter_map(|line| line.trim().split_once(':'));
        let parse =
            |text: &str| Vec::from_iter(text.split_whitespace().filter_map(|it| it.parse().ok()));
        lines
            .filter(|(name, _)| *name != "lo")
            .map(move |(name, counters)| (name, parse(counters)))
    }
}

impl NodeStats {
    pub(crate) fn cadvisor(&self) -> String {
        let mut page = MetricFamilies::default();
        page.add("machine_cpu_cores", "", Some(self.cores as f64));
        page.add("machine_memory_bytes", "", Some(self.memory_bytes as f64));
        page.add_cgroup("id=\"/\"", &self.host, None);
        for pod in &self.pods {
            // Dashboards distinguish a Pod's sum from its containers by the missing `container` and `image`.
            let (own, id) = (pod.labels(), format!("/kubepods/pod{}", pod.uid));
            page.add_cgroup(
                &format!("id=\"{id}\",{own}"),
                &pod.cgroup,
                Some(pod.started),
            );
            for (interface, counters) in pod.interfaces() {
                let labels = format!(
                    "id=\"{id}\",interface=\"{}\",{own}",
                    escape_label(interface)
                );
                for (name, column) in NETWORK_COLUMNS {
                    page.add(name, &labels, counters.get(column).map(|it| *it as f64));
                }
            }
            for ContainerStats {
                name,
                id: instance,
                image,
                started,
                cgroup,
            } in &pod.containers
            {
                let image = escape_label(image);
                let labels = format!(
                    "container=\"{name}\",id=\"{id}/{instance}\",image=\"{image}\",name=\"{instance}\",{own}"
                );
                page.add_cgroup(&labels, cgroup, Some(*started));
                page.add(
                    "container_last_seen",
                    &labels,
                    Some(self.time.as_second() as f64),
                );
            }
        }
        page.text()
    }

    pub(crate) fn resource_metrics(&self) -> String {
        let mut page = MetricFamilies::default();
        page.add_resources("node", "", &self.host, self.time);
        for pod in &self.pods {
            page.add_resources("pod", &pod.labels(), &pod.cgroup, self.time);
            for container in &pod.containers {
                let labels = format!("container=\"{}\",{}", container.name, pod.labels());
                page.add_resources("container", &labels, &container.cgroup, self.time);
                page.add(
                    "container_start_time_seconds",
                    &labels,
                    Some(container.started.as_second() as f64),
                );
            }
        }
        page.text()
    }

    pub(crate) fn summary(&self) -> Value {
        let (time, (size, free)) = (self.time, self.disk);
        let pods = self.pods.iter().map(|pod| {
            let containers = pod.containers.iter().map(|it| it.cgroup.summary(time, json!({"name": it.name, "startTime": it.started.to_string()})));
            let network = pod.interfaces().next().map(|(name, counters)| {
                json!({"time": time.to_string(), "name": name, "rxBytes": counters.first(), "txBytes": counters.get(8)})
            });
            let reference = json!({"name": pod.name, "namespace": pod.namespace, "uid": pod.uid});
            let own = json!({"podRef": reference, "startTime": pod.started.to_string(), "containers": Vec::from_iter(containers), "network": network});
            pod.cgroup.summary(time, own)
        });
        let disk = json!({"time": time.to_string(), "capacityBytes": size, "availableBytes": free, "usedBytes": size.saturating_sub(free)});
        json!({"node": self.host.summary(time, json!({"nodeName": self.name, "fs": disk})), "pods": Vec::from_iter(pods)})
    }
}

/// Escapes a label value.
pub(crate) fn escape_label(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pod_has_the_series_that_dashboards_read() {
        let usage = ResourceUsageSample {
            cpu_us: 1_500_000,
            memory_bytes: 4_096,
            ..ResourceUsageSample::default()
        };
        let cgroup = CgroupStats {
            usage,
            stat: "nr_periods 7\nanon 1024\n".to_owned(),
            ..CgroupStats::default()
        };
        let text = str::to_owned;
        let container = ContainerStats {
            name: text("app"),
            id: text("c"),
            image: text("a\"b"),
            cgroup,
            ..ContainerStats::default()
        };
        let pod = PodStats {
            namespace: text("shop"),
            name: text("web"),
            uid: text("u"),
            containers: vec![container],
            interfaces: text("Inter-| Receive\n lo: 1 1\n eth0: 10 1 0 0 0 0 0 0 20 2 0 0\n"),
            ..PodStats::default()
        };
        let node = NodeStats {
            pods: vec![pod],
            ..NodeStats::default()
        };
        let pages = node.cadvisor() + &node.resource_metrics();
        for line in [
            r#"container_memory_rss{container="app",id="/kubepods/podu/c",image="a\"b",name="c",namespace="shop",pod="web"} 1024"#,
            r#"container_network_transmit_bytes_total{id="/kubepods/podu",interface="eth0",namespace="shop",pod="web"} 20"#,
            r#"container_cpu_usage_seconds_total{container="app",namespace="shop",pod="web"} 1.5 0"#,
        ] {
            assert!(
                pages.lines().any(|it| it == line),
                "{line} is not in\n{pages}"
            );
        }
        assert_eq!(
            node.summary()["pods"][0]["containers"][0]["memory"]["workingSetBytes"],
            4_096
        );
    }
}
