//! Measures reference OCI runtimes as a user would run them: one `run` command per container.

use std::fs;
use std::path::Path;
use std::time::Instant;

use serde_json::{Value, json};
use stoa_harness::measurement::to_f64;
use stoa_harness::{TestResult, command};

/// The runtime from which the target rate is derived.
pub(super) const CRUN: &str = "crun";

/// The reference runtimes, in measurement order.
pub(super) const ALL: [&str; 2] = [CRUN, "runc"];

/// Starts `$3` containers of bundle `$2` with runtime `$1` and state directory `$4`. crun rejects
/// hybrid cgroup v1/v2 hosts, so the v2 mount is hidden from both runtimes.
const SCRIPT: &str = "umount /sys/fs/cgroup/unified 2>/dev/null
seq -f \"stoa-bench-$$-%g\" \"$3\" | xargs -P 4 -n 1 \"$1\" --root \"$4\" run --bundle \"$2\"";

/// Returns how many `/bin/true` containers complete per second, four at a time.
pub(super) async fn rate(runtime: &str, root: &Path, dir: &Path, count: usize) -> TestResult<f64> {
    let (bundle, state_dir) = (dir.join(runtime), dir.join(format!("{runtime}-records")));
    fs::create_dir(&bundle)?;
    fs::write(bundle.join("config.json"), config(root).to_string())?;
    let [bundle, state_dir] = [bundle, state_dir].map(|path| path.display().to_string());
    let run = async |count: usize| {
        let count = count.to_string();
        let args = [
            "-m", "sh", "-c", SCRIPT, "sh", runtime, &bundle, &count, &state_dir,
        ];
        let done = command::run(Path::new("unshare"), &args, &[], dir, "").await?;
        done.ok()
    };
    // Warm-up: loads the binary into the page cache.
    run(1).await?;
    let started = Instant::now();
    run(count).await?;
    Ok(to_f64(count) / started.elapsed().as_secs_f64())
}

/// Returns an OCI config with the isolation of a Stoa container: namespaces, limits and kernel file
/// systems.
fn config(root: &Path) -> Value {
    let mount = |at: &str, kind: &str, options: &[&str]| json!({"destination": at, "type": kind, "source": kind, "options": options});
    let namespaces = ["pid", "ipc", "uts", "mount", "cgroup"].map(|kind| json!({"type": kind}));
    json!({
        "ociVersion": "1.0.2",
        "process": {
            "terminal": false,
            "user": {"uid": 0, "gid": 0},
            "args": ["/bin/true"],
            "env": ["PATH=/bin"],
            "cwd": "/",
            "noNewPrivileges": true,
        },
        "root": {"path": root, "readonly": true},
        "mounts": [
            mount("/proc", "proc", &[]),
            mount("/dev", "tmpfs", &["nosuid", "mode=755", "size=65536k"]),
            mount("/dev/pts", "devpts", &["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620"]),
            mount("/dev/shm", "tmpfs", &["nosuid", "noexec", "nodev", "mode=1777", "size=65536k"]),
            mount("/dev/mqueue", "mqueue", &["nosuid", "noexec", "nodev"]),
            mount("/sys", "sysfs", &["nosuid", "noexec", "nodev", "ro"]),
        ],
        "linux": {
            "namespaces": namespaces,
            "resources": {"memory": {"limit": 64 << 20}, "pids": {"limit": 4096}},
            "maskedPaths": ["/proc/kcore", "/proc/keys", "/proc/timer_list", "/sys/firmware"],
            "readonlyPaths": ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys"],
        },
    })
}
