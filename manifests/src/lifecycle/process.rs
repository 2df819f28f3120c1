//! Detects spec changes that require a task's process to be restarted.

use std::collections::BTreeMap;

use serde_json::to_string;

use super::is_evicted;
use super::migrations::is_from_spec;
use crate::kinds::{Process, TaskSpec, TaskStatus, Uri};
use crate::resources::ResourceList;

/// Returns `status.process` for a run that is being bound. `before` is the task's previous status.
#[must_use]
pub fn process_at_bind(spec: &TaskSpec, before: &TaskStatus) -> Process {
    let since = match &before.process {
        Some(process) if is_from_spec(process, spec) => process.since,
        Some(_) | None => before.attempt,
    };
    Process {
        digest: digest(spec),
        resources: spec.resources.clone(),
        after: spec.after.clone(),
        account: spec.host_account().map(str::to_owned),
        variables_of: spec.sealed_variables().map(|sealed| sealed.user.clone()),
        since,
        ..Process::default()
    }
}

/// Returns a `status.process` that forces a restart although the spec's digest is unchanged, for
/// example because the agent may no longer run the task or a kill was undone. The charged resources
/// stay the same.
#[must_use]
pub fn outdated_process(spec: &TaskSpec, status: &TaskStatus) -> Process {
    let process = status.process.clone();
    Process {
        digest: String::new(),
        ..process.unwrap_or_else(|| process_at_bind(spec, status))
    }
}

/// Returns true if the current or last run was started from a different command, environment or
/// resources than the spec now has. An evicted run is outdated until it ends, unless it is killed.
#[must_use]
pub fn is_outdated(spec: &TaskSpec, status: &TaskStatus) -> bool {
    if is_evicted(status) && status.state.is_active() && !spec.killed {
        return true;
    }
    let process = status.process.as_ref();
    process.is_some_and(|process| !is_from_spec(process, spec))
}

/// Hashes the fields that define the process. Different spellings of the same amount hash equally.
/// A new field must not change the digest of tasks that lack it, or an upgrade would restart them
/// all.
pub(super) fn digest(spec: &TaskSpec) -> String {
    // The agent applies a change of a Pod to the containers that it concerns.
    if let Some(pod) = &spec.pod {
        return pod.uid.clone();
    }
    let mut hash = Fnv::default();
    spec.command.iter().for_each(|word| hash.write_str(word));
    hash.end_list();
    for (name, value) in &spec.env {
        hash.write_str(name);
        hash.write_str(value);
    }
    hash.end_list();
    hash_resources(&spec.resources, &mut hash);
    hash_resources(&spec.limits, &mut hash);
    if !spec.uris.is_empty() {
        spec.uris.iter().for_each(|uri| hash_uri(uri, &mut hash));
        hash.end_list();
    }
    hash_container_fields(spec, &mut hash);
    format!("{:016x}", hash.0)
}

/// Hashes the image, user, network, volumes, probes and containers. Each field that is set is
/// hashed with its name, so adding a field changes no existing digest. The pull policy, pull
/// secrets and `maxRunTime` do not define the process.
fn hash_container_fields(spec: &TaskSpec, hash: &mut Fnv) {
    let mut field = |name: &str, value: Result<String, serde_json::Error>| {
        // These values were parsed from JSON, so serializing them cannot fail.
        let value = value.unwrap_or_default();
        if !matches!(value.as_str(), "" | "null" | "[]" | "{}") {
            hash.write_str(name);
            hash.write_str(&value);
        }
    };
    field("image", to_string(&spec.image));
    field("args", to_string(&spec.args));
    field("workingDir", to_string(&spec.working_dir));
    field("user", to_string(&spec.user));
    field("securityContext", to_string(&spec.security_context));
    field("hostUsers", to_string(&spec.host_users));
    field("rlimits", to_string(&spec.rlimits));
    field("initProcess", to_string(&spec.init_process));
    field("namespaceUser", to_string(&spec.namespace_user));
    field("submitter", to_string(&spec.submitter));
    field("submission", to_string(&spec.submission));
    field("gpuSelector", to_string(&spec.gpu_selector));
    field("network", to_string(&spec.network));
    field("ports", to_string(&spec.ports));
    field("volumes", to_string(&spec.volumes));
    field("volumeMounts", to_string(&spec.volume_mounts));
    field("envFrom", to_string(&spec.env_from));
    field("startupProbe", to_string(&spec.startup_probe));
    field("readinessProbe", to_string(&spec.readiness_probe));
    field("livenessProbe", to_string(&spec.liveness_probe));
    field("lifecycle", to_string(&spec.lifecycle));
    field("initContainers", to_string(&spec.init_containers));
    field("containers", to_string(&spec.containers));
}

/// Hashes the URI fields that affect the sandbox's content. `cache` does not.
fn hash_uri(uri: &Uri, hash: &mut Fnv) {
    hash.write_str(&uri.value);
    hash.write_str(uri.output.as_deref().unwrap_or_default());
    hash.write_str(match (uri.executable, uri.extract) {
        (true, _) => "executable",
        (false, Some(false)) => "as it is",
        (false, Some(true) | None) => "unpacked",
    });
    hash.write_str(uri.digest.as_deref().unwrap_or_default());
}

fn hash_resources(list: &ResourceList, hash: &mut Fnv) {
    let written: BTreeMap<String, String> = match list.exact_for_digest() {
        Ok(exact) => {
            let scalars = exact.scalars();
            let mut all: BTreeMap<_, _> = scalars
                .map(|(name, amount)| (name.to_owned(), amount.get().to_string()))
                .collect();
            if !exact.ports().is_empty() {
                all.insert("ports".to_owned(), exact.ports().to_string());
            }
            all
        }
        Err(_) => list
            .iter()
            .map(|(name, amount)| (name.to_owned(), amount.to_string()))
            .collect(),
    };
    for (name, amount) in &written {
        hash.write_str(name);
        hash.write_str(amount);
    }
    hash.end_list();
}

/// 64-bit FNV-1a. It is stable across releases, and an accidental collision between two specs of
/// one task is negligible.
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    /// Hashes a string followed by 0xff, which never occurs in UTF-8, so that different lists hash
    /// differently.
    fn write_str(&mut self, text: &str) {
        text.bytes()
            .chain([0xff])
            .for_each(|byte| self.write_byte(byte));
    }

    fn end_list(&mut self) {
        self.write_byte(0xfe);
    }

    fn write_byte(&mut self, byte: u8) {
        self.0 = (self.0 ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn spec(changes: &Value) -> TaskSpec {
        let mut spec = json!({
            "framework": "f", "command": ["echo", "hello"], "env": {"A": "b"},
            "resources": {"cpus": "0.5", "mem": "64Mi"},
        });
        let fields = changes.as_object().unwrap().clone();
        spec.as_object_mut().unwrap().extend(fields);
        serde_json::from_value(spec).unwrap()
    }

    #[test]
    fn later_aliases_do_not_change_stored_digests() {
        let list = json!({"cpu": 1, "ephemeral-storage": 2, "gpus": 1, "nvidia.com/gpu": 0.5});
        let mut found = Fnv::default();
        let mut stored = Fnv::default();
        hash_resources(&serde_json::from_value(list).unwrap(), &mut found);
        let words = "cpus 1000 ephemeral-storage 2000 gpus 1000 nvidia.com/gpu 500";
        words.split(' ').for_each(|word| stored.write_str(word));
        stored.end_list();
        assert_eq!(found.0, stored.0);
    }

    #[test]
    fn only_process_defining_fields_require_a_restart() {
        let before = spec(&json!({}));
        let status = TaskStatus {
            process: Some(process_at_bind(&before, &TaskStatus::default())),
            ..TaskStatus::default()
        };
        for (change, outdated) in [
            (json!({}), false),
            (json!({"command": ["echo", "bye"]}), true),
            (json!({"command": ["echo hello"]}), true),
            (json!({"env": {}}), true),
            (json!({"env": {"Ab": ""}}), true),
            (
                json!({"resources": {"cpu": "500m", "memory": 67_108_864}}),
                false,
            ),
            (json!({"resources": {"cpus": "0.6", "mem": "64Mi"}}), true),
            (
                json!({"resources": {"cpus": "0.5", "mem": "64Mi", "ports": "80"}}),
                true,
            ),
            (json!({"limits": {"mem": "128Mi"}}), true),
            (json!({"uris": [{"value": "http://h/a"}]}), true),
            (json!({"image": "busybox"}), true),
            (json!({"args": ["a"]}), true),
            (json!({"network": {"mode": "Bridge"}}), true),
            (json!({"volumes": [{"name": "v"}]}), true),
            (json!({"containers": [{"name": "a"}]}), true),
            (
                json!({"volumes": [], "network": {}, "imagePullPolicy": "Always", "maxRunTime": "1h"}),
                false,
            ),
            (json!({"priority": 7}), false),
            (
                json!({"restartPolicy": "Always", "retry": {"maxAttempts": 2}}),
                false,
            ),
            (
                json!({"killPolicy": {"gracePeriod": "9s"}, "killed": true}),
                false,
            ),
            (
                json!({"agent": "a1", "reservation": "r", "group": "g"}),
                false,
            ),
            (
                json!({"constraints": [{"attribute": "rack", "operator": "Exists"}]}),
                false,
            ),
        ] {
            assert_eq!(is_outdated(&spec(&change), &status), outdated, "{change}");
        }
        assert!(!is_outdated(&before, &TaskStatus::default()));
    }

    #[test]
    fn outdated_run_keeps_its_charged_resources() {
        let spec = spec(&json!({}));
        let mut status = TaskStatus::default();
        for _noted_before in [false, true] {
            let process = outdated_process(&spec, &status);
            assert_eq!(process.resources, spec.resources);
            status.process = Some(process);
            assert!(is_outdated(&spec, &status));
        }
        status.process = Some(process_at_bind(&spec, &status));
        assert!(!is_outdated(&spec, &status));
    }

    #[test]
    fn equivalent_uris_do_not_require_a_restart() {
        let with = |more: &Value| {
            let mut uri = json!({"value": "http://h/a.tgz"});
            let fields = more.as_object().unwrap().clone();
            uri.as_object_mut().unwrap().extend(fields);
            digest(&spec(&json!({"uris": [uri]})))
        };
        let plain = with(&json!({}));
        for (more, is_same) in [
            (json!({"cache": true, "extract": true}), true),
            (json!({"extract": false}), false),
            (json!({"executable": true}), false),
            (json!({"output": "b.tgz"}), false),
            (json!({"value": "http://h/b.tgz"}), false),
            (json!({"digest": "sha256:00"}), false),
        ] {
            assert_eq!(with(&more) == plain, is_same, "{more}");
        }
    }

    /// If the digest changed between releases, an upgrade would restart every task.
    #[test]
    fn digest_is_stable_across_releases() {
        assert_eq!(digest(&spec(&json!({}))), "b269b0ac9ee410e0");
    }

    #[test]
    fn attempts_count_from_the_change() {
        let mut status = TaskStatus {
            attempt: 4,
            ..TaskStatus::default()
        };
        status.process = Some(process_at_bind(&spec(&json!({})), &status));
        status.attempt = 6;
        let again = process_at_bind(&spec(&json!({"priority": 1})), &status);
        assert_eq!(again.since, 4);
        let other = process_at_bind(&spec(&json!({"command": ["true"]})), &status);
        assert_eq!(other.since, 6);
    }
}
