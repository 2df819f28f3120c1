//! Runs one command in one image as a task and under `runc`, and compares what it sees in `/proc`.
//!
//! Mounts, capabilities, ids, limits, seccomp and namespaces must be the same, except for the
//! differences that `reference/view.rs` justifies.

mod view;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use serde_json::{Value, json};
use stoa_manifests::kinds::Security;
use stoa_manifests::lifecycle::TaskState;

use super::Options;
use super::fixture::{ContainerFixture, TASK_TIMEOUT, bridge_network, task};
use crate::{TestError, TestResult, command};

/// UIDs to compare, since their capabilities differ.
const USERS: [u32; 2] = [0, 1000];

/// The default capabilities of a task with an image (`docs/reference/containers.md`).
const CAPABILITIES: [&str; 11] = [
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_NET_BIND_SERVICE",
    "CAP_SYS_CHROOT",
    "CAP_SETFCAP",
];

pub(super) async fn run(options: &Options) -> TestResult<String> {
    let mut fixture = ContainerFixture::start(options, 1, 1).await?;
    let image = fixture.build_image("both").await?;
    let host_namespaces = view::parse_namespaces(&namespace_links()?);
    let (mut property_count, mut intended, mut wrong) = (0, BTreeMap::new(), Vec::new());
    for user in USERS {
        let name = format!("user-{user}");
        let mut one = task(&name, &image, view::SCRIPT);
        one.spec.user = Some(format!("{user}:{user}"));
        one.spec.network = bridge_network();
        one.spec.security_context = Some(Box::new(Security {
            read_only_root_filesystem: Some(true),
            ..Security::default()
        }));
        fixture.create(&one).await?;
        fixture
            .wait_for_state(&name, TaskState::Finished, TASK_TIMEOUT)
            .await?;
        let ours = view::parse(&fixture.log(&name).await?, &host_namespaces);
        let theirs = view::parse(&run_under_runc(&fixture, user).await?, &host_namespaces);
        property_count += ours.len();
        for difference in view::differences(&ours, &theirs) {
            match difference.reason {
                Some(reason) => {
                    intended.insert(difference.description, reason);
                }
                None => wrong.push(format!("user {user}: {}", difference.description)),
            }
        }
    }
    if !wrong.is_empty() {
        return Err(TestError::new(wrong.join("\n  ")));
    }
    fixture.finish().await?;
    let intended = intended
        .iter()
        .map(|(words, why)| format!("\n{words}: {why}"));
    let intended: String = intended.collect();
    Ok(format!(
        "{property_count} properties are the same, except for{intended}"
    ))
}

/// Lists the namespaces of this process in the format of `ls -l`.
fn namespace_links() -> TestResult<String> {
    let mut text = String::new();
    for entry in fs::read_dir("/proc/self/ns")? {
        let entry = entry?;
        let (name, target) = (entry.file_name(), fs::read_link(entry.path())?);
        text += &format!("{} -> {}\n", name.display(), target.display());
    }
    Ok(text)
}

/// Runs the script under runc and returns its output.
async fn run_under_runc(fixture: &ContainerFixture, user: u32) -> TestResult<String> {
    let root = fixture.cluster.root();
    let bundle = root.join(format!("bundle-{user}"));
    fs::create_dir(&bundle)?;
    let config = config(&fixture.rootfs_dir("both"), user);
    fs::write(bundle.join("config.json"), config.to_string())?;
    let (records, bundle) = (root.join("runc").display().to_string(), bundle.display());
    let (bundle, name) = (bundle.to_string(), format!("stoa-e2e-{user}"));
    let args = ["--root", &records, "run", "--bundle", &bundle, &name];
    let ran = command::run("runc".as_ref(), &args, &[], root, "").await?;
    ran.ok()
}

/// Returns the OCI config that is equivalent to a task's defaults.
fn config(root: &Path, user: u32) -> Value {
    let mount = |at: &str, kind: &str, options: &str| {
        let options: Vec<_> = options.split(',').collect();
        json!({"destination": at, "type": kind, "source": kind, "options": options})
    };
    let namespaces = ["pid", "ipc", "uts", "mount", "cgroup", "network"];
    let namespaces = namespaces.map(|kind| json!({"type": kind}));
    let in_force = if user == 0 { &CAPABILITIES[..] } else { &[] };
    json!({
        "ociVersion": "1.0.2",
        "hostname": "both",
        "process": {
            "user": {"uid": user, "gid": user, "additionalGids": [user]},
            "args": ["/bin/sh", "-c", view::SCRIPT],
            "env": ["PATH=/bin"],
            "cwd": "/",
            "capabilities": {"bounding": CAPABILITIES, "permitted": in_force, "effective": in_force},
        },
        "root": {"path": root, "readonly": true},
        "mounts": [
            mount("/proc", "proc", "nosuid,noexec,nodev"),
            mount("/dev", "tmpfs", "nosuid,mode=755,size=65536k"),
            mount("/dev/pts", "devpts", "nosuid,noexec,newinstance,ptmxmode=0666,mode=0620,gid=5"),
            mount("/dev/shm", "tmpfs", "nosuid,noexec,nodev,mode=1777,size=65536k"),
            mount("/dev/mqueue", "mqueue", "nosuid,noexec,nodev"),
            mount("/sys", "sysfs", "nosuid,noexec,nodev,ro"),
            mount("/sys/fs/cgroup", "cgroup", "nosuid,noexec,nodev,relatime,ro"),
        ],
        "linux": {
            "namespaces": namespaces,
            "seccomp": {
                "defaultAction": "SCMP_ACT_ALLOW",
                "syscalls": [{"names": ["kexec_load"], "action": "SCMP_ACT_ERRNO"}],
            },
            // The defaults of Docker and Kubernetes.
            "maskedPaths": [
                "/proc/acpi", "/proc/asound", "/proc/interrupts", "/proc/kcore", "/proc/keys",
                "/proc/latency_stats", "/proc/sched_debug", "/proc/scsi", "/proc/timer_list",
                "/proc/timer_stats", "/sys/devices/virtual/powercap", "/sys/firmware",
            ],
            "readonlyPaths": [
                "/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger",
            ],
        },
    })
}
