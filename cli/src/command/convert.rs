//! `stoa convert`.

use stoa_why::explain::count;

use crate::exit::{CliError, CliResult};
use crate::output::{self, OutputFormat, format};
use crate::source::{FieldValidationArg, ManifestFlags};

/// Flags of `convert`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    manifests: ManifestFlags,
    /// How to handle unknown fields
    #[arg(long, default_value = "strict", value_name = "HOW")]
    validate: FieldValidationArg,
    /// Print one List, as yaml, json or jsonpath=TEMPLATE [default: one YAML document per object]
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
}

/// Runs `convert`. It needs no cluster.
pub(crate) fn run(args: &Args) -> CliResult {
    if matches!(args.output, Some(OutputFormat::Wide | OutputFormat::Name)) {
        return Err(CliError::usage("use -o yaml, json or jsonpath=TEMPLATE"));
    }
    let loaded = args.manifests.load(args.validate)?;
    output::warn(&loaded.warnings);
    if !loaded.problems.is_empty() {
        output::note(&loaded.problems.join("\n"));
        let problems = count(loaded.problems.len(), "problem");
        return Err(CliError::new(format!("{problems}; nothing was converted")));
    }
    let objects: Vec<_> = loaded.objects.into_iter().map(|one| one.object).collect();
    if objects.is_empty() {
        return Err(CliError::new("the files contain no app, pod or job"));
    }
    if let Some(form) = &args.output {
        return form.print(&format::list(&objects), "");
    }
    objects.iter().try_for_each(output::make_private_for)?;
    let documents: Vec<_> = objects
        .iter()
        .map(stoa_manifests::decode::to_yaml)
        .collect();
    output::raw(documents.join("---\n").as_bytes())
}
