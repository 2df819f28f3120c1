//! `stoa diff`: a unified diff between the live objects and a server-side dry run of applying the
//! manifests.

use std::collections::BTreeMap;

use serde_json::Value;
use stoa_objects::strategic::three_way;

use crate::apply::{self, ApplyAction, Options};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::kinds::Kinds;
use crate::output;
use crate::selection::read_all;
use crate::source::{FieldValidationArg, ManifestFlags};
use crate::target::TargetObject;
use crate::text_diff;

/// Flags of `diff`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    manifests: ManifestFlags,
    /// Compare with the result of a server-side apply
    #[arg(long)]
    server_side: bool,
    /// With --server-side: take ownership of fields that other managers own
    #[arg(long, requires = "server_side")]
    force_conflicts: bool,
    /// Include metadata.managedFields
    #[arg(long)]
    show_managed_fields: bool,
    #[command(flatten)]
    connect: ConnectionFlags,
}

/// Runs `diff`. Exits with code 1 if there are differences.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let connect = args.connect.clone().or(outer);
    let manifests = args.manifests.load_valid(FieldValidationArg::Strict)?;
    let cluster = connect.cluster_for_reading().await?;
    let options = Options {
        dry_run: true,
        server_side: args.server_side,
        force_conflicts: args.force_conflicts,
        ..Options::default()
    };
    let kinds = Kinds::discover(&cluster).await?;
    let reads = manifests.iter().map(async |given| {
        let path = TargetObject::from_manifest(&cluster, &kinds, given)?.path();
        Ok((cluster.find(&path).await?, path))
    });
    let before = read_all(reads).await?;
    let applied = apply::apply_all(&cluster, manifests, options, &mut |_| Ok(())).await?;
    let mut by_path = BTreeMap::new();
    for one in &applied {
        by_path.entry(one.target()?.path()).or_insert(one);
    }

    let mut differs = false;
    for (was, path) in before {
        // What others have written to an unchanged object since the first read is no difference.
        let found = by_path.get(&path);
        let Some(one) = found.filter(|one| one.action != ApplyAction::Unchanged) else {
            continue;
        };
        let mut was = was.unwrap_or_default();
        let mut is = one.object.clone();
        // As in kubectl, a new last-applied annotation alone is no difference.
        let content = |object| comparable_yaml(three_way::record(object), &args);
        if !was.is_null() && content(&was)? == content(&is)? {
            continue;
        }
        if one.kind.kind == "Secret" {
            text_diff::mask_secret(&mut was, &mut is);
        }
        let old = comparable_yaml(was, &args)?;
        let new = comparable_yaml(is, &args)?;
        if let Some(text) = text_diff::unified(&old, &new, &one.label()) {
            differs = true;
            output::line(text.trim_end_matches('\n'))?;
            // Print to stderr, so that stdout stays a valid patch.
            if let Some(effect) = &one.effect {
                output::note(&format!("{}: {effect}", one.label()));
            }
        }
    }
    if differs {
        return Err(CliError::silent(CliExitCode::Failure));
    }
    Ok(())
}

/// The object as YAML, without fields that always differ. Empty for a missing object.
fn comparable_yaml(mut object: Value, args: &Args) -> CliResult<String> {
    if object.is_null() {
        return Ok(String::new());
    }
    if let Some(metadata) = object["metadata"].as_object_mut() {
        if !args.show_managed_fields {
            metadata.remove("managedFields");
        }
        for field in ["resourceVersion", "generation", "uid", "creationTimestamp"] {
            metadata.remove(field);
        }
    }
    Ok(stoa_manifests::decode::to_yaml(&object))
}
