//! An agent and several servers: which one it uses, and what they know of it.

use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use serde_json::json;

use super::machine::Machine;
use super::wait;

/// The server keeps its connections open and answers what it can. Only its heartbeats say that it hears no news.
pub(crate) fn an_agent_leaves_a_server_that_has_lost_the_others() {
    let mut machine = Machine::new();
    machine.add_server();
    machine.add_server();
    let doors = machine.cluster.doors();
    machine.start_with(|options| {
        let urls = doors.iter().map(|door| format!("https://{}", door.address));
        options.servers = urls.collect();
    });
    let run = json!({"spec": {"command": ["true"]}});
    machine.cluster.put("before", &run);
    machine.until_state("before", "Finished");
    wait::until_true("a heartbeat", || machine.cluster.heartbeats() > 0);
    let used = doors.iter().filter(|door| door.heartbeats() > 0);
    let used: Vec<_> = used.collect();
    assert_eq!(used.len(), 1, "an agent stays with one server");
    used[0].cut();
    // The watch that is open there does not tell of this task.
    machine.cluster.put("after", &run);
    machine.until_state("after", "Finished");
    let others = doors.iter().filter(|door| door.address != used[0].address);
    let served: Vec<_> = others.filter(|door| door.heartbeats() > 0).collect();
    assert_eq!(served.len(), 1, "it moved once");
}

pub(crate) fn an_agent_whose_object_was_deleted_registers_again() {
    let machine = Machine::started();
    wait::until_true("heartbeats", || machine.cluster.heartbeats() > 0);
    machine.cluster.forget_agent();
    wait::until_true("the agent's new object", || {
        let agent = machine.cluster.agent();
        agent.is_some_and(|agent| agent["status"]["bootId"].is_string())
    });
}

pub(crate) fn a_certificate_is_renewed_and_used_without_a_restart() {
    let mut machine = Machine::new();
    // Such a certificate is in its last third.
    machine.cluster.set_last_year(2_040);
    machine.start();
    let path = machine.data.path().join("pki/agent.crt");
    wait::until_true("the first certificate", || path.exists());
    machine.stop();
    machine.cluster.set_last_year(4_000);
    let first = CertificateDer::from_pem_file(&path).unwrap();
    machine.start_with(|options| options.token = None);
    let second = wait::until(|| {
        let present = CertificateDer::from_pem_file(&path).map_err(|e| format!("{e:?}"))?;
        if present == first {
            return Err("it is the first one still".to_owned());
        }
        Ok(present)
    });
    wait::until_true("servers see the new one", || {
        machine.cluster.shown().as_ref() == Some(&second)
    });
    wait::until_true("the endpoint shows the new one", || {
        machine.endpoint_certificate() == second
    });
    assert_eq!(machine.cluster.tokens(), 1, "a token is for the first time");
}

pub(crate) fn a_locked_out_agent_rejoins_with_a_fresh_token_and_keeps_its_tasks() {
    let mut machine = Machine::started();
    let script = "echo started >> starts; until [ -e stop ]; do sleep 0.05; done";
    let run = json!({"spec": {"command": ["sh", "-c", script]}});
    machine.cluster.put("t", &run);
    machine.until_state("t", "Running");
    let key_path = machine.data.path().join("pki/agent.key");
    let key = std::fs::read(&key_path).unwrap();
    let retired_token = machine.cluster.token();
    machine.stop();
    machine.replace_ca();

    for token in [machine.cluster.token(), retired_token] {
        let before = machine.cluster.heartbeats();
        machine.start_with(|options| options.token = Some(token));
        wait::until_true("heartbeats", || machine.cluster.heartbeats() > before + 2);
        machine.stop();
    }
    machine.start();
    let sandbox = machine.sandbox("t", 0);
    std::fs::write(sandbox.join("stop"), "").unwrap();
    machine.until_state("t", "Finished");
    let starts = std::fs::read_to_string(sandbox.join("starts")).unwrap();
    assert_eq!(starts, "started\n");
    assert_eq!(std::fs::read(&key_path).unwrap(), key, "it owns the name");
    assert_eq!(machine.cluster.tokens(), 1, "a token is the last resort");
}
