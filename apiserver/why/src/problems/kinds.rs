//! `ScannedKind`: a kind whose objects can have problems, as discovery describes it.

use std::collections::BTreeSet;

use serde::Deserialize;
use stoa_manifests::kinds::API_VERSION;

use crate::explain::webhook::ADMISSION_VERSION;
use crate::finding::ObjectName;
use crate::outline::{MetadataOutline, is_custom_version};
use crate::url::path_segment;

/// Selects the objects that are being deleted.
const TERMINATING_QUERY: &str = "?fieldSelector=metadata.deletionTimestamp!%3D";

/// The same for Pods and Tasks, of which the server then reads only a few.
const TERMINATING_RUNS_QUERY: &str =
    "?fieldSelector=metadata.deletionTimestamp!%3D&omitHealthy=true";

/// The `Accept` header for a [`ScannedGroupList`].
pub(crate) const DISCOVERY_TYPE: &str =
    "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// The response of aggregated discovery.
#[derive(Debug, Deserialize)]
pub(crate) struct ScannedGroupList {
    items: Vec<ScannedGroup>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ScannedGroup {
    metadata: MetadataOutline,
    /// The preferred one is first.
    versions: Vec<ScannedVersion>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ScannedVersion {
    version: String,
    resources: Vec<ScannedKind>,
}

/// One version of a kind.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct ScannedKind {
    #[serde(skip)]
    pub(crate) api_version: String,
    #[serde(rename = "resource")]
    pub(crate) plural: String,
    singular_resource: String,
    scope: String,
    verbs: Vec<String>,
    subresources: Vec<ScannedSubresource>,
}

#[derive(Debug, Deserialize)]
struct ScannedSubresource {
    subresource: String,
}

impl ScannedGroupList {
    /// Returns each kind that can have a problem, in its preferred version.
    pub(crate) fn into_kinds(self) -> Vec<ScannedKind> {
        let mut kinds = Vec::new();
        for group in self.items {
            let mut seen = BTreeSet::new();
            for ScannedVersion { version, resources } in group.versions {
                for mut kind in resources {
                    kind.api_version = match &*group.metadata.name {
                        "" => version.clone(),
                        name => format!("{name}/{version}"),
                    };
                    if kind.can_have_problems() && seen.insert(kind.plural.clone()) {
                        kinds.push(kind);
                    }
                }
            }
        }
        kinds
    }
}

impl ScannedKind {
    fn can_have_problems(&self) -> bool {
        let has_verb = |verb: &str| self.verbs.iter().any(|supported| supported == verb);
        // A Node repeats its Agent. Events and Offers expire. RunHistories and Uploads are large, and
        // have neither conditions nor finalizers.
        let is_exempt = !self.is_custom()
            && matches!(
                &*self.plural,
                "nodes" | "events" | "offers" | "runhistories" | "uploads"
            );
        has_verb("list") && has_verb("delete") && !is_exempt
    }

    pub(crate) fn is_custom(&self) -> bool {
        is_custom_version(&self.api_version)
    }

    pub(crate) fn is_agent(&self) -> bool {
        self.api_version == API_VERSION && self.plural == "agents"
    }

    pub(crate) fn has_webhooks(&self) -> bool {
        self.api_version == ADMISSION_VERSION && self.plural.ends_with("webhookconfigurations")
    }

    /// Returns true for the kinds in a namespace that no built-in role lets its tenants read.
    pub(crate) fn is_hidden_from_tenants(&self) -> bool {
        !self.is_custom() && matches!(&*self.plural, "csistoragecapacities" | "peersets")
    }

    pub(crate) fn is_namespaced(&self) -> bool {
        self.scope == "Namespaced"
    }

    /// Returns true for Pods, Tasks and workloads, whose health depends on each other's.
    pub(crate) fn is_work(&self) -> bool {
        matches!(
            (&*self.api_version, &*self.plural),
            ("apps/v1" | "batch/v1", _)
                | ("v1", "pods" | "replicationcontrollers")
                | (API_VERSION, "tasks")
        )
    }

    /// Returns the query string for listing this kind.
    ///
    /// Most built-in kinds without a status can only be stuck in deletion, and the health of Pods,
    /// Tasks and workloads comes from a separate scan. For both, read only the objects that are
    /// being deleted.
    pub(crate) fn query(&self) -> &'static str {
        let has_status = self
            .subresources
            .iter()
            .any(|entry| entry.subresource == "status");
        if self.is_custom() || self.has_webhooks() || (has_status && !self.is_work()) {
            ""
        } else if matches!(&*self.plural, "pods" | "tasks") {
            TERMINATING_RUNS_QUERY
        } else {
            TERMINATING_QUERY
        }
    }

    /// Returns `KIND/NAME`, as explanations write it.
    pub(crate) fn label(&self, name: &str) -> ObjectName {
        let kind = match &*self.singular_resource {
            "persistentvolumeclaim" => "pvc",
            "persistentvolume" => "pv",
            "" => &self.plural,
            singular => singular,
        };
        ObjectName::new(kind, name)
    }

    /// Returns the API path of an object. `namespace` is empty if it has none.
    pub(crate) fn object_path(&self, namespace: &str, name: &str) -> String {
        let scope = match namespace {
            "" => String::new(),
            _ => format!("/namespaces/{}", path_segment(namespace)),
        };
        format!("{}/{}", self.list_path(&scope), path_segment(name))
    }

    /// Returns the API path of its list. `scope` is `/namespaces/NAME`, or empty.
    pub(crate) fn list_path(&self, scope: &str) -> String {
        let root = if self.api_version == "v1" {
            "api"
        } else {
            "apis"
        };
        format!("/{root}/{}{scope}/{}", self.api_version, self.plural)
    }
}
