//! Adds the Volume to each `volume.json`. Releases up to 0.2.0 recorded only its name. The agent
//! replaces this stand-in when it sees the real Volume.

use std::{fs, io};

use serde_json::{Map, Value};
use stoa_manifests::kinds::{VolumeObject, VolumeSpec};
use stoa_runtime::edge::files::data_dir::AgentDataDir;
use stoa_runtime::edge::files::write_atomic;

use super::{Step, list_dir};

pub(super) const STEP: Step = Step {
    name: "volume records",
    migrate,
};

fn migrate(data_dir: &AgentDataDir) -> io::Result<()> {
    for volume in list_dir(&data_dir.persistent_volumes())? {
        let path = volume.join("volume.json");
        if path.is_file()
            && let Some(record) = with_object(&fs::read(&path)?)
        {
            write_atomic(&path, &serde_json::to_vec(&record)?)?;
        }
    }
    Ok(())
}

/// Returns `None` if the record has its object, or is corrupt.
fn with_object(json: &[u8]) -> Option<Map<String, Value>> {
    let mut record: Map<String, Value> = serde_json::from_slice(json).ok()?;
    if record.contains_key("object") {
        return None;
    }
    let (namespace, name) = record.get("volume")?.as_str()?.split_once('/')?;
    let mut object = VolumeObject::new(name, VolumeSpec::default());
    object.metadata.namespace = Some(namespace.to_owned());
    stoa_mesos_types::names::DEFAULT_POOL.clone_into(&mut object.spec.pool);
    record.insert("object".to_owned(), serde_json::to_value(object).ok()?);
    Some(record)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::testing::OldDataDir;
    use super::*;
    use crate::volume::persistent::{PersistentRecord, full_name};

    #[test]
    fn a_record_gets_a_volume_of_its_name() {
        let old = OldDataDir::new();
        let backing = json!({"image": {"imageBytes": 17_301_504, "emptyBytes": 24_576}});
        let record = json!({"volume": "kube-system/pvc-1", "bytes": 8 << 20, "backing": backing});
        old.write("persistent/u/volume.json", &record);
        old.write("persistent/corrupt/volume.json", "{");
        old.migrate(&STEP);

        let json = fs::read(old.root().join("persistent/u/volume.json")).unwrap();
        let record: PersistentRecord = stoa_manifests::codec::from_slice(&json).unwrap();
        assert_eq!(full_name(&record.object), "kube-system/pvc-1");
        assert_eq!(record.bytes, 8 << 20);
    }
}
