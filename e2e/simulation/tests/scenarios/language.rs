//! An invalid scenario reports the line and the cause.

use stoa_simulation::allocator::SimScenario;

use crate::run;

#[track_caller]
fn assert_error(script: &str, expected: &str) {
    let error = run(script).expect_err("the scenario is wrong");
    assert_eq!(error.to_string(), expected);
}

#[test]
fn an_invalid_line_is_reported_with_the_valid_alternatives() {
    assert_error(
        "pool p\n\nshow taks",
        "line 3: unknown word `taks`; expected one of tasks, offers, shares, why, details, events, status",
    );
    assert_error(
        "reservation r pool=p cpu=4",
        "line 1: unknown field `cpu=`; this command takes pool, count, exclusive, drain, from, \
         framework, task, lend, starts, expires, select, cpus, mem, disk, gpus, nvidia.com/gpu, network, ports",
    );
    assert_error("framework f", "line 1: `pool=` is missing");
    assert_error("delete", "line 1: the word after `delete` is missing");
    assert_error("pass soon", "line 1: `soon` is not a number that fits here");
    assert_error(
        "task t constraint=rack",
        "line 1: `rack` is not an attribute and its values, as in `rack:r1,r2`",
    );
    let error = "agent n cpus=many".parse::<SimScenario>().unwrap_err();
    assert!(error.to_string().starts_with("line 1: cpus: "), "{error}");
}

#[test]
fn server_rejections_are_reported() {
    assert_error(
        "task t framework=f cpus=1\ntask t framework=f cpus=1",
        "line 2: the server responded with 409: task default/t exists",
    );
    assert_error(
        "finish t",
        "line 1: the server responded with 404: tasks default/t is not there",
    );
    assert_error("accept n1 tasks=x", "line 1: no open offer of agent n1");
    let bad = run("pool p policy=Random").unwrap_err();
    assert!(
        bad.to_string()
            .starts_with("line 1: the server responded with 422: "),
        "{bad}"
    );
}

#[test]
fn comments_and_empty_lines_do_nothing() {
    let shown = run("# a pool\n\npool p # with a comment\nshow tasks\n");
    assert_eq!(shown.unwrap(), "");
}
