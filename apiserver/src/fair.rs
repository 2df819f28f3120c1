//! Fair queueing: decides which requests may run now and which runs next. A user who sends many
//! requests fills only their own queue.
//!
//! All flows share the permits, but no flow may take all of them. A request may need several, such as
//! one for each byte. Free permits go to the waiting flows in round-robin order, and within a flow to its
//! oldest request. A flow that has had a long turn is skipped for some rounds (deficit round robin).

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

/// The limits of a fair queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FairQueueLimits {
    /// Maximum number of permits in use.
    pub permits: usize,
    /// Maximum number of permits in use per flow. A request that needs more runs alone.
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
/// granted ticket, and `grant_next` after `release` and `cancel` until it returns `None`.
#[derive(Debug)]
pub struct FairQueue {
    limits: FairQueueLimits,
    running: usize,
    waiting: usize,
    flows: HashMap<Arc<str>, FairQueueFlow>,
    /// Flows with waiting requests, each once, in round-robin order.
    round_robin: VecDeque<Arc<str>>,
    next_ticket: u64,
    /// The first flow waits for more permits than are free. Smaller requests must not overtake it.
    is_blocked: bool,
}

#[derive(Debug, Default)]
struct FairQueueFlow {
    running: usize,
    /// Each request with the permits that it needs.
    queue: VecDeque<(FairQueueTicket, usize)>,
    rounds_to_skip: u32,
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
            is_blocked: false,
        }
    }

    /// Admits, queues or rejects a new request of this flow.
    pub(crate) fn admit(&mut self, name: &Arc<str>, permits: usize) -> FairQueueDecision {
        let limits = self.limits;
        let permits = self.capped(permits);
        let flow = self.flows.entry(Arc::clone(name)).or_default();
        let queued = flow.queue.len();
        let is_due = queued == 0 && flow.running + permits <= limits.flow_permits;
        if is_due && !self.is_blocked && self.running + permits <= limits.permits {
            self.running += permits;
            flow.running += permits;
            return FairQueueDecision::Run;
        }
        if self.waiting >= limits.waiting || queued >= limits.flow_waiting {
            self.remove_if_idle(name);
            return FairQueueDecision::Refuse;
        }
        let ticket = FairQueueTicket(self.next_ticket);
        self.next_ticket += 1;
        self.waiting += 1;
        self.is_blocked |= is_due;
        flow.queue.push_back((ticket, permits));
        if queued == 0 {
            self.round_robin.push_back(Arc::clone(name));
        }
        FairQueueDecision::Wait(ticket)
    }

    /// Releases the permits of a finished request, which has used up this many further turns of its flow.
    pub(crate) fn release(&mut self, name: &str, permits: usize, extra_turns: u32) {
        let permits = self.capped(permits);
        self.running = self.running.saturating_sub(permits);
        if let Some(flow) = self.flows.get_mut(name) {
            flow.running = flow.running.saturating_sub(permits);
            flow.rounds_to_skip = flow.rounds_to_skip.max(extra_turns);
        }
        self.remove_if_idle(name);
    }

    /// Removes a cancelled request from its queue. Returns false if its ticket has already been
    /// granted; the caller must then call `release`.
    pub fn cancel(&mut self, name: &str, ticket: FairQueueTicket) -> bool {
        let Some(flow) = self.flows.get_mut(name) else {
            return false;
        };
        let Some(index) = flow.queue.iter().position(|(own, _)| *own == ticket) else {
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

    /// The numbers of permits in use and of waiting requests.
    #[must_use]
    pub fn load(&self) -> (usize, usize) {
        (self.running, self.waiting)
    }

    fn capped(&self, permits: usize) -> usize {
        let most = self.limits.flow_permits.min(self.limits.permits);
        permits.min(most).max(1)
    }

    /// Returns a ticket that now has its permits.
    pub(crate) fn grant_next(&mut self) -> Option<FairQueueTicket> {
        self.is_blocked = false;
        let mut flows_at_limit = 0;
        while flows_at_limit < self.round_robin.len() {
            let flow = self.flows.get_mut(self.round_robin.front()?)?;
            let (ticket, permits) = *flow.queue.front()?;
            if flow.running + permits > self.limits.flow_permits {
                flows_at_limit += 1;
            } else if self.running + permits > self.limits.permits {
                self.is_blocked = true;
                return None;
            } else if flow.rounds_to_skip > 0 {
                flow.rounds_to_skip -= 1;
                flows_at_limit = 0;
            } else {
                flow.queue.pop_front();
                flow.running += permits;
                self.running += permits;
                self.waiting -= 1;
                let served = self.round_robin.pop_front();
                if !flow.queue.is_empty() {
                    self.round_robin.extend(served);
                }
                return Some(ticket);
            }
            self.round_robin.rotate_left(1);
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

    /// `+a` arrives and `-a` leaves, with one permit or as in `+a3`. `~a3` leaves after three extra turns.
    /// `!a3` cancels ticket 3. Returns the result of each step.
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
            let (name, number) = name.split_at(1);
            let number: u16 = number.parse().unwrap_or(1);
            said.push(match what {
                "+" => match fair.admit(&name.into(), number.into()) {
                    FairQueueDecision::Run => "run".to_owned(),
                    FairQueueDecision::Wait(FairQueueTicket(n)) => n.to_string(),
                    FairQueueDecision::Refuse => "no".to_owned(),
                },
                "-" | "~" => {
                    match what {
                        "-" => fair.release(name, number.into(), 0),
                        _ => fair.release(name, 1, number.into()),
                    }
                    let granted = std::iter::from_fn(|| fair.grant_next());
                    let granted = granted.map(|FairQueueTicket(n)| format!(">{n}"));
                    granted
                        .reduce(|all, one| all + &one)
                        .unwrap_or("-".to_owned())
                }
                _ => {
                    let gone = fair.cancel(name, FairQueueTicket(number.into()));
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
            // Small requests do not overtake a large one, and start together after it.
            ([4, 4, 9, 9], "+a +b4 +c +d -a -b4", "run 0 1 2 >0 >1>2"),
            // A request beyond its flow's limit runs alone.
            ([4, 2, 9, 9], "+a9 +a +b2 -a9", "run 0 run >0"),
            // After a long turn, others have several.
            (
                [1, 1, 9, 9],
                "+a +a +b +b +b ~a2 -b -b -a",
                "run 0 1 2 3 >1 >2 >0 >3",
            ),
            // No permit stays unused for that.
            ([1, 1, 9, 9], "+a +a ~a50", "run 0 >0"),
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
        fair.admit(&"a".into(), 1);
        fair.admit(&"b".into(), 1);
        fair.release("a", 1, 0);
        fair.grant_next();
        fair.release("b", 1, 0);
        assert_eq!(fair.load(), (0, 0));
        assert!(fair.flows.is_empty() && fair.round_robin.is_empty());
    }
}
