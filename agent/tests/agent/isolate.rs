//! Isolation tests: a real supervisor executes plans, and scripts inspect the result from inside.
//!
//! The image is a directory of symlinks into `/usr`, with the host's `/usr` mounted as a volume. So
//! every host program runs in it, and nothing needs to be copied.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;

use k8s_openapi::api::core::v1::{Capabilities, Container, VolumeMount};
use stoa_runtime::container_spec::{
    ImageConfig, PreparedResources, ProcessPlan, RunContainer, RunContainers, UnpackedImage,
};
use stoa_runtime::edge::files::run::RunDir;
use stoa_runtime::isolate::plans;
use stoa_runtime::{ExitCause, HostFeatures, RunSpec};
use tempfile::TempDir;

use super::supervisor::SUPERVISOR;

/// All of these tests need mounts.
pub(crate) const TESTS: [(&str, fn()); 10] = [
    (
        "isolate::a_device_hook_writes_to_a_root_that_then_is_read_only",
        a_device_hook_writes_to_a_root_that_then_is_read_only,
    ),
    (
        "isolate::root_of_a_user_namespace_is_nobody_on_the_host",
        root_of_a_user_namespace_is_nobody_on_the_host,
    ),
    (
        "isolate::a_process_has_the_permissions_that_its_plan_says",
        a_process_has_the_permissions_that_its_plan_says,
    ),
    ("isolate::the_host_is_hidden", the_host_is_hidden),
    (
        "isolate::no_file_of_the_host_stays_open",
        no_file_of_the_host_stays_open,
    ),
    (
        "isolate::links_of_an_image_do_not_redirect_mounts",
        links_of_an_image_do_not_redirect_mounts,
    ),
    (
        "isolate::changes_go_with_the_run_and_may_be_forbidden",
        changes_go_with_the_run_and_may_be_forbidden,
    ),
    (
        "isolate::a_user_is_looked_up_in_the_image",
        a_user_is_looked_up_in_the_image,
    ),
    (
        "isolate::calls_that_change_the_host_are_refused",
        calls_that_change_the_host_are_refused,
    ),
    (
        "isolate::another_user_has_the_hosts_files_but_not_the_agents",
        another_user_has_the_hosts_files_but_not_the_agents,
    ),
];

/// Checks whether this host lets a test mount overlayfs.
pub(crate) fn can_isolate() -> Result<(), String> {
    if !Path::new("/usr/bin/sh").exists() {
        return Err("the programs of this host are not all below /usr".to_owned());
    }
    let root = tempfile::tempdir().unwrap();
    let script = "mkdir l u w r && mount -t overlay -o lowerdir=l,upperdir=u,workdir=w o r";
    let mut command = Command::new("unshare");
    let command = command
        .args(["-m", "sh", "-c", script])
        .current_dir(root.path());
    let done = command.output().map_err(|e| format!("unshare: {e}"))?;
    if done.status.success() {
        return Ok(());
    }
    Err(String::from_utf8_lossy(&done.stderr).trim().to_owned())
}

const FEATURES: HostFeatures = HostFeatures {
    rootless: None,
    open_files_max: None,
    users: true,
    mounts: true,
    overlay: true,
    seccomp: true,
    app_armor: false,
    user_namespaces: true,
    namespace_user_ids: true,
};

/// A run of one process.
struct IsolatedRun {
    root: TempDir,
    pod: RunContainers,
    container: Container,
    prepared: PreparedResources,
}

impl IsolatedRun {
    /// A script that runs on the host's file system.
    fn host(script: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        // Private like the agent's own directory, so that tasks cannot reach each other's files.
        for dir in ["agent/sandboxes/u.0", "agent/run", "agent/changes"] {
            fs::create_dir_all(root.path().join(dir)).unwrap();
        }
        fs::set_permissions(root.path(), fs::Permissions::from_mode(0o755)).unwrap();
        fs::set_permissions(root.path().join("agent"), fs::Permissions::from_mode(0o700)).unwrap();
        let command = ["/bin/sh", "-c", script].map(str::to_owned);
        Self {
            container: Container {
                name: "main".to_owned(),
                command: Some(command.into()),
                ..Container::default()
            },
            prepared: PreparedResources {
                changes: root.path().join("agent/changes"),
                ..PreparedResources::default()
            },
            pod: RunContainers::default(),
            root,
        }
    }

    /// A script in an image.
    fn image(script: &str) -> Self {
        let mut case = Self::host(script);
        let layer = case.root.path().join("layer");
        fs::create_dir_all(layer.join("etc")).unwrap();
        for name in ["bin", "lib", "lib64"] {
            symlink(format!("usr/{name}"), layer.join(name)).unwrap();
        }
        let users = "root:x:0:0::/root:/bin/sh\nweb:x:1033:1034::/srv:/bin/sh\n";
        fs::write(layer.join("etc/passwd"), users).unwrap();
        fs::write(layer.join("etc/group"), "web:x:1034:\nlogs:x:1050:web\n").unwrap();
        let image = UnpackedImage {
            layers: vec![layer],
            config: ImageConfig::default(),
            ..UnpackedImage::default()
        };
        case.prepared.images.insert("main".to_owned(), image);
        case.volume("usr", Path::new("/usr"), "/usr");
        case
    }

    fn volume(&mut self, name: &str, path: &Path, at: &str) {
        self.prepared
            .volumes
            .insert(name.to_owned(), path.to_path_buf());
        let mounts = self.container.volume_mounts.get_or_insert_default();
        mounts.push(VolumeMount {
            name: name.to_owned(),
            mount_path: at.to_owned(),
            read_only: Some(name == "usr"),
            ..VolumeMount::default()
        });
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    /// Runs it. Returns its output and its temporary directory.
    fn run(mut self) -> (String, TempDir) {
        let agent = self.root.path().join("agent");
        self.pod.containers.push(RunContainer {
            spec: self.container,
            ..RunContainer::default()
        });
        let spec = RunSpec {
            env: [("PATH".to_owned(), "/usr/bin:/bin".to_owned())].into(),
            sandbox: agent.join("sandboxes/u.0"),
            container_spec: Some(self.pod),
            ..RunSpec::default()
        };
        let plans: Vec<ProcessPlan> = plans(&spec, &self.prepared, &FEATURES).unwrap();
        let run = agent.join("run");
        let records = RunDir::new(run.clone());
        records.create(&spec).unwrap();
        records.write_plans(&plans).unwrap();
        let supervisor = Command::new(SUPERVISOR).arg("--dir").arg(&run).status();
        assert!(supervisor.unwrap().success());
        let end = records.exit().unwrap().unwrap();
        let read = |name: &str| fs::read_to_string(spec.sandbox.join(name)).unwrap();
        let exited = ExitCause::Exited {
            code: 0,
            out_of_memory: false,
        };
        assert_eq!(end.cause, exited, "{}", read("stderr"));
        (read("stdout"), self.root)
    }
}

/// A script that prints selected lines of `/proc/self/status`.
const STATUS: &str =
    "grep -E '^(Uid|Gid|Groups|CapEff|CapBnd|NoNewPrivs|Seccomp):' /proc/self/status";

fn a_process_has_the_permissions_that_its_plan_says() {
    // The default capabilities, as bits.
    let usual = "00000000800405fb";
    let root = format!(
        "Uid:\t0\t0\t0\t0\nGid:\t0\t0\t0\t0\nGroups:\t0 \nCapEff:\t{usual}\nCapBnd:\t{usual}\nNoNewPrivs:\t0\nSeccomp:\t2\n"
    );
    assert_eq!(IsolatedRun::image(STATUS).run().0, root);
    let strict = IsolatedRun::image(STATUS).with(|case| {
        let security = &mut case.pod.security;
        security.run_as_user = Some(5_000);
        security.run_as_group = Some(5_001);
        security.supplemental_groups = vec![5_002];
        security.allow_privilege_escalation = Some(false);
        security.capabilities = Some(Capabilities {
            add: None,
            drop: Some(vec!["ALL".to_owned()]),
        });
    });
    let none = "0000000000000000";
    let user = format!(
        "Uid:\t5000\t5000\t5000\t5000\nGid:\t5001\t5001\t5001\t5001\nGroups:\t5001 5002 \nCapEff:\t{none}\nCapBnd:\t{none}\nNoNewPrivs:\t1\nSeccomp:\t2\n"
    );
    assert_eq!(strict.run().0, user);
    // The other process in the namespace may only send signals.
    let first = IsolatedRun::image("grep -E '^Cap(Eff|Bnd):' /proc/1/status");
    let kill = "0000000000000020";
    assert_eq!(first.run().0, format!("CapEff:\t{kill}\nCapBnd:\t{kill}\n"));
}

fn the_host_is_hidden() {
    let script = "uname -n; echo /*; echo /dev/*; cat /proc/keys; \
                  for f in /proc/sys/kernel/hostname /sys/kernel/profiling /usr/x /dev/shm/x; do \
                  (echo x > $f) 2>/dev/null && echo $f; done; echo $$$$; cat /proc/self/mounts";
    // `$$` stands for one `$`, as in Kubernetes.
    let case =
        IsolatedRun::image(script).with(|case| case.pod.hostname = Some("inside".to_owned()));
    let (output, root) = case.run();
    let mut lines = output.lines();
    let wanted = [
        "inside",
        "/bin /dev /etc /lib /lib64 /mnt /proc /sys /usr",
        "/dev/fd /dev/full /dev/mqueue /dev/null /dev/ptmx /dev/pts /dev/random /dev/shm /dev/stderr /dev/stdin \
         /dev/stdout /dev/tty /dev/urandom /dev/zero",
        // The keys are hidden, and only one path is writable.
        "/dev/shm/x",
    ];
    for wanted in wanted {
        assert_eq!(lines.next(), Some(wanted), "{output}");
    }
    // The other process is the init that reaps children.
    let number: u32 = lines.next().unwrap().parse().unwrap();
    assert!(number < 10, "{number}");
    let place = root.path().display().to_string();
    assert!(!output.contains(&place), "{output}");
    // The mask is the host's `/dev/null`, whose mode must not be changeable from here.
    let cover = lines.find(|line| line.contains(" /proc/keys ")).unwrap();
    assert!(cover.contains(" ro,"), "{cover}");
}

fn no_file_of_the_host_stays_open() {
    let script = "ls /proc/self/fd | wc -l; readlink /proc/self/cwd; \
                  stat -L -c %d /dev/stdin /dev/null | uniq | wc -l";
    let (output, _root) = IsolatedRun::image(script).run();
    // stdin, stdout, stderr, and the directory that `ls` reads. stdin is the image's own device.
    assert_eq!(output, "4\n/\n1\n");
}

fn links_of_an_image_do_not_redirect_mounts() {
    let case = IsolatedRun::image("cat /data/file /up/file; echo more > /data/new").with(|case| {
        let root = case.root.path().to_path_buf();
        let (outside, volume) = (root.join("outside"), root.join("volume"));
        fs::create_dir_all(&outside).unwrap();
        fs::create_dir_all(&volume).unwrap();
        fs::write(volume.join("file"), "volume\n").unwrap();
        symlink(&outside, root.join("layer/data")).unwrap();
        let up = format!("../../../../../../../../{}", outside.display());
        symlink(up, root.join("layer/up")).unwrap();
        case.volume("data", &volume, "/data");
        case.volume("up", &volume, "/up");
    });
    let (output, root) = case.run();
    assert_eq!(output, "volume\nvolume\n");
    assert_eq!(
        fs::read_dir(root.path().join("outside")).unwrap().count(),
        0
    );
    assert_eq!(
        fs::read_to_string(root.path().join("volume/new")).unwrap(),
        "more\n"
    );
}

fn changes_go_with_the_run_and_may_be_forbidden() {
    let script = "(echo x > /new) 2>/dev/null && cat /new; echo y > $STOA_SANDBOX/mine; pwd";
    let (output, root) = IsolatedRun::image(script).run();
    assert_eq!(output, "x\n/\n");
    assert!(!root.path().join("layer/new").exists());
    let mine = root.path().join("agent/sandboxes/u.0/mine");
    assert_eq!(fs::read_to_string(mine).unwrap(), "y\n");
    let closed = IsolatedRun::image(script).with(|case| {
        case.pod.security.read_only_root_filesystem = Some(true);
    });
    assert_eq!(closed.run().0, "/\n");
}

fn a_device_hook_writes_to_a_root_that_then_is_read_only() {
    let hook = serde_json::json!({
        "hookName": "createContainer", "path": "/bin/sh", "env": ["A=own"],
        "args": ["sh", "-c", "grep -q bundle && echo $A$STOA_SANDBOX > root/cache"],
    });
    let case = IsolatedRun::image("cat /cache; stat -c %a /cache; test ! -w /cache").with(|case| {
        case.pod.security.read_only_root_filesystem = Some(true);
        case.prepared.device_hooks = vec![serde_json::from_value(hook).unwrap()];
    });
    assert_eq!(case.run().0, "own\n644\n");
}

fn a_user_is_looked_up_in_the_image() {
    let script = "id -u; id -g; id -G; echo $HOME; echo z > /dev/stdout; echo > $STOA_SANDBOX/mine";
    let case = IsolatedRun::image(script).with(|case| {
        let image = case.prepared.images.get_mut("main").unwrap();
        image.config.user = "web".to_owned();
    });
    let (output, root) = case.run();
    assert_eq!(output, "1033\n1034\n1034 1050\n/srv\nz\n");
    let mine = root.path().join("agent/sandboxes/u.0/mine");
    assert_eq!(fs::metadata(mine).unwrap().uid(), 1_033);
}

fn calls_that_change_the_host_are_refused() {
    let script = "for call in 'unshare -U true' 'mount -t tmpfs x /mnt' 'chroot / true'; do \
                  $call 2>/dev/null && echo $call; done; true";
    assert_eq!(IsolatedRun::image(script).run().0, "chroot / true\n");
}

fn another_user_has_the_hosts_files_but_not_the_agents() {
    let script = "id -u; cd $STOA_SANDBOX && echo a > mine && cat mine; ls ../..; ls ..; test -e /etc/passwd";
    let case = IsolatedRun::host(script).with(|case| case.pod.security.run_as_user = Some(5_000));
    assert_eq!(case.run().0, "5000\na\nsandboxes\nu.0\n");
}

fn root_of_a_user_namespace_is_nobody_on_the_host() {
    let script = "read inside outside count < /proc/self/uid_map
                  echo $(id -u) $inside $((outside >= 0x70000000)) $count
                  stat -c %u /etc/passwd / $STOA_SANDBOX
                  echo more >> /etc/passwd && echo changed > /dev/stdout
                  touch $STOA_SANDBOX/own $STOA_SANDBOX/given && chown 1033 $STOA_SANDBOX/given
                  stat -c %u /proc/sys/kernel";
    let (output, root) = IsolatedRun::image(script)
        .with(|case| case.pod.own_users = true)
        .run();
    assert_eq!(output, "0 0 1 65536\n0\n0\n0\nchanged\n65534\n");
    // The ID mapping does not affect ownership on disk.
    let owner = |name| {
        fs::metadata(root.path().join("agent/sandboxes/u.0").join(name))
            .unwrap()
            .uid()
    };
    assert_eq!((owner("own"), owner("given")), (0, 1_033));

    let other = IsolatedRun::image("id -u > /dev/stdout; touch $STOA_SANDBOX/own").with(|case| {
        case.pod.own_users = true;
        case.pod.security.run_as_user = Some(1_033);
    });
    assert_eq!(other.run().0, "1033\n");
}
