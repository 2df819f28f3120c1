//! Prepares the pool of each Mesos role that a framework still uses under a simplified name.
//!
//! Builds up to commit cc235a3 wrote a role in lower case and with dashes, so `Team_A` and `team-a` shared
//! the pool `team-a`. Releases up to 0.5.0 kept that for the pools that existed then. At its next
//! subscription such a framework gets its role's own pool, and its tasks stay where they are.
//!
//! The new pool has the settings of the old one, without the guarantees, which would count twice. If no
//! other role and no other framework uses the old pool, its reservations and volumes move too. The
//! framework would otherwise lose its data.

use bytes::Bytes;
use serde_json::{Value, json};
use stoa_manifests::kinds::{API_VERSION, GROUP};
use stoa_mesos_types::message::FrameworkInfo;
use stoa_mesos_types::names;
use stoa_objects::status::StatusError;
use stoa_objects::{keys, metadata, object};

use super::{Step, keys_of};
use crate::staged_txn::StagedTxn;
use crate::write::WriteContext;

pub(super) const STEP: Step = Step {
    name: "pools of Mesos roles",
    runs_on_copies: false,
    keys: |view| keys_of(view, GROUP, "frameworks"),
    migrate,
};

fn migrate(
    staged: &mut StagedTxn,
    context: &mut WriteContext<'_>,
    key: &Bytes,
) -> Result<(), StatusError> {
    let Some(framework) = staged.read(key) else {
        return Ok(());
    };
    for role in roles(&framework) {
        let Ok(pool) = names::pool(&role) else {
            continue;
        };
        let old = simplified(&role);
        if !uses_pool(&framework, &old) || uses_pool(&framework, &pool) {
            continue;
        }

        tracing::warn!(role, old, pool, "a Mesos role gets a pool of its own");
        let ancestors = role.match_indices('/').map(|(at, _)| &role[..at]);
        for level in ancestors.chain([role.as_str()]) {
            copy_pool(staged, context, level);
        }
        if is_only_user(staged, &role) {
            move_resources(staged, &role, &pool);
        }
    }
    Ok(())
}

fn simplified(role: &str) -> String {
    let simplify = |c: char| match c {
        '/' | '.' => '.',
        c if c.is_ascii_alphanumeric() => c.to_ascii_lowercase(),
        _ => '-',
    };
    role.chars().map(simplify).collect()
}

fn roles(framework: &Value) -> Vec<String> {
    let info = FrameworkInfo::from(framework["spec"]["mesos"].clone());
    if info.roles.is_empty() {
        Vec::from_iter(info.role)
    } else {
        info.roles
    }
}

fn uses_pool(framework: &Value, pool: &str) -> bool {
    let spec = &framework["spec"];
    let mut others = spec["pools"].as_array().into_iter().flatten();
    let has_pool = spec["pool"] == pool || others.any(|other| other == pool);
    has_pool && framework["status"]["endedAt"].is_null()
}

fn copy_pool(staged: &mut StagedTxn, context: &mut WriteContext<'_>, role: &str) {
    let key = |name: &str| keys::object(GROUP, "resourcepools", None, name);
    let Ok(name) = names::pool(role) else {
        return;
    };
    if staged.read(&key(&name)).is_some() {
        return;
    }
    let Some(old) = staged.read(&key(&simplified(role))) else {
        return;
    };

    let mut pool = json!({
        "apiVersion": API_VERSION, "kind": "ResourcePool", "spec": old["spec"],
        "metadata": {
            "name": name, "uid": context.ids.uid(), "generation": 1,
            "creationTimestamp": metadata::format_time(context.now),
        },
    });
    if let Some(Value::Object(quota)) = pool.pointer_mut("/spec/quota") {
        quota.remove("guarantees");
    }
    staged.put(&key(&name), pool);
}

/// Whether each framework that uses the old pool does so for this role alone.
fn is_only_user(staged: &StagedTxn, role: &str) -> bool {
    let old = simplified(role);
    if old == names::DEFAULT_POOL {
        return false;
    }
    let all = staged.list(&keys::resource_prefix(GROUP, "frameworks"));
    let frameworks = all.iter().map(object::decode);
    let mut users = frameworks.filter(|framework| uses_pool(framework, &old));
    users.all(|framework| {
        let mut spellings = roles(&framework);
        spellings.retain(|other| simplified(other) == old);
        spellings == [role]
    })
}

fn move_resources(staged: &mut StagedTxn, role: &str, pool: &str) {
    let old = simplified(role);
    let mut moving = Vec::new();
    for plural in ["reservations", "volumes"] {
        for key in keys_of(staged.view(), GROUP, plural) {
            let stored = staged.peek::<Value>(&key);
            if stored.is_some_and(|stored| stored["spec"]["pool"] == old) {
                moving.extend(staged.read(&key).map(|stored| (key, Value::clone(&stored))));
            }
        }
    }
    // A refined reservation must stay below the pool of its parent.
    if moving
        .iter()
        .any(|(_, stored)| !stored["spec"]["from"].is_null())
    {
        return;
    }

    for (key, mut moved) in moving {
        moved["spec"]["pool"] = pool.into();
        if let Some(mesos) = moved["spec"].get_mut("mesos") {
            respell(mesos, &names::role(&old), role);
        }
        staged.put(&key, moved);
    }
}

/// Replaces a role throughout a Mesos message.
fn respell(message: &mut Value, old: &str, new: &str) {
    if let Value::Array(items) = message {
        for item in items {
            respell(item, old, new);
        }
    } else if let Value::Object(fields) = message {
        for (name, value) in fields {
            if name == "role" && *value == old {
                *value = new.into();
            } else {
                respell(value, old, new);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::migrations::testing::TestStore;

    const OWN_POOL: &str = "team-a--krswc3k7ie";

    fn stored(kind: &str, name: &str, spec: &Value) -> Value {
        let mut object = json!({"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name}, "spec": spec});
        if kind != "ResourcePool" {
            object["metadata"]["namespace"] = "n".into();
        }
        object
    }

    fn migrated(frameworks: &[Value]) -> TestStore {
        let quota = json!({"guarantees": {"cpus": "1"}, "limits": {"cpus": "2"}});
        let stack = json!([{"role": "team-a", "principal": "p"}]);
        let volume = json!({"pool": "team-a", "agent": "a1", "size": "1Gi", "mesos": {"reservations": stack}});
        let mut objects = vec![
            stored(
                "ResourcePool",
                "team-a",
                &json!({"weight": 2, "quota": quota}),
            ),
            stored(
                "Reservation",
                "r",
                &json!({"pool": "team-a", "mesos": stack}),
            ),
            stored("Volume", "v", &volume),
        ];
        for (number, spec) in frameworks.iter().enumerate() {
            objects.push(stored("Framework", &format!("f{number}"), spec));
        }
        let mut store = TestStore::with(&objects);
        store.migrate(&STEP);
        store
    }

    fn framework(role: &str) -> Value {
        json!({"pool": "team-a", "mesos": {"role": role}})
    }

    #[test]
    fn the_only_role_of_a_pool_keeps_its_limits_reservations_and_volumes() {
        let store = migrated(&[framework("Team_A"), framework("Team_A")]);

        let pool = store.get("ResourcePool", "", OWN_POOL);
        assert_eq!(
            pool["spec"],
            json!({"weight": 2, "quota": {"limits": {"cpus": "2"}}})
        );
        let stack = json!([{"role": "Team_A", "principal": "p"}]);
        let reservation = store.get("Reservation", "n", "r");
        assert_eq!(
            reservation["spec"],
            json!({"pool": OWN_POOL, "mesos": stack})
        );
        let volume = store.get("Volume", "n", "v");
        assert_eq!(volume["spec"]["pool"], OWN_POOL);
        assert_eq!(volume["spec"]["mesos"]["reservations"], stack);
    }

    #[test]
    fn the_resources_of_a_shared_pool_stay() {
        for other in [framework("team-a"), json!({"pool": "team-a"})] {
            let store = migrated(&[framework("Team_A"), other]);

            assert!(store.get("ResourcePool", "", OWN_POOL).is_object());
            assert_eq!(store.get("Volume", "n", "v")["spec"]["pool"], "team-a");
        }
    }

    #[test]
    fn a_framework_that_has_changed_its_role_takes_nothing_along() {
        let changed =
            json!({"pool": "team-a", "pools": [OWN_POOL], "mesos": {"roles": ["Team_A"]}});

        let store = migrated(&[changed]);

        assert!(store.get("ResourcePool", "", OWN_POOL).is_null());
        assert_eq!(store.get("Volume", "n", "v")["spec"]["pool"], "team-a");
    }
}
