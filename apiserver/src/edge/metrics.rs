//! What the server counts for `/metrics`.

mod cluster;
mod requests;

use std::path::PathBuf;

pub(crate) use cluster::ClusterGauges;
pub(crate) use requests::{RequestLabels, RequestMetrics};

/// The state behind the server's metrics.
#[derive(Debug, Default)]
pub(crate) struct ApiMetrics {
    pub(crate) requests: RequestMetrics,
    pub(crate) cluster: ClusterGauges,
    /// The server's data directory.
    pub(crate) data_dir: PathBuf,
}
