//! Saves and restores the archives of loaded images that the servers keep. Agents get an image from
//! there when a task first needs it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use stoa_image::loaded::full_name as full_image_name;

use serde_json::{Value, json};
use stoa_manifests::wire::{ArchivedImage, ArchivedImageList, BackupReview};

use super::directory::{BackupDirectory, BackupIndex, image_part, unreadable};
use super::exclusions::{IMAGES, split};
use super::{contents, download};
use crate::cluster::{CliRequest, ClusterConnection, decode};
use crate::command::top::format_size;
use crate::exit::CliResult;
use crate::{ambient, output};

/// Adds the full name in every field `image` of a spec.
pub(super) fn collect_names(spec: &Value, names: &mut BTreeSet<String>) {
    names.extend(
        spec["image"]
            .as_str()
            .and_then(|name| full_image_name(name).ok()),
    );
    let fields = spec.as_object().into_iter().flat_map(|map| map.values());
    for child in fields.chain(spec.as_array().into_iter().flatten()) {
        collect_names(child, names);
    }
}

/// Returns `None` without the permission. A loaded name holds for all namespaces, so tenants lack it.
async fn list(cluster: &ClusterConnection) -> CliResult<Option<Vec<ArchivedImage>>> {
    match cluster.send(CliRequest::get(ArchivedImage::PATH)).await {
        Ok(response) => Ok(Some(decode::<ArchivedImageList>(&response.value)?.items)),
        Err(error) if error.code() == Some(403) => Ok(None),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

/// Returns those of the names that are loaded, for a user who may not list them, if the servers say.
async fn loaded_among(
    cluster: &ClusterConnection,
    names: &[String],
) -> CliResult<Option<Vec<String>>> {
    let forbidden = BackupReview {
        images: names.to_vec(),
        ..BackupReview::default()
    };
    let found = contents::existing(cluster, &forbidden).await?;
    Ok(found.map(|found| found.images))
}

/// Adds the loaded images among `names` to the index.
pub(super) async fn select(
    cluster: &ClusterConnection,
    names: BTreeSet<String>,
    index: &mut BackupIndex,
) -> CliResult {
    if names.is_empty() {
        return Ok(());
    }
    if let Some(mut all) = list(cluster).await? {
        all.retain(|image| names.contains(&image.name));
        index.images = all;
        return Ok(());
    }
    let names = Vec::from_iter(names);
    let loaded = loaded_among(cluster, &names).await?;
    for name in loaded.unwrap_or(names) {
        let cause = "the backup's user may not read imagearchives".to_owned();
        index.missing.insert(image_part(&name), cause);
    }
    Ok(())
}

pub(super) async fn save(
    cluster: &ClusterConnection,
    dir: &BackupDirectory,
    index: &mut BackupIndex,
) -> CliResult {
    for image in std::mem::take(&mut index.images) {
        // One archive can have several names.
        if !index.image_archives.contains_key(&image.archive) {
            output::note(&format!(
                "saving image {}: {}B",
                image.name,
                format_size(image.size_bytes)
            ));
            let path = dir.image_file(&image.archive)?;
            let chunk_path = |chunk| ArchivedImage::chunk_path(&image.archive, chunk);
            let requests = Vec::from_iter((0..image.chunks()).map(chunk_path));
            match Box::pin(download::save(cluster, requests, &path)).await {
                Ok(checksum) => _ = index.image_archives.insert(image.archive.clone(), checksum),
                Err(error) => {
                    let part = image_part(&image.name);
                    index.missing.insert(part, error.text(cluster));
                    continue;
                }
            }
        }
        index.images.push(image);
    }
    Ok(())
}

/// What a restore does about the images of a backup that the cluster lacks.
#[derive(Default)]
pub(super) struct ImagePlan<'a> {
    pub(super) load: Vec<&'a ArchivedImage>,
    /// The names of those that this user may not load.
    pub(super) forbidden: Vec<String>,
    /// The names of those that the backup lacks, but the cluster has.
    pub(super) kept: Vec<String>,
}

pub(super) async fn plan<'a>(
    cluster: &ClusterConnection,
    index: &'a BackupIndex,
) -> CliResult<ImagePlan<'a>> {
    let saved = &index.images;
    let unsaved = index.missing.keys().filter_map(|part| match split(part) {
        (IMAGES, Some(name)) => Some(name.to_owned()),
        _ => None,
    });
    let unsaved = Vec::from_iter(unsaved);
    let mut plan = ImagePlan::default();
    let Some(present) = list(cluster).await? else {
        plan.forbidden = Vec::from_iter(saved.iter().map(|image| image.name.clone()));
        let loaded = loaded_among(cluster, &plan.forbidden).await?;
        let loaded = loaded.unwrap_or_default();
        plan.kept = loaded_among(cluster, &unsaved).await?.unwrap_or_default();
        plan.forbidden.retain(|name| !loaded.contains(name));
        return Ok(plan);
    };
    for image in &present {
        if unsaved.contains(&image.name) && has_archive(cluster, image).await? {
            plan.kept.push(image.name.clone());
        }
    }
    for image in saved {
        let name = &image.name;
        match present.iter().find(|other| other.name == *name) {
            Some(other) if has_archive(cluster, other).await? => {
                if other.loaded_at != image.loaded_at {
                    output::warn(&[format!(
                        "image {name} is kept, although it is from another load than the backup's"
                    )]);
                }
            }
            Some(_) | None => plan.load.push(image),
        }
    }
    Ok(plan)
}

/// Servers that were restored from a snapshot know the names, but have no archives.
async fn has_archive(cluster: &ClusterConnection, image: &ArchivedImage) -> CliResult<bool> {
    let last = ArchivedImage::chunk_path(&image.archive, image.chunks().saturating_sub(1));
    match cluster.stream(&last).await {
        Ok(_) => Ok(true),
        Err(error) if error.code() == Some(409) => Ok(false),
        Err(error) => Err(cluster.to_cli_error(error)),
    }
}

pub(super) async fn load(
    cluster: &ClusterConnection,
    dir: &BackupDirectory,
    index: &BackupIndex,
    images: &[&ArchivedImage],
) -> CliResult {
    for id in index.image_archives.keys() {
        let mut items = Vec::from_iter(
            images
                .iter()
                .copied()
                .filter(|it| it.archive == *id)
                .cloned(),
        );
        let Some(first) = items.first() else { continue };
        output::note(&format!(
            "loading image {}: {}B",
            first.name,
            format_size(first.size_bytes)
        ));
        let new_id = upload(cluster, &dir.image_file(id)?, first.chunks()).await?;
        for image in &mut items {
            image.archive.clone_from(&new_id);
        }
        let names = json!(ArchivedImageList {
            items,
            ..ArchivedImageList::default()
        });
        cluster
            .fetch(CliRequest::post(ArchivedImage::PATH, &names))
            .await?;
    }
    Ok(())
}

/// Returns the id of the new archive.
async fn upload(cluster: &ClusterConnection, path: &Path, chunks: u64) -> CliResult<String> {
    let id = format!("{:032x}", ambient::random());
    let file = File::open(path).map_err(unreadable(path))?;
    for index in 0..chunks {
        let mut chunk = Vec::new();
        let read = (&file)
            .take(ArchivedImage::CHUNK_BYTES as u64)
            .read_to_end(&mut chunk);
        read.map_err(unreadable(path))?;
        cluster
            .fetch(CliRequest::post_bytes(
                ArchivedImage::chunk_path(&id, index),
                chunk,
            ))
            .await?;
    }
    Ok(id)
}
