//! The life of an Upload in the store (docs/decisions/101-uploads.md).
//!
//! The object is created before its chunks are sent. So the quota refuses it before the first byte, and
//! the servers hold no chunk that no Upload names.

pub mod item_counter;

use std::collections::BTreeMap;
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use bytes::Bytes;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde_json::json;
use stoa_manifests::codec;
use stoa_manifests::data_version::DataVersion;
use stoa_manifests::kinds::GROUP;
use stoa_manifests::kinds::upload::{Upload, UploadContent, UploadSpec, UploadStatus};
use stoa_manifests::resources::Milli;
use stoa_objects::derived::{Derive, KeyRevision};
use stoa_objects::status::{GroupResource, StatusError};
use stoa_objects::{keys, metadata, object};
use stoa_store::KvItem;

use crate::admission::quota::uploaded_bytes;
use crate::data_version::stored_version;
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

/// The resource.
pub const PLURAL: &str = "uploads";

/// A sender resets `unusedSince` only once it is this old, so most requests write nothing.
const RENEW_AFTER: SignedDuration = SignedDuration::from_mins(10);

/// The number of hexadecimal digits in a name. With 160 bits, nobody finds two contents with one name.
const NAME_DIGITS: usize = 40;

/// Why no server takes a request.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidUpload {
    /// It has too many chunks.
    #[error("chunks: there are {0}, and the limit is {max}; send larger ones", max = Upload::CHUNKS_MAX)]
    TooManyChunks(usize),
    /// The chunk at this position is malformed.
    #[error("chunks[{0}]: expected 1 byte to 2 MiB, and a SHA-256 in lowercase hexadecimal")]
    BadChunk(usize),
    /// The content is too large.
    #[error("it has {bytes} bytes, and the limit is {} MiB; send less", bytes_max >> 20)]
    TooLarge {
        /// Its size.
        bytes: u64,
        /// The limit for its content.
        bytes_max: u64,
    },
}

/// The valid Uploads of all namespaces. Each chunk's request needs one, which must not be parsed again.
#[derive(Debug)]
pub struct UploadIndex(BTreeMap<Bytes, Arc<Upload>>);

impl Derive for UploadIndex {
    type Part = Option<Arc<Upload>>;

    fn prefix() -> Bytes {
        keys::resource_prefix(GROUP, PLURAL)
    }

    fn part(item: &KvItem) -> Self::Part {
        let upload: Upload = object::decode_as(&item.value)?;
        validate(&upload.spec).ok()?;
        Some(Arc::new(upload))
    }

    fn whole(parts: &[(KeyRevision, Arc<Self::Part>)]) -> Self {
        let valid = parts
            .iter()
            .filter_map(|((key, _), part)| Some((key.clone(), Option::clone(part)?)));
        Self(valid.collect())
    }
}

impl UploadIndex {
    /// Returns one Upload.
    ///
    /// # Errors
    /// 404.
    pub fn get(&self, namespace: &str, name: &str) -> Result<Arc<Upload>, StatusError> {
        let found = self.0.get(&key(namespace, name));
        found.cloned().ok_or_else(|| not_found(name))
    }

    /// Returns all Uploads.
    pub fn iter(&self) -> impl Iterator<Item = &Upload> {
        self.0.values().map(|upload| &**upload)
    }

    fn specs_in(&self, namespace: &str) -> impl Iterator<Item = &UploadSpec> {
        let prefix = key(namespace, "");
        let later = self.0.range(prefix.clone()..);
        let own = later.take_while(move |(key, _)| key.starts_with(&prefix));
        own.map(|(_, upload)| &upload.spec)
    }
}

/// Returns the store key of an Upload.
#[must_use]
pub fn key(namespace: &str, name: &str) -> Bytes {
    keys::object(GROUP, PLURAL, Some(namespace), name)
}

/// Returns the SHA-256 in lowercase hexadecimal. aws-lc-rs is fast in a debug build too.
#[must_use]
pub fn sha256(bytes: &[u8]) -> String {
    base16ct::lower::encode_string(digest(&SHA256, bytes).as_ref())
}

/// Returns the name of the Upload with this content and user.
#[must_use]
pub fn name(spec: &UploadSpec) -> String {
    let chunks = spec.chunks.iter();
    let chunks = Vec::from_iter(chunks.map(|chunk| format!("{}:{},", chunk.sha256, chunk.bytes)));
    let hash = sha256(format!("{}/{}", chunks.concat(), spec.user).as_bytes());
    format!("{}{}", name_prefix(spec.content), &hash[..NAME_DIGITS])
}

const fn name_prefix(content: UploadContent) -> &'static str {
    match content {
        UploadContent::Files => "files-",
        UploadContent::Items => "items-",
    }
}

/// Returns the names of Uploads in an object's JSON, in whatever field or annotation they are.
pub fn names_in(json: &str) -> impl Iterator<Item = &str> {
    let prefixes = [UploadContent::Files, UploadContent::Items].map(name_prefix);
    let starts = prefixes
        .into_iter()
        .flat_map(|text| json.match_indices(text));
    starts.filter_map(|(start, prefix)| {
        let name = json.get(start..start + prefix.len() + NAME_DIGITS)?;
        is_hexadecimal(&name[prefix.len()..]).then_some(name)
    })
}

fn is_hexadecimal(text: &str) -> bool {
    text.bytes()
        .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

/// Checks the limits, and that each hash is safe as a file's name.
///
/// # Errors
/// The first problem.
pub fn validate(spec: &UploadSpec) -> Result<(), InvalidUpload> {
    if spec.chunks.len() > Upload::CHUNKS_MAX {
        return Err(InvalidUpload::TooManyChunks(spec.chunks.len()));
    }
    for (position, chunk) in spec.chunks.iter().enumerate() {
        let is_hash = chunk.sha256.len() == 64 && is_hexadecimal(&chunk.sha256);
        if !is_hash || !(1..=Upload::CHUNK_BYTES_MAX).contains(&(chunk.bytes as usize)) {
            return Err(InvalidUpload::BadChunk(position));
        }
    }

    let bytes = spec.bytes();
    let bytes_max = match spec.content {
        UploadContent::Files => Upload::BYTES_MAX,
        UploadContent::Items => Upload::ITEMS_BYTES_MAX,
    };
    if bytes > bytes_max {
        return Err(InvalidUpload::TooLarge { bytes, bytes_max });
    }
    Ok(())
}

/// Creates an incomplete Upload from a valid spec, unless it exists. `index` has the namespace's others.
///
/// # Errors
/// 403 during an upgrade and beyond the quota, 404 without the namespace.
pub fn ensure_created(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    index: &UploadIndex,
    namespace: &str,
    spec: &UploadSpec,
) -> Result<(), StatusError> {
    let name = name(spec);
    let key = key(namespace, &name);
    if staged.read(&key).is_some() {
        return Ok(());
    }
    // An earlier server would keep no chunks, and would drop the fields that name the Upload.
    if stored_version(staged.view()) < DataVersion::CURRENT {
        return Err(StatusError::forbidden_text(
            "the servers are being upgraded, and sending files or items needs the new release on all \
             of them; submit it again after the upgrade",
        ));
    }
    let stored = staged.read(&keys::object("", "namespaces", None, namespace));
    if stored.is_none_or(|stored| metadata::is_deleting(&stored)) {
        let namespaces = GroupResource::new("", "namespaces");
        return Err(StatusError::not_found(&namespaces, namespace));
    }
    check_quota(staged, index, namespace, spec)?;

    let upload = Upload {
        metadata: ObjectMeta {
            namespace: Some(namespace.to_owned()),
            name: Some(name),
            uid: Some(context.ids.uid()),
            creation_timestamp: Some(Time(context.now)),
            generation: Some(1),
            ..ObjectMeta::default()
        },
        spec: spec.clone(),
        status: Some(UploadStatus {
            bytes: spec.bytes(),
            unused_since: Some(Time(context.now)),
            ..UploadStatus::default()
        }),
    };
    staged.put(&key, json!(upload));
    Ok(())
}

/// Checks that the namespace has space for one more Upload.
///
/// # Errors
/// 403.
pub fn check_quota(
    staged: &StagedTxn,
    index: &UploadIndex,
    namespace: &str,
    spec: &UploadSpec,
) -> Result<(), StatusError> {
    let limit = uploaded_bytes::limit(staged, namespace);
    let total = uploaded_bytes::used(index.specs_in(namespace).chain([spec]));
    if total <= limit {
        return Ok(());
    }
    let used = uploaded_bytes::used(index.specs_in(namespace));
    let [total, used, limit] = [total, used, limit].map(Milli::bytes_text);
    Err(StatusError::forbidden_text(format!(
        "exceeded quota: the uploads of namespace {namespace:?} take {used}, would take {total} with \
         this one, and may take {limit}; send less, delete yours of ended work (`stoa get uploads`, \
         `stoa delete upload NAME`), or have {} raised in the namespace's ResourceQuota",
        Upload::QUOTA_ENTRY
    )))
}

/// Whether a sender must restart the time after which the Upload is deleted.
#[must_use]
pub fn needs_renewal(upload: &Upload, now: Timestamp) -> bool {
    unused_for(upload, now).is_some_and(|age| age >= RENEW_AFTER)
}

pub(crate) fn unused_for(upload: &Upload, now: Timestamp) -> Option<SignedDuration> {
    let since = upload.status.as_ref()?.unused_since.as_ref()?;
    Some(now.duration_since(since.0))
}

/// Changes the status of an Upload, and returns the result.
///
/// # Errors
/// 404.
pub fn update_status(
    staged: &mut StagedTxn,
    namespace: &str,
    name: &str,
    change: impl FnOnce(&mut UploadStatus),
) -> Result<Upload, StatusError> {
    let key = key(namespace, name);
    let stored = staged.read(&key).ok_or_else(|| not_found(name))?;
    let mut upload: Upload = codec::from_value(&stored).map_err(StatusError::internal)?;
    let before = upload.status.clone();
    change(upload.status.get_or_insert_default());
    if upload.status != before {
        staged.put(&key, json!(upload));
    }
    Ok(upload)
}

fn not_found(name: &str) -> StatusError {
    StatusError::not_found(&GroupResource::new(GROUP, PLURAL), name)
}
