//! `stoa simulate`: runs the real controllers in virtual time, without a cluster.

mod table;

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde_json::json;
use stoa_manifests::duration::Span;
use stoa_simulator::replay::{
    self, AllocatorSnapshot, ReplayError, ReplayPlan, TraceFormat, WeightChange,
};
use stoa_simulator::{PlanFileError, PlanFiles};

use crate::ambient;
use crate::exit::{CliError, CliResult};
use crate::output::{self, OutputFormat};

/// Flags of `simulate`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Manifests, Simulation documents, or traces (Google, Alibaba, Standard Workload Format),
    /// optionally gzipped; - reads standard input
    #[arg(required = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// A trace's table of hosts, such as Google's `machine_events`
    #[arg(long, value_name = "FILE")]
    machines: Vec<PathBuf>,
    /// The format of the trace: google-2011, google-2019, alibaba-2017, alibaba-2018, alibaba-gpu
    /// or swf [default: detected from the content]
    #[arg(long, value_name = "NAME")]
    format: Option<TraceFormat>,
    /// Maximum number of tasks, or of SWF jobs, to read from a trace
    #[arg(long, default_value_t = PlanFiles::TASKS_MAX, value_name = "COUNT")]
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
    /// Show what this weight would change in the cluster whose objects the files hold
    #[arg(long, value_name = "POOL=WEIGHT", conflicts_with_all = ["machines", "format", "tasks", "until", "svg"])]
    weight: Option<WeightChange>,
}

/// Runs `simulate`.
pub(crate) fn run(args: &Args) -> CliResult {
    if let Some(change) = &args.weight {
        return what_if(args, change);
    }
    let plan = load(args)?;
    // The notes may explain why a run fails, and a run may take long.
    for note in &plan.notes {
        output::note(&format!("note: {note}"));
    }
    let report = replay::run(plan).map_err(|error| CliError::new(error.to_string()))?;
    if let Some(file) = &args.svg {
        let unwritten = || CliError::new(format!("{} cannot be written", file.display()));
        std::fs::write(file, report.svg(&title(&args.files)))
            .map_err(|e| unwritten().with_cause(e))?;
    }
    match &args.output {
        Some(form) => form.print(&json!(report), "simulation"),
        None => output::line(&table::render(&report)),
    }
}

fn what_if(args: &Args, change: &WeightChange) -> CliResult {
    let failed = |error: ReplayError| CliError::new(error.to_string());
    let mut snapshot = AllocatorSnapshot::new(ambient::now_ms(), BTreeSet::new());
    for file in &args.files {
        for object in stoa_simulator::read_manifests(file).map_err(file_error)? {
            snapshot.add(object).map_err(failed)?;
        }
    }
    for note in &snapshot.notes {
        output::note(&format!("note: {note}"));
    }
    let effect = snapshot.what_if(change, &|| false).map_err(failed)?;
    match &args.output {
        Some(form) => form.print(&json!(effect), "simulation"),
        None => output::line(&table::render_what_if(&effect)),
    }
}

/// Reads all files into a plan.
fn load(args: &Args) -> CliResult<ReplayPlan> {
    let files = PlanFiles {
        files: args.files.clone(),
        hosts: args.machines.clone(),
        format: args.format,
        tasks_max: args.tasks,
    };
    let mut plan = files.read().map_err(file_error)?;
    if let Some(until) = args.until {
        plan.stop_at(until);
    }
    Ok(plan)
}

/// Returns the chart's title.
fn title(files: &[PathBuf]) -> String {
    let names = files.iter().filter_map(|file| file.file_name());
    let names: Vec<_> = names.map(|name| name.to_string_lossy()).collect();
    format!("Simulation of {}", names.join(", "))
}

fn file_error(error: PlanFileError) -> CliError {
    let failure = CliError::new(error.to_string());
    match error {
        PlanFileError::Unreadable { cause, .. } => failure.with_cause(cause),
        PlanFileError::Invalid { problems, .. } => {
            failure.hint(Vec::from_iter(problems.iter().map(ToString::to_string)).join("\n"))
        }
        PlanFileError::Row { .. } | PlanFileError::NoRows { .. } => failure,
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Write;
    use std::path::Path;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    const TASKS: &str = "0,,1,0,,0,u,2,0,0.25,0.1,0,0\n1000000,,1,0,5,1,u,2,0,0.25,0.1,0,0\n\
        61000000,,1,0,5,4,u,2,0,0.25,0.1,0,0\n";

    fn args(files: &[&Path]) -> Args {
        Args {
            files: files.iter().map(|file| file.to_path_buf()).collect(),
            machines: Vec::new(),
            format: None,
            tasks: 10,
            until: None,
            output: None,
            svg: None,
            weight: None,
        }
    }

    #[test]
    fn gzipped_trace_is_replayed_and_charted_with_manifest_agents() {
        let dir = tempfile::tempdir().unwrap();
        let trace = dir.path().join("t.csv.gz");
        let cluster = dir.path().join("c.yaml");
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
    fn the_task_of_a_pod_is_simulated() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("cluster.yaml");
        let text = "{apiVersion: stoa.dev/v1, kind: Simulation, metadata: {name: s}, \
            spec: {until: 1m, agents: [{name: n, resources: {cpus: 1}}]}}\n---\n\
            {apiVersion: stoa.dev/v1, kind: Task, metadata: {name: p}, spec: {framework: f, \
            pod: {uid: u}, containers: [{name: c, image: app}], resources: {cpus: 1}}}";
        std::fs::write(&file, text).unwrap();
        run(&args(&[&file])).unwrap();
    }

    #[test]
    fn trace_in_utf16_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("log.swf");
        let text = "\u{feff}; MaxProcs: 4\r\n1 0 0 60 4 -1 -1 4 90 -1 1 1 1 -1 -1 -1 -1 -1\r\n";
        let bytes: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        std::fs::write(&file, bytes).unwrap();
        let report = replay::run(load(&args(&[&file])).unwrap()).unwrap();
        assert_eq!(report.tasks.finished, 1);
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
