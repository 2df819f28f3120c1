//! Runs a site's start, stop or status command.

use std::collections::VecDeque;
use std::io;
use std::process::{ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// Runs `$1` beside a watchdog, so that it does not go on after another provisioner has taken over.
/// A line of input has the seconds until the watchdog kills the process group. It does so at once at
/// the end of the input, and never after an empty line or once the command has returned.
const WRAPPER: &str = r#"exec 3<&0 </dev/null 2>&1
trap : TERM
(
    trap '' TERM
    trap 'kill -s KILL $!; exit' USR1
    while read -r seconds <&3; do
        kill -s KILL $!
        [ -n "$seconds" ] || exit
        (sleep "$seconds" && kill -s KILL 0) &
    done
    kill -s KILL 0
) >/dev/null 2>&1 &
/bin/sh -c "$1" 3<&-
status=$?
kill -s USR1 $! 2>/dev/null
exit $status"#;

/// How long an aborted command has between SIGTERM and SIGKILL.
const TERM_GRACE: Duration = Duration::from_secs(3);

/// How long to wait for the last output. A process in the background may keep the pipe open.
const OUTPUT_GRACE: Duration = Duration::from_millis(100);

/// How much output an error has.
const LAST_LINES: usize = 3;
const LINE_CHARS_MAX: usize = 400;
const READ_BYTES_MAX: u64 = 64 << 10;

/// What can be done to a command that runs.
#[derive(Clone, Debug, Default)]
pub(super) struct CommandControl {
    pub(super) abort: CancellationToken,
    /// Lets it outlive the provisioner.
    pub(super) detach: CancellationToken,
    /// When it is killed, even if the provisioner is frozen.
    pub(super) deadline: Option<watch::Receiver<Instant>>,
}

impl CommandControl {
    /// Waits for the command, and aborts it after `limit`.
    pub(super) async fn within<T>(&self, limit: Duration, command: impl Future<Output = T>) -> T {
        let deadline = async {
            tokio::time::sleep(limit).await;
            self.abort.cancel();
            std::future::pending().await
        };
        tokio::select! { outcome = command => outcome, never = deadline => never }
    }
}

/// Runs `script` in a shell, with these further variables, and logs its output.
///
/// # Errors
/// How it has failed, with its last lines.
pub(super) async fn run(
    script: &str,
    env: Vec<(&str, String)>,
    agent: &str,
    control: &CommandControl,
) -> Result<(), String> {
    let token = env
        .iter()
        .find(|(name, _)| *name == "STOA_TOKEN")
        .map(|(_, token)| token.clone());
    let mut child = spawn(
        &["-c", WRAPPER, "sh", script],
        env,
        Stdio::piped(),
        Stdio::inherit(),
    )?;
    let last = Arc::new(Mutex::new(VecDeque::new()));
    let output = child
        .stdout
        .take()
        .map(|pipe| tokio::spawn(log_output(pipe, agent.to_owned(), token, Arc::clone(&last))));
    let status = supervise(&mut child, control)
        .await
        .map_err(|error| format!("cannot be waited for: {error}"))?;
    if status.success() && !control.abort.is_cancelled() {
        return Ok(());
    }
    if let Some(output) = output {
        let _may_stay_open = timeout(OUTPUT_GRACE, output).await;
    }
    let lines = Vec::from(last.lock().unwrap_or_else(PoisonError::into_inner).clone());
    Err(describe_failure(status, control, &lines))
}

/// Runs `script` like [`run`], and returns its standard output instead of logging it.
pub(super) async fn output(
    script: &str,
    env: Vec<(&str, String)>,
    control: &CommandControl,
) -> Result<String, String> {
    let mut child = spawn(&["-c", script], env, Stdio::null(), Stdio::piped())?;
    let ended = CancellationToken::new();
    let output = read_start(child.stdout.take(), &ended);
    let errors = read_start(child.stderr.take(), &ended);
    let status = async {
        let _on_exit = ended.clone().drop_guard();
        supervise(&mut child, control).await
    };
    let (status, output, errors) = tokio::join!(status, output, errors);
    let status = status.map_err(|error| format!("cannot be waited for: {error}"))?;
    if status.success() && !control.abort.is_cancelled() {
        return Ok(output);
    }
    let lines: Vec<_> = errors
        .lines()
        .map(printable)
        .filter(|it| !it.is_empty())
        .collect();
    let last = &lines[lines.len().saturating_sub(LAST_LINES)..];
    Err(describe_failure(status, control, last))
}

async fn read_start(pipe: Option<impl AsyncRead + Unpin>, ended: &CancellationToken) -> String {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let mut pipe = pipe.take(READ_BYTES_MAX);
        if ended
            .run_until_cancelled(pipe.read_to_end(&mut bytes))
            .await
            .is_none()
        {
            let _may_stay_open = timeout(OUTPUT_GRACE, pipe.read_to_end(&mut bytes)).await;
        }
    }
    String::from_utf8_lossy(&bytes).into_owned()
}

fn describe_failure(status: ExitStatus, control: &CommandControl, lines: &[String]) -> String {
    let outcome = match status.code() {
        _ if control.abort.is_cancelled() => "has not ended in time".to_owned(),
        Some(code) => format!("has exited with code {code}"),
        None => format!("has ended with {status}"),
    };
    match lines {
        [] => outcome,
        _ => format!("{outcome}: {}", lines.join(" | ")),
    }
}

fn printable(line: &str) -> String {
    let chars = line.trim().chars().filter(|char| !char.is_control());
    chars.take(LINE_CHARS_MAX).collect()
}

#[expect(clippy::disallowed_methods, reason = "the edge starts processes")]
fn spawn(
    arguments: &[&str],
    env: Vec<(&str, String)>,
    stdin: Stdio,
    stderr: Stdio,
) -> Result<Child, String> {
    let mut command = std::process::Command::new("/bin/sh");
    command.args(arguments).envs(env);
    let mut command = Command::from(command);
    command
        .stdin(stdin)
        .stderr(stderr)
        .stdout(Stdio::piped())
        .process_group(0)
        .spawn()
        .map_err(|error| format!("cannot be run: {error}"))
}

async fn supervise(child: &mut Child, control: &CommandControl) -> io::Result<ExitStatus> {
    let mut watchdog = child.stdin.take();
    let group = child.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let signal = |signal| group.map(|group| kill_process_group(group, signal));
    let mut deadline = control.deadline.clone();
    deadline.iter_mut().for_each(watch::Receiver::mark_changed);
    loop {
        let next_deadline = async {
            let deadline = deadline.as_mut()?;
            deadline.changed().await.ok().map(|()| *deadline.borrow())
        };
        tokio::select! {
            Some(at) = next_deadline => {
                let left = at.saturating_duration_since(Instant::now());
                send_line(watchdog.as_mut(), &left.as_secs().to_string()).await;
            }
            status = child.wait() => {
                send_line(watchdog.take().as_mut(), "").await;
                return status;
            }
            () = control.detach.cancelled(), if watchdog.is_some() => send_line(watchdog.take().as_mut(), "").await,
            () = control.abort.cancelled() => break,
        }
    }
    signal(Signal::TERM);
    let _is_killed_anyway = timeout(TERM_GRACE, child.wait()).await;
    signal(Signal::KILL);
    child.wait().await
}

async fn send_line(watchdog: Option<&mut ChildStdin>, line: &str) {
    if let Some(pipe) = watchdog {
        let _may_be_killed = pipe.write_all(format!("{line}\n").as_bytes()).await;
    }
}

async fn log_output(
    pipe: ChildStdout,
    agent: String,
    token: Option<String>,
    last: Arc<Mutex<VecDeque<String>>>,
) {
    let mut reader = BufReader::new(pipe);
    let mut bytes = Vec::new();
    while (&mut reader)
        .take(READ_BYTES_MAX)
        .read_until(b'\n', &mut bytes)
        .await
        .is_ok_and(|count| count > 0)
    {
        let text = String::from_utf8_lossy(&bytes);
        // `set -x` prints it.
        let text = token.as_ref().map_or_else(
            || text.to_string(),
            |token| text.replace(token, "$STOA_TOKEN"),
        );
        let line = printable(&text);
        bytes.clear();
        if !line.is_empty() {
            tracing::info!(agent, "{line}");
            let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
            last.push_back(line);
            if last.len() > LAST_LINES {
                last.pop_front();
            }
        }
    }
}

#[cfg(test)]
mod tests;
