//! Tests that the structs follow the protocol, and lose nothing.

use serde_json::{Value, json};

use super::*;

#[test]
fn each_struct_has_the_fields_of_one_message() {
    let structs = [
        container::FIELD_NAMES,
        framework::FIELD_NAMES,
        operator::FIELD_NAMES,
        scheduler::FIELD_NAMES,
        task::FIELD_NAMES,
    ];
    for names in structs.concat() {
        let mut messages = include_str!("../wire/messages.txt").lines();
        let word = |name: &str| format!(" {} ", name.trim_end_matches('_'));
        let has_all = |line: &str| names.iter().all(|name| line.contains(&word(name)));
        assert!(messages.any(has_all), "{names:?}");
    }
}

#[test]
fn unknown_and_empty_fields_are_passed_on() {
    let info = json!({
        "name": "", "task_id": {"value": ""}, "agent_id": {"value": "a"}, "data": "QQ==",
        "command": {"shell": false, "user": "", "uris": [{"value": "u", "cache": false}], "environment": {}},
        "container": {"type": "MESOS", "mesos": {}, "newer": [1], "volumes": [], "tty_info": {},
            "network_infos": [{}, {"port_mappings": [{"host_port": 0, "container_port": u32::MAX}]}]},
        "limits": {"cpus": {"value": 0.0}, "mem": {"value": 2.0}}, "check": null,
        "kill_policy": {"grace_period": {"nanoseconds": 0}},
        "labels": {"labels": [{"key": "a"}, {"key": "b", "value": ""}]},
    });
    let typed = TaskInfo::from(info.clone());
    assert_eq!(typed.command.as_ref().unwrap().shell, Some(false));
    assert_eq!(Value::from(typed).to_string(), info.to_string());
}

#[test]
fn a_field_of_the_wrong_type_hides_no_other() {
    let info = json!({"principal": "p", "id": 7, "roles": "a", "labels": {"labels": [1]}});
    let typed = FrameworkInfo::from(info.clone());
    assert_eq!(
        (typed.known_principal(), typed.known_id()),
        (Some("p"), None)
    );
    assert_eq!(Value::from(typed), info);
}

#[test]
fn an_empty_principal_is_unset() {
    for info in [json!({}), json!({"principal": ""})] {
        assert_eq!(FrameworkInfo::from(info).known_principal(), None);
    }
}
