//! Frees the space of shrunk volumes. Releases up to 0.4.0 kept it allocated in their images.

use std::io;

use stoa_runtime::edge::files::data_dir::AgentDataDir;
use tracing::warn;

use super::{Step, list_dir};
use crate::edge::volume::release_kept_space;

pub(super) const STEP: Step = Step {
    name: "shrunk volumes",
    migrate,
};

fn migrate(data_dir: &AgentDataDir) -> io::Result<()> {
    for volume in list_dir(&data_dir.persistent_volumes())? {
        // A volume that keeps its space works, and a damaged one must not stop the agent.
        if volume.extension().is_none()
            && let Err(error) = release_kept_space(&volume)
        {
            warn!(volume = %volume.display(), %error, "cannot free the space of a shrunk volume");
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use stoa_manifests::kinds::{VolumeObject, VolumeSpec};

    use super::super::testing::OldDataDir;
    use super::*;

    /// A real image needs root: see `a_shrunk_volume_frees_its_space_and_still_owns_the_rest`.
    #[test]
    fn a_damaged_image_is_left_alone() {
        let old = OldDataDir::new();
        let record = json!({
            "volume": "d/v", "bytes": 4 << 20, "object": VolumeObject::new("v", VolumeSpec::default()),
            "backing": {"image": {"imageBytes": 64 << 20, "emptyBytes": 24_576}},
        });
        old.write("persistent/u/volume.json", &record);
        old.write("persistent/u/image", "no file system");
        old.migrate(&STEP);

        let image = std::fs::read(old.root().join("persistent/u/image")).unwrap();
        assert_eq!(image, b"no file system");
    }
}
