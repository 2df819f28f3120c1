//! Runs the provisioners: their watches, their commands and their requests.

use serde_json::Value;
use stoa_controllers::model::ObjectKey;
use stoa_manifests::codec;
use stoa_provisioner::{HostStatus, LentHost, ProvisionAction, ProvisionEvent};

use super::{SimulatedProvisioner, SimulatedSite, SimulatedStart, SiteHost};
use crate::allocator::agent_groups::members;
use crate::allocator::elastic::HistoryResult;
use crate::allocator::server::{ScenarioServer, key_of};

impl SimulatedSite {
    pub(super) fn run_starts(&mut self, process: &mut SimulatedProvisioner) {
        let is_late = process.core.start_deadline_ms() <= self.now_ms;
        for (name, mut start) in std::mem::take(&mut process.starts) {
            let is_killed = is_late && !start.is_detached;
            if !is_killed && start.times_ms.0 <= self.now_ms {
                start.times_ms.0 = u64::MAX;
                // Some register just as their time is over, and some never.
                let boot_ms = if self.fault(5) {
                    self.rng.one_of(&[19_000, 20_000, 21_000, 10_000_000])
                } else {
                    self.rng.below(4_000)
                };
                let host = SiteHost {
                    group: process.group,
                    registers_ms: Some(self.now_ms + boot_ms),
                    silent_until_ms: 0,
                    broken_until_ms: 0,
                    ends_ms: None,
                };
                self.hosts.insert(name.clone(), host);
            }
            if is_killed || start.times_ms.1 <= self.now_ms {
                let outcome = (start.succeeds && !is_killed)
                    .then_some(())
                    .ok_or_else(|| "failed".to_owned());
                process
                    .results
                    .push(ProvisionEvent::StartEnded(name, outcome));
            } else {
                process.starts.insert(name, start);
            }
        }
    }

    /// Queues an event for each object that has changed, the Agents first.
    fn watch(&mut self, process: &mut SimulatedProvisioner, server: &ScenarioServer) {
        let group = server.get("agentgroups", &ObjectKey::new("", process.group));
        let mut known = std::mem::take(&mut process.versions);
        let mut events = Vec::new();
        for object in members(server, process.group).chain(group) {
            let (name, version) = (
                key_of(object).name.to_string(),
                &object["metadata"]["resourceVersion"],
            );
            if known.remove(&name).as_ref() != Some(version) {
                events.push(if name == process.group {
                    ProvisionEvent::Group(codec::from_value(object).ok())
                } else {
                    ProvisionEvent::Agent(name.clone(), codec::from_value(object).ok())
                });
            }
            process.versions.insert(name, version.clone());
        }
        events.extend(
            known
                .into_keys()
                .map(|name| ProvisionEvent::Agent(name, None)),
        );
        process
            .watched
            .extend(events.into_iter().map(|event| (self.delayed(4_000), event)));
    }

    pub(super) fn run_provisioner(
        &mut self,
        id: u64,
        process: &mut SimulatedProvisioner,
        server: &ScenarioServer,
    ) -> HistoryResult {
        if self.now_ms < process.frozen_until_ms {
            return Ok(());
        }
        self.watch(process, server);
        let due = process
            .watched
            .iter()
            .take_while(|(at_ms, _)| *at_ms <= self.now_ms)
            .count();
        let events = process
            .watched
            .drain(..due)
            .map(|(_, event)| event)
            .chain(process.results.drain(..));
        events.for_each(|event| process.core.handle(event, self.now_ms));
        for action in process.core.poll(self.now_ms) {
            if let ProvisionAction::Start(name, _) = &action {
                if !self.started.insert(name.clone()) {
                    return Err(format!("host {name} is started twice"));
                }
                self.counts.starts += 1;
                let creates_ms = if self.fault(10)
                    || self.now_ms < self.groups[process.group].sold_out_until_ms
                {
                    u64::MAX
                } else {
                    self.delayed(25_000)
                };
                // It may hang, before or after it has created the host.
                let ends_ms = if self.fault(8) {
                    u64::MAX
                } else {
                    self.delayed(8_000).max(creates_ms % u64::MAX)
                };
                let start = SimulatedStart {
                    times_ms: (creates_ms, ends_ms),
                    succeeds: !self.fault(8),
                    is_detached: false,
                };
                self.record(&format!("start {name}: {start:?}"));
                process.starts.insert(name.clone(), start);
            } else if let ProvisionAction::Detach(name) = &action {
                process
                    .starts
                    .entry(name.clone())
                    .and_modify(|start| start.is_detached = true);
            } else if let ProvisionAction::Abort(name) = &action {
                let ends_ms = self.delayed(3_000);
                process
                    .starts
                    .entry(name.clone())
                    .and_modify(|start| (start.times_ms.1, start.succeeds) = (ends_ms, false));
            } else {
                let at_ms = self.delayed(5_000);
                self.requests.push((at_ms, id, process.group, action));
            }
        }
        Ok(())
    }

    pub(super) fn perform(
        &mut self,
        group: &'static str,
        action: ProvisionAction,
        server: &mut ScenarioServer,
    ) -> HistoryResult<Option<ProvisionEvent>> {
        let is_cut = self.groups[group].is_borrowed && self.now_ms < self.lender_cut_until_ms;
        Ok(Some(match action {
            ProvisionAction::WriteLease(patch) => {
                let written = self.write(server, ("agentgroups", group), patch);
                ProvisionEvent::LeaseWritten(
                    written.and_then(|object| codec::from_value(&object).ok()),
                )
            }
            ProvisionAction::WriteStatus(name, patch)
            | ProvisionAction::WriteFinalizers(name, patch) => {
                let written = self.write(server, ("agents", &name), patch);
                ProvisionEvent::AgentWritten(
                    name,
                    written.and_then(|object| codec::from_value(&object).ok()),
                )
            }
            ProvisionAction::Stop(name) => {
                self.counts.stops += 1;
                let is_done = !is_cut && !self.fault(5);
                self.record(&format!("stop {name}: {is_done}"));
                if is_done && self.hosts.remove(&name).is_some() {
                    self.check_without_work(server, &name, "stopped")?;
                }
                ProvisionEvent::StopEnded(
                    name,
                    (is_done && !self.fault(10))
                        .then_some(())
                        .ok_or_else(|| "failed".to_owned()),
                )
            }
            ProvisionAction::Check(name) => {
                ProvisionEvent::Checked(name.clone(), self.status(&name))
            }
            ProvisionAction::ListHosts if is_cut => {
                ProvisionEvent::Listed(Err("no response".to_owned()))
            }
            ProvisionAction::ListHosts => {
                let own = self.hosts.iter().filter(|(_, host)| host.group == group);
                ProvisionEvent::Listed(Ok(own
                    .map(|(name, _)| (name.clone(), LentHost::Running))
                    .collect()))
            }
            ProvisionAction::StopOrphan(name) => {
                if !is_cut && server.get("agents", &ObjectKey::new("", &name)).is_none() {
                    self.hosts.remove(&name);
                }
                return Ok(None);
            }
            ProvisionAction::Start(..) | ProvisionAction::Detach(_) | ProvisionAction::Abort(_) => {
                return Ok(None);
            }
        }))
    }

    fn status(&self, name: &str) -> Result<HostStatus, String> {
        match self.hosts.get(name).map(|host| host.ends_ms) {
            _ if self.now_ms < self.lender_cut_until_ms => Err("no response".to_owned()),
            None => Ok(HostStatus::Gone),
            Some(None) => Ok(HostStatus::Running),
            Some(Some(ms)) => format!("ending {}", stoa_controllers::txn::format_time(ms)).parse(),
        }
    }

    /// Applies a patch and returns the object, unless the request or its response is lost.
    fn write(
        &mut self,
        server: &mut ScenarioServer,
        (resource, name): (&str, &str),
        mut patch: Value,
    ) -> Option<Value> {
        let key = ObjectKey::new("", name);
        let stored = server.get(resource, &key)?;
        let expected = &patch["metadata"]["resourceVersion"];
        if self.fault(30)
            || !expected.is_null() && *expected != stored["metadata"]["resourceVersion"]
        {
            return None;
        }
        let before = stored.clone();
        if !patch["status"].is_null() {
            patch.as_object_mut()?.remove("metadata");
        }
        server.patch(resource, &key, &patch).ok()?;
        (!self.fault(30)).then(|| server.get(resource, &key).cloned().unwrap_or(before))
    }
}
