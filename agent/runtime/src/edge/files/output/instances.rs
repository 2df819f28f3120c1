//! Records which part of a log belongs to which instance of a Pod's container, that is, to which
//! of its starts. All instances write to the same log files.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::edge::files::run::RunDir;
use crate::edge::files::segments::LogPosition;
use crate::edge::files::unless_corrupt;

/// Number of instances in a record. Clients can request the last two. The others let a slow client
/// finish the log that it has started to read.
const INSTANCES_MAX: usize = 8;

/// The output of one instance of a container. Each pair holds stdout, then stderr.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogInstance {
    /// Counts the container's starts from 0.
    pub number: u32,
    /// Where the instance begins in stdout and stderr.
    pub start: [LogPosition; 2],
    /// `None` until the instance has exited.
    pub end: Option<[LogPosition; 2]>,
}

/// The record of a container's latest instances: `NAME.instances` among the run's records.
#[derive(Clone, Debug)]
pub struct LogInstances {
    dir: RunDir,
    name: String,
}

impl LogInstances {
    /// Names a container's marks in its run's record directory.
    pub fn new(records: &Path, container: &str) -> Self {
        Self {
            dir: RunDir::new(records.to_path_buf()),
            name: format!("{container}.instances"),
        }
    }

    /// Returns true if a supervisor has begun to start the container.
    pub fn exists(&self) -> bool {
        self.dir.has(&self.name).unwrap_or(false)
    }

    /// Returns the instances, oldest first.
    pub fn read(&self) -> io::Result<Vec<LogInstance>> {
        // The record is not fsynced, so a power loss can corrupt it.
        let all = unless_corrupt(self.dir.read(&self.name))?;
        Ok(all.flatten().unwrap_or_default())
    }

    /// Records that a new instance starts at these positions.
    pub fn record_start(&self, start: [LogPosition; 2]) -> io::Result<()> {
        let mut all = self.read()?;
        // After a power cut, the last instance has no end, and the log may be shorter than recorded.
        let clamp = |at: [LogPosition; 2]| [at[0].min(start[0]), at[1].min(start[1])];
        for earlier in &mut all {
            earlier.start = clamp(earlier.start);
            earlier.end = Some(earlier.end.map_or(start, clamp));
        }
        let number = all.last().map_or(0, |last| last.number + 1);
        all.push(LogInstance {
            number,
            start,
            end: None,
        });
        self.write(&all[all.len().saturating_sub(INSTANCES_MAX)..])
    }

    /// Records that the latest instance ends at these positions.
    pub fn record_end(&self, end: [LogPosition; 2]) -> io::Result<()> {
        let mut all = self.read()?;
        let Some(last) = all.last_mut().filter(|last| last.end.is_none()) else {
            return Ok(());
        };
        last.end = Some(end);
        self.write(&all)
    }

    /// This wakes the clients that follow the log.
    fn write(&self, all: &[LogInstance]) -> io::Result<()> {
        self.dir.write_record(&self.name, &all)
    }
}
