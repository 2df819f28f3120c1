//! `Reason`: what kind of fact a finding states. Code and API clients decide by it, so that they
//! need not read the sentence.

use serde::Serialize;

/// The kind of a finding. Many kinds only give context. Whether an object has a fault is decided by
/// the crate `health`, and not by these.
///
/// The names appear in responses. Add variants freely, but do not rename one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) enum Reason {
    // Any object.
    /// The object has no phase, so the finding only names it.
    Exists,
    State,
    NoStatus,
    StatusMessage,
    Condition,
    WarningEvent,
    /// A setting that helps to understand the state.
    Configuration,
    OwnedObjects,
    ObjectMissing,
    /// Another object has the name, port or host.
    NameConflict,
    Deleting,
    Finalizer,

    // The explanation itself.
    /// The summary of an entry in the list of problems.
    Problem,
    Advice,
    /// Counts what is not shown.
    Omitted,
    /// A request has failed, often for lack of permission.
    Unreadable,
    NotChecked,

    // Scheduling.
    TaskState,
    UnmetDependency,
    NotScheduled,
    PlacementRefused,
    SchedulerNote,
    WaitsFor,
    ExpectedStart,
    QueuePosition,
    Usage,
    Share,
    Price,
    Budget,
    Reserved,
    Backoff,

    // External frameworks.
    SchedulerLost,
    /// What happens to the tasks of a lost scheduler.
    Failover,
    Demand,
    OutstandingOffers,
    PastOffer,
    GpuCapabilityMissing,
    GpuFailing,

    // Workloads and autoscalers.
    WorkloadState,
    Suspended,
    NoNodes,
    RolloutBlocked,
    InvalidSchedule,
    LastRun,
    LastRunFailed,
    RunMissed,
    RunBlocked,
    RunInterrupted,
    Metric,
    /// A container has no resource request, so it has no utilisation.
    RequestMissing,

    // Pods, containers and probes.
    PodFailed,
    PodNotReady,
    ContainerWaiting,
    ContainerFailed,
    ContainerNotReady,
    ContainerRestarted,
    InitContainerRunning,
    SidecarRunning,
    OutOfMemory,
    RestartedAfterSuccess,
    RestartedByProbe,
    ProbeTimeout,
    CpuThrottled,
    /// A container has variables from before their Secret changed.
    VariablesOutdated,
    ProbePathMissing,
    ProbePortClosed,
    HealthCheckFails,
    ImageMisspelt,

    // A program's errors, and their causes.
    /// A line that the program has written.
    Log,
    ErrorsLogged,
    CommandMissing,
    FileMissing,
    NotExecutable,
    ReadOnlyPath,
    VolumeFull,
    /// The kernel refuses a call to the container's user.
    DeniedToUser,
    CapabilityDropped,
    /// The API refuses a request of the Pod's ServiceAccount.
    PermissionMissing,
    TokenNotMounted,
    VariableMisspelt,
    ServiceLinkVariable,
    SecretEndsWithNewline,
    PortTaken,
    NothingOnLocalhost,
    HostUnresolved,
    NoClusterDns,
    AwaitedHost,
    ConnectionFails,

    // Services and Ingresses.
    /// Where it is served.
    Address,
    NoAddress,
    NoEndpoints,
    NoSelector,
    SelectedTasks,
    SelectorUnmatched,
    SelectorTooWide,
    NearestLabels,
    TargetPortMissing,
    ServicePortMissing,
    NotListening,
    LoopbackOnly,
    BlockedByPolicy,
    /// An agent reports that it cannot serve it.
    Outage,
    IngressClosed,
    NoIngressController,
    AnnotationNotHonoured,
    BackendUsesTls,

    // Storage.
    AwaitsBinding,
    NotProvisioned,
    VolumeMismatch,
    VolumeAffinity,
    VolumePurpose,
    ClaimUsers,
    DataMissing,
    AwaitsImport,
    Reclaim,

    // Agents.
    AgentUnreachable,
    AgentUnschedulable,
    AgentTainted,
    Maintenance,
    HostState,
    /// Its host has no account for a task's submitter.
    AccountMissing,
    NotEnforced,
    /// Its agent has removed files of a run, because the disk was full.
    FilesRemoved,

    // Servers and recovery.
    ServerUnhealthy,
    ClientOverload,
    DiskLow,
    SnapshotFailed,
    StoreQuotaFull,
    QuotaNearlyFull,
    /// A certificate or a token ends soon or has ended, or a server's clock keeps it from issuing any.
    CredentialEnds,
    DrainBlocked,
    WebhookUnavailable,
    /// After an outage, the cluster postpones actions such as replacing unreachable agents' tasks.
    RecoveryHold,
    /// Placement or some objects are paused, because the cluster was restored from a snapshot.
    RestoreHold,
    /// When the last recovery hold ended, and what had caused it.
    PastHold,
}
