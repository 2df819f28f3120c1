//! The effect of changing each spec field on waiting, running and ended objects.
//!
//! `docs/reference/updating-objects.md` shows this table. Server and controller tests verify it row by row.

mod rules;

use rules::{future_only, immutable, next_run, restarts, set_by_binding, task_field};

/// The effect of changing one field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SpecChangeRule {
    /// The kind.
    pub kind: &'static str,
    /// The field's path below `spec`, including its subfields. Empty means all fields.
    pub field: &'static str,
    /// The effect while the object waits. For kinds that neither wait nor run, the effect on
    /// waiting tasks.
    pub waiting: Effect,
    /// The effect while it runs, or on running tasks.
    pub running: Effect,
    /// The effect after it has ended, or on ended tasks.
    pub ended: Effect,
    /// A sentence with details. May be empty.
    pub note: &'static str,
}

/// The effect of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// The server rejects the change.
    Rejected,
    /// The change applies immediately.
    Applies,
    /// The current process is replaced.
    Replaced,
    /// The task is rescheduled if its agent no longer satisfies the constraints.
    Rescheduled,
    /// The task runs again.
    RunsAgain,
    /// The restart policy is evaluated again.
    Reevaluated,
    /// The change applies from the next run.
    NextRun,
    /// Existing tasks are not affected.
    Unaffected,
    /// The field has no effect yet.
    NoEffect,
}

impl Effect {
    /// All effects, in the order in which `docs/reference/updating-objects.md` explains them.
    pub const ALL: [Self; 9] = [
        Self::Applies,
        Self::Replaced,
        Self::Rescheduled,
        Self::RunsAgain,
        Self::Reevaluated,
        Self::NextRun,
        Self::Unaffected,
        Self::Rejected,
        Self::NoEffect,
    ];

    /// Returns the label used in the table.
    #[must_use]
    pub const fn label(self) -> &'static str {
        match self {
            Self::Rejected => "refused",
            Self::Applies => "applies now",
            Self::Replaced => "replaced",
            Self::Rescheduled => "moves",
            Self::RunsAgain => "runs again",
            Self::Reevaluated => "may restart",
            Self::NextRun => "next run",
            Self::Unaffected => "no effect",
            Self::NoEffect => "not implemented",
        }
    }

    /// Returns the explanation of the label.
    #[must_use]
    #[cfg(test)]
    pub(crate) const fn meaning(self) -> &'static str {
        match self {
            Self::Rejected => "The server rejects the change and says what to do instead.",
            Self::Applies => "The change applies immediately. Nothing is stopped.",
            Self::Replaced => {
                "The agent stops the process according to its `killPolicy`. The task then starts \
                 as a new attempt on an agent with free capacity."
            }
            Self::Rescheduled => {
                "If the task's agent no longer satisfies the constraints, the task is replaced as \
                 above. Otherwise it keeps running."
            }
            Self::RunsAgain => "The task starts immediately as a new attempt.",
            Self::Reevaluated => "The task runs again if the new restart policy allows it.",
            Self::NextRun => "The change applies from the next run, if there is one.",
            Self::Unaffected => "Existing tasks are not affected.",
            Self::NoEffect => "The field has no effect yet.",
        }
    }
}

/// The effect of changing each field, by kind, in reading order.
pub const CHANGES: &[SpecChangeRule] = &[
    restarts("command"),
    restarts("env"),
    restarts("uris"),
    SpecChangeRule {
        note: "For a running task, a request that no agent could fit is rejected.",
        ..restarts("resources")
    },
    restarts("limits"),
    restarts("rlimits"),
    restarts("image"),
    restarts("args"),
    restarts("workingDir"),
    restarts("user"),
    restarts("securityContext"),
    restarts("hostUsers"),
    restarts("initProcess"),
    restarts("namespaceUser"),
    SpecChangeRule {
        note: "The server sets it to the writer, for each change that restarts the task or can make it run again.",
        ..restarts("submitter")
    },
    SpecChangeRule {
        note: "While it has `variables`, only their user and administrators may make a change that restarts the task.",
        ..restarts("submission")
    },
    restarts("gpuSelector"),
    restarts("network"),
    restarts("ports"),
    restarts("volumes"),
    restarts("volumeMounts"),
    restarts("envFrom"),
    restarts("startupProbe"),
    restarts("readinessProbe"),
    restarts("livenessProbe"),
    restarts("lifecycle"),
    restarts("initContainers"),
    SpecChangeRule {
        note: "If `resources` is the sum of the containers' requests, it is updated too.",
        ..restarts("containers")
    },
    next_run("imagePullPolicy"),
    next_run("imagePullSecrets"),
    SpecChangeRule {
        note: "A longer limit also extends the current run, unless other work needs the capacity.",
        ..next_run("maxRunTime")
    },
    SpecChangeRule {
        running: Effect::Rescheduled,
        ended: Effect::NextRun,
        note: "For a running task, constraints that no agent satisfies are rejected.",
        ..task_field("constraints")
    },
    SpecChangeRule {
        running: Effect::Unaffected,
        ended: Effect::NextRun,
        note: "Agent affinity behaves like `constraints`. Affinity to other tasks is evaluated when \
             the task is placed.",
        ..task_field("affinity")
    },
    next_run("topologySpreadConstraints"),
    next_run("tolerations"),
    next_run("reservationAffinity"),
    next_run("priority"),
    next_run("bid"),
    next_run("expectedDuration"),
    next_run("revocable"),
    next_run("after"),
    next_run("attach"),
    task_field("ttlAfterFinished"),
    SpecChangeRule {
        ended: Effect::NextRun,
        ..task_field("expectOomKills")
    },
    SpecChangeRule {
        ended: Effect::Reevaluated,
        ..task_field("restartPolicy")
    },
    SpecChangeRule {
        ended: Effect::Reevaluated,
        note: "A shorter backoff also shortens one that is in progress.",
        ..task_field("retry")
    },
    SpecChangeRule {
        ended: Effect::NextRun,
        note: "At a time limit or in a preemption, a run gets at most the grace period that it was bound with.",
        ..task_field("killPolicy")
    },
    SpecChangeRule {
        ended: Effect::NextRun,
        note: "The time counts from when the agent became unreachable, even if that was before the \
             change.",
        ..task_field("unreachable")
    },
    SpecChangeRule {
        ended: Effect::RunsAgain,
        note: "`true` ends the task, whatever its restart policy. `false` lets a task that was killed \
               run again.",
        ..task_field("killed")
    },
    SpecChangeRule {
        note: "Create another task.",
        ..immutable("Task", "framework")
    },
    SpecChangeRule {
        note: "A TaskGroup sets it when it creates the task.",
        ..immutable("Task", "group")
    },
    set_by_binding("agent"),
    set_by_binding("reservation"),
    set_by_binding("pool"),
    SpecChangeRule {
        note: "Create another task.",
        ..immutable("Task", "executor")
    },
    SpecChangeRule {
        note: "Only the Mesos API sets it, when it creates the task.",
        ..immutable("Task", "mesos")
    },
    SpecChangeRule {
        note: "Only the server sets it. Change the Pod instead.",
        ..immutable("Task", "pod")
    },
    SpecChangeRule {
        note: "Only the server sets it. A pilot can be killed or deleted; for any other change, change its Job.",
        ..immutable("Task", "pilot")
    },
    SpecChangeRule {
        note: "The server sets it when the task is created, and when its process changes.",
        ..immutable("Task", "namespaceUid")
    },
    SpecChangeRule {
        note: "The server sets it when the task is created, and when its process changes.",
        ..immutable("Task", "namespaceIdentity")
    },
    SpecChangeRule {
        kind: "TaskGroup",
        running: Effect::Replaced,
        ended: Effect::RunsAgain,
        note: "Each member is updated like a standalone task. New members are created, and removed \
             ones are deleted.",
        ..task_field("tasks")
    },
    SpecChangeRule {
        kind: "TaskGroup",
        running: Effect::Rejected,
        ended: Effect::Rejected,
        note: "Once members have run: create another group.",
        ..task_field("placement")
    },
    SpecChangeRule {
        note: "Create another group.",
        ..immutable("TaskGroup", "framework")
    },
    immutable("TaskGroup", "topology"),
    future_only("TaskGroup", "after", "It applies to later runs."),
    future_only("ResourcePool", "weight", ""),
    future_only("ResourcePool", "weightRange", ""),
    future_only("ResourcePool", "priority", ""),
    future_only("ResourcePool", "policy", "The queue is reordered."),
    future_only("ResourcePool", "ageing", "The queue is reordered."),
    future_only("ResourcePool", "reservePrice", ""),
    future_only("ResourcePool", "budget", ""),
    future_only("ResourcePool", "runTime", OFFERS_WITHDRAWN_NOTE),
    future_only("ResourcePool", "maxRunning", ""),
    future_only("ResourcePool", "placement", ""),
    future_only("ResourcePool", "preemption", ""),
    future_only("ResourcePool", "fairSharePreemption", ""),
    future_only("ResourcePool", "usageHalfLife", ""),
    future_only("ResourcePool", "defragment", ""),
    future_only("ResourcePool", "ignoreDisruptions", ""),
    future_only("ResourcePool", "revocable", ""),
    future_only("ResourcePool", "namespaces", ""),
    future_only("ResourcePool", "frameworkDemand", ""),
    tolerations("ResourcePool"),
    future_only(
        "ResourcePool",
        "quota.guarantees",
        "Offers to other pools are withdrawn so that they cannot block the guarantee.",
    ),
    future_only(
        "ResourcePool",
        "quota.limits",
        "After a limit is lowered, no more tasks start until enough have ended.",
    ),
    future_only(
        "ResourcePool",
        "quota.lend",
        "Once it is false, other pools start no more tasks on the guaranteed resources.",
    ),
    future_only("ResourcePool", "quota.force", ""),
    SpecChangeRule {
        note: "Create another framework.",
        ..immutable("Framework", "pool")
    },
    future_only("Framework", "scheduler", OFFERS_WITHDRAWN_NOTE),
    future_only("Framework", "policy", "The queue is reordered."),
    future_only("Framework", "offerTimeout", OFFERS_WITHDRAWN_NOTE),
    future_only("Framework", "demand", OFFERS_WITHDRAWN_NOTE),
    future_only("Framework", "pools", OFFERS_WITHDRAWN_NOTE),
    future_only("Framework", "mesos", OFFERS_WITHDRAWN_NOTE),
    tolerations("Framework"),
    SpecChangeRule {
        waiting: Effect::Applies,
        running: Effect::Applies,
        ended: Effect::Applies,
        note: "The time counts from when the scheduler was lost. It applies to Mesos frameworks, and with `failoverTeardown`.",
        ..immutable("Framework", "failoverTimeout")
    },
    SpecChangeRule {
        waiting: Effect::Applies,
        running: Effect::Applies,
        ended: Effect::Applies,
        note: "It also applies to a scheduler that is already lost.",
        ..immutable("Framework", "failoverTeardown")
    },
    SpecChangeRule {
        kind: "Framework",
        note: "It also applies to tasks that have already ended.",
        ..task_field("taskTtlAfterFinished")
    },
    SpecChangeRule {
        note: "Create another reservation.",
        ..immutable("Reservation", "pool")
    },
    immutable("Reservation", "framework"),
    future_only("Reservation", "task", RESERVATION_TASK_NOTE),
    future_only("Reservation", "lend", RESERVATION_TASK_NOTE),
    future_only(
        "Reservation",
        "count",
        "More agents are chosen, or some are released, unused ones first.",
    ),
    future_only(
        "Reservation",
        "exclusive",
        "Tasks of other pools keep running until they end. The reservation is `Degraded` \
         meanwhile, or takes another agent.",
    ),
    future_only(
        "Reservation",
        "drain",
        "`true` evicts tasks of other pools from exclusively reserved agents.",
    ),
    future_only("Reservation", "from", ""),
    SpecChangeRule {
        note: "Create another reservation. With `startsAt`, the same holds for `resources` and \
             `exclusive`.",
        ..immutable("Reservation", "startsAt")
    },
    future_only(
        "Reservation",
        "expiresAt",
        "With `startsAt`, a later time applies once nothing conflicts.",
    ),
    future_only(
        "Reservation",
        "agentSelector",
        "Agents that no longer match are released, and others are chosen.",
    ),
    future_only(
        "Reservation",
        "resources",
        "An agent without enough free capacity is replaced, unless it runs tasks of the \
         reservation. In that case the reservation is `Degraded` until the capacity is free.",
    ),
    immutable("Reservation", "mesos"),
    immutable("Volume", "agent"),
    immutable("Volume", "pool"),
    immutable("Volume", "shared"),
    immutable("Volume", "reservation"),
    immutable("Volume", "mesos"),
    immutable("Volume", "csi"),
    future_only(
        "Volume",
        "size",
        "The volume grows once the space is free, and shrinks once its data fits.",
    ),
    future_only("Agent", "unschedulable", ""),
    future_only("Agent", "disabledGpus", ""),
    future_only(
        "Agent",
        "attributes",
        "The agent overwrites its attributes when it starts.",
    ),
    future_only(
        "Agent",
        "taints",
        "`NoExecute` stops the tasks that do not tolerate it.",
    ),
    future_only(
        "Agent",
        "drain",
        "Its tasks are stopped and run elsewhere, within disruption budgets.",
    ),
    future_only("Agent", "maintenance", ""),
    future_only(
        "Agent",
        "reserved",
        "The agent overwrites its static reservations when it starts.",
    ),
    SpecChangeRule {
        note: "The controllers set it when they create the Agent.",
        ..immutable("Agent", "group")
    },
    future_only(
        "AgentGroup",
        "template",
        "Agents that exist stay as they are.",
    ),
    future_only("AgentGroup", "min", ""),
    future_only(
        "AgentGroup",
        "max",
        "Agents above it take no new tasks, and are stopped once they are empty.",
    ),
    future_only("AgentGroup", "idleAfter", ""),
    future_only("AgentGroup", "startTimeout", ""),
    future_only("AgentGroup", "priority", ""),
    future_only("AgentGroup", "pools", ""),
    future_only("AgentGroup", "consolidateAfter", ""),
    SpecChangeRule {
        note: "Create another group.",
        ..immutable("AgentGroup", "borrowed")
    },
    SpecChangeRule {
        note: "Only the allocator creates offers. Accept or decline them.",
        ..immutable("Offer", "")
    },
    SpecChangeRule {
        note: "Delete the revocation, and create another.",
        ..immutable("Revocation", "")
    },
];

/// Returns the task spec fields whose change replaces the running process.
pub fn restarting_fields() -> impl Iterator<Item = &'static str> {
    let shaping = CHANGES
        .iter()
        .filter(|change| change.kind == "Task" && change.running == Effect::Replaced);
    shaping.map(|change| change.field)
}

const fn tolerations(kind: &'static str) -> SpecChangeRule {
    let note = "Outstanding offers are withdrawn. A task that no longer tolerates a `NoExecute` taint is evicted.";
    future_only(kind, "tolerations", note)
}

/// The note for fields that affect offers.
const OFFERS_WITHDRAWN_NOTE: &str =
    "Outstanding offers are withdrawn and made again with the new settings.";

const RESERVATION_TASK_NOTE: &str = "Tasks that run in the reservation keep running.";

#[cfg(test)]
mod tests;
