//! `JobScript`: a local script that becomes a part of a task, so that no host needs the file. Only its
//! `#SBATCH` lines are read.

mod allocation;
mod sbatch;
mod values;
pub(super) mod variables;

use std::io::Read;
use std::path::Path;

use stoa_manifests::kinds::submission::Script;

pub(super) use self::allocation::{Allocation, AllocationFlags};
pub(super) use self::sbatch::SbatchLines;
use crate::exit::{CliError, CliResult};
use crate::output;

/// Every task of an array has a copy.
const BYTES_MAX: usize = 64 << 10;

#[derive(Debug)]
pub(super) struct JobScript {
    /// The file's name, without its directory.
    pub(super) name: String,
    pub(super) lines: SbatchLines,
    /// What the task stores.
    pub(super) spec: Script,
}

impl JobScript {
    /// Reads a script, and warns of the lines that have no effect.
    pub(super) fn read(path: &Path) -> CliResult<Self> {
        let place = format!("--script {}", path.display());
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| CliError::usage(&place).with_cause(error))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let script = Self::parse(&name, &bytes, |name| std::env::var(name).ok())
            .map_err(|error| error.at(&place))?;
        let warnings = script
            .lines
            .warnings()
            .map(|text| format!("{name}: {text}"));
        output::warn(&Vec::from_iter(warnings));
        Ok(script)
    }

    fn parse(
        name: &str,
        bytes: &[u8],
        variable: impl Fn(&str) -> Option<String>,
    ) -> CliResult<Self> {
        let text = decode(bytes)?;
        let mut lines = SbatchLines::parse(&text)?;
        lines.add_variables(variable)?;
        let appends = |mode: &str| match mode.chars().next()?.to_ascii_lowercase() {
            'a' => Some(true),
            't' => Some(false),
            _ => None,
        };
        let spec = Script {
            text,
            output: lines.text("output").map(str::to_owned),
            error: lines.text("error").map(str::to_owned),
            append: lines
                .value("open-mode", appends, "append or truncate")?
                .unwrap_or(false),
            signal: lines.value(
                "signal",
                values::time_limit_signal,
                "e.g. USR1@90 or B:TERM@300",
            )?,
            requeue: lines
                .last_of(&["requeue", "no-requeue"])
                .map(|name| name == "requeue"),
        };
        Ok(Self {
            name: name.to_owned(),
            lines,
            spec,
        })
    }
}

/// Returns the text without a BOM, and with Unix line endings.
fn decode(bytes: &[u8]) -> CliResult<String> {
    if bytes.len() > BYTES_MAX {
        let message =
            "it is larger than 64 KiB; put it in a shared directory, and name it after --";
        return Err(CliError::usage(message));
    }
    let text = stoa_manifests::text::decode(bytes).map_err(|error| {
        CliError::usage(error.to_string()).hint("name a program after -- instead, if it is one")
    })?;
    if text.trim().is_empty() {
        return Err(CliError::usage("it is empty"));
    }

    // A lone CR may be data, as in `tr -d`. It ends a line only in the header, or in a file without LFs.
    let text = text.replace("\r\n", "\n");
    let has_line_feeds = text.contains('\n');
    let lines = text.split_inclusive('\n').map(|line| {
        if !has_line_feeds || line.starts_with("#!") || line.contains("#SBATCH") {
            line.replace('\r', "\n")
        } else {
            line.to_owned()
        }
    });
    Ok(lines.collect())
}

#[cfg(test)]
mod tests;
