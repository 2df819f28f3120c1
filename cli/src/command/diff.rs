//! `stoa diff`: a unified diff between the live objects and a server-side dry run of applying the
//! manifests.

use serde_json::Value;

use super::apply::check_manifests;
use crate::apply::{self, ApplyAction, Options};
use crate::cluster::ClusterConnection;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliExitCode, CliResult};
use crate::header::{ObjectHeader, ObjectIdentity};
use crate::kinds::Kinds;
use crate::output;
use crate::source::{FieldValidationArg, ManifestFlags};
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
    let loaded = args.manifests.load(FieldValidationArg::Strict)?;
    check_manifests(&loaded, false)?;
    let cluster = connect.cluster().await?;
    let options = Options {
        dry_run: true,
        server_side: args.server_side,
        force_conflicts: args.force_conflicts,
        namespace_is_fixed: connect.namespace.is_some(),
        ..Options::default()
    };
    let mut before = Vec::new();
    let kinds = Kinds::discover(&cluster).await?;
    for given in &loaded.objects {
        before.push(get_live(&cluster, &kinds, &given.object).await?);
    }
    let manifests: Vec<Value> = loaded.objects.iter().map(|g| g.object.clone()).collect();
    let applied = apply::apply_all(&cluster, loaded.objects, options, &mut |_| Ok(())).await?;
    let mut differs = false;
    for (was, object) in before.into_iter().zip(&manifests) {
        let ObjectHeader { kind, metadata, .. } = ObjectHeader::of(object);
        let namespace = metadata.namespace.unwrap_or(&cluster.namespace);
        // The server drops the namespace of a cluster-scoped object.
        let same = |one: &&apply::Applied| {
            one.kind.kind == kind
                && one.name() == metadata.name
                && ["", namespace].contains(&one.namespace())
        };
        // What others have written to an unchanged object since the first read is no difference.
        let Some(one) = applied
            .iter()
            .find(same)
            .filter(|one| one.action != ApplyAction::Unchanged)
        else {
            continue;
        };
        let (mut was, mut is) = (was.unwrap_or_default(), one.object.clone());
        if kind == "Secret" {
            text_diff::mask_secret(&mut was, &mut is);
        }
        let (old, new) = (comparable_yaml(was, &args)?, comparable_yaml(is, &args)?);
        if let Some(text) = text_diff::unified(&old, &new, &one.label()) {
            differs = true;
            output::raw(text.as_bytes())?;
            // Print to stderr, so that stdout stays a valid patch.
            if let Some(effect) = &one.effect {
                eprintln!("{}: {effect}", one.label());
            }
        }
    }
    if differs {
        return Err(CliError::silent(CliExitCode::Failure));
    }
    Ok(())
}

async fn get_live(
    cluster: &ClusterConnection,
    kinds: &Kinds,
    object: &Value,
) -> CliResult<Option<Value>> {
    let Some(kind) = kinds.for_object(object) else {
        return Ok(None);
    };
    let ObjectIdentity {
        name, namespace, ..
    } = ObjectIdentity::of(object);
    let path = kind.object_path(namespace.unwrap_or(&cluster.namespace), name);
    cluster.find(&path).await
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
    serde_saphyr::to_string(&object)
        .map_err(|e| CliError::new("cannot format the object as YAML").with_cause(e))
}
