//! Table tests of the plans built from task specs: commands, environments, mounts and privileges.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Capabilities, Container, ContainerPort, EnvVar, SeccompProfile, SecretVolumeSource,
    SecurityContext, VolumeMount,
};
use serde_json::{Value, json};
use stoa_manifests::kinds::{PodSettings, Security, Volume};

use super::*;
use crate::ProcessIdentity;
use crate::confine::rootfs::{BindMount, MountSource, MountTree, RootfsBase, RootfsMount};
use crate::confine::seccomp::SeccompPolicy;
use crate::confine::{OomPriority, capability};
use crate::container_spec::{ImageConfig, PidNamespace, RunNetwork};

const FEATURES: HostFeatures = HostFeatures {
    rootless: None,
    open_files_max: None,
    users: true,
    mounts: true,
    overlay: true,
    seccomp: true,
    app_armor: true,
    user_namespaces: true,
    namespace_user_ids: true,
};

fn strings(words: &[&str]) -> Vec<String> {
    words.iter().map(|&word| word.to_owned()).collect()
}

fn named(name: &str, value: &str) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

fn mounted(name: &str, at: &str) -> VolumeMount {
    VolumeMount {
        name: name.to_owned(),
        mount_path: at.to_owned(),
        ..VolumeMount::default()
    }
}

fn image() -> UnpackedImage {
    UnpackedImage {
        name: "app:1".to_owned(),
        layers: vec!["/images/b".into(), "/images/a".into()],
        config: ImageConfig {
            entrypoint: strings(&["/entry", "$(A)"]),
            cmd: strings(&["serve"]),
            env: vec![named("PATH", "/app"), named("A", "image"), named("B", "b")],
            working_dir: "/srv".to_owned(),
            stop_signal: "SIGQUIT".to_owned(),
            ..ImageConfig::default()
        },
        ..UnpackedImage::default()
    }
}

/// A run with one container, and its prepared resources.
#[derive(Clone)]
struct IsolationFixture {
    spec: RunSpec,
    pod: RunContainers,
    container: Container,
    prepared: PreparedResources,
}

impl IsolationFixture {
    fn host() -> Self {
        let env = [
            named("PATH", "/bin"),
            named("HOME", "/agent/sandboxes/u.0"),
            named("STOA_TASK", "t"),
            named("STOA_SANDBOX", "/agent/sandboxes/u.0"),
        ];
        Self {
            spec: RunSpec {
                env: env.into(),
                sandbox: "/agent/sandboxes/u.0".into(),
                cgroups: vec!["/c/memory/u.0".into()],
                ..RunSpec::default()
            },
            pod: RunContainers::default(),
            container: Container {
                name: "main".to_owned(),
                command: Some(strings(&["sleep", "1"])),
                ..Container::default()
            },
            prepared: PreparedResources {
                changes: "/agent/tasks/u.0/changes".into(),
                ..PreparedResources::default()
            },
        }
    }

    fn image() -> Self {
        let mut case = Self::host();
        case.container.command = None;
        case.prepared.images.insert("main".to_owned(), image());
        case
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn try_plan(mut self, features: &HostFeatures) -> Result<ProcessPlan, String> {
        self.pod.containers.push(RunContainer {
            spec: self.container,
            ..RunContainer::default()
        });
        self.spec.container_spec = Some(self.pod);
        plans(&self.spec, &self.prepared, features).map(|mut plans| plans.remove(0))
    }

    fn plan(self) -> ProcessPlan {
        self.try_plan(&FEATURES).unwrap()
    }
}

#[test]
fn a_pilot_gives_each_run_its_index() {
    let pilot = IsolationFixture::host().with(|case| {
        case.pod.is_pilot = true;
        let words = ["fit", "$(JOB_COMPLETION_INDEX)", "$$(SLURM_ARRAY_TASK_ID)"];
        case.container.command = Some(strings(&words));
    });
    let id = crate::pilot::IndexRunId { index: 7, run: 0 };
    let plan = pilot.plan().for_index(id, "", None);
    assert_eq!(plan.command, ["fit", "7", "$(SLURM_ARRAY_TASK_ID)"]);
    assert_eq!(plan.env["SLURM_ARRAY_TASK_ID"], "7");
}

fn tree(plan: &ProcessPlan) -> Option<&MountTree> {
    plan.steps.iter().find_map(|step| {
        if let IsolationStep::Root(tree) = step {
            Some(tree)
        } else {
            None
        }
    })
}

fn identity(plan: &ProcessPlan) -> Option<&ProcessIdentity> {
    plan.steps.iter().find_map(|step| {
        if let IsolationStep::Identity(identity) = step {
            Some(identity)
        } else {
            None
        }
    })
}

fn source<'a>(tree: &'a MountTree, at: &str) -> Option<&'a MountSource> {
    let mut mounts = tree.mounts.iter().rev();
    mounts.find_map(|mount| (mount.at == Path::new(at)).then_some(&mount.source))
}

#[test]
fn commands_replace_entry_points_as_in_kubernetes() {
    type Words = Option<&'static [&'static str]>;
    let table: [(Words, Words, &[&str]); 5] = [
        (None, None, &["/entry", "$(A)", "serve"]),
        (None, Some(&["$(B)"]), &["/entry", "$(A)", "b"]),
        (Some(&["sh"]), None, &["sh"]),
        (
            Some(&["sh"]),
            Some(&["-c", "x$(A)"]),
            &["sh", "-c", "ximage"],
        ),
        (Some(&["$(NO)"]), None, &["$(NO)"]),
    ];
    for (command, args, wanted) in table {
        let case = IsolationFixture::image().with(|case| {
            case.container.command = command.map(strings);
            case.container.args = args.map(strings);
        });
        assert_eq!(case.plan().command, wanted, "{command:?} {args:?}");
    }
    let empty = IsolationFixture::image().with(|case| {
        case.prepared
            .images
            .insert("main".to_owned(), UnpackedImage::default());
    });
    let refused = empty.try_plan(&FEATURES).unwrap_err();
    assert!(refused.contains("names no command"), "{refused}");
}

#[test]
fn a_command_that_is_too_long_after_expansion_is_rejected() {
    let case = |args: Vec<String>| {
        IsolationFixture::image().with(|case| {
            case.container.args = Some(args);
            case.container.env = Some(vec![EnvVar {
                name: "LONG".to_owned(),
                value: Some("x".repeat(100 << 10)),
                value_from: None,
            }]);
        })
    };
    let long = "$(LONG)".to_owned();
    assert!(case(vec![long.clone(); 60]).try_plan(&FEATURES).is_ok());
    for args in [vec![long.clone(); 100_000], vec![long.repeat(100_000)]] {
        let refused = case(args).try_plan(&FEATURES).unwrap_err();
        assert!(refused.contains("is too long"), "{refused}");
    }
}

#[test]
fn environment_sources_are_merged() {
    let case = IsolationFixture::image().with(|case| {
        case.pod.hostname = Some("web-0".to_owned());
        case.prepared.ports.push(ContainerPort {
            name: Some("http-alt".to_owned()),
            host_port: Some(31_000),
            container_port: 80,
            ..ContainerPort::default()
        });
        let own = [named("A", "task"), named("STOA_TASK", "a lie")];
        case.prepared.env.insert("main".to_owned(), own.into());
    });
    let wanted = [
        named("A", "task"),
        named("B", "b"),
        named("HOSTNAME", "web-0"),
        named("PATH", "/app"),
        named("PORT_HTTP_ALT", "31000"),
        named("STOA_SANDBOX", "/mnt/stoa/sandbox"),
        named("STOA_TASK", "t"),
    ];
    assert_eq!(case.plan().env, BTreeMap::from(wanted));
    let host = IsolationFixture::host().with(|case| {
        case.container.env = Some(vec![EnvVar {
            name: "A".to_owned(),
            value: Some("own".to_owned()),
            value_from: None,
        }]);
    });
    let mut wanted = host.spec.env.clone();
    wanted.extend([named("A", "own")]);
    assert_eq!(host.plan().env, wanted);
}

#[test]
fn an_image_sets_the_working_dir_signal_and_pid_namespace() {
    let plan = IsolationFixture::image().plan();
    assert_eq!(plan.working_dir, Path::new("/srv"));
    assert_eq!((plan.stop_signal, plan.own_pids), (3, true));
    let plan =
        IsolationFixture::host().with(|case| case.container.working_dir = Some("in".to_owned()));
    let plan = plan.plan();
    assert_eq!(plan.working_dir, Path::new("/agent/sandboxes/u.0/in"));
    assert_eq!((plan.stop_signal, plan.own_pids), (15, false));
}

#[test]
fn a_plain_command_gets_only_the_default_steps() {
    let case = IsolationFixture::host();
    let mut usual = case.spec.plan(&FEATURES).unwrap();
    usual.push(IsolationStep::Descriptors);
    // None of it needs root.
    assert_eq!(
        case.try_plan(&HostFeatures::default()).unwrap().steps,
        usual
    );
}

/// Returns the positions of the root, identity, no-new-privileges and seccomp steps.
fn step_positions(plan: &ProcessPlan) -> [Option<usize>; 4] {
    let place = |is: fn(&IsolationStep) -> bool| plan.steps.iter().position(is);
    [
        place(|step| matches!(step, IsolationStep::Root(_))),
        place(|step| matches!(step, IsolationStep::Identity(_))),
        place(|step| matches!(step, IsolationStep::NoNewPrivileges)),
        place(|step| matches!(step, IsolationStep::SystemCalls { .. })),
    ]
}

#[test]
fn privileges_are_dropped_in_a_valid_order() {
    let [root, identity, privileges, calls] = step_positions(&IsolationFixture::image().plan());
    assert!(
        root < calls && calls < identity,
        "{root:?} {calls:?} {identity:?}"
    );
    assert_eq!(privileges, None);
    let strict = IsolationFixture::image().with(|case| {
        case.pod.security.allow_privilege_escalation = Some(false);
    });
    let strict = step_positions(&strict.plan());
    assert!(strict.is_sorted() && strict[0].is_some(), "{strict:?}");
}

#[test]
fn the_container_security_context_overrides_the_tasks() {
    let whole = Security {
        run_as_user: Some(5),
        run_as_group: Some(6),
        supplemental_groups: vec![7],
        fs_group: Some(8),
        ..Security::default()
    };
    let own = SecurityContext {
        run_as_user: Some(50),
        capabilities: Some(Capabilities {
            add: None,
            drop: Some(strings(&["ALL"])),
        }),
        ..SecurityContext::default()
    };
    let case = IsolationFixture::image().with(|case| case.pod.security = whole);
    let plan = case.clone().plan();
    let who = identity(&plan).unwrap();
    let found = (who.user.as_deref(), who.group, who.groups.as_slice());
    assert_eq!(found, (Some("5"), Some(6), &[7, 8][..]));
    assert_eq!(who.capabilities, Some(capability::DEFAULT));
    let plan = case
        .with(|case| case.container.security_context = Some(own))
        .plan();
    let who = identity(&plan).unwrap();
    assert_eq!((who.user.as_deref(), who.group), (Some("50"), Some(6)));
    assert_eq!(who.capabilities, Some(0));
    let filter = IsolationStep::SystemCalls {
        profile: SeccompPolicy::Default { capabilities: 0 },
    };
    assert!(plan.steps.contains(&filter));
}

#[test]
fn privileged_processes_are_not_confined() {
    let case = IsolationFixture::image().with(|case| case.pod.security.privileged = Some(true));
    let plan = case.plan();
    assert_eq!(identity(&plan).unwrap().capabilities, None);
    assert!(
        !plan
            .steps
            .iter()
            .any(|step| matches!(step, IsolationStep::SystemCalls { .. }))
    );
    let tree = tree(&plan).unwrap();
    assert!(matches!(source(tree, "/dev"), Some(MountSource::Bind(_))));
    assert_eq!(source(tree, "/proc/kcore"), None);
}

#[test]
fn parent_mounts_come_before_their_children() {
    let case = IsolationFixture::image().with(|case| {
        let mut inner = mounted("v", "/data/inner");
        inner.sub_path = Some("a/b".to_owned());
        inner.read_only = Some(true);
        case.container.volume_mounts =
            Some(vec![inner, mounted("v", "/data"), mounted("v", "here")]);
        case.prepared
            .volumes
            .insert("v".to_owned(), "/volumes/v".into());
        case.pod.security.read_only_root_filesystem = Some(true);
    });
    let plan = case.plan();
    let tree = tree(&plan).unwrap();
    let changes = "/agent/tasks/u.0/changes/main".into();
    let layers = vec!["/images/b".into(), "/images/a".into()];
    assert_eq!(tree.base, RootfsBase::Layers { layers, changes });
    assert!(tree.read_only);
    assert_eq!(tree.dirs, [Path::new("/srv")]);
    let last: Vec<&RootfsMount> = tree.mounts.iter().rev().take(3).rev().collect();
    let places: Vec<&Path> = last.iter().map(|mount| mount.at.as_path()).collect();
    let wanted = ["/data", "/data/inner", "/mnt/stoa/sandbox/here"].map(Path::new);
    assert_eq!(places, wanted);
    let inner = BindMount {
        inner: "a/b".into(),
        read_only: true,
        ..BindMount::from_path(Path::new("/volumes/v"))
    };
    assert_eq!(last[1].source, MountSource::Bind(inner));
}

#[test]
fn a_volume_over_the_sandbox_keeps_its_owner() {
    for (at, wanted) in [
        ("/data", Some(SANDBOX)),
        ("/mnt/stoa/sandbox/in", Some(SANDBOX)),
        ("/mnt", None),
        ("/mnt/stoa/sandbox/", None),
        (".", None),
    ] {
        let case = IsolationFixture::image().with(|case| {
            case.prepared.volumes.insert("v".to_owned(), "/v".into());
            case.container.volume_mounts = Some(vec![mounted("v", at)]);
        });
        let plan = case.plan();
        let found = identity(&plan).unwrap().sandbox.as_deref();
        assert_eq!(found, wanted.map(Path::new), "{at}");
    }
}

#[test]
fn agent_managed_volumes_are_read_only() {
    let case = |volume: Volume| {
        IsolationFixture::image().with(|case| {
            case.prepared.volumes.insert("v".to_owned(), "/v".into());
            case.container.volume_mounts = Some(vec![mounted("v", "/v")]);
            let name = "v".to_owned();
            case.pod.volumes.push(Volume { name, ..volume });
        })
    };
    let secret = Volume {
        secret: Some(SecretVolumeSource::default()),
        ..Volume::default()
    };
    for (volume, wanted) in [(secret, true), (Volume::default(), false)] {
        let plan = case(volume).plan();
        let bind = BindMount {
            read_only: wanted,
            ..BindMount::from_path(Path::new("/v"))
        };
        assert_eq!(
            source(tree(&plan).unwrap(), "/v"),
            Some(&MountSource::Bind(bind))
        );
    }
}

#[test]
fn a_host_command_may_have_a_user_and_a_private_sandbox() {
    let mut case = IsolationFixture::host();
    case.pod.security.run_as_user = Some(1_000);
    let plan = case.plan();
    let tree = tree(&plan).unwrap();
    assert_eq!(tree.base, RootfsBase::Host);
    assert!(matches!(
        source(tree, "/agent"),
        Some(MountSource::Tmpfs { .. })
    ));
    let sandbox = Path::new("/agent/sandboxes/u.0");
    let own = MountSource::Bind(BindMount::from_path(sandbox));
    assert_eq!(source(tree, "/agent/sandboxes/u.0"), Some(&own));
    let who = identity(&plan).unwrap();
    assert_eq!(who.sandbox.as_deref(), Some(sandbox));
    assert_eq!(who.capabilities, None);
}

#[test]
fn network_files_are_mounted() {
    let case = IsolationFixture::image().with(|case| {
        let files = [("/etc/hosts".to_owned(), "/n/hosts".into())];
        case.prepared.network = Some(RunNetwork {
            namespace: "/n/ns".into(),
            address: None,
            gateway: None,
            files: files.into(),
        });
    });
    let plan = case.plan();
    let path = "/n/ns".into();
    assert!(plan.steps.contains(&IsolationStep::Network { path }));
    let hosts = source(tree(&plan).unwrap(), "/etc/hosts");
    assert_eq!(
        hosts,
        Some(&MountSource::Bind(BindMount::from_path(Path::new(
            "/n/hosts"
        ))))
    );
}

#[test]
fn containers_share_namespaces_as_in_a_pod() {
    let mut case = IsolationFixture::image();
    case.pod.hostname = Some("web-0".to_owned());
    case.prepared.images.insert("side".to_owned(), image());
    let side = Container {
        name: "side".to_owned(),
        ..Container::default()
    };
    for spec in [case.container, side] {
        case.pod.containers.push(RunContainer {
            spec,
            ..RunContainer::default()
        });
    }
    case.spec.container_spec = Some(case.pod);
    let plans = plans(&case.spec, &case.prepared, &FEATURES).unwrap();
    let shared = |plan: &ProcessPlan| {
        let steps = plan.steps.iter().filter(|step| step.is_per_run());
        steps.cloned().collect::<Vec<_>>()
    };
    let ipc = IsolationStep::Namespaces {
        of: vec![UnsharedNamespace::Ipc],
    };
    let name = "web-0".to_owned();
    assert_eq!(shared(&plans[0]), [ipc, IsolationStep::Hostname { name }]);
    assert_eq!(shared(&plans[1]), shared(&plans[0]));
}

#[test]
fn unsupported_settings_are_reported() {
    type Change = fn(&mut IsolationFixture);
    let table: [(Change, &str); 8] = [
        (
            |case| case.pod.security.run_as_user = Some(-1),
            "runAsUser: -1 is not a valid uid",
        ),
        (
            |case| {
                let add = Some(strings(&["FLY"]));
                case.pod.security.capabilities = Some(Capabilities { add, drop: None });
            },
            "no capability \"FLY\"",
        ),
        (
            |case| {
                case.pod.security.seccomp_profile = Some(SeccompProfile {
                    type_: "Localhost".to_owned(),
                    localhost_profile: Some("mine.json".to_owned()),
                });
            },
            "no seccomp profile \"mine.json\"",
        ),
        (
            |case| {
                case.container.volume_mounts = Some(vec![mounted("x", "/x")]);
            },
            "x: the task has no volume of this name",
        ),
        (
            |case| {
                case.prepared.volumes.insert("x".to_owned(), "/x".into());
                case.container.volume_mounts = Some(vec![VolumeMount {
                    sub_path: Some("../y".to_owned()),
                    ..mounted("x", "/x")
                }]);
            },
            "subPath: ../y leads out of it",
        ),
        (|case| case.spec.open_files = Some(10), "this host allows 9"),
        (
            |case| {
                let image = case.prepared.images.get_mut("main").unwrap();
                image.config.stop_signal = "SIGNAL".to_owned();
            },
            "no signal \"SIGNAL\"",
        ),
        (
            |case| case.container.name = "side".to_owned(),
            "side: spec.command: names no program",
        ),
    ];
    let features = HostFeatures {
        open_files_max: Some(9),
        ..FEATURES
    };
    for (change, words) in table {
        let refused = IsolationFixture::image()
            .with(change)
            .try_plan(&features)
            .unwrap_err();
        assert!(refused.contains(words), "{refused}");
    }
    let refused = IsolationFixture::image()
        .try_plan(&HostFeatures::default())
        .unwrap_err();
    assert!(
        refused.contains("the agent may not mount here"),
        "{refused}"
    );
}

#[test]
fn seccomp_profile_names_cannot_escape_their_dir() {
    let profile = |name: &str| {
        Some(SeccompProfile {
            type_: "Localhost".to_owned(),
            localhost_profile: Some(name.to_owned()),
        })
    };
    let names = ["a/b.json", "../c.json", "/d.json"];
    let member = |name: &str| RunContainer {
        spec: Container {
            security_context: Some(SecurityContext {
                seccomp_profile: profile(name),
                ..SecurityContext::default()
            }),
            ..Container::default()
        },
        ..RunContainer::default()
    };
    let mut pod = RunContainers {
        containers: names.map(member).into(),
        ..RunContainers::default()
    };
    pod.security.seccomp_profile = profile("e.json");
    assert_eq!(
        pod.seccomp_profiles().into_iter().collect::<Vec<_>>(),
        ["a/b.json", "e.json"]
    );
}

/// The only container of a Pod with these settings.
fn in_pod(mut settings: Value) -> IsolationFixture {
    settings["uid"] = json!("p");
    let settings: PodSettings = serde_json::from_value(settings).unwrap();
    IsolationFixture::image().with(|case| case.pod.pod = Some(Box::new(settings)))
}

#[test]
fn a_pod_chooses_the_pid_namespace() {
    let debug = json!([{"container": {"name": "main"}, "target": "app"}]);
    for (settings, wanted) in [
        (json!({}), Some(PidNamespace::Private)),
        (json!({"hostPID": true}), None),
        (
            json!({"shareProcessNamespace": true}),
            Some(PidNamespace::Pod),
        ),
        (
            json!({"ephemeralContainers": debug}),
            Some(PidNamespace::Container("app".to_owned())),
        ),
    ] {
        let plan = in_pod(settings).plan();
        assert_eq!((plan.own_pids, plan.pid_namespace), (false, wanted));
    }
}

#[test]
fn a_pod_sets_no_sysctl_that_affects_the_host() {
    for (name, words) in [
        ("kernel.core_pattern", "it applies to the whole host"),
        ("vm/max_map_count", "it applies to the whole host"),
        ("fs.mqueue.msg_max", "the host's IPC namespace"),
        ("net.core.somaxconn", "the host's network namespace"),
        ("net/ipv4/tcp_syncookies", "the host's network namespace"),
        ("kernel.shm_rmid_forced", "the host's IPC namespace"),
    ] {
        let case = in_pod(json!({"hostIPC": true, "sysctls": [{"name": name, "value": "1"}]}));
        let refused = case.try_plan(&FEATURES).unwrap_err();
        assert!(refused.contains(words), "{refused}");
    }
}

#[test]
fn a_sub_path_of_a_pod_needs_its_variables() {
    let case = in_pod(json!({})).with(|case| {
        case.prepared.volumes.insert("v".to_owned(), "/v".into());
        case.container.volume_mounts = Some(vec![VolumeMount {
            sub_path_expr: Some("$(B)/$(NO)".to_owned()),
            ..mounted("v", "/v")
        }]);
    });
    let refused = case.try_plan(&FEATURES).unwrap_err();
    assert!(
        refused.contains("the variable NO has no value"),
        "{refused}"
    );
}

#[test]
fn the_qos_class_sets_the_oom_score() {
    for (resources, wanted) in [
        (json!({}), 1_000),
        (json!({"requests": {"cpu": "1"}}), 999),
        (json!({"limits": {"memory": "1Gi"}}), 875),
        (json!({"requests": {"memory": "8Gi"}}), 3),
        (json!({"limits": {"cpu": "1", "memory": "1Gi"}}), -997),
    ] {
        let resources = serde_json::from_value(resources).unwrap();
        let plan = in_pod(json!({}))
            .with(|case| case.container.resources = resources)
            .plan();
        let score = plan.steps.iter().find_map(|step| {
            let IsolationStep::OomScore { priority } = step else {
                return None;
            };
            Some(OomPriority::score(*priority, 8 << 30))
        });
        assert_eq!(score, Some(wanted));
    }
}

#[test]
fn a_plan_round_trips_through_json() {
    let plan = IsolationFixture::image().plan();
    let written = serde_json::to_string(&plan).unwrap();
    assert_eq!(serde_json::from_str::<ProcessPlan>(&written).unwrap(), plan);
}

#[test]
fn text_with_a_value_from_a_secret_stays_unexpanded_for_messages() {
    let case = |program: &str, sub_path: &str| {
        IsolationFixture::image().with(|case| {
            let container = json!({
                "name": "main", "command": [program],
                "envFrom": [{"prefix": "DB_", "secretRef": {"name": "s"}}],
                "env": [
                    {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "s", "key": "k"}}},
                    {"name": "PATH", "value": "/$(KEY)"},
                    {"name": "PLAIN", "value": "p"},
                ],
                "volumeMounts": [{"name": "x", "mountPath": "/x", "subPathExpr": sub_path}],
            });
            case.container = serde_json::from_value(container).unwrap();
            let env = [
                ("DB_PIN", "1"),
                ("KEY", "no"),
                ("PATH", "/no"),
                ("PLAIN", "p"),
            ];
            let env = env.map(|(name, value)| named(name, value));
            case.prepared.env.insert("main".to_owned(), env.into());
            case.prepared.volumes.insert("x".to_owned(), "/x".into());
        })
    };
    for (text, is_secret) in [
        ("$(KEY)", true),
        ("a$(DB_PIN)", true),
        ("a$(PATH)", true),
        ("$(PLAIN)", false),
        ("$$(KEY)", false),
    ] {
        let plan = case(text, text).plan();
        let unexpanded = is_secret.then_some(text);
        assert_eq!(plan.secret_program.as_deref(), unexpanded);
        assert!(plan.has_secret_path);
    }
    assert_eq!(
        case("a", "../$(KEY)").try_plan(&FEATURES).unwrap_err(),
        "volumeMounts: x: subPath: ../$(KEY) leads out of it"
    );
}
