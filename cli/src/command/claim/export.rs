//! `stoa claim export`. A file gets its name only when it is complete and synced.

use std::io::{self, IsTerminal};
use std::path::Path;

use stoa_client::edge::socket;
use stoa_manifests::duration::Span;
use tokio::io::AsyncWrite;

use super::{ClaimArchiveFlags, ClaimTransfer};
use crate::atomic_file::AtomicFile;
use crate::connect::{ConnectionFlags, parse_timeout};
use crate::exit::{CliError, CliResult};

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    #[command(flatten)]
    archive: ClaimArchiveFlags,
    /// Replace FILE if it exists
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    consistency: ExportConsistencyFlags,
}

#[derive(Debug, clap::Args)]
pub(in crate::command) struct ExportConsistencyFlags {
    /// If the agent cannot take a snapshot, read the files while tasks change them
    #[arg(long)]
    allow_inconsistent: bool,
    /// Fail rather than pause a claim's writes for longer; 0 means no limit [default: 10s]
    #[arg(long, value_parser = parse_timeout, value_name = "DURATION")]
    max_pause: Option<Span>,
}

pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let file = args.archive.file().map(Path::to_owned);
    check_destination(file.as_deref(), args.overwrite)?;
    let allow_incomplete = args.archive.allow_incomplete;
    let transfer = args.archive.connect("export", outer).await?;
    match file {
        Some(file) => save(&transfer, &args.consistency, &file).await?,
        None => {
            crate::output::make_private()?;
            let work = download(&transfer, &args.consistency, tokio::io::stdout());
            transfer.with_progress(None, work).await?;
        }
    }
    transfer.conclude(allow_incomplete)
}

/// Exports the claim to a file.
pub(in crate::command) async fn save(
    transfer: &ClaimTransfer,
    flags: &ExportConsistencyFlags,
    file: &Path,
) -> CliResult {
    let work = async {
        let mut out = AtomicFile::create(file).await?;
        download(transfer, flags, &mut out.file).await?;
        out.commit().await
    };
    transfer.with_progress(None, Box::pin(work)).await
}

fn check_destination(file: Option<&Path>, overwrite: bool) -> CliResult {
    let Some(file) = file else {
        return if io::stdout().is_terminal() {
            Err(CliError::usage("standard output is a terminal")
                .hint("name a file for the archive, or redirect the output"))
        } else {
            Ok(())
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

async fn download(
    transfer: &ClaimTransfer,
    flags: &ExportConsistencyFlags,
    out: impl AsyncWrite + Unpin,
) -> CliResult {
    let mut path = format!(
        "{}/export?allowInconsistent={}",
        transfer.claim_path(),
        flags.allow_inconsistent
    );
    if let Some(pause) = flags.max_pause {
        path += &format!("&maxPauseMs={}", pause.ms());
    }
    let opened = socket::dial(transfer.cluster.client(), &path).await;
    let (_writer, reader) = opened.map_err(|error| transfer.refusal(error))?;
    transfer.receive(reader, out).await
}
