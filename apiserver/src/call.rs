//! Engine requests and responses, independent of HTTP.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use jiff::Timestamp;
use serde_json::Value;
use stoa_objects::body::RawBody;
use stoa_objects::object::ResponseObject;
use stoa_objects::params::Params;
use stoa_objects::registry::ResourceDescriptor;
use stoa_objects::user::User;
use stoa_registry::read::ListPage;

/// The verb of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RequestVerb {
    /// GET of a name.
    Get,
    /// GET of a collection.
    List,
    /// POST.
    Create,
    /// PUT.
    Update,
    /// PATCH.
    Patch,
    /// DELETE of a name.
    Delete,
    /// DELETE of a collection.
    DeleteCollection,
}

impl RequestVerb {
    /// The verb's name in discovery and authorisation.
    #[must_use]
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::List => "list",
            Self::Create => "create",
            Self::Update => "update",
            Self::Patch => "patch",
            Self::Delete => "delete",
            Self::DeleteCollection => "deletecollection",
        }
    }
}

/// Audit annotations of a request. The caller keeps a clone and reads it after the request. Clones
/// share their content.
#[derive(Clone, Debug, Default)]
pub struct Annotations(Arc<Mutex<BTreeMap<String, String>>>);

impl Annotations {
    /// Replaces the annotations.
    pub fn set(&self, annotations: BTreeMap<String, String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = annotations;
    }

    /// The annotations.
    #[must_use]
    pub fn get(&self) -> BTreeMap<String, String> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}

/// A request on a resource, with any verb but watch.
#[derive(Clone, Debug)]
pub(crate) struct ResourceCall {
    /// Its verb.
    pub verb: RequestVerb,
    /// Its resource.
    pub resource: Arc<ResourceDescriptor>,
    /// Its namespace; none for a cluster-scoped resource or all namespaces.
    pub namespace: Option<String>,
    /// The object's name.
    pub name: Option<String>,
    /// `status`, `scale`, `accept`, `decline`, `finalize`.
    pub subresource: Option<String>,
    /// Query parameters.
    pub params: Params,
    /// The user.
    pub user: User,
    /// The body.
    pub body: RawBody,
    /// The wall clock when the request arrived.
    pub now: Timestamp,
    /// A random number from the HTTP layer. The uid, name suffix and request id are derived from
    /// it.
    pub seed: u128,
    /// False for the objects that the server maintains itself, which no webhook or policy may block.
    pub runs_admission: bool,
    /// Filled when the call ends.
    pub annotations: Annotations,
}

/// `POST /apis/stoa.dev/v1/transactions`.
#[derive(Clone, Debug)]
pub(crate) struct TransactionCall {
    /// Whether this server has made the request, such as for a Mesos call.
    pub is_in_process: bool,
    /// The user.
    pub user: User,
    /// The body, `stoa_manifests::bundle::Transaction`.
    pub body: RawBody,
    /// `dryRun=All`, `fieldValidation`.
    pub params: Params,
    /// The wall clock when the request arrived.
    pub now: Timestamp,
    /// A random number from the HTTP layer.
    pub seed: u128,
    /// False for the objects that the server maintains itself, which no webhook or policy may block.
    pub runs_admission: bool,
    /// Filled when the call ends.
    pub annotations: Annotations,
}

/// A list of this size is encoded while it is sent. As in Kubernetes, a shorter one is not worth compressing.
pub(crate) const STREAMED_BYTES_MIN: usize = 128 << 10;

/// The engine's response. The HTTP layer encodes it as JSON, YAML, Table or PartialObjectMetadata.
#[derive(Clone, Debug)]
pub(crate) enum EngineReply {
    /// One object.
    Object {
        /// 200 or 201.
        code: u16,
        /// The object.
        object: ResponseObject,
        /// For `Warning: 299 - "..."` headers.
        warnings: Vec<String>,
    },
    /// Many objects.
    List(ListPage),
    /// A `Status`, or another object that is not a resource.
    Status {
        /// HTTP status.
        code: u16,
        /// The object.
        status: Value,
    },
    /// Pre-encoded JSON.
    Encoded {
        /// HTTP status.
        code: u16,
        /// The bytes.
        json: Bytes,
        /// For `Warning: 299 - "..."` headers.
        warnings: Vec<String>,
    },
}
