//! Parses one row of a trace table, as CSV or JSON.

use serde_json::{Value, json};

use super::{CPUS, MEM_MIB};

/// Timestamps from this value on mean "after the end of the trace".
pub(super) const AFTER_TRACE_US: u64 = 1 << 62;

/// The resources of a task or host, in millicores and MiB.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TraceResources {
    cpus_milli: u32,
    mem_mib: u32,
}

impl TraceResources {
    /// Converts CPU and memory, given as fractions of the largest host, to absolute amounts.
    /// Callers pass zero for a missing value.
    fn from_fractions(cpus: f64, mem: f64) -> Self {
        Self {
            cpus_milli: round_to_u32(cpus * CPUS * 1_000.0),
            mem_mib: round_to_u32(mem * MEM_MIB),
        }
    }

    pub(super) fn resources(self) -> Value {
        json!({ "cpus": format!("{}m", self.cpus_milli), "mem": format!("{}Mi", self.mem_mib) })
    }
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the value is clamped first, and rounding is irrelevant for a trace"
)]
fn round_to_u32(amount: f64) -> u32 {
    amount.clamp(0.0, f64::from(u32::MAX)).round() as u32
}

/// The type of a task event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TaskEventKind {
    Submitted,
    Scheduled,
    Evicted,
    Ended,
    Other,
}

/// A row of the task table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct TaskTraceRow {
    pub(super) at_us: u64,
    pub(super) kind: TaskEventKind,
    pub(super) job: u64,
    pub(super) index: u64,
    pub(super) priority: i32,
    pub(super) size: TraceResources,
    /// Whether the row uses the 2019 priority range (up to 450) instead of that of 2011 (up to 11).
    is_2019_format: bool,
}

impl TaskTraceRow {
    pub(super) fn parse(line: &str) -> Result<Self, String> {
        let line = line.trim();
        if line.starts_with('{') {
            let row = parse_json(line)?;
            let size = &row["resource_request"];
            return Ok(Self {
                at_us: json_integer(&row["time"], "time")?,
                kind: match json_integer(&row["type"], "type")? {
                    0 => TaskEventKind::Submitted,
                    3 => TaskEventKind::Scheduled,
                    4 => TaskEventKind::Evicted,
                    5..=8 => TaskEventKind::Ended,
                    _other => TaskEventKind::Other,
                },
                job: json_integer(&row["collection_id"], "collection_id")?,
                index: json_integer(&row["instance_index"], "instance_index")?,
                priority: saturate_to_i32(json_integer(&row["priority"], "priority").unwrap_or(0)),
                size: TraceResources::from_fractions(
                    json_fraction(&size["cpus"]),
                    json_fraction(&size["memory"]),
                ),
                is_2019_format: true,
            });
        }
        let columns: Vec<&str> = line.split(',').collect();
        let [at, _, job, index, _, event, _, _, priority, cpus, mem, ..] = columns.as_slice()
        else {
            let count = columns.len();
            return Err(format!(
                "{count} columns; a line of task_events has 13: time, missing, job, index, host, \
                 event, ..."
            ));
        };
        Ok(Self {
            at_us: csv_integer(at, "the time")?,
            kind: match csv_integer(event, "the event")? {
                0 => TaskEventKind::Submitted,
                1 => TaskEventKind::Scheduled,
                2 => TaskEventKind::Evicted,
                3..=6 => TaskEventKind::Ended,
                _other => TaskEventKind::Other,
            },
            job: csv_integer(job, "the job")?,
            index: csv_integer(index, "the index")?,
            priority: saturate_to_i32(csv_integer(priority, "the priority").unwrap_or(0)),
            size: TraceResources::from_fractions(csv_fraction(cpus), csv_fraction(mem)),
            is_2019_format: false,
        })
    }

    /// Returns the pool for the task, by Google's priority bands.
    pub(super) fn pool(&self) -> &'static str {
        let (batch, production) = if self.is_2019_format {
            (100, 120)
        } else {
            (2, 9)
        };
        match self.priority {
            priority if priority >= production => "production",
            priority if priority >= batch => "batch",
            _lower => "free",
        }
    }
}

/// The type of a host event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HostEventKind {
    Added,
    Removed,
    Updated,
}

/// A row of the host table.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct HostTraceRow {
    pub(super) at_us: u64,
    pub(super) id: u64,
    pub(super) change: HostEventKind,
    pub(super) size: TraceResources,
}

impl HostTraceRow {
    pub(super) fn parse(line: &str) -> Result<Self, String> {
        let line = line.trim();
        if line.starts_with('{') {
            let row = parse_json(line)?;
            let size = &row["capacity"];
            return Ok(Self {
                at_us: json_integer(&row["time"], "time")?,
                id: json_integer(&row["machine_id"], "machine_id")?,
                change: match json_integer(&row["type"], "type")? {
                    1 => HostEventKind::Added,
                    2 => HostEventKind::Removed,
                    _other => HostEventKind::Updated,
                },
                size: TraceResources::from_fractions(
                    json_fraction(&size["cpus"]),
                    json_fraction(&size["memory"]),
                ),
            });
        }
        let columns: Vec<&str> = line.split(',').collect();
        let [at, id, event, _, cpus, mem] = columns.as_slice() else {
            let count = columns.len();
            return Err(format!(
                "{count} columns; a line of machine_events has 6: time, host, event, platform, \
                 cpus, memory"
            ));
        };
        Ok(Self {
            at_us: csv_integer(at, "the time")?,
            id: csv_integer(id, "the host")?,
            change: match csv_integer(event, "the event")? {
                0 => HostEventKind::Added,
                1 => HostEventKind::Removed,
                _other => HostEventKind::Updated,
            },
            size: TraceResources::from_fractions(csv_fraction(cpus), csv_fraction(mem)),
        })
    }
}

fn parse_json(line: &str) -> Result<Value, String> {
    serde_json::from_str(line).map_err(|error| format!("invalid JSON: {error}"))
}

/// Parses an integer from a JSON number or string. BigQuery exports integers as strings.
fn json_integer(value: &Value, name: &str) -> Result<u64, String> {
    let number = value.as_u64().or_else(|| value.as_str()?.parse().ok());
    number.ok_or_else(|| format!("{name} is {value}, which is not a number"))
}

fn json_fraction(value: &Value) -> f64 {
    value.as_f64().unwrap_or(0.0)
}

fn csv_integer(text: &str, name: &str) -> Result<u64, String> {
    let number = text.trim().parse().ok();
    number.ok_or_else(|| format!("{name} is {text:?}, which is not a number"))
}

fn csv_fraction(text: &str) -> f64 {
    text.trim().parse().unwrap_or(0.0)
}

fn saturate_to_i32(number: u64) -> i32 {
    i32::try_from(number).unwrap_or(i32::MAX)
}
