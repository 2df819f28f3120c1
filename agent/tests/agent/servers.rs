//! An agent with several servers: failover, registration and certificate renewal.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::json;

use super::test_host::TestHost;
use super::wait;

/// The partitioned server keeps its connections open and still responds. Only the rejected
/// heartbeats reveal that its watches are stale.
pub(crate) fn an_agent_fails_over_from_a_partitioned_server() {
    let mut host = TestHost::new();
    host.add_server();
    host.add_server();
    let servers = host.cluster.servers();
    host.start_with(|options| {
        let urls = servers
            .iter()
            .map(|server| format!("https://{}", server.address));
        options.servers = urls.collect();
    });
    let run = json!({"spec": {"command": ["true"]}});
    host.cluster.put("before", &run);
    host.until_state("before", "Finished");
    wait::until_true("a heartbeat", || host.cluster.heartbeats() > 0);
    let used = servers.iter().filter(|server| server.heartbeats() > 0);
    let used: Vec<_> = used.collect();
    assert_eq!(used.len(), 1, "an agent stays with one server");
    used[0].partition();
    // The watch on the partitioned server does not deliver this task.
    host.cluster.put("after", &run);
    host.until_state("after", "Finished");
    let others = servers
        .iter()
        .filter(|server| server.address != used[0].address);
    let served: Vec<_> = others.filter(|server| server.heartbeats() > 0).collect();
    assert_eq!(served.len(), 1, "it moved once");
}

pub(crate) fn a_restarted_agent_uses_the_servers_that_it_discovered() {
    let mut host = TestHost::new();
    host.add_server();
    host.start();
    let servers = host.cluster.servers();
    wait::until_true("the saved servers", || {
        let saved = std::fs::read_to_string(host.data.path().join("servers"));
        saved.is_ok_and(|saved| saved.contains(&servers[1].address.to_string()))
    });
    host.kill();
    servers[0].partition();
    let before = servers[1].heartbeats();
    host.start();
    wait::until_true("heartbeats", || servers[1].heartbeats() > before + 1);
}

pub(crate) fn an_agent_whose_object_was_deleted_registers_again() {
    let host = TestHost::started();
    wait::until_true("heartbeats", || host.cluster.heartbeats() > 0);
    host.cluster.delete_agent();
    wait::until_true("the agent's new object", || {
        let agent = host.cluster.agent();
        agent.is_some_and(|agent| agent["status"]["bootId"].is_string())
    });
}

pub(crate) fn a_certificate_is_renewed_and_used_without_a_restart() {
    let mut host = TestHost::new();
    // This certificate is due for renewal.
    host.cluster.set_lifetime_days(60);
    host.start();
    let path = host.data.path().join("pki/agent.crt");
    wait::until_true("the first certificate", || path.exists());
    host.stop();
    host.cluster.set_lifetime_days(3_650);
    let first = CertificateDer::from_pem_file(&path).unwrap();
    host.start_with(|options| options.token = None);
    let second = wait::until(|| {
        let present = CertificateDer::from_pem_file(&path).map_err(|e| format!("{e:?}"))?;
        if present == first {
            return Err("it is the first one still".to_owned());
        }
        Ok(present)
    });
    wait::until_true("servers see the new one", || {
        host.cluster.last_client_certificate().as_ref() == Some(&second)
    });
    wait::until_true("the endpoint shows the new one", || {
        host.endpoint_certificate() == second
    });
    assert_eq!(
        host.cluster.token_uses(),
        1,
        "a token is for the first time"
    );
}

pub(crate) fn a_locked_out_agent_rejoins_with_a_fresh_token_and_keeps_its_tasks() {
    let mut host = TestHost::started();
    let script = "echo started >> starts; until [ -e stop ]; do sleep 0.05; done";
    let run = json!({"spec": {"command": ["sh", "-c", script]}});
    host.cluster.put("t", &run);
    host.until_state("t", "Running");
    let key_path = host.data.path().join("pki/agent.key");
    let key = std::fs::read(&key_path).unwrap();
    let retired_token = host.cluster.token();
    host.stop();
    host.replace_ca();

    for token in [host.cluster.token(), retired_token] {
        let before = host.cluster.heartbeats();
        host.start_with(|options| options.token = Some(token));
        wait::until_true("heartbeats", || host.cluster.heartbeats() > before + 2);
        host.stop();
    }
    host.start();
    let sandbox = host.sandbox("t", 0);
    std::fs::write(sandbox.join("stop"), "").unwrap();
    host.until_state("t", "Finished");
    let starts = std::fs::read_to_string(sandbox.join("starts")).unwrap();
    assert_eq!(starts, "started\n");
    assert_eq!(std::fs::read(&key_path).unwrap(), key, "it owns the name");
    assert_eq!(host.cluster.token_uses(), 1, "a token is the last resort");
}

pub(crate) fn an_agent_keeps_the_name_in_its_certificate() {
    let mut host = TestHost::started();
    wait::until_true("heartbeats", || host.cluster.heartbeats() > 0);
    host.stop();
    assert_eq!(
        stoa_agent::joined_name(host.data.path()).as_deref(),
        Some("a1")
    );
    let renamed = stoa_agent::Options {
        name: "a2".to_owned(),
        data_dir: host.data.path().to_path_buf(),
        servers: vec![format!("https://{}", host.cluster.address)],
        listen: "127.0.0.1:0".parse().unwrap(),
        supervisor: vec!["true".to_owned()],
        ..stoa_agent::Options::default()
    };
    let runtime = tokio::runtime::Runtime::new().unwrap();
    // The lock of the stopped agent is released a moment later.
    wait::until(|| {
        let refused = runtime.block_on(stoa_agent::Service::start(renamed.clone()));
        let text = refused.unwrap_err().to_string();
        text.contains("agent a1: start without --name")
            .then_some(())
            .ok_or(text)
    });
}
