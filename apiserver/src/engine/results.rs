//! The final results of a write, once the commit has determined each object's revision.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde_json::{Value, json};
use stoa_manifests::kinds::API_VERSION;
use stoa_objects::object::{ResponseObject, VERSION_BYTES_MAX};
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::{keys, metadata, object};
use stoa_registry::staged_txn::{PreparedCommit, StagedTxn};
use stoa_registry::vault::Vault;
use stoa_registry::verbs::{PlannedResult, ResultBody};
use stoa_store::{KvItem, StoreView, TxnOp};

use crate::call::EngineReply;
use crate::render;

/// The results of one request.
#[derive(Debug)]
pub(crate) struct CommittedResults {
    /// Store revision after the commit.
    pub revision: u64,
    /// In the order of the writes.
    pub results: Vec<CommittedResult>,
}

/// The final result of one write.
#[derive(Clone, Debug)]
pub(crate) struct CommittedResult {
    code: u16,
    object: ResponseObject,
    resource: Arc<ResourceDescriptor>,
    warnings: Vec<String>,
}

/// Builds the results of a dry run.
#[must_use]
pub(crate) fn dry_run_results(staged: &StagedTxn, results: Vec<PlannedResult>) -> CommittedResults {
    let finals = results.into_iter().map(|result| {
        let object = match result.body {
            ResultBody::Stored(key) => staged.preview(&key),
            ResultBody::Removed(item) => ResponseObject::Value(object::decode(&item)),
            ResultBody::Versioned(_, value) | ResultBody::Value(value) => {
                ResponseObject::Value(value)
            }
        };
        CommittedResult {
            code: result.code,
            object,
            resource: result.resource,
            warnings: result.warnings,
        }
    });
    CommittedResults {
        revision: staged.view().revision(),
        results: finals.collect(),
    }
}

/// Builds the results after a commit.
#[must_use]
pub(crate) fn committed_results(
    commit: &PreparedCommit,
    ops: &[TxnOp],
    results: &[PlannedResult],
    revisions: &[u64],
    revision: u64,
) -> CommittedResults {
    let finals = results.iter().map(|result| {
        let form = match &result.body {
            ResultBody::Stored(key) => match commit.committed(ops, key, revisions) {
                Some(item) => ResponseObject::Stored(item),
                None => ResponseObject::Value(Value::Null),
            },
            ResultBody::Versioned(key, value) => {
                let at = commit.revision(key, revisions);
                ResponseObject::Value(with_resource_version(value.clone(), at))
            }
            ResultBody::Removed(item) => match commit.revision(&item.key, revisions) {
                Some(mod_revision) => ResponseObject::Stored(KvItem {
                    mod_revision,
                    ..item.clone()
                }),
                None => ResponseObject::Value(object::decode(item)),
            },
            ResultBody::Value(value) => ResponseObject::Value(value.clone()),
        };
        finish(result, form)
    });
    CommittedResults {
        revision,
        results: finals.collect(),
    }
}

/// Builds the results of an earlier attempt from a view right after it.
#[must_use]
pub(crate) fn earlier_attempt_results(
    (view, vault): (&StoreView, &Vault),
    results: &[PlannedResult],
    revision: u64,
) -> CommittedResults {
    let finals = results.iter().map(|result| {
        let form = match &result.body {
            ResultBody::Stored(key) => match view.get(key) {
                // The view is a later one if that attempt's revision has been compacted.
                Some(item) if item.create_revision <= revision => {
                    ResponseObject::Stored(vault.open(item))
                }
                Some(_) | None => ResponseObject::Value(Value::Null),
            },
            ResultBody::Removed(item) => ResponseObject::Value(object::decode(item)),
            ResultBody::Versioned(_, value) | ResultBody::Value(value) => {
                ResponseObject::Value(value.clone())
            }
        };
        finish(result, form)
    });
    CommittedResults {
        revision,
        results: finals.collect(),
    }
}

fn finish(result: &PlannedResult, object: ResponseObject) -> CommittedResult {
    let resource = Arc::clone(&result.resource);
    let warnings = result.warnings.clone();
    CommittedResult {
        code: result.code,
        object,
        resource,
        warnings,
    }
}

fn with_resource_version(mut object: Value, revision: Option<u64>) -> Value {
    if let Some(revision) = revision {
        metadata::map_mut(&mut object)
            .insert("resourceVersion".into(), revision.to_string().into());
    }
    object
}

impl CommittedResult {
    /// The object as an element of a list.
    pub(super) fn into_item(self) -> KvItem {
        let value = match self.object {
            ResponseObject::Stored(item) => return item,
            ResponseObject::Value(value) => value,
        };
        let text = |field| metadata::text(&value, field);
        let namespace = self.resource.namespaced.then(|| text("namespace"));
        let revision = text("resourceVersion").parse().unwrap_or(0);
        KvItem {
            key: keys::for_object(&self.resource, namespace, text("name")),
            value: object::encode(&value),
            create_revision: revision,
            mod_revision: revision,
            version: 1,
        }
    }

    /// The resource that was written.
    #[must_use]
    pub(crate) fn resource(&self) -> &ResourceDescriptor {
        &self.resource
    }

    /// The resource that was written, shared.
    #[must_use]
    pub(crate) fn shared_resource(&self) -> Arc<ResourceDescriptor> {
        Arc::clone(&self.resource)
    }

    /// The object, stored or computed.
    #[must_use]
    pub(crate) fn object(&self) -> &ResponseObject {
        &self.object
    }

    /// Replaces the object.
    pub(crate) fn set_object(&mut self, form: ResponseObject) {
        self.object = form;
    }

    /// The reply to a single write.
    #[must_use]
    pub(crate) fn reply(self) -> EngineReply {
        match self.object {
            ResponseObject::Value(status) if status["kind"] == "Status" => EngineReply::Status {
                code: self.code,
                status,
            },
            ResponseObject::Value(_) | ResponseObject::Stored(_) => EngineReply::Object {
                code: self.code,
                object: self.object,
                warnings: self.warnings,
            },
        }
    }
}

impl CommittedResults {
    /// The reply to a transaction.
    #[must_use]
    pub(crate) fn transaction_result(self) -> EngineReply {
        let (json, warnings) = self.encode_transaction_result();
        EngineReply::Encoded {
            code: 200,
            json,
            warnings,
        }
    }

    /// Returns the body of that reply, and its warnings.
    pub(crate) fn encode_transaction_result(self) -> (Bytes, Vec<String>) {
        let mut out = format!(
            "{{\"apiVersion\":\"{API_VERSION}\",\"kind\":\"TransactionResult\",\"revision\":\"{}\",\"results\":[",
            self.revision
        )
        .into_bytes();
        // Growing to a megabyte by doubling would copy and fault in twice as much.
        let sizes = self.results.iter().map(|result| match &result.object {
            ResponseObject::Stored(item) => item.value.len() + VERSION_BYTES_MAX,
            ResponseObject::Value(_) => 0,
        });
        out.reserve(sizes.sum());
        for (n, result) in self.results.iter().enumerate() {
            if n > 0 {
                out.push(b',');
            }
            render::append(&mut out, &result.resource, &result.object);
        }
        // Similar objects get the same warning.
        let mut seen = BTreeSet::new();
        let warnings = self.results.into_iter().flat_map(|result| result.warnings);
        let warnings = warnings.filter(|warning| seen.insert(warning.clone()));
        let warnings: Vec<String> = warnings.collect();
        out.push(b']');
        if !warnings.is_empty() {
            out.extend_from_slice(format!(",\"warnings\":{}", json!(warnings)).as_bytes());
        }
        out.extend_from_slice(b"}\n");
        (out.into(), warnings)
    }
}
