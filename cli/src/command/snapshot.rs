//! `stoa snapshot`: backs up all objects to a file, and restores a new cluster from it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use apiserver::backup::{self, BackupSummary, RestoreTarget};
use clap::Subcommand;
use futures::TryStreamExt;
use tokio::fs::File;
use tokio::io::AsyncWriteExt;

use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};
use crate::quote::quoted;
use crate::{data_owner, output, server};

/// Flags of `snapshot`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    action: SnapshotCommand,
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Save all objects of a running cluster, at one revision, to a file
    Save {
        /// Snapshot file to write
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Overwrite the file if it exists
        #[arg(long)]
        overwrite: bool,
        #[command(flatten)]
        connect: ConnectionFlags,
    },
    /// Check the integrity of a snapshot and print a summary
    Verify {
        /// Snapshot file
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Initialize a replica of a new cluster from a snapshot; start its server afterwards
    Restore {
        /// Snapshot file; use the same one for every replica
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// Data directory of the server; must not contain a store yet
        #[arg(long, value_name = "DIR")]
        data_dir: PathBuf,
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
        /// Token that identifies the new cluster; change it when restoring the same file to the
        /// same members again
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
            connect,
        } => save(&file, overwrite, connect.or(outer)).await,
        SnapshotCommand::Verify { file } => {
            let summary = verify(&file)?;
            print_summary("is valid", &file, &summary)
        }
        SnapshotCommand::Restore {
            file,
            data_dir,
            name,
            initial_cluster,
            initial_cluster_token,
        } => {
            let to = RestoreTarget {
                data_dir,
                initial: server::parse_initial_cluster(&initial_cluster, &name)?,
                name,
                token: initial_cluster_token,
            };
            restore(&file, &to)
        }
    }
}

async fn save(file: &Path, overwrite: bool, connect: ConnectionFlags) -> CliResult {
    if file.exists() && !overwrite {
        return Err(CliError::new(format!("{} already exists", file.display()))
            .hint("choose another file, or pass --overwrite"));
    }
    let mut part = file.as_os_str().to_owned();
    part.push(".part");
    let part = PathBuf::from(part);
    let saved = async {
        download(&connect, &part).await?;
        let summary = verify(&part)?;
        fs::rename(&part, file)
            .and_then(|()| sync_dir_of(file))
            .map_err(unwritable(file))?;
        Ok(summary)
    };
    match saved.await {
        Ok(summary) => print_summary("saved", file, &summary),
        Err(failure) => {
            // Remove the partial file, so that it is not mistaken for a snapshot.
            fs::remove_file(&part).ok();
            Err(failure)
        }
    }
}

/// Streams the cluster's snapshot to the file and fsyncs it.
async fn download(connect: &ConnectionFlags, part: &Path) -> CliResult {
    let cluster = connect.cluster().await?;
    let response = cluster.stream(backup::PATH).await;
    let mut chunks = response.map_err(|refused| cluster.to_cli_error(refused))?;
    let mut out = File::create(part).await.map_err(unwritable(part))?;
    let broken = |error: io::Error| {
        CliError::new("the connection was lost while downloading the snapshot").with_cause(error)
    };
    while let Some(chunk) = chunks.try_next().await.map_err(broken)? {
        out.write_all(&chunk).await.map_err(unwritable(part))?;
    }
    out.sync_all().await.map_err(unwritable(part))
}

fn sync_dir_of(file: &Path) -> io::Result<()> {
    let parent = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    fs::File::open(parent.unwrap_or(Path::new(".")))?.sync_all()
}

fn unwritable(path: &Path) -> impl Fn(io::Error) -> CliError + use<> {
    let path = path.display().to_string();
    move |error| CliError::new(format!("{path} cannot be written")).with_cause(error)
}

fn verify(file: &Path) -> CliResult<BackupSummary> {
    backup::verify(file).map_err(|error| {
        CliError::new(format!("{} is not a valid snapshot", file.display())).with_cause(error)
    })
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
        eprintln!("{dir} is new. Unless the server runs as root, run: chown -R USER: {dir}");
    }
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
