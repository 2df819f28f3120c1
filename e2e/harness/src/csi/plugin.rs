//! A CSI plugin in the test's own process, which injects a fault into the first attempt at each call.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stoa_csi::message::{self, CapabilitiesResponse, CapabilityType, CsiCall, CsiCapability};
use stoa_csi::{GrpcRequest, GrpcResponse, Status, unary};
use tokio::sync::{mpsc, oneshot};

use super::CsiFault;
use super::storage::{StorageResult, TestStorage};
use crate::TestResult;

pub(super) const DRIVER: &str = "test.csi.stoa.dev";

/// A request to kill and restart an agent, or with `None` the leader. The sender is dropped after
/// the kill.
pub(super) type KillRequest = (Option<String>, oneshot::Sender<()>);

/// What all instances of the plugin share.
#[derive(Debug)]
pub(super) struct TestPlugin {
    state: Mutex<TestPluginState>,
    kills: mpsc::Sender<KillRequest>,
}

#[derive(Debug, Default)]
pub(super) struct TestPluginState {
    pub(super) storage: TestStorage,
    /// The fault for the calls of each volume.
    pub(super) faults: BTreeMap<String, CsiFault>,
    /// The calls that had their fault: volume, method and node.
    pub(super) injected: BTreeSet<(String, &'static str, String)>,
    /// If true, CreateVolume takes effect and fails.
    pub(super) hides_new_volumes: bool,
}

/// The plugin on one agent.
#[derive(Clone, Debug)]
struct PluginInstance {
    plugin: Arc<TestPlugin>,
    agent: String,
    has_controller: bool,
}

impl TestPlugin {
    pub(super) fn new(dir: &Path, kills: mpsc::Sender<KillRequest>) -> TestResult<Arc<Self>> {
        let mut state = TestPluginState::default();
        state.storage.dir = dir.join("csi-storage");
        fs::create_dir(&state.storage.dir)?;
        Ok(Arc::new(Self {
            state: Mutex::new(state),
            kills,
        }))
    }

    pub(super) fn state(&self) -> MutexGuard<'_, TestPluginState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Serves `csi.sock` in `dir` for as long as the runtime lasts.
    pub(super) fn serve(
        self: &Arc<Self>,
        dir: &Path,
        agent: &str,
        has_controller: bool,
    ) -> TestResult<()> {
        let listener = stoa_csi::listen(&dir.join("csi.sock"))?;
        let instance = PluginInstance {
            plugin: Arc::clone(self),
            agent: agent.to_owned(),
            has_controller,
        };
        tokio::spawn(stoa_csi::serve(listener, move |request| {
            let instance = instance.clone();
            async move { Box::pin(instance.route(request)).await }
        }));
        Ok(())
    }
}

impl PluginInstance {
    async fn route(&self, request: GrpcRequest) -> GrpcResponse {
        use message::*;
        macro_rules! route {
            ($($call:ident.$id:ident => $handler:ident,)*) => {$(
                if request.uri().path() == $call::PATH {
                    let handle = |call: $call| self.perform(call.$id.clone(), call, TestStorage::$handler);
                    return unary::<$call, _>(request, handle).await;
                }
            )*};
        }
        if request.uri().path().starts_with("/csi.v1.Controller/") && !self.has_controller {
            return Status::unimplemented("this is a node plugin").into_http();
        }
        route! {
            CreateVolumeRequest.name => create,
            DeleteVolumeRequest.volume_id => delete,
            ControllerPublishVolumeRequest.volume_id => attach,
            ControllerUnpublishVolumeRequest.volume_id => detach,
            ControllerExpandVolumeRequest.volume_id => expand,
            NodeStageVolumeRequest.volume_id => stage,
            NodeUnstageVolumeRequest.volume_id => unstage,
            NodePublishVolumeRequest.volume_id => publish,
            NodeUnpublishVolumeRequest.volume_id => unpublish,
            NodeExpandVolumeRequest.volume_id => expand_on_node,
        }
        self.describe(request).await
    }

    async fn describe(&self, request: GrpcRequest) -> GrpcResponse {
        use message::*;
        match request.uri().path() {
            ProbeRequest::PATH => reply::<ProbeRequest>(request, ProbeResponse::default()).await,
            GetPluginInfoRequest::PATH => {
                let name = DRIVER.to_owned();
                reply::<GetPluginInfoRequest>(request, GetPluginInfoResponse { name }).await
            }
            GetPluginCapabilitiesRequest::PATH => {
                reply::<GetPluginCapabilitiesRequest>(request, capabilities(&[CONTROLLER_SERVICE]))
                    .await
            }
            ControllerGetCapabilitiesRequest::PATH => {
                let all = [
                    CREATE_DELETE_VOLUME,
                    PUBLISH_UNPUBLISH_VOLUME,
                    CONTROLLER_EXPAND_VOLUME,
                ];
                reply::<ControllerGetCapabilitiesRequest>(request, capabilities(&all)).await
            }
            NodeGetCapabilitiesRequest::PATH => {
                let all = [STAGE_UNSTAGE_VOLUME, GET_VOLUME_STATS, NODE_EXPAND_VOLUME];
                reply::<NodeGetCapabilitiesRequest>(request, capabilities(&all)).await
            }
            NodeGetVolumeStatsRequest::PATH => {
                // Every volume has used up its inodes.
                let usage = vec![CsiVolumeUsage {
                    available: 0,
                    total: 100,
                    used: 100,
                    unit: UNIT_INODES,
                }];
                let stats = NodeGetVolumeStatsResponse { usage };
                reply::<NodeGetVolumeStatsRequest>(request, stats).await
            }
            NodeGetInfoRequest::PATH => {
                let segments = [(format!("{DRIVER}/zone"), "z1".to_owned())].into();
                let info = NodeGetInfoResponse {
                    node_id: node_id(&self.agent),
                    max_volumes_per_node: 0,
                    accessible_topology: Some(CsiTopology { segments }),
                };
                reply::<NodeGetInfoRequest>(request, info).await
            }
            _ => Status::unimplemented("no such method").into_http(),
        }
    }

    async fn perform<C: CsiCall>(
        &self,
        volume: String,
        call: C,
        handler: fn(&mut TestStorage, &str, &C) -> StorageResult<C::Response>,
    ) -> Result<C::Response, Status> {
        let fault = {
            let mut state = self.plugin.state();
            let (fault, key) = (
                state.faults.get(&volume).copied(),
                (volume.clone(), C::METHOD, self.agent.clone()),
            );
            fault.filter(|_| state.injected.insert(key))
        };
        if let Some(
            fault @ (CsiFault::Fail | CsiFault::KillAgentBefore | CsiFault::KillLeaderBefore),
        ) = fault
        {
            self.kill(fault).await;
            return Err(Status::unavailable("injected before the effect"));
        }
        let response = {
            let mut state = self.plugin.state();
            let response = handler(&mut state.storage, &node_id(&self.agent), &call);
            let violation = response.as_ref().err();
            let violation = violation
                .map(|text| format!("{} of {volume} on {}: {text}", C::METHOD, self.agent));
            state.storage.violations.extend(violation);
            if state.hides_new_volumes && C::METHOD == "CreateVolume" {
                return Err(Status::internal("injected until the claim is deleted"));
            }
            response.map_err(Status::failed_precondition)
        };
        match fault {
            Some(CsiFault::FailAfter) => return Err(Status::internal("injected after the effect")),
            Some(CsiFault::Hang) => std::future::pending().await,
            Some(fault) => self.kill(fault).await,
            None => {}
        }
        response
    }

    /// Waits until the victim of a fault is dead.
    async fn kill(&self, fault: CsiFault) {
        let victim = match fault {
            CsiFault::KillAgentBefore | CsiFault::KillAgentAfter => Some(self.agent.clone()),
            CsiFault::KillLeaderBefore | CsiFault::KillLeaderAfter => None,
            CsiFault::Fail | CsiFault::FailAfter | CsiFault::Hang => return,
        };
        let (done, is_dead) = oneshot::channel();
        _ = self.plugin.kills.send((victim, done)).await;
        _ = is_dead.await;
    }
}

/// Returns the plugin's name for an agent's host, which must not be confused with the agent's.
pub(super) fn node_id(agent: &str) -> String {
    format!("node-{agent}")
}

fn capabilities(values: &[i32]) -> CapabilitiesResponse {
    let all = values.iter().map(|&value| CsiCapability {
        service: Some(CapabilityType { value }),
        volume_expansion: None,
    });
    CapabilitiesResponse {
        capabilities: all.collect(),
    }
}

async fn reply<C: CsiCall>(request: GrpcRequest, response: C::Response) -> GrpcResponse {
    unary::<C, _>(request, |_| std::future::ready(Ok(response))).await
}
