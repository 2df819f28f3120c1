//! Codec tests: API examples in both encodings, lenient inputs, rejected inputs and corrupt bodies.

use serde_json::json;

use super::*;

const MESSAGES: [MesosMessageType; 10] = [
    MesosMessageType::SchedulerCall,
    MesosMessageType::SchedulerEvent,
    MesosMessageType::ExecutorCall,
    MesosMessageType::ExecutorEvent,
    MesosMessageType::MasterCall,
    MesosMessageType::MasterResponse,
    MesosMessageType::MasterEvent,
    MesosMessageType::AgentCall,
    MesosMessageType::AgentResponse,
    MesosMessageType::ProcessIo,
];

/// Returns an example of each call, response and event, with its bytes from an independent encoder.
fn examples() -> Vec<(MesosMessageType, &'static str, Vec<u8>)> {
    let lines = include_str!("examples.txt").lines();
    let lines = lines.filter(|line| !line.starts_with('#'));
    let examples = lines.map(|line| {
        let (name, rest) = line.split_once(' ').unwrap();
        let (json, protobuf) = rest.rsplit_once(' ').unwrap();
        let message = MESSAGES.into_iter().find(|message| message.name() == name);
        (message.unwrap(), json, octets::decode(protobuf).unwrap())
    });
    examples.collect()
}

fn json(message: MesosMessageType, body: &str) -> Result<Value, String> {
    decode(message, MesosWireFormat::Json, body.as_bytes()).map_err(|error| error.0)
}

fn protobuf(message: MesosMessageType, body: &[u8]) -> Result<Value, String> {
    decode(message, MesosWireFormat::Protobuf, body).map_err(|error| error.0)
}

/// Encodes a length-delimited field: bytes, a string or a message.
fn field(number: u8, bytes: &[u8]) -> Vec<u8> {
    let mut field = vec![number << 3 | 2];
    let mut length = bytes.len();
    while length >= 0x80 {
        field.push(length as u8 | 0x80);
        length >>= 7;
    }
    field.push(length as u8);
    [&field, bytes].concat()
}

#[test]
fn examples_are_the_same_in_both_encodings() {
    assert!(examples().len() > 140);
    for (message, text, bytes) in examples() {
        let value = json(message, text).unwrap();
        assert_eq!(
            encode(message, MesosWireFormat::Protobuf, &value),
            bytes,
            "{text}"
        );
        assert_eq!(protobuf(message, &bytes).unwrap(), value);
        let written = encode(message, MesosWireFormat::Json, &value);
        assert_eq!(
            json(message, str::from_utf8(&written).unwrap()).unwrap(),
            value
        );
    }
}

#[test]
fn corrupt_examples_are_rejected_or_decoded_consistently() {
    for (message, text, bytes) in examples() {
        for (format, body) in [
            (MesosWireFormat::Json, text.as_bytes()),
            (MesosWireFormat::Protobuf, &bytes),
        ] {
            for at in 0..body.len() {
                let cut = decode(message, format, &body[..at]);
                assert!(
                    cut.is_err() || format == MesosWireFormat::Protobuf,
                    "{text}"
                );
                let mut flipped = body.to_vec();
                flipped[at] ^= 1 << (at % 8);
                for value in cut.into_iter().chain(decode(message, format, &flipped)) {
                    let again = encode(message, MesosWireFormat::Protobuf, &value);
                    assert_eq!(protobuf(message, &again), Ok(value), "{text} at {at}");
                }
            }
        }
    }
}

/// Clients, including those on the JVM, reject a whole message if a required field is missing.
#[test]
fn required_fields_are_always_written() {
    for layout in table().layouts() {
        let bytes = write::write(layout, &json!({}));
        let read = read::read(table(), layout, &bytes, rules(1000)).unwrap();
        assert!(read.is_complete, "{layout:?}");
    }
    let event =
        json!({"type": "UPDATE", "update": {"status": {"task_id": null, "state": "FUTURE"}}});
    let bytes = encode(
        MesosMessageType::SchedulerEvent,
        MesosWireFormat::Protobuf,
        &event,
    );
    assert_eq!(
        protobuf(MesosMessageType::SchedulerEvent, &bytes).unwrap(),
        json!({"type": "UPDATE", "update": {"status":
            {"task_id": {"value": ""}, "state": "TASK_STAGING"}}}),
    );
}

#[test]
fn lenient_json_is_accepted() {
    const MAX: f64 = f64::MAX;
    let framework = |fields: &str| {
        let fields = format!(r#"{{"user":"u","name":"n",{fields}}}"#);
        format!(r#"{{"subscribe":{{"framework_info":{fields}}}}}"#)
    };
    for (fields, expected) in [
        // Unknown, null and empty fields.
        (r#""a":[{"b":[1,{}]}],"command.environment":1"#, json!({})),
        (r#""id":null,"roles":null,"roles":[]"#, json!({})),
        (r#""roles":["a",null,"b"]"#, json!({"roles": ["a", "b"]})),
        (r#""labels":{}"#, json!({"labels": {}})),
        (
            r#""offer_filters":{},"offer_filters":{"a":null}"#,
            json!({}),
        ),
        // Numbers and booleans.
        (r#""failover_timeout":5"#, json!({"failover_timeout": 5.0})),
        (
            r#""failover_timeout":"5""#,
            json!({"failover_timeout": 5.0}),
        ),
        (
            r#""failover_timeout":"1e3""#,
            json!({"failover_timeout": 1000.0}),
        ),
        (
            r#""failover_timeout":"Infinity""#,
            json!({"failover_timeout": MAX}),
        ),
        (
            r#""failover_timeout":"-Infinity""#,
            json!({"failover_timeout": -MAX}),
        ),
        (r#""checkpoint":"true""#, json!({"checkpoint": true})),
        // Enum values that only a newer client knows.
        (
            r#""capabilities":[{"type":"FUTURE"},{"type":"MULTI_ROLE"}]"#,
            json!({"capabilities": [{}, {"type": "MULTI_ROLE"}]}),
        ),
        // A single value for a list.
        (r#""roles":"a""#, json!({"roles": ["a"]})),
        (r#""capabilities":{}"#, json!({"capabilities": [{}]})),
        // The last of two values wins.
        (r#""hostname":"a","hostname":"b""#, json!({"hostname": "b"})),
    ] {
        let mut expected = expected;
        expected["user"] = "u".into();
        expected["name"] = "n".into();
        let read = json(MesosMessageType::SchedulerCall, &framework(fields)).unwrap();
        assert_eq!(read["subscribe"]["framework_info"], expected, "{fields}");
    }
}

#[test]
fn lenient_integers_and_bytes_are_accepted() {
    const UUID: &str = "++++////REVGR0hJSktMTQ==";
    for (given, expected) in [
        (r#""++++////REVGR0hJSktMTQ==""#, UUID),
        (r#""++++////REVGR0hJSktMTQ""#, UUID),
        (r#""----____REVGR0hJSktMTQ==""#, UUID),
        (r#""----____REVGR0hJ\nSktMTQ""#, UUID),
        (r#"{"value":"++++////REVGR0hJSktMTQ=="}"#, UUID),
        (r#""""#, ""),
    ] {
        let call = format!(
            r#"{{"acknowledge_operation_status":{{"operation_id":{{"value":"o"}},"uuid":{given}}}}}"#
        );
        let read = json(MesosMessageType::SchedulerCall, &call).unwrap();
        assert_eq!(
            read["acknowledge_operation_status"]["uuid"], expected,
            "{given}"
        );
    }
    for (given, expected) in [
        ("9223372036854775807", i64::MAX),
        ("\"-9223372036854775808\"", i64::MIN),
        ("3600000000000.0", 3_600_000_000_000),
        ("\"1.5\"", 1),
    ] {
        let call = format!(r#"{{"get_metrics":{{"timeout":{{"nanoseconds":{given}}}}}}}"#);
        let read = json(MesosMessageType::MasterCall, &call).unwrap();
        assert_eq!(
            read["get_metrics"]["timeout"]["nanoseconds"], expected,
            "{given}"
        );
    }
}

/// Rejected bodies and the prefix of each error.
const REFUSED: &[(MesosMessageType, &str, &str)] = &[
    (
        MesosMessageType::SchedulerCall,
        "",
        "EOF while parsing a value at line 1 column 0",
    ),
    (
        MesosMessageType::SchedulerCall,
        "[]",
        "invalid type: sequence, expected an object at line 1",
    ),
    (
        MesosMessageType::SchedulerCall,
        "{} {}",
        "trailing characters at line 1 column 4",
    ),
    (
        MesosMessageType::SchedulerCall,
        r#"{"subscribe":{"framework_info":{"name":"n"}}}"#,
        "subscribe.framework_info.user: required, but missing",
    ),
    (
        MesosMessageType::SchedulerCall,
        r#"{"accept":{"operations":[{},{"launch":{"task_infos":[{"name":"t"}]}}]}}"#,
        "accept.operations[1].launch.task_infos[0].task_id, \
         accept.operations[1].launch.task_infos[0].agent_id: required, but missing",
    ),
    (
        MesosMessageType::SchedulerCall,
        r#"{"accept":{"offer_ids":[{"value":"a"},{"value":1}]}}"#,
        "accept.offer_ids[1].value: invalid value: integer `1`, expected a string at line 1",
    ),
    (
        MesosMessageType::SchedulerCall,
        r#"{"decline":{"filters":{"refuse_seconds":"soon"}}}"#,
        r#"decline.filters.refuse_seconds: invalid value: string "soon", expected a number"#,
    ),
    (
        MesosMessageType::SchedulerCall,
        r#"{"decline":{"filters":{"refuse_seconds":"NaN"}}}"#,
        r#"decline.filters.refuse_seconds: invalid value: string "NaN", expected a number"#,
    ),
    (
        MesosMessageType::SchedulerCall,
        r#"{"decline":{"filters":[]}}"#,
        "decline.filters: invalid type: sequence, expected an object",
    ),
    (
        MesosMessageType::ExecutorCall,
        r#"{"update":{"status":{"state":"FUTURE"}}}"#,
        r#"update.status.state: invalid value: string "FUTURE", expected a known enum value"#,
    ),
    (
        MesosMessageType::MasterCall,
        r#"{"update_quota":{"quota_configs":[{"limits":{"cpus":{"value":[]}}}]}}"#,
        "update_quota.quota_configs[0].limits.cpus.value: invalid type: sequence",
    ),
    (
        MesosMessageType::MasterCall,
        r#"{"update_quota":{"quota_configs":[{"role":"r","limits":"none"}]}}"#,
        r#"update_quota.quota_configs[0].limits: invalid value: string "none", expected an obj"#,
    ),
    (
        MesosMessageType::MasterCall,
        r#"{"set_logging_level":{"level":-1}}"#,
        "set_logging_level.level: invalid value: integer `-1`, expected a non-negative integer",
    ),
];

#[test]
fn an_error_says_what_is_wrong_and_where() {
    for (message, body, expected) in REFUSED {
        let error = json(*message, body).unwrap_err();
        assert!(error.starts_with(expected), "{body}\n{error}");
    }
}

#[test]
fn lenient_protobuf_is_accepted() {
    let user = field(1, b"u");
    let name = field(2, b"n");
    let framework = |info: &[u8]| field(3, &field(1, info));
    let whole = [user.as_slice(), &name].concat();
    let with = |more: &[u8]| framework(&[whole.as_slice(), more].concat());
    for (body, expected) in [
        (framework(&whole), json!({})),
        // A message in two fragments that is complete only when they are merged.
        ([framework(&user), framework(&name)].concat(), json!({})),
        // The last of two values wins; lists are appended.
        (
            with(&[field(7, b"a"), field(7, b"b")].concat()),
            json!({"hostname": "b"}),
        ),
        (
            with(&[field(12, b"a"), field(12, b"b")].concat()),
            json!({"roles": ["a", "b"]}),
        ),
        // Unknown fields of each wire type, including a nested group.
        (
            with(b"\xa0\x06\x01\xa1\x0612345678\xa2\x06\x01x\xa5\x061234"),
            json!({}),
        ),
        (
            with(b"\xa3\x06\x0a\x01u\xa3\x06\xa4\x06\xa4\x06"),
            json!({}),
        ),
        // A mismatched wire type also counts as unknown.
        (with(b"\x20\x01\x2a\x01\x01"), json!({})),
        // Enum values that only a newer client knows.
        (with(&field(10, b"\x08\x63")), json!({"capabilities": [{}]})),
        // A map entry without a value.
        (
            with(&field(13, &field(1, b"a"))),
            json!({"offer_filters": {"a": {}}}),
        ),
        (
            with(b"\x21\0\0\0\0\0\0\xf0\x7f"),
            json!({"failover_timeout": f64::MAX}),
        ),
    ] {
        let mut expected = expected;
        expected["user"] = "u".into();
        expected["name"] = "n".into();
        let read = protobuf(MesosMessageType::SchedulerCall, &body).unwrap();
        assert_eq!(read["subscribe"]["framework_info"], expected, "{body:?}");
    }
}

#[test]
fn packed_numbers_are_understood() {
    // The health check statuses 200 and 404, unpacked and packed.
    for statuses in [
        b"\x20\xc8\x01\x20\x94\x03".as_slice(),
        b"\x22\x04\xc8\x01\x94\x03",
    ] {
        let check = field(8, &field(1, &[b"\x08\x50", statuses].concat()));
        let ids = [field(1, b"t"), field(2, b"\x0a\0"), field(3, b"\x0a\0")].concat();
        let launch = field(4, &field(1, &[ids, check].concat()));
        let read = protobuf(MesosMessageType::ExecutorEvent, &launch).unwrap();
        let check = &read["launch"]["task"]["health_check"];
        assert_eq!(
            *check,
            json!({"http": {"port": 80, "statuses": [200, 404]}})
        );
    }
}

#[test]
fn malformed_protobuf_is_rejected() {
    let accept = |bytes: &[u8]| field(4, bytes);
    for (body, expected) in [
        (
            field(3, b""),
            "subscribe.framework_info: required, but missing",
        ),
        (
            accept(b"\x0a\x05ab"),
            "accept: the message is truncated within a field",
        ),
        (
            accept(b"\x0a\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"),
            "accept: the message is truncated",
        ),
        (
            accept(b"\x0b\x0a\0"),
            "accept: the message is truncated within a field",
        ),
        (accept(b"\x0c"), "accept: field 1 has wire type 4"),
        (accept(b"\x0f"), "accept: field 1 has wire type 7"),
        (accept(b"\0"), "accept: invalid field number"),
        (
            accept(&[0x80; 11]),
            "accept: a varint is longer than ten bytes",
        ),
        (
            accept(&[field(1, b"\x0a\0"), field(1, b"\x0a\x02\xc3\x28")].concat()),
            "accept.offer_ids[1].value: invalid UTF-8",
        ),
        (
            accept(&field(3, b"\x09\0\0\0\0\0\0\xf8\x7f")),
            "accept.filters.refuse_seconds: NaN is not allowed",
        ),
    ] {
        let error = protobuf(MesosMessageType::SchedulerCall, &body).unwrap_err();
        assert!(error.starts_with(expected), "{body:?}\n{error}");
    }
}

#[test]
fn depth_and_size_of_a_call_are_bounded() {
    let container = |inner: &[u8]| [field(1, b"c"), inner.to_vec()].concat();
    let deep = |levels| (1..levels).fold(container(b""), |id, _| container(&field(2, &id)));
    let wait = |levels| {
        protobuf(
            MesosMessageType::AgentCall,
            &field(14, &field(1, &deep(levels))),
        )
    };
    let read = wait(DEPTH_MAX - 2).unwrap();
    let text = encode(MesosMessageType::AgentCall, MesosWireFormat::Json, &read);
    assert_eq!(
        json(MesosMessageType::AgentCall, str::from_utf8(&text).unwrap()),
        Ok(read)
    );
    let error = wait(DEPTH_MAX - 1).unwrap_err();
    assert!(
        error.ends_with("the message is nested too deeply"),
        "{error}"
    );
    let ids = b"\x0a\0".repeat(BATCH_VALUES_MAX / MAP_VALUES);
    let error = protobuf(MesosMessageType::SchedulerCall, &field(4, &ids)).unwrap_err();
    assert!(
        error.ends_with("too many values for one call; split it into several calls"),
        "{error}"
    );
    let ids = format!(
        r#"{{"accept":{{"offer_ids":[{}0]}}}}"#,
        "{},".repeat(BATCH_VALUES_MAX / MAP_VALUES)
    );
    let error = json(MesosMessageType::SchedulerCall, &ids).unwrap_err();
    assert!(
        error.contains("too many values for one call; split it into several calls"),
        "{error}"
    );
    // Unknown fields do not count against the limit.
    let events = format!(
        r#"{{"more":[{}0]}}"#,
        "{},".repeat(BATCH_VALUES_MAX / MAP_VALUES)
    );
    assert_eq!(
        json(MesosMessageType::SchedulerCall, &events),
        Ok(json!({}))
    );
}

#[test]
fn formats_are_found_in_headers() {
    use MesosWireFormat::{Json, Protobuf};
    for (content_type, expected) in [
        ("application/json", Some(Json)),
        ("Application/JSON; charset=utf-8", Some(Json)),
        ("application/x-protobuf", Some(Protobuf)),
        ("application/recordio", None),
        ("text/json", None),
        ("", None),
    ] {
        assert_eq!(
            MesosWireFormat::from_content_type(content_type),
            expected,
            "{content_type}"
        );
    }
    for (accept, expected) in [
        (None, Some(Json)),
        (Some(""), Some(Json)),
        (Some("*/*"), Some(Json)),
        (Some("text/html, application/*;q=0.8"), Some(Json)),
        (Some("application/x-protobuf"), Some(Protobuf)),
        (
            Some("application/x-protobuf, application/json;q=0.1"),
            Some(Json),
        ),
        (Some("application/json;q=0, */*"), Some(Protobuf)),
        (Some("application/json; q=0.0"), None),
        (Some("text/html"), None),
    ] {
        assert_eq!(MesosWireFormat::from_accept(accept), expected, "{accept:?}");
    }
}
