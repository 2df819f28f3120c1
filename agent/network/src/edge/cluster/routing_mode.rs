//! The routing that the agent publishes: the operator's choice, or VXLAN once the probes have shown
//! that it is needed. A file keeps that result, so that a restart causes no second outage.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use stoa_manifests::kinds::pod_network::PodRouting;
use stoa_runtime::edge::files::write_marker;
use tracing::{info, warn};

#[derive(Debug)]
pub(super) struct RoutingMode {
    chosen: PodRouting,
    file: PathBuf,
    needs_vxlan: AtomicBool,
}

impl RoutingMode {
    pub(super) fn open(networks: &Path, chosen: PodRouting) -> Self {
        let file = networks.join("needs-vxlan");
        Self {
            chosen,
            needs_vxlan: file.exists().into(),
            file,
        }
    }

    pub(super) fn get(&self) -> PodRouting {
        if self.chosen == PodRouting::Auto && self.needs_vxlan.load(Ordering::Relaxed) {
            PodRouting::Vxlan
        } else {
            self.chosen
        }
    }

    /// Changes to VXLAN. It blocks.
    pub(super) fn fall_back(&self) {
        if self.needs_vxlan.swap(true, Ordering::Relaxed) {
            return;
        }
        info!("direct routes do not carry the packets of Pods, but VXLAN does; changing to VXLAN");
        if let Err(error) = write_marker(&self.file, "true") {
            warn!(%error, "cannot write {}", self.file.display());
        }
    }
}
