//! Executes scenario commands: object writes, task reports, replies to offers and heartbeats.

use serde_json::{Value, json};
use stoa_client::FailureStatus;
use stoa_controllers::core::ScoreScope;
use stoa_controllers::event::Event;
use stoa_controllers::model::ObjectKey;
use stoa_manifests::accept::PlacementScores;
use stoa_manifests::bundle::TransactionOperation;
use stoa_manifests::lifecycle::{KILL_REQUESTED, SPEC_CHANGED, TaskState};
use stoa_manifests::wire::{HeartbeatAge, HeartbeatAges};
use stoa_simulator::scheduler::SchedulerServer;

use super::ControllerSimulation;
use crate::allocator::audit::ResourceClaim;
use crate::allocator::problem::ScenarioProblem;
use crate::allocator::script::{OfferReply, ScenarioCommand};
use crate::allocator::server::key_of;

impl ControllerSimulation {
    /// Executes one command and returns its output lines.
    ///
    /// # Errors
    /// Fails if the server rejects it or the audit fails.
    pub fn execute(&mut self, command: &ScenarioCommand) -> Result<Vec<String>, ScenarioProblem> {
        match command {
            ScenarioCommand::Write { resource, objects } => {
                for object in objects {
                    let written = self.server.put(resource, object.clone());
                    written.map_err(ScenarioProblem::Rejected)?;
                }
            }
            ScenarioCommand::Edit(task, patch) => {
                let edited = self.server.patch("tasks", task, patch);
                edited.map_err(ScenarioProblem::Rejected)?;
            }
            ScenarioCommand::Delete(resource, key) => {
                let deleted = self.server.delete(resource, key);
                deleted.map_err(ScenarioProblem::Rejected)?;
            }
            ScenarioCommand::Report(task, state) => {
                let mut status = json!({ "status": { "state": state } });
                if *state == TaskState::Running {
                    status["status"]["startedAt"] =
                        stoa_controllers::txn::format_micro_time(self.now_ms).into();
                }
                if *state == TaskState::Killed {
                    // Report the reason as an agent would: either the kill was requested, or the
                    // run no longer matches the task's spec.
                    let known = self.server.get("tasks", task);
                    let killed = known.is_some_and(|task| task["spec"]["killed"] == true);
                    status["status"]["reason"] =
                        if killed { KILL_REQUESTED } else { SPEC_CHANGED }.into();
                }
                let reported = self.server.patch("tasks", task, &status);
                reported.map_err(ScenarioProblem::Rejected)?;
            }
            ScenarioCommand::Reply(response) => {
                self.run_until_idle()?;
                self.reply_to_offer(response)?;
            }
            ScenarioCommand::Choose(task, choice) => {
                let chosen = self.server.choose(task, choice.as_ref());
                chosen.map_err(ScenarioProblem::Rejected)?;
            }
            ScenarioCommand::Mesos(event) => event
                .apply(&mut self.server)
                .map_err(ScenarioProblem::Rejected)?,
            ScenarioCommand::Provision(step) => {
                self.run_until_idle()?;
                step.apply(&mut self.server)
                    .map_err(ScenarioProblem::Rejected)?;
            }
            ScenarioCommand::Heartbeats(agents, ago_ms) => {
                self.run_until_idle()?;
                self.deliver_heartbeats(agents, *ago_ms);
                self.run_until_idle()?;
            }
            ScenarioCommand::AdvanceTime(ms) => self.advance(*ms)?,
            ScenarioCommand::NewLeader(epoch) => self.change_leader(*epoch),
            ScenarioCommand::Show(view) => {
                self.run_until_idle()?;
                return Ok(view.render(&self.server));
            }
        }
        Ok(Vec::new())
    }

    /// Sends an external framework's `accept` or `decline` for an offer.
    ///
    /// # Errors
    /// Fails if the server rejects the request.
    pub fn reply(
        &mut self,
        offer: &ObjectKey,
        verb: &str,
        body: Value,
    ) -> Result<(), ScenarioProblem> {
        let replied = match verb {
            "accept" => self.accept(&[(offer.clone(), body)]).map_err(Into::into),
            _decline => self.server.decline(offer, body),
        };
        replied.map_err(ScenarioProblem::Rejected)
    }

    /// Accepts offers in one transaction, each with its request body. The core reviews the launch
    /// with the events that it has received so far.
    ///
    /// # Errors
    /// The refusal, with its causes.
    pub fn accept(&mut self, accepts: &[(ObjectKey, Value)]) -> Result<(), FailureStatus> {
        let reviewer = &mut |review| self.core.review_launch(review, self.now_ms.into());
        self.server.accept(accepts, reviewer)
    }

    fn reply_to_offer(&mut self, response: &OfferReply) -> Result<(), ScenarioProblem> {
        let mut offers = self.open_offers(response).into_iter();
        let missing = || ScenarioProblem::NoOffer(response.agent.clone());
        let (offer, mut body) = (offers.next().ok_or_else(missing)?, response.body.clone());
        if response.all {
            body["offers"] = offers.map(|further| further.name.to_string()).collect();
        }
        self.reply(&offer, response.verb, body)
    }

    /// Returns the first open offer that the reply selects, followed by the other offers that can
    /// be accepted together with it.
    fn open_offers(&self, response: &OfferReply) -> Vec<ObjectKey> {
        let open = |offer: &&Value| {
            let spec = &offer["spec"];
            let pool = response.pool.as_ref();
            spec["agent"] == response.agent
                && pool.is_none_or(|pool| spec["pool"] == *pool)
                && ResourceClaim::from_offer(offer).is_some()
        };
        let open: Vec<&Value> = self.server.all("offers").filter(open).collect();
        let like = |offer: &&&Value| {
            let same = |field: &&str| offer["spec"][*field] == open[0]["spec"][*field];
            ["framework", "pool"].iter().all(same)
        };
        open.iter()
            .filter(like)
            .map(|offer| key_of(offer))
            .collect()
    }

    /// Delivers a report of heartbeat ages to the core. The age is `age_ms` for the named agents,
    /// and zero for all other Ready agents.
    pub(super) fn deliver_heartbeats(&mut self, agents: &[String], age_ms: u64) {
        let item = |agent: &str, age_ms| HeartbeatAge {
            agent: agent.to_owned(),
            age_ms,
            boot_id: String::new(),
        };
        let ready = |agent: &&Value| agent["status"]["phase"] == "Ready";
        let others = self.server.all("agents").filter(ready);
        let others = others.filter_map(|agent| agent["metadata"]["name"].as_str());
        let others = others.filter(|other| !agents.iter().any(|named| named == other));
        let named = agents.iter().map(|agent| item(agent, age_ms));
        let items = named.chain(others.map(|agent| item(agent, 0))).collect();
        let beats = HeartbeatAges {
            epoch: self.settings.epoch,
            leading_ms: self.now_ms.saturating_sub(self.term_start_ms),
            cluster: "1".to_owned(),
            items,
            outage: self.outage.take(),
        };
        self.core.handle(Event::Heartbeats(beats), self.now_ms);
    }
}

impl SchedulerServer for ControllerSimulation {
    fn scores(&mut self, framework: &ObjectKey) -> Option<PlacementScores> {
        self.core
            .scores(framework, ScoreScope::AllAgents, self.now_ms.into())
    }

    fn submit(&mut self, operations: Vec<TransactionOperation>) -> Result<(), FailureStatus> {
        let reviewer = &mut |review| self.core.review_launch(review, self.now_ms.into());
        self.server.submit(&operations, reviewer)
    }
}
