//! `stoa claim import`: gives a Pending claim its volume, and streams the archive to its agent.

use std::io::{self, IsTerminal};
use std::path::Path;

use bytes::{Bytes, BytesMut};
use stoa_client::channel::{ChannelFrame, STDIN};
use stoa_client::edge::socket::{self, WebSocketReader, WebSocketWriter};
use tokio::io::{AsyncRead, AsyncReadExt};

use super::placement::{self, ClaimPlacementFlags};
use super::{ClaimArchiveFlags, ClaimTransfer};
use crate::cluster::with_query;
use crate::connect::ConnectionFlags;
use crate::exit::{CliError, CliResult};

/// Bytes in one message. The limit of the protocol is 1 MiB.
const CHUNK_BYTES: usize = 256 << 10;

type ArchiveReader = Box<dyn AsyncRead + Unpin>;

type ImportSession = (WebSocketWriter, WebSocketReader);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Replace all the files that the claim has
    #[arg(long)]
    overwrite: bool,
    #[command(flatten)]
    placement: ClaimPlacementFlags,
    #[command(flatten)]
    archive: ClaimArchiveFlags,
}

pub(super) async fn run(args: Args, outer: &ConnectionFlags) -> CliResult {
    let (mut input, total) = open(args.archive.file()).await?;
    // An export at the other end of a pipe may take long to start, or fail.
    let first = read_chunk(&mut input).await?;
    let allow_incomplete = args.archive.allow_incomplete;
    let transfer = args.archive.connect("import", outer).await?;
    if first.is_empty() {
        return Err(transfer.failure("the archive is empty"));
    }
    let mut query = Vec::from_iter(args.overwrite.then_some(("overwrite", "true")));
    query.extend(
        args.placement
            .agent
            .as_deref()
            .map(|agent| ("agent", agent)),
    );
    let mut session = dial(&transfer, &query).await?;
    if session.is_none() {
        Box::pin(placement::bind(&transfer, &args.placement)).await?;
        session = dial(&transfer, &query).await?;
    }
    let session = session.ok_or_else(|| transfer.failure("it is still Pending"))?;
    upload(&transfer, session, first, input, total).await?;
    transfer.conclude(allow_incomplete)
}

/// What an import does if the claim has files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::command) enum ExistingFiles {
    Refuse,
    Replace,
}

/// Imports a file into a claim. Returns false if the claim needs a volume first.
pub(in crate::command) async fn fill(
    transfer: &ClaimTransfer,
    file: &Path,
    existing: ExistingFiles,
) -> CliResult<bool> {
    let (mut input, total) = open(Some(file)).await?;
    let first = read_chunk(&mut input).await?;
    let query = (existing == ExistingFiles::Replace).then_some(("overwrite", "true"));
    let Some(session) = dial(transfer, query.as_slice()).await? else {
        return Ok(false);
    };
    upload(transfer, session, first, input, total).await?;
    Ok(true)
}

/// Returns `None` if the claim is Pending. A claim whose agent was deleted becomes so.
async fn dial(
    transfer: &ClaimTransfer,
    query: &[(&str, &str)],
) -> CliResult<Option<ImportSession>> {
    let path = with_query(&format!("{}/import", transfer.claim_path()), query);
    let opened = async {
        match socket::dial(transfer.cluster.client(), &path).await {
            Err(error) if error.code() == Some(409) => Ok(None),
            opened => opened.map(Some).map_err(|error| transfer.refusal(error)),
        }
    };
    transfer.unless_interrupted(opened).await
}

async fn upload(
    transfer: &ClaimTransfer,
    (writer, reader): ImportSession,
    first: Bytes,
    input: ArchiveReader,
    total: Option<u64>,
) -> CliResult {
    let work = async {
        tokio::select! {
            done = transfer.receive(reader, tokio::io::sink()) => done,
            Err(error) = send(transfer, writer, first, input) => Err(error),
        }
    };
    transfer.with_progress(total, Box::pin(work)).await
}

/// Returns the archive, and its size if that is known.
async fn open(file: Option<&Path>) -> CliResult<(ArchiveReader, Option<u64>)> {
    match file {
        None if io::stdin().is_terminal() => Err(CliError::usage("standard input is a terminal")
            .hint("name the archive's file, or redirect the input")),
        None => Ok((Box::new(tokio::io::stdin()), None)),
        Some(file) => {
            let unreadable =
                |error| CliError::new(format!("cannot read {}", file.display())).with_cause(error);
            let opened = tokio::fs::File::open(file).await.map_err(unreadable)?;
            let found = opened.metadata().await?;
            Ok((Box::new(opened), found.is_file().then_some(found.len())))
        }
    }
}

/// Returns an empty chunk at the end.
async fn read_chunk(input: &mut ArchiveReader) -> CliResult<Bytes> {
    let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
    let read = input.read_buf(&mut chunk).await;
    read.map_err(|error| CliError::new("cannot read the archive").with_cause(error))?;
    Ok(chunk.freeze())
}

/// Fails only if the input does. The receiver reports why a connection has closed.
async fn send(
    transfer: &ClaimTransfer,
    mut writer: WebSocketWriter,
    mut chunk: Bytes,
    mut input: ArchiveReader,
) -> CliResult {
    while !chunk.is_empty() {
        transfer.bytes.update(|bytes| bytes + chunk.len() as u64);
        if writer
            .send_frame(&ChannelFrame::Data(STDIN, chunk))
            .await
            .is_none()
        {
            return Ok(());
        }
        chunk = read_chunk(&mut input).await?;
    }
    let _closed = writer.send_frame(&ChannelFrame::End(STDIN)).await;
    Ok(())
}
