//! `Allocation`: what a script gets on each of its hosts, and the variables in which `sbatch` would say so.

use std::collections::BTreeMap;

use stoa_manifests::duration::Span;
use stoa_manifests::resources::Milli;

use super::sbatch::SbatchLines;
use super::values::{size_kib, time_limit};
use crate::exit::CliResult;
use crate::slurm::options::{parse_count, parse_gpus, per_node};

const MEM_OPTIONS: [(&str, &str); 3] = [
    ("mem", "SLURM_MEM_PER_NODE"),
    ("mem-per-cpu", "SLURM_MEM_PER_CPU"),
    ("mem-per-gpu", "SLURM_MEM_PER_GPU"),
];

const GPU_OPTIONS: [&str; 4] = ["gpus", "gpus-per-node", "gpus-per-task", "gres"];

/// The options whose value `sbatch` copies to a variable.
const COPIED: [(&str, &str); 12] = [
    ("account", "SLURM_JOB_ACCOUNT"),
    ("cpus-per-gpu", "SLURM_CPUS_PER_GPU"),
    ("cpus-per-task", "SLURM_CPUS_PER_TASK"),
    ("distribution", "SLURM_DISTRIBUTION"),
    ("gpus", "SLURM_GPUS"),
    ("gpus-per-node", "SLURM_GPUS_PER_NODE"),
    ("gpus-per-task", "SLURM_GPUS_PER_TASK"),
    ("ntasks-per-core", "SLURM_NTASKS_PER_CORE"),
    ("ntasks-per-node", "SLURM_NTASKS_PER_NODE"),
    ("partition", "SLURM_JOB_PARTITION"),
    ("qos", "SLURM_JOB_QOS"),
    ("threads-per-core", "SLURM_THREADS_PER_CORE"),
];

/// The flags of `stoa run` that replace `#SBATCH` lines. Amounts are quantities for each host.
#[derive(Clone, Debug, Default)]
pub(crate) struct AllocationFlags {
    pub(crate) nodes: Option<u32>,
    pub(crate) cpus: Option<String>,
    pub(crate) mem: Option<String>,
    /// `N` or `MODEL:N`.
    pub(crate) gpus: Option<String>,
    pub(crate) time: Option<Span>,
    pub(crate) has_parents: bool,
}

#[derive(Debug)]
pub(crate) struct Allocation {
    /// The flags, completed by the lines.
    pub(crate) flags: AllocationFlags,
    pub(crate) variables: BTreeMap<&'static str, String>,
}

impl Allocation {
    pub(crate) fn new(lines: &SbatchLines, flags: AllocationFlags) -> CliResult<Self> {
        let lines = &without_replaced(lines.clone(), &flags);
        check_unsupported(lines, &flags)?;
        let copied = COPIED
            .iter()
            .filter_map(|(option, name)| Some((*name, lines.text(option)?.to_owned())));
        let mut allocation = Self {
            flags,
            variables: copied.collect(),
        };

        let limit = lines.value("time", time_limit, "e.g. 90, 01:30:00 or 2-00:00:00")?;
        allocation.flags.time = allocation
            .flags
            .time
            .or(limit.filter(|limit| limit.ms() > 0));
        let tasks = allocation.set_tasks(lines)?;
        let gpus = allocation.set_gpus(lines, tasks)?;
        let cpus = allocation.set_cpus(lines, tasks, gpus)?;
        allocation.set_mem(lines, cpus, gpus)?;
        Ok(allocation)
    }

    /// Returns the variable that describes a request of this much memory.
    pub(crate) fn mem_variable(quantity: &str) -> Option<(&'static str, String)> {
        Some((
            MEM_OPTIONS[0].1,
            whole(quantity)?.div_ceil(1 << 20).to_string(),
        ))
    }

    /// Returns the variables that describe a request of this many CPUs on each host.
    pub(crate) fn cpu_variables(
        lines: SbatchLines,
        quantity: &str,
        nodes: Option<u32>,
    ) -> Vec<(&'static str, String)> {
        let flags = AllocationFlags {
            nodes,
            cpus: Some(quantity.to_owned()),
            ..AllocationFlags::default()
        };
        let lines = &without_replaced(lines, &flags);
        let mut allocation = Self {
            flags,
            variables: BTreeMap::new(),
        };
        // The lines were checked when the script was submitted.
        let tasks = allocation.set_tasks(lines).unwrap_or_default();
        match allocation.set_cpus(lines, tasks, 0) {
            Ok(_) => Vec::from_iter(allocation.variables),
            Err(_) => Vec::new(),
        }
    }

    fn nodes(&self) -> u32 {
        self.flags.nodes.unwrap_or(1)
    }

    /// Returns the number of tasks on each host, if the lines have one.
    fn set_tasks(&mut self, lines: &SbatchLines) -> CliResult<Option<u64>> {
        let per_node = count(lines, "ntasks-per-node")?;
        let tasks = match count(lines, "ntasks")? {
            Some(total) => Some(self.share(lines, "ntasks", total)?),
            None => per_node,
        };
        // Beside --ntasks, this is only a maximum.
        if per_node.is_some() && tasks > per_node {
            return Err(lines.error(
                "ntasks-per-node",
                "the tasks need more hosts than the job has; add the flag --nodes N",
            ));
        }
        if let Some(tasks) = tasks {
            let total = (tasks * u64::from(self.nodes())).to_string();
            self.variables
                .extend([("SLURM_NTASKS", total.clone()), ("SLURM_NPROCS", total)]);
            if self.flags.nodes.is_some() {
                // The member of a job on several hosts would otherwise get 1.
                self.variables
                    .entry("SLURM_NTASKS_PER_NODE")
                    .or_insert(tasks.to_string());
            }
        }
        Ok(tasks)
    }

    /// Returns the number of GPUs on each host.
    fn set_gpus(&mut self, lines: &SbatchLines, tasks: Option<u64>) -> CliResult<u64> {
        let mut requests = Vec::new();
        for option in GPU_OPTIONS {
            let Some(Some((model, count))) = lines.value(
                option,
                |text| parse_request(option, text),
                "GPUs, e.g. 2, a100:2, or gpu:2 for --gres",
            )?
            else {
                continue;
            };
            let count = match (option, tasks) {
                ("gpus", _) => self.share(lines, option, count.into())?,
                ("gpus-per-task", None) => {
                    return Err(lines.error(option, "it needs --ntasks or --ntasks-per-node"));
                }
                ("gpus-per-task", Some(tasks)) => tasks * u64::from(count),
                _ => count.into(),
            };
            if requests.iter().any(|(_, other)| *other != count) {
                return Err(lines.error(option, "another line requests another number of GPUs"));
            }
            requests.push((model, count));
        }
        if let Some((model, count)) = requests.into_iter().max().filter(|(_, count)| *count > 0) {
            self.flags.gpus =
                Some(model.map_or(count.to_string(), |model| format!("{model}:{count}")));
        } else if let Some(flag) = self.flags.gpus.as_ref().filter(|_| self.nodes() == 1) {
            self.variables.insert("SLURM_GPUS", flag.clone());
        }

        let count = self
            .flags
            .gpus
            .as_deref()
            .and_then(|text| whole(text.rsplit(':').next()?))
            .unwrap_or(0);
        if count > 0 {
            self.variables
                .insert("SLURM_GPUS_ON_NODE", count.to_string());
        }
        Ok(count)
    }

    /// Returns the number of CPUs on each host. Slurm has only whole ones.
    fn set_cpus(&mut self, lines: &SbatchLines, tasks: Option<u64>, gpus: u64) -> CliResult<u64> {
        let mut per_task = count(lines, "cpus-per-task")?;
        let per_gpu = count(lines, "cpus-per-gpu")?;
        if per_gpu.is_some() && (per_task.is_some() || gpus == 0) {
            return Err(lines.error(
                "cpus-per-gpu",
                "it needs GPUs, and excludes --cpus-per-task",
            ));
        }
        let least = tasks.unwrap_or(1);
        let cpus = if let Some(flag) = &self.flags.cpus {
            let cpus = whole(flag).unwrap_or(1).max(least);
            per_task = Some(cpus / least);
            self.variables
                .insert("SLURM_CPUS_PER_TASK", (cpus / least).to_string());
            cpus
        } else {
            // Slurm reserves for as many tasks as a host may get.
            let reserved = count(lines, "ntasks-per-node")?.unwrap_or(least);
            let cpus = per_gpu.map_or(reserved * per_task.unwrap_or(1), |each| {
                each.saturating_mul(gpus).max(least)
            });
            if tasks.or(per_task).or(per_gpu).is_some() {
                self.flags.cpus = Some(cpus.to_string());
            }
            cpus
        };
        self.variables.extend([
            ("SLURM_CPUS_ON_NODE", cpus.to_string()),
            ("SLURM_JOB_CPUS_PER_NODE", per_node(cpus, self.nodes())),
            (
                "SLURM_TASKS_PER_NODE",
                per_node(cpus / per_task.unwrap_or(1), self.nodes()),
            ),
        ]);
        Ok(cpus)
    }

    fn set_mem(&mut self, lines: &SbatchLines, cpus: u64, gpus: u64) -> CliResult {
        self.variables
            .extend(self.flags.mem.as_deref().and_then(Self::mem_variable));
        for ((option, name), units) in MEM_OPTIONS.into_iter().zip([1, cpus, gpus]) {
            let Some(kib) = lines.value(option, size_kib, "e.g. 500M or 4G")? else {
                continue;
            };
            if self.flags.mem.is_some() {
                return Err(lines.error(
                    option,
                    "--mem, --mem-per-cpu and --mem-per-gpu exclude each other",
                ));
            }
            if kib == 0 {
                return Err(lines.error(
                    option,
                    "a task cannot request all of a host's memory; add the flag --mem SIZE",
                ));
            }
            if units == 0 {
                return Err(lines.error(option, "it needs GPUs"));
            }
            self.flags.mem = Some(format!("{}Ki", kib.saturating_mul(units)));
            self.variables
                .insert(name, kib.div_ceil(1 << 10).to_string());
        }
        Ok(())
    }

    /// Returns each host's part of a total for the whole job.
    fn share(&self, lines: &SbatchLines, option: &str, total: u64) -> CliResult<u64> {
        let nodes = u64::from(self.nodes());
        if !total.is_multiple_of(nodes) {
            return Err(lines.error(
                option,
                &format!("it is for the whole job, and must be a multiple of its {nodes} hosts"),
            ));
        }
        Ok(total / nodes)
    }
}

fn without_replaced(mut lines: SbatchLines, flags: &AllocationFlags) -> SbatchLines {
    let replaced: [(bool, &[&str]); 6] = [
        (flags.nodes.is_some(), &["nodes"]),
        (
            flags.cpus.is_some(),
            &["cpus-per-task", "cpus-per-gpu", "exclusive"],
        ),
        (flags.mem.is_some(), &MEM_OPTIONS.map(|(option, _)| option)),
        (flags.gpus.is_some(), &GPU_OPTIONS),
        (flags.time.is_some(), &["time"]),
        (flags.has_parents, &["dependency"]),
    ];
    for (is_given, options) in replaced {
        if is_given {
            lines.remove(options);
        }
    }
    lines
}

/// Refuses the options of which a task has only Slurm's default.
fn check_unsupported(lines: &SbatchLines, flags: &AllocationFlags) -> CliResult {
    let refuse = |option, defaults: &[&str], problem| match lines.text(option) {
        Some(value) if !defaults.contains(&value) => Err(lines.error(option, problem)),
        Some(_) | None => Ok(()),
    };
    refuse(
        "nodes",
        &["1", "1-1"],
        "Slurm runs the script on the first host only; add the flag --nodes N to run it on each",
    )?;
    let is_by_index = lines
        .text("dependency")
        .is_some_and(|text| text.to_ascii_lowercase().contains("aftercorr"));
    let remedy = if is_by_index {
        "add the flag --after-each NAME, which replaces it"
    } else {
        "add the flag --after NAME, which replaces it"
    };
    refuse("dependency", &[], remedy)?;
    refuse("begin", &["now"], "the start cannot be delayed; remove it")?;
    refuse(
        "input",
        &["none", "/dev/null"],
        "a script has no input; replace it with the command `exec <FILE`",
    )?;
    // Without a number, the script counts on all CPUs of a host.
    if flags.cpus.is_none()
        && lines
            .last_of(&["cpus-per-task", "ntasks", "ntasks-per-node"])
            .is_none()
    {
        refuse(
            "exclusive",
            &[],
            "a task cannot request a whole host; add the flag --cpus N",
        )?;
    }
    Ok(())
}

/// Parses a request for GPUs. Of generic resources, only GPUs can be requested.
fn parse_request<'a>(option: &str, text: &'a str) -> Option<Option<(Option<&'a str>, u32)>> {
    match (option, text.split(':').next()?) {
        ("gres", "none") => Some(None),
        ("gres", kind) if kind != "gpu" => None,
        _ => parse_gpus(text).map(Some),
    }
}

fn count(lines: &SbatchLines, option: &str) -> CliResult<Option<u64>> {
    Ok(lines
        .value(option, parse_count, "a positive number")?
        .map(u64::from))
}

fn whole(quantity: &str) -> Option<u64> {
    quantity.parse().ok().map(Milli::ceil)
}
