//! `JobScript`: a local script that becomes a part of a task's command, so that no host needs the file.

mod sbatch;

use std::io::Read;
use std::path::Path;

use manifests::decode::to_utf8;

pub(super) use self::sbatch::SbatchOptions;
use crate::exit::{CliError, CliResult};
use crate::output;
use crate::quote::quoted;

/// Every task of an array has a copy, and the kernel allows 128 KiB for one argument.
const BYTES_MAX: usize = 64 << 10;

/// The start of the shell command that runs a script. `$0` is the script's name, `$1` its text and
/// `$2` the directory to start in. A Pod's image has no sandbox.
const LOADER: &str = r#"stoa_script=$STOA_SANDBOX/$0; [ -w "$STOA_SANDBOX" ] || stoa_script=/tmp/$0
printf %s "$1" >"$stoa_script" || exit
cd "$2" 2>/dev/null || echo "stoa: cannot enter $2 on $STOA_AGENT; starting in $PWD" >&2
shift 2; exec "#;

/// Runs a script without `#!`, as its author's shell would.
const DEFAULT_INTERPRETER: &str = r#""`command -v bash || echo /bin/sh`""#;

/// File name extensions of scripts that a shell would misread, and their interpreters.
const INTERPRETERS: [(&str, &str); 4] = [
    ("py", "python3"),
    ("r", "Rscript"),
    ("jl", "julia"),
    ("pl", "perl"),
];

#[derive(Debug)]
pub(super) struct JobScript {
    /// The task's `command`. Its `args` are the directory to start in, and the script's arguments.
    pub(super) command: Vec<String>,
    pub(super) options: SbatchOptions,
}

impl JobScript {
    /// Reads a script, and warns of what Slurm would treat differently.
    pub(super) fn read(path: &Path) -> CliResult<Self> {
        let place = format!("--script {}", path.display());
        let mut bytes = Vec::new();
        std::fs::File::open(path)
            .and_then(|file| file.take(BYTES_MAX as u64 + 1).read_to_end(&mut bytes))
            .map_err(|error| CliError::usage(&place).with_cause(error))?;
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let script = Self::parse(&name, &bytes).map_err(|text| CliError::usage(text).at(&place))?;
        let warnings = script.options.warnings.iter();
        output::warn(&Vec::from_iter(
            warnings.map(|text| format!("{name}: {text}")),
        ));
        Ok(script)
    }

    /// Whether a task's command is that of a script.
    pub(super) fn is_command(command: &[String]) -> bool {
        command
            .get(2)
            .is_some_and(|it| it.starts_with("stoa_script="))
    }

    fn parse(name: &str, bytes: &[u8]) -> Result<Self, String> {
        let text = decode(bytes)?;
        let loader = format!(
            r#"{LOADER}{} "$stoa_script" "$@""#,
            interpreter(name, &text)
        );
        Ok(Self {
            options: SbatchOptions::parse(&text)?,
            command: vec![
                "/bin/sh".to_owned(),
                "-c".to_owned(),
                loader,
                name.to_owned(),
                text,
            ],
        })
    }
}

/// Returns the text without a BOM, and with Unix line endings.
fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    if bytes.len() > BYTES_MAX {
        return Err("it is larger than 64 KiB; put it in a shared directory, and name it after --");
    }
    let text = String::from_utf8(to_utf8(bytes).into_owned()).ok();
    let text = text.filter(|text| !text.contains('\0'));
    let text = text.ok_or("it is not UTF-8 text; save it as UTF-8, or name a program after --")?;
    match text.trim().is_empty() {
        true => Err("it is empty"),
        false => Ok(text.replace("\r\n", "\n")),
    }
}

/// Returns the interpreter in shell syntax. The loader calls it, because the sandbox may be `noexec`.
fn interpreter(name: &str, text: &str) -> String {
    let first = text.trim_start().lines().next().unwrap_or_default();
    let Some(line) = first.strip_prefix("#!").map(str::trim) else {
        let extension = Path::new(name).extension().unwrap_or_default();
        let known = INTERPRETERS
            .iter()
            .find(|(it, _)| extension.eq_ignore_ascii_case(it));
        return known
            .map_or(DEFAULT_INTERPRETER, |(_, program)| *program)
            .to_owned();
    };
    // As in Linux, all that follows the program is one argument.
    match line.split_once([' ', '\t']) {
        Some((program, argument)) => format!("{} {}", quoted(program), quoted(argument.trim())),
        None => quoted(line),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[expect(
        clippy::disallowed_methods,
        reason = "only a real shell can check the loader"
    )]
    fn output_of(bytes: &[u8]) -> String {
        let sandbox = tempfile::tempdir().unwrap();
        let command = JobScript::parse("my job.sh", bytes).unwrap().command;
        assert!(JobScript::is_command(&command));
        let mut shell = std::process::Command::new(&command[0]);
        shell.args(&command[1..]).args(["/", "a b", "$HOME"]);
        let output = shell.env("STOA_SANDBOX", sandbox.path()).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    #[test]
    fn a_script_runs_however_it_was_saved() {
        let body = "echo \"$(pwd)|$1|$2\" '$$ %s'\n";
        let windows = format!("\u{feff}#!/bin/sh\n{body}").replace('\n', "\r\n");
        for bytes in [
            body.trim().as_bytes().to_vec(),
            format!("#! /usr/bin/env sh \n{body}").into_bytes(),
            format!("#!/bin/sh -e\n{body}false\necho more").into_bytes(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.into_bytes(),
        ] {
            assert_eq!(output_of(&bytes), "/|a b|$HOME $$ %s\n");
        }
        assert_eq!(interpreter("fit.R", "x <- 1"), "Rscript");
    }

    #[test]
    fn what_is_no_script_is_refused() {
        let large = vec![b'#'; BYTES_MAX + 1];
        for bytes in [&b" \n"[..], b"\x7fELF\x02\0", b"# caf\xe9\n", &large] {
            assert!(decode(bytes).is_err());
        }
    }
}
