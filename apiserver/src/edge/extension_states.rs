//! What a replica remembers of the servers behind APIServices.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIResourceList;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::engine::aggregation::ExtensionServer;

/// Maximum number of requests that wait for one extension server. They hold no permit of other requests.
const WAITING_MAX: usize = 128;

/// What a replica knows about the extension servers, by group and version.
#[derive(Debug, Default)]
pub(crate) struct ExtensionStates(Mutex<BTreeMap<(String, String), Arc<ExtensionState>>>);

#[derive(Debug)]
pub(crate) struct ExtensionState {
    pub(crate) waiting: Semaphore,
    /// When the last request for the resources was sent, and the last list that has arrived.
    pub(crate) resources: Mutex<(Option<Instant>, Option<APIResourceList>)>,
}

impl ExtensionStates {
    pub(crate) fn of(&self, server: &ExtensionServer) -> Arc<ExtensionState> {
        let new = || {
            Arc::new(ExtensionState {
                waiting: Semaphore::new(WAITING_MAX),
                resources: Mutex::default(),
            })
        };
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(
            all.entry((server.group.clone(), server.version.clone()))
                .or_insert_with(new),
        )
    }
}
