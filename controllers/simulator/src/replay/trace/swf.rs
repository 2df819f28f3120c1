//! The Standard Workload Format of the Parallel Workloads Archive. A row is a parallel job. Times
//! are in seconds, and -1 is an unknown value. Comments above the rows give the cluster's size.

use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::duration::Span;
use stoa_manifests::resources::ResourceList;

use super::super::job::{GANG_SIZE_MAX, JobTemplate};
use super::super::plan::{ReplayPlan, agent};
use super::TraceFormat;
use super::cell::{TraceCell, TraceRow};
use super::layout::ColumnContent::{Number, NumberOrEmpty, Optional};
use super::layout::{TraceColumn, TraceLayout};
use super::records::TraceRecords;

pub(super) const JOBS: TraceLayout = TraceLayout {
    format: TraceFormat::Swf,
    name: "SWF log",
    widths: Some(18..=18),
    columns: &[
        TraceColumn(0, Number, "job_number job_id job"),
        TraceColumn(1, Number, "submit_time submission_time submit"),
        TraceColumn(3, NumberOrEmpty, "run_time execution_time run"),
        TraceColumn(
            4,
            NumberOrEmpty,
            "allocated_cpus allocated_procs allocatedprocessors \
             numberofallocatedprocessors proc_alloc num_procs procs cpus",
        ),
        TraceColumn(
            7,
            Optional,
            "requested_cpus requested_procs requestedprocessors requestednumberofprocessors \
             proc_req req_procs",
        ),
        TraceColumn(8, Optional, "requested_time req_time user_est"),
        TraceColumn(10, Optional, "status"),
        TraceColumn(11, Optional, "user_id user uid"),
        TraceColumn(12, Optional, "group_id group gid"),
    ],
    parse: parse_job,
};

/// The jobs of a log. They become tasks once the agents are known.
#[derive(Debug, Default)]
pub(super) struct SwfLog {
    cpus: Option<u32>,
    nodes: Option<u32>,
    jobs: Vec<SwfJob>,
}

#[derive(Debug)]
struct SwfJob {
    number: u64,
    at_ms: u64,
    run_ms: u64,
    requested_ms: Option<u64>,
    cpus: u32,
    pool: String,
}

impl SwfLog {
    /// Reads the cluster's size from a comment such as `; MaxProcs: 128`.
    pub(super) fn parse_comment(&mut self, line: &str) {
        let Some((label, value)) = line.split_once(':') else {
            return;
        };
        let is_padding = |c: char| c.is_whitespace() || ";,\"".contains(c);
        let value = value.trim_matches(is_padding).split_whitespace().next();
        let count = value
            .and_then(|it| it.parse().ok())
            .filter(|count| *count > 0);
        match label.trim_matches(is_padding) {
            "MaxProcs" => self.cpus = count,
            "MaxNodes" => self.nodes = count,
            _other => {}
        }
    }

    /// Adds the cluster of the comments to the plan, and returns the CPUs of one agent. Nodes are
    /// merged until a gang can span all agents.
    fn add_agents(&self, plan: &mut ReplayPlan) -> Option<u32> {
        let total = self.cpus.or(self.nodes)?;
        let nodes = self.nodes.unwrap_or(1);
        let size = total
            .div_ceil(nodes)
            .saturating_mul(nodes.div_ceil(GANG_SIZE_MAX));
        for index in 0..total.div_ceil(size) {
            let resources = json!({ "cpus": size.min(total - index * size) });
            let agent = agent(&format!("node-{}", index + 1), &json!({}), &resources);
            plan.objects.push(("agents", agent));
        }
        Some(size)
    }
}

impl SwfJob {
    /// Splits the job into tasks of `agent_cpus`, or larger ones if a gang cannot have that many.
    /// The last task has the remainder.
    fn template(&self, agent_cpus: u32) -> JobTemplate {
        let each = agent_cpus
            .max(self.cpus.div_ceil(GANG_SIZE_MAX))
            .min(self.cpus);
        let count = self.cpus.div_ceil(each);
        let rest = self.cpus % each;
        let mut spec = json!({ "framework": self.pool, "resources": { "cpus": each } });
        if let Some(ms) = self.requested_ms {
            spec["expectedDuration"] = json!(Span::from_ms(ms));
        }
        JobTemplate {
            class: format!("cpus<={}", u64::from(self.cpus).next_power_of_two()).into(),
            spec,
            gang_size: if count > 1 { count } else { 0 },
            last_member_resources: (rest > 0).then(|| json!({ "cpus": rest })),
            ..JobTemplate::default()
        }
    }
}

fn parse_job(records: &mut TraceRecords, row: &TraceRow<'_>) -> Result<(), String> {
    let [
        number,
        submit,
        run,
        allocated,
        requested,
        limit,
        status,
        user,
        group,
    ] = row.cells();
    let count = |cell: TraceCell<'_>| cell.known().map(TraceCell::count).transpose();
    let time_ms = |cell: TraceCell<'_>| cell.known().map(TraceCell::seconds_as_ms).transpose();
    let number = number.whole()?;
    let at_ms = time_ms(submit)?;
    let run_ms = time_ms(run)?.filter(|ms| *ms > 0);
    let requested_ms = time_ms(limit)?.filter(|ms| *ms > 0);
    let cpus = [count(allocated)?, count(requested)?];
    let cpus = cpus.into_iter().flatten().find(|cpus| *cpus > 0);
    let pool = match (user.known(), group.known()) {
        (Some(user), _) => format!("user-{}", user.identifier()?),
        (None, Some(group)) => format!("group-{}", group.identifier()?),
        (None, None) => "unknown".to_owned(),
    };
    // A job that was swapped out has a row for each part, besides the row for the whole job.
    if matches!(count(status)?, Some(2..=4)) {
        records.note("rows left out because they are parts of another job", 1);
    } else if let Some(at_ms) = at_ms
        && let Some(run_ms) = run_ms
        && let Some(cpus) = cpus
    {
        if records.admit(1) > 0 {
            records.swf.jobs.push(SwfJob {
                number,
                at_ms,
                run_ms,
                requested_ms,
                cpus,
                pool,
            });
        }
    } else {
        records.note(
            "jobs left out because they have no submit time, run time or CPUs",
            1,
        );
    }
    Ok(())
}

/// Turns the jobs into tasks and gangs that fit the plan's agents. If the plan has none, adds those
/// that the log's comments describe.
pub(super) fn finish(records: &mut TraceRecords, plan: &mut ReplayPlan) {
    let log = std::mem::take(&mut records.swf);
    if log.jobs.is_empty() {
        return;
    }
    let smallest = agent_cpus(plan).min();
    let size = smallest.or_else(|| log.add_agents(plan)).unwrap_or(1);
    let total: u64 = agent_cpus(plan).map(u64::from).sum();
    let largest = agent_cpus(plan).max().unwrap_or(0);
    let cpus_max = total.min(u64::from(largest) * u64::from(GANG_SIZE_MAX));
    for job in &log.jobs {
        if total > 0 && u64::from(job.cpus) > cpus_max {
            records.note(
                "jobs that never start because they are too large for the agents",
                1,
            );
        }
        let template = records.share(job.template(size));
        records.add_job(
            &format!("job-{}", job.number),
            job.at_ms,
            Some(job.run_ms),
            template,
        );
    }
}

/// Returns the whole CPUs of each agent that has any.
fn agent_cpus(plan: &ReplayPlan) -> impl Iterator<Item = u32> {
    let cpus = plan.agents().filter_map(|agent| {
        let list = codec::from_value::<ResourceList>(&agent["status"]["allocatable"]).ok()?;
        u32::try_from(list.exact().ok()?.get("cpus").floor()).ok()
    });
    cpus.filter(|cpus| *cpus > 0)
}
