//! Fair queueing: decides which requests may run now and which runs next. A user who sends many
//! requests fills only their own queue.
//!
//! A flow is a user. All flows share the concurrency permits, but no flow may take all of them. A
//! free permit goes to the waiting flows in round-robin order, and within a flow to its oldest
//! request.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// The limits of a fair queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FairQueueLimits {
    /// Maximum number of running requests.
    pub permits: usize,
    /// Maximum number of running requests per flow.
    pub flow_permits: usize,
    /// Maximum number of waiting requests.
    pub waiting: usize,
    /// Maximum number of waiting requests per flow.
    pub flow_waiting: usize,
}

/// Identifies a waiting request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct FairQueueTicket(u64);

/// The decision for a new request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FairQueueDecision {
    /// It has a permit.
    Run,
    /// It waits until its ticket is granted a permit.
    Wait(FairQueueTicket),
    /// The queue is full.
    Refuse,
}

/// Permits and per-flow queues. The caller must call `release` once for every `Run` and every
/// granted ticket.
#[derive(Debug)]
pub struct FairQueue {
    limits: FairQueueLimits,
    running: usize,
    waiting: usize,
    flows: HashMap<Arc<str>, FairQueueFlow>,
    /// Flows with waiting requests, each once, in round-robin order.
    round_robin: VecDeque<Arc<str>>,
    next_ticket: u64,
}

#[derive(Debug, Default)]
struct FairQueueFlow {
    running: usize,
    queue: VecDeque<FairQueueTicket>,
}

impl FairQueue {
    /// Starts with all permits free and all queues empty.
    #[must_use]
    pub fn new(limits: FairQueueLimits) -> Self {
        Self {
            limits,
            running: 0,
            waiting: 0,
            flows: HashMap::new(),
            round_robin: VecDeque::new(),
            next_ticket: 0,
        }
    }

    /// Admits, queues or rejects a new request of this flow.
    pub(crate) fn admit(&mut self, name: &str) -> FairQueueDecision {
        let limits = self.limits;
        let (running, queued) = self
            .flows
            .get(name)
            .map_or((0, 0), |flow| (flow.running, flow.queue.len()));
        if queued == 0 && self.running < limits.permits && running < limits.flow_permits {
            self.running += 1;
            self.flow(name).running += 1;
            return FairQueueDecision::Run;
        }
        if self.waiting >= limits.waiting || queued >= limits.flow_waiting {
            return FairQueueDecision::Refuse;
        }
        let ticket = FairQueueTicket(self.next_ticket);
        self.next_ticket += 1;
        self.waiting += 1;
        self.flow(name).queue.push_back(ticket);
        if queued == 0 {
            self.round_robin.push_back(name.into());
        }
        FairQueueDecision::Wait(ticket)
    }

    /// Releases the permit of a finished request. Returns the ticket that gets it.
    pub fn release(&mut self, name: &str) -> Option<FairQueueTicket> {
        self.running = self.running.saturating_sub(1);
        if let Some(flow) = self.flows.get_mut(name) {
            flow.running = flow.running.saturating_sub(1);
        }
        self.remove_if_idle(name);
        self.grant_next()
    }

    /// Removes a cancelled request from its queue. Returns false if its ticket has already been
    /// granted; the caller must then call `release`.
    pub fn cancel(&mut self, name: &str, ticket: FairQueueTicket) -> bool {
        let Some(flow) = self.flows.get_mut(name) else {
            return false;
        };
        let Some(index) = flow.queue.iter().position(|own| *own == ticket) else {
            return false;
        };
        flow.queue.remove(index);
        self.waiting -= 1;
        if flow.queue.is_empty() {
            self.round_robin.retain(|own| **own != *name);
        }
        self.remove_if_idle(name);
        true
    }

    /// The numbers of running and of waiting requests.
    #[must_use]
    pub fn load(&self) -> (usize, usize) {
        (self.running, self.waiting)
    }

    fn flow(&mut self, name: &str) -> &mut FairQueueFlow {
        self.flows.entry(name.into()).or_default()
    }

    fn grant_next(&mut self) -> Option<FairQueueTicket> {
        if self.running >= self.limits.permits {
            return None;
        }
        for _ in 0..self.round_robin.len() {
            let name = self.round_robin.pop_front()?;
            let flow = self.flows.get_mut(&name)?;
            if flow.running >= self.limits.flow_permits {
                self.round_robin.push_back(name);
                continue;
            }
            let ticket = flow.queue.pop_front()?;
            flow.running += 1;
            self.running += 1;
            self.waiting -= 1;
            if !flow.queue.is_empty() {
                self.round_robin.push_back(name);
            }
            return Some(ticket);
        }
        None
    }

    fn remove_if_idle(&mut self, name: &str) {
        let idle = |flow: &FairQueueFlow| flow.running == 0 && flow.queue.is_empty();
        if self.flows.get(name).is_some_and(idle) {
            self.flows.remove(name);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `+a` arrives, `-a` leaves, `!a3` cancels ticket 3. Returns the result of each step.
    fn play(limits: [usize; 4], script: &str) -> String {
        let [permits, flow_permits, waiting, flow_waiting] = limits;
        let mut fair = FairQueue::new(FairQueueLimits {
            permits,
            flow_permits,
            waiting,
            flow_waiting,
        });
        let mut said = Vec::new();
        for step in script.split_whitespace() {
            let (what, name) = step.split_at(1);
            said.push(match what {
                "+" => match fair.admit(name) {
                    FairQueueDecision::Run => "run".to_owned(),
                    FairQueueDecision::Wait(FairQueueTicket(n)) => n.to_string(),
                    FairQueueDecision::Refuse => "no".to_owned(),
                },
                "-" => fair
                    .release(name)
                    .map_or("-".to_owned(), |FairQueueTicket(n)| format!(">{n}")),
                _ => {
                    let (name, ticket) = name.split_at(1);
                    let gone = fair.cancel(name, FairQueueTicket(ticket.parse().unwrap()));
                    if gone { "gone" } else { "late" }.to_owned()
                }
            });
        }
        assert!(fair.round_robin.len() <= fair.flows.len());
        said.join(" ")
    }

    #[test]
    fn permits_are_granted_round_robin() {
        for (limits, script, expected) in [
            // There is free capacity.
            ([2, 2, 9, 9], "+a +b -a -b", "run run - -"),
            // A flow with many requests does not get every free permit.
            (
                [1, 1, 9, 9],
                "+a +a +a +b +c -a -b -c -a",
                "run 0 1 2 3 >0 >2 >3 >1",
            ),
            // Nor may it take all permits, so another flow is served immediately.
            ([3, 2, 9, 9], "+a +a +a +b -a -b", "run run 0 run >0 -"),
            // A flow at its own limit is skipped, and served later.
            ([2, 1, 9, 9], "+a +a +b +b -b -a", "run 0 run 1 >1 >0"),
            // Queues are bounded.
            ([1, 1, 2, 1], "+a +a +a +b +c", "run 0 no 1 no"),
            // A cancelled request leaves no gap.
            ([1, 1, 9, 9], "+a +b +c !b0 -a", "run 0 1 gone >1"),
            ([1, 1, 9, 9], "+a +b -a !b0 -b", "run 0 >0 late -"),
        ] {
            assert_eq!(play(limits, script), expected, "{script}");
        }
    }

    #[test]
    fn idle_flows_are_removed() {
        let mut fair = FairQueue::new(FairQueueLimits {
            permits: 1,
            flow_permits: 1,
            waiting: 9,
            flow_waiting: 9,
        });
        fair.admit("a");
        fair.admit("b");
        fair.release("a");
        fair.release("b");
        assert_eq!(fair.load(), (0, 0));
        assert!(fair.flows.is_empty() && fair.round_robin.is_empty());
    }
}
