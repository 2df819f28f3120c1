//! Freezes a volume's file system for a limited time. A child process thaws it when its pipe from the
//! agent closes, so neither a slow copy nor the agent's death prolongs the freeze.

use std::cell::Cell;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{major, syncfs};

use super::{OpenVolumeRoot, check_exit};
use crate::edge::volume::empty_dir::PATH;

/// The major number of loop devices.
const LOOP_MAJOR: u32 = 7;

/// Keeps the working directory's file system frozen until standard input closes.
const FREEZE_SCRIPT: &str =
    "trap '' HUP INT PIPE TERM; fsfreeze -f . || exit; echo; read -r _; exec fsfreeze -u .";

/// After a round of preparation this short, another would hardly shorten the freeze.
const SHORT_ROUND: Duration = Duration::from_millis(100);

/// More rounds do not catch up with a task that writes as fast as the disk.
const ROUNDS_MAX: usize = 5;

/// The mounted image of a locked volume.
pub(super) struct VolumeFreezer {
    root: OpenVolumeRoot,
    pub(super) device: u64,
    pause_max: Duration,
    pub(super) longest_pause: Cell<Duration>,
}

impl VolumeFreezer {
    /// Opens the image's file system, and never the host's.
    pub(super) fn open(path: &Path, pause_max: Duration) -> io::Result<Self> {
        let root = File::open(path.join("root"))?;
        let device = root.metadata()?.dev();
        if major(device) != LOOP_MAJOR || device == fs::metadata(path)?.dev() {
            return Err(io::Error::other("its image is not mounted"));
        }
        Ok(Self {
            root: OpenVolumeRoot(root),
            device,
            pause_max,
            longest_pause: Cell::default(),
        })
    }

    pub(super) fn ensure_thawed(&self) -> io::Result<()> {
        let _fails_unless_frozen = self.shell("fsfreeze -u .").output()?;
        Ok(())
    }

    /// Writes back dirty pages and calls `catch_up` in turns, until little is left for the freeze.
    pub(super) fn prepare(&self, catch_up: impl Fn() -> io::Result<()>) -> io::Result<()> {
        let mut writeback = Duration::ZERO;
        for _ in 0..ROUNDS_MAX {
            let started = Instant::now();
            catch_up()?;
            let caught_up = Instant::now();
            syncfs(&self.root.0)?;
            writeback = caught_up.elapsed();
            if started.elapsed() < SHORT_ROUND {
                break;
            }
        }
        // A freeze starts with such a writeback, which nothing can interrupt.
        if writeback > self.pause_max {
            return Err(self.timeout());
        }
        Ok(())
    }

    /// Runs `work` on the frozen file system. It gets a check that fails once its time is up.
    ///
    /// # Errors
    /// `TimedOut` if the file system had to be thawed before `work` was done.
    pub(super) fn while_frozen<T>(
        &self,
        work: impl FnOnce(&dyn Fn() -> io::Result<()>) -> io::Result<T>,
    ) -> io::Result<T> {
        let started = Instant::now();
        // The last tenth is for the thaw.
        let time_left = {
            let allowed = self.pause_max - self.pause_max / 10;
            move || allowed.saturating_sub(started.elapsed())
        };
        let check_time = || {
            if time_left().is_zero() {
                Err(self.timeout())
            } else {
                Ok(())
            }
        };
        let mut child = self.shell(FREEZE_SCRIPT).spawn()?;
        let pipe = child.stdin.take();
        let done: io::Result<T> = thread::scope(|scope| {
            let (_working, finished) = mpsc::channel::<()>();
            thread::Builder::new().spawn_scoped(scope, move || {
                let _finished_or_due = finished.recv_timeout(time_left());
                drop(pipe);
            })?;
            let frozen = child.stdout.as_mut().ok_or(ErrorKind::BrokenPipe)?;
            frozen.read_exact(&mut [0])?;
            let result = work(&check_time);
            // While there is time left, the other thread has not closed the pipe.
            check_time().and(result)
        });
        // This also fails if somebody else has thawed the file system in the meantime.
        check_exit("freeze its file system", &child.wait_with_output()?)?;
        let longest = self.longest_pause.get().max(started.elapsed());
        self.longest_pause.set(longest);
        done
    }

    fn timeout(&self) -> io::Error {
        let limit = self.pause_max;
        let text = format!("a snapshot would freeze writes for more than {limit:?}");
        io::Error::new(ErrorKind::TimedOut, text)
    }

    fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        shell
            .env_clear()
            .env("PATH", PATH)
            .current_dir(self.root.join("."))
            .process_group(0)
            .args(["-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        shell
    }
}
