//! Detects a restore, and decides which agents the restored cluster believes.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{MicroTime, ObjectMeta};
use stoa_manifests::kinds::agent_group::{AgentGroupSpec, HostProvisioning, HostState};
use stoa_manifests::kinds::recovery::{
    RECOVERY_STATE_NAME, RecoveryState, RecoveryStateSpec, RecoveryStatus, RestoreProgress,
};
use stoa_manifests::kinds::{Agent, AgentGroup};
use stoa_store::backup::LostPeriod;

use super::key_of;
use crate::staged_txn::StagedTxn;
use crate::verbs::paired::{new_metadata, put, read};
use crate::write::WriteContext;

/// How long after a restore an agent that the snapshot does not know is believed. A host that joins later
/// must not be able to claim a workload's Pod, and with it its Secrets.
const UNKNOWN_AGENT_WINDOW: SignedDuration = SignedDuration::from_hours(24);

/// Records the id of the cluster, and a restore if the state is another cluster's. A leader does this before
/// its controllers start. Returns the recovery state.
pub fn ensure_recorded(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    cluster: &str,
) -> RecoveryStatus {
    let key = key_of::<RecoveryState>(None, RECOVERY_STATE_NAME);
    let stored = staged.peek::<RecoveryState>(&key);
    let mut status = stored.and_then(|state| state.status).unwrap_or_default();
    let is_restored = match status.cluster.replace(cluster.to_owned()) {
        Some(before) if before == cluster => return status,
        Some(_) => true,
        None => false,
    };
    status.restore = is_restored.then_some(RestoreProgress {
        at: MicroTime(context.now),
        first_heartbeat_at: None,
        resumed_at: None,
    });
    let (metadata, mut spec) = match read::<RecoveryState>(staged, &key) {
        Some(state) => (state.metadata, state.spec),
        None => (
            new_metadata(context, None, RECOVERY_STATE_NAME),
            RecoveryStateSpec::default(),
        ),
    };
    // Any credential may have been revoked or deleted in the time that was lost.
    if is_restored && let Some(lost) = LostPeriod::read(staged.view()) {
        let until = Timestamp::from_millisecond(lost.until_ms.cast_signed());
        spec.hold_credentials_before = Some(MicroTime(until.unwrap_or(context.now)));
    }
    let state = RecoveryState {
        metadata,
        spec,
        status: Some(status.clone()),
    };
    put(staged, &key, &state);
    status
}

/// Returns the restore, if the cluster believes what this agent reports of the time before it. It does so
/// for one inventory.
pub(super) fn open_to(
    recovery: RecoveryStatus,
    agent: &Agent,
    now: Timestamp,
) -> Option<RestoreProgress> {
    let reported_to = agent
        .status
        .as_ref()
        .and_then(|status| status.cluster.as_ref());
    recovery.restore.filter(|restore| match reported_to {
        Some(_) => reported_to != recovery.cluster.as_ref(),
        None => now.duration_since(restore.at.0) < UNKNOWN_AGENT_WINDOW,
    })
}

/// Readmits a host that joined an AgentGroup after the snapshot was taken, and holds it. Its Agent gets the
/// taints of its group, or a cordon if the group is unknown too.
pub fn readmit_host(staged: &mut StagedTxn, context: &mut WriteContext<'_>, name: &str) {
    let key = key_of::<Agent>(None, name);
    let present = read::<Agent>(staged, &key);
    if present.as_ref().is_some_and(Agent::has_registered) {
        return;
    }
    let group = name.rsplit_once('-').map_or(name, |(group, _)| group);
    let mut agent = present.unwrap_or_else(|| {
        let known = staged.peek::<AgentGroup>(&key_of::<AgentGroup>(None, group));
        let is_unknown = known.is_none();
        let group = known.unwrap_or_else(|| AgentGroup::new(group, AgentGroupSpec::default()));
        let mut agent = group.new_agent(name);
        agent.spec.unschedulable = is_unknown;
        agent.metadata = ObjectMeta {
            labels: agent.metadata.labels,
            finalizers: agent.metadata.finalizers,
            ..new_metadata(context, None, name)
        };
        agent
    });
    // Otherwise the provisioner would start it again.
    agent.status.get_or_insert_default().provisioning = Some(HostProvisioning {
        state: HostState::Started,
        ..HostProvisioning::default()
    });
    stoa_manifests::restore::hold(&mut agent.metadata);
    put(staged, &key, &agent);
}
