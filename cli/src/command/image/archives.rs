//! The servers' copies of loaded archives, from which agents that join later get the images.

use std::env::temp_dir;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use serde_json::{Value, json};
use stoa_client::channel::ChannelFrame;
use stoa_manifests::wire::{ArchivedImage, ArchivedImageList};
use tokio::sync::mpsc;

use super::ImageTargets;
use crate::ambient;
use crate::cluster::{CliRequest, decode, with_query};
use crate::exit::{CliError, CliResult};
use crate::output;

/// An archive that the servers have, and that has no name yet.
pub(super) struct UploadedArchive {
    id: String,
    size_bytes: u64,
    /// A local copy to read the names from, if there is no agent to report them.
    copy: Option<File>,
}

impl ImageTargets {
    /// Sends the archive to the servers.
    pub(super) async fn upload_archive(
        &self,
        id: String,
        mut frames: mpsc::Receiver<ChannelFrame>,
    ) -> CliResult<UploadedArchive> {
        let mut archive = UploadedArchive {
            id,
            size_bytes: 0,
            copy: self.agents.is_empty().then(temporary_file).transpose()?,
        };
        let mut pending = Vec::new();
        while let Some(ChannelFrame::Data(_, bytes)) = frames.recv().await {
            pending.extend_from_slice(&bytes);
            if pending.len() > ArchivedImage::CHUNK_BYTES {
                let rest = pending.split_off(ArchivedImage::CHUNK_BYTES);
                self.append(&mut archive, pending).await?;
                pending = rest;
            }
        }
        self.append(&mut archive, pending).await?;
        Ok(archive)
    }

    async fn append(&self, archive: &mut UploadedArchive, chunk: Vec<u8>) -> CliResult {
        if let Some(copy) = &mut archive.copy {
            copy.write_all(&chunk)?;
        }
        let index = archive.size_bytes / ArchivedImage::CHUNK_BYTES as u64;
        archive.size_bytes += chunk.len() as u64;
        let request = CliRequest::post_bytes(ArchivedImage::chunk_path(&archive.id, index), chunk);
        self.cluster.fetch(request).await.map(drop)
    }

    /// Gives the archive the names that the agents have `loaded`, or would load. Returns them.
    pub(super) async fn name_archive(
        &self,
        archive: UploadedArchive,
        loaded: &[String],
        chosen: Option<&str>,
    ) -> CliResult<Vec<String>> {
        let names = match archive.copy {
            Some(copy) => read_names(copy, chosen)?,
            None => loaded.to_vec(),
        };
        let items = names.iter().map(|name| ArchivedImage {
            name: name.clone(),
            archive: archive.id.clone(),
            size_bytes: archive.size_bytes,
            loaded_at: Time(ambient::now()),
        });
        let list = ArchivedImageList {
            items: items.collect(),
            ..ArchivedImageList::default()
        };
        if !names.is_empty() {
            self.cluster
                .fetch(CliRequest::post(ArchivedImage::PATH, &json!(list)))
                .await?;
        }
        Ok(names)
    }

    /// Removes a name from the servers. Returns whether they had it.
    pub(super) async fn remove_archived(&self, name: &str) -> CliResult<bool> {
        let path = with_query(ArchivedImage::PATH, &[("name", name)]);
        let removed = self.query_archived(CliRequest::delete(path, &Value::Null));
        Ok(!removed.await?.is_empty())
    }

    /// Returns the images in the servers' response, if the command is for the whole cluster.
    pub(super) async fn query_archived(
        &self,
        request: CliRequest,
    ) -> CliResult<Vec<ArchivedImage>> {
        if !self.is_whole_cluster {
            return Ok(Vec::new());
        }
        match self.cluster.send(request).await {
            Ok(response) => return Ok(decode::<ArchivedImageList>(&response.value)?.items),
            // The permission for `agents/images` is enough for the agents.
            Err(error) if error.code() == Some(403) => {
                output::warn(&[format!("skipping the servers: {error}")]);
            }
            Err(error) => return Err(self.cluster.to_cli_error(error)),
        }
        Ok(Vec::new())
    }
}

#[cfg(target_os = "linux")]
fn read_names(archive: File, chosen: Option<&str>) -> CliResult<Vec<String>> {
    stoa_image::edge::load::archive_image_names(archive, temporary_file()?, chosen)
        .map_err(|error| CliError::new(error.to_string()))
}

#[cfg(not(target_os = "linux"))]
fn read_names(_archive: File, _chosen: Option<&str>) -> CliResult<Vec<String>> {
    Err(CliError::new("no agent is ready to read the archive")
        .hint("wait for one, or load the image from a Linux host"))
}

fn temporary_file() -> io::Result<File> {
    let path = temp_dir().join(format!("stoa-{}", ambient::random()));
    let file = File::options()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)?;
    fs::remove_file(path).map(|()| file)
}
