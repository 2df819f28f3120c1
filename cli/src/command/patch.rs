//! `stoa patch`.

mod default_type;

use std::path::PathBuf;

use clap::ValueEnum;
use serde_json::Value;

use crate::apply::MERGE_PATCH;
use crate::cluster::{CliRequest, ClusterConnection, with_query};
use crate::connect::ConnectionFlags;
use crate::effect::{self, WriteMode};
use crate::exit::{CliError, CliResult};
use crate::header::ObjectIdentity;
use crate::name::TargetName;
use crate::output::{self, OutputFormat};
use crate::selection::SelectionArgs;
use crate::target::TargetObject;

/// Flags of `patch`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// KIND NAME... or KIND/NAME...
    #[arg(required = true, value_name = "KIND[/NAME]")]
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
    /// merge (RFC 7396), json (RFC 6902) or, for Kubernetes' kinds, strategic [default: strategic if possible; otherwise merge, unless that would drop list items]
    #[arg(long = "type", value_name = "TYPE")]
    form: Option<PatchTypeArg>,
    /// Subresource, e.g. status
    #[arg(long, value_name = "NAME")]
    subresource: Option<TargetName>,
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

impl PatchTypeArg {
    const fn media_type(self) -> &'static str {
        match self {
            Self::Merge => MERGE_PATCH,
            Self::Json => "application/json-patch+json",
            Self::Strategic => "application/strategic-merge-patch+json",
        }
    }
}

/// Runs `patch`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let patch = read_patch(&args)?;
    let connect = args.connect.clone().or(outer);
    let selected = SelectionArgs::of(&args.words).objects(&connect).await?;
    selected
        .for_each(async |cluster, one| patch_object(cluster, one, &args, &patch).await)
        .await
}

async fn patch_object(
    cluster: &ClusterConnection,
    target: &TargetObject,
    args: &Args,
    patch: &Value,
) -> CliResult {
    let path = target.subresource_path(args.subresource.as_ref());
    let before = cluster.fetch(CliRequest::get(&path)).await?;
    let params = [
        ("fieldManager", "stoa-patch"),
        ("fieldValidation", "Strict"),
    ];
    let after = match args.form {
        Some(form) => {
            let request = CliRequest::patch(with_query(&path, &params), form.media_type(), patch);
            cluster.write(request).await?
        }
        None => default_type::send(cluster, &path, &params, patch).await?,
    };
    if let Some(form) = &args.output {
        return form.print(&after, &target.kind.label());
    }
    let version = |object| ObjectIdentity::of(object).resource_version;
    let effect = if version(&before) == version(&after) {
        " (no change)".to_owned()
    } else {
        effect::suffix(&target.kind.kind, &before, &after, WriteMode::Persisted)
    };
    output::line(&format!("{} patched{effect}", target.label()))
}

fn read_patch(args: &Args) -> CliResult<Value> {
    let text = match (&args.patch, &args.patch_file) {
        (Some(text), _) => text.clone().into_bytes(),
        (None, Some(file)) => std::fs::read(file).map_err(|e| {
            CliError::new(format!("{} cannot be read", file.display())).with_cause(e)
        })?,
        (None, None) => Vec::new(),
    };
    stoa_manifests::decode::parse_value(&text)
        .map_err(|e| CliError::usage("the patch is neither JSON nor YAML").with_cause(e))
}
