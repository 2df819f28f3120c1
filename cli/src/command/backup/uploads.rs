//! Saves and restores the sent files and items that the work in a backup names.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

use stoa_apiserver::backup::export::named_uploads;
use stoa_manifests::kinds::upload::{Upload, UploadSpec};

use super::directory::{BackupDirectory, BackupIndex, SavedUpload, unreadable};
use super::download;
use super::exclusions::{Exclusions, UPLOADS};
use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::command::upload::send::{self, ChunkSource};
use crate::exit::CliResult;

/// Names an Upload among the parts of a backup.
pub(super) fn part(name: &str) -> String {
    format!("{UPLOADS}/{name}")
}

/// Returns the names of those to save.
pub(super) fn select(index: &BackupIndex, exclusions: &Exclusions<'_>) -> Vec<String> {
    let mut names = Vec::from_iter(named_uploads(&index.objects));
    names.retain(|name| !exclusions.covers(&part(name)));
    names
}

/// Adds an Upload to the index, or the reason why it is missing.
pub(super) async fn save(
    cluster: &ClusterConnection,
    dir: &BackupDirectory,
    index: &mut BackupIndex,
    name: &str,
) -> CliResult {
    index.missing.remove(&part(name));
    let namespace = path_segment(&cluster.namespace).to_string();
    let request = CliRequest::get(Upload::path(&namespace, name));
    let spec = match cluster.send(request).await {
        Ok(response) => decode::<Upload>(&response.value)?.spec,
        // Some text merely looks like such a name.
        Err(error) if error.is_not_found() => return Ok(()),
        Err(error) => {
            let cause = cluster.to_cli_error(error).text();
            index.missing.insert(part(name), cause);
            return Ok(());
        }
    };

    let chunks = spec.chunks.iter();
    let requests = Vec::from_iter(chunks.map(|chunk| Upload::chunk_path(&namespace, name, chunk)));
    match Box::pin(download::save(cluster, requests, &dir.upload_file(name)?)).await {
        Ok(checksum) => {
            let saved = SavedUpload { spec, checksum };
            index.uploads.insert(name.to_owned(), saved);
        }
        Err(error) => _ = index.missing.insert(part(name), error.text(cluster)),
    }
    Ok(())
}

/// Returns the Uploads of the backup that its objects name, and that the cluster lacks.
pub(super) async fn missing<'a>(
    cluster: &ClusterConnection,
    index: &'a BackupIndex,
) -> CliResult<Vec<(&'a str, &'a SavedUpload)>> {
    let named = named_uploads(&index.objects);
    let mut missing = Vec::new();
    for (name, saved) in &index.uploads {
        if named.contains(name) && !is_present(cluster, name).await? {
            missing.push((name.as_str(), saved));
        }
    }
    Ok(missing)
}

async fn is_present(cluster: &ClusterConnection, name: &str) -> CliResult<bool> {
    let namespace = path_segment(&cluster.namespace).to_string();
    let Some(upload) = cluster.find(&Upload::path(&namespace, name)).await? else {
        return Ok(false);
    };
    let upload: Upload = decode(&upload)?;
    if !upload.status.is_some_and(|status| status.complete) {
        return Ok(false);
    }

    // Servers that were restored from a snapshot have the object, but at most the chunks that a later
    // Upload shares with it.
    for chunk in &upload.spec.chunks {
        let path = Upload::chunk_path(&namespace, name, chunk);
        match cluster.stream(&path).await {
            Ok(_) => {}
            Err(error) if error.code() == Some(409) => return Ok(false),
            // It is a colleague's, which this user could not send either.
            Err(error) if error.code() == Some(403) => return Ok(true),
            Err(error) => return Err(cluster.to_cli_error(error)),
        }
    }
    Ok(true)
}

/// Sends an Upload as its original user's, so that it gets the name that the work has.
pub(super) async fn send(
    cluster: &ClusterConnection,
    dir: &BackupDirectory,
    name: &str,
    saved: &SavedUpload,
) -> CliResult {
    let source = Arc::new(SavedChunks {
        path: dir.upload_file(name)?,
        spec: saved.spec.clone(),
    });
    let sent = Box::pin(send::send_hashed(cluster, saved.spec.clone(), source)).await;
    sent.map(drop).map_err(|error| error.at(&part(name)))
}

struct SavedChunks {
    path: PathBuf,
    spec: UploadSpec,
}

impl ChunkSource for SavedChunks {
    fn chunk_count(&self) -> usize {
        self.spec.chunks.len()
    }

    fn read_chunk(&self, number: usize) -> CliResult<Vec<u8>> {
        let earlier = self.spec.chunks[..number].iter();
        let offset = earlier.map(|chunk| u64::from(chunk.bytes)).sum();
        let mut bytes = vec![0; self.spec.chunks[number].bytes as usize];
        let read = File::open(&self.path).and_then(|file| file.read_exact_at(&mut bytes, offset));
        read.map_err(unreadable(&self.path))?;
        Ok(bytes)
    }
}
