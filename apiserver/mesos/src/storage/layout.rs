//! Maps the values of a State or Log to ConfigMaps.
//!
//! A value has a key, a tag and data. Its data is split into parts, one ConfigMap each, which are
//! always written together. The first part's resourceVersion guards the whole value.

use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::api::ObjectMeta;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use stoa_manifests::bundle::{TransactionOperation, TransactionTarget, TransactionVerb};

use super::{StorageRefusal, VALUE_BYTES_MAX, check_name};

/// The label that selects all ConfigMaps of one State or Log.
const ID_LABEL: &str = "stoa.dev/mesos-store-id";

const STORE_ANNOTATION: &str = "stoa.dev/mesos-store";
const KEY_ANNOTATION: &str = "stoa.dev/mesos-key";
const TAG_ANNOTATION: &str = "stoa.dev/mesos-tag";
const PARTS_ANNOTATION: &str = "stoa.dev/mesos-parts";

/// The key in `binaryData`.
const DATA_KEY: &str = "value";

/// Size of a part. A ConfigMap holds 1 MiB, and an encoded object 1.5 MiB.
pub(super) const PART_BYTES: usize = 768 << 10;

/// The location of one State or Log.
#[derive(Clone, Debug)]
pub(crate) struct StorageLayout {
    namespace: String,
    name: String,
    /// The prefix of the ConfigMaps' names, and the value of their label.
    id: String,
}

/// What each part records about its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredValueHeader {
    pub(crate) key: String,
    /// The version of a variable, or the type of a log record.
    pub(crate) tag: String,
    pub(crate) parts: usize,
    resource_version: Option<String>,
}

/// A value with all its parts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StoredValue {
    pub(crate) header: StoredValueHeader,
    pub(crate) data: Vec<u8>,
}

impl StorageLayout {
    /// `kind` is `state` or `log`.
    pub(crate) fn new(namespace: &str, kind: &str, name: String) -> Result<Self, StorageRefusal> {
        check_name(&name)?;
        Ok(Self {
            namespace: namespace.to_owned(),
            id: format!("mesos-{kind}-{}", short_hash(&name)),
            name,
        })
    }

    pub(crate) fn label_selector(&self) -> String {
        format!("{ID_LABEL}={}", self.id)
    }

    /// Returns the name of a part's ConfigMap. Keys may hold any character, so they are hashed.
    pub(crate) fn object_name(&self, key: &str, part: usize) -> String {
        format!("{}-{}-{part}", self.id, short_hash(key))
    }

    /// Returns the operations that replace `old`, or create the value if there is none.
    pub(super) fn put(
        &self,
        key: &str,
        tag: &str,
        data: &[u8],
        old: Option<&StoredValueHeader>,
    ) -> Result<Vec<TransactionOperation>, StorageRefusal> {
        check_name(key)?;
        check_name(tag)?;
        if data.len() > VALUE_BYTES_MAX {
            return Err(StorageRefusal::ValueTooLarge(data.len()));
        }
        let parts = data.len().div_ceil(PART_BYTES).max(1);
        let old_parts = old.map_or(0, |old| old.parts);
        let write = |part: usize| {
            let name = self.object_name(key, part);
            let bytes = data.chunks(PART_BYTES).nth(part).unwrap_or_default();
            let guard = if part == 0 { old } else { None };
            let metadata = ObjectMeta {
                name: Some(name.clone()),
                resource_version: guard.and_then(|old| old.resource_version.clone()),
                ..self.metadata(key, tag, parts)
            };
            let object = ConfigMap {
                metadata,
                binary_data: Some([(DATA_KEY.to_owned(), ByteString(bytes.to_vec()))].into()),
                ..ConfigMap::default()
            };
            let verb = if part < old_parts {
                TransactionVerb::Update
            } else {
                TransactionVerb::Create
            };
            self.operation(name, verb, json!(object))
        };
        let surplus =
            (parts..old_parts).map(|part| self.delete_object(self.object_name(key, part)));
        Ok((0..parts).map(write).chain(surplus).collect())
    }

    /// Returns the operations that delete a value, provided that it has not changed.
    pub(super) fn delete(&self, old: &StoredValueHeader) -> Vec<TransactionOperation> {
        let name = |part| self.object_name(&old.key, part);
        let guard = json!({"preconditions": {"resourceVersion": old.resource_version}});
        let first = self.operation(name(0), TransactionVerb::Delete, guard);
        let others = (1..old.parts).map(|part| self.delete_object(name(part)));
        std::iter::once(first).chain(others).collect()
    }

    pub(super) fn delete_object(&self, name: String) -> TransactionOperation {
        self.operation(name, TransactionVerb::Delete, Value::Null)
    }

    fn metadata(&self, key: &str, tag: &str, parts: usize) -> ObjectMeta {
        let annotations = [
            (STORE_ANNOTATION, self.name.clone()),
            (KEY_ANNOTATION, key.to_owned()),
            (TAG_ANNOTATION, tag.to_owned()),
            (PARTS_ANNOTATION, parts.to_string()),
        ];
        let annotations = annotations.map(|(name, value)| (name.to_owned(), value));
        ObjectMeta {
            labels: Some([(ID_LABEL.to_owned(), self.id.clone())].into()),
            annotations: Some(annotations.into()),
            ..ObjectMeta::default()
        }
    }

    fn operation(&self, name: String, verb: TransactionVerb, body: Value) -> TransactionOperation {
        let target = TransactionTarget {
            api_version: "v1".to_owned(),
            resource: "configmaps".to_owned(),
            namespace: Some(self.namespace.clone()),
            name,
        };
        TransactionOperation {
            target,
            subresource: None,
            verb,
            body,
        }
    }
}

impl StoredValueHeader {
    pub(crate) fn parse(metadata: &ObjectMeta) -> Result<Self, StorageRefusal> {
        let parse = || {
            let annotations = metadata.annotations.as_ref()?;
            let parts = annotations.get(PARTS_ANNOTATION)?.parse().ok();
            let possible = 1..=VALUE_BYTES_MAX.div_ceil(PART_BYTES);
            Some(Self {
                key: annotations.get(KEY_ANNOTATION)?.clone(),
                tag: annotations.get(TAG_ANNOTATION)?.clone(),
                parts: parts.filter(|parts| possible.contains(parts))?,
                resource_version: metadata.resource_version.clone(),
            })
        };
        parse().ok_or_else(|| StorageRefusal::Damaged(metadata.name.clone().unwrap_or_default()))
    }
}

impl StoredValue {
    /// Reads one part.
    pub(crate) fn parse(object: ConfigMap) -> Result<Self, StorageRefusal> {
        let header = StoredValueHeader::parse(&object.metadata)?;
        let data = object.binary_data.unwrap_or_default().remove(DATA_KEY);
        let name = object.metadata.name.unwrap_or_default();
        let ByteString(data) = data.ok_or(StorageRefusal::Damaged(name))?;
        Ok(Self { header, data })
    }

    /// Appends the next part. Returns `None` if that belongs to another version of the value.
    pub(crate) fn join(mut self, mut next: Self) -> Option<Self> {
        self.data.append(&mut next.data);
        (self.header.tag == next.header.tag).then_some(self)
    }
}

/// Returns 128 bits of a hash in hexadecimal.
fn short_hash(text: &str) -> String {
    let mut hash = base16ct::lower::encode_string(&Sha256::digest(text));
    hash.truncate(32);
    hash
}
