//! The fixed rule that lets a tenant get its own pool, and what the tenant sees of it.
//!
//! The rule covers only `get`. Lists, watches and views share their encoded objects between callers,
//! so they need a role.

use serde_json::json;
use stoa_manifests::kinds::ResourcePool;
use stoa_objects::keys;
use stoa_objects::object::{self, ResponseObject};
use stoa_objects::status::StatusError;
use stoa_objects::user::{RequestAttributes, User};

use super::{AllowReason, Authorizer, GROUP, RoleSource};

const POOLS: &str = "resourcepools";

impl Authorizer {
    /// True for a `get` of a pool that names a namespace of the user in `spec.namespaces`.
    pub(super) fn gets_own_pool(&self, user: &User, request: &RequestAttributes) -> bool {
        let RoleSource::Stored(_, view) = &self.source else {
            return false;
        };
        if !is_get_of_pool(request) {
            return false;
        }
        let stored = view.get(&keys::object(GROUP, POOLS, None, &request.name));
        let pool = stored.and_then(|item| object::decode_as::<ResourcePool>(&item.value));
        let mut namespaces = pool.iter().flat_map(|pool| &pool.spec.namespaces);
        namespaces.any(|namespace| self.is_own_namespace(user, namespace))
    }

    /// Removes the spending of other namespaces from the response to a request, if it is for a pool
    /// that no role lets the user get.
    ///
    /// # Errors
    /// 500 if the pool cannot be decoded.
    pub fn redact_pool(
        &self,
        user: &User,
        request: &RequestAttributes,
        response: &mut ResponseObject,
    ) -> Result<(), StatusError> {
        if !is_get_of_pool(request) {
            return Ok(());
        }
        match self.decide(user, request) {
            Some(AllowReason::HardWired | AllowReason::Granted(_)) => return Ok(()),
            // The user may have lost the permission since the request was authorised.
            Some(AllowReason::OwnPool) | None => {}
        }
        let mut pool: ResourcePool = stoa_manifests::codec::from_value(&response.to_value())
            .map_err(StatusError::internal)?;
        if let Some(spending) = pool.status.as_mut().and_then(|it| it.spending.as_mut()) {
            spending
                .namespaces
                .retain(|namespace, _| self.is_own_namespace(user, namespace));
        }
        // They name each namespace that has spent something.
        pool.metadata.managed_fields = None;
        *response = ResponseObject::Value(json!(pool));
        Ok(())
    }

    /// A pool bounds a namespace as its quotas do, so the same users may read both.
    fn is_own_namespace(&self, user: &User, namespace: &str) -> bool {
        let quotas = RequestAttributes {
            verb: "get".to_owned(),
            resource: "resourcequotas".to_owned(),
            namespace: namespace.to_owned(),
            ..RequestAttributes::default()
        };
        self.roles().allow(user, &quotas).is_some()
    }
}

fn is_get_of_pool(request: &RequestAttributes) -> bool {
    (&*request.verb, &*request.group, &*request.resource) == ("get", GROUP, POOLS)
        && request.subresource.is_empty()
}
