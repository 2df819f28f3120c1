//! `stoa snapshot export`: prints the manifests of one namespace in a snapshot.

use std::path::PathBuf;

use apiserver::backup::{self, SnapshotKeySource};
use manifests::decode::to_yaml;

use crate::command::backup::warning_line;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::header::object_meta;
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
    for exported in &export.objects {
        output::raw(format!("---\n{}", to_yaml(&exported.manifest())).as_bytes())?;
        let warning = if exported.resource() == ("", "persistentvolumeclaims") {
            "these start empty, unless their volume was retained or you import their data first"
        } else if object_meta(&exported.object).owner_references.is_some() {
            "these lose their owner (`stoa backup restore` keeps owners)"
        } else {
            continue;
        };
        export
            .warnings
            .entry(warning)
            .or_default()
            .push(exported.label());
    }
    for (warning, names) in export.warnings {
        output::warn(&[warning_line(warning, names)]);
    }
    Ok(())
}
