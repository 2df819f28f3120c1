//! The rules that the roles and bindings of a view grant.

use std::sync::Arc;

use bytes::Bytes;
use objects::derived::{Derive, KeyRevision};
use objects::{keys, object};
use store::KvItem;

use crate::rbac::parse::RbacObject;
use crate::rbac::{GROUP, RbacIndex};

impl Derive for RbacIndex {
    /// `None` for an object that is neither a role nor a binding.
    type Part = Option<Arc<RbacObject>>;

    /// The key prefix of all kinds in the RBAC group.
    fn prefix() -> Bytes {
        format!("/{GROUP}/").into()
    }

    fn part(item: &KvItem) -> Self::Part {
        let parts = keys::parse(&item.key)?;
        RbacObject::parse(&parts, &object::decode(item)).map(Arc::new)
    }

    fn whole(objects: &[(KeyRevision, Arc<Self::Part>)]) -> Self {
        let objects = objects
            .iter()
            .filter_map(|(_, object)| Option::clone(object));
        Self::from_objects(&objects.collect::<Vec<_>>())
    }
}
