//! The process that holds the namespaces. It serves one request per line of its input, and exits at
//! the end of that input.

use std::error::Error;
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};
use stoa_agent::ResetVolumes;

/// What needs root of the namespaces.
#[derive(Debug, Serialize, Deserialize)]
pub(in crate::up) enum HolderRequest {
    /// Creates the namespaces.
    Unshare,
    /// Prepares and checks them, once they have ID maps.
    Prepare,
    /// Resets the agent of this directory, and keeps its volumes.
    Reset(OsString),
    /// Removes this directory.
    Remove(OsString),
}

impl HolderRequest {
    /// Does it in this process.
    pub(in crate::up) fn perform(&self) -> Result<(), String> {
        let with = |what: &str, error: &(dyn Error + 'static)| {
            format!("{what}: {}", stoa_client::error_chain(error))
        };
        match self {
            Self::Unshare => stoa_agent::rootless::unshare()
                .map_err(|e| with("cannot create a user namespace", &e)),
            Self::Prepare => {
                let features = stoa_agent::host_features();
                if !(features.mounts && features.overlay) {
                    return Err("a user namespace cannot mount overlayfs here, which needs Linux 5.12 or newer".to_owned());
                }
                stoa_agent::prepare_bridge_namespace()
                    .map_err(|e| with("cannot set up a network namespace", &e))
            }
            Self::Reset(dir) => stoa_agent::reset(Path::new(dir), ResetVolumes::Keep)
                .map_err(|e| stoa_client::error_chain(&e)),
            Self::Remove(dir) => stoa_agent::remove_tree(Path::new(dir)).map_err(|e| e.to_string()),
        }
    }
}

pub(super) fn serve() -> io::Result<()> {
    for line in io::stdin().lines() {
        let request: HolderRequest =
            stoa_manifests::codec::from_str(&line?).map_err(io::Error::other)?;
        writeln!(
            io::stdout(),
            "{}",
            serde_json::to_string(&request.perform())?
        )?;
    }
    Ok(())
}
