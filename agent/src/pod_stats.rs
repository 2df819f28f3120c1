//! The usage of Pods in the kubelet's formats: `/metrics/cadvisor`, `/metrics/resource` and `/stats/summary`.

use jiff::Timestamp;
use serde_json::{Value, json};
use stoa_manifests::wire::ResourceUsageSample;

use crate::metrics_page::{MetricLabel, MetricsPage};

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

/// The `device` of the sums over all disks. Dashboards select the series whose device is below `/dev`.
const ALL_DEVICES: &str = "/dev/all";

pub(crate) const HELP: &str = "The kubelet's metric of this name.";

impl CgroupStats {
    fn add_to_cadvisor(
        &self,
        page: &mut MetricsPage,
        labels: &[MetricLabel<'_>],
        started: Option<Timestamp>,
    ) {
        let name = "container_cpu_usage_seconds_total";
        let with_cpu = [[("cpu", "total")].as_slice(), labels].concat();
        page.add(name, HELP, &with_cpu, self.cpu_seconds());
        let throttled_ns = self
            .first_of(&["throttled_time"])
            .or_else(|| Some(self.first_of(&["throttled_usec"])? * 1_000));
        if let Some(throttled_ns) = throttled_ns {
            let name = "container_cpu_cfs_throttled_seconds_total";
            page.add(name, HELP, labels, throttled_ns as f64 / 1e9);
        }
        let usage = &self.usage;
        let with_device = [[("device", ALL_DEVICES)].as_slice(), labels].concat();
        for (name, bytes) in [
            ("container_fs_reads_bytes_total", usage.read_bytes),
            ("container_fs_writes_bytes_total", usage.written_bytes),
        ] {
            page.add(name, HELP, &with_device, bytes);
        }
        for (name, value) in [
            (
                "container_cpu_cfs_periods_total",
                self.first_of(&["nr_periods"]),
            ),
            (
                "container_cpu_cfs_throttled_periods_total",
                self.first_of(&["nr_throttled"]),
            ),
            (
                "container_memory_cache",
                self.first_of(&["total_cache", "file"]),
            ),
            ("container_memory_rss", self.rss_bytes()),
            ("container_memory_usage_bytes", self.memory_usage_bytes),
            (
                "container_memory_working_set_bytes",
                Some(usage.memory_bytes),
            ),
            (
                "container_start_time_seconds",
                started.map(|it| it.as_second().unsigned_abs()),
            ),
        ] {
            if let Some(value) = value {
                page.add(name, HELP, labels, value);
            }
        }
    }

    fn add_to_resources(
        &self,
        page: &mut MetricsPage,
        scope: &str,
        labels: &[MetricLabel<'_>],
        time: Timestamp,
    ) {
        for (name, value) in [
            ("cpu_usage_seconds_total", self.cpu_seconds()),
            ("memory_working_set_bytes", self.usage.memory_bytes as f64),
        ] {
            // metrics-server needs the time of each sample, which follows the value.
            let sample = format!("{value} {}", time.as_millisecond());
            page.add(&format!("{scope}_{name}"), HELP, labels, sample);
        }
    }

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
        let time = time.to_string();
        let usage = &self.usage;
        others["cpu"] = json!({"time": time, "usageNanoCores": self.nano_cores, "usageCoreNanoSeconds": usage.cpu_us * 1_000});
        others["memory"] = json!({
            "time": time, "usageBytes": self.memory_usage_bytes, "workingSetBytes": usage.memory_bytes, "rssBytes": self.rss_bytes(),
        });
        others
    }
}

impl PodStats {
    /// Returns `first` and then the Pod's own labels.
    fn labels<'a>(&'a self, first: &[MetricLabel<'a>]) -> Vec<MetricLabel<'a>> {
        let own = [("namespace", &*self.namespace), ("pod", &*self.name)];
        [first, own.as_slice()].concat()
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
        let mut page = MetricsPage::default();
        page.add("machine_cpu_cores", HELP, &[], self.cores);
        page.add("machine_memory_bytes", HELP, &[], self.memory_bytes);
        self.host.add_to_cadvisor(&mut page, &[("id", "/")], None);
        for pod in &self.pods {
            // Dashboards distinguish a Pod's sum from its containers by the missing `container` and `image`.
            let id = format!("/kubepods/pod{}", pod.uid);
            let labels = pod.labels(&[("id", &*id)]);
            pod.cgroup
                .add_to_cadvisor(&mut page, &labels, Some(pod.started));
            for (interface, counters) in pod.interfaces() {
                let labels = pod.labels(&[("id", &*id), ("interface", interface)]);
                for (name, column) in NETWORK_COLUMNS {
                    if let Some(count) = counters.get(column) {
                        page.add(name, HELP, &labels, count);
                    }
                }
            }
            for container in &pod.containers {
                let id = format!("{id}/{}", container.id);
                let labels = pod.labels(&[
                    ("container", &*container.name),
                    ("id", &*id),
                    ("image", &*container.image),
                    ("name", &*container.id),
                ]);
                let cgroup = &container.cgroup;
                cgroup.add_to_cadvisor(&mut page, &labels, Some(container.started));
                page.add("container_last_seen", HELP, &labels, self.time.as_second());
            }
        }
        page.into_text()
    }

    pub(crate) fn resource_metrics(&self) -> String {
        let mut page = MetricsPage::default();
        let time = self.time;
        self.host.add_to_resources(&mut page, "node", &[], time);
        for pod in &self.pods {
            let labels = pod.labels(&[]);
            pod.cgroup.add_to_resources(&mut page, "pod", &labels, time);
            for container in &pod.containers {
                let labels = pod.labels(&[("container", &*container.name)]);
                let cgroup = &container.cgroup;
                cgroup.add_to_resources(&mut page, "container", &labels, time);
                let started_s = container.started.as_second();
                page.add("container_start_time_seconds", HELP, &labels, started_s);
            }
        }
        page.into_text()
    }

    pub(crate) fn summary(&self) -> Value {
        let time = self.time;
        let (size, free) = self.disk;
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
            r#"container_fs_reads_bytes_total{device="/dev/all",id="/kubepods/podu",namespace="shop",pod="web"} 0"#,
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
