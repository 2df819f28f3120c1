//! What the program of an image can rely on, as under runc: its process, its files and its errors.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::PathBuf;

use rustix::fs::{XattrFlags, setxattr};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use serde_json::json;

use super::image_host::{ImageHost, create_dir, pod};

pub(crate) fn a_program_is_pid_1_on_request_or_if_it_is_an_init_system() {
    let config = json!({"Entrypoint": ["/sbin/init", "-c", "echo $$"]});
    let host = ImageHost::with_image(&config, |root| {
        symlink("/bin/sh", create_dir(root.join("sbin"), 0o755).join("init")).unwrap();
    });
    let entrypoint = || json!({"command": null});
    for (name, container, spec, wanted) in [
        ("default", json!({}), json!({}), "2\n"),
        ("requested", json!({}), json!({"initProcess": false}), "1\n"),
        ("init", entrypoint(), json!({}), "1\n"),
        ("below", entrypoint(), json!({"initProcess": true}), "2\n"),
    ] {
        assert_eq!(host.run(name, "echo $$", container, spec), wanted, "{name}");
    }
}

pub(crate) fn a_user_has_its_groups_working_directory_and_default_signals() {
    let config = json!({"User": "app", "WorkingDir": "/closed/in"});
    let host = ImageHost::with_image(&config, |root| {
        create_dir(root.join("closed/in"), 0o755);
        create_dir(root.join("closed"), 0o700);
        create_dir(root.to_path_buf(), 0o770);
        chown(root, Some(1_000), Some(50)).unwrap();
    });
    let script = "readlink /proc/self/cwd; stat -c '%u:%g %a' /
                  exec grep -E '^(Groups|SigIgn|SigBlk):' /proc/self/status";
    let none = "0000000000000000";
    assert_eq!(
        host.run("t", script, json!({}), json!({})),
        format!("/closed/in\n1000:50 775\nGroups:\t50 1000 \nSigBlk:\t{none}\nSigIgn:\t{none}\n")
    );
    let strict = pod(
        json!({"strictGroups": true}),
        json!({"securityContext": {"supplementalGroups": [7]}}),
    );
    assert_eq!(host.run("strict", "id -G", json!({}), strict), "1000 7\n");
}

pub(crate) fn the_output_and_variables_of_a_program_are_in_proc_1() {
    let host = ImageHost::with_image(&json!({"Env": ["OWN=value"]}), |_| {});
    let script = "tr '\\0' '\\n' < /proc/1/environ | grep ^OWN= > /proc/1/fd/1
                  ! head -c 1 /proc/1/maps /proc/1/task/1/environ -q 2> /dev/null | grep -a ''";
    for (name, spec) in [
        ("root", json!({})),
        ("user", json!({"user": "app"})),
        ("mapped", json!({"hostUsers": false})),
    ] {
        let output = host.run(name, script, json!({}), spec);
        assert_eq!(output, "OWN=value\n", "{name}");
    }
}

pub(crate) fn the_stop_signal_is_the_containers_or_else_the_images() {
    let host = ImageHost::with_image(&json!({"StopSignal": "SIGRTMIN+3"}), |_| {});
    let script = "for n in 10 15 37; do trap \"echo $n; exit 0\" $n; done
                  echo up; sleep 1000 & wait";
    let own = || json!({"lifecycle": {"stopSignal": "SIGUSR1"}});
    for (name, container, spec, wanted) in [
        ("image", json!({}), json!({}), "up\n37\n"),
        ("task", own(), json!({}), "up\n10\n"),
        ("pod", own(), pod(json!({}), json!({})), "up\n10\n"),
    ] {
        host.start(name, &[host.container("main", script, container)], spec);
        host.until_output(name, "main", "up\n");
        host.stop(name, "20s");
        assert_eq!(host.output(name, "main"), wanted, "{name}");
    }
}

/// A tmpfs that is unmounted on drop.
struct MountedTmpfs(PathBuf);

impl Drop for MountedTmpfs {
    fn drop(&mut self) {
        unmount(&self.0, UnmountFlags::DETACH).unwrap();
    }
}

pub(crate) fn submounts_are_read_only_on_request_and_in_a_task() {
    let dir = tempfile::tempdir().unwrap();
    let inner = create_dir(dir.path().join("inner"), 0o755);
    mount("tmpfs", &inner, "tmpfs", MountFlags::empty(), c"size=4k").unwrap();
    let _mounted = MountedTmpfs(inner);
    let modes = ["Disabled", "Enabled", "IfPossible", "unset"].map(|name| {
        let (path, mode) = (format!("/v/{name}"), (name != "unset").then_some(name));
        json!({"name": "v", "mountPath": path, "readOnly": true, "recursiveReadOnly": mode})
    });
    let mounts = || json!({"volumeMounts": modes});
    let spec = || json!({"volumes": [{"name": "v", "hostPath": {"path": dir.path()}}]});
    let script = "cd /v; for at in * */inner; do touch $at/a 2> /dev/null && echo $at; done; true";
    let host = ImageHost::new();
    assert_eq!(host.run("t", script, mounts(), spec()), "Disabled/inner\n");
    let writable = host.run("p", script, mounts(), pod(json!({}), spec()));
    assert_eq!(writable, "Disabled/inner\nunset/inner\n");
}

pub(crate) fn a_user_writes_to_its_sub_path() {
    let host = ImageHost::with_image(&json!({"User": "app"}), |_| {});
    for (name, context, wanted) in [
        ("plain", json!({}), "1000\n"),
        ("grouped", json!({"fsGroup": 2_000}), "2000\n"),
    ] {
        let container = json!({
            "env": [{"name": "PART", "value": "logs"}],
            "volumeMounts": [
                {"name": "v", "mountPath": "/cache", "subPath": "cache"},
                {"name": "v", "mountPath": "/logs", "subPathExpr": "$(PART)/own"},
                {"name": "v", "mountPath": "/all"},
            ],
        });
        let spec = json!({"securityContext": context, "volumes": [{"name": "v", "emptyDir": {}}]});
        let script = "touch /cache/a /logs/b; stat -c %g /all/cache/a /all/logs/own/b | uniq";
        assert_eq!(host.run(name, script, container, spec), wanted);
    }
}

pub(crate) fn a_volume_is_mounted_inside_a_read_only_volume() {
    let item = json!({"path": "name", "fieldRef": {"fieldPath": "metadata.name"}});
    let spec = json!({"volumes": [
        {"name": "outer", "downwardAPI": {"items": [item]}},
        {"name": "inner", "emptyDir": {}},
        {"name": "empty", "emptyDir": {}},
    ]});
    let container = json!({"volumeMounts": [
        {"name": "empty", "mountPath": "/empty", "readOnly": true},
        {"name": "inner", "mountPath": "/empty/b"},
        {"name": "inner", "mountPath": "/config/a/b"},
        {"name": "outer", "mountPath": "/config"},
    ]});
    let script = "cat /config/name; touch /config/a/b/file /empty/b/file &&
                  ! touch /config/a/file && ! touch /empty/file";
    assert_eq!(ImageHost::new().run("t", script, container, spec), "t");
}

pub(crate) fn the_volumes_of_an_image_are_writable_on_a_read_only_root() {
    let volumes = json!({"/": {}, "/empty": {}, "/filled": {}, "/missing": {}, "/etc/passwd": {}});
    let host = ImageHost::with_image(&json!({"Volumes": volumes}), |root| {
        chown(create_dir(root.join("empty"), 0o700), Some(1_000), None).unwrap();
        let filled = create_dir(root.join("filled"), 0o755);
        fs::write(filled.join("file"), "content\n").unwrap();
    });
    let script = "set -e; touch /empty/a /filled/a /missing/a; cat /filled/file
                  stat -c '%u %a' /empty; ! touch /a";
    let spec = json!({"securityContext": {"readOnlyRootFilesystem": true}});
    let output = host.run("t", script, json!({}), spec);
    assert_eq!(output, "content\n1000 700\n");
}

pub(crate) fn hosts_is_a_writable_copy_on_the_host_network() {
    // Compare the inodes instead of writing, so that a failure cannot change the host's file.
    let spec = json!({"volumes": [{"name": "etc", "hostPath": {"path": "/etc"}}]});
    let mounts = json!({"volumeMounts": [{"name": "etc", "mountPath": "/host", "readOnly": true}]});
    let script =
        "test -w /etc/hosts && cmp /etc/hosts /host/hosts && ! test /etc/hosts -ef /host/hosts";
    ImageHost::new().run("t", script, mounts, spec);
}

pub(crate) fn an_error_names_what_the_program_lacks() {
    let host = ImageHost::with_image(&json!({}), |root| {
        fs::copy("/usr/bin/true", root.join("ping")).unwrap();
        fs::write(root.join("sigsys"), "#!/bin/sh\nkill -SYS $$\n").unwrap();
        fs::set_permissions(root.join("sigsys"), fs::Permissions::from_mode(0o755)).unwrap();
        // `cap_net_raw=ep`.
        let xattr = [0x0200_0001_u32, 1 << 13, 0, 0, 0].map(u32::to_le_bytes);
        let (name, flags) = ("security.capability", XattrFlags::empty());
        setxattr(root.join("ping"), name, &xattr.concat(), flags).unwrap();
    });
    for (name, program, wanted) in [
        ("ping", "/ping", "/ping has the file capabilities NET_RAW,"),
        ("missing", "/none", "there is no such file in the container"),
        (
            "foreign",
            "/sigsys",
            "a forbidden system call or architecture",
        ),
    ] {
        let container = host.container("main", "", json!({"command": [program]}));
        host.start(name, &[container], json!({}));
        let message = host.until_ended(name)["message"].to_string();
        assert!(message.contains(wanted), "{message}");
    }
}

pub(crate) fn a_32_bit_program_runs_under_the_default_seccomp_profile() {
    // `exit(-unshare(0))`. Only the filter makes that syscall fail.
    const SOURCE: &str = ".globl _start; _start: mov $310, %eax; xor %ebx, %ebx; int $0x80
                          sub %eax, %ebx; mov $1, %eax; int $0x80\n";
    if cfg!(not(target_arch = "x86_64")) {
        return;
    }
    let host = ImageHost::with_image(&json!({}), |root| {
        fs::write(root.join("i386.s"), SOURCE).unwrap();
        let mut cc = std::process::Command::new("cc");
        cc.args(["-m32", "-static", "-nostdlib", "-o", "i386", "i386.s"]);
        assert!(cc.current_dir(root).status().unwrap().success());
    });
    let output = host.run("t", "/i386 || echo errno $?", json!({}), json!({}));
    assert_eq!(output, "errno 1\n");
}
