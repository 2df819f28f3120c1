//! What was promised of tasks with images: one image on several agents, the same surroundings as under `runc`, runs
//! that agents' deaths do not harm, greed that hurts only itself, and errors in words.
//!
//! All of it happens in the namespaces of `machines/outer.rs`, so that the host's network and mounts are never seen.
//! `site.rs` has the cluster and its images, `registry.rs` serves them, and `left.rs` says what ended tasks have left
//! on the machine. The other files are the scenarios.

mod crashes;
mod errors;
mod hogs;
mod image;
mod left;
mod reference;
mod registry;
mod site;
mod smoke;

use std::path::PathBuf;
use std::process::Command;

use crate::ordeal::Verdict;
use crate::{Outcome, command, fault, machine, nemesis};

/// What is tried.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Scenario {
    /// One task runs in an image, and leaves nothing behind
    Smoke,
    /// An image from a registry on two agents: reached, entered, and followed while a server is killed
    Image,
    /// The same command under runc sees the same, but for a list of differences that are meant
    Runc,
    /// The agent is killed between any two steps of a run: it runs once, is reported once, and leaves nothing
    Crashes,
    /// Tasks that take all they can get hurt only themselves
    Hogs,
    /// What cannot run says why, and is not tried again in a storm
    Errors,
}

/// What the scenarios run with.
#[derive(Clone, Debug)]
pub struct Options {
    /// The `stoa` that is tried.
    pub stoa: PathBuf,
    /// Whether the image is made of Debian's packages, and not of this machine's programs.
    pub debian: bool,
    /// Decides when agents are killed.
    pub seed: u64,
}

impl Scenario {
    /// Why this one cannot run on this machine; none when it can.
    #[must_use]
    pub fn lacks(self) -> Option<String> {
        match self {
            Self::Smoke => None,
            Self::Image => lacks("script").or_else(lacks_busybox),
            Self::Runc => lacks("runc"),
            Self::Crashes | Self::Hogs | Self::Errors => nemesis::obstacle().or_else(lacks_busybox),
        }
    }

    /// Starts a cluster and tries it.
    ///
    /// # Errors
    /// When a promise did not hold, with what was seen instead.
    pub async fn run(self, options: &Options) -> Outcome<Verdict> {
        let words = match self {
            Self::Smoke => Box::pin(smoke::run(options)).await,
            Self::Image => Box::pin(image::run(options)).await,
            Self::Runc => Box::pin(reference::run(options)).await,
            Self::Crashes => Box::pin(crashes::run(options)).await,
            Self::Hogs => Box::pin(hogs::run(options)).await,
            Self::Errors => Box::pin(errors::run(options)).await,
        };
        let figures = Vec::new();
        words.map(|words| Verdict { words, figures })
    }
}

/// Makes the image of Debian's packages. Call it outside the namespaces, which reach no mirror.
///
/// # Errors
/// When the script fails.
pub fn make_debian() -> Outcome<()> {
    let mut script = Command::new(machine::repository().join("e2e/debian.sh"));
    let made = script
        .arg(debian_layout()?)
        .arg("busybox-static")
        .status()?;
    fault::ensure(made.success(), || format!("e2e/debian.sh: {made}"))
}

fn debian_layout() -> Outcome<PathBuf> {
    Ok(machine::own_binary()?.with_file_name("debian-image"))
}

fn lacks(program: &str) -> Option<String> {
    let is_there = command::is_installed(program);
    (!is_there).then(|| format!("{program} is not installed"))
}

/// `e2e/image.sh` takes busybox only where it needs no libraries.
fn lacks_busybox() -> Option<String> {
    let shell = "busybox true && ! ldd \"$(command -v busybox)\"";
    let tried = Command::new("sh").args(["-c", shell]).output();
    let is_there = tried.is_ok_and(|output| output.status.success());
    (!is_there).then(|| "busybox-static is not installed".to_owned())
}
