//! Google's cluster traces of 2011 and 2019 (github.com/google/cluster-data). A row is an event in
//! the life of a task or host, at a time in µs.
//!
//! Amounts are fractions of the largest host, which is taken to have 64 CPUs and 256Gi.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use stoa_controllers::model::ObjectKey;

use super::super::job::JobTemplate;
use super::super::plan::{ReplayPlan, agent, object};
use super::TraceFormat;
use super::cell::{TraceCell, TraceRow};
use super::layout::ColumnContent::{Number, NumberOrEmpty};
use super::layout::{TraceColumn, TraceLayout};
use super::records::{HOST_MEM_MIB, TraceRecords, resources};

/// Millicores of the largest host.
const HOST_CPUS_MILLI: f64 = 64_000.0;

/// Timestamps from this value on mean "after the end of the trace".
const AFTER_TRACE_US: u64 = 1 << 62;

/// The pools that tasks are charged to, with their priorities.
const POOLS: [(&str, i32); 3] = [("production", 2), ("batch", 1), ("free", 0)];

pub(super) const TASKS_2011: TraceLayout = TraceLayout {
    format: TraceFormat::Google2011,
    name: "Google's task_events",
    widths: Some(11..=13),
    columns: &[
        TraceColumn(0, Number, "time timestamp"),
        TraceColumn(2, Number, "job_id job"),
        TraceColumn(3, Number, "task_index index task"),
        TraceColumn(5, Number, "event_type event"),
        TraceColumn(8, NumberOrEmpty, "priority"),
        TraceColumn(9, NumberOrEmpty, "cpu_request cpus cpu"),
        TraceColumn(
            10,
            NumberOrEmpty,
            "memory_request mem_request memory mem ram",
        ),
    ],
    parse: |records, row| {
        use TaskEventKind::{Ended, Evicted, Other, Scheduled, Submitted};
        let kinds = [
            Submitted, Scheduled, Evicted, Ended, Ended, Ended, Ended, Other, Other,
        ];
        parse_task(records, row, &kinds, [9, 2, 0])
    },
};

pub(super) const TASKS_2019: TraceLayout = TraceLayout {
    format: TraceFormat::Google2019,
    name: "Google's instance_events",
    widths: None,
    columns: &[
        TraceColumn(0, Number, "time"),
        TraceColumn(0, Number, "collection_id"),
        TraceColumn(0, Number, "instance_index"),
        TraceColumn(0, Number, "type"),
        TraceColumn(0, NumberOrEmpty, "priority"),
        TraceColumn(0, NumberOrEmpty, "resource_request.cpus cpus"),
        TraceColumn(0, NumberOrEmpty, "resource_request.memory memory"),
    ],
    parse: |records, row| {
        use TaskEventKind::{Ended, Evicted, Other, Scheduled, Submitted};
        let kinds = [
            Submitted, Other, Other, Scheduled, Evicted, Ended, Ended, Ended, Ended, Other, Other,
        ];
        parse_task(records, row, &kinds, [120, 100, 0])
    },
};

pub(super) const HOSTS_2011: TraceLayout = TraceLayout {
    format: TraceFormat::Google2011,
    name: "Google's machine_events of 2011",
    widths: Some(6..=6),
    columns: &[
        TraceColumn(0, Number, "time timestamp"),
        TraceColumn(1, Number, "machine_id host"),
        TraceColumn(2, Number, "event_type event"),
        TraceColumn(4, NumberOrEmpty, "cpus cpu"),
        TraceColumn(5, NumberOrEmpty, "memory mem"),
    ],
    // The events are add, remove and update.
    parse: |records, row| parse_host(records, row, &[true, false, true]),
};

pub(super) const HOSTS_2019: TraceLayout = TraceLayout {
    format: TraceFormat::Google2019,
    name: "Google's machine_events of 2019",
    widths: None,
    columns: &[
        TraceColumn(0, Number, "time"),
        TraceColumn(0, Number, "machine_id"),
        TraceColumn(0, Number, "type"),
        TraceColumn(0, NumberOrEmpty, "capacity.cpus cpus"),
        TraceColumn(0, NumberOrEmpty, "capacity.memory memory"),
    ],
    // The events are unknown, add, remove and update.
    parse: |records, row| parse_host(records, row, &[true, true, false, true]),
};

/// The type of a task event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TaskEventKind {
    Submitted,
    Scheduled,
    Evicted,
    Ended,
    Other,
}

/// The progress through the task events.
#[derive(Debug, Default)]
pub(super) struct GoogleTasks {
    /// Each unfinished task's index among the jobs, and the start of its current run in µs.
    unfinished: BTreeMap<(u64, u64), (usize, Option<u64>)>,
    /// The time of the previous row.
    previous_us: Option<u64>,
}

impl GoogleTasks {
    pub(super) const fn is_empty(&self) -> bool {
        self.previous_us.is_none()
    }
}

/// Parses a task event. `kinds` has the meaning of each event code, and `bands` has the lowest
/// priority of each of the [`POOLS`].
fn parse_task(
    records: &mut TraceRecords,
    row: &TraceRow<'_>,
    kinds: &[TaskEventKind],
    bands: [u32; 3],
) -> Result<(), String> {
    let [time, job, index, event, priority, cpus, mem] = row.cells();
    let at_us = time.whole()?;
    let id = (job.whole()?, index.whole()?);
    let kind = decode(event, kinds)?;
    let size = size(cpus, mem)?;
    let priority = priority.present().map(TraceCell::count).transpose()?;
    if at_us >= AFTER_TRACE_US {
        records.note(
            "rows left out because they are after the end of the trace",
            1,
        );
        return Ok(());
    }
    if records.google.previous_us.replace(at_us) > Some(at_us) {
        records.note(
            "rows out of order, which can distort run times (sort by time)",
            1,
        );
    }
    match (kind, records.google.unfinished.get_mut(&id)) {
        (TaskEventKind::Submitted, None) => match priority.zip(size) {
            Some(request) => submit(records, id, at_us, request, bands),
            None => records.note("tasks left out because they have no priority or request", 1),
        },
        (_, None) => records.note("rows left out because their task was not read", 1),
        // A resubmission after an eviction is the same task.
        (TaskEventKind::Submitted | TaskEventKind::Other, Some(_)) => {}
        (TaskEventKind::Scheduled, Some((_, since_us))) => *since_us = Some(at_us),
        (TaskEventKind::Evicted, Some((_, since_us))) => *since_us = None,
        (TaskEventKind::Ended, Some(&mut (at, since_us))) => {
            records.google.unfinished.remove(&id);
            // A task that was cancelled before it ran has a duration of zero.
            let elapsed_us = since_us.map_or(0, |since_us| at_us.saturating_sub(since_us));
            records.jobs[at].duration_ms = Some(elapsed_us.div_ceil(1_000));
        }
    }
    Ok(())
}

fn submit(
    records: &mut TraceRecords,
    id: (u64, u64),
    at_us: u64,
    (priority, size): (u32, Value),
    bands: [u32; 3],
) {
    if records.admit(1) == 0 {
        return;
    }
    let (pool, _) = POOLS[bands.iter().filter(|lowest| priority < **lowest).count()];
    let template = records.share(JobTemplate {
        class: format!("priority {priority}").into(),
        spec: json!({ "framework": pool, "priority": priority, "resources": size }),
        ..JobTemplate::default()
    });
    let at = records.jobs.len();
    records.google.unfinished.insert(id, (at, None));
    records.add_job(&format!("{}-{}", id.0, id.1), at_us / 1_000, None, template);
}

/// Parses a host event. `exists` says for each event code whether the host exists afterwards.
fn parse_host(
    records: &mut TraceRecords,
    row: &TraceRow<'_>,
    exists: &[bool],
) -> Result<(), String> {
    let [time, id, event, cpus, mem] = row.cells();
    let at_us = time.whole()?;
    let name = format!("m{}", id.whole()?);
    let exists = decode(event, exists)?;
    let size = size(cpus, mem)?;
    if at_us >= AFTER_TRACE_US {
        records.note(
            "rows left out because they are after the end of the trace",
            1,
        );
    } else if exists && size.is_none() {
        records.note("host events left out because they have no capacity", 1);
    } else {
        let agent = if exists {
            size.map(|size| agent(&name, &json!({}), &size))
        } else {
            None
        };
        records
            .host_events
            .push((at_us / 1_000, ObjectKey::new("", &name), agent));
    }
    Ok(())
}

/// Returns the meaning of an event code.
fn decode<T: Copy>(event: TraceCell<'_>, meanings: &[T]) -> Result<T, String> {
    let meaning = usize::try_from(event.whole()?)
        .ok()
        .and_then(|code| meanings.get(code));
    let expected = || event.error(&format!("from 0 to {}", meanings.len() - 1));
    meaning.copied().ok_or_else(expected)
}

/// Returns the resource list, or `None` if the trace lacks one of the amounts.
fn size(cpus: TraceCell<'_>, mem: TraceCell<'_>) -> Result<Option<Value>, String> {
    let cpus = cpus
        .present()
        .map(|it| it.scaled(HOST_CPUS_MILLI))
        .transpose()?;
    let mem = mem
        .present()
        .map(|it| it.scaled(HOST_MEM_MIB))
        .transpose()?;
    Ok(cpus.zip(mem).map(|(cpus, mem)| resources(cpus, mem)))
}

/// Drops the tasks that never ran, and adds the pools that the plan does not define.
pub(super) fn finish(records: &mut TraceRecords, plan: &mut ReplayPlan) {
    let before = records.jobs.len();
    records.jobs.retain(|job| job.duration_ms != Some(0));
    records.note(
        "tasks left out because they ended before they ran",
        before - records.jobs.len(),
    );
    let known = plan.keys("resourcepools");
    for (name, priority) in POOLS {
        let key = ObjectKey::new("", name);
        if !known.contains(&key) {
            let spec = json!({ "policy": "Priority", "priority": priority });
            plan.objects
                .push(("resourcepools", object("ResourcePool", &key, &spec)));
        }
    }
}
