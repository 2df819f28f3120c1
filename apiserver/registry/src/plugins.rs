//! The built-in admission plugins: rules that depend on other objects or on the user's permissions.
//! `verbs/admit.rs` lists them in order, each with the writes that it applies to.
//!
//! Plugins share the decoded object: [`DraftObject::typed`] for Kubernetes' kinds, and [`DraftObject::spec`]
//! for Stoa's. Comparisons with the stored object use single fields (`field.rs`), so it is not decoded.

pub(crate) mod after_each;
pub mod agent;

pub(crate) mod annotations;

pub(crate) mod author;

pub(crate) mod byte_amounts;

pub(crate) mod coverage;

pub(crate) mod dangling;
pub(crate) mod decodable;

pub(crate) mod dependencies;

pub(crate) mod escalation;

pub(crate) mod feasibility;

pub(crate) mod framework;

pub mod host_permissions;

pub(crate) mod limit_range;

pub mod login;

pub(crate) mod namespace_uid;

pub mod naming;

pub(crate) mod network_policy;

pub(crate) mod parent;

pub mod pilot;

pub(crate) mod pod;

pub(crate) mod pods_only;

pub(crate) mod policy_status;

pub(crate) mod pool;

pub(crate) mod pool_access;

pub(crate) mod resource_quota;

pub(crate) mod run_time;

pub(crate) mod security;

pub mod service;

pub(crate) mod spec_change;

pub(crate) mod storage;

pub(crate) mod submitter;

pub(crate) mod uploads;

pub(crate) mod variables;

pub(crate) mod workload;

use serde_json::Value;
use stoa_manifests::data_version::DataVersion;
use stoa_objects::status::StatusError;
use stoa_objects::user::AGENTS;

use crate::data_version::stored_version;
use crate::draft::DraftObject;
use crate::staged_txn::StagedTxn;
use crate::write::{ObjectWrite, WriteAction, WriteContext};

/// A creation or an update that passes through admission.
#[derive(Debug)]
pub(crate) struct AdmissionAttributes<'a> {
    pub staged: &'a mut StagedTxn,
    pub write: &'a ObjectWrite,
    pub context: &'a WriteContext<'a>,
    pub object: DraftObject,
    /// `None` for a creation.
    pub old: Option<&'a Value>,
    /// For the client.
    pub warnings: Vec<String>,
}

impl<'a> AdmissionAttributes<'a> {
    fn namespace(&self) -> &'a str {
        self.write.namespace.as_deref().unwrap_or_default()
    }

    /// Whether every server can read the forms of this release.
    pub(crate) fn are_servers_upgraded(&self) -> bool {
        #[cfg(test)]
        let _reads = crate::testing::UnorderedReads::enter();
        stored_version(self.staged.view()) >= DataVersion::CURRENT
    }

    fn forbidden(&self, text: &str) -> StatusError {
        self.write.resource.forbidden(&self.object, text)
    }

    fn changes_spec(&self) -> bool {
        self.old
            .is_none_or(|old| old["spec"] != self.object["spec"])
    }

    /// Returns true if quotas, limits and host permissions apply: to the writes of users, and to those
    /// that controllers make for them.
    fn is_enforced(&self) -> bool {
        self.write.subresource.is_empty() && self.is_for_user()
    }

    /// Like [`Self::is_enforced`], but also true for subresources.
    fn is_for_user(&self) -> bool {
        let write = self.write;
        let context = self.context;
        let is_for_user = self.old.is_none() && (write.is_task() || context.on_behalf_of.is_some())
            || write.action == WriteAction::RewriteMember;
        !context.user.is_in(AGENTS) && (!context.user.is_system() || is_for_user)
    }
}
