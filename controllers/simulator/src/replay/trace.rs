//! `TraceReader`: reads recorded cluster traces into a plan.
//!
//! `table.rs` splits any trace into rows, `layout.rs` recognises the table, and `cell.rs` reads its
//! cells. `google.rs`, `alibaba.rs` and `swf.rs` each list a publisher's columns and their meaning.

mod alibaba;
mod cell;
mod google;
mod layout;
mod records;
mod swf;
mod table;

use std::io::BufRead;
use std::str::FromStr;

use self::layout::TraceLayout;
use self::records::TraceRecords;
use self::table::{TraceTable, is_comment, read_line};
use super::plan::ReplayPlan;

/// A published trace format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TraceFormat {
    /// Google's `task_events` and `machine_events`.
    Google2011,
    /// Google's `instance_events` and `machine_events`.
    Google2019,
    /// Alibaba's `batch_task` and `server_event`.
    Alibaba2017,
    /// Alibaba's `batch_task` and `machine_meta`.
    Alibaba2018,
    /// Alibaba's `openb_pod_list` and `openb_node_list`.
    AlibabaGpu,
    /// The Standard Workload Format of the Parallel Workloads Archive.
    Swf,
}

/// The name of each format on the command line.
const FORMAT_NAMES: [(&str, TraceFormat); 6] = [
    ("google-2011", TraceFormat::Google2011),
    ("google-2019", TraceFormat::Google2019),
    ("alibaba-2017", TraceFormat::Alibaba2017),
    ("alibaba-2018", TraceFormat::Alibaba2018),
    ("alibaba-gpu", TraceFormat::AlibabaGpu),
    ("swf", TraceFormat::Swf),
];

/// The tables that list tasks. If two fit a file equally well, the earlier one is taken.
const TASK_LAYOUTS: &[TraceLayout] = &[
    google::TASKS_2011,
    google::TASKS_2019,
    alibaba::TASKS_2018,
    alibaba::TASKS_2017,
    alibaba::GPU_TASKS,
    swf::JOBS,
];

/// The tables that list hosts.
const HOST_LAYOUTS: &[TraceLayout] = &[
    google::HOSTS_2011,
    google::HOSTS_2019,
    alibaba::HOSTS_2018,
    alibaba::HOSTS_2017,
    alibaba::GPU_HOSTS,
];

/// Why a file is not a usable trace.
#[derive(Debug, thiserror::Error)]
pub enum TraceError {
    /// Reading or decompressing failed.
    #[error(transparent)]
    Read(#[from] std::io::Error),
    /// A row is malformed.
    #[error("line {line}: {problem}")]
    Row {
        /// The line in the file, from 1.
        line: u64,
        /// What is wrong, and in which column.
        problem: String,
    },
    /// The file has text, but no rows.
    #[error("it has neither manifests with apiVersion and kind, nor rows of a trace")]
    NoRows,
}

/// Reads the files of one trace. A task may start in one file and end in a later one.
#[derive(Debug)]
pub struct TraceReader {
    format: Option<TraceFormat>,
    records: TraceRecords,
}

impl FromStr for TraceFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = FORMAT_NAMES.iter().find(|(name, _)| *name == text);
        found.map(|(_, format)| *format).ok_or_else(|| {
            let names = FORMAT_NAMES.map(|(name, _)| name);
            format!("the formats are {}", names.join(", "))
        })
    }
}

impl TraceReader {
    /// Creates a reader that keeps the first `tasks_max` tasks. Without a `format`, it detects the
    /// format of each file.
    #[must_use]
    pub fn new(format: Option<TraceFormat>, tasks_max: usize) -> Self {
        let records = TraceRecords::new(tasks_max);
        Self { format, records }
    }

    /// Whether a file that starts with this text is a trace, and not manifests.
    #[must_use]
    pub fn is_trace(start: &str) -> bool {
        let keys = ["apiVersion", "kind:", "\"kind\":"];
        let lines = start.split(['\r', '\n']).map(str::trim);
        let mut lines = lines.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let is_manifest = |line: &str| !is_comment(line) && keys.iter().any(|k| line.contains(k));
        lines.clone().any(|line| line != "---") && !lines.any(is_manifest)
    }

    /// Reads a table of tasks or jobs, in UTF-8. Returns the name of the table that it was taken for.
    ///
    /// # Errors
    /// Fails if the table is not recognised, and at the first cell that cannot be read.
    pub fn read_tasks(&mut self, text: impl BufRead) -> Result<Option<&'static str>, TraceError> {
        self.read(text, TASK_LAYOUTS)
    }

    /// Reads a table of hosts, in UTF-8. Returns the name of the table that it was taken for.
    ///
    /// # Errors
    /// Fails if the table is not recognised, and at the first cell that cannot be read.
    pub fn read_hosts(&mut self, text: impl BufRead) -> Result<Option<&'static str>, TraceError> {
        self.read(text, HOST_LAYOUTS)
    }

    /// Adds the trace to a plan. Call this after adding the manifests: their agents and pools
    /// replace those that the trace implies.
    pub fn add_to(self, plan: &mut ReplayPlan) {
        self.records.add_to(plan);
    }

    fn read(
        &mut self,
        mut text: impl BufRead,
        layouts: &'static [TraceLayout],
    ) -> Result<Option<&'static str>, TraceError> {
        let mut table = TraceTable::new(layouts, self.format);
        let mut bytes = Vec::new();
        let mut line = 0;
        while read_line(&mut text, &mut bytes)? {
            line += 1;
            let result = match stoa_manifests::text::decode(&bytes) {
                Ok(text) => table.parse_line(&text, &mut self.records),
                // The comments of old archives have their authors' names in Latin-1.
                Err(_) if bytes.starts_with(b"; ") => Ok(()),
                Err(error) => Err(format!("column {} has {}", error.column, error.problem)),
            };
            result.map_err(|problem| TraceError::Row { line, problem })?;
        }
        if table.lacks_rows() {
            return Err(TraceError::NoRows);
        }
        Ok(table.layout_name())
    }
}
