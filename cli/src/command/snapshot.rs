//! `stoa snapshot`: backs up all objects to a file, and restores a new cluster from it.

mod export;

use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::Subcommand;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use stoa_apiserver::backup::{self, BackupSummary, KeyDirs, RestoreTarget, SnapshotError};

use crate::atomic_file::AtomicFile;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::initial_cluster::parse_initial_cluster;
use crate::quote::quoted;
use crate::{data_owner, output};

const STALE_WARNING: &str = "this snapshot is one server's state without a quorum, so it may be stale. \
    If several servers are left, save from each, and use the one with the highest revision";

/// Flags of `snapshot`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Save all objects of a cluster, at one revision, to a file
    Save {
        /// Snapshot file to write
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Overwrite the file if it exists
        #[arg(long)]
        overwrite: bool,
        /// Without a quorum, save one server's state instead of failing
        #[arg(long, conflicts_with = "from_data_dir")]
        allow_stale: bool,
        /// Read the data directory of a stopped server instead of contacting the cluster
        #[arg(long, value_name = "DIR")]
        from_data_dir: Option<PathBuf>,
        /// That server's --pki-dir, if it has one
        #[arg(long, requires = "from_data_dir", value_name = "DIR")]
        pki_dir: Option<PathBuf>,
        #[command(flatten)]
        connect: ConnectionFlags,
    },
    /// Check the integrity of a snapshot and print a summary
    Verify {
        /// Snapshot file
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Also check that this copy of pki/backup.key can restore it
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
    },
    /// Print the manifests of one namespace in a snapshot; needs no server
    Export(export::Args),
    /// Initialize a replica of a new cluster from a snapshot; start its server afterwards
    Restore {
        /// Snapshot file; use the same one for every replica
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Data directory of the server; must not contain a store yet
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
        /// Copy of the cluster's pki/backup.key, to restore its CA and encryption keys too
        #[arg(long, value_name = "FILE")]
        key_file: Option<PathBuf>,
        /// The server's --pki-dir, if it has one
        #[arg(long, value_name = "DIR")]
        pki_dir: Option<PathBuf>,
        /// Name of the replica
        #[arg(long, default_value = "s1", value_name = "NAME")]
        name: String,
        /// Names and peer addresses of all replicas of the new cluster, including this one
        #[arg(
            long,
            required = true,
            value_delimiter = ',',
            value_name = "NAME=HOST:PORT"
        )]
        initial_cluster: Vec<String>,
        /// Only replicas that are restored with the same token form a cluster
        #[arg(long, default_value = "stoa", value_name = "WORD")]
        initial_cluster_token: String,
    },
}

/// Runs `snapshot`.
pub(crate) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    match args.action {
        SnapshotCommand::Save {
            file,
            overwrite,
            allow_stale,
            from_data_dir,
            pki_dir,
            connect,
        } => match from_data_dir {
            Some(_) if connect.names_cluster() => Err(CliError::usage(
                "--from-data-dir and the connection flags name two sources",
            )
            .hint("leave out one of them")),
            Some(dir) => save(&file, overwrite, read_stopped(dir, pki_dir)).await,
            None => save(&file, overwrite, download(&connect.or(outer), allow_stale)).await,
        },
        SnapshotCommand::Verify { file, key_file } => {
            let summary = verify(&file, key_file.as_deref())?;
            print_summary("is valid", &file, &summary)
        }
        SnapshotCommand::Export(args) => export::run(args, outer),
        SnapshotCommand::Restore {
            file,
            data_dir,
            key_file,
            pki_dir,
            name,
            initial_cluster,
            initial_cluster_token,
        } => {
            let to = RestoreTarget {
                key_dirs: KeyDirs::new(&data_dir, pki_dir.as_deref()),
                key_file,
                data_dir,
                initial: parse_initial_cluster(&initial_cluster, &name)?,
                name,
                token: initial_cluster_token,
            };
            restore(&file, &to)
        }
    }
}

type SnapshotChunks = BoxStream<'static, io::Result<Bytes>>;

async fn save(
    file: &Path,
    overwrite: bool,
    source: impl Future<Output = CliResult<SnapshotChunks>>,
) -> CliResult {
    if file.as_os_str() == "-" {
        return Err(CliError::usage("a snapshot cannot go to standard output").hint("name a file"));
    }
    // The rename would replace a device such as /dev/null.
    if file.exists() && !file.is_file() {
        return Err(
            CliError::new(format!("{} is not a regular file", file.display()))
                .hint("choose another file"),
        );
    }
    if file.exists() && !overwrite {
        return Err(CliError::new(format!("{} already exists", file.display()))
            .hint("choose another file, or pass --overwrite"));
    }
    let mut chunks = source.await?;
    let mut out = AtomicFile::create(file).await?;
    let broken = |error: io::Error| {
        CliError::new("the connection was lost while downloading the snapshot").with_cause(error)
    };
    while let Some(chunk) = chunks.try_next().await.map_err(broken)? {
        out.write(&chunk).await?;
    }
    let summary = verify(&out.part, None)?;
    out.commit().await?;
    print_summary("saved", file, &summary)
}

async fn download(connect: &ConnectionFlags, allow_stale: bool) -> CliResult<SnapshotChunks> {
    let cluster = connect.cluster().await?;
    let response = match cluster.stream(backup::PATH).await {
        Err(error) if matches!(error.code(), Some(503 | 504)) => {
            if !allow_stale {
                let hint = "to save this server's state, which may lack acknowledged writes, add --allow-stale";
                return Err(cluster.to_cli_error(error).hint(hint));
            }
            let path = format!("{}?{}", backup::PATH, backup::STALE_QUERY);
            let stale = cluster.stream(&path).await;
            stale.inspect(|_| output::warn(&[STALE_WARNING.to_owned()]))
        }
        other => other,
    };
    response.map_err(|refused| cluster.to_cli_error(refused))
}

async fn read_stopped(dir: PathBuf, pki_dir: Option<PathBuf>) -> CliResult<SnapshotChunks> {
    let failed = CliError::new(format!("cannot read {}", dir.display()));
    // Opening the log writes to it. Only this thread becomes its owner, so the snapshot is the caller's.
    let read = move || {
        data_owner::act_as_owner(&dir)?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let keys = KeyDirs::new(&dir, pki_dir.as_deref());
        let chunks = runtime.block_on(backup::of_stopped_server(&dir, &keys));
        chunks.map_err(|error| failed.with_cause(error))
    };
    let (sender, result) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || drop(sender.send(read())));
    let chunks = result.await.map_err(io::Error::other)??;
    output::warn(&[STALE_WARNING.to_owned()]);
    Ok(stream::iter(chunks).boxed())
}

fn verify(file: &Path, key_file: Option<&Path>) -> CliResult<BackupSummary> {
    let (summary, has_keys) = backup::verify(file, key_file).map_err(|error| {
        let problem = if matches!(error, SnapshotError::Damaged(_)) {
            "is not a valid snapshot"
        } else {
            "cannot be restored with this key"
        };
        CliError::new(format!("{} {problem}", file.display())).with_cause(error)
    })?;
    if !has_keys {
        let warning = "this snapshot contains no keys: a restore needs a server's pki directory";
        output::warn(&[warning.to_owned()]);
    }
    Ok(summary)
}

fn restore(file: &Path, to: &RestoreTarget) -> CliResult {
    data_owner::act_as_owner(&to.data_dir)?;
    let is_new = !to.data_dir.exists();
    let summary = backup::restore(file, to).map_err(|error| {
        CliError::new(format!(
            "cannot restore {} from {}",
            to.data_dir.display(),
            file.display()
        ))
        .with_cause(error)
    })?;
    if is_new && rustix::process::geteuid().is_root() {
        let dir = quoted(&to.data_dir);
        output::note(&format!(
            "{dir} is new. Unless the server runs as root, run: chown -R USER: {dir}"
        ));
    }
    if !to.key_dirs.shared.join("ca.key").exists() {
        output::warn(&[format!(
            "{} has no CA. Unless the server has another --pki-dir, copy the old pki directory there \
             before you start it, or restore into an empty directory with --key-file",
            to.key_dirs.shared.display()
        )]);
    }
    output::note(
        "Users' earlier credentials will be refused until you run `stoa recovery keep credentials` \
         with the server's new kubeconfig.",
    );
    print_summary("restored", file, &summary)
}

fn print_summary(done: &str, file: &Path, summary: &BackupSummary) -> CliResult {
    let BackupSummary {
        revision,
        items,
        bytes,
        digest,
        ..
    } = summary;
    output::line(&format!(
        "{} {done}: revision {revision}, {items} objects, {bytes} bytes, digest {digest:032x}",
        file.display()
    ))
}
