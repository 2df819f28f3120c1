//! The standard streams of a step's tasks. Every task gets all of the input, and the lines of several
//! tasks are not mixed.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};

use stoa_manifests::kinds::submission::expand_file_pattern;

use crate::slurm::srun::{StepPlan, Variables};

/// A longer line is passed on in parts.
const BUFFER_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct StepStreams<'a> {
    plan: &'a StepPlan,
    /// The files of `--output` and `--error`, which several tasks may share.
    files: BTreeMap<String, File>,
    /// Held during a write. A pipe splits a large one, and both streams may be the same pipe.
    write_lock: Arc<Mutex<()>>,
    copiers: Vec<JoinHandle<io::Result<()>>>,
}

impl<'a> StepStreams<'a> {
    pub(super) fn new(plan: &'a StepPlan) -> Self {
        Self {
            plan,
            files: BTreeMap::new(),
            write_lock: Arc::default(),
            copiers: Vec::new(),
        }
    }

    /// Starts the task that has these variables.
    pub(super) fn spawn(&mut self, mut command: Command, env: &Variables) -> io::Result<Child> {
        let output = self.plan.option("output");
        let stdout = self.destination(output, io::stdout().as_fd(), env)?;
        let stderr = self.destination(
            self.plan.option("error").or(output),
            io::stderr().as_fd(),
            env,
        )?;
        command
            .stdout(self.connect(stdout, env)?)
            .stderr(self.connect(stderr, env)?);
        if self.plan.tasks > 1 {
            command.stdin(Stdio::piped());
        }
        command.spawn()
    }

    /// Copies this process's input to the tasks that do not read it themselves.
    pub(super) fn copy_input(&self, tasks: &mut [Child]) {
        let mut inputs = Vec::from_iter(tasks.iter_mut().filter_map(|task| task.stdin.take()));
        thread::spawn(move || {
            let mut buffer = vec![0; BUFFER_BYTES];
            while !inputs.is_empty()
                && let Ok(count @ 1..) = io::stdin().read(&mut buffer)
            {
                inputs.retain_mut(|input| input.write_all(&buffer[..count]).is_ok());
            }
        });
    }

    /// Waits until all output is written.
    pub(super) fn finish(self) -> io::Result<()> {
        for copier in self.copiers {
            match copier
                .join()
                .map_err(|_panic| io::Error::other("cannot copy a task's output"))?
            {
                // The reader, such as `head`, has all that it wants.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => {}
                outcome => outcome?,
            }
        }
        Ok(())
    }

    fn destination(
        &mut self,
        pattern: Option<&str>,
        own: BorrowedFd<'_>,
        env: &Variables,
    ) -> io::Result<File> {
        let Some(pattern) = pattern.filter(|pattern| *pattern != "all") else {
            return own.try_clone_to_owned().map(File::from);
        };
        let path = expand_file_pattern(pattern, env);
        if let Some(file) = self.files.get(&path) {
            return file.try_clone();
        }
        let named = |error: io::Error| io::Error::other(format!("cannot open {path}: {error}"));
        let mode = self
            .plan
            .option("open-mode")
            .or(env.get("SLURM_OPEN_MODE").map(String::as_str));
        // The tasks on other hosts may have written to a shared file already.
        let is_shared =
            env.get("SLURM_NODEID").is_some_and(|node| node != "0") && !pattern.contains("%t");
        if !is_shared && !mode.is_some_and(|mode| mode.starts_with(['a', 'A'])) {
            File::create(&path).map_err(named)?;
        }
        let file = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .map_err(named)?;
        self.files.insert(path, file.try_clone()?);
        Ok(file)
    }

    /// Returns what a task writes to, so that its output reaches `destination`.
    fn connect(&mut self, destination: File, env: &Variables) -> io::Result<Stdio> {
        let has_label = self.plan.option("label").is_some();
        if !has_label && (self.plan.tasks == 1 || self.plan.option("unbuffered").is_some()) {
            return Ok(destination.into());
        }
        let label = if has_label {
            let last = env["SLURM_NTASKS"].parse::<u32>().unwrap_or(1) - 1;
            format!(
                "{:>width$}: ",
                env["SLURM_PROCID"],
                width = last.to_string().len()
            )
        } else {
            String::new()
        };
        let (reader, writer) = io::pipe()?;
        let lock = Arc::clone(&self.write_lock);
        let copy = move || copy_lines(reader, destination, label.as_bytes(), &lock);
        self.copiers.push(thread::Builder::new().spawn(copy)?);
        Ok(writer.into())
    }
}

/// Copies whole lines, each after the label.
fn copy_lines(
    source: impl Read,
    mut destination: impl Write,
    label: &[u8],
    lock: &Mutex<()>,
) -> io::Result<()> {
    let mut source = BufReader::with_capacity(BUFFER_BYTES, source);
    let mut lines = Vec::new();
    loop {
        lines.extend_from_slice(label);
        if (&mut source)
            .take(BUFFER_BYTES as u64)
            .read_until(b'\n', &mut lines)?
            == 0
        {
            return Ok(());
        }
        if !label.is_empty() && !lines.ends_with(b"\n") {
            lines.push(b'\n');
        }
        // One write takes all lines that have arrived.
        if !source.buffer().contains(&b'\n') {
            let _held = lock.lock().unwrap_or_else(PoisonError::into_inner);
            destination.write_all(&lines)?;
            lines.clear();
        }
    }
}
