//! The pipes to which a pilot's indexes write their output.
//!
//! All indexes share them, because a pipe belongs to the command's user. They are drained after each
//! index. As in `files/output/pump.rs`, epoll gives the order in which they were written.

use std::io::{self, PipeReader, PipeWriter};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::fs::{OFlags, fcntl_setfl};
use rustix::io::{ioctl_fionbio, ioctl_fionread};
use stoa_client::pipe::CHUNK_BYTES;

const PIPE_EVENTS: EventFlags = EventFlags::IN.union(EventFlags::ONESHOT);

/// Standard output and standard error.
#[derive(Debug)]
pub(super) struct IndexOutput {
    pipes: [(PipeReader, PipeWriter); 2],
    epoll: OwnedFd,
}

impl IndexOutput {
    pub(super) fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let pipes = [io::pipe()?, io::pipe()?];
        for (stream, (reader, _)) in (0..).zip(&pipes) {
            ioctl_fionbio(reader, true)?;
            epoll::add(&epoll, reader, EventData::new_u64(stream), PIPE_EVENTS)?;
        }
        Ok(Self { pipes, epoll })
    }

    pub(super) fn write_ends(&self) -> io::Result<[OwnedFd; 2]> {
        let [(_, stdout), (_, stderr)] = &self.pipes;
        Ok([stdout.try_clone()?.into(), stderr.try_clone()?.into()])
    }

    /// Makes writes block again. Programs such as Node.js turn that off for all who share the pipe.
    pub(super) fn reset_flags(&self) -> io::Result<()> {
        let mut pipes = self.pipes.iter();
        Ok(pipes.try_for_each(|(_, writer)| fcntl_setfl(writer, OFlags::empty()))?)
    }

    /// Passes one chunk of each readable pipe to `take`, with the number of its stream.
    pub(super) fn copy_ready(&self, take: &mut impl FnMut(usize, &[u8])) -> io::Result<()> {
        let mut events = [const { MaybeUninit::<Event>::uninit() }; 2];
        let (ready, _rest) = epoll::wait(&self.epoll, &mut events, Some(&Timespec::default()))?;
        for event in &*ready {
            let data = event.data;
            let stream = usize::from(data.u64() != 0);
            self.copy_chunk(stream, take);
            epoll::modify(&self.epoll, &self.pipes[stream].0, data, PIPE_EVENTS)?;
        }
        Ok(())
    }

    /// Passes on all that the pipes hold now. It ends even if a process outside the run keeps writing.
    pub(super) fn drain(&self, take: &mut impl FnMut(usize, &[u8])) -> io::Result<()> {
        let [(stdout, _), (stderr, _)] = &self.pipes;
        if ioctl_fionread(stdout)? + ioctl_fionread(stderr)? == 0 {
            return Ok(());
        }
        self.copy_ready(take)?;
        for (stream, (reader, _)) in self.pipes.iter().enumerate() {
            let mut left = ioctl_fionread(reader)?;
            while left > 0
                && let copied @ 1.. = self.copy_chunk(stream, take)
            {
                left = left.saturating_sub(copied as u64);
            }
        }
        Ok(())
    }

    /// Returns the number of bytes.
    fn copy_chunk(&self, stream: usize, take: &mut impl FnMut(usize, &[u8])) -> usize {
        let mut buffer = [const { MaybeUninit::<u8>::uninit() }; CHUNK_BYTES];
        let Ok((bytes, _rest)) = rustix::io::read(&self.pipes[stream].0, buffer.as_mut_slice())
        else {
            return 0;
        };
        take(stream, bytes);
        bytes.len()
    }
}

impl AsFd for IndexOutput {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.epoll.as_fd()
    }
}
