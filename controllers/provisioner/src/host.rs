//! `HostRecord`: the start and the stop of one agent's host.
//!
//! Every write has the Agent's resourceVersion as a precondition. So one provisioner at most runs
//! the start, and it does so once.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use serde_json::json;
use stoa_client::Backoff;
use stoa_manifests::kinds::Agent;
use stoa_manifests::kinds::agent_group::{HOST_FINALIZER, HostProvisioning, HostState};

use crate::message::{LentHost, ProvisionAction};
use crate::status::HostStatus;

/// Delay after a failed write.
const WRITE_RETRY_MS: u64 = 200;

/// How long a host without an Agent has to reach a restored cluster before it is stopped.
pub(crate) const UNKNOWN_HOST_GRACE_MS: u64 = 300_000;

/// What runs for a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HostCommand {
    /// The write that precedes the start is in flight.
    Claiming,
    Claimed,
    Starting,
    /// The start still runs, and its agent has registered.
    Detached,
    Aborting,
    Stopping,
}

/// What a step may do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HostPermits {
    /// Whether this provisioner has the lease.
    pub(crate) is_holder: bool,
    pub(crate) may_start: bool,
    pub(crate) may_stop: bool,
}

/// One host, from the creation of its Agent until it is stopped and the Agent is gone.
#[derive(Debug)]
pub(crate) struct HostRecord {
    /// `None` once it is gone.
    agent: Option<Box<Agent>>,
    command: Option<HostCommand>,
    is_writing: bool,
    /// What has yet to be written to the Agent.
    report: Option<HostProvisioning>,
    /// Set from the start until its success is recorded on an Agent that is not deleted. Another
    /// provisioner may have stopped the host too early, so this one does so even without the lease.
    is_unrecorded: bool,
    is_stopped: bool,
    next_write_ms: u64,
    next_stop_ms: u64,
    stop_backoff: Backoff,
}

/// Returns an object's resourceVersion.
pub(crate) fn version(metadata: &ObjectMeta) -> u64 {
    let text = metadata.resource_version.as_deref();
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

fn report(state: HostState, reason: Option<&str>, message: Option<String>) -> HostProvisioning {
    HostProvisioning {
        state,
        reason: reason.map(str::to_owned),
        message,
        ..HostProvisioning::default()
    }
}

fn ended(text: &str) -> HostProvisioning {
    report(
        HostState::Ended,
        Some(HostProvisioning::HOST_ENDED),
        Some(text.to_owned()),
    )
}

fn interrupted() -> HostProvisioning {
    let text = "its provisioner has stopped or lost its lease during the start";
    report(
        HostState::Failed,
        Some(HostProvisioning::START_INTERRUPTED),
        Some(text.to_owned()),
    )
}

impl HostRecord {
    pub(crate) const fn new(agent: Box<Agent>) -> Self {
        Self {
            agent: Some(agent),
            command: None,
            is_writing: false,
            report: None,
            is_unrecorded: false,
            is_stopped: false,
            next_write_ms: 0,
            next_stop_ms: 0,
            stop_backoff: Backoff::exponential(1_000, 30_000),
        }
    }

    /// Takes a version of the Agent from the watch.
    pub(crate) fn on_watched(&mut self, name: &str, agent: Option<Box<Agent>>, now_ms: u64) {
        match agent {
            // After a restore from an older snapshot, it is gone without having been deleted. A host
            // that has joined may have data, and the server recreates its Agent when it returns.
            None if !self.is_deleted() && self.is_registered() => {
                tracing::warn!(
                    agent = name,
                    "the Agent is gone without a deletion, as after a restore; its host is not stopped"
                );
                self.is_unrecorded = false;
                self.agent = None;
            }
            None if !self.is_deleted() => {
                self.is_unrecorded |= self.may_have_host();
                self.next_stop_ms = now_ms + UNKNOWN_HOST_GRACE_MS;
                self.agent = None;
            }
            Some(agent) if self.agent.is_none() => {
                self.next_stop_ms = now_ms;
                self.agent = Some(agent);
            }
            Some(_) | None => self.observe(agent),
        }
    }

    /// Takes a newer version of the Agent. One that is gone stays so.
    fn observe(&mut self, agent: Option<Box<Agent>>) {
        let is_newer = |known: &Agent| {
            agent
                .as_ref()
                .is_none_or(|new| version(&known.metadata) < version(&new.metadata))
        };
        if self.agent.as_deref().is_some_and(is_newer) {
            let was_started = self.state() == Some(HostState::Started) || self.is_registered();
            self.agent = agent;
            // A restore has undone the record of the start, and a second start could replace the host.
            if was_started && matches!(self.state(), None | Some(HostState::Starting)) {
                self.report = Some(report(HostState::Started, None, None));
            }
        }
    }

    fn stored(&self) -> Option<&HostProvisioning> {
        self.agent.as_ref()?.status.as_ref()?.provisioning.as_ref()
    }

    fn state(&self) -> Option<HostState> {
        self.stored().map(|stored| stored.state)
    }

    fn is_registered(&self) -> bool {
        self.agent
            .as_ref()
            .is_some_and(|agent| agent.has_registered())
    }

    fn is_deleted(&self) -> bool {
        self.agent
            .as_ref()
            .is_none_or(|agent| agent.metadata.deletion_timestamp.is_some())
    }

    /// Whether a start runs or is about to, and its agent has not registered.
    pub(crate) const fn is_starting(&self) -> bool {
        use HostCommand::{Aborting, Claimed, Claiming, Starting};
        matches!(self.command, Some(Claiming | Claimed | Starting | Aborting))
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.command == Some(HostCommand::Stopping)
    }

    /// Whether the host must be in a list that is requested from now on.
    pub(crate) fn should_exist(&self) -> bool {
        matches!(self.command, None | Some(HostCommand::Detached))
            && !self.is_deleted()
            && matches!(self.state(), Some(HostState::Started | HostState::Failed))
    }

    /// Whether nothing is left to do.
    pub(crate) const fn is_finished(&self) -> bool {
        self.agent.is_none() && self.command.is_none() && !self.is_writing && !self.is_unrecorded
    }

    /// Returns the time of the next retry.
    pub(crate) fn next_ms(&self, now_ms: u64) -> Option<u64> {
        [self.next_write_ms, self.next_stop_ms]
            .into_iter()
            .filter(|at_ms| now_ms < *at_ms)
            .min()
    }

    pub(crate) fn on_written(&mut self, written: Option<Box<Agent>>, now_ms: u64) {
        self.is_writing = false;
        if self.command == Some(HostCommand::Claiming) {
            self.command = written.is_some().then_some(HostCommand::Claimed);
        }
        // A server that does not know a field drops it, and the write changes nothing.
        let status = written.as_ref().and_then(|agent| agent.status.as_ref());
        let ends = |host: Option<&HostProvisioning>| host.is_some_and(|it| it.ends_at.is_some());
        if ends(self.report.as_ref()) && !ends(status.and_then(|it| it.provisioning.as_ref())) {
            self.next_write_ms = now_ms + WRITE_RETRY_MS;
        }
        match written {
            Some(agent) => self.observe(Some(agent)),
            None => self.next_write_ms = now_ms + WRITE_RETRY_MS,
        }
    }

    pub(crate) fn on_start_ended(&mut self, outcome: Result<(), String>) {
        let is_aborted = self.command.take() == Some(HostCommand::Aborting);
        self.report = Some(match outcome {
            _ if self.is_registered() => report(HostState::Started, None, None),
            _ if is_aborted => interrupted(),
            Ok(()) => report(HostState::Started, None, None),
            Err(error) => report(
                HostState::Failed,
                Some(HostProvisioning::START_FAILED),
                Some(error),
            ),
        });
    }

    pub(crate) fn on_stop_ended(&mut self, outcome: Result<(), String>, now_ms: u64) {
        self.command = None;
        let Err(error) = outcome else {
            (self.is_stopped, self.is_unrecorded) = (true, false);
            return;
        };
        self.next_stop_ms = now_ms + self.stop_backoff.next(now_ms).as_millis() as u64;
        self.report = Some(report(
            self.state().unwrap_or(HostState::Failed),
            Some(HostProvisioning::STOP_FAILED),
            Some(error),
        ));
    }

    fn takes_reports(&self) -> bool {
        let has_failed = self.state() == Some(HostState::Failed) && !self.is_registered();
        self.should_exist() && !has_failed
    }

    /// Takes the result of the status command. A failure says nothing about the host.
    pub(crate) fn on_checked(&mut self, outcome: Result<HostStatus, String>) {
        if !self.takes_reports() {
            return;
        }
        let known = self.report.as_ref().or(self.stored());
        let failed = Some(HostProvisioning::STATUS_FAILED);
        self.report = Some(match outcome {
            Ok(HostStatus::Running) => report(HostState::Started, None, None),
            Ok(HostStatus::Ending(at)) => HostProvisioning {
                ends_at: Some(Time(at)),
                ..report(HostState::Started, None, None)
            },
            Ok(HostStatus::Gone) => ended("the status command reports that it is gone"),
            // The first message stays, because each may have another request id.
            Err(_) if known.is_some_and(|it| it.reason.is_some()) => return,
            Err(error) => HostProvisioning {
                ends_at: known.and_then(|it| it.ends_at.clone()),
                ..report(HostState::Started, failed, Some(error))
            },
        });
    }

    /// Takes what the lender has listed for a host that [should exist](Self::should_exist).
    pub(crate) fn on_listed(&mut self, listed: Option<&LentHost>) {
        if !self.takes_reports() {
            return;
        }
        self.report = Some(match listed {
            None => ended("the lender has deleted its Pod"),
            Some(LentHost::Ended(text)) => ended(text),
            Some(LentHost::Waiting(reason, text)) => {
                report(HostState::Started, *reason, text.clone())
            }
            Some(LentHost::Running) => {
                let text = "its Pod runs at the lender, but has not reached the servers; see its log there, and --agent-server";
                report(
                    HostState::Started,
                    None,
                    (!self.is_registered()).then(|| text.to_owned()),
                )
            }
        });
    }

    /// Returns the next action, if there is one.
    pub(crate) fn step(
        &mut self,
        name: &str,
        permits: HostPermits,
        now_ms: u64,
    ) -> Option<ProvisionAction> {
        let name = || name.to_owned();
        let is_wanted = !self.is_deleted();
        let (command, action) = match self.command {
            Some(HostCommand::Claimed) if is_wanted && permits.is_holder => {
                self.is_unrecorded = true;
                let resources = &self.agent.as_ref()?.spec.group.as_ref()?.resources;
                (
                    HostCommand::Starting,
                    ProvisionAction::Start(name(), resources.clone()),
                )
            }
            Some(HostCommand::Claimed) => {
                self.command = None;
                return self.step(&name(), permits, now_ms);
            }
            Some(HostCommand::Starting) if is_wanted && self.is_registered() => {
                self.report = Some(report(HostState::Started, None, None));
                (HostCommand::Detached, ProvisionAction::Detach(name()))
            }
            Some(HostCommand::Starting) if !is_wanted || !permits.is_holder => {
                (HostCommand::Aborting, ProvisionAction::Abort(name()))
            }
            // The command may be the host itself.
            Some(HostCommand::Detached) if !is_wanted && self.may_have_host() => {
                (HostCommand::Aborting, ProvisionAction::Abort(name()))
            }
            None if self.needs_stop(permits) && permits.may_stop && self.next_stop_ms <= now_ms => {
                (HostCommand::Stopping, ProvisionAction::Stop(name()))
            }
            None | Some(HostCommand::Detached)
                if !self.is_writing && self.next_write_ms <= now_ms =>
            {
                let action = self.next_write(name(), permits)?;
                self.is_writing = true;
                return Some(action);
            }
            Some(_) | None => return None,
        };
        self.command = Some(command);
        Some(action)
    }

    fn may_have_host(&self) -> bool {
        !self.is_stopped && (self.is_unrecorded || self.stored().is_some() || self.is_registered())
    }

    fn needs_stop(&self, permits: HostPermits) -> bool {
        self.is_deleted() && self.may_have_host() && (permits.is_holder || self.is_unrecorded)
    }

    fn next_write(&mut self, name: String, permits: HostPermits) -> Option<ProvisionAction> {
        let metadata = &self.agent.as_ref()?.metadata;
        let mut patch = json!({"metadata": {"resourceVersion": metadata.resource_version}});
        if self.is_deleted() && !self.may_have_host() {
            let all = metadata.finalizers.as_deref().unwrap_or_default();
            let others: Vec<_> = all.iter().filter(|one| *one != HOST_FINALIZER).collect();
            patch["metadata"]["finalizers"] = json!(others);
            return (others.len() < all.len() && permits.is_holder)
                .then_some(ProvisionAction::WriteFinalizers(name, patch));
        }
        let HostProvisioning {
            state,
            reason,
            message,
            ends_at,
            ..
        } = self.next_report(permits)?;
        patch["status"]["provisioning"] =
            json!({"state": state, "reason": reason, "message": message, "endsAt": ends_at});
        Some(ProvisionAction::WriteStatus(name, patch))
    }

    fn next_report(&mut self, permits: HostPermits) -> Option<HostProvisioning> {
        let stored = self.stored().map(|stored| HostProvisioning {
            duplicate: None,
            noticed_at: None,
            ..stored.clone()
        });
        if self.is_deleted() {
            let failure = self
                .report
                .clone()
                .filter(|one| one.reason.as_deref() == Some(HostProvisioning::STOP_FAILED));
            return failure.filter(|one| Some(one) != stored.as_ref());
        }
        if self.report.is_some() {
            let is_recorded = self.report == stored;
            self.is_unrecorded &= !is_recorded || self.state() != Some(HostState::Started);
            let is_outdated = self.state() == Some(HostState::Ended)
                || self.state() == Some(HostState::Failed) && !self.is_registered();
            self.report.take_if(|_| is_recorded || is_outdated);
            return self.report.clone();
        }
        match self.state() {
            _ if !permits.is_holder => None,
            None | Some(HostState::Starting) if self.is_registered() => {
                Some(report(HostState::Started, None, None))
            }
            None if permits.may_start => {
                self.command = Some(HostCommand::Claiming);
                Some(report(HostState::Starting, None, None))
            }
            Some(HostState::Starting) => Some(interrupted()),
            None | Some(HostState::Started | HostState::Failed | HostState::Ended) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use stoa_manifests::kinds::AgentSpec;

    use super::*;

    #[test]
    fn a_host_is_not_started_again_after_a_restore() {
        let agent = |version: &str, provisioning| {
            let mut agent = Agent::new("g-1", AgentSpec::default());
            agent.metadata.resource_version = Some(version.to_owned());
            agent.status.get_or_insert_default().provisioning = provisioning;
            Box::new(agent)
        };
        let started = Some(report(HostState::Started, None, None));
        let mut host = HostRecord::new(agent("5", started.clone()));
        host.on_watched("g-1", Some(agent("9", None)), 0);
        let permits = HostPermits {
            is_holder: true,
            may_start: true,
            may_stop: true,
        };
        assert_eq!(host.next_report(permits), started);
    }
}
