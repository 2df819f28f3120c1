//! Writes a run's output on a thread of its own, so that a reader that pauses blocks neither the
//! connection nor Ctrl-C.

use std::sync::mpsc;
use std::thread;

use bytes::Bytes;
use stoa_client::channel::STDERR;
use tokio::sync::{oneshot, watch};

use crate::exit::{CliError, CliResult};
use crate::output;

pub(super) struct Printer {
    /// The supervisor's window limits its length.
    queue: mpsc::Sender<(u8, Bytes)>,
    printed: watch::Receiver<u64>,
    result: oneshot::Receiver<CliResult>,
}

impl Printer {
    pub(super) fn start() -> Self {
        let (queue, chunks) = mpsc::channel::<(u8, Bytes)>();
        let (progress, printed) = watch::channel(0);
        let (report, result) = oneshot::channel();
        thread::spawn(move || {
            let written = chunks.into_iter().try_for_each(|(channel, bytes)| {
                match channel {
                    STDERR => output::raw_stderr(&bytes)?,
                    _ => output::raw(&bytes)?,
                }
                progress.send_modify(|printed| *printed += bytes.len() as u64);
                Ok(())
            });
            let _nobody_waits = report.send(written);
        });
        Self {
            queue,
            printed,
            result,
        }
    }

    pub(super) fn print(&self, channel: u8, bytes: Bytes) {
        // `progress` and `finish` report a thread that has failed.
        let _failed = self.queue.send((channel, bytes));
    }

    /// Returns how many bytes are written.
    pub(super) fn printed(&mut self) -> u64 {
        *self.printed.borrow_and_update()
    }

    /// Waits until more is written than [`Self::printed`] has returned. Fails after a failed write.
    pub(super) async fn progress(&mut self) -> CliResult {
        match self.printed.changed().await {
            Ok(()) => Ok(()),
            Err(_thread_ended) => (&mut self.result).await.map_err(thread_error)?,
        }
    }

    /// Waits until everything is written.
    pub(super) async fn finish(self) -> CliResult {
        drop(self.queue);
        self.result.await.map_err(thread_error)?
    }
}

fn thread_error(error: oneshot::error::RecvError) -> CliError {
    CliError::new("cannot print the task's output").with_cause(error)
}
