//! What the Ingress keeps on disk. It serves from that until a server has sent the current state.

use std::sync::Arc;

use k8s_openapi::api::networking::v1::Ingress;
use serde::{Deserialize, Serialize};
use stoa_manifests::wire::ConfigData;

use super::IngressContext;
use super::restrictions::SavedRestrictions;
use crate::edge::ambient::lock;
use crate::edge::saved_file::SavedFile;
use crate::ingress::classes::ParametersByClass;
use crate::ingress::hosts::SecretKey;

/// One file holds all parts, so that they are of the same moment.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct SavedIngress {
    ingresses: Vec<Arc<Ingress>>,
    secrets: Vec<(SecretKey, ConfigData)>,
    restrictions: Option<SavedRestrictions>,
    #[serde(default)]
    classes: Option<ParametersByClass>,
}

impl IngressContext {
    pub(super) async fn keep_saved(self: Arc<Self>, file: SavedFile) {
        let changes = self.unsaved.subscribe();
        file.keep_saved(&self.handle, changes, || self.snapshot())
            .await;
    }

    /// Returns `None` until the first list is complete.
    fn snapshot(&self) -> Option<SavedIngress> {
        let table = lock(&self.table);
        let ingresses = table.snapshot()?;
        let mut secrets = self.secrets.snapshot();
        let named = table.secrets();
        secrets.retain(|(key, _)| named.contains_key(key));
        Some(SavedIngress {
            ingresses,
            secrets,
            restrictions: self.restrictions.snapshot(),
            classes: table.classes.snapshot(),
        })
    }

    /// Call it before the first list.
    pub(super) fn restore(&self, saved: SavedIngress) {
        self.secrets.restore(saved.secrets);
        if let Some(restrictions) = saved.restrictions {
            self.restrictions.restore(restrictions);
        }
        let mut table = lock(&self.table);
        table.classes.restore(saved.classes);
        table.restore(saved.ingresses);
    }
}
