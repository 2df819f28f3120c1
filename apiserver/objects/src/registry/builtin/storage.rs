//! PersistentVolumeClaim and PersistentVolume, of which there are none: they can only be read.
//! Clients list them when they clean up after a StatefulSet or prune, and fail if they cannot.

use k8s_openapi::Resource;
use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use schemars::JsonSchema;

use super::{age_column, base_descriptor, schema_of};
use crate::registry::ResourceDescriptor;

const ADVICE: &str =
    "Stoa has no persistent volumes for Pods yet; use an emptyDir or hostPath volume";

pub(super) fn descriptors() -> [ResourceDescriptor; 2] {
    [
        read_only::<PersistentVolumeClaim>("pvc", true),
        read_only::<PersistentVolume>("pv", false),
    ]
}

fn read_only<T: Resource + JsonSchema>(short_name: &str, namespaced: bool) -> ResourceDescriptor {
    ResourceDescriptor {
        short_names: vec![short_name.to_owned()],
        namespaced,
        verbs: vec!["get".into(), "list".into(), "watch".into()],
        read_only_advice: Some(ADVICE),
        columns: vec![age_column()],
        ..base_descriptor(T::GROUP, T::KIND, T::URL_PATH_SEGMENT, schema_of::<T>())
    }
}
