//! Monitors the host's resource pressure, reports it as conditions, and freezes or evicts runs that
//! use more than they requested. It also enforces disk limits, and removes files from a full disk.
//! `crate::pressure` selects the runs.

mod disk_meter;
mod disk_relief;
mod evictor;
mod files;
mod host_size;
mod idle_cpus;
mod index_files;
mod report;
mod usage;

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use stoa_manifests::condition::Condition;
use stoa_runtime::disk_space::DiskThreshold;
use stoa_runtime::edge::kernel::clock;
use stoa_runtime::edge::kernel::stat_file::field;
use stoa_runtime::edge::process::cgroup::allocatable::{AllocatableLimits, host_pids_max};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;
use tracing::{debug, warn};

use self::disk_relief::DiskReliever;
pub(crate) use self::evictor::RunEvictor;
pub(crate) use self::files::{DeletedFileHolders, run_files};
pub(crate) use self::host_size::HostSize;
pub(crate) use self::report::report_conditions;
use self::usage::RunUsageMeter;
pub(crate) use self::usage::charged_disk_usage;
use crate::edge::sync::inventory::RunListQuery;
use crate::pressure::{
    CapacityUsage, PressureManager, PressureReadings, PressureResource, UsageAndTotal,
    memory_condition, parse_psi_avg10, pid_condition,
};

/// Interval between pressure checks. A check takes microseconds when there is no pressure.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

type ConditionSender = watch::Sender<Option<Condition>>;

/// The loop that monitors host pressure and reports its actions to the task manager.
#[derive(Debug)]
pub(crate) struct PressureMonitor {
    /// Disk space to keep free.
    pub(crate) min_free: DiskThreshold,
    pub(crate) limits: AllocatableLimits,
    pub(crate) size: HostSize,
    pub(crate) evictor: Arc<RunEvictor>,
    /// `Options::oversubscription_window`.
    pub(crate) oversubscription_window: Option<Duration>,
}

impl PressureMonitor {
    /// Monitors, reports and relieves pressure forever.
    pub(crate) async fn run(
        self,
        client: kube::Client,
        agent: String,
        run_queries: mpsc::Sender<RunListQuery>,
    ) {
        let memory = watch::Sender::new(None);
        let pids = watch::Sender::new(None);
        let evictor = self.evictor.clone();
        let window = self.oversubscription_window;
        let disk = DiskReliever::new(evictor.clone(), run_queries, self.min_free);
        let report_size = Box::pin(self.size.report(&client, &agent));
        tokio::select! {
            () = report_size => {}
            () = idle_cpus::run(&evictor, window, &client, &agent) => {}
            () = report_conditions(&client, &agent, memory.subscribe()) => {}
            () = report_conditions(&client, &agent, pids.subscribe()) => {}
            () = evictor.enforce_disk_limits() => {}
            () = Box::pin(disk.run()) => {}
            () = self.monitor(&memory, &pids) => {}
        }
    }

    async fn monitor(mut self, memory: &ConditionSender, pids: &ConditionSender) {
        let mut manager = PressureManager::default();
        let mut meter = RunUsageMeter::default();
        loop {
            self.limits.memory_bytes = self.size.refresh();
            if let Err(error) = self.limits.enforce() {
                debug!(%error, "cannot limit all tasks together yet");
            }
            let readings = self.read_pressure();
            let is_needed = manager.observe(readings, clock::now_ms());
            let now = Timestamp::now();
            publish(
                memory,
                memory_condition(
                    manager.has_condition(PressureResource::Memory),
                    manager.leftover(),
                    now,
                ),
            );
            publish(
                pids,
                pid_condition(manager.has_condition(PressureResource::Pids), now),
            );
            if !is_needed {
                meter = RunUsageMeter::default();
            } else {
                let short = manager.pressured_resources();
                let runs = self.evictor.measure(&mut meter, move |meter, dir| {
                    meter.measure(dir, &short).map(Some)
                });
                if let Some(action) = runs
                    .await
                    .and_then(|runs| manager.step(&runs, clock::now_ms()))
                {
                    self.evictor.perform(action).await;
                }
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    fn read_pressure(&mut self) -> PressureReadings {
        let avg10 = |resource: &str, line: &str| {
            let text = fs::read_to_string(format!("/proc/pressure/{resource}")).unwrap_or_default();
            parse_psi_avg10(&text, line).unwrap_or(0)
        };
        let used = self.limits.usage();
        PressureReadings {
            host: host_usage().unwrap_or_default(),
            runs: CapacityUsage {
                memory: UsageAndTotal {
                    used: used.memory_bytes,
                    total: self.limits.memory_bytes,
                },
                pids: UsageAndTotal {
                    used: used.pids,
                    total: self.limits.pids_max,
                },
            },
            shared_bytes: used.shared_bytes,
            kernel_bytes: used.kernel_bytes,
            had_oom: self.limits.take_oom(),
            cpu: avg10("cpu", "some"),
            memory: avg10("memory", "full"),
        }
    }
}

/// Passes a condition on if its status or its message has changed.
fn publish(sender: &ConditionSender, condition: Condition) {
    if sender
        .borrow()
        .as_ref()
        .is_some_and(|old| old.status == condition.status && old.message == condition.message)
    {
        return;
    }
    if condition.status == "True" {
        warn!("{}", condition.message.as_deref().unwrap_or_default());
    }
    sender.send_replace(Some(condition));
}

fn host_usage() -> Option<CapacityUsage> {
    let memory = fs::read_to_string("/proc/meminfo").ok()?;
    let total = field(&memory, "MemTotal:")? << 10;
    let used = total.saturating_sub(field(&memory, "MemAvailable:")? << 10);
    // The number of threads follows the slash: `0.10 0.20 0.30 2/345 6789`.
    let load = fs::read_to_string("/proc/loadavg").ok()?;
    Some(CapacityUsage {
        memory: UsageAndTotal { used, total },
        pids: UsageAndTotal {
            used: load.split([' ', '/']).nth(4)?.parse().ok()?,
            total: host_pids_max(),
        },
    })
}
