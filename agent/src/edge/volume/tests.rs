//! Volume tests in temporary directories, from before a run starts to after an agent crash.

use std::convert::Infallible;
use std::fs;
use std::sync::OnceLock;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use k8s_openapi::api::core::v1::Container;
use kube::client::Body;
use serde_json::{Value, json};
use stoa_manifests::wire::{
    ConfigData, ConfigRequest, ConfigResponse, TaskConfigResult, config_key,
};
use stoa_runtime::container_spec::{ContainerRole, RunContainer};
use stoa_runtime::{ExitCause, RunExit};

use super::*;

type FakeConfigStore = Arc<Mutex<BTreeMap<String, ConfigData>>>;

/// Returns a client with a mock server. The real server side is tested in
/// `apiserver/tests/server/config.rs`.
fn client(store: &FakeConfigStore) -> LazyClient {
    let store = Arc::clone(store);
    let service = tower::service_fn(move |request: Request<Body>| {
        let store = Arc::clone(&store);
        async move {
            assert_eq!(request.uri().path(), "/apis/stoa.dev/v1/agents/a1/config");
            let body = request.into_body().collect().await.unwrap().to_bytes();
            let requested: ConfigRequest = serde_json::from_slice(&body).unwrap();
            let objects = store.lock().unwrap().clone();
            let version = format!(
                "{:?}",
                objects.values().map(|one| &one.text).collect::<Vec<_>>()
            );
            let events = |seen: &str| {
                if seen == version {
                    TaskConfigResult::Unchanged
                } else {
                    TaskConfigResult::Changed {
                        version: version.clone(),
                        labels: BTreeMap::new(),
                        annotations: BTreeMap::new(),
                    }
                }
            };
            let tasks = requested
                .tasks
                .iter()
                .map(|task| events(&task.seen))
                .collect();
            let response = serde_json::to_vec(&ConfigResponse { tasks, objects }).unwrap();
            Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(response))))
        }
    });
    LazyClient::new(OnceLock::from(kube::Client::new(service, "default")))
}

fn put(store: &FakeConfigStore, name: &str, text: &str) {
    let data = ConfigData {
        uid: String::new(),
        text: [("k".to_owned(), text.to_owned())].into(),
        ..ConfigData::default()
    };
    let key = config_key("configmaps", "default", name);
    store.lock().unwrap().insert(key, data);
}

/// Creates a run on disk with these volumes.
fn run(
    data_dir: &AgentDataDir,
    uid: &str,
    volumes: Value,
    env_from: Value,
) -> (RunId, RunSpec, RunContainers) {
    let spec = Container {
        name: "main".into(),
        env_from: serde_json::from_value(env_from).unwrap(),
        ..Container::default()
    };
    let pod = RunContainers {
        containers: vec![RunContainer {
            role: ContainerRole::Main,
            spec,
            user: None,
        }],
        volumes: serde_json::from_value(volumes).unwrap(),
        ..RunContainers::default()
    };
    let spec = RunSpec {
        namespace: "default".into(),
        name: uid.into(),
        env: [("STOA_AGENT".to_owned(), "a1".to_owned())].into(),
        container_spec: Some(pod.clone()),
        ..RunSpec::default()
    };
    let id = RunId::new(uid, 0).unwrap();
    data_dir.run(&id).create(&spec).unwrap();
    (id, spec, pod)
}

#[tokio::test]
async fn run_waits_for_missing_objects_and_receives_updates() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
    let store = FakeConfigStore::default();
    let volumes = VolumeManager::new(Arc::clone(&data_dir), client(&store));
    let (id, spec, pod) = run(
        &data_dir,
        "u",
        json!([{"name": "v", "configMap": {"name": "c"}}, {"name": "e"}]),
        json!([{"configMapRef": {"name": "c"}}]),
    );
    let reported = Mutex::new(Vec::new());
    let report = |text: String| {
        reported.lock().unwrap().push(text);
        put(&store, "c", "1");
    };
    let stop = CancellationToken::new();
    let prepared = volumes.prepare(&id, &spec, &pod, &report, &stop).await;
    let prepared = prepared.unwrap_or_else(|text| panic!("{text}"));
    assert_eq!(
        *reported.lock().unwrap(),
        ["waiting for the ConfigMap \"c\""]
    );
    assert_eq!(prepared.env["main"]["k"], "1");
    assert!(prepared.volumes["e"].is_dir());
    let file = prepared.volumes["v"].join("k");
    assert_eq!(fs::read_to_string(&file).unwrap(), "1");

    put(&store, "c", "2");
    volumes.refresh(volume::needs_refresh).await;
    assert_eq!(fs::read_to_string(&file).unwrap(), "2");
    store.lock().unwrap().clear();
    volumes.refresh(volume::needs_refresh).await;
    assert_eq!(
        fs::read_to_string(&file).unwrap(),
        "2",
        "the last content stays"
    );

    for _ in 0..2 {
        volumes.release(&id).unwrap();
        assert!(!file.exists());
    }
}

#[tokio::test]
async fn cancellation_ends_the_wait_for_missing_objects() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
    let volumes = VolumeManager::new(Arc::clone(&data_dir), client(&FakeConfigStore::default()));
    let missing = json!([{"name": "v", "configMap": {"name": "c"}}]);
    let (id, spec, pod) = run(&data_dir, "u", missing, json!([]));
    let stop = CancellationToken::new();
    let report = |_: String| stop.cancel();
    let prepared = volumes.prepare(&id, &spec, &pod, &report, &stop).await;
    assert!(prepared.is_err_and(|text| text.contains("cancelled")));
}

#[tokio::test]
async fn invalid_volumes_are_rejected_with_a_message() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
    let volumes = VolumeManager::new(Arc::clone(&data_dir), client(&FakeConfigStore::default()));
    for (n, (volume, expected)) in [
        (json!({"name": "../v"}), "letters, digits"),
        (json!({"name": "v", "emptyDir": {"medium": "Floppy"}}), "medium"),
        (json!({"name": "v", "hostPath": {"path": "etc"}}), "absolute path"),
        (
            json!({"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}),
            "can be projected",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let (id, spec, pod) = run(&data_dir, &format!("u{n}"), json!([volume]), json!([]));
        let stop = CancellationToken::new();
        let prepared = volumes.prepare(&id, &spec, &pod, &|_| {}, &stop).await;
        let text = prepared.err().unwrap();
        assert!(text.contains(expected), "{text}");
    }
}

#[tokio::test]
async fn run_that_exceeds_an_empty_dir_limit_is_evicted() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
    let (events, mut received) = mpsc::channel(4);
    let volumes = VolumeManager::new(Arc::clone(&data_dir), client(&FakeConfigStore::default()))
        .with_limits(events, DiskThreshold::from_bytes(0));
    // Too small for a loop file system, so the agent measures it on every host.
    let bounded = json!([{"name": "v", "emptyDir": {"sizeLimit": "1Mi"}}]);
    let (id, spec, pod) = run(&data_dir, "u", bounded, json!([]));
    let stop = CancellationToken::new();
    let prepared = volumes.prepare(&id, &spec, &pod, &|_| {}, &stop).await;
    let path = prepared.unwrap_or_else(|text| panic!("{text}")).volumes["v"].clone();
    volumes.enforce_size_limits().await;
    assert!(received.try_recv().is_err());
    fs::write(path.join("file"), vec![1; 2 << 20]).unwrap();
    fs::File::open(path.join("file"))
        .unwrap()
        .sync_all()
        .unwrap();
    // The limit is still enforced after an agent restart.
    volumes.tracked().clear();
    volumes.sweep();
    volumes.enforce_size_limits().await;
    let Ok(Event::Failing(failing, error)) = received.try_recv() else {
        panic!("no word on it");
    };
    assert_eq!((failing, error.stop), (id, StopReason::Evicted));
    let text = error.message;
    assert!(text.contains("sizeLimit of 1048576"), "{text}");
    volumes.enforce_size_limits().await;
    assert!(received.try_recv().is_err(), "once is enough");
}

#[tokio::test]
async fn restart_removes_leftover_volumes_and_recovers_live_ones() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
    let store = FakeConfigStore::default();
    put(&store, "c", "1");
    let map = json!([{"name": "v", "configMap": {"name": "c"}}]);
    let mut paths = Vec::new();
    let first = VolumeManager::new(Arc::clone(&data_dir), client(&store));
    for uid in ["living", "over", "gone"] {
        let (id, spec, pod) = run(&data_dir, uid, map.clone(), json!([]));
        let stop = CancellationToken::new();
        let prepared = first.prepare(&id, &spec, &pod, &|_| {}, &stop).await;
        let prepared = prepared.unwrap_or_else(|text| panic!("{text}"));
        paths.push((id, prepared.volumes["v"].join("k")));
    }
    let end = RunExit::without_start(ExitCause::Forgotten, 1);
    data_dir.run(&paths[1].0).write_exit(&end).unwrap();
    data_dir.remove(&paths[2].0).unwrap();

    let next = VolumeManager::new(Arc::clone(&data_dir), client(&store));
    next.sweep();
    let there: Vec<bool> = paths.iter().map(|(_, file)| file.exists()).collect();
    assert_eq!(there, [true, false, false]);
    put(&store, "c", "2");
    next.refresh(volume::needs_refresh).await;
    assert_eq!(fs::read_to_string(&paths[0].1).unwrap(), "2");
}

/// The servers as a Pod's agent sees them: the Pod's label, and the token requests so far.
#[derive(Default)]
struct FakePodServer {
    label: &'static str,
    token_requests: Vec<Value>,
}

impl FakePodServer {
    fn respond(&mut self, path: &str, body: &[u8]) -> Value {
        if path.ends_with("/config") {
            let labels = json!({"app": self.label});
            let task =
                json!({"type": "changed", "version": "v", "labels": labels, "annotations": {}});
            return json!({"tasks": [task], "objects": {}});
        }
        assert_eq!(
            path,
            "/api/v1/namespaces/default/serviceaccounts/robot/token"
        );
        let request: Value = serde_json::from_slice(body).unwrap();
        self.token_requests.push(request["spec"].clone());
        // The first token has already expired.
        let (count, years) = (self.token_requests.len(), ["1999", "2999"]);
        let expiry = format!("{}-01-01T00:00:00Z", years[usize::from(count > 1)]);
        json!({"status": {"token": format!("T{count}"), "expirationTimestamp": expiry}})
    }

    fn client(server: &Arc<Mutex<Self>>) -> LazyClient {
        let server = Arc::clone(server);
        let service = tower::service_fn(move |request: Request<Body>| {
            let server = Arc::clone(&server);
            async move {
                let (head, body) = request.into_parts();
                let body = body.collect().await.unwrap().to_bytes();
                let response = server.lock().unwrap().respond(head.uri.path(), &body);
                Ok::<_, Infallible>(Response::new(Full::new(Bytes::from(response.to_string()))))
            }
        });
        LazyClient::new(OnceLock::from(kube::Client::new(service, "default")))
    }
}

#[tokio::test]
async fn a_pod_gets_renewed_tokens_and_its_own_downward_api() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
    let server = Arc::<Mutex<FakePodServer>>::default();
    let allocatable = Resources::new([("cpus", "1.5".parse().unwrap())]);
    let volumes = VolumeManager::new(Arc::clone(&data_dir), FakePodServer::client(&server))
        .with_allocatable(allocatable);
    let cpu = json!({"containerName": "main", "resource": "limits.cpu", "divisor": "1m"});
    let sources = json!([
        {"serviceAccountToken": {"path": "token", "audience": "vault", "expirationSeconds": 600}},
        {"downwardAPI": {"items": [
            {"path": "uid", "fieldRef": {"fieldPath": "metadata.uid"}},
            {"path": "app", "fieldRef": {"fieldPath": "metadata.labels['app']"}},
            {"path": "cpu", "resourceFieldRef": cpu},
        ]}},
    ]);
    let volume = json!([{"name": "v", "projected": {"sources": sources}}]);
    let (id, mut spec, mut pod) = run(&data_dir, "u", volume, json!([]));
    pod.pod = serde_json::from_value(json!({"uid": "p", "serviceAccountName": "robot"})).unwrap();
    spec.container_spec = Some(pod.clone());
    let stop = CancellationToken::new();
    let report = |text: String| panic!("{text}");
    let prepared = volumes.prepare(&id, &spec, &pod, &report, &stop).await;
    let dir = prepared.unwrap_or_else(|text| panic!("{text}")).volumes["v"].clone();
    let read =
        || ["token", "uid", "app", "cpu"].map(|name| fs::read_to_string(dir.join(name)).ok());
    let expected = |token: &str, app: &str| [token, "p", app, "1500"].map(|s| Some(s.to_owned()));
    let first = read();

    server.lock().unwrap().label = "new";
    for _ in 0..2 {
        volumes.renew_tokens().await;
    }
    volumes.refresh(volume::shows_metadata).await;
    let second = read();
    volumes.release(&id).unwrap();
    assert_eq!([first, second], [expected("T1", ""), expected("T2", "new")]);
    let bound = json!({"apiVersion": "v1", "kind": "Pod", "name": "u", "uid": "p"});
    let request =
        json!({"audiences": ["vault"], "expirationSeconds": 600, "boundObjectRef": bound});
    assert_eq!(server.lock().unwrap().token_requests, vec![request; 2]);
}

#[tokio::test]
async fn a_failing_pull_notices_that_its_secret_was_created() {
    let root = tempfile::tempdir().unwrap();
    let data_dir = Arc::new(AgentDataDir::open(root.path()).unwrap());
    let store = FakeConfigStore::default();
    let volumes = VolumeManager::new(Arc::clone(&data_dir), client(&store));
    let (id, spec, mut pod) = run(&data_dir, "u", json!([]), json!([]));
    pod.pull_secrets = vec!["login".to_owned()];
    let stop = CancellationToken::new();
    let prepared = volumes.prepare(&id, &spec, &pod, &|_| {}, &stop).await;
    let missing = prepared
        .unwrap_or_else(|text| panic!("{text}"))
        .pull_secrets;
    let secret = serde_json::from_value(json!({"bytes": {".dockercfg": "e30="}})).unwrap();
    let key = config_key("secrets", "default", "login");
    store.lock().unwrap().insert(key, secret);
    let created = volumes.changed_pull_secrets(&id, &missing).await;
    assert_eq!(created, [PullSecret::parse("login", b"{}")]);
}
