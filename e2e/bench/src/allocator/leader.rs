//! Runs the real controllers as a leader does, but without I/O: a fake API server applies their
//! writes and produces their events. Only the controllers' own CPU time is measured.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use stoa_controllers::core::{ControllerCore, CoreSettings, ScoreScope};
use stoa_controllers::effect::{BatchId, Effect};
use stoa_controllers::event::Event;
use stoa_controllers::model::{NamespaceContents, ObjectKey};
use stoa_controllers::object_cache::RESOURCE_TYPES;
use stoa_harness::objects::NAMESPACE;
use stoa_harness::{TestError, TestResult};
use stoa_manifests::bundle::{TransactionOperation, TransactionVerb};
use stoa_manifests::wire::{HeartbeatAge, HeartbeatAges};

use super::server::{CREATION_TIMESTAMP, FakeApiServer};

/// Events handled per step, as in the controllers' real event loop.
const EVENTS_PER_STEP: usize = 1_024;

/// Interval at which the real event loop polls heartbeats.
const HEARTBEAT_POLL_MS: u64 = 1_000;

/// Simulated time since the election: long enough to detect agents that missed their heartbeats.
const LEADING_MS: u64 = 600_000;

/// Number of steps at one instant after which the controllers are considered livelocked.
const STEPS_MAX: usize = 100_000;

const EPOCH: u64 = 1;

/// The controllers, their fake server, and the messages in flight between them.
#[derive(Debug)]
pub(super) struct SimulatedLeader {
    pub(super) server: FakeApiServer,
    timed: TimedControllers,
    sent: Vec<(BatchId, Vec<TransactionOperation>)>,
    responses: Vec<Event>,
}

/// The controllers and the CPU time they have used.
#[derive(Debug)]
struct TimedControllers {
    core: ControllerCore,
    cpu_time: Duration,
    now_ms: u64,
    wake_ms: Option<u64>,
}

/// Result of one allocation cycle.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CycleResult {
    /// Offers made and tasks bound.
    pub(super) placed: usize,
    /// CPU time until the last placement was planned.
    pub(super) cpu_time: Duration,
}

impl SimulatedLeader {
    /// Creates a leader that has listed all objects but not yet planned anything.
    pub(super) fn new(mut server: FakeApiServer) -> TestResult<Self> {
        server.discard_events();
        let created: jiff::Timestamp = CREATION_TIMESTAMP.parse()?;
        let now_ms = u64::try_from(created.as_millisecond())? + LEADING_MS;
        let mut timed = TimedControllers {
            core: ControllerCore::new(CoreSettings {
                epoch: EPOCH,
                run: 1,
                agent_timeout_ms: 75_000,
                offer_timeout_ms: 30_000,
            }),
            cpu_time: Duration::ZERO,
            now_ms,
            wake_ms: None,
        };
        let mut events = Vec::with_capacity(EVENTS_PER_STEP);
        for resource_type in RESOURCE_TYPES.iter() {
            for event in server.list(&resource_type.plural) {
                events.push(event?);
                if events.len() == EVENTS_PER_STEP {
                    timed.handle(&mut events);
                }
            }
        }
        timed.handle(&mut events);
        Ok(Self {
            server,
            timed,
            sent: Vec::new(),
            responses: Vec::new(),
        })
    }

    /// Returns the controllers' CPU time so far.
    pub(super) fn total_cpu_time(&self) -> Duration {
        self.timed.cpu_time
    }

    /// Returns the framework's scores for all agents, as JSON. The encoding counts as CPU time too.
    pub(super) fn encoded_scores(&mut self, framework: &str) -> TestResult<String> {
        let timed = &mut self.timed;
        let key = ObjectKey::new(NAMESPACE, framework);
        let start = thread_cpu_time();
        let scores = timed
            .core
            .scores(&key, ScoreScope::AllAgents, timed.now_ms.into());
        let encoded = serde_json::to_string(&scores)?;
        drop(scores);
        timed.cpu_time += thread_cpu_time().saturating_sub(start);
        Ok(encoded)
    }

    /// Delivers pending watch events, then runs the controllers.
    pub(super) fn deliver_and_plan(&mut self) -> TestResult<CycleResult> {
        let since = self.total_cpu_time();
        self.deliver_events()?;
        self.plan(since)
    }

    /// Runs the controllers until they are idle. Their writes are acknowledged, but the resulting
    /// watch events are not delivered yet. CPU time is counted from `since`.
    pub(super) fn plan(&mut self, since: Duration) -> TestResult<CycleResult> {
        let mut plan = CycleResult::default();
        for turn in 0..STEPS_MAX {
            self.step();
            let operations = self
                .sent
                .iter()
                .flat_map(|(_, operations)| operations.iter());
            let placed = operations
                .filter(|operation| is_placement(operation))
                .count();
            if placed > 0 || turn == 0 {
                plan.placed += placed;
                plan.cpu_time = self.total_cpu_time().saturating_sub(since);
            }
            if self.sent.is_empty() && self.responses.is_empty() {
                return Ok(plan);
            }
            for (batch, operations) in self.sent.drain(..) {
                let response = self.server.transact(&operations);
                self.responses.push(Event::BatchCompleted(batch, response));
            }
            self.timed.handle(&mut self.responses);
        }
        Err(TestError::new("the controllers never stop writing"))
    }

    /// Delivers events and runs the controllers until nothing changes.
    pub(super) fn run_until_stable(&mut self) -> TestResult<()> {
        for _ in 0..STEPS_MAX {
            self.plan(Duration::ZERO)?;
            if !self.deliver_events()? {
                return Ok(());
            }
        }
        Err(TestError::new(
            "the controllers never converge: each change causes another",
        ))
    }

    /// Advances the clock. All agents send heartbeats, and the controllers' timers fire.
    pub(super) fn advance(&mut self, ms: u64) -> TestResult<()> {
        let end_ms = self.timed.now_ms + ms;
        let mut beat_ms = self.timed.now_ms + HEARTBEAT_POLL_MS;
        while self.timed.now_ms < end_ms {
            let next_ms = self.timed.wake_ms.unwrap_or(end_ms).min(beat_ms);
            self.timed.now_ms = next_ms.clamp(self.timed.now_ms + 1, end_ms);
            let mut events = vec![Event::Tick];
            if self.timed.now_ms >= beat_ms {
                beat_ms += HEARTBEAT_POLL_MS;
                events = vec![self.heartbeats()];
            }
            self.timed.handle(&mut events);
            self.run_until_stable()?;
        }
        Ok(())
    }

    /// Delivers pending watch events. Returns false if there were none.
    fn deliver_events(&mut self) -> TestResult<bool> {
        let mut events = Vec::new();
        let mut has_events = false;
        while let Some(event) = self.server.next_event()? {
            has_events = true;
            events.push(event);
            if events.len() == EVENTS_PER_STEP {
                self.timed.handle(&mut events);
            }
        }
        self.timed.handle(&mut events);
        Ok(has_events)
    }

    fn step(&mut self) {
        for effect in self.timed.step() {
            match effect {
                Effect::Submit(batch, operations) => {
                    let operations = operations.iter().map(|one| one.to_json());
                    self.sent.push((batch, operations.collect()));
                }
                Effect::VerifyOwners(owners) => {
                    let verified = owners.into_iter().map(|owner| (owner, Some(true)));
                    self.responses
                        .push(Event::OwnersVerified(verified.collect()));
                }
                Effect::PurgeNamespace(namespace) => {
                    let left = NamespaceContents::default();
                    self.responses.push(Event::NamespacePurged(namespace, left));
                }
                // All agents always send heartbeats.
                Effect::SetHeartbeatInterval(_) => {}
            }
        }
    }

    fn heartbeats(&self) -> Event {
        let item = |agent: &ObjectKey| HeartbeatAge {
            agent: agent.name.to_string(),
            age_ms: 0,
            boot_id: String::new(),
        };
        Event::Heartbeats(HeartbeatAges {
            epoch: EPOCH,
            leading_ms: LEADING_MS,
            cluster: String::new(),
            outage: None,
            items: self.server.keys("agents").map(item).collect(),
        })
    }
}

impl TimedControllers {
    /// Drains the events into the controllers.
    fn handle(&mut self, events: &mut Vec<Event>) {
        let start = thread_cpu_time();
        for event in events.drain(..) {
            self.core.handle(event, self.now_ms);
        }
        self.cpu_time += thread_cpu_time().saturating_sub(start);
    }

    fn step(&mut self) -> Vec<Effect> {
        let start = thread_cpu_time();
        let step = self.core.step(self.now_ms);
        self.cpu_time += thread_cpu_time().saturating_sub(start);
        self.wake_ms = step.wake_ms;
        step.effects
    }
}

/// True if the write makes an offer, or binds a task.
fn is_placement(operation: &TransactionOperation) -> bool {
    let (resource, verb) = (operation.target.resource.as_str(), operation.verb);
    matches!(
        (verb, resource, operation.subresource.as_deref()),
        (TransactionVerb::Create, "offers", None | Some("accept"))
            | (TransactionVerb::Create, "tasks", Some("binding"))
    )
}

/// Returns this thread's CPU time, which excludes other load on the host.
fn thread_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    let (whole_s, rest_ns) = (u64::try_from(time.tv_sec), u32::try_from(time.tv_nsec));
    Duration::new(whole_s.unwrap_or(0), rest_ns.unwrap_or(0))
}
