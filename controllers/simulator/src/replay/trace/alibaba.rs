//! Alibaba's cluster traces of 2017 and 2018, and its GPU trace of 2023
//! (github.com/alibaba/clusterdata). A row is a task or a host. Times are in seconds.

use std::sync::Arc;

use serde_json::{Value, json};

use super::super::job::JobTemplate;
use super::super::plan::agent;
use super::TraceFormat;
use super::cell::{TraceCell, TraceRow};
use super::layout::ColumnContent::{Identifier, Number, NumberOrEmpty, Optional, Word};
use super::layout::{TraceColumn, TraceLayout};
use super::records::{HOST_MEM_MIB, TraceRecords, resources};

/// The traces count whole seconds, so a task may start and end in the same one.
const RUN_MS_MIN: u64 = 1_000;

/// The states of a batch task. Only in the first two has it run to its end.
const STATES: [&str; 7] = [
    "Terminated",
    "Failed",
    "Ready",
    "Waiting",
    "Running",
    "Cancelled",
    "Interrupted",
];

pub(super) const TASKS_2018: TraceLayout = TraceLayout {
    format: TraceFormat::Alibaba2018,
    name: "Alibaba's batch_task of 2018",
    widths: Some(9..=9),
    columns: &[
        TraceColumn(2, Identifier, "job_name"),
        TraceColumn(0, Identifier, "task_name"),
        TraceColumn(1, NumberOrEmpty, "instance_num inst_num"),
        TraceColumn(4, Word, "status"),
        TraceColumn(5, Number, "start_time"),
        TraceColumn(6, NumberOrEmpty, "end_time"),
        TraceColumn(7, NumberOrEmpty, "plan_cpu"),
        TraceColumn(8, NumberOrEmpty, "plan_mem"),
        TraceColumn(3, Optional, "task_type"),
    ],
    parse: |records, row| parse_batch_task(records, row, HOST_MEM_MIB / 100.0),
};

pub(super) const TASKS_2017: TraceLayout = TraceLayout {
    format: TraceFormat::Alibaba2017,
    name: "Alibaba's batch_task of 2017",
    widths: Some(8..=8),
    columns: &[
        TraceColumn(2, Number, "job_id"),
        TraceColumn(3, Number, "task_id"),
        TraceColumn(4, NumberOrEmpty, "instance_num"),
        TraceColumn(5, Word, "status"),
        TraceColumn(0, Number, "create_timestamp task_create_time"),
        TraceColumn(1, NumberOrEmpty, "modify_timestamp task_end_time"),
        TraceColumn(6, NumberOrEmpty, "plan_cpu"),
        TraceColumn(7, NumberOrEmpty, "plan_mem"),
    ],
    parse: |records, row| parse_batch_task(records, row, HOST_MEM_MIB),
};

pub(super) const GPU_TASKS: TraceLayout = TraceLayout {
    format: TraceFormat::AlibabaGpu,
    name: "Alibaba's openb_pod_list",
    widths: Some(11..=11),
    columns: &[
        TraceColumn(0, Word, "name"),
        TraceColumn(1, Number, "cpu_milli"),
        TraceColumn(2, Number, "memory_mib"),
        TraceColumn(3, Number, "num_gpu"),
        TraceColumn(5, Optional, "gpu_spec"),
        TraceColumn(6, Word, "qos"),
        TraceColumn(8, Number, "creation_time"),
        TraceColumn(9, NumberOrEmpty, "deletion_time"),
        TraceColumn(10, NumberOrEmpty, "scheduled_time"),
    ],
    parse: parse_pod,
};

pub(super) const HOSTS_2018: TraceLayout = TraceLayout {
    format: TraceFormat::Alibaba2018,
    name: "Alibaba's machine_meta",
    widths: Some(7..=7),
    columns: &[
        TraceColumn(0, Identifier, "machine_id"),
        TraceColumn(4, NumberOrEmpty, "cpu_num"),
        TraceColumn(5, NumberOrEmpty, "mem_size"),
        TraceColumn(6, Word, "status"),
    ],
    parse: |records, row| parse_batch_host(records, row, HOST_MEM_MIB / 100.0),
};

pub(super) const HOSTS_2017: TraceLayout = TraceLayout {
    format: TraceFormat::Alibaba2017,
    name: "Alibaba's server_event",
    widths: Some(7..=7),
    columns: &[
        TraceColumn(1, Number, "machine_id"),
        TraceColumn(4, NumberOrEmpty, "capacity_cpu number_of_cpus cpus cpu"),
        TraceColumn(
            5,
            NumberOrEmpty,
            "capacity_memory normalized_memory memory mem",
        ),
        TraceColumn(2, Word, "event_type event"),
    ],
    parse: |records, row| {
        let [_, _, _, event] = row.cells();
        if event.one_of(&["add", "softerror", "harderror"])? == "add" {
            return parse_batch_host(records, row, HOST_MEM_MIB);
        }
        records.note(
            "host errors left out because the trace has no recoveries",
            1,
        );
        Ok(())
    },
};

pub(super) const GPU_HOSTS: TraceLayout = TraceLayout {
    format: TraceFormat::AlibabaGpu,
    name: "Alibaba's openb_node_list",
    widths: Some(5..=5),
    columns: &[
        TraceColumn(0, Word, "sn"),
        TraceColumn(1, Number, "cpu_milli"),
        TraceColumn(2, Number, "memory_mib"),
        TraceColumn(3, Number, "gpu"),
        TraceColumn(4, Optional, "model"),
    ],
    parse: |records, row| {
        let [name, cpus, mem, gpus, model] = row.cells();
        let spec = model
            .present()
            .map(|model| json!({ "attributes": { "model": model.text } }));
        let size = size_with_gpus(cpus, mem, gpus)?;
        add_agent(
            records,
            name.identifier()?,
            &spec.unwrap_or(json!({})),
            &size,
        );
        Ok(())
    },
};

/// Parses a batch task, and adds one task for each of its instances. A memory of 1 in the trace is
/// `mem_mib`.
fn parse_batch_task(
    records: &mut TraceRecords,
    row: &TraceRow<'_>,
    mem_mib: f64,
) -> Result<(), String> {
    let [
        job,
        task,
        instances,
        status,
        start,
        end,
        cpus,
        mem,
        task_type,
    ] = row.cells();
    let name = format!("{}-{}", job.identifier()?, task.identifier()?);
    let has_ended = STATES[..2].contains(&status.one_of(&STATES)?);
    let instances = instances.present().map(TraceCell::count).transpose()?;
    // A CPU is 100.
    let size = size(cpus, 10.0, mem, mem_mib)?;
    let end_ms = end.present().map(time_ms).transpose()?.flatten();
    let times = time_ms(start)?.zip(end_ms);
    let Some((start_ms, end_ms)) = times.filter(|(start, end)| has_ended && start <= end) else {
        records.note(
            "rows left out because the task did not run from start to end in the trace",
            1,
        );
        return Ok(());
    };
    let Some((instances, size)) = instances.filter(|count| *count > 0).zip(size) else {
        records.note(
            "rows left out because the task has no instances or request",
            1,
        );
        return Ok(());
    };
    let pool = match task_type.present() {
        Some(task_type) => format!("type-{}", task_type.identifier()?),
        None => "batch".to_owned(),
    };
    let count = records.admit(usize::try_from(instances).unwrap_or(usize::MAX));
    if count > 0 {
        let template = records.share(template(&pool, &size));
        let run_ms = Some((end_ms - start_ms).max(RUN_MS_MIN));
        for number in 1..=count {
            records.add_job(
                &format!("{name}-{number}"),
                start_ms,
                run_ms,
                Arc::clone(&template),
            );
        }
    }
    Ok(())
}

/// Parses a pod. One that shares a GPU gets a whole one, because agents do not divide GPUs.
fn parse_pod(records: &mut TraceRecords, row: &TraceRow<'_>) -> Result<(), String> {
    let [
        name,
        cpus,
        mem,
        gpus,
        models,
        qos,
        created,
        deleted,
        scheduled,
    ] = row.cells();
    let name = name.identifier()?;
    let at_ms = created.seconds_as_ms()?;
    let mut template = template(&qos.identifier()?, &size_with_gpus(cpus, mem, gpus)?);
    if let Some(models) = models.present() {
        let models: Vec<&str> = models.text.split('|').collect();
        template.spec["constraints"] =
            json!([{ "attribute": "model", "operator": "In", "values": models }]);
    }
    let end_ms = deleted
        .present()
        .map(TraceCell::seconds_as_ms)
        .transpose()?;
    let Some(start_ms) = scheduled
        .present()
        .map(TraceCell::seconds_as_ms)
        .transpose()?
    else {
        records.note("rows left out because the pod was never scheduled", 1);
        return Ok(());
    };
    if end_ms.is_some_and(|end_ms| end_ms < start_ms) {
        return Err(deleted.error("scheduled_time or later"));
    }
    if records.admit(1) > 0 {
        let run_ms = end_ms.map(|end_ms| (end_ms - start_ms).max(RUN_MS_MIN));
        let template = records.share(template);
        records.add_job(&name, at_ms, run_ms, template);
    }
    Ok(())
}

fn parse_batch_host(
    records: &mut TraceRecords,
    row: &TraceRow<'_>,
    mem_mib: f64,
) -> Result<(), String> {
    let [name, cpus, mem] = row.cells();
    match size(cpus, 1_000.0, mem, mem_mib)? {
        Some(size) => add_agent(records, name.identifier()?, &json!({}), &size),
        None => records.note("host events left out because they have no capacity", 1),
    }
    Ok(())
}

fn add_agent(records: &mut TraceRecords, name: String, spec: &Value, size: &Value) {
    let is_known = records.agents.contains_key(&name);
    records.note(
        "rows left out because they repeat a host",
        usize::from(is_known),
    );
    records
        .agents
        .entry(name)
        .or_insert_with_key(|name| agent(name, spec, size));
}

fn template(pool: &str, size: &Value) -> JobTemplate {
    JobTemplate {
        class: pool.into(),
        spec: json!({ "framework": pool, "resources": size }),
        ..JobTemplate::default()
    }
}

/// Returns a time, or `None` for a negative one, which means "before the trace".
fn time_ms(time: TraceCell<'_>) -> Result<Option<u64>, String> {
    (time.number()? >= 0.0)
        .then(|| time.seconds_as_ms())
        .transpose()
}

/// Returns the resource list, or `None` if the trace lacks one of the amounts.
fn size(
    cpus: TraceCell<'_>,
    cpus_milli: f64,
    mem: TraceCell<'_>,
    mem_mib: f64,
) -> Result<Option<Value>, String> {
    let cpus = cpus.known().map(|it| it.scaled(cpus_milli)).transpose()?;
    let mem = mem.known().map(|it| it.scaled(mem_mib)).transpose()?;
    Ok(cpus.zip(mem).map(|(cpus, mem)| resources(cpus, mem)))
}

fn size_with_gpus(
    cpus: TraceCell<'_>,
    mem: TraceCell<'_>,
    gpus: TraceCell<'_>,
) -> Result<Value, String> {
    let mut size = resources(cpus.count()?, mem.count()?);
    let gpus = gpus.count()?;
    if gpus > 0 {
        size["gpus"] = json!(gpus);
    }
    Ok(size)
}
