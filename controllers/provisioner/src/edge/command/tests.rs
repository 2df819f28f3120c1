//! Runs real commands.

use super::*;

async fn run_with(script: &str, control: &CommandControl) -> Result<(), String> {
    let env = vec![
        ("STOA_TOKEN", "secret".to_owned()),
        ("STOA_NAME", "a b; exit 9".to_owned()),
    ];
    timeout(Duration::from_secs(60), run(script, env, "a", control))
        .await
        .unwrap()
}

#[tokio::test]
async fn a_failure_has_the_last_lines_without_the_token() {
    for (script, expected) in [
        (r#"[ "$STOA_NAME" = "a b; exit 9" ]"#, Ok(())),
        ("cat; sleep 1 & true", Ok(())),
        ("exit 4", Err("has exited with code 4")),
        (
            "seq 5; echo $STOA_TOKEN >&2; false",
            Err("has exited with code 1: 4 | 5 | $STOA_TOKEN"),
        ),
    ] {
        assert_eq!(
            run_with(script, &CommandControl::default()).await,
            expected.map_err(str::to_owned),
            "{script}"
        );
    }
}

#[tokio::test]
#[ignore = "system tier: real deadlines"]
async fn what_a_command_has_left_running_outlives_the_provisioner() {
    let arguments = ["-c", WRAPPER, "sh", "(sleep 3; echo alive) & sleep 1"];
    let mut child = spawn(&arguments, Vec::new(), Stdio::piped(), Stdio::inherit()).unwrap();
    let mut watchdog = child.stdin.take();
    send_line(watchdog.as_mut(), "2").await;
    assert!(child.wait().await.unwrap().success());
    drop(watchdog);
    let mut output = String::new();
    child
        .stdout
        .unwrap()
        .read_to_string(&mut output)
        .await
        .unwrap();
    assert_eq!(output, "alive\n");
}

#[tokio::test]
#[ignore = "system tier: real deadlines"]
async fn a_command_is_killed_at_its_deadline_unless_it_is_detached() {
    let deadline = watch::Sender::new(Instant::now() + Duration::from_secs(3));
    let [attached, detached] = [(); 2].map(|()| CommandControl {
        deadline: Some(deadline.subscribe()),
        ..CommandControl::default()
    });
    detached.detach.cancel();
    let (killed, finished) = tokio::join!(
        run_with("sleep 600", &attached),
        run_with("sleep 4", &detached)
    );
    assert!(killed.unwrap_err().contains("SIGKILL"));
    assert_eq!(finished, Ok(()));
}

#[tokio::test]
async fn output_does_not_wait_for_a_process_in_the_background() {
    let script = "echo running; while echo >&2; do sleep 1; done &";
    let control = CommandControl::default();
    let printed = control
        .within(
            Duration::from_secs(30),
            output(script, Vec::new(), &control),
        )
        .await;
    assert_eq!(printed.unwrap(), "running\n");
}
