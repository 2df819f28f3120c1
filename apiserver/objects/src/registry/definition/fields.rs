//! The fields of a CustomResourceDefinition that the server acts on.

use serde::Serialize;
use serde_json::Value;

use crate::{partial, partial_structs};

partial_structs! {
    pub struct Crd {
        spec: CrdSpec,
        status: CrdStatus,
    }

    pub struct CrdSpec {
        group: String,
        scope: String,
        names: CrdNames,
        versions: Vec<CrdVersionSpec>,
        conversion: Option<CrdConversion>,
    }

    #[derive(Clone, Serialize)]
    pub struct CrdNames {
        plural: String,
        kind: String,
        #[serde(skip_serializing_if = "String::is_empty")]
        singular: String,
        #[serde(skip_serializing_if = "String::is_empty")]
        list_kind: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        short_names: Option<Vec<String>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        categories: Option<Vec<String>>,
    }

    pub struct CrdVersionSpec {
        name: String,
        served: bool,
        storage: bool,
        deprecated: bool,
        deprecation_warning: Option<String>,
        schema: CrdValidation,
        subresources: CrdSubresources,
        additional_printer_columns: Vec<CrdColumn>,
        selectable_fields: Vec<CrdSelectableField>,
    }

    pub struct CrdValidation {
        #[serde(rename = "openAPIV3Schema")]
        root: Option<Value>,
    }

    pub struct CrdSubresources {
        status: Value,
        scale: Option<CrdScale>,
    }

    pub struct CrdScale {
        spec_replicas_path: String,
        status_replicas_path: String,
        label_selector_path: String,
    }

    pub struct CrdColumn {
        name: String,
        r#type: String,
        format: String,
        description: String,
        priority: i64,
        json_path: String,
    }

    pub struct CrdSelectableField {
        json_path: String,
    }

    pub struct CrdConversion {
        strategy: String,
        webhook: Option<CrdWebhook>,
    }

    pub struct CrdWebhook {
        client_config: Option<Value>,
        conversion_review_versions: Option<Vec<String>>,
    }

    #[derive(Serialize)]
    pub struct CrdStatus {
        /// `None` in Stoa's own CRDs until they are stored.
        conditions: Option<Vec<CrdCondition>>,
        accepted_names: CrdNames,
        stored_versions: Vec<String>,
    }

    #[derive(Clone, Serialize)]
    pub struct CrdCondition {
        r#type: String,
        status: String,
        reason: String,
        message: String,
        last_transition_time: Option<String>,
    }
}

impl CrdNames {
    /// Derives the names that are left out from the kind.
    pub fn set_defaults(&mut self) {
        if self.singular.is_empty() {
            self.singular = self.kind.to_lowercase();
        }
        if self.list_kind.is_empty() {
            self.list_kind = format!("{}List", self.kind);
        }
    }
}

impl CrdStatus {
    /// Returns the condition of this type.
    #[must_use]
    pub fn condition(&self, type_: &str) -> Option<&CrdCondition> {
        self.conditions
            .iter()
            .flatten()
            .find(|one| one.r#type == type_)
    }

    /// Returns true if the CRD's kind is served.
    #[must_use]
    pub fn is_established(&self) -> bool {
        self.condition("Established")
            .is_some_and(|one| one.status == "True")
    }
}
