//! A loopback connection does not authenticate a task: tests what task processes get from the
//! executor port, and how a listener such as the Mesos port classifies them.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::sync::{Arc, Mutex};

use futures::future::BoxFuture;
use serde_json::{Value, json};
use stoa_mesos_listener::owner::ConnectionOrigin;
use stoa_mesos_listener::{MesosRequest, MesosResponse};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use super::test_host::TestHost;
use super::wait;

/// `send PORT 'METHOD PATH' [BODY]` prints the response on one line.
const SEND: &str = r#"send() {
  exec 3<>/dev/tcp/127.0.0.1/$1
  printf '%s HTTP/1.0\r\nContent-Type: application/json\r\nContent-Length: %s\r\n\r\n%s' "$2" ${#3} "$3" >&3
  tr -d '\r\n' <&3; echo
}
"#;

/// Records the origin of each request by its path.
#[derive(Default)]
struct Origins(Mutex<Vec<(String, Option<ConnectionOrigin>)>>);

impl stoa_mesos_listener::Service for Origins {
    fn handle(self: Arc<Self>, requested: MesosRequest) -> BoxFuture<'static, MesosResponse> {
        let origin = requested.owner.map(|owner| owner.origin);
        self.0.lock().unwrap().push((requested.path, origin));
        Box::pin(async { stoa_mesos_listener::text(http::StatusCode::OK, "ok") })
    }
}

impl Origins {
    fn serve(runtime: &Runtime) -> (Arc<Self>, u16) {
        let listener = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0"));
        let listener = listener.unwrap();
        let port = listener.local_addr().unwrap().port();
        let (origins, stop) = (Arc::new(Self::default()), CancellationToken::new());
        let options = stoa_mesos_listener::Options::default();
        runtime.spawn(stoa_mesos_listener::serve(
            listener,
            options,
            origins.clone(),
            stop,
        ));
        (origins, port)
    }

    fn origin_of(&self, path: &str) -> Option<ConnectionOrigin> {
        wait::until(|| {
            let seen = self.0.lock().unwrap();
            let found = seen.iter().find(|(own, _)| own == path);
            let found = found.map(|(_, origin)| *origin);
            found.ok_or_else(|| format!("no request for {path}: {seen:?}"))
        })
    }
}

fn bash(script: &str) -> Value {
    json!(["bash", "-c", format!("{SEND}{script}")])
}

fn get(mut stream: TcpStream, path: &str) -> String {
    write!(stream, "GET {path} HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

fn executor_port(host: &TestHost) -> u16 {
    let port = fs::read_to_string(host.data.path().join("executors/port"));
    port.unwrap().parse().unwrap()
}

/// Runs a script as a task, and returns the lines of its output.
fn output(host: &TestHost, name: &str, script: &str) -> Vec<String> {
    let task = json!({"spec": {"command": bash(script)}});
    host.cluster.put(name, &task);
    host.until_state(name, "Finished");
    let output = fs::read_to_string(host.sandbox(name, 0).join("stdout"));
    output.unwrap().lines().map(str::to_owned).collect()
}

/// An agent with cgroups, if the host allows them, and one whose cgroups cannot be created.
fn with_and_without_cgroups() -> [TestHost; 2] {
    let mut without = TestHost::new();
    without.start_with(|options| options.cgroup_root = "x".repeat(5_000).into());
    [TestHost::started(), without]
}

pub(crate) fn a_task_connection_is_not_attributed_to_the_host() {
    for host in with_and_without_cgroups() {
        let runtime = Runtime::new().unwrap();
        let (origins, port) = Origins::serve(&runtime);
        let daemon = format!("{SEND}send {port} 'GET /daemon'");
        let script = r#"(env -i setsid -f bash -c "$DAEMON" &); exec sleep 600"#;
        let command = bash(&format!("send {port} 'GET /child'; {script}"));
        let task = json!({"spec": {"command": command, "env": {"DAEMON": daemon}}});
        host.cluster.put("t", &task);
        assert_eq!(origins.origin_of("/child"), Some(ConnectionOrigin::Task));
        assert_eq!(origins.origin_of("/daemon"), Some(ConnectionOrigin::Task));
        get(TcpStream::connect(("127.0.0.1", port)).unwrap(), "/tool");
        assert_eq!(origins.origin_of("/tool"), Some(ConnectionOrigin::Host));
    }
}

pub(crate) fn a_connection_made_for_a_task_is_not_attributed_to_the_host() {
    let (host, runtime) = (TestHost::started(), Runtime::new().unwrap());
    let (origins, port) = Origins::serve(&runtime);
    let task = json!({"spec": {
        "command": ["sleep", "600"],
        "uris": [{"value": format!("http://127.0.0.1:{port}/fetch")}],
        "readinessProbe": {"httpGet": {"port": port, "path": "/probe"}},
    }});
    host.cluster.put("t", &task);
    assert_eq!(origins.origin_of("/fetch"), Some(ConnectionOrigin::Agent));
    assert_eq!(origins.origin_of("/probe"), Some(ConnectionOrigin::Agent));

    let port = executor_port(&host);
    let uris = json!([{"value": format!("http://127.0.0.1:{port}/state")}]);
    let task = json!({"spec": {"command": ["true"], "uris": uris}});
    host.cluster.put("u", &task);
    let status = host.until_state("u", "Failed");
    let message = status["message"].as_str().unwrap();
    assert!(message.contains("403"), "{message}");
    let forwarded = TcpStream::connect(("127.0.0.1", port)).unwrap();
    // Without a change of owner, as an agent that is not root marks its sockets.
    rustix::fs::fchmod(forwarded.as_fd(), rustix::fs::Mode::empty()).unwrap();
    assert!(get(forwarded, "/state").contains(" 403 "));
}

pub(crate) fn a_task_reads_its_own_sandbox_and_nothing_else() {
    for host in with_and_without_cgroups() {
        output(&host, "other", "echo marker");
        let (own, other) = (host.sandbox("t", 0), host.sandbox("other", 0));
        let (own, other) = (own.display(), other.display());
        let [own_run, other_run] = ["t", "other"].map(|name| host.cluster.uid(name) + ".0");
        let read = |path: &str| format!("'GET /files/read?offset=0&path={path}'");
        let call = |call: Value| format!("'POST /api/v1' '{call}'");
        let list = |path: String| call(json!({"type": "LIST_FILES", "list_files": {"path": path}}));
        let requests = [
            (read(&format!("{own}/data")), 200, "mine"),
            (list(own.to_string()), 200, "data"),
            ("'GET /files/debug'".to_owned(), 200, own_run.as_str()),
            (read(&format!("{other}/stdout")), 403, "outside"),
            (read(&format!("{other}/missing")), 403, "outside"),
            (read(&format!("{own}/link")), 403, "outside"),
            (read(&format!("{own}/../{other_run}/stdout")), 403, ""),
            (format!("'GET /files/download?path={own}/link'"), 403, ""),
            (format!("'GET /files/browse?path={own}/..'"), 403, ""),
            (list(other.to_string()), 403, "outside"),
            ("'GET /health'".to_owned(), 200, ""),
            ("'GET /version'".to_owned(), 200, "1.11.0"),
            ("'GET /state'".to_owned(), 200, r#""frameworks":[]"#),
            (call(json!({"type": "GET_STATE"})), 200, "get_state"),
        ];
        let port = executor_port(&host);
        let sends = requests.iter().map(|one| format!("send {port} {}", one.0));
        let sends = sends.collect::<Vec<_>>().join("\n");
        let script = format!("echo mine >data; ln -s {other}/stdout link\n{sends}");
        let responses = output(&host, "t", &script);
        assert_eq!(responses.len(), requests.len(), "{responses:?}");
        for ((request, code, text), response) in requests.iter().zip(&responses) {
            let is_right = response.contains(&format!(" {code} ")) && response.contains(text);
            assert!(is_right, "{request}: {response}");
            assert!(!response.contains("marker"), "{request}: {response}");
        }
        assert!(!responses[2].contains("uid-other"), "{}", responses[2]);
    }
}

pub(crate) fn a_task_sees_only_the_state_of_its_own_framework() {
    for host in with_and_without_cgroups() {
        let port = executor_port(&host);
        let call = json!({"type": "GET_STATE"});
        let script = format!("send {port} 'GET /state'; send {port} 'POST /api/v1' '{call}'");
        for (name, framework) in [("sibling", "f"), ("foreign", "g"), ("reader", "f")] {
            let info = json!({"name": name, "task_id": {"value": name}});
            let spec =
                json!({"framework": framework, "command": bash(&script), "mesos": {"task": info}});
            host.cluster.put(name, &json!({"spec": spec}));
            host.until_state(name, "Finished");
        }
        let seen = |response: &str| ["sibling", "foreign"].map(|name| response.contains(name));
        let of_mesos = fs::read_to_string(host.sandbox("reader", 0).join("stdout")).unwrap();
        assert_eq!(
            Vec::from_iter(of_mesos.lines().map(seen)),
            [[true, false]; 2]
        );
        assert_eq!(seen(&output(&host, "plain", &script).concat()), [false; 2]);
        let tool = TcpStream::connect(("127.0.0.1", port)).unwrap();
        assert_eq!(seen(&get(tool, "/state")), [true; 2]);
    }
}

pub(crate) fn ids_do_not_make_a_task_an_executor() {
    for host in with_and_without_cgroups() {
        let message = json!({
            "type": "MESSAGE", "message": {"data": "aGVsbG8="}, "framework_id": {"value": "f"},
            "executor_id": {"value": "E"},
        });
        let port = executor_port(&host);
        let send = format!("send {port} 'POST /api/v1/executor' '{message}'");
        let info = json!({"executor_id": {"value": "E"}, "framework_id": {"value": "f"}});
        // An executor need not be the agent's user.
        let user = if rustix::process::geteuid().is_root() {
            "setpriv --reuid 54321"
        } else {
            ""
        };
        let script = format!(r#"{user} bash -c "$SCRIPT"; exec sleep 600"#);
        let spec = json!({
            "command": bash(&script), "env": {"SCRIPT": format!("{SEND}{send}")}, "mesos": {"executor": info},
        });
        host.cluster.put("host", &json!({"spec": spec}));
        let own = wait::until(|| {
            let output = fs::read_to_string(host.sandbox("host", 0).join("stdout"));
            let output = output.ok().filter(|output| output.ends_with('\n'));
            output.ok_or_else(|| "the executor has no response".to_owned())
        });
        // Only a caller that was admitted gets this far.
        assert!(own.contains("Executor is not subscribed"), "{own}");
        let script = format!(
            "export -f send; STOA_TASK_UID={} STOA_ATTEMPT=0 bash -s <<'END'\n{send}\nEND",
            host.cluster.uid("host")
        );
        let response = output(&host, "t", &script).concat();
        assert!(
            response.contains("not a process of this executor"),
            "{response}"
        );
    }
}
