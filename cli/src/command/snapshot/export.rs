//! `stoa snapshot export`: prints the manifests of one namespace in a snapshot.

use std::path::PathBuf;

use stoa_apiserver::backup::{self, SnapshotKeySource};
use stoa_manifests::decode::to_yaml;
use stoa_manifests::storage::AWAITS_IMPORT_ANNOTATION;
use stoa_objects::registry::builtin;

use crate::command::backup::exclusions::ExcludeFlags;
use crate::command::backup::{describe_missing, warning_line};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::object_meta;
use crate::kinds::{DiscoveredKind, Kinds};
use crate::output;

/// Flags of `snapshot export`.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct Args {
    /// Snapshot file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Namespace to export
    #[arg(short, long, value_name = "NAME")]
    namespace: Option<String>,
    /// Print only these kinds, e.g. namespace,pvc [default: all]
    #[arg(long, value_delimiter = ',', value_name = "KIND")]
    kind: Vec<String>,
    #[command(flatten)]
    exclude: ExcludeFlags,
    /// Copy of the cluster's pki/backup.key, to include Secrets
    #[arg(long, value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Copy of a server's pki directory, instead of --key-file
    #[arg(long, conflicts_with = "key_file", value_name = "DIR")]
    pki_dir: Option<PathBuf>,
}

pub(super) fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let namespace = args.namespace.as_ref().or(outer.namespace.as_ref());
    let namespace = namespace.ok_or_else(|| CliError::usage("name the namespace with -n NAME"))?;
    let keys = args.key_file.map(SnapshotKeySource::KeyFile);
    let keys = keys.or(args.pki_dir.map(SnapshotKeySource::PkiDir));
    let export = backup::export(&args.file, namespace, &args.kind, keys.as_ref());
    let mut export = export.map_err(|error| {
        CliError::new(format!("cannot export from {}", args.file.display())).with_cause(error)
    })?;
    let kinds = built_in_kinds();
    let exclusions = args.exclude.resolve(&kinds);
    exclusions.check(&export.objects, &export.omitted)?;
    exclusions.remove(&mut export.objects, &mut export.omitted);

    // Also without Secrets, manifests have passwords in their variables. The snapshot is private too.
    output::make_private()?;
    for exported in &export.objects {
        let mut manifest = exported.manifest();
        let is_bound_claim = exported.resource() == ("", "persistentvolumeclaims")
            && exported.object["spec"]["volumeName"].is_string();
        if is_bound_claim {
            manifest["metadata"]["annotations"][AWAITS_IMPORT_ANNOTATION] = "true".into();
        }
        output::raw(format!("---\n{}", to_yaml(&manifest)).as_bytes())?;

        let warning = if is_bound_claim {
            "the Pods of these wait for `stoa claim import`, unless their volume was retained"
        } else if object_meta(&exported.object).owner_references.is_some() {
            "these lose their owner (`stoa backup restore` keeps owners)"
        } else {
            continue;
        };
        let labels = export.warnings.entry(warning).or_default();
        labels.push(exported.label());
    }
    for (warning, names) in export.warnings {
        output::warn(&[warning_line(warning, names)]);
    }

    if export.omitted.is_empty() {
        return Ok(());
    }
    let parts = describe_missing(&export.omitted);
    let problem = format!("the export is incomplete, and lacks: {parts}");
    Err(CliError::new(problem).hint("to do without them, pass --exclude KIND[/NAME]"))
}

/// There is no server to ask. A custom kind is excluded by its plural.
fn built_in_kinds() -> Kinds {
    let kinds = builtin::descriptors().iter().map(|kind| DiscoveredKind {
        group: kind.group.clone(),
        kind: kind.kind.clone(),
        plural: kind.plural.clone(),
        short_names: kind.short_names.clone(),
        ..DiscoveredKind::default()
    });
    Kinds(kinds.collect())
}
