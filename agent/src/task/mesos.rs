//! The `MESOS_*` environment variables of Mesos tasks and executors: their sandbox, their IDs, and
//! the agent's endpoint.

use std::collections::BTreeMap;

use serde_json::Value;
use sha2::{Digest, Sha256};
use stoa_manifests::kinds::Task;
use stoa_runtime::RunId;

/// The values that are the same for every run of this agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MesosEnvironment {
    /// `ip:port` of the executor API.
    pub endpoint: String,
    /// The path of `libmesos.so` for Java programs, if this agent has it.
    pub library: Option<String>,
    /// The key from which executor secrets are derived. It is generated once per data directory.
    pub key: String,
}

/// How long an executor waits for a disconnected agent, as in Mesos.
const RECOVERY_TIMEOUT: &str = "15mins";

/// The maximum backoff between an executor's subscription attempts, as in Mesos.
const BACKOFF_MAX: &str = "2secs";

/// The default executor shutdown grace period in nanoseconds, as in Mesos.
const GRACE_NS: i64 = 5_000_000_000;

impl MesosEnvironment {
    /// Returns the secret with which an executor's processes authenticate as this run.
    #[must_use]
    pub(crate) fn secret(&self, id: &RunId) -> String {
        // Hash twice to prevent length extension attacks.
        let inner = Sha256::digest(format!("{} {id}", self.key));
        base16ct::lower::encode_string(&Sha256::digest(inner))
    }

    /// Adds the `MESOS_*` variables to the environment of a Mesos task's run. Of these, a task may
    /// override only the path of the Mesos library.
    pub(super) fn add_to(
        &self,
        env: &mut BTreeMap<String, String>,
        task: &Task,
        id: &RunId,
        agent: &str,
    ) {
        let Some(mesos) = &task.spec.mesos else {
            return;
        };
        let sandbox = env.get("STOA_SANDBOX").cloned().unwrap_or_default();
        let mut set = |name: &str, value: &str| env.insert(name.to_owned(), value.to_owned());
        set("MESOS_SANDBOX", &sandbox);
        set("MESOS_DIRECTORY", &sandbox);
        set(
            "MESOS_FRAMEWORK_ID",
            stoa_mesos_types::names::framework_id(task),
        );
        set("MESOS_SLAVE_ID", agent);
        set("MESOS_SLAVE_PID", &format!("slave(1)@{}", self.endpoint));
        set("MESOS_AGENT_ENDPOINT", &self.endpoint);
        set("MESOS_HTTP_COMMAND_EXECUTOR", "0");
        set("MESOS_CHECKPOINT", "1");
        set("MESOS_RECOVERY_TIMEOUT", RECOVERY_TIMEOUT);
        set("MESOS_SUBSCRIPTION_BACKOFF_MAX", BACKOFF_MAX);
        let executor = mesos.executor.as_ref();
        let grace_ns = executor
            .and_then(|info| info.pointer("/shutdown_grace_period/nanoseconds"))
            .and_then(Value::as_i64);
        let grace = format_duration(grace_ns.unwrap_or(GRACE_NS));
        set("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", &grace);
        if let Some(info) = executor {
            set("MESOS_EXECUTOR_ID", string_at(info, "/executor_id/value"));
            set("MESOS_EXECUTOR_AUTHENTICATION_TOKEN", &self.secret(id));
        } else if let Some(info) = &mesos.task {
            // Mesos names a command executor after its task.
            let id = string_at(info, "/task_id/value");
            let of_group = info["executor"]["executor_id"]["value"].as_str();
            set("MESOS_TASK_ID", id);
            set("MESOS_EXECUTOR_ID", of_group.unwrap_or(id));
        }
        if let Some(library) = &self.library {
            for name in ["MESOS_NATIVE_JAVA_LIBRARY", "MESOS_NATIVE_LIBRARY"] {
                env.entry(name.to_owned())
                    .or_insert_with(|| library.clone());
            }
        }
    }
}

fn string_at<'a>(info: &'a Value, path: &str) -> &'a str {
    info.pointer(path)
        .and_then(Value::as_str)
        .unwrap_or_default()
}

/// Formats a duration as Mesos does, in the largest unit that gives a whole number.
fn format_duration(ns: i64) -> String {
    let units = [(1_000_000_000, "secs"), (1_000_000, "ms"), (1_000, "us")];
    let whole = units.into_iter().find(|(size, _)| ns % size == 0);
    whole.map_or_else(
        || format!("{ns}ns"),
        |(size, unit)| format!("{}{unit}", ns / size),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn variables(spec: &Value, own: &[(&str, &str)]) -> BTreeMap<String, String> {
        let task = json!({
            "apiVersion": "stoa.dev/v1", "kind": "Task", "metadata": {"name": "t"}, "spec": spec,
        });
        let around = MesosEnvironment {
            endpoint: "127.0.0.1:7".to_owned(),
            library: Some("/opt/libmesos.so".to_owned()),
            key: "k".to_owned(),
        };
        let own = own.iter().copied().chain([("STOA_SANDBOX", "/box")]);
        let mut env = own
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect();
        let id = RunId::new("u", 0).unwrap();
        around.add_to(&mut env, &serde_json::from_value(task).unwrap(), &id, "a1");
        env
    }

    #[test]
    fn a_mesos_command_gets_the_mesos_variables() {
        let spec = json!({"framework": "f", "mesos": {"task": {"task_id": {"value": "T 1"}}}});
        let env = variables(
            &spec,
            &[("MESOS_NATIVE_JAVA_LIBRARY", "/own"), ("MESOS_SANDBOX", "")],
        );
        for (name, value) in [
            ("MESOS_TASK_ID", "T 1"),
            ("MESOS_EXECUTOR_ID", "T 1"),
            ("MESOS_FRAMEWORK_ID", "f"),
            ("MESOS_SANDBOX", "/box"),
            ("MESOS_SLAVE_ID", "a1"),
            ("MESOS_SLAVE_PID", "slave(1)@127.0.0.1:7"),
            ("MESOS_AGENT_ENDPOINT", "127.0.0.1:7"),
            ("MESOS_CHECKPOINT", "1"),
            ("MESOS_NATIVE_JAVA_LIBRARY", "/own"),
            ("MESOS_NATIVE_LIBRARY", "/opt/libmesos.so"),
            ("MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD", "5secs"),
        ] {
            assert_eq!(env[name], value, "{name}");
        }
        assert!(!env.contains_key("MESOS_EXECUTOR_AUTHENTICATION_TOKEN"));
    }

    #[test]
    fn an_executor_gets_an_authentication_token() {
        let info = json!({
            "executor_id": {"value": "E"}, "shutdown_grace_period": {"nanoseconds": 1_500_000_000},
        });
        let env = variables(&json!({"framework": "f", "mesos": {"executor": info}}), &[]);
        assert_eq!(env["MESOS_EXECUTOR_ID"], "E");
        assert_eq!(env["MESOS_EXECUTOR_SHUTDOWN_GRACE_PERIOD"], "1500ms");
        assert_eq!(env["MESOS_EXECUTOR_AUTHENTICATION_TOKEN"].len(), 64);
        assert!(!env.contains_key("MESOS_TASK_ID"));
    }

    #[test]
    fn other_tasks_get_no_mesos_variables() {
        let env = variables(&json!({"framework": "f", "command": ["true"]}), &[]);
        assert_eq!(env.len(), 1, "{env:?}");
    }
}
