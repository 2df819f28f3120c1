//! Builds a Task manifest from Docker- and kubectl-style flags.

pub(super) mod script;

use std::net::IpAddr;

use serde_json::{Map, Value, json};
use stoa_manifests::duration::Span;
use stoa_manifests::kinds::API_VERSION;
use stoa_manifests::kinds::gpu::GpuSelector;

use super::DEFAULT_FRAMEWORK;
use super::submission::JobPlace;
use crate::exit::{CliError, CliResult};
use crate::slurm::export::Export;
use crate::slurm::options::parse_gpus;

/// Flags that define the task's command and environment.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct TaskFlags {
    /// Image to run: a registry reference, or oci:DIR, oci-archive:FILE or docker-archive:FILE on
    /// the agent
    #[arg(long, value_name = "IMAGE")]
    pub(super) image: Option<String>,
    /// Image pull policy: Always, IfNotPresent or Never
    #[arg(long, value_name = "WHEN")]
    pull: Option<String>,
    /// Override the image's entrypoint
    #[arg(long, value_name = "PROGRAM", requires = "image")]
    entrypoint: Option<String>,
    /// COMMAND replaces the image's entrypoint, as in kubectl
    #[arg(long = "command", requires = "command", conflicts_with = "entrypoint")]
    is_command: bool,
    /// Framework that schedules the task; `default` is created if it does not exist
    #[arg(long, value_name = "NAME", default_value = DEFAULT_FRAMEWORK)]
    framework: String,
    /// CPU cores, e.g. 0.5 [default: 0.1, or 1 among colleagues]
    #[arg(long, value_name = "N")]
    cpus: Option<String>,
    /// Memory request and limit, e.g. 512m or 2Gi
    #[arg(short, long, visible_alias = "memory", value_name = "SIZE")]
    mem: Option<String>,
    /// Count exit code 0 as a success even if one of the task's processes was killed for memory
    #[arg(long)]
    expect_oom_kills: bool,
    /// Request and limit of disk space in the sandbox, e.g. 20Gi
    #[arg(long, value_name = "SIZE")]
    disk: Option<String>,
    /// Number of whole GPUs, optionally of a model: 2 or a100:2
    #[arg(long, value_name = "[MODEL:]N")]
    gpus: Option<String>,
    /// The same as in Slurm: gpu:2 or gpu:a100:2
    #[arg(long, value_name = "GPUS", conflicts_with = "gpus", value_parser = parse_gres)]
    gres: Option<String>,
    /// Least memory of each GPU, e.g. 40Gi
    #[arg(long, value_name = "SIZE")]
    gpu_memory: Option<String>,
    /// Whether a command without an image runs as its submitter.
    #[arg(skip)]
    is_colleague: bool,
    /// Time limit of each run, e.g. 90min, 01:30:00 or 2-00:00:00
    #[arg(long, value_name = "TIME")]
    time: Option<Span>,
    /// Set an environment variable: KEY=VALUE, or KEY to copy its local value; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    env: Vec<String>,
    /// Which of your variables the job gets: ALL, NONE, or e.g. DATA,SEED=1 [default: ALL for a script and among colleagues]
    #[arg(long, value_name = "LIST")]
    pub(super) export: Option<Export>,
    /// Publish a port: [[ADDRESS:]HOST_PORT:]TASK_PORT[/udp]; may be repeated
    #[arg(short, long, value_name = "PORT:PORT")]
    publish: Vec<String>,
    /// Port on which the task listens, for `stoa expose`; it is not published
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,
    /// Mount a path of the agent (HOST_PATH:TASK_PATH[:ro]) or an empty directory (TASK_PATH); may
    /// be repeated
    #[arg(short, long, value_name = "PATH:PATH")]
    volume: Vec<String>,
    /// Run as this user: a name or UID, optionally with :GROUP
    #[arg(short, long, value_name = "USER")]
    user: Option<String>,
    /// Working directory
    #[arg(short, long, value_name = "DIR")]
    pub(super) workdir: Option<String>,
    /// Start a script or a colleague's command in its sandbox, not in the current directory
    #[arg(long, conflicts_with_all = ["workdir", "image"])]
    pub(super) sandbox: bool,
    /// host, none, bridge, or a CNI configuration [default: bridge with --publish or --port, else host]
    #[arg(long, value_name = "MODE")]
    network: Option<String>,
    /// Mount the root file system read-only
    #[arg(long)]
    read_only: bool,
    /// Run with full root privileges on the host
    #[arg(long)]
    privileged: bool,
    /// Add a capability; may be repeated
    #[arg(long, value_name = "NAME")]
    cap_add: Vec<String>,
    /// Drop a capability, or ALL; may be repeated
    #[arg(long, value_name = "NAME")]
    cap_drop: Vec<String>,
    /// Restart policy: Never, OnFailure or Always, or Docker's form, e.g. on-failure:5
    #[arg(long, value_name = "POLICY", default_value = "Never")]
    restart: String,
    /// Set a label, KEY=VALUE; may be repeated
    #[arg(short, long, value_name = "KEY=VALUE")]
    label: Vec<String>,
}

impl TaskFlags {
    /// Returns the flags for a namespace of colleagues.
    pub(super) fn for_colleague(&self) -> Self {
        Self {
            is_colleague: true,
            ..self.clone()
        }
    }

    /// Whether the task runs as its submitter's account, and so has her files.
    pub(super) const fn has_account(&self) -> bool {
        self.is_colleague && self.image.is_none()
    }

    /// Starts the task in the current directory, or relative to it. An image has other directories.
    pub(super) fn start_here(&mut self) -> CliResult {
        if self.image.is_none() && !self.sandbox {
            self.workdir = Some(absolute_dir(self.workdir.as_deref().unwrap_or("."))?);
        }
        Ok(())
    }

    pub(super) const fn place(&self, is_script: bool) -> JobPlace {
        if self.image.is_some() {
            JobPlace::Image
        } else if self.is_colleague {
            JobPlace::Account
        } else if self.workdir.is_some() || is_script && !self.sandbox {
            JobPlace::SharedDirectory
        } else {
            JobPlace::Sandbox
        }
    }

    /// Returns the model and the number of GPUs.
    fn gpus(&self) -> (Option<&str>, Option<&str>) {
        let text = self.gpus.as_deref().or(self.gres.as_deref());
        match text.and_then(|text| text.rsplit_once(':')) {
            Some((model, count)) => (Some(model), Some(count)),
            None => (None, text),
        }
    }
}

/// A path with a replaced character would name another directory.
fn absolute_dir(path: &str) -> CliResult<String> {
    let absolute = std::path::absolute(path)
        .map_err(|error| CliError::usage("cannot find the current directory").with_cause(error))?;
    absolute.into_os_string().into_string().map_err(|path| {
        CliError::usage(format!("the directory {} is not UTF-8", path.display()))
            .hint("rename it, or submit from another")
    })
}

fn parse_gres(text: &str) -> Result<String, &'static str> {
    let (model, count) = parse_gpus(text)
        .filter(|_| text.starts_with("gpu"))
        .ok_or("expected gpu:N or gpu:MODEL:N")?;
    Ok(model.map_or(count.to_string(), |model| format!("{model}:{count}")))
}

/// Returns the Task manifest that the flags describe.
///
/// # Errors
/// A flag has an invalid value. The error shows the expected form.
pub(super) fn task_manifest(
    flags: &TaskFlags,
    name: Option<&str>,
    command: &[String],
) -> CliResult<Value> {
    let mut spec = Map::new();
    let mut set = |field: &str, value: Value| {
        let is_empty = match &value {
            Value::Null => true,
            Value::Array(list) => list.is_empty(),
            Value::Object(map) => map.is_empty(),
            Value::Bool(_) | Value::Number(_) | Value::String(_) => false,
        };
        if !is_empty {
            spec.insert(field.to_owned(), value);
        }
    };
    set("framework", json!(flags.framework));
    set("image", json!(flags.image));
    if flags.image.is_some() && !flags.is_command {
        let program: Vec<&String> = flags.entrypoint.iter().collect();
        set("command", json!(program));
        set("args", json!(command));
    } else {
        set("command", json!(command));
    }
    set("imagePullPolicy", json!(flags.pull));
    set("resources", resources(flags));
    let disk = flags.disk.as_deref().map(docker_size_to_quantity);
    set(
        "limits",
        disk.map_or(Value::Null, |size| json!({"disk": size})),
    );
    set("gpuSelector", gpu_selector(flags)?);
    set("env", Value::Object(parse_env(&flags.env)));
    let mut ports = parse_each("--publish", &flags.publish, parse_port)?;
    ports.extend(flags.port.map(|port| json!({"containerPort": port})));
    set("network", network(flags, !ports.is_empty()));
    set("ports", Value::Array(ports));
    let volumes = parse_each("--volume", &flags.volume, parse_volume)?;
    let mut mounts = Vec::new();
    let volumes = volumes
        .into_iter()
        .enumerate()
        .map(|(n, (mut source, mut mount))| {
            let name = format!("volume-{n}");
            (source["name"], mount["name"]) = (json!(name), json!(name));
            mounts.push(mount);
            source
        });
    set("volumes", Value::Array(volumes.collect()));
    set("volumeMounts", Value::Array(mounts));
    set("user", json!(flags.user));
    set("workingDir", json!(flags.workdir));
    set("securityContext", security_context(flags));
    let (policy, runs) = parse_restart(&flags.restart)
        .map_err(|reason| invalid_flag("--restart", &flags.restart, &reason))?;
    set("restartPolicy", json!(policy));
    set(
        "retry",
        runs.map_or(Value::Null, |runs| json!({ "maxAttempts": runs })),
    );
    set("maxRunTime", json!(flags.time));
    set(
        "expectOomKills",
        json!(flags.expect_oom_kills.then_some(true)),
    );
    let metadata = metadata(flags, name)?;
    Ok(json!({"apiVersion": API_VERSION, "kind": "Task", "metadata": metadata, "spec": spec}))
}

fn metadata(flags: &TaskFlags, name: Option<&str>) -> CliResult<Value> {
    let mut metadata = match name {
        Some(name) => json!({ "name": name }),
        None => json!({"generateName": "run-"}),
    };
    let labels = parse_each("--label", &flags.label, parse_label)?;
    if !labels.is_empty() {
        metadata["labels"] = Value::Object(labels.into_iter().collect());
    }
    Ok(metadata)
}

/// Parses every value of a repeated flag.
fn parse_each<T>(
    flag: &str,
    values: &[String],
    read: impl Fn(&str) -> Result<T, String>,
) -> CliResult<Vec<T>> {
    let read = |value: &String| read(value).map_err(|reason| invalid_flag(flag, value, &reason));
    values.iter().map(read).collect()
}

fn invalid_flag(flag: &str, value: &str, reason: &str) -> CliError {
    CliError::usage(format!("{flag} {value}: {reason}"))
}

fn resources(flags: &TaskFlags) -> Value {
    let mem = flags.mem.as_deref().map(docker_size_to_quantity);
    let default_cpus = if flags.is_colleague { "1" } else { "0.1" };
    let all = [
        (
            "cpus",
            Some(flags.cpus.as_deref().unwrap_or(default_cpus).to_owned()),
        ),
        ("mem", mem),
        ("disk", flags.disk.as_deref().map(docker_size_to_quantity)),
        ("gpus", flags.gpus().1.map(str::to_owned)),
    ];
    let given = all
        .into_iter()
        .filter_map(|(name, amount)| Some((name.to_owned(), json!(amount?))));
    Value::Object(given.collect())
}

fn gpu_selector(flags: &TaskFlags) -> CliResult<Value> {
    let (model, count) = flags.gpus();
    if flags.gpu_memory.is_some() && count.is_none() {
        return Err(CliError::usage("--gpu-memory needs GPUs").hint("add --gpus N"));
    }
    if let Some(size) = flags
        .gpu_memory
        .as_ref()
        .filter(|size| size.ends_with(|c: char| c.is_ascii_digit()))
    {
        return Err(invalid_flag(
            "--gpu-memory",
            size,
            "expected a size with a unit, e.g. 40Gi",
        ));
    }
    // A card that is sold with "80GB" has 80 GiB.
    let to_quantity = |size: &str| match size.strip_suffix("GB").or(size.strip_suffix("GiB")) {
        Some(number) => format!("{number}Gi"),
        None => docker_size_to_quantity(size),
    };
    Ok(json!(GpuSelector {
        model: model.map(str::to_owned),
        memory: flags.gpu_memory.as_deref().map(to_quantity),
    }))
}

/// Converts Docker's size suffixes. `512m` means 512 MiB to Docker, but 0.512 bytes as a Kubernetes
/// quantity.
pub(crate) fn docker_size_to_quantity(size: &str) -> String {
    let (number, unit) = size.split_at(
        size.trim_end_matches(|c: char| c.is_ascii_lowercase())
            .len(),
    );
    match unit {
        "b" => number.to_owned(),
        "k" | "kb" => format!("{number}Ki"),
        "m" | "mb" => format!("{number}Mi"),
        "g" | "gb" => format!("{number}Gi"),
        _ => size.to_owned(),
    }
}

fn parse_env(pairs: &[String]) -> Map<String, Value> {
    let read = |pair: &String| match pair.split_once('=') {
        Some((key, value)) => Some((key.to_owned(), json!(value))),
        None => Some((pair.clone(), json!(std::env::var(pair).ok()?))),
    };
    pairs.iter().filter_map(read).collect()
}

fn parse_label(pair: &str) -> Result<(String, Value), String> {
    let pair = pair.split_once('=').ok_or("expected KEY=VALUE")?;
    Ok((pair.0.to_owned(), json!(pair.1)))
}

/// Parses `[[ADDRESS:]PORT:]PORT[/PROTOCOL]`.
fn parse_port(text: &str) -> Result<Value, String> {
    let (text, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (host_port, container_port) = text.rsplit_once(':').unwrap_or(("", text));
    let (address, host_port) = host_port.rsplit_once(':').unwrap_or(("", host_port));
    let number = |text: &str| {
        let port = text.parse::<u16>();
        port.map_err(|_digits| format!("{text:?} is not a valid port; expected e.g. 8080:80"))
    };
    let host_port = if host_port.is_empty() {
        0
    } else {
        number(host_port)?
    };
    let mut port = json!({"containerPort": number(container_port)?, "hostPort": host_port});
    if !protocol.eq_ignore_ascii_case("tcp") {
        port["protocol"] = json!(protocol.to_ascii_uppercase());
    }
    if !address.is_empty() {
        let address = address.trim_start_matches('[').trim_end_matches(']');
        let address = address.parse::<IpAddr>();
        let address = address.map_err(|error| error.to_string())?;
        port["hostIP"] = json!(address);
    }
    Ok(port)
}

/// Parses `--volume` into a volume and its mount, both still unnamed.
fn parse_volume(text: &str) -> Result<(Value, Value), String> {
    let parts: Vec<&str> = text.split(':').collect();
    let (source, mount_path, mode) = match parts.as_slice() {
        [mount_path] => (None, *mount_path, ""),
        [source, mount_path] => (Some(*source), *mount_path, ""),
        [source, mount_path, mode] => (Some(*source), *mount_path, *mode),
        _ => return Err("expected HOST_PATH:TASK_PATH[:ro]".to_owned()),
    };
    let mut mount = json!({ "mountPath": mount_path });
    match mode {
        "" | "rw" => {}
        "ro" => mount["readOnly"] = json!(true),
        other => return Err(format!("{other:?} is neither ro nor rw")),
    }
    match source {
        None => Ok((json!({"emptyDir": {}}), mount)),
        Some(path) if path.starts_with('/') => Ok((json!({"hostPath": {"path": path}}), mount)),
        // As in Docker. It suits a local cluster, whose agents share this host's files.
        Some(path) if path.starts_with('.') => match std::fs::canonicalize(path) {
            Ok(real) => Ok((json!({"hostPath": {"path": real.to_string_lossy()}}), mount)),
            Err(error) => Err(format!("{path}: {error}")),
        },
        Some(other) => Err(format!(
            "{other:?} is not an absolute path on the agent; named volumes are not supported"
        )),
    }
}

fn network(flags: &TaskFlags, has_ports: bool) -> Value {
    let mode = match flags.network.as_deref() {
        None if has_ports => "Bridge",
        None => return Value::Null,
        Some("host") => "Host",
        Some("none") => "None",
        Some("bridge") => "Bridge",
        Some(other) => other,
    };
    json!({ "mode": mode })
}

fn security_context(flags: &TaskFlags) -> Value {
    let mut context = json!({});
    if flags.read_only {
        context["readOnlyRootFilesystem"] = json!(true);
    }
    if flags.privileged {
        context["privileged"] = json!(true);
    }
    for (field, names) in [("add", &flags.cap_add), ("drop", &flags.cap_drop)] {
        if !names.is_empty() {
            context["capabilities"][field] = json!(names);
        }
    }
    context
}

/// Parses `--restart` into the policy and the maximum number of attempts.
fn parse_restart(text: &str) -> Result<(&'static str, Option<u32>), String> {
    let (word, count) = text.split_once(':').unwrap_or((text, ""));
    let policy = match word {
        "Never" | "never" | "no" => "Never",
        "OnFailure" | "on-failure" => "OnFailure",
        "Always" | "always" | "unless-stopped" => "Always",
        _ => return Err("expected Never, OnFailure or Always".to_owned()),
    };
    if count.is_empty() {
        return Ok((policy, None));
    }
    // Docker counts restarts, not attempts.
    let restarts = count.parse::<u32>();
    let restarts = restarts.map_err(|_digits| format!("{count:?} is not a valid restart count"))?;
    Ok((policy, Some(restarts.saturating_add(1))))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::command::run::references::escape_if_expanded;

    #[derive(Parser)]
    struct TaskFlagsParser {
        #[command(flatten)]
        shape: TaskFlags,
        #[arg(last = true)]
        command: Vec<String>,
    }

    fn spec(line: &str) -> Result<Value, String> {
        let words = std::iter::once("run").chain(line.split_whitespace());
        let line = TaskFlagsParser::try_parse_from(words).unwrap();
        let task = task_manifest(&line.shape, Some("x"), &line.command);
        let mut task = task.map_err(|failure| failure.text())?;
        escape_if_expanded(&mut task);
        let found = stoa_manifests::validate::validate("Task", &task);
        assert_eq!(found, [], "{task}");
        let mut spec = task["spec"].take();
        let fields = spec.as_object_mut().unwrap();
        // Ignore the fields that all cases share.
        for (field, usual) in [
            ("framework", json!("default")),
            ("resources", json!({"cpus": "0.1"})),
            ("restartPolicy", json!("Never")),
        ] {
            if fields[field] == usual {
                fields.remove(field);
            }
        }
        Ok(spec)
    }

    #[test]
    fn flags_become_fields() {
        for (line, expected) in [
            ("-- echo hi", json!({"command": ["echo", "hi"]})),
            (
                "--image i -- -c x",
                json!({"image": "i", "args": ["-c", "x"]}),
            ),
            (
                "--image i --entrypoint sh -- -c x",
                json!({"image": "i", "command": ["sh"], "args": ["-c", "x"]}),
            ),
            (
                "--image i --port 80 --command -- sh x",
                json!({"image": "i", "command": ["sh", "x"], "network": {"mode": "Bridge"}, "ports": [{"containerPort": 80}]}),
            ),
            (
                "--cpus 2 -m 512m --gpus 1 -- a",
                json!({"command": ["a"], "resources": {"cpus": "2", "mem": "512Mi", "gpus": "1"}}),
            ),
            (
                "-e A=b=c -e NOT_SET_ANYWHERE -u 7:8 -w /srv -- a",
                json!({"command": ["a"], "env": {"A": "b=c"}, "user": "7:8", "workingDir": "/srv"}),
            ),
            (
                "-p 8080:80 -p 53/udp -p 127.0.0.1:81:82 -- a",
                json!({"command": ["a"], "network": {"mode": "Bridge"}, "ports": [
                    {"containerPort": 80, "hostPort": 8080},
                    {"containerPort": 53, "hostPort": 0, "protocol": "UDP"},
                    {"containerPort": 82, "hostPort": 81, "hostIP": "127.0.0.1"},
                ]}),
            ),
            (
                "-v /srv:/data:ro -v /tmp --network none -- a",
                json!({
                    "command": ["a"], "network": {"mode": "None"},
                    "volumes": [{"name": "volume-0", "hostPath": {"path": "/srv"}},
                                {"name": "volume-1", "emptyDir": {}}],
                    "volumeMounts": [{"name": "volume-0", "mountPath": "/data", "readOnly": true},
                                     {"name": "volume-1", "mountPath": "/tmp"}],
                }),
            ),
            (
                "--read-only --cap-drop ALL --restart on-failure:4 -- a",
                json!({
                    "command": ["a"], "restartPolicy": "OnFailure", "retry": {"maxAttempts": 5},
                    "securityContext": {"readOnlyRootFilesystem": true, "capabilities": {"drop": ["ALL"]}},
                }),
            ),
        ] {
            assert_eq!(spec(line), Ok(expected), "{line}");
        }
    }

    #[test]
    fn dollar_signs_are_escaped_only_where_the_agent_expands_them() {
        for (line, expected) in [
            ("-- echo $$", json!({"command": ["echo", "$$"]})),
            (
                "--time 1h -- $$",
                json!({"command": ["$$"], "maxRunTime": "1h"}),
            ),
            (
                "-e A=$$ -- $$",
                json!({"command": ["$$"], "env": {"A": "$$"}}),
            ),
            (
                "-w /srv -- $$",
                json!({"command": ["$$$$"], "workingDir": "/srv"}),
            ),
            (
                "--image i -e A=$(B) -- $$ $HOME",
                json!({"image": "i", "args": ["$$$$", "$HOME"], "env": {"A": "$$(B)"}}),
            ),
        ] {
            assert_eq!(spec(line), Ok(expected), "{line}");
        }
    }

    #[test]
    fn errors_name_the_invalid_flag() {
        for (line, expected) in [
            (
                "-p http:80 -- a",
                "--publish http:80: \"http\" is not a valid port",
            ),
            ("-p 1:2:3:4 -- a", "--publish 1:2:3:4: invalid IP address"),
            (
                "-v data:/data -- a",
                "--volume data:/data: \"data\" is not an absolute path on the agent",
            ),
            (
                "-v /a:/b:rx -- a",
                "--volume /a:/b:rx: \"rx\" is neither ro nor rw",
            ),
            ("--restart often -- a", "--restart often: expected Never"),
            ("-l a -- a", "--label a: expected KEY=VALUE"),
        ] {
            let reported = spec(line).unwrap_err();
            assert!(reported.starts_with(expected), "{line}: {reported}");
        }
    }
}
