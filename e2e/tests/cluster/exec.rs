//! Tests exec, cp, port-forward, terminals and resource usage of a task.

use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use stoa_client::channel::{self, ChannelFrame, ExecResult, STDIN, STDOUT};
use stoa_client::edge::socket;
use stoa_harness::{ClusterConfig, TestCluster, TestError, TestResult, error, host, objects, wait};
use stoa_manifests::lifecycle::TaskState::{Finished, Running};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Command;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Flags for an agent that servers cannot dial, so that all traffic uses its reverse tunnels.
const UNREACHABLE_FLAGS: &[&str] = &[
    "--resources",
    "cpus=4;mem=4Gi",
    "--advertise",
    "127.0.0.1:1",
];

#[test]
fn exec_cp_and_port_forward_work() {
    host::run_test(async || {
        let mut cluster = TestCluster::start(ClusterConfig::new(1, 0)).await?;
        cluster.add_agent("a1", UNREACHABLE_FLAGS)?;
        cluster.wait_agents_ready().await?;
        let client = cluster.client("s1").await?;
        objects::create_tenant(&client, "hosts", 1.0).await?;
        let script = "echo here > mark; echo begun; exec sleep 1000";
        objects::create(&client, &objects::task("host", "hosts", script, "1")).await?;
        objects::wait_for_state(&client, "host", Running, TIMEOUT).await?;
        wait::until("the task's own file", TIMEOUT, async || {
            let text = exec(&cluster, "cat mark").await?;
            error::ensure(text == "here\n", || text)
        })
        .await?;
        tokio::try_join!(Box::pin(check_exec(&cluster)), Box::pin(check_cp(&cluster)))?;
        check_terminal(&client).await?;
        check_hangup(&cluster, &client).await?;
        check_stdin(&cluster).await?;
        check_client_disconnect(&cluster, &client).await?;
        check_port_forward(&cluster).await?;
        check_spdy_port_forward(&client).await?;
        for (of, name) in [("tasks", "host"), ("agents", "a1")] {
            let text = cluster.stoa(&["top", of]).await?.ok()?;
            assert!(text.contains(name) && text.contains("MEMORY"), "{text}");
        }
        let log = cluster.stoa(&["logs", "host", "--timestamps", "-c", "main"]);
        let log = log.await?.ok()?;
        assert!(
            log.starts_with("20") && log.ends_with("Z begun\n"),
            "{log:?}"
        );
        Box::pin(check_cp_after_end(&cluster, &client)).await?;
        cluster.stoa(&["delete", "task/host"]).await?.ok()?;
        cluster.finish();
        Ok(())
    });
}

async fn exec(cluster: &TestCluster, script: &str) -> TestResult<String> {
    let args = ["exec", "host", "--", "sh", "-c", script];
    cluster.stoa(&args).await?.ok()
}

/// Checks the task's environment, exit codes and bidirectional streaming.
async fn check_exec(cluster: &TestCluster) -> TestResult<()> {
    assert_eq!(exec(cluster, "echo $STOA_TASK").await?, "host\n");
    let failed = cluster.stoa(&["exec", "host", "--", "sh", "-c", "echo aside >&2; exit 7"]);
    let failed = failed.await?;
    assert_eq!((failed.code, failed.stderr.trim()), (Some(7), "aside"));
    let text = "0123456789\n".repeat(100_000);
    let echoed = cluster.stoa_with_stdin(&["exec", "-i", "host", "--", "cat"], &text);
    assert!(echoed.await?.ok()? == text, "a megabyte comes back whole");
    // A background process left by a command does not block its exit.
    exec(cluster, "sleep 300 & echo left").await?;
    for (args, words) in [
        (&["exec", "nobody", "--", "true"][..], "nobody"),
        (
            &["exec", "host", "-c", "web", "--", "true"],
            "no process \"web\"",
        ),
        (
            // The Docker-style syntax.
            &["exec", "host", "no-such-program", "-c"],
            "no-such-program",
        ),
        (&["attach", "-i", "host"], "has no stdin"),
    ] {
        let refused = cluster.stoa(args).await?.expect_failure()?;
        assert!(refused.contains(words), "{args:?}: {refused}");
    }
    Ok(())
}

async fn check_cp(cluster: &TestCluster) -> TestResult<()> {
    let at = |path: &str| cluster.root().join(path).display().to_string();
    fs::create_dir_all(at("sent/inner"))?;
    fs::write(at("sent/inner/file"), "content")?;
    cluster
        .stoa(&["cp", &at("sent"), "host:copy"])
        .await?
        .ok()?;
    assert_eq!(exec(cluster, "cat copy/inner/file").await?, "content");
    cluster
        .stoa(&["cp", "host:copy", &at("back")])
        .await?
        .ok()?;
    let back = fs::read_to_string(at("back/inner/file"))?;
    assert_eq!(back, "content");
    cluster
        .stoa(&["cp", &at("sent/inner/."), "host:copy"])
        .await?
        .ok()?;
    assert_eq!(exec(cluster, "cat copy/file").await?, "content");
    for (from, copy, warnings) in [
        ("host:copy/.", "back/file", 0),
        ("host:copy", "back/copy/file", 1),
    ] {
        let output = cluster.stoa(&["cp", from, &at("back")]).await?;
        assert_eq!(output.stderr.lines().count(), warnings, "{output:?}");
        output.ok()?;
        assert_eq!(fs::read_to_string(at(copy))?, "content");
    }
    std::os::unix::fs::symlink("back/file", at("link"))?;
    let link = cluster.stoa(&["cp", "host:copy/file", &at("link")]).await?;
    assert!(link.expect_failure()?.contains("not a regular file"));
    let missing = cluster.stoa(&["cp", "host:nothing", &at("none")]).await?;
    let missing = missing.expect_failure()?;
    assert!(missing.contains("nothing"), "{missing}");
    assert!(!Path::new(&at("none")).exists());
    Ok(())
}

async fn check_cp_after_end(cluster: &TestCluster, client: &kube::Client) -> TestResult<()> {
    let at = |path: &str| cluster.root().join(path).display().to_string();
    let script = "mkdir -p out/inner; echo rows > out/inner/file; ln out/inner/file out/second; \
                  truncate -s 1M out/sparse; ln -s ../.. out/link";
    objects::create(client, &objects::task("ended", "hosts", script, "1")).await?;
    objects::wait_for_state(client, "ended", Finished, TIMEOUT).await?;
    for (from, to, copy) in [
        ("ended:out/", "results", "results/inner/file"),
        ("ended:/mnt/stoa/sandbox/out/second", "one", "one"),
        ("ended:.", "all", "all/out/second"),
    ] {
        cluster.stoa(&["cp", from, &at(to)]).await?.ok()?;
        assert_eq!(fs::read_to_string(at(copy))?, "rows\n");
    }
    assert_eq!(fs::metadata(at("results/sparse"))?.len(), 1 << 20);
    assert_eq!(fs::read_link(at("results/link"))?, Path::new("../.."));
    for (from, words) in [
        ("ended:nothing", "No such file"),
        ("ended:/out", "has ended"),
        ("ended:out/link/.", "leads out"),
    ] {
        let refused = cluster.stoa(&["cp", from, &at("none")]).await?;
        let refused = refused.expect_failure()?;
        assert!(refused.contains(words), "{from}: {refused}");
    }
    assert!(!Path::new(&at("none")).exists());
    Ok(())
}

/// Runs a one-off task that reads the client's stdin.
async fn check_stdin(cluster: &TestCluster) -> TestResult<()> {
    let script = "read word; echo $word $STOA_TASK; exit 7";
    let own = ["--", "sh", "-c", script];
    let kept = [&["run", "typed", "-i", "--framework", "hosts"][..], &own].concat();
    let output = cluster.stoa_with_stdin(&kept, "hello\n").await?;
    assert_eq!(
        (output.code, output.stdout.trim()),
        (Some(7), "hello typed")
    );
    let code = ["wait", "task/typed", "--for=jsonpath={.status.exitCode}=7"];
    cluster.stoa(&code).await?.ok()?;
    cluster.stoa(&["delete", "task/typed"]).await?.ok()?;
    let gone = [
        &["run", "typed", "-i", "--rm", "--framework", "hosts"][..],
        &own,
    ]
    .concat();
    assert_eq!(
        cluster.stoa_with_stdin(&gone, "hello\n").await?.code,
        Some(7)
    );
    cluster
        .stoa(&["wait", "task/typed", "--for=delete"])
        .await?
        .ok()?;
    Ok(())
}

fn path(command: &str, more: &str) -> String {
    format!(
        "/apis/stoa.dev/v1/namespaces/default/tasks/host/exec?command=sh&command=-c&command={command}&stdout=true{more}"
    )
}

/// Checks that the command gets a terminal of the right size.
async fn check_terminal(client: &kube::Client) -> TestResult<()> {
    let path = path("read+x;tty+-s+%26%26+stty+size", "&stdin=true&tty=true");
    let (mut mouth, mut ear) = socket::dial(client, &path).await?;
    let typed = ChannelFrame::Data(STDIN, "go\n".into());
    for frame in [channel::resize(132, 43), typed] {
        error::ensure(mouth.send_frame(&frame).await.is_some(), || {
            "it ended".to_owned()
        })?;
    }
    let mut shown = String::new();
    let ending = loop {
        match wait::timeout("the terminal's output", TIMEOUT, ear.recv_frame()).await? {
            Some(ChannelFrame::Data(STDOUT, data)) => shown += &String::from_utf8_lossy(&data),
            Some(ChannelFrame::Data(channel::ERROR, data)) => break ExecResult::parse(&data),
            other => panic!("{other:?} after {shown:?}"),
        }
    };
    assert_eq!(ending, ExecResult::Exit(0), "{shown:?}");
    assert!(shown.ends_with("43 132\r\n"), "{shown:?}");
    Ok(())
}

/// Checks that a lost client hangs up the foreground job of its terminal, and that `nohup` protects a
/// job.
async fn check_hangup(cluster: &TestCluster, client: &kube::Client) -> TestResult<()> {
    const TYPED: &str = "nohup sh -c ': > ready; until [ -e go ]; do sleep 0.1; done; echo kept > upload' &
        until [ -e ready ]; do sleep 0.1; done
        sh -c 'trap \"echo hangup > upload; exit\" HUP; echo waiting > upload; sleep 1000 & wait'\n";
    let (mut writer, reader) =
        socket::dial(client, &path("exec+sh", "&stdin=true&tty=true")).await?;
    let typed = ChannelFrame::Data(STDIN, TYPED.into());
    assert_eq!(writer.send_frame(&typed).await, Some(()));
    wait_for_upload(cluster, "waiting").await?;

    drop((writer, reader));
    wait_for_upload(cluster, "hangup").await?;
    exec(cluster, ": > go").await?;
    wait_for_upload(cluster, "kept").await
}

/// Checks that a command gets all input of a client that never reads, and outlives that client.
async fn check_client_disconnect(cluster: &TestCluster, client: &kube::Client) -> TestResult<()> {
    const BYTES: usize = 2 << 20;
    let script = "echo+started+%3E+upload;n=$(wc+-c);echo+unread;echo+$n+%3E+upload";
    let (mut writer, reader) = socket::dial(client, &path(script, "&stdin=true")).await?;
    wait_for_upload(cluster, "started").await?;
    let upload = ChannelFrame::Data(STDIN, vec![0; BYTES].into());
    assert_eq!(writer.send_frame(&upload).await, Some(()));
    socket::close_gracefully(writer, reader, TIMEOUT).await;
    wait_for_upload(cluster, &BYTES.to_string()).await
}

async fn wait_for_upload(cluster: &TestCluster, expected: &str) -> TestResult<()> {
    wait::until("the command's file", TIMEOUT, async || {
        let text = exec(cluster, "cat upload").await?;
        error::ensure(text.trim() == expected, || text)
    })
    .await
}

/// A task without an image uses the host network, so a listener in this test serves as the task's
/// port.
async fn check_port_forward(cluster: &TestCluster) -> TestResult<()> {
    let server = TcpListener::bind("127.0.0.1:0").await?;
    let port = server.local_addr()?.port();
    let mut forward = Command::new(host::stoa_binary()?)
        .args(["port-forward", "host", &format!(":{port}")])
        .env("KUBECONFIG", cluster.kubeconfig("s1"))
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let output = forward
        .stdout
        .take()
        .ok_or_else(|| TestError::new("no output"))?;
    let mut line = String::new();
    let mut output = BufReader::new(output);
    wait::timeout("the address", TIMEOUT, output.read_line(&mut line)).await??;
    let address = line.split(' ').next().unwrap_or_default();
    let mut visitor = TcpStream::connect(address).await?;
    let (mut served, _) = wait::timeout("the connection", TIMEOUT, server.accept()).await??;
    visitor.write_all(b"question").await?;
    visitor.shutdown().await?;
    let mut text = String::new();
    wait::timeout("the question", TIMEOUT, served.read_to_string(&mut text)).await??;
    assert_eq!(text, "question");
    // The other direction is still open.
    served.write_all(b"output").await?;
    drop(served);
    text.clear();
    wait::timeout("the response", TIMEOUT, visitor.read_to_string(&mut text)).await??;
    assert_eq!(text, "output");
    forward.kill().await?;
    Ok(())
}

/// Encodes a SPDY header block with uncompressed deflate. Only a connection's first block has the
/// zlib header.
fn headers(port: u16, kind: &str, is_first: bool) -> TestResult<Vec<u8>> {
    let port = port.to_string();
    let pairs = [
        ("port", port.as_str()),
        ("requestid", "0"),
        ("streamtype", kind),
    ];
    let mut plain = vec![0, 0, 0, 3];
    for word in pairs.into_iter().flat_map(|(name, value)| [name, value]) {
        plain.extend([0, 0, 0, u8::try_from(word.len())?]);
        plain.extend(word.as_bytes());
    }
    let length = u16::try_from(plain.len())?;
    let mut packed = if is_first { vec![0x78, 1] } else { vec![] };
    packed.push(0);
    packed.extend(length.to_le_bytes());
    packed.extend((!length).to_le_bytes());
    packed.extend(plain);
    packed.extend([0, 0, 0, 0xff, 0xff]);
    Ok(packed)
}

/// Builds a SYN_STREAM frame.
fn syn_stream(stream: u8, headers: &[u8]) -> TestResult<Vec<u8>> {
    let length = u8::try_from(headers.len() + 10)?;
    let head = [
        0x80, 3, 0, 1, 0, 0, 0, length, 0, 0, 0, stream, 0, 0, 0, 0, 0, 0,
    ];
    Ok([&head[..], headers].concat())
}

/// Port-forwards as kubectl does, with an error stream and a data stream, and frames split at
/// arbitrary points.
async fn check_spdy_port_forward(client: &kube::Client) -> TestResult<()> {
    let server = TcpListener::bind("127.0.0.1:0").await?;
    let port = server.local_addr()?.port();
    let path = "/apis/stoa.dev/v1/namespaces/default/tasks/host/portforward";
    let protocol = "SPDY/3.1+portforward.k8s.io";
    let (mut mouth, mut ear) = socket::dial_with_protocols(client, path, protocol).await?;
    let output = [
        syn_stream(1, &headers(port, "error", true)?)?,
        syn_stream(3, &headers(port, "data", false)?)?,
        b"\0\0\0\x03\0\0\0\x08question".to_vec(),
    ];
    for piece in output.concat().chunks(50) {
        let sent = mouth.send(piece.to_vec().into()).await;
        error::ensure(sent.is_some(), || "it ended".to_owned())?;
    }
    let (mut served, _) = wait::timeout("the connection", TIMEOUT, server.accept()).await??;
    let mut question = [0; 8];
    wait::timeout("the question", TIMEOUT, served.read_exact(&mut question)).await??;
    assert_eq!(&question, b"question");
    served.write_all(b"output").await?;
    drop(served);
    // Expect the data, then the end of both streams.
    let end = b"\0\0\0\x03\0\0\0\x06output\0\0\0\x01\x01\0\0\0\0\0\0\x03\x01\0\0\0";
    let mut heard = Vec::new();
    while !heard.ends_with(end) {
        let more = wait::timeout("the response", TIMEOUT, ear.recv_bytes()).await?;
        heard.extend(more.ok_or_else(|| TestError::new(format!("it ended after {heard:?}")))?);
    }
    Ok(())
}
