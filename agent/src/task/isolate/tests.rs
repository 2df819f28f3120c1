//! What becomes of a task's wishes: commands, environments, mounts and rights, by tables.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{
    Capabilities, Container, ContainerPort, EnvVar, SeccompProfile, SecretVolumeSource,
    SecurityContext, VolumeMount,
};
use manifests::kinds::{Security, Volume};

use super::*;
use crate::task::Identity;
use crate::task::confine::capability;
use crate::task::confine::filter::Profile;
use crate::task::confine::tree::{Base, Bind, Mount, Source, Tree};
use crate::task::pod::{Attached, ImageConfig};

const CAN: Abilities = Abilities {
    open_files_max: None,
    users: true,
    mounts: true,
    overlay: true,
    filters: true,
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

fn image() -> Image {
    Image {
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
        ..Image::default()
    }
}

/// A run of one process, and what was gathered for it.
#[derive(Clone)]
struct Case {
    spec: RunSpec,
    pod: Pod,
    container: Container,
    gathered: Gathered,
}

impl Case {
    fn machine() -> Self {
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
            pod: Pod::default(),
            container: Container {
                name: "main".to_owned(),
                command: Some(strings(&["sleep", "1"])),
                ..Container::default()
            },
            gathered: Gathered {
                changes: "/agent/tasks/u.0/changes".into(),
                ..Gathered::default()
            },
        }
    }

    fn image() -> Self {
        let mut case = Self::machine();
        case.container.command = None;
        case.gathered.images.insert("main".to_owned(), image());
        case
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn try_plan(mut self, can: &Abilities) -> Result<Plan, String> {
        self.pod.members.push(Member {
            container: self.container,
            ..Member::default()
        });
        self.spec.pod = Some(self.pod);
        plans(&self.spec, &self.gathered, can).map(|mut plans| plans.remove(0))
    }

    fn plan(self) -> Plan {
        self.try_plan(&CAN).unwrap()
    }
}

fn tree(plan: &Plan) -> Option<&Tree> {
    plan.steps.iter().find_map(|step| {
        if let Step::Root(tree) = step {
            Some(tree)
        } else {
            None
        }
    })
}

fn identity(plan: &Plan) -> Option<&Identity> {
    plan.steps.iter().find_map(|step| {
        if let Step::Identity(identity) = step {
            Some(identity)
        } else {
            None
        }
    })
}

fn source<'a>(tree: &'a Tree, at: &str) -> Option<&'a Source> {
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
        let case = Case::image().with(|case| {
            case.container.command = command.map(strings);
            case.container.args = args.map(strings);
        });
        assert_eq!(case.plan().command, wanted, "{command:?} {args:?}");
    }
    let empty = Case::image().with(|case| {
        case.gathered
            .images
            .insert("main".to_owned(), Image::default());
    });
    let refused = empty.try_plan(&CAN).unwrap_err();
    assert!(refused.contains("names no command"), "{refused}");
}

#[test]
fn variables_make_no_command_that_is_too_long_for_the_kernel() {
    let case = |args: Vec<String>| {
        Case::image().with(|case| {
            case.container.args = Some(args);
            case.container.env = Some(vec![EnvVar {
                name: "LONG".to_owned(),
                value: Some("x".repeat(100 << 10)),
                value_from: None,
            }]);
        })
    };
    let long = "$(LONG)".to_owned();
    assert!(case(vec![long.clone(); 60]).try_plan(&CAN).is_ok());
    for args in [vec![long.clone(); 100_000], vec![long.repeat(100_000)]] {
        let refused = case(args).try_plan(&CAN).unwrap_err();
        assert!(refused.contains("is too long"), "{refused}");
    }
}

#[test]
fn environments_add_up() {
    let case = Case::image().with(|case| {
        case.pod.hostname = Some("web-0".to_owned());
        case.gathered.ports.push(ContainerPort {
            name: Some("http-alt".to_owned()),
            host_port: Some(31_000),
            container_port: 80,
            ..ContainerPort::default()
        });
        let own = [named("A", "task"), named("STOA_TASK", "a lie")];
        case.gathered.env.insert("main".to_owned(), own.into());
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
    let machine = Case::machine().with(|case| {
        case.container.env = Some(vec![EnvVar {
            name: "A".to_owned(),
            value: Some("own".to_owned()),
            value_from: None,
        }]);
    });
    let mut wanted = machine.spec.env.clone();
    wanted.extend([named("A", "own")]);
    assert_eq!(machine.plan().env, wanted);
}

#[test]
fn an_image_brings_its_folder_signal_and_processes() {
    let plan = Case::image().plan();
    assert_eq!(plan.working_dir, Path::new("/srv"));
    assert_eq!((plan.stop_signal, plan.own_pids), (3, true));
    let plan = Case::machine().with(|case| case.container.working_dir = Some("in".to_owned()));
    let plan = plan.plan();
    assert_eq!(plan.working_dir, Path::new("/agent/sandboxes/u.0/in"));
    assert_eq!((plan.stop_signal, plan.own_pids), (15, false));
}

#[test]
fn a_command_without_wishes_takes_the_usual_steps_alone() {
    let case = Case::machine();
    let mut usual = case.spec.plan(&CAN).unwrap();
    usual.push(Step::Descriptors);
    // Nothing of it needs root.
    assert_eq!(case.try_plan(&Abilities::default()).unwrap().steps, usual);
}

/// Where the steps are that root, identity, privileges and filter take.
fn places(plan: &Plan) -> [Option<usize>; 4] {
    let place = |is: fn(&Step) -> bool| plan.steps.iter().position(is);
    [
        place(|step| matches!(step, Step::Root(_))),
        place(|step| matches!(step, Step::Identity(_))),
        place(|step| matches!(step, Step::NoNewPrivileges)),
        place(|step| matches!(step, Step::SystemCalls { .. })),
    ]
}

#[test]
fn rights_are_given_up_in_an_order_that_works() {
    let [root, identity, privileges, calls] = places(&Case::image().plan());
    assert!(
        root < calls && calls < identity,
        "{root:?} {calls:?} {identity:?}"
    );
    assert_eq!(privileges, None);
    let strict = Case::image().with(|case| {
        case.pod.security.allow_privilege_escalation = Some(false);
    });
    let strict = places(&strict.plan());
    assert!(strict.is_sorted() && strict[0].is_some(), "{strict:?}");
}

#[test]
fn what_a_process_says_of_its_rights_goes_before_what_the_task_says() {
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
    let case = Case::image().with(|case| case.pod.security = whole);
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
    let filter = Step::SystemCalls {
        profile: Profile::Default { capabilities: 0 },
    };
    assert!(plan.steps.contains(&filter));
}

#[test]
fn privileged_processes_are_not_confined() {
    let case = Case::image().with(|case| case.pod.security.privileged = Some(true));
    let plan = case.plan();
    assert_eq!(identity(&plan).unwrap().capabilities, None);
    assert!(
        !plan
            .steps
            .iter()
            .any(|step| matches!(step, Step::SystemCalls { .. }))
    );
    let tree = tree(&plan).unwrap();
    assert!(matches!(source(tree, "/dev"), Some(Source::Bind(_))));
    assert_eq!(source(tree, "/proc/kcore"), None);
}

#[test]
fn mounts_come_in_an_order_that_hides_none() {
    let case = Case::image().with(|case| {
        let mut inner = mounted("v", "/data/inner");
        inner.sub_path = Some("a/b".to_owned());
        inner.read_only = Some(true);
        case.container.volume_mounts =
            Some(vec![inner, mounted("v", "/data"), mounted("v", "here")]);
        case.gathered
            .volumes
            .insert("v".to_owned(), "/volumes/v".into());
        case.pod.security.read_only_root_filesystem = Some(true);
    });
    let plan = case.plan();
    let tree = tree(&plan).unwrap();
    let changes = "/agent/tasks/u.0/changes/main".into();
    let layers = vec!["/images/b".into(), "/images/a".into()];
    assert_eq!(tree.base, Base::Layers { layers, changes });
    assert!(tree.read_only);
    assert_eq!(tree.folders, [Path::new("/srv")]);
    let last: Vec<&Mount> = tree.mounts.iter().rev().take(3).rev().collect();
    let places: Vec<&Path> = last.iter().map(|mount| mount.at.as_path()).collect();
    let wanted = ["/data", "/data/inner", "/mnt/stoa/sandbox/here"].map(Path::new);
    assert_eq!(places, wanted);
    let inner = Bind {
        inner: "a/b".into(),
        read_only: true,
        ..Bind::of(Path::new("/volumes/v"))
    };
    assert_eq!(last[1].source, Source::Bind(inner));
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
        let case = Case::image().with(|case| {
            case.gathered.volumes.insert("v".to_owned(), "/v".into());
            case.container.volume_mounts = Some(vec![mounted("v", at)]);
        });
        let plan = case.plan();
        let found = identity(&plan).unwrap().sandbox.as_deref();
        assert_eq!(found, wanted.map(Path::new), "{at}");
    }
}

#[test]
fn only_the_agent_writes_to_files_that_it_brings_up_to_date() {
    let case = |volume: Volume| {
        Case::image().with(|case| {
            case.gathered.volumes.insert("v".to_owned(), "/v".into());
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
        let bind = Bind {
            read_only: wanted,
            ..Bind::of(Path::new("/v"))
        };
        assert_eq!(
            source(tree(&plan).unwrap(), "/v"),
            Some(&Source::Bind(bind))
        );
    }
}

#[test]
fn who_has_the_machines_files_may_still_have_a_user_and_a_closed_sandbox() {
    let mut case = Case::machine();
    case.pod.security.run_as_user = Some(1_000);
    let plan = case.plan();
    let tree = tree(&plan).unwrap();
    assert_eq!(tree.base, Base::Machine);
    assert!(matches!(
        source(tree, "/agent"),
        Some(Source::Memory { .. })
    ));
    let sandbox = Path::new("/agent/sandboxes/u.0");
    let own = Source::Bind(Bind::of(sandbox));
    assert_eq!(source(tree, "/agent/sandboxes/u.0"), Some(&own));
    let who = identity(&plan).unwrap();
    assert_eq!(who.sandbox.as_deref(), Some(sandbox));
    assert_eq!(who.capabilities, None);
}

#[test]
fn networks_bring_their_files() {
    let case = Case::image().with(|case| {
        let files = [("/etc/hosts".to_owned(), "/n/hosts".into())];
        case.gathered.network = Some(Attached {
            namespace: "/n/ns".into(),
            address: None,
            gateway: None,
            files: files.into(),
        });
    });
    let plan = case.plan();
    let path = "/n/ns".into();
    assert!(plan.steps.contains(&Step::Network { path }));
    let hosts = source(tree(&plan).unwrap(), "/etc/hosts");
    assert_eq!(hosts, Some(&Source::Bind(Bind::of(Path::new("/n/hosts")))));
}

#[test]
fn processes_of_one_run_share_what_those_of_a_pod_do() {
    let mut case = Case::image();
    case.pod.hostname = Some("web-0".to_owned());
    case.gathered.images.insert("side".to_owned(), image());
    let side = Container {
        name: "side".to_owned(),
        ..Container::default()
    };
    for container in [case.container, side] {
        case.pod.members.push(Member {
            container,
            ..Member::default()
        });
    }
    case.spec.pod = Some(case.pod);
    let plans = plans(&case.spec, &case.gathered, &CAN).unwrap();
    let shared = |plan: &Plan| {
        let steps = plan.steps.iter().filter(|step| step.is_of_run());
        steps.cloned().collect::<Vec<_>>()
    };
    let ipc = Step::Namespaces {
        of: vec![Namespace::Ipc],
    };
    let name = "web-0".to_owned();
    assert_eq!(shared(&plans[0]), [ipc, Step::Hostname { name }]);
    assert_eq!(shared(&plans[1]), shared(&plans[0]));
}

#[test]
fn what_cannot_be_had_is_said() {
    type Change = fn(&mut Case);
    let table: [(Change, &str); 8] = [
        (
            |case| case.pod.security.run_as_user = Some(-1),
            "runAsUser: -1 is no number",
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
                case.gathered.volumes.insert("x".to_owned(), "/x".into());
                case.container.volume_mounts = Some(vec![VolumeMount {
                    sub_path: Some("../y".to_owned()),
                    ..mounted("x", "/x")
                }]);
            },
            "subPath: ../y leads out of it",
        ),
        (
            |case| case.spec.open_files = Some(10),
            "this machine allows 9",
        ),
        (
            |case| {
                let image = case.gathered.images.get_mut("main").unwrap();
                image.config.stop_signal = "SIGNAL".to_owned();
            },
            "no signal \"SIGNAL\"",
        ),
        (
            |case| case.container.name = "side".to_owned(),
            "side: spec.command: names no program",
        ),
    ];
    let can = Abilities {
        open_files_max: Some(9),
        ..CAN
    };
    for (change, words) in table {
        let refused = Case::image().with(change).try_plan(&can).unwrap_err();
        assert!(refused.contains(words), "{refused}");
    }
    let refused = Case::image().try_plan(&Abilities::default()).unwrap_err();
    assert!(
        refused.contains("the agent may not mount here"),
        "{refused}"
    );
}

#[test]
fn profiles_stay_in_their_folder() {
    let profile = |name: &str| {
        Some(SeccompProfile {
            type_: "Localhost".to_owned(),
            localhost_profile: Some(name.to_owned()),
        })
    };
    let names = ["a/b.json", "../c.json", "/d.json"];
    let member = |name: &str| Member {
        container: Container {
            security_context: Some(SecurityContext {
                seccomp_profile: profile(name),
                ..SecurityContext::default()
            }),
            ..Container::default()
        },
        ..Member::default()
    };
    let mut pod = Pod {
        members: names.map(member).into(),
        ..Pod::default()
    };
    pod.security.seccomp_profile = profile("e.json");
    assert_eq!(
        pod.profiles().into_iter().collect::<Vec<_>>(),
        ["a/b.json", "e.json"]
    );
}

#[test]
fn a_plan_is_read_as_it_was_written() {
    let plan = Case::image().plan();
    let written = serde_json::to_string(&plan).unwrap();
    assert_eq!(serde_json::from_str::<Plan>(&written).unwrap(), plan);
}
