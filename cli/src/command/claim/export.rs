//! `stoa claim export`. A file gets its name only when it is complete and synced.

use std::io::{self, IsTerminal};
use std::path::Path;

use client::edge::socket;
use tokio::fs::{self, File};
use tokio::io::AsyncWrite;

use super::{ClaimArchiveFlags, ClaimTransfer};
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    archive: ClaimArchiveFlags,
    /// Replace FILE if it exists
    #[arg(long)]
    overwrite: bool,
    /// If the agent cannot take a snapshot, read the files while tasks change them
    #[arg(long)]
    allow_inconsistent: bool,
}

pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let file = args.archive.file().map(Path::to_owned);
    check_destination(file.as_deref(), args.overwrite)?;
    let transfer = args.archive.connect("export", outer).await?;
    let path = format!(
        "{}/export?allowInconsistent={}",
        transfer.claim_path(),
        args.allow_inconsistent
    );
    let Some(file) = file else {
        return transfer
            .with_progress(None, download(&transfer, &path, tokio::io::stdout()))
            .await;
    };
    let part = file.with_added_extension(format!("{}.part", std::process::id()));
    let unwritable = |error: io::Error| {
        CliError::new(format!("cannot write {}", file.display())).with_cause(error)
    };
    let mut out = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&part)
        .await
        .map_err(unwritable)?;
    let save = async {
        download(&transfer, &path, &mut out).await?;
        out.sync_all().await.map_err(unwritable)?;
        fs::rename(&part, &file).await.map_err(unwritable)?;
        let dir = File::open(file.with_file_name("."))
            .await
            .map_err(unwritable)?;
        dir.sync_all().await.map_err(unwritable)
    };
    let saved = transfer.with_progress(None, Box::pin(save)).await;
    let _renamed = fs::remove_file(&part).await;
    saved
}

fn check_destination(file: Option<&Path>, overwrite: bool) -> CliResult {
    let Some(file) = file else {
        return match io::stdout().is_terminal() {
            true => Err(CliError::usage("standard output is a terminal")
                .hint("name a file for the archive, or redirect the output")),
            false => Ok(()),
        };
    };
    match file.symlink_metadata() {
        Ok(found) if !found.is_file() => Err(CliError::usage(format!(
            "{} is not a regular file",
            file.display()
        ))
        .hint("choose another file, or redirect the output")),
        Ok(_) if !overwrite => Err(CliError::new(format!("{} already exists", file.display()))
            .hint("choose another file, or pass --overwrite")),
        Ok(_) | Err(_) => Ok(()),
    }
}

async fn download(transfer: &ClaimTransfer, path: &str, out: impl AsyncWrite + Unpin) -> CliResult {
    let opened = socket::dial(transfer.cluster.client(), path).await;
    let (_writer, reader) = opened.map_err(|error| transfer.refusal(error))?;
    transfer.receive(reader, out).await
}
