//! `stoa patch`.

use std::path::PathBuf;

use clap::ValueEnum;
use serde_json::Value;

use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, with_query};
use crate::connect::ConnectionFlags;
use crate::effect::{self, WriteMode};
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::kinds::Kinds;
use crate::output::{self, OutputFormat};
use crate::target;

/// Flags of `patch`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND NAME or KIND/NAME
    #[arg(required = true, num_args = 1..=2, value_name = "KIND[/NAME]")]
    words: Vec<String>,
    /// The patch, as JSON or YAML
    #[arg(
        short,
        long,
        value_name = "PATCH",
        required_unless_present = "patch_file"
    )]
    patch: Option<String>,
    /// File that contains the patch
    #[arg(long, value_name = "FILE", conflicts_with = "patch")]
    patch_file: Option<PathBuf>,
    /// merge (RFC 7396), json (RFC 6902) or, for built-in kinds, strategic
    #[arg(long = "type", default_value = "merge", value_name = "TYPE")]
    form: PatchTypeArg,
    /// Subresource, e.g. status
    #[arg(long, value_name = "NAME")]
    subresource: Option<String>,
    /// Output format: yaml, json, name or jsonpath=TEMPLATE
    #[arg(short, long, value_name = "FORM")]
    output: Option<OutputFormat>,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// The patch format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PatchTypeArg {
    /// JSON merge patch (RFC 7396).
    Merge,
    /// JSON patch (RFC 6902).
    Json,
    /// Strategic merge patch, which merges the lists of built-in kinds by key.
    Strategic,
}

/// Runs `patch`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let patch = read_patch(&args)?;
    let cluster = args.connect.clone().or(outer).cluster().await?;
    let kinds = Kinds::discover(&cluster).await?;
    let media = match args.form {
        PatchTypeArg::Merge => MERGE_PATCH,
        PatchTypeArg::Json => "application/json-patch+json",
        PatchTypeArg::Strategic => "application/strategic-merge-patch+json",
    };
    for (kind, name) in target::parse_named(&kinds, &args.words)? {
        let mut path = kind.object_path(&cluster.namespace, &name);
        if let Some(part) = &args.subresource {
            path = format!("{path}/{part}");
        }
        let before = cluster.fetch(CliRequest::get(&path)).await?;
        let path = with_query(
            &path,
            &[
                ("fieldManager", "stoa-patch"),
                ("fieldValidation", "Strict"),
            ],
        );
        let response = cluster.send(CliRequest::patch(path, media, &patch)).await;
        let response = response.map_err(|e| cluster.to_cli_error(e))?;
        output::warn(&response.warnings);
        if let Some(form) = &args.output {
            form.print(&response.value, &kind.label())?;
            continue;
        }
        let version = |object| ObjectIdentity::of(object).resource_version;
        let same = version(&before) == version(&response.value);
        let word = if same {
            "patched (no change)".to_owned()
        } else {
            let effect = effect::suffix(&kind.kind, &before, &response.value, WriteMode::Persisted);
            format!("patched{effect}")
        };
        output::line(&format!("{}/{name} {word}", kind.label()))?;
    }
    Ok(())
}

fn read_patch(args: &Args) -> CliResult<Value> {
    let text = match (&args.patch, &args.patch_file) {
        (Some(text), _) => text.clone().into_bytes(),
        (None, Some(file)) => std::fs::read(file).map_err(|e| {
            CliError::new(format!("{} cannot be read", file.display())).with_cause(e)
        })?,
        (None, None) => Vec::new(),
    };
    manifests::decode::parse_value(&text)
        .map_err(|e| CliError::usage("the patch is neither JSON nor YAML").with_cause(e))
}
