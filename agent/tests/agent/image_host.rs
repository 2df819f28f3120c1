//! An agent that runs scripts in a small image, as tasks or as Pods.
//!
//! The image has symlinks into `/usr`, and the host's `/usr` is mounted as a volume. So every host
//! program runs in it, and nothing needs to be copied.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tempfile::TempDir;

use super::supervisor::SUPERVISOR;
use super::test_host::TestHost;
use super::wait;

pub(crate) struct ImageHost {
    pub(crate) host: TestHost,
    pub(crate) layout: TempDir,
}

impl ImageHost {
    pub(crate) fn new() -> Self {
        Self::with_image(&json!({}), |_| {})
    }

    /// `config` is the image's configuration, and `change` may change the image's files.
    pub(crate) fn with_image(config: &Value, change: impl FnOnce(&Path)) -> Self {
        let layout = tempfile::tempdir().unwrap();
        let root = layout.path().join("root");
        fs::create_dir_all(root.join("etc")).unwrap();
        for name in ["bin", "lib", "lib64"] {
            symlink(format!("usr/{name}"), root.join(name)).unwrap();
        }
        let users = "root:x:0:0::/root:/bin/sh\napp:x:1000:1000::/srv:/bin/sh\n";
        fs::write(root.join("etc/passwd"), users).unwrap();
        fs::write(root.join("etc/group"), "app:x:1000:\nstaff:x:50:app\n").unwrap();
        change(&root);
        write_image(layout.path(), &root, config);
        let host = TestHost::started();
        Self { host, layout }
    }

    /// Returns a container that runs a script. `fields` are added to it.
    pub(crate) fn container(&self, name: &str, script: &str, fields: Value) -> Value {
        let container = json!({
            "name": name,
            "image": format!("oci:{}:1", self.layout.path().display()),
            // `$$` stands for one `$`.
            "command": ["/bin/sh", "-c", script.replace('$', "$$")],
            "volumeMounts": [{"name": "usr", "mountPath": "/usr", "readOnly": true}],
        });
        extended(container, fields)
    }

    /// Starts a task with these containers. `fields` are added to its spec.
    pub(crate) fn start(&self, name: &str, containers: &[Value], fields: Value) {
        let spec = json!({
            "containers": containers,
            "volumes": [{"name": "usr", "hostPath": {"path": "/usr"}}],
        });
        let task = json!({"spec": extended(spec, fields)});
        self.host.cluster.put(name, &task);
    }

    /// Runs a script as the only container of a task, and returns its output.
    pub(crate) fn run(&self, name: &str, script: &str, container: Value, spec: Value) -> String {
        self.start(name, &[self.container("main", script, container)], spec);
        let status = self.until_ended(name);
        let errors = fs::read_to_string(self.host.sandbox(name, 0).join("stderr"));
        assert_eq!(status["state"], "Finished", "{name}: {status} {errors:?}");
        self.output(name, "main")
    }

    /// Waits until the task has finished or failed, and returns its status.
    pub(crate) fn until_ended(&self, name: &str) -> Value {
        wait::until(|| {
            let status = self.host.cluster.task(name)["status"].clone();
            match status["state"].as_str() {
                Some("Finished" | "Failed" | "Killed" | "Error") => Ok(status),
                _ => Err(format!("{name}: {status}")),
            }
        })
    }

    /// Waits until the task's status contains this text.
    pub(crate) fn until_status_has(&self, name: &str, text: &str) {
        wait::until(|| {
            let status = self.host.cluster.task(name)["status"].to_string();
            status.contains(text).then_some(()).ok_or(status)
        });
    }

    /// Returns a container's stdout.
    pub(crate) fn output(&self, task: &str, container: &str) -> String {
        let file = match container {
            "main" => "stdout".to_owned(),
            other => format!("{other}.stdout"),
        };
        fs::read_to_string(self.host.sandbox(task, 0).join(file)).unwrap_or_default()
    }

    /// Waits until a container's stdout is exactly this text.
    pub(crate) fn until_output(&self, task: &str, container: &str, wanted: &str) {
        wait::until(|| {
            let output = self.output(task, container);
            let status = &self.host.cluster.task(task)["status"];
            (output == wanted)
                .then_some(())
                .ok_or_else(|| format!("{output:?} {status}"))
        });
    }

    /// Runs a script in a container once that container is running, and returns the output.
    pub(crate) fn exec(&self, task: &str, container: &str, script: &str) -> String {
        wait::until(|| {
            let mut command = Command::new(SUPERVISOR);
            command.args(["--enter", "--dir"]);
            command.arg(self.host.run_dir(task, 0));
            command.args(["--member", container, "--", "sh", "-c", script]);
            let done = command.output().unwrap();
            if !done.status.success() {
                let status = &self.host.cluster.task(task)["status"];
                return Err(format!("{done:?} {status}"));
            }
            Ok(String::from_utf8(done.stdout).unwrap())
        })
    }

    /// Stops a task, and returns its final status.
    pub(crate) fn stop(&self, name: &str, grace: &str) -> Value {
        let stop = json!({"spec": {"killed": true, "killPolicy": {"gracePeriod": grace}}});
        self.host.cluster.put(name, &stop);
        self.until_ended(name)
    }
}

impl Drop for ImageHost {
    /// Waits until the agent has unmounted the volumes of ended tasks, which would otherwise stay on
    /// the host.
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        let volumes = self.host.data.path().join("volumes").display().to_string();
        wait::until_true("the volumes are unmounted", || {
            let mounts = fs::read("/proc/self/mounts").unwrap();
            !String::from_utf8_lossy(&mounts).contains(&volumes)
        });
    }
}

/// Returns the fields that make a task a Pod. `settings` are added to `spec.pod`, and `spec` to the
/// spec.
pub(crate) fn pod(settings: Value, spec: Value) -> Value {
    let settings = extended(json!({"uid": "p", "restartPolicy": "Never"}), settings);
    extended(json!({"pod": settings}), spec)
}

/// Adds fields to an object. Lists are concatenated, except `command`.
pub(crate) fn extended(mut object: Value, fields: Value) -> Value {
    let Value::Object(fields) = fields else {
        panic!("{fields}");
    };
    for (key, value) in fields {
        match (&mut object[&key], value) {
            (Value::Array(list), Value::Array(more)) if key != "command" => list.extend(more),
            (field, value) => *field = value,
        }
    }
    object
}

/// Creates a directory with this mode, regardless of the umask.
pub(crate) fn create_dir(path: PathBuf, mode: u32) -> PathBuf {
    fs::create_dir_all(&path).unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    path
}

/// Writes an OCI image layout with one layer, and the tag `1`.
fn write_image(layout: &Path, root: &Path, config: &Value) {
    let blobs = create_dir(layout.join("blobs/sha256"), 0o755);
    let blob = |kind: &str, content: &[u8]| {
        let sum = base16ct::lower::encode_string(&Sha256::digest(content));
        fs::write(blobs.join(&sum), content).unwrap();
        json!({
            "mediaType": format!("application/vnd.oci.image.{kind}"),
            "digest": format!("sha256:{sum}"),
            "size": content.len(),
        })
    };
    let mut tar = Command::new("tar");
    tar.args([
        "--xattrs",
        "--xattrs-include=security.capability",
        "-c",
        ".",
    ]);
    let layer = blob(
        "layer.v1.tar",
        &tar.current_dir(root).output().unwrap().stdout,
    );
    let architecture = std::env::consts::ARCH
        .replace("x86_64", "amd64")
        .replace("aarch64", "arm64");
    let config = json!({
        "os": "linux", "architecture": architecture, "config": config,
        "rootfs": {"type": "layers", "diff_ids": [layer["digest"]]},
    });
    let config = blob("config.v1+json", config.to_string().as_bytes());
    let manifest = json!({"schemaVersion": 2, "config": config, "layers": [layer]});
    let mut manifest = blob("manifest.v1+json", manifest.to_string().as_bytes());
    manifest["annotations"] = json!({"org.opencontainers.image.ref.name": "1"});
    let index = json!({"schemaVersion": 2, "manifests": [manifest]});
    fs::write(layout.join("index.json"), index.to_string()).unwrap();
    let version = r#"{"imageLayoutVersion":"1.0.0"}"#;
    fs::write(layout.join("oci-layout"), version).unwrap();
}
