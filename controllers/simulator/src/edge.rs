//! Reads the files of a simulation.

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use serde_json::{Value, json};
use stoa_manifests::decode::{self, ManifestDocument, ManifestProblem};

use crate::replay::{ReplayPlan, TraceError, TraceFormat, TraceReader};

/// How much of a file's start determines its encoding, and whether it is a trace.
const START_BYTES: u64 = 64 << 10;

/// Maximum size of a file that is read at once: manifests, or a trace that is not in UTF-8.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The gzip magic number.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// The fields of a Pod's Task that describe its containers.
const POD_FIELDS: [&str; 5] = [
    "pod",
    "containers",
    "initContainers",
    "volumes",
    "securityContext",
];

/// The files of a plan, as `stoa simulate` takes them.
#[derive(Clone, Debug)]
pub struct PlanFiles {
    /// Manifests, Simulation documents or traces, optionally gzipped. `-` is standard input.
    pub files: Vec<PathBuf>,
    /// A trace's tables of hosts.
    pub hosts: Vec<PathBuf>,
    /// The format of the trace. By default it is detected.
    pub format: Option<TraceFormat>,
    /// The most tasks to read from a trace.
    pub tasks_max: usize,
}

/// Why a file cannot be a part of a plan.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum PlanFileError {
    #[error("{file} cannot be read")]
    Unreadable {
        file: PathBuf,
        #[source]
        cause: io::Error,
    },
    #[error("{file} cannot be used")]
    Invalid {
        file: PathBuf,
        problems: Vec<ManifestProblem>,
    },
    #[error("{file}, {error}")]
    Row { file: PathBuf, error: TraceError },
    #[error("{file} cannot be used: {}", TraceError::NoRows)]
    NoRows { file: PathBuf },
}

type FileResult<T = ()> = Result<T, PlanFileError>;

impl PlanFiles {
    /// The default of `tasks_max`.
    pub const TASKS_MAX: usize = 100_000;

    /// Uses the defaults of `stoa simulate`.
    pub fn new(files: impl IntoIterator<Item: Into<PathBuf>>) -> Self {
        Self {
            files: files.into_iter().map(Into::into).collect(),
            hosts: Vec::new(),
            format: None,
            tasks_max: Self::TASKS_MAX,
        }
    }

    /// Reads all files.
    ///
    /// # Errors
    /// The first file that is unreadable or invalid.
    pub fn read(&self) -> Result<ReplayPlan, PlanFileError> {
        let mut plan = ReplayPlan::default();
        let mut trace = TraceReader::new(self.format, self.tasks_max);
        for file in &self.files {
            let (start, text) = open(file)?;
            if TraceReader::is_trace(&start) {
                note_table(&mut plan, file, trace.read_tasks(text))?;
            } else {
                load_manifests(file, text, |document| {
                    plan.add(&without_pod(document)).err().unwrap_or_default()
                })?;
            }
        }
        for file in &self.hosts {
            let (_, text) = open(file)?;
            note_table(&mut plan, file, trace.read_hosts(text))?;
        }
        trace.add_to(&mut plan);
        Ok(plan)
    }
}

/// Returns the objects of a file.
///
/// # Errors
/// It is unreadable or invalid.
pub fn read_manifests(file: &Path) -> Result<Vec<Value>, PlanFileError> {
    let mut objects = Vec::new();
    load_manifests(file, open(file)?.1, |document| {
        objects.push(document.object.clone());
        Vec::new()
    })?;
    Ok(objects)
}

/// Turns the Task of a Pod into a plain one with the same resources and placement. As it is, it would
/// be invalid, since only a server may write it.
fn without_pod(document: &ManifestDocument) -> Cow<'_, ManifestDocument> {
    let mut plain = Cow::Borrowed(document);
    if document.object["kind"] == "Task"
        && document.object["spec"]["pod"].is_object()
        && let Some(spec) = plain.to_mut().object["spec"].as_object_mut()
    {
        spec.retain(|field, _| !POD_FIELDS.contains(&field.as_str()));
        spec.insert("command".to_owned(), json!(["true"]));
    }
    plain
}

/// Notes which table a file was taken for, since the format is usually detected.
fn note_table(
    plan: &mut ReplayPlan,
    file: &Path,
    read: Result<Option<&str>, TraceError>,
) -> FileResult {
    let table = read.map_err(|error| trace_error(file, error))?;
    plan.notes
        .extend(table.map(|table| format!("{} is read as {table}", file.display())));
    Ok(())
}

/// Passes each document of a file to `add`, which returns its problems.
fn load_manifests(
    file: &Path,
    text: impl Read,
    add: impl FnMut(&ManifestDocument) -> Vec<ManifestProblem>,
) -> FileResult {
    let decoded = decode::decode(&read_all(file, text)?);
    let (bad, _remarks): (Vec<_>, Vec<_>) =
        decoded.problems.into_iter().partition(|one| !one.warning);
    let mut problems = bad;
    problems.extend(decoded.documents.iter().flat_map(add));
    if problems.is_empty() {
        return Ok(());
    }
    Err(PlanFileError::Invalid {
        file: file.to_owned(),
        problems,
    })
}

/// Opens a file, decompresses it if it is gzipped, and converts it to UTF-8. Returns the start of
/// the text, and the whole text.
fn open(file: &Path) -> FileResult<(String, Box<dyn BufRead>)> {
    let mut bytes: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(File::open(file).map_err(|e| unreadable(file, e))?)
    };
    let mut start = read_all(file, bytes.by_ref().take(START_BYTES))?;
    if start.starts_with(&GZIP_MAGIC) {
        bytes = Box::new(MultiGzDecoder::new(Cursor::new(start).chain(bytes)));
        start = read_all(file, bytes.by_ref().take(START_BYTES))?;
    }
    // A trace may have gigabytes, so UTF-8 is decoded line by line. It never has these bytes of UTF-16's BOM.
    if !matches!(start.first(), Some(0xfe | 0xff)) {
        let start_text = String::from_utf8_lossy(&start).into_owned();
        let whole = Cursor::new(start).chain(bytes);
        return Ok((start_text, Box::new(BufReader::new(whole))));
    }

    let whole = read_all(file, Cursor::new(start).chain(bytes))?;
    let text = stoa_manifests::text::decode(&whole)
        .map_err(|error| unreadable(file, io::Error::other(error)))?
        .into_owned();
    let start_text = text.chars().take(START_BYTES as usize).collect();
    Ok((start_text, Box::new(Cursor::new(text))))
}

fn read_all(file: &Path, source: impl Read) -> FileResult<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut source = source.take(FILE_BYTES_MAX + 1);
    source
        .read_to_end(&mut bytes)
        .map_err(|e| unreadable(file, e))?;
    if source.limit() == 0 {
        let limit = FILE_BYTES_MAX >> 20;
        return Err(unreadable(
            file,
            io::Error::other(format!("only a trace in UTF-8 may exceed {limit} MiB")),
        ));
    }
    Ok(bytes)
}

fn trace_error(file: &Path, error: TraceError) -> PlanFileError {
    let file = file.to_owned();
    match error {
        TraceError::Read(cause) => PlanFileError::Unreadable { file, cause },
        TraceError::Row { .. } => PlanFileError::Row { file, error },
        TraceError::NoRows => PlanFileError::NoRows { file },
    }
}

fn unreadable(file: &Path, cause: io::Error) -> PlanFileError {
    trace_error(file, cause.into())
}
