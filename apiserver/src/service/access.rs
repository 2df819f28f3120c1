//! What a server and the Mesos master provide to each other for access control.

use std::sync::Arc;

use stoa_objects::user::{RequestAttributes, User};

use super::Handle;
use crate::edge::context::MesosAccessFn;

impl Handle {
    /// Whether a user in these groups may use `verb` on objects of `stoa.dev`, by the roles that this replica knows
    /// now. `plural` may name a subresource, as in `tasks/exec`. An empty namespace or name means all.
    #[must_use]
    pub fn allows(
        &self,
        user: &str,
        groups: &[String],
        verb: &str,
        plural: &str,
        (namespace, name): (&str, &str),
    ) -> bool {
        let user = User {
            name: user.to_owned(),
            groups: groups.to_vec(),
            ..User::default()
        };
        let (resource, subresource) = plural.split_once('/').unwrap_or((plural, ""));
        let attributes = RequestAttributes {
            verb: verb.to_owned(),
            group: stoa_manifests::kinds::GROUP.to_owned(),
            resource: resource.to_owned(),
            subresource: subresource.to_owned(),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
            ..RequestAttributes::default()
        };
        let authorizer = self.api.context().engine.authorizer();
        authorizer
            .allow_reason(&user.authenticated(), &attributes)
            .is_some()
    }

    /// Has `review` decide on the clients of agents' Mesos API, until the caller drops it. Only the
    /// first call has an effect.
    pub fn review_mesos_access(&self, review: &Arc<MesosAccessFn>) {
        let context = self.api.context();
        context.mesos_access.get_or_init(|| Arc::downgrade(review));
    }
}
