//! Finds the running executors that an ACCEPT refers to, and names the new ones.

use std::collections::BTreeMap;

use stoa_manifests::kinds::Task;
use stoa_manifests::lifecycle::TaskState;
use stoa_mesos_types::message::OfferOperation;
use stoa_mesos_types::names;

use crate::edge::calls::SchedulerCallContext;
use crate::edge::now_ms;
use crate::scheduler::accept::{self, ResolvedExecutor};

impl SchedulerCallContext<'_> {
    /// Resolves the executors that the tasks refer to.
    pub(super) async fn resolve_executors(
        &self,
        agent: &str,
        operations: &[OfferOperation],
    ) -> kube::Result<BTreeMap<String, ResolvedExecutor>> {
        let mut executors = BTreeMap::new();
        for executor in accept::executors(operations) {
            let resolved = self.resolve_executor(agent, &executor).await?;
            executors.insert(executor, resolved);
        }
        Ok(executors)
    }

    /// Returns the running executor with this id, or else the name for a new one.
    ///
    /// Executor names contain a run number. The session is checked first, because garbage
    /// collection deletes the oldest terminated runs. A search from run 0 could stop at a deleted
    /// run, miss the running executor and start a duplicate.
    async fn resolve_executor(
        &self,
        agent: &str,
        executor: &str,
    ) -> kube::Result<ResolvedExecutor> {
        let numbered = |run| names::executor(&self.stream.framework, agent, executor, run);
        self.stream.wait_for_task_list().await;
        let running = self.stream.with_session(|session| {
            session
                .executor_task_name(agent, executor)
                .map(str::to_owned)
        });
        let mut name = running.unwrap_or_else(|| numbered(0));
        let tasks = self.tasks();
        let mut run = 0;
        loop {
            if !self
                .stream
                .with_session(|session| session.is_terminal(&name))
            {
                let Some(task) = tasks.get_opt(&name).await? else {
                    self.stream.update_session(|session| {
                        session.plan_executor(&name, agent, executor, now_ms());
                        None
                    });
                    return Ok(ResolvedExecutor::New { name });
                };
                if is_usable(&task) {
                    let info = task.spec.mesos.and_then(|own| own.executor);
                    let info = Box::new(info.unwrap_or_default().into());
                    return Ok(ResolvedExecutor::Running { name, info });
                }
            }
            run += 1;
            name = numbered(run);
        }
    }
}

/// Returns true if an executor can accept tasks.
fn is_usable(task: &Task) -> bool {
    let state = task.status.as_ref().map(|status| status.state);
    !state.unwrap_or_default().is_terminal()
        && state != Some(TaskState::Killing)
        && !task.spec.killed
        && task.metadata.deletion_timestamp.is_none()
}
