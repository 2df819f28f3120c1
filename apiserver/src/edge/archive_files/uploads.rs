//! The chunks of Uploads on the servers. A chunk is named by its SHA-256.
//!
//! Each user has an archive in each namespace. So nobody gets, or learns of, a chunk that she has not sent.

use std::collections::{BTreeMap, BTreeSet};
use std::{fs, io};

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use kube::ResourceExt;
use stoa_manifests::codec;
use stoa_manifests::kinds::upload::{Upload, UploadChunk};
use stoa_objects::status::StatusError;
use stoa_registry::uploads::sha256;
use tokio::task::spawn_blocking;
use uuid::Uuid;

use super::from_peers;
use crate::edge::chunk_files::{ChunkFile, WantedArchive};
use crate::edge::context::ApiContext;

/// The chunks of one Upload, on all servers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UploadChunks<'a> {
    context: &'a ApiContext,
    upload: &'a Upload,
    archive: Uuid,
}

impl<'a> UploadChunks<'a> {
    pub(crate) fn new(context: &'a ApiContext, upload: &'a Upload) -> Self {
        let namespace = upload.namespace().unwrap_or_default();
        let hash = sha256(format!("{namespace}/{}", upload.spec.user).as_bytes());
        Self {
            context,
            upload,
            archive: hash[..32]
                .parse()
                .expect("32 hexadecimal digits are a UUID"),
        }
    }

    /// Stores a chunk on this server.
    pub(crate) async fn write_local(
        self,
        chunk: &UploadChunk,
        bytes: Bytes,
    ) -> Result<(), StatusError> {
        let file = self.file(chunk);
        let written = self.context.upload_files.write(&file, bytes).await;
        written.map_err(|error| {
            StatusError::internal(format!("the server cannot store the upload: {error}"))
        })
    }

    /// Stores a chunk on this server, and on enough others for a majority. The rest copy it later.
    pub(crate) async fn write(self, chunk: &UploadChunk, bytes: Bytes) -> Result<(), StatusError> {
        let relay = &self.context.agents.relay;
        let peers = self.peers();
        let path = self.path(chunk) + "&local=true";
        let send_to_peers = async {
            let sends = peers.iter();
            let mut sends = FuturesUnordered::from_iter(
                sends.map(|peer| relay.upload(peer, &path, bytes.clone())),
            );
            let mut copies = 1;
            while copies < majority(peers.len()) {
                let is_stored = sends.next().await.ok_or_else(|| {
                    StatusError::unavailable(
                        "a majority of the servers must store an upload, and too few respond or \
                         have disk space; see `stoa member list`",
                    )
                })?;
                copies += usize::from(is_stored);
            }
            Ok(())
        };
        let local = self.write_local(chunk, bytes.clone());
        tokio::try_join!(local, send_to_peers).map(drop)
    }

    /// Returns this server's copy. A damaged one is removed, and is then copied from another server.
    pub(crate) async fn read_local(self, chunk: &UploadChunk) -> Option<Bytes> {
        let path = self.context.upload_files.path(&self.file(chunk));
        let expected = chunk.sha256.clone();
        let read = move || {
            let bytes = fs::read(&path).ok()?;
            if sha256(&bytes) != expected {
                tracing::warn!(path = %path.display(), "removing a damaged chunk of an upload");
                let _removed_at_the_next_read = fs::remove_file(&path);
                return None;
            }
            Some(Bytes::from(bytes))
        };
        spawn_blocking(read).await.ok()?
    }

    /// Returns a chunk from any server.
    pub(crate) async fn read(self, chunk: &UploadChunk) -> Result<Bytes, StatusError> {
        let found = match self.read_local(chunk).await {
            Some(bytes) => Some(bytes),
            None => from_peers(self.context, &self.path(chunk)).await,
        };
        // Another Upload of the user has stored it, and this one gives it a false size.
        let found = found.filter(|bytes| bytes.len() == chunk.bytes as usize);
        found.ok_or_else(|| {
            StatusError::conflict_text(format!(
                "no server that responds has the content of upload {:?}; if it is lost, as after \
                 the restore of a snapshot, submit the work again with `stoa run`",
                self.upload.name_any()
            ))
        })
    }

    /// Returns the hashes of the chunks that this server lacks.
    pub(crate) async fn lacking(self) -> io::Result<BTreeSet<String>> {
        self.context.upload_files.lacking(self.files()).await
    }

    /// Returns the hashes of the chunks that no majority is known to have.
    pub(crate) async fn missing(self) -> io::Result<Vec<String>> {
        let relay = &self.context.agents.relay;
        let peers = self.peers();
        let mut census = ChunkCensus::new(&self.upload.spec.chunks, peers.len());
        census.count(Some(&self.lacking().await?));

        let path = self.path(&UploadChunk::default()) + "&local=true";
        let responses = peers.iter().map(|peer| relay.download(peer, &path));
        let mut responses = FuturesUnordered::from_iter(responses);
        while !census.is_decided()
            && let Some(response) = responses.next().await
        {
            let lacking = response.and_then(|body| codec::from_slice(&body).ok());
            census.count(lacking.as_ref());
        }
        Ok(census.missing())
    }

    /// A server and its replacement may have one address, and one disk.
    fn peers(self) -> BTreeSet<String> {
        BTreeSet::from_iter(self.context.agents.relay.peers())
    }

    fn path(self, chunk: &UploadChunk) -> String {
        let namespace = self.upload.namespace().unwrap_or_default();
        Upload::chunk_path(&namespace, &self.upload.name_any(), chunk)
    }

    fn file(self, chunk: &UploadChunk) -> ChunkFile {
        ChunkFile {
            archive: self.archive,
            name: chunk.sha256.clone(),
        }
    }

    fn files(self) -> Vec<ChunkFile> {
        let chunks = self.upload.spec.chunks.iter();
        chunks.map(|chunk| self.file(chunk)).collect()
    }
}

/// Returns the majority of this server and its peers.
const fn majority(peers: usize) -> usize {
    peers.div_ceil(2) + 1
}

/// How many servers have each chunk.
#[derive(Debug)]
struct ChunkCensus<'a> {
    copies: BTreeMap<&'a str, usize>,
    majority: usize,
    /// The servers that have not been counted.
    pending: usize,
}

impl<'a> ChunkCensus<'a> {
    fn new(chunks: &'a [UploadChunk], peers: usize) -> Self {
        Self {
            copies: chunks.iter().map(|chunk| (&*chunk.sha256, 0)).collect(),
            majority: majority(peers),
            pending: peers + 1,
        }
    }

    /// Counts a server that lacks these chunks, or that has not responded.
    fn count(&mut self, lacking: Option<&BTreeSet<String>>) {
        self.pending -= 1;
        for (hash, copies) in &mut self.copies {
            *copies += usize::from(lacking.is_some_and(|lacking| !lacking.contains(*hash)));
        }
    }

    /// Whether the remaining servers cannot change the result, so that one that hangs delays nobody.
    fn is_decided(&self) -> bool {
        let mut counts = self.copies.values();
        counts.all(|copies| *copies >= self.majority || copies + self.pending < self.majority)
    }

    fn missing(&self) -> Vec<String> {
        let missing = self.copies.iter().filter(|(_, n)| **n < self.majority);
        missing.map(|(hash, _)| (*hash).to_owned()).collect()
    }
}

pub(super) fn wanted(context: &ApiContext) -> Vec<WantedArchive> {
    let index = context.uploads.at(&context.store().view());
    let archives = index.iter().map(|upload| {
        let chunks = UploadChunks::new(context, upload);
        let is_complete = upload.status.as_ref().is_some_and(|status| status.complete);
        WantedArchive {
            chunks: chunks.files(),
            source: is_complete.then(|| chunks.path(&UploadChunk::default())),
        }
    });
    archives.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunk_is_missing_unless_a_majority_has_it() {
        assert_eq!([0, 1, 2, 3, 4].map(majority), [1, 2, 2, 3, 3]);

        let chunks = ["all", "one", "two"].map(|hash| UploadChunk {
            sha256: hash.to_owned(),
            bytes: 1,
        });
        let set = |hashes: &[&str]| hashes.iter().map(|hash| (*hash).to_owned()).collect();
        for (last, expected) in [(Some(set(&["one"])), "one"), (None, "one two")] {
            let mut census = ChunkCensus::new(&chunks, 2);
            census.count(Some(&set(&[])));
            census.count(Some(&set(&["one", "two"])));
            assert!(!census.is_decided());
            census.count(last.as_ref());
            assert_eq!(census.missing().join(" "), expected);
        }
    }
}
