//! Uploads, which hold the items of an array and the files of `stoa run --send`. This file reads items.

pub(super) mod send;

use std::ops::ControlFlow;

use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::batch::v1::Job;
use stoa_client::edge::exchange;
use stoa_manifests::kinds::submission::Submission;
use stoa_manifests::kinds::upload::Upload;

use crate::cluster::{CliRequest, ClusterConnection, decode, path_segment};
use crate::exit::{CliError, CliResult};

/// Enough requests to hide the round trips. They share the link, and each must arrive within 30 s.
const CHUNKS_IN_FLIGHT: usize = 4;

/// The items of an array.
#[derive(Debug, Default)]
pub(super) struct ItemList {
    /// The items, each followed by a zero byte.
    text: String,
    /// The position of each zero byte.
    ends: Vec<usize>,
}

impl ItemList {
    /// Takes the content of an Upload.
    pub(super) fn new(text: String) -> Self {
        let ends = Vec::from_iter(text.match_indices('\0').map(|(end, _)| end));
        Self { text, ends }
    }

    /// Returns the item of an index. They count from 1.
    pub(super) fn get(&self, index: i32) -> Option<&str> {
        let position = usize::try_from(index).ok()?.checked_sub(1)?;
        let end = *self.ends.get(position)?;
        let start = self.ends[..position].last().map_or(0, |end| end + 1);
        self.text.get(start..end)
    }
}

/// Returns the name of the Upload with the Job's items.
pub(super) fn items_of(job: &Job) -> Option<String> {
    Submission::of_job(job)?.items
}

/// Reads the items of an Upload in the connection's namespace.
pub(super) async fn read_items(cluster: &ClusterConnection, name: &str) -> CliResult<ItemList> {
    let mut bytes = Vec::new();
    read_chunks(cluster, name, |chunk| {
        bytes.extend_from_slice(chunk);
        ControlFlow::Continue(())
    })
    .await?;
    let text = String::from_utf8(bytes).map_err(|error| {
        CliError::new(format!("upload/{name} holds no items")).with_cause(error.utf8_error())
    })?;
    Ok(ItemList::new(text))
}

/// Passes the chunks of an Upload to `visit` in order, until it breaks.
pub(super) async fn read_chunks(
    cluster: &ClusterConnection,
    name: &str,
    mut visit: impl FnMut(&[u8]) -> ControlFlow<()>,
) -> CliResult {
    let namespace = path_segment(&cluster.namespace).to_string();
    let request = CliRequest::get(Upload::path(&namespace, name));
    let upload: Upload = decode(&cluster.fetch(request).await?)?;
    let chunks = upload.spec.chunks.iter();
    let paths = Vec::from_iter(chunks.map(|chunk| Upload::chunk_path(&namespace, name, chunk)));
    let reads = stream::iter(paths).map(|path| async move {
        exchange::read_body(cluster.open(CliRequest::get(path).accept("*/*")).await?).await
    });
    let mut chunks = reads.buffered(CHUNKS_IN_FLIGHT);

    let to_cli_error = |error| cluster.to_cli_error(error);
    while let Some(chunk) = chunks.try_next().await.map_err(to_cli_error)? {
        if visit(&chunk).is_break() {
            break;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_count_from_one() {
        let list = ItemList::new("a b\0ü\n\0".to_owned());
        let items = [-1, 0, 1, 2, 3].map(|index| list.get(index));
        assert_eq!(items, [None, None, Some("a b"), Some("ü\n"), None]);
    }
}
