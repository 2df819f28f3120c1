//! Keeps the kubelet's port closed on agents that joined before release 0.5.0, because an upgrade
//! must not expose a host further. Release 0.5.0 marked the other agents instead.

use std::fs::{self, File};
use std::io;

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::sync_dir;

use super::Step;
use crate::edge::http::kubelet_port::CLOSED_MARKER;

pub(super) const STEP: Step = Step {
    name: "kubelet port",
    migrate,
};

/// It stays, because a repetition of this step would close the port without it.
const OPEN_MARKER: &str = "opens-kubelet-port";

fn migrate(data_dir: &AgentDataDir) -> io::Result<()> {
    let root = data_dir.root();
    let has_joined = fs::exists(data_dir.pki().join("agent.crt"))?;
    if !has_joined || fs::exists(root.join(OPEN_MARKER))? {
        return Ok(());
    }
    File::create(root.join(CLOSED_MARKER))?;
    sync_dir(root)
}

#[cfg(test)]
mod tests {
    use super::super::testing::OldDataDir;
    use super::*;

    #[test]
    fn the_port_stays_as_it_was() {
        for (files, is_closed) in [
            (&["pki/agent.crt"][..], true),
            (&["pki/agent.crt", OPEN_MARKER][..], false),
            (&[][..], false),
        ] {
            let old = OldDataDir::new();
            for file in files {
                old.write(file, "");
            }
            old.migrate(&STEP);
            let marker = old.root().join(CLOSED_MARKER);
            assert_eq!(marker.exists(), is_closed, "{files:?}");
        }
    }
}
