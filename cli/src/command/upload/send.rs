//! Sends content as an Upload: hashes its chunks, and sends those that the servers lack.
//!
//! A chunk is read once to be hashed and again to be sent, so only a few are in memory. The servers
//! check its hash, so what they store is what the first reading saw.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{SHA256, digest};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::json;
use stoa_client::ApiRequestError;
use stoa_manifests::kinds::upload::{
    Upload, UploadChunk, UploadContent, UploadResponse, UploadSpec,
};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::CHUNKS_IN_FLIGHT;
use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::command::top::format_size;
use crate::exit::{CliError, CliResult};
use crate::stdio;

/// Two rounds send an Upload. With [`RETRY_DELAY`], the others outlast the election of a leader.
const ROUNDS_MAX: usize = 10;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Content whose chunks can be read in any order, and repeatedly.
pub(in crate::command) trait ChunkSource: Send + Sync {
    fn chunk_count(&self) -> usize;

    /// Returns the bytes of a chunk. It may block.
    fn read_chunk(&self, number: usize) -> CliResult<Vec<u8>>;
}

/// An Upload that work may name.
#[derive(Debug)]
pub(in crate::command) struct SentUpload {
    pub(in crate::command) name: String,
    /// How much the servers lacked.
    pub(in crate::command) new_bytes: u64,
}

enum RoundError {
    Request(ApiRequestError),
    Other(CliError),
}

struct UploadSender<'a> {
    cluster: &'a ClusterConnection,
    source: Arc<dyn ChunkSource>,
    spec: UploadSpec,
    sent_bytes: u64,
}

/// Sends the content to the connection's namespace.
pub(in crate::command) async fn send(
    cluster: &ClusterConnection,
    content: UploadContent,
    source: Arc<dyn ChunkSource>,
) -> CliResult<SentUpload> {
    let numbers = stream::iter(0..source.chunk_count());
    let hashes = numbers.map(|number| read(&source, number, |bytes| hash(&bytes)));
    let chunks = hashes.buffered(CHUNKS_IN_FLIGHT).try_collect().await?;
    let spec = UploadSpec {
        content,
        chunks,
        user: String::new(),
    };
    send_hashed(cluster, spec, source).await
}

/// Like [`send`], for content whose chunks are known. An empty `user` is the connection's.
pub(in crate::command) async fn send_hashed(
    cluster: &ClusterConnection,
    spec: UploadSpec,
    source: Arc<dyn ChunkSource>,
) -> CliResult<SentUpload> {
    let mut sender = UploadSender {
        cluster,
        source,
        spec,
        sent_bytes: 0,
    };
    let name = sender.complete().await;
    stdio::redraw_status("");
    Ok(SentUpload {
        name: name?,
        new_bytes: sender.sent_bytes,
    })
}

impl UploadSender<'_> {
    /// Returns the name of the Upload, once the servers have all of it.
    async fn complete(&mut self) -> CliResult<String> {
        let mut failure = CliError::new("the servers still lack a part of what was sent")
            .hint("check them with `stoa member list`, and run the command again");
        for _ in 0..ROUNDS_MAX {
            match self.round().await {
                Ok(response) if response.missing.is_empty() => return Ok(response.name),
                Ok(_) => {}
                Err(RoundError::Request(error)) if error.is_transient() => {
                    failure = self.cluster.to_cli_error(error);
                    sleep(RETRY_DELAY).await;
                }
                Err(RoundError::Request(error)) if error.is_not_found() => {
                    let error = self.cluster.to_cli_error(error);
                    return Err(error.hint("check the namespace; servers of 0.5.0 take no uploads"));
                }
                Err(RoundError::Request(error)) => return Err(self.cluster.to_cli_error(error)),
                Err(RoundError::Other(error)) => return Err(error),
            }
        }
        Err(failure)
    }

    /// Asks which chunks are missing, and sends them.
    async fn round(&mut self) -> Result<UploadResponse, RoundError> {
        let cluster = self.cluster;
        let namespace = path_segment(&cluster.namespace).to_string();
        let request = CliRequest::post(Upload::request_path(&namespace), &json!(self.spec));
        let response = cluster.send(request).await.map_err(RoundError::Request)?;
        let response: UploadResponse = decode(&response.value).map_err(RoundError::Other)?;

        // Equal chunks are sent once.
        let mut hashes = BTreeSet::from_iter(&response.missing);
        let numbered = self.spec.chunks.iter().enumerate();
        let missing = Vec::from_iter(numbered.filter(|(_, chunk)| hashes.remove(&chunk.sha256)));
        let missing_bytes: u64 = missing
            .iter()
            .map(|(_, chunk)| u64::from(chunk.bytes))
            .sum();
        let total = format_size(self.sent_bytes + missing_bytes);

        let source = &self.source;
        let requests = stream::iter(missing).map(|(number, chunk)| {
            let path = Upload::chunk_path(&namespace, &response.name, chunk);
            async move {
                let bytes = read(source, number, |bytes| bytes).await;
                let request = CliRequest::post_bytes(path, bytes.map_err(RoundError::Other)?);
                cluster.send(request).await.map_err(RoundError::Request)?;
                Ok::<_, RoundError>(u64::from(chunk.bytes))
            }
        });
        let mut sizes = requests.buffer_unordered(CHUNKS_IN_FLIGHT);
        while let Some(bytes) = sizes.try_next().await? {
            self.sent_bytes += bytes;
            stdio::redraw_status(&format!("sent {} of {total}", format_size(self.sent_bytes)));
        }
        drop(sizes);
        Ok(response)
    }
}

/// Reads a chunk and converts it, on another thread.
async fn read<T: Send + 'static>(
    source: &Arc<dyn ChunkSource>,
    number: usize,
    convert: fn(Vec<u8>) -> T,
) -> CliResult<T> {
    let source = Arc::clone(source);
    let result = spawn_blocking(move || source.read_chunk(number).map(convert)).await;
    result.map_err(|error| CliError::new("cannot read what is to be sent").with_cause(error))?
}

fn hash(bytes: &[u8]) -> UploadChunk {
    UploadChunk {
        sha256: base16ct::lower::encode_string(digest(&SHA256, bytes).as_ref()),
        bytes: bytes.len() as u32,
    }
}
