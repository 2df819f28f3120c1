//! `stoa top`.

mod chart;
mod gpus;
mod history;
mod report;
mod server_load;
mod shares;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use clap::ValueEnum;
use stoa_manifests::wire::{ResourceUsageSample, UsageList};

use crate::cluster::{CliRequest, ClusterConnection, path_segment};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::output::{self, Grid};

/// Flags of `top`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// What to show usage for
    #[arg(value_name = "agents|tasks|users|gpus|pools|frameworks|clients|namespaces")]
    of: TopKind,
    /// Show tasks, users or frameworks in all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
    /// Sort order. Clients and namespaces are listed largest first, unless this is given
    #[arg(long, value_name = "ORDER", default_value = "name", default_value_ifs = [("of", "clients", "cpu"), ("of", "namespaces", "memory")])]
    sort_by: TopSortOrder,
    #[command(flatten)]
    history: history::Args,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// The kind of object to show usage for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TopKind {
    /// Agents.
    #[value(alias = "agent", alias = "ag", alias = "nodes", alias = "node")]
    Agents,
    /// Running tasks.
    #[value(alias = "task", alias = "tk", alias = "pods", alias = "pod")]
    Tasks,
    /// Users: the bill. It needs --since.
    #[value(alias = "user")]
    Users,
    /// GPUs: model, memory, health, and which are free.
    #[value(alias = "gpu")]
    Gpus,
    /// Pools: share, quota and waiting tasks.
    #[value(alias = "pool", alias = "resourcepools", alias = "resourcepool")]
    Pools,
    /// Frameworks: resource usage and waiting tasks.
    #[value(alias = "framework", alias = "fw")]
    Frameworks,
    /// Users of the API, on all servers.
    Clients,
    /// Namespaces: the size of their stored objects.
    Namespaces,
}

/// The sort order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TopSortOrder {
    /// By name.
    Name,
    /// By CPU usage, highest first.
    Cpu,
    /// By memory usage, highest first.
    Memory,
}

/// Interval between the two samples from which rates are computed.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

const FREE_GPUS: &str = "FREE GPUS";

/// Runs `top`.
pub(crate) async fn run(mut args: Args, outer: &ConnectionFlags) -> CliResult {
    args.connect = args.connect.or(outer);
    let cluster = args.connect.clone().cluster().await?;
    if args.history.is_requested() {
        return history::print(&args, &cluster).await;
    }
    match args.of {
        TopKind::Agents => print_usage(&args, &cluster, true).await,
        TopKind::Tasks => print_usage(&args, &cluster, false).await,
        TopKind::Users => Err(CliError::usage("the bill of users needs a range of time")
            .hint("add its start, such as --since 30d or --since 2026-12-01")),
        TopKind::Gpus => gpus::print(&cluster).await,
        TopKind::Clients => server_load::print_clients(&cluster, args.sort_by).await,
        TopKind::Namespaces => server_load::print_namespaces(&cluster, args.sort_by).await,
        TopKind::Pools => shares::print_pools(&cluster, args.sort_by).await,
        TopKind::Frameworks => {
            shares::print_frameworks(&cluster, args.all_namespaces, args.sort_by).await
        }
    }
}

/// Prints the CPU, memory and disk usage of agents or tasks.
async fn print_usage(args: &Args, cluster: &ClusterConnection, for_agents: bool) -> CliResult {
    let path = if for_agents || args.all_namespaces {
        "/apis/stoa.dev/v1/usage".to_owned()
    } else {
        format!(
            "/apis/stoa.dev/v1/namespaces/{}/usage",
            path_segment(&cluster.namespace)
        )
    };
    let free_gpus = if for_agents {
        gpus::free_by_agent(cluster).await
    } else {
        BTreeMap::new()
    };
    // The second sample does not wait for the first, which may wait for agents that do not respond.
    let sample = async |delay| {
        tokio::time::sleep(delay).await;
        cluster.send_for::<UsageList>(CliRequest::get(&path)).await
    };
    let (before, now) = match tokio::try_join!(sample(Duration::ZERO), sample(SAMPLE_INTERVAL)) {
        // A tenant may see only the GPUs.
        Err(error) if error.code() == Some(403) && !free_gpus.is_empty() => {
            let mut grid = Grid::new(&["NAME", FREE_GPUS]);
            for (agent, free) in free_gpus {
                grid.add_row(vec![agent, free]);
            }
            return output::line(&grid.render());
        }
        samples => samples.map_err(|error| cluster.to_cli_error(error))?,
    };
    let mut rows = if for_agents {
        agent_rows(&before, &now)
    } else {
        task_rows(&before, &now, args.all_namespaces)
    };
    match args.sort_by {
        TopSortOrder::Name => rows.sort_by(|one, other| one.names.cmp(&other.names)),
        TopSortOrder::Cpu => rows.sort_by_key(|row| Reverse(row.rates.cpu_us)),
        TopSortOrder::Memory => rows.sort_by_key(|row| Reverse(row.rates.memory_bytes)),
    }
    for agent in now.agents {
        if let Some(problem) = agent.problem {
            output::warn(&[format!("agent {}: {problem}", agent.agent)]);
        }
    }
    let mut headings: Vec<&str> = match (for_agents, args.all_namespaces) {
        (true, _) => vec!["NAME"],
        (false, false) => vec!["NAME", "AGENT"],
        (false, true) => vec!["NAMESPACE", "NAME", "AGENT"],
    };
    headings.extend(["CPU", "MEMORY", "READ/S", "WRITTEN/S"]);
    headings.extend((!free_gpus.is_empty()).then_some(FREE_GPUS));
    let mut grid = Grid::new(&headings);
    for row in rows {
        let mut cells = row.cells();
        if !free_gpus.is_empty() {
            cells.push(
                free_gpus
                    .get(&cells[0])
                    .map_or("<none>", String::as_str)
                    .to_owned(),
            );
        }
        grid.add_row(cells);
    }
    output::line(&grid.render())
}

/// A table row. CPU time and I/O are per second.
#[derive(Clone, Debug, PartialEq, Eq)]
struct UsageRow {
    names: Vec<String>,
    rates: ResourceUsageSample,
}

impl UsageRow {
    fn cells(self) -> Vec<String> {
        let ResourceUsageSample {
            cpu_us,
            memory_bytes,
            read_bytes,
            written_bytes,
            ..
        } = self.rates;
        let mut cells = self.names;
        cells.push(format!("{}m", cpu_us / 1_000));
        cells.extend([memory_bytes, read_bytes, written_bytes].map(format_size));
        cells
    }
}

/// Formats a size in binary units, with at most four digits.
pub(super) fn format_size(bytes: u64) -> String {
    let units = ["", "Ki", "Mi", "Gi", "Ti"];
    let mut rest = bytes;
    for unit in units {
        if rest < 10_000 {
            return format!("{rest}{unit}");
        }
        rest >>= 10;
    }
    format!("{rest}Pi")
}

fn agent_rows(before: &UsageList, now: &UsageList) -> Vec<UsageRow> {
    let before = before.agents.iter();
    let before: BTreeMap<&str, _> = before.map(|one| (one.agent.as_str(), one)).collect();
    let known = now.agents.iter().filter(|one| one.problem.is_none());
    let rows = known.filter_map(|one| {
        let earlier = before.get(one.agent.as_str())?;
        // An agent that responds late may take both samples at once.
        let elapsed_us = one.at_us.saturating_sub(earlier.at_us).max(1);
        Some(UsageRow {
            names: vec![one.agent.clone()],
            rates: rates(earlier.host, one.host, elapsed_us)?,
        })
    });
    rows.collect()
}

fn task_rows(before: &UsageList, now: &UsageList, with_namespace: bool) -> Vec<UsageRow> {
    let runs =
        |list: &UsageList| -> BTreeMap<(String, String, u32), (String, i64, ResourceUsageSample)> {
            let all = list.agents.iter().flat_map(|agent| {
                agent.tasks.iter().map(|task| {
                    let run = (task.namespace.clone(), task.name.clone(), task.attempt);
                    (run, (agent.agent.clone(), agent.at_us, task.usage))
                })
            });
            all.collect()
        };
    let before = runs(before);
    let rows = runs(now).into_iter().filter_map(|(run, now)| {
        let (agent, at_us, usage) = now;
        // Treat a run that has just started as having had zero usage one second ago.
        let earlier = before.get(&run);
        let (since_us, earlier) = earlier.map_or(
            (
                at_us.saturating_sub(1_000_000),
                ResourceUsageSample::default(),
            ),
            |run| (run.1, run.2),
        );
        let (namespace, name, _) = run;
        let names = [namespace, name, agent].into_iter();
        Some(UsageRow {
            names: names.skip(usize::from(!with_namespace)).collect(),
            rates: rates(earlier, usage, at_us.saturating_sub(since_us).max(1))?,
        })
    });
    rows.collect()
}

/// Returns the per-second usage between two samples, or `None` if no time has passed.
fn rates(
    before: ResourceUsageSample,
    now: ResourceUsageSample,
    elapsed_us: i64,
) -> Option<ResourceUsageSample> {
    let elapsed_us = u128::try_from(elapsed_us).ok().filter(|time| *time > 0)?;
    let rate = |before: u64, now: u64| {
        let rate = u128::from(now.saturating_sub(before)) * 1_000_000 / elapsed_us;
        u64::try_from(rate).unwrap_or(u64::MAX)
    };
    Some(ResourceUsageSample {
        cpu_us: now.average.map_or_else(
            || rate(before.cpu_us, now.cpu_us),
            |average| average.nanocores / 1_000,
        ),
        average: None,
        memory_bytes: now.memory_bytes,
        read_bytes: rate(before.read_bytes, now.read_bytes),
        written_bytes: rate(before.written_bytes, now.written_bytes),
    })
}

#[cfg(test)]
mod tests {
    use stoa_manifests::wire::{AgentUsage, TaskUsage};

    use super::*;

    fn list(at_us: i64, cpu_us: u64) -> UsageList {
        let usage = ResourceUsageSample {
            average: None,
            cpu_us,
            memory_bytes: 64 << 20,
            read_bytes: cpu_us * 2,
            written_bytes: 0,
        };
        let task = TaskUsage {
            namespace: "default".to_owned(),
            name: "web".to_owned(),
            usage,
            ..TaskUsage::default()
        };
        let agent = AgentUsage {
            agent: "a1".to_owned(),
            at_us,
            host: usage,
            tasks: vec![task],
            ..AgentUsage::default()
        };
        let agents = vec![agent];
        UsageList { agents }
    }

    /// Returns the expected cells of a row with these names.
    fn row<'a>(names: &[&'a str]) -> Vec<&'a str> {
        [names, &["500m", "64Mi", "976Ki", "0"]].concat()
    }

    #[test]
    fn rates_are_computed_from_two_samples() {
        let before = list(1_000_000, 500_000);
        let now = list(3_000_000, 1_500_000);
        let cells = |rows: Vec<UsageRow>| rows.into_iter().next().unwrap().cells();
        assert_eq!(cells(agent_rows(&before, &now)), row(&["a1"]));
        assert_eq!(cells(task_rows(&before, &now, false)), row(&["web", "a1"]));
        let all = cells(task_rows(&before, &now, true));
        assert_eq!(all, row(&["default", "web", "a1"]));
        assert_eq!(agent_rows(&now, &now).len(), 1, "both at once");
        assert!(agent_rows(&UsageList::default(), &now).is_empty());
    }

    #[test]
    fn sizes_use_binary_units() {
        for (bytes, expected) in [
            (0, "0"),
            (9_999, "9999"),
            (10_240, "10Ki"),
            (64 << 20, "64Mi"),
            (20 << 30, "20Gi"),
        ] {
            assert_eq!(format_size(bytes), expected);
        }
    }
}
