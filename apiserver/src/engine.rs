//! The engine serves every verb except watch, for every kind, from the store.
//!
//! Every write goes through the loop in `write.rs`. A read takes a view of this replica; if the
//! client requests the latest state, the leader confirms the view first. Any replica can plan a
//! write; only the leader orders commits.

pub(crate) mod write;

mod write_calls;

pub(crate) mod commit;

mod turns;

mod leader_turns;

mod keyed_locks;

pub(crate) mod launch_review;

pub(crate) mod local_allocator;

pub(crate) mod results;

pub(crate) mod list;

mod delete_collection;

mod parse;

mod version_conversion;

pub(crate) mod data_keys;

pub(crate) mod field_indexes;

mod healthy_runs;

mod non_pod_tasks;

pub(crate) mod quota_locks;

pub(crate) mod service_backends;

pub(crate) mod webhooks;

mod webhook_load;

pub(crate) mod aggregation;

pub(crate) mod unstored;

use std::sync::Arc;
use std::time::Duration;

use stoa_objects::derived::Derived;
use stoa_objects::keys;
use stoa_objects::object::ResponseObject;
use stoa_objects::registry::ResourceRegistry;
use stoa_objects::status::StatusError;
use stoa_registry::admission::quota::displacement_plan::FullNamespaces;
use stoa_registry::admission::snapshot::AdmissionSnapshot;
use stoa_registry::authorize::{AuthorizationMode, Authorizer};
use stoa_registry::rbac::RbacIndex;
use stoa_registry::read::{self, ReadRevision};
use stoa_registry::service_ranges::ServiceRangeFlags;
use stoa_registry::vault::Vault;
use stoa_registry::verbs::scale;
use stoa_registry::write::check_read_owner;
use stoa_store::{ReplicatedStore, StoreView};

pub(crate) use self::parse::{decode_transaction, parse};
use crate::authn::revoked::RevocationList;
use crate::call::{EngineReply, RequestVerb, ResourceCall};
use crate::flow_control::current;

/// Longest wait for a revision that this replica has not reached yet. Kubernetes waits as long.
const REVISION_TIMEOUT: Duration = Duration::from_secs(3);

/// From this size on, a get waits for its turn.
const LARGE_OBJECT_BYTES: usize = 64 << 10;

/// Serves resource calls. Cloning is cheap.
#[derive(Clone, Debug)]
pub(crate) struct ApiEngine {
    store: ReplicatedStore,
    authorization_mode: AuthorizationMode,
    vault: Arc<Vault>,
    registry: Arc<Derived<ResourceRegistry>>,
    admission: Arc<Derived<AdmissionSnapshot>>,
    rbac: Arc<Derived<RbacIndex>>,
    revoked: Arc<Derived<RevocationList>>,
    field_indexes: Arc<field_indexes::FieldIndexCache>,
    /// A cache of its own, so that evictions in many namespaces do not displace the agents' indexes.
    label_indexes: Arc<field_indexes::FieldIndexCache>,
    health: Arc<healthy_runs::HealthCache>,
    quota_locks: Arc<quota_locks::QuotaLocks>,
    full_namespaces: FullNamespaces,
    local_turns: Arc<keyed_locks::FairKeyLocks>,
    pub(crate) leader_turns: Arc<leader_turns::LeaderTurns>,
    webhooks: webhooks::WebhookClient,
    pub(crate) allocator: local_allocator::LocalAllocator,
    /// The ranges that this server stores when it leads.
    pub(crate) service_flags: ServiceRangeFlags,
}

impl ApiEngine {
    /// An engine over a store.
    #[must_use]
    pub(crate) fn new(store: ReplicatedStore, authorization_mode: AuthorizationMode) -> Self {
        Self {
            webhooks: webhooks::WebhookClient::new(store.clone()),
            store,
            authorization_mode,
            vault: Arc::default(),
            registry: Arc::default(),
            admission: Arc::default(),
            rbac: Arc::default(),
            revoked: Arc::default(),
            field_indexes: Arc::default(),
            label_indexes: Arc::default(),
            health: Arc::default(),
            quota_locks: Arc::default(),
            full_namespaces: FullNamespaces::default(),
            local_turns: Arc::default(),
            leader_turns: Arc::default(),
            allocator: Default::default(),
            service_flags: ServiceRangeFlags::default(),
        }
    }

    /// Sets the vault that encrypts Secrets at rest. Without one, they are stored in plaintext.
    #[must_use]
    pub(crate) fn with_vault(self, vault: Arc<Vault>) -> Self {
        Self { vault, ..self }
    }

    /// Returns the vault, which encrypts and decrypts Secrets.
    #[must_use]
    pub(crate) fn vault(&self) -> &Arc<Vault> {
        &self.vault
    }

    /// The resources that this replica serves now.
    #[must_use]
    pub(crate) fn registry(&self) -> Arc<ResourceRegistry> {
        self.registry.at(&self.store.view())
    }

    /// Returns the authorizer for the current state.
    #[must_use]
    pub(crate) fn authorizer(&self) -> Authorizer {
        self.authorizer_at(&self.store.view())
    }

    fn authorizer_at(&self, view: &StoreView) -> Authorizer {
        match self.authorization_mode {
            AuthorizationMode::Open => Authorizer::open(),
            AuthorizationMode::Closed => {
                Authorizer::from_view(Arc::clone(&self.rbac), view.clone())
            }
        }
    }

    /// The rules that the roles and bindings of a view grant.
    pub(crate) fn rules(&self, view: &StoreView) -> Arc<RbacIndex> {
        self.rbac.at(view)
    }

    /// The credentials that are revoked now.
    #[must_use]
    pub(crate) fn revoked(&self) -> Arc<RevocationList> {
        self.revoked.at(&self.store.view())
    }

    /// Returns the underlying store.
    #[must_use]
    pub(crate) fn store(&self) -> &ReplicatedStore {
        &self.store
    }

    /// Handles one call.
    ///
    /// # Errors
    /// A client error, or a server-side failure.
    pub(crate) async fn call(&self, call: ResourceCall) -> Result<EngineReply, StatusError> {
        self.check_kubectl_drain(&call)?;
        let mut reply = self.dispatch(&call).await?;
        self.mention_non_pod_tasks(&call, &mut reply);
        if let EngineReply::Object { warnings, .. } = &mut reply
            && let Some(text) = &call.resource.deprecation
        {
            warnings.push(text.clone());
        }
        Ok(reply)
    }

    async fn dispatch(&self, call: &ResourceCall) -> Result<EngineReply, StatusError> {
        match call.verb {
            RequestVerb::Get => self.get(call).await,
            RequestVerb::List => Box::pin(self.list(call)).await,
            RequestVerb::DeleteCollection => Box::pin(self.delete_collection(call)).await,
            RequestVerb::Create
            | RequestVerb::Update
            | RequestVerb::Patch
            | RequestVerb::Delete => Box::pin(self.write_one(call)).await,
        }
    }

    async fn get(&self, call: &ResourceCall) -> Result<EngineReply, StatusError> {
        let resource = &call.resource;
        let name = call.name.as_deref().unwrap_or_default();
        if !resource.serves("get") {
            return Err(StatusError::method_not_allowed(
                &resource.group_resource(),
                "get",
            ));
        }
        let key = keys::for_object(resource, call.namespace.as_deref(), name);
        let mut item = self
            .view(read::read_revision(&call.params)?)
            .await?
            .get(&key);
        // A request must not keep a large object in memory while it waits.
        let large = item.take_if(|item| item.value.len() >= LARGE_OBJECT_BYTES);
        if let Some(bytes) = large.map(|item| item.value.len()) {
            current::reserve_decoding(bytes).await?;
            item = self.store.view().get(&key);
        }
        let item = item.ok_or_else(|| StatusError::not_found(&resource.group_resource(), name))?;
        let object = ResponseObject::Stored(self.vault.open(item));
        if call.user.is_in(stoa_objects::user::AGENTS) {
            check_read_owner(&self.authorizer(), &call.user, resource, &object.to_value())?;
        }
        let object = match object {
            ResponseObject::Stored(item) if resource.crd_versions.is_some() => {
                let shown = self.convert_items(resource, vec![item]).await?.pop();
                ResponseObject::Stored(shown.ok_or_else(|| {
                    StatusError::internal("version conversion returned no object")
                })?)
            }
            other @ (ResponseObject::Stored(_) | ResponseObject::Value(_)) => other,
        };
        let object = match call.subresource.as_deref().unwrap_or_default() {
            "" => object,
            sub @ ("status" | "approval" | "resize" | "ephemeralcontainers")
                if resource.has_subresource(sub) =>
            {
                object
            }
            "scale" => ResponseObject::Value(scale::read(resource, &object.to_value())?),
            other if resource.has_subresource(other) => {
                return Err(StatusError::method_not_allowed(
                    &resource.group_resource(),
                    "get",
                ));
            }
            _ => return Err(StatusError::no_such_resource()),
        };
        Ok(EngineReply::Object {
            code: 200,
            object,
            warnings: Vec::new(),
        })
    }

    /// Returns the view that a read requests, waiting until this replica has it.
    ///
    /// # Errors
    /// 410 if it has been compacted, 504 if this replica does not reach it in time, 503 without a
    /// leader.
    pub(crate) async fn view(&self, at: ReadRevision) -> Result<StoreView, StatusError> {
        match at {
            ReadRevision::Any => Ok(self.store.view()),
            ReadRevision::Latest => {
                self.store.barrier().await?;
                Ok(self.store.view())
            }
            ReadRevision::NotOlderThan(revision) => self.wait_for_revision(revision).await,
            ReadRevision::Exact(revision) => {
                self.wait_for_revision(revision).await?;
                let view = self.store.view_at(revision);
                view.map_err(|compacted| StatusError::expired(revision, compacted.oldest))
            }
        }
    }

    async fn wait_for_revision(&self, revision: u64) -> Result<StoreView, StatusError> {
        let view = self.store.wait_revision(revision, REVISION_TIMEOUT).await;
        view.map_err(|too_new| StatusError::timeout_too_new(revision, too_new.current))
    }
}

#[cfg(test)]
pub(crate) mod tests;
