//! What a change to each field of a spec does to what waits, runs, or has ended.
//!
//! `docs/changes.md` shows this table to people. The tests of the server and of the controllers hold the
//! cluster to it, row by row.

/// What a change to a field does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change {
    /// The kind.
    pub kind: &'static str,
    /// The field, as a path below `spec`; the fields in it are meant too. Empty: every field.
    pub field: &'static str,
    /// While the object waits. For kinds that neither wait nor run: to tasks that wait.
    pub waiting: Effect,
    /// While it runs, or to tasks that run.
    pub running: Effect,
    /// After its end, or to tasks that have ended.
    pub ended: Effect,
    /// Particulars, in a sentence; may be empty.
    pub note: &'static str,
}

/// What follows from a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The server refuses it.
    Refused,
    /// It holds at once.
    Holds,
    /// Another process takes the place of the present one.
    Replaced,
    /// The task is placed again if its agent does not meet the constraints any more.
    Moves,
    /// The task runs again.
    RunsAgain,
    /// The restart policy judges the end again.
    Judged,
    /// It counts from the next run on.
    NextRun,
    /// What is there stays as it is.
    Stays,
    /// The field has no effect yet.
    Nothing,
}

impl Effect {
    /// Every effect, in the order in which the page explains them.
    pub const ALL: [Self; 9] = [
        Self::Holds,
        Self::Replaced,
        Self::Moves,
        Self::RunsAgain,
        Self::Judged,
        Self::NextRun,
        Self::Stays,
        Self::Refused,
        Self::Nothing,
    ];

    /// The word in the table.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Refused => "refused",
            Self::Holds => "holds",
            Self::Replaced => "replaced",
            Self::Moves => "moves",
            Self::RunsAgain => "runs again",
            Self::Judged => "judged again",
            Self::NextRun => "next run",
            Self::Stays => "stays",
            Self::Nothing => "nothing",
        }
    }

    /// What the word means.
    #[must_use]
    pub const fn meaning(self) -> &'static str {
        match self {
            Self::Refused => "The server refuses the change, and says what to do instead.",
            Self::Holds => "The change holds at once. Nothing is stopped for it.",
            Self::Replaced => {
                "The agent stops the process by its `killPolicy`. The task then starts as a new \
                 attempt, on an agent that has room."
            }
            Self::Moves => {
                "If the task's agent does not meet the constraints any more, the task is replaced \
                 as above. Otherwise it runs on."
            }
            Self::RunsAgain => "The task starts at once, as a new attempt.",
            Self::Judged => "The task runs again if its restart policy now says so.",
            Self::NextRun => "The change counts from the next run on, if there is one.",
            Self::Stays => "What is there stays as it is.",
            Self::Nothing => "The field has no effect yet.",
        }
    }
}

/// What a change to each field does, by kind, in the order in which they are best read.
pub const CHANGES: &[Change] = &[
    shape("command"),
    shape("env"),
    shape("uris"),
    Change {
        note: "A running task is not changed to what no agent could hold: that is refused.",
        ..shape("resources")
    },
    shape("limits"),
    shape("image"),
    shape("args"),
    shape("workingDir"),
    shape("user"),
    shape("securityContext"),
    shape("hostUsers"),
    shape("namespaceUser"),
    shape("network"),
    shape("ports"),
    shape("volumes"),
    shape("volumeMounts"),
    shape("envFrom"),
    shape("startupProbe"),
    shape("readinessProbe"),
    shape("livenessProbe"),
    shape("lifecycle"),
    shape("initContainers"),
    Change {
        note: "Where `resources` are the sum of what the containers ask for, they follow.",
        ..shape("containers")
    },
    next("imagePullPolicy"),
    next("imagePullSecrets"),
    next("maxRunTime"),
    Change {
        running: Effect::Moves,
        ended: Effect::NextRun,
        note: "A running task is not given constraints that no agent meets: that is refused.",
        ..task("constraints")
    },
    Change {
        running: Effect::Stays,
        ended: Effect::NextRun,
        note: "Of agents, as `constraints`. Where other tasks are counts when the task is placed.",
        ..task("affinity")
    },
    next("topologySpreadConstraints"),
    next("tolerations"),
    next("priority"),
    next("bid"),
    next("expectedDuration"),
    next("revocable"),
    Change {
        ended: Effect::Judged,
        ..task("restartPolicy")
    },
    Change {
        ended: Effect::Judged,
        note: "A shorter pause also ends one that has begun.",
        ..task("retry")
    },
    Change {
        ended: Effect::NextRun,
        ..task("killPolicy")
    },
    Change {
        ended: Effect::NextRun,
        note: "It counts from the beginning of the silence, also if the agent is silent already.",
        ..task("unreachable")
    },
    Change {
        ended: Effect::RunsAgain,
        note: "`true` ends the task, whatever its restart policy. `false` lets a task that was killed \
               run again.",
        ..task("killed")
    },
    Change {
        note: "Create another task.",
        ..refused("Task", "framework")
    },
    Change {
        note: "A TaskGroup writes it when it makes the task.",
        ..refused("Task", "group")
    },
    bound("agent"),
    bound("reservation"),
    bound("pool"),
    Change {
        note: "Create another task.",
        ..refused("Task", "executor")
    },
    Change {
        note: "Only the Mesos API writes it, when it makes the task.",
        ..refused("Task", "mesos")
    },
    Change {
        kind: "TaskGroup",
        running: Effect::Replaced,
        ended: Effect::RunsAgain,
        note: "Each member follows as a task of its own would. New members are made, and those that \
               are no longer named are deleted.",
        ..task("tasks")
    },
    Change {
        kind: "TaskGroup",
        running: Effect::Refused,
        ended: Effect::Refused,
        note: "Once members have run: create another group.",
        ..task("placement")
    },
    Change {
        note: "Create another group.",
        ..refused("TaskGroup", "framework")
    },
    onward("ResourcePool", "weight", ""),
    onward("ResourcePool", "priority", ""),
    onward(
        "ResourcePool",
        "policy",
        "The queue is put in the new order.",
    ),
    onward(
        "ResourcePool",
        "ageing",
        "The queue is put in the new order.",
    ),
    onward("ResourcePool", "reservePrice", ""),
    onward("ResourcePool", "placement", ""),
    onward("ResourcePool", "preemption", ""),
    onward("ResourcePool", "defragment", ""),
    onward("ResourcePool", "namespaces", ""),
    onward(
        "ResourcePool",
        "quota.guarantees",
        "Offers to other pools are withdrawn, so that they cannot be in its way.",
    ),
    onward(
        "ResourcePool",
        "quota.limits",
        "Under a lowered limit, nothing more starts until enough tasks have ended.",
    ),
    onward(
        "ResourcePool",
        "quota.lend",
        "Once it is false, nobody else starts on what is guaranteed.",
    ),
    onward("ResourcePool", "quota.force", ""),
    Change {
        note: "Create another framework.",
        ..refused("Framework", "pool")
    },
    onward("Framework", "scheduler", WITHDRAWN),
    onward("Framework", "policy", "The queue is put in the new order."),
    onward("Framework", "offerTimeout", WITHDRAWN),
    onward("Framework", "demand", WITHDRAWN),
    onward("Framework", "pools", WITHDRAWN),
    onward("Framework", "mesos", WITHDRAWN),
    Change {
        waiting: Effect::Holds,
        running: Effect::Holds,
        ended: Effect::Holds,
        note: "It counts from the moment at which the scheduler went away. Only frameworks that speak Mesos's API \
               end by it.",
        ..refused("Framework", "failoverTimeout")
    },
    Change {
        note: "Create another reservation.",
        ..refused("Reservation", "pool")
    },
    onward(
        "Reservation",
        "count",
        "More agents are chosen, or some are let go, unused ones first.",
    ),
    onward(
        "Reservation",
        "exclusive",
        "Tasks of other pools run on until they end. The reservation is `Degraded` meanwhile, or takes \
         another agent.",
    ),
    onward(
        "Reservation",
        "drain",
        "`true` stops tasks of other pools on agents that are held exclusively.",
    ),
    onward("Reservation", "from", ""),
    onward("Reservation", "expiresAt", ""),
    onward(
        "Reservation",
        "agentSelector",
        "Agents that do not match any more are let go, and others are chosen.",
    ),
    onward(
        "Reservation",
        "resources",
        "An agent without the room makes way for one that has it, unless it runs tasks of the \
         reservation. Then the reservation is `Degraded` until there is room.",
    ),
    onward("Agent", "unschedulable", ""),
    onward(
        "Agent",
        "attributes",
        "The agent writes its own attributes again when it starts.",
    ),
    onward(
        "Agent",
        "taints",
        "`NoExecute` stops the tasks that do not tolerate it.",
    ),
    onward(
        "Agent",
        "drain",
        "Its tasks are stopped and run elsewhere, within disruption budgets.",
    ),
    onward("Agent", "maintenance", ""),
    onward(
        "Agent",
        "reserved",
        "The agent writes its own again when it starts.",
    ),
    Change {
        note: "Offers are made by the allocator alone. Accept or decline them.",
        ..refused("Offer", "")
    },
    Change {
        note: "Delete the revocation, and create another.",
        ..refused("Revocation", "")
    },
];

/// The fields of a task's spec whose change asks for another process.
pub fn shaping() -> impl Iterator<Item = &'static str> {
    let shaping = CHANGES
        .iter()
        .filter(|change| change.kind == "Task" && change.running == Effect::Replaced);
    shaping.map(|change| change.field)
}

/// Note of the fields that shape offers.
const WITHDRAWN: &str = "Offers that stand are withdrawn, and made as the framework now asks.";

/// A field of a task that holds in every state.
const fn task(field: &'static str) -> Change {
    Change {
        kind: "Task",
        field,
        waiting: Effect::Holds,
        running: Effect::Holds,
        ended: Effect::Holds,
        note: "",
    }
}

/// A field that shapes a task's process.
const fn shape(field: &'static str) -> Change {
    Change {
        running: Effect::Replaced,
        ended: Effect::RunsAgain,
        ..task(field)
    }
}

/// A field of a task that counts when it starts.
const fn next(field: &'static str) -> Change {
    Change {
        running: Effect::NextRun,
        ended: Effect::NextRun,
        ..task(field)
    }
}

/// A field that only binding a task writes.
const fn bound(field: &'static str) -> Change {
    Change {
        note: "Only accepting an offer binds a task.",
        ..refused("Task", field)
    }
}

const fn refused(kind: &'static str, field: &'static str) -> Change {
    Change {
        kind,
        waiting: Effect::Refused,
        running: Effect::Refused,
        ended: Effect::Refused,
        ..task(field)
    }
}

/// A field that counts for what is placed from now on, and stops nothing.
const fn onward(kind: &'static str, field: &'static str, note: &'static str) -> Change {
    Change {
        kind,
        running: Effect::Stays,
        ended: Effect::Stays,
        note,
        ..task(field)
    }
}

#[cfg(test)]
mod tests;
