//! Derives the registry of served resources from the built-in kinds, Stoa's own kinds, and every
//! CRD in the store.

use std::collections::BTreeSet;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use serde_json::Value;
use stoa_manifests::codec;
use stoa_store::KvItem;

use crate::derived::{Derive, KeyRevision};
use crate::keys;
use crate::object;
use crate::registry::builtin::{CRD_GROUP, CRD_PLURAL};
use crate::registry::{ResourceDescriptor, ResourceRegistry, builtin, definition};

/// The descriptors of one CRD's served versions.
type ServedVersions = Vec<Arc<ResourceDescriptor>>;

impl Derive for ResourceRegistry {
    type Part = ServedVersions;

    fn prefix() -> Bytes {
        keys::resource_prefix(CRD_GROUP, CRD_PLURAL)
    }

    fn part(item: &KvItem) -> ServedVersions {
        describe(&object::decode(item), Some(item.mod_revision))
    }

    /// Orders built-in kinds first, then Stoa's kinds, then all others by group.
    fn whole(definitions: &[(KeyRevision, Arc<ServedVersions>)]) -> Self {
        let versions = definitions.iter().flat_map(|(_, versions)| &**versions);
        let stored: ServedVersions = versions.cloned().collect();
        let is_ours = |it: &ResourceDescriptor| it.group == stoa_manifests::kinds::GROUP;
        let present = stored.iter().filter(|it| is_ours(it));
        let present: BTreeSet<&str> = present.map(|it| it.plural.as_str()).collect();
        // Stoa's own kinds are served even before their CRDs are stored.
        let missing = stoa_kinds()
            .iter()
            .filter(|it| !present.contains(&*it.plural));
        let mut defined: ServedVersions = missing.chain(&stored).cloned().collect();
        defined.sort_by(|a, b| (!is_ours(a), &a.group).cmp(&(!is_ours(b), &b.group)));
        let mut hasher = DefaultHasher::new();
        for (mark, _) in definitions {
            mark.hash(&mut hasher);
        }
        let ordered = [builtin::descriptors(), &defined].concat();
        Self::new(ordered, hasher.finish())
    }
}

/// Returns the registry before any CRD is stored: the built-in kinds and Stoa's own.
#[must_use]
pub fn initial() -> ResourceRegistry {
    ResourceRegistry::whole(&[])
}

fn describe(definition: &Value, defined_at: Option<u64>) -> ServedVersions {
    let found = definition::descriptors(definition, defined_at).into_iter();
    found.map(Arc::new).collect()
}

/// Returns the descriptors of Stoa's own kinds, whose schemas are generated only once.
pub fn stoa_kinds() -> &'static [Arc<ResourceDescriptor>] {
    static STOA_KINDS: OnceLock<ServedVersions> = OnceLock::new();
    STOA_KINDS.get_or_init(|| {
        let parse = |text| codec::from_str::<Value>(text).expect("a definition is JSON");
        let values = stoa_manifests::kinds::definition_texts().map(parse);
        values.flat_map(|value| describe(&value, None)).collect()
    })
}
