//! Checks that a request launches all of a gang. The check runs after the last operation of a
//! transaction, so that a gang may start with the offers of several agents.

use stoa_manifests::accept::{AcceptRefusal, GangId, GangMember};
use stoa_manifests::kinds::{GROUP, Task, TaskGroup, TaskSpec};
use stoa_objects::keys;
use stoa_objects::status::StatusError;

use super::bind::invalid_cause;
use crate::staged_txn::StagedTxn;
use crate::write::LaunchedGang;

impl LaunchedGang {
    /// Returns the gang of a task, if it has one.
    pub(super) fn of(namespace: &str, task: &TaskSpec) -> Option<Self> {
        Some(Self {
            id: GangId::of(task)?,
            namespace: namespace.to_owned(),
        })
    }

    /// Checks the gang's tasks as the request leaves them. They do not guard the write, because a
    /// running task's status changes all the time.
    ///
    /// # Errors
    /// 422 if the gang starts in part, or on several agents although it needs one.
    pub(crate) fn check(&self, staged: &StagedTxn, offer: &str) -> Result<(), StatusError> {
        let checked = match self.id.pod_count {
            Some(_) => self.check_pods(staged),
            None => self.check_group(staged),
        };
        checked.map_err(|refusal| {
            StatusError::invalid(
                GROUP,
                "Offer",
                offer,
                vec![invalid_cause("tasks", &refusal)],
            )
        })
    }

    fn check_group(&self, staged: &StagedTxn) -> Result<(), AcceptRefusal> {
        let key = |plural, name: &str| keys::object(GROUP, plural, Some(&self.namespace), name);
        let Some(group) = staged.peek::<TaskGroup>(&key("taskgroups", &self.id.name)) else {
            return Ok(());
        };
        let exists = |name: &str| staged.exists(&key("tasks", name));
        let member = |name: &str| self.member(staged, &key("tasks", name));
        self.id.check_group(&group, &exists, &member)
    }

    fn check_pods(&self, staged: &StagedTxn) -> Result<(), AcceptRefusal> {
        let prefix = keys::object(GROUP, "tasks", Some(&self.namespace), "");
        let check = |with_earlier: bool| {
            let mut all = staged.keys(&prefix);
            all.retain(|key| with_earlier || staged.is_written(key));
            let members = all.iter().filter_map(|key| self.member(staged, key));
            self.id.check_pods(&Vec::from_iter(members))
        };
        // Usually the request has them all, and the namespace's other tasks need not be decoded.
        check(false).or_else(|_| check(true))
    }

    fn member(&self, staged: &StagedTxn, key: &bytes::Bytes) -> Option<GangMember> {
        self.id
            .member(&staged.peek::<Task>(key)?, !staged.is_written(key))
    }
}
