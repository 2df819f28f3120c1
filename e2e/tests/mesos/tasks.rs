//! Tests that tasks run as Mesos runs them: users, images, container settings, checks and kills.

use std::fs::{self, Permissions};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use libtest_mimic::Trial;
use serde_json::{Value, json};
use stoa_harness::mesos::executor::base64;
use stoa_harness::mesos::scheduler::{self, TestScheduler};
use stoa_harness::multi_host::namespaces;
use stoa_harness::prerequisite::Prerequisite;
use stoa_harness::{TestResult, error, host, wait};
use stoa_mesos_types::wire::MesosWireFormat;

use crate::lifecycle::start_small_cluster;

const HEALTH_UPDATED: &str = "REASON_TASK_HEALTH_CHECK_STATUS_UPDATED";

/// A shell line whose child needs a second to stop, and only then creates `$DIR/$MESOS_TASK_ID.saved`.
const SLOW_CHILD: &str = r#"cd / && sh -c 'trap "sleep 1; touch $0.saved; exit" TERM; touch $0.ready
while :; do sleep 0.1; done' "$DIR/$MESOS_TASK_ID"; true"#;

pub(crate) fn trials() -> [Trial; 2] {
    let root = namespaces::unavailable_reason();
    let root = root.map_or(Prerequisite::program("setpriv"), |why| {
        Prerequisite::missing(&why)
    });
    [
        Prerequisite::none().trial("tasks::are_checked_and_stopped", |_| checked_and_stopped()),
        root.trial("tasks::get_their_users_and_containers", |_| in_containers()),
    ]
}

/// A framework that launches tasks in batches.
struct TaskLauncher(TestScheduler);

impl TaskLauncher {
    async fn start(address: &str, user: &str) -> TestResult<Self> {
        let mut info = scheduler::framework_info("tasks", 600.0);
        info["user"] = user.into();
        let started = TestScheduler::start(address, MesosWireFormat::Protobuf, info).await;
        started.map(Self)
    }

    /// Launches shell lines, each with its id and with further fields of its `TaskInfo`.
    async fn launch(&mut self, tasks: &[(&str, &str, Value)]) -> TestResult<()> {
        let is_large =
            |one: &Value| one["name"] == "cpus" && one["scalar"]["value"].as_f64() >= Some(2.0);
        let offer = loop {
            let offer = self.0.next_offer().await?;
            if offer["resources"].as_array().unwrap().iter().any(is_large) {
                break offer;
            }
            let decline = json!({"offer_ids": [offer["id"]], "filters": {"refuse_seconds": 0.1}});
            self.0.call("DECLINE", decline).await?;
        };
        let tasks = tasks.iter().map(|(id, line, more)| {
            let mut task = scheduler::base_task(id, &offer);
            let fields = task.as_object_mut().unwrap();
            fields.extend(more.as_object().cloned().unwrap_or_default());
            task["command"]["value"] = (*line).into();
            task
        });
        self.0.launch(&offer, &tasks.collect::<Vec<_>>()).await
    }

    /// Launches tasks that must all succeed.
    async fn run(&mut self, tasks: &[(&str, &str, Value)]) -> TestResult<()> {
        self.launch(tasks).await?;
        for (id, ..) in tasks {
            self.0.wait_for_state(id, "TASK_FINISHED").await?;
        }
        Ok(())
    }

    /// Returns the task's next TASK_RUNNING update that has this value at this JSON pointer.
    async fn running_with(&mut self, id: &str, at: &str, value: Value) -> TestResult<Value> {
        loop {
            let status = self.0.wait_for_state(id, "TASK_RUNNING").await?;
            if status.pointer(at) == Some(&value) {
                return Ok(status);
            }
        }
    }

    /// Runs [`SLOW_CHILD`] in these containers, kills it, and checks that the child had its time.
    async fn check_grace_period(
        &mut self,
        dir: &Path,
        containers: &[(&str, Value)],
    ) -> TestResult<()> {
        let variables = json!([{"name": "DIR", "value": dir}]);
        let tasks = containers.iter().map(|(id, container)| {
            let more = json!({
                "command": {"environment": {"variables": variables}}, "container": container,
                "kill_policy": {"grace_period": {"nanoseconds": 50_000_000_000_i64}},
            });
            (*id, SLOW_CHILD, more)
        });
        self.launch(&tasks.collect::<Vec<_>>()).await?;
        for (id, _) in containers {
            self.0.wait_for_state(id, "TASK_RUNNING").await?;
            let ready = dir.join(format!("{id}.ready"));
            let is_ready = async || error::ensure(ready.exists(), || format!("no {ready:?}"));
            wait::until("the child", Duration::from_secs(60), is_ready).await?;
            self.0
                .call("KILL", json!({"task_id": {"value": id}}))
                .await?;
        }
        for (id, _) in containers {
            self.0.wait_for_state(id, "TASK_KILLED").await?;
            assert!(dir.join(format!("{id}.saved")).exists(), "{id}");
        }
        Ok(())
    }
}

/// Returns the `container` field of a task without an image.
fn container(mut fields: Value) -> Value {
    fields["type"] = "MESOS".into();
    json!({"container": fields})
}

fn open_files(limit: u32) -> Value {
    json!({"rlimit_info": {"rlimits": [{"type": "RLMT_NOFILE", "soft": limit, "hard": limit}]}})
}

fn secret(text: &str) -> Value {
    json!({"type": "VALUE", "value": {"data": base64(text.as_bytes())}})
}

fn checked_and_stopped() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let mut tasks = TaskLauncher::start(&address, "").await?;
        let named = json!({"shell": false, "arguments": ["own", "-c", r#"test "$0" = own"#]});
        let variables = json!([
            {"name": "A", "value": "$(B)$$"}, {"name": "B", "type": "SECRET", "secret": secret("b")},
        ]);
        let environment = r#"test "$A$B $MESOS_ALLOCATION_ROLE" = '$(B)$$b *' &&
            test "$MESOS_SANDBOX" = "$(pwd)" && test -n "$MESOS_CONTAINER_IP""#;
        let terminal = json!({"tty_info": {"window_size": {"rows": 7, "columns": 9}}});
        let rlimit = container(open_files(777));
        tasks
            .run(&[
                ("argv0", "/bin/sh", json!({"command": named})),
                ("rlimit", r#"test "$(ulimit -Hn)" = 777"#, rlimit.clone()),
                (
                    "tty",
                    r#"test -t 1 && test "$(stty size)" = '7 9'"#,
                    container(terminal),
                ),
                (
                    "env",
                    environment,
                    json!({"command": {"environment": {"variables": variables}}}),
                ),
            ])
            .await?;
        check_checks(&mut tasks, cluster.root()).await?;
        let containers = [
            ("plain", json!({"type": "MESOS"})),
            ("planned", rlimit["container"].clone()),
        ];
        tasks
            .check_grace_period(cluster.root(), &containers)
            .await?;
        cluster.finish();
        Ok(())
    });
}

async fn check_checks(tasks: &mut TaskLauncher, dir: &Path) -> TestResult<()> {
    let often = |mut check: Value| {
        (check["delay_seconds"], check["interval_seconds"]) = (json!(0.0), json!(0.05));
        check
    };
    let (marker, listener) = (dir.join("healthy"), TcpListener::bind("127.0.0.1:0")?);
    let command =
        json!({"value": format!("test -e {} || {{ echo missing; exit 7; }}", marker.display())});
    let both = json!({
        "check": often(json!({"type": "COMMAND", "command": {"command": command}})),
        "health_check": often(json!({
            "type": "COMMAND", "command": command, "grace_period_seconds": 600.0, "consecutive_failures": 40,
        })),
    });
    let tcp = often(json!({"type": "TCP", "tcp": {"port": listener.local_addr()?.port()}}));
    let limited = json!({"max_completion_time": {"nanoseconds": 1_000_000}});
    tasks
        .launch(&[
            ("both", "sleep 600", both),
            ("tcp", "sleep 600", json!({"check": tcp})),
            ("limited", "sleep 600", limited),
        ])
        .await?;
    let first = tasks.0.wait_for_state("both", "TASK_RUNNING").await?;
    assert_eq!(first["check_status"]["type"], "COMMAND", "{first}");
    let failing = tasks
        .running_with("both", "/check_status/command/exit_code", json!(7))
        .await?;
    assert_eq!(failing["reason"], "REASON_TASK_CHECK_STATUS_UPDATED");
    assert_eq!(failing["healthy"], Value::Null, "it is in its grace period");
    fs::write(&marker, "")?;
    let healthy = tasks
        .running_with("both", "/reason", json!(HEALTH_UPDATED))
        .await?;
    assert_eq!(healthy["healthy"], true);
    fs::remove_file(&marker)?;
    tasks.running_with("both", "/healthy", json!(false)).await?;
    let killed = tasks.0.wait_for_state("both", "TASK_KILLED").await?;
    assert!(
        killed["message"].to_string().contains("code 7: missing"),
        "{killed}"
    );
    assert_eq!(killed["healthy"], false);
    let succeeded = "/check_status/tcp/succeeded";
    tasks.running_with("tcp", succeeded, json!(true)).await?;
    let late = tasks.0.wait_for_state("limited", "TASK_FAILED").await?;
    assert_eq!(late["reason"], "REASON_MAX_COMPLETION_TIME_REACHED");
    Ok(())
}

fn in_containers() {
    host::run_test(async || {
        let (cluster, address) = start_small_cluster().await?;
        let shared = cluster.root().join("shared");
        fs::create_dir(&shared)?;
        for (dir, mode) in [(cluster.root(), 0o755), (&shared, 0o777)] {
            fs::set_permissions(dir, Permissions::from_mode(mode))?;
        }
        let mut tasks = TaskLauncher::start(&address, "nobody").await?;
        check_users(&mut tasks, &shared).await?;
        check_linux_info(&mut tasks).await?;
        check_images(&mut tasks, &shared).await?;
        cluster.finish();
        Ok(())
    });
}

async fn check_users(tasks: &mut TaskLauncher, dir: &Path) -> TestResult<()> {
    let fetching = |name: &str, mode: u32| {
        fs::write(dir.join(name), "").unwrap();
        fs::set_permissions(dir.join(name), Permissions::from_mode(mode)).unwrap();
        json!({"command": {"uris": [{"value": dir.join(name)}]}})
    };
    let user = |name: &str| json!({"command": {"user": name}});
    let usual = r#"test "$(id -un)" = nobody && test -O public && touch "$MESOS_SANDBOX/own" &&
        test "$(stat -c %a .) $(ls .. | wc -l)" = '700 1'"#;
    let child =
        r#"chmod 755 . && setpriv --reuid 65534 --regid 65534 --clear-groups ls "$MESOS_SANDBOX""#;
    tasks
        .run(&[
            ("usual", usual, fetching("public", 0o644)),
            ("own", r#"test "$(id -un)" = daemon"#, user("daemon")),
            ("child", child, user("root")),
        ])
        .await?;
    let failing = [
        ("unknown", "true", user("no-such-user")),
        ("private", "true", fetching("private", 0o600)),
    ];
    tasks.launch(&failing).await?;
    for (id, ..) in failing {
        let failed = tasks.0.wait_for_state(id, "TASK_FAILED").await?;
        assert_eq!(failed["reason"], "REASON_CONTAINER_LAUNCH_FAILED", "{id}");
    }
    Ok(())
}

async fn check_linux_info(tasks: &mut TaskLauncher) -> TestResult<()> {
    let linux = |info: Value| container(json!({"linux_info": info}));
    let chown = json!({"effective_capabilities": {"capabilities": ["CHOWN"]}});
    let capabilities = "test $(grep -cE 'Cap(Eff|Bnd):.0{15}1' /proc/self/status) = 2";
    let pids = "test $$ = 2 && grep -q Pid /proc/2/status";
    let shm = json!({"ipc_mode": "PRIVATE", "shm_size": 16});
    tasks
        .run(&[
            ("capabilities", capabilities, linux(chown)),
            ("pids", pids, linux(json!({"share_pid_namespace": false}))),
            (
                "shm",
                "df -m /dev/shm | grep -q ' 16 ' && touch /dev/shm/own",
                linux(shm),
            ),
        ])
        .await?;
    let profile = linux(json!({"seccomp": {"profile_name": "missing.json"}}));
    tasks.launch(&[("seccomp", "true", profile)]).await?;
    let failed = tasks.0.wait_for_state("seccomp", "TASK_FAILED").await?;
    assert_eq!(failed["reason"], "REASON_CONTAINER_LAUNCH_FAILED");
    Ok(())
}

async fn check_images(tasks: &mut TaskLauncher, dir: &Path) -> TestResult<()> {
    let layout = dir.join("image");
    let mut script =
        tokio::process::Command::new(host::repository_root().join("e2e/images/image.sh"));
    assert!(script.arg(&layout).status().await?.success());
    let name = format!("oci:{}", layout.display());
    let source = json!({"type": "SECRET", "secret": secret("s")});
    let volumes = json!([
        {"container_path": dir, "host_path": dir, "mode": "RW"},
        {"container_path": "/data", "host_path": "inner/data", "mode": "RW"},
        {"container_path": "key", "source": source, "mode": "RO"},
    ]);
    let image = json!({"image": {"type": "DOCKER", "docker": {"name": name}}});
    let mesos = json!({"type": "MESOS", "mesos": image, "volumes": volumes});
    let parameters = [
        ("label", "a=b"),
        ("user", "web"),
        ("add-host", "db:10.0.0.9"),
        ("dns", "127.0.0.2"),
        ("dns-search", "corp.example"),
        ("env", "MESOS_TASK_ID"),
    ];
    let parameters = parameters.map(|(key, value)| json!({"key": key, "value": value}));
    let docker = |network: &str| {
        let docker = json!({"image": name, "network": network, "parameters": parameters});
        json!({"container": {"type": "DOCKER", "hostname": "web.example", "docker": docker}})
    };
    // The image has no user `nobody`.
    let in_mesos = r#"test "$(id -un) $(pwd) $MESOS_SANDBOX" = 'nobody /mnt/mesos/sandbox /mnt/mesos/sandbox' &&
        touch /data/own && test -e inner/data/own && test "$(cat key)" = s"#;
    let in_docker = r#"test "$(id -u) $(cat /proc/sys/kernel/hostname)" = '1000 web.example' &&
        grep -q '^10.0.0.9.db$' /etc/hosts && grep -q localhost /etc/hosts && test -n "$MESOS_TASK_ID" &&
        test "$(grep -E '^(nameserver|search)' /etc/resolv.conf | tr '\n' ' ')" = 'nameserver 127.0.0.2 search corp.example '"#;
    tasks
        .run(&[
            ("mesos", in_mesos, json!({"container": mesos})),
            ("docker", in_docker, docker("NONE")),
            ("docker-host", in_docker, docker("HOST")),
        ])
        .await?;
    tasks.check_grace_period(dir, &[("image", mesos)]).await
}
