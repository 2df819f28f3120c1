//! `stoa simulate`: runs the real controllers in virtual time, without a cluster.

mod table;

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use flate2::read::MultiGzDecoder;
use manifests::decode;
use manifests::duration::Span;
use serde_json::json;
use simulator::replay::{self, HostTrace, ReplayPlan, TaskTrace};

use crate::exit::{CliError, CliResult};
use crate::output::{self, OutputFormat};

/// Maximum length of a trace line. Real ones have a few hundred bytes.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Maximum size of a manifest file.
const MANIFEST_BYTES_MAX: u64 = 256 << 20;

/// The gzip magic number.
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// Flags of `simulate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Manifests, Simulation documents, or `task_events` tables of Google's cluster traces,
    /// optionally gzipped; - reads standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// The `machine_events` table of a Google cluster trace
    #[arg(long, value_name = "FILE")]
    machines: Vec<PathBuf>,
    /// Maximum number of tasks to read from a trace
    #[arg(long, default_value_t = 100_000, value_name = "COUNT")]
    tasks: usize,
    /// Stop after this much simulated time [default: when no events remain]
    #[arg(long, value_name = "TIME")]
    until: Option<Span>,
    /// Output format: json, yaml or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
    /// Write the report as an SVG chart to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
}

/// Runs `simulate`.
pub(crate) fn run(args: &Args) -> CliResult {
    let mut plan = ReplayPlan::default();
    for file in &args.files {
        load_file(&mut plan, file, args.tasks)?;
    }
    for file in &args.machines {
        let mut hosts = HostTrace::default();
        for_each_line(open(file)?, file, |line| hosts.parse_line(line))?;
        hosts.add_to(&mut plan);
    }
    if let Some(until) = args.until {
        plan.stop_at(until);
    }
    let report = replay::run(plan).map_err(|error| CliError::new(error.to_string()))?;
    for note in &report.notes {
        eprintln!("note: {note}");
    }
    if let Some(file) = &args.svg {
        let unwritten = || CliError::new(format!("{} cannot be written", file.display()));
        std::fs::write(file, report.svg("Simulation")).map_err(|e| unwritten().with_cause(e))?;
    }
    match &args.output {
        Some(form) => form.print(&json!(report), "simulation"),
        None => output::line(&table::render(&report)),
    }
}

/// Reads a manifest file or a trace, detected from the first line.
fn load_file(plan: &mut ReplayPlan, file: &Path, tasks: usize) -> CliResult {
    let mut text = open(file)?;
    let start = text
        .fill_buf()
        .map_err(|e| unreadable(file).with_cause(e))?;
    let first = start
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    if TaskTrace::is_task_row(&String::from_utf8_lossy(first)) {
        let mut trace = TaskTrace::new(tasks);
        for_each_line(text, file, |line| trace.parse_line(line))?;
        trace.add_to(plan);
        return Ok(());
    }
    let mut manifests = Vec::new();
    let read = text.take(MANIFEST_BYTES_MAX).read_to_end(&mut manifests);
    read.map_err(|e| unreadable(file).with_cause(e))?;
    let decoded = decode::decode(&manifests);
    let (bad, _remarks): (Vec<_>, Vec<_>) =
        decoded.problems.into_iter().partition(|one| !one.warning);
    let mut problems = bad;
    for document in &decoded.documents {
        problems.extend(plan.add(document).err().unwrap_or_default());
    }
    if problems.is_empty() {
        return Ok(());
    }
    let problems = problems.iter().map(ToString::to_string);
    Err(CliError::new(format!("{} cannot be used", file.display()))
        .hint(problems.collect::<Vec<_>>().join("\n")))
}

/// Opens a file, decompressing it if it is gzipped.
fn open(file: &Path) -> CliResult<Box<dyn BufRead>> {
    let bytes: Box<dyn Read> = if file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        Box::new(File::open(file).map_err(|e| unreadable(file).with_cause(e))?)
    };
    let mut text = BufReader::new(bytes);
    let start = text
        .fill_buf()
        .map_err(|e| unreadable(file).with_cause(e))?;
    Ok(if start.starts_with(&GZIP_MAGIC) {
        Box::new(BufReader::new(MultiGzDecoder::new(text)))
    } else {
        Box::new(text)
    })
}

/// Calls `on_line` for each non-empty line.
fn for_each_line(
    mut text: Box<dyn BufRead>,
    file: &Path,
    mut on_line: impl FnMut(&str) -> Result<(), String>,
) -> CliResult {
    let mut line = Vec::new();
    for number in 1_u64.. {
        line.clear();
        let read = text
            .by_ref()
            .take(LINE_BYTES_MAX)
            .read_until(b'\n', &mut line);
        if read.map_err(|e| unreadable(file).with_cause(e))? == 0 {
            break;
        }
        let line = String::from_utf8_lossy(&line);
        if !line.trim().is_empty() {
            let location = format!("{}, line {number}", file.display());
            on_line(&line).map_err(|error| CliError::new(format!("{location}: {error}")))?;
        }
    }
    Ok(())
}

fn unreadable(file: &Path) -> CliError {
    CliError::new(format!("{} cannot be read", file.display()))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const TASKS: &str = "0,,1,0,,0,u,2,0,0.25,0.1,0,0\n1000000,,1,0,5,1,u,2,0,0.25,0.1,0,0\n\
        61000000,,1,0,5,4,u,2,0,0.25,0.1,0,0\n";

    fn args(files: &[&Path]) -> Args {
        Args {
            files: files.iter().map(|file| file.to_path_buf()).collect(),
            machines: Vec::new(),
            tasks: 10,
            until: None,
            output: None,
            svg: None,
        }
    }

    #[test]
    fn gzipped_trace_is_replayed_and_charted_with_manifest_agents() {
        let dir = tempfile::tempdir().unwrap();
        let (trace, cluster) = (dir.path().join("t.csv.gz"), dir.path().join("c.yaml"));
        let mut packed = GzEncoder::new(File::create(&trace).unwrap(), Compression::fast());
        packed.write_all(TASKS.as_bytes()).unwrap();
        packed.finish().unwrap();
        let text = "apiVersion: stoa.dev/v1\nkind: Simulation\nmetadata: {name: s}\n\
            spec: {agents: [{name: n, resources: {cpus: 64, mem: 256Gi}}]}\n";
        std::fs::write(&cluster, text).unwrap();
        let svg = dir.path().join("r.svg");
        let args = Args {
            svg: Some(svg.clone()),
            ..args(&[&trace, &cluster])
        };
        run(&args).unwrap();
        assert!(std::fs::read_to_string(svg).unwrap().contains("free"));
    }

    #[test]
    fn errors_name_the_file_and_line() {
        let dir = tempfile::tempdir().unwrap();
        for (text, part) in [
            (format!("{TASKS}what is this\n"), "line 4"),
            ("kind: Task\n".to_owned(), "cannot be used"),
            (String::new(), "no agents"),
        ] {
            let file = dir.path().join("f");
            std::fs::write(&file, text).unwrap();
            let failure = run(&args(&[&file])).unwrap_err();
            assert!(failure.text().contains(part), "{}", failure.text());
        }
    }
}
