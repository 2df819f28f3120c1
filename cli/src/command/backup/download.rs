//! Saves the responses of the API as a file of a backup.

use std::path::Path;

use futures::TryStreamExt;
use stoa_client::ApiRequestError;

use super::directory::ArchiveChecksum;
use crate::atomic_file::AtomicFile;
use crate::cluster::ClusterConnection;
use crate::exit::CliError;

pub(super) enum DownloadError {
    Refused(ApiRequestError),
    Failed(CliError),
}

impl DownloadError {
    pub(super) fn text(self, cluster: &ClusterConnection) -> String {
        match self {
            Self::Refused(error) => cluster.to_cli_error(error).text(),
            Self::Failed(error) => error.text(),
        }
    }
}

impl From<CliError> for DownloadError {
    fn from(error: CliError) -> Self {
        Self::Failed(error)
    }
}

/// Concatenates the responses to GET requests. The file exists only if it has all of them.
pub(super) async fn save(
    cluster: &ClusterConnection,
    requests: Vec<String>,
    path: &Path,
) -> Result<ArchiveChecksum, DownloadError> {
    let mut file = AtomicFile::create(path).await?;
    for request in requests {
        let opened = cluster.stream(&request).await;
        let mut body = opened.map_err(DownloadError::Refused)?;
        while let Some(bytes) = body.try_next().await.map_err(CliError::from)? {
            file.write(&bytes).await?;
        }
    }
    file.commit().await?;
    Ok(ArchiveChecksum::of(path)?)
}
