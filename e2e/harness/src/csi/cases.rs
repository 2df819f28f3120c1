//! The lives of volumes that a campaign runs.

use serde_json::{Value, json};
use stoa_manifests::csi::ACTING_AGENT_FIELD;

use super::CsiFault;
use super::plugin::{DRIVER, TestPlugin, node_id};
use super::user::{
    CLAIMS, ClaimUser, PERSISTENT_VOLUMES, STEP_TIMEOUT, STORAGE_API, TASKS, VOLUMES,
};
use crate::problems::ProblemState::{Gone, Listed};
use crate::{TestResult, error, problems, wait};

/// The calls that get a fault in [`whole_life`]: the five methods of the controller service, and the
/// five of the node service on each agent.
const CALLS_PER_LIFE: usize = 15;

/// A claim is provisioned, written, enlarged, moved to another agent, read and deleted.
pub(super) async fn whole_life(
    user: &ClaimUser,
    plugin: &TestPlugin,
    name: &str,
    fault: CsiFault,
) -> TestResult<()> {
    let volume = user.claim(name, "late", "ReadWriteOnce").await?;
    plugin.state().faults.insert(volume.clone(), fault);
    let (writer, reader) = (format!("{name}-writer"), format!("{name}-reader"));
    user.hold(&writer, "a1", &json!(name)).await?;
    enlarge(user, name).await?;
    wait_for_file_system(plugin, &volume, "a1").await?;
    let script = user.marking(&reader, &format!("grep -x {writer} data/{writer}"));
    user.launch(&reader, "a2", &json!(name), &script).await?;
    user.wait_for(TASKS, &reader, "/status/message", "attached to agent a1")
        .await?;
    user.delete(TASKS, &writer).await?;
    user.wait_for_mark(&reader).await?;
    wait_for_file_system(plugin, &volume, "a2").await?;
    user.delete(TASKS, &reader).await?;
    user.delete_claim(name, &volume).await?;
    let injected = plugin
        .state()
        .injected
        .iter()
        .filter(|call| call.0 == volume)
        .count();
    error::ensure(injected == CALLS_PER_LIFE, || {
        format!("{injected} calls had the fault {fault:?}")
    })
}

/// Doubles the size of a claim.
pub(super) async fn enlarge(user: &ClaimUser, claim: &str) -> TestResult<()> {
    let patch = json!({"spec": {"resources": {"requests": {"storage": "2Mi"}}}});
    user.write("PATCH", &format!("{CLAIMS}/{claim}"), &patch, 0)
        .await?;
    user.wait_for(CLAIMS, claim, "/status/capacity/storage", "2Mi")
        .await
        .map(drop)
}

async fn wait_for_file_system(plugin: &TestPlugin, volume: &str, agent: &str) -> TestResult<()> {
    wait::until("the file system to grow", STEP_TIMEOUT, async || {
        let found = plugin.state().storage.volumes.get(volume).cloned();
        let used = found.as_ref().and_then(|it| it.nodes.get(&node_id(agent)));
        let has_grown = used.is_some_and(|used| used.file_system_bytes == 2 << 20);
        error::ensure(has_grown, || format!("{found:?}"))
    })
    .await
}

/// A claim is deleted while the outcome of CreateVolume is unknown.
pub(super) async fn abandoned_claim(user: &ClaimUser, plugin: &TestPlugin) -> TestResult<()> {
    plugin.state().hides_new_volumes = true;
    let volume = user.claim("abandoned", "early", "ReadWriteOnce").await?;
    user.wait_for(VOLUMES, &volume, "/status/message", "injected")
        .await?;
    user.delete(CLAIMS, "abandoned").await?;
    user.wait_for(VOLUMES, &volume, "/metadata/deletionTimestamp", "")
        .await?;
    plugin.state().hides_new_volumes = false;
    user.wait_until_gone(VOLUMES, &volume).await
}

/// A task says that no agent has its driver, and a claim that its Secret is missing.
pub(super) async fn reasons_to_wait(user: &ClaimUser) -> TestResult<()> {
    let classes = format!("{STORAGE_API}/storageclasses");
    let absent = json!({"metadata": {"name": "absent"}, "provisioner": "absent", "volumeBindingMode": "WaitForFirstConsumer"});
    user.create(&classes, &absent).await?;
    user.claim("unplaced", "absent", "ReadWriteOnce").await?;
    user.read("unplaced", "a1", "unplaced", "nobody").await?;
    wait::until("the task to name the driver", STEP_TIMEOUT, async || {
        let why = user
            .send("GET", &format!("{TASKS}/unplaced/why"), &Value::Null)
            .await?
            .to_string();
        error::ensure(why.contains("no CSI plugin absent"), || why.clone())
    })
    .await?;
    problems::expect(&user.client, "task/unplaced", Listed).await?;
    user.delete(TASKS, "unplaced").await?;
    problems::expect(&user.client, "task/unplaced", Gone).await?;
    let mut class = json!({"metadata": {"name": "locked"}, "provisioner": DRIVER, "parameters": {"tier": "fast"}});
    class["parameters"]["csi.storage.k8s.io/provisioner-secret-name"] = "${pvc.name}".into();
    let response = format!("{:?}", user.send("POST", &classes, &class).await);
    error::ensure(response.contains("needs a name and a namespace"), || {
        response.clone()
    })?;
    class["parameters"]["csi.storage.k8s.io/provisioner-secret-namespace"] = "default".into();
    user.create(&classes, &class).await?;
    let volume = user.claim("locked", "locked", "ReadWriteOnce").await?;
    user.wait_for(
        VOLUMES,
        &volume,
        "/status/message",
        "default/locked does not exist",
    )
    .await?;
    user.create_secret("locked").await?;
    user.wait_for(CLAIMS, "locked", "/status/phase", "Bound")
        .await?;
    user.delete_claim("locked", &volume).await
}

/// A second task on the same agent waits for a ReadWriteOncePod claim.
pub(super) async fn single_pod(user: &ClaimUser) -> TestResult<()> {
    let volume = user.claim("single", "early", "ReadWriteOncePod").await?;
    user.hold("first", "a1", &json!("single")).await?;
    user.read("second", "a1", "single", "first").await?;
    user.wait_for(TASKS, "second", "/status/message", "first uses it")
        .await?;
    let filling_up = "/status/conditions/0/message";
    user.wait_for(CLAIMS, "single", filling_up, "inodes")
        .await?;
    problems::expect(&user.client, "FillingUp: pvc/single", Listed).await?;
    other_agent_is_refused(user, "first", &volume).await?;
    let claim = user
        .wait_for(CLAIMS, "single", filling_up, "")
        .await?
        .to_string();
    error::ensure(claim.contains("inodes"), || claim.clone())?;
    user.delete(TASKS, "first").await?;
    user.wait_for(TASKS, "second", "/status/state", "Finished")
        .await?;
    user.delete_claim("single", &volume).await?;
    problems::expect(&user.client, "pvc/single", Gone).await
}

/// The second agent can neither see nor release what the first has for a task.
async fn other_agent_is_refused(user: &ClaimUser, task: &str, volume: &str) -> TestResult<()> {
    let uid = &user.wait_for(TASKS, task, "/spec/agent", "a1").await?["metadata"]["uid"];
    let mount = json!({"mount": {"namespace": "default", "task": task, "uid": uid, "volume": "v"}});
    let [own, other] = ["a2", "a1"].map(|agent| format!("/apis/stoa.dev/v1/agents/{agent}/csi"));
    let attachments = format!("{STORAGE_API}/volumeattachments");
    let selected = format!("{attachments}?fieldSelector={ACTING_AGENT_FIELD}%3Da1");
    let expanded = json!({"expanded": {"persistentVolume": volume, "bytes": 1}});
    let usage = json!({"claimUsage": {"namespace": "default", "task": task, "uid": uid, "claim": "single", "fillingUp": "false"}});
    let nothing = r#"{"instruction":"done","secrets":{}}"#;
    for (method, path, body, expected) in [
        ("POST", &other, &mount, "Forbidden"),
        (
            "POST",
            &own,
            &mount,
            r#"does not run on this agent"},"secrets":{}"#,
        ),
        ("POST", &own, &json!({"readVolume": volume}), nothing),
        ("POST", &own, &expanded, nothing),
        ("POST", &own, &usage, nothing),
        (
            "POST",
            &own,
            &json!({"release": {"persistentVolume": volume}}),
            nothing,
        ),
        ("GET", &attachments, &json!({}), "Forbidden"),
        ("GET", &selected, &json!({}), "Forbidden"),
        (
            "GET",
            &format!("{PERSISTENT_VOLUMES}/{volume}"),
            &json!({}),
            "Forbidden",
        ),
    ] {
        let request = http::Request::builder()
            .method(method)
            .uri(path)
            .header("content-type", "application/json")
            .header("impersonate-user", "stoa:agent:a2")
            .header("impersonate-group", "stoa:agents")
            .body(body.to_string().into_bytes())?;
        let response = user.client.request_text(request).await;
        let response = response.unwrap_or_else(|error| format!("{error:?}"));
        error::ensure(response.contains(expected), || {
            format!("{method} {path}: {response}")
        })?;
    }
    Ok(())
}

/// Two agents use an administrator's volume at once, and it is kept.
pub(super) async fn static_volume(user: &ClaimUser, plugin: &TestPlugin) -> TestResult<()> {
    plugin
        .state()
        .storage
        .add("disk")
        .map_err(crate::TestError::new)?;
    let secret = json!({"namespace": "default", "name": "csi"});
    let source = json!({"driver": DRIVER, "volumeHandle": "disk", "controllerPublishSecretRef": secret, "nodeStageSecretRef": secret});
    let spec =
        json!({"accessModes": ["ReadWriteMany"], "capacity": {"storage": "1Mi"}, "csi": source});
    user.create(
        PERSISTENT_VOLUMES,
        &json!({"metadata": {"name": "static"}, "spec": spec}),
    )
    .await?;
    user.claim("many", "", "ReadWriteMany").await?;
    user.hold("here", "a1", &json!("many")).await?;
    user.read("there", "a2", "many", "here").await?;
    user.wait_for(TASKS, "there", "/status/state", "Finished")
        .await?;
    resize_externally(user, plugin).await?;
    user.delete(TASKS, "here").await?;
    user.delete(CLAIMS, "many").await?;
    user.wait_for(PERSISTENT_VOLUMES, "static", "/status/phase", "Released")
        .await?;
    wait::until(
        "the static volume to be detached",
        STEP_TIMEOUT,
        async || {
            let volumes = &mut plugin.state().storage.volumes;
            let is_detached = volumes.get("disk").is_some_and(|it| it.nodes.is_empty());
            error::ensure(is_detached, || format!("{volumes:?}"))?;
            volumes.remove("disk");
            Ok(())
        },
    )
    .await
}

/// Writes what a driver's own resizer does. The agent then enlarges the file system, and updates the claim.
async fn resize_externally(user: &ClaimUser, plugin: &TestPlugin) -> TestResult<()> {
    if let Some(volume) = plugin.state().storage.volumes.get_mut("disk") {
        volume.bytes = 2 << 20;
    }
    let (volume, claim) = (
        format!("{PERSISTENT_VOLUMES}/static"),
        format!("{CLAIMS}/many"),
    );
    let larger = json!({"spec": {"capacity": {"storage": "2Mi"}}});
    user.write("PATCH", &volume, &larger, 0).await?;
    let condition = json!({"type": "FileSystemResizePending", "status": "True"});
    let pending = json!({"status": {"capacity": {"storage": "1Mi"}, "conditions": [condition]}});
    user.write("PATCH", &format!("{claim}/status"), &pending, 0)
        .await?;
    wait_for_file_system(plugin, "disk", "a1").await?;
    let claim = user
        .wait_for(CLAIMS, "many", "/status/capacity/storage", "2Mi")
        .await?;
    error::ensure(
        !claim["status"].to_string().contains("ResizePending"),
        || claim.to_string(),
    )
}

/// An inline volume waits for a CSIDriver that allows it, and lasts as long as its run.
pub(super) async fn inline_volume(user: &ClaimUser, driver: &str) -> TestResult<()> {
    let volume = json!({"name": "v", "csi": {"driver": driver}});
    user.launch("inline", "a1", &volume, "touch data/file")
        .await?;
    user.wait_for(TASKS, "inline", "/status/message", "volumeLifecycleModes")
        .await?;
    let spec = json!({"volumeLifecycleModes": ["Persistent", "Ephemeral"], "podInfoOnMount": true});
    user.create(
        &format!("{STORAGE_API}/csidrivers"),
        &json!({"metadata": {"name": driver}, "spec": spec}),
    )
    .await?;
    user.wait_for(TASKS, "inline", "/status/state", "Finished")
        .await
        .map(drop)
}

/// The second agent's host is switched off, by `kill`. Its volume moves once its Agent is deleted.
pub(super) async fn lost_agent(
    user: &ClaimUser,
    plugin: &TestPlugin,
    kill: impl AsyncFnOnce() -> TestResult<()>,
) -> TestResult<()> {
    let volume = user.claim("lost", "late", "ReadWriteOnce").await?;
    user.hold("victim", "a2", &json!("lost")).await?;
    let context = plugin
        .state()
        .storage
        .volumes
        .get(&volume)
        .map(|it| it.context.clone());
    let name = context
        .as_ref()
        .and_then(|all| all.get("csi.storage.k8s.io/pod.name"));
    error::ensure(name.is_some_and(|name| name == "victim"), || {
        format!("podInfoOnMount: {context:?}")
    })?;
    kill().await?;
    user.read("heir", "a1", "lost", "victim").await?;
    user.wait_for(TASKS, "heir", "/status/message", "attached to agent a2")
        .await?;
    plugin.state().storage.power_off(&node_id("a2"));
    user.delete("/apis/stoa.dev/v1/agents", "a2").await?;
    user.wait_for(TASKS, "heir", "/status/state", "Finished")
        .await?;
    user.delete(TASKS, "victim").await?;
    user.delete_claim("lost", &volume).await
}
