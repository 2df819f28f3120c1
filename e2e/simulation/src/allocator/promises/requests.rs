//! The requests that a property sends to the API server. All objects are in one namespace.

use serde_json::Value;
use stoa_controllers::model::ObjectKey;

use super::cluster::{PromiseCluster, PromiseResult};

impl PromiseCluster {
    /// Creates or replaces an object.
    pub(super) fn put(&mut self, kind: &str, mut object: Value) -> PromiseResult {
        (object["apiVersion"], object["kind"]) = ("stoa.dev/v1".into(), kind.into());
        if !matches!(kind, "Agent" | "ResourcePool") {
            object["metadata"]["namespace"] = "default".into();
        }
        let written = self
            .sim
            .server
            .put(&format!("{}s", kind.to_lowercase()), object);
        written.map_err(|rejection| rejection.message)
    }

    /// Applies a merge patch to an object.
    pub(super) fn patch(&mut self, resource: &str, name: &str, patch: &Value) -> PromiseResult {
        let written = self
            .sim
            .server
            .patch(resource, &object_key(resource, name), patch);
        written.map_err(|rejection| rejection.message)
    }

    /// Returns an object, or null if it does not exist.
    pub(super) fn get(&self, resource: &str, name: &str) -> &Value {
        let found = self.sim.server.get(resource, &object_key(resource, name));
        found.unwrap_or(&Value::Null)
    }

    /// Deletes an object if it exists.
    pub(super) fn delete(&mut self, resource: &str, name: &str) {
        self.sim
            .server
            .delete(resource, &object_key(resource, name))
            .ok();
    }
}

pub(super) fn object_key(resource: &str, name: &str) -> ObjectKey {
    let is_global = matches!(resource, "agents" | "resourcepools");
    ObjectKey::new(if is_global { "" } else { "default" }, name)
}
