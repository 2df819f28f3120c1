//! `--config FILE`: reads the flags of `server` and `agent` from a YAML file. The command line and
//! environment variables take precedence.
//!
//! Each key is a flag name without the dashes. A list repeats the flag, a mapping becomes
//! `key=value` pairs, and `true` sets a flag that takes no value.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::ArgMatches;
use clap::parser::ValueSource;
use serde_json::{Map, Value};

use crate::exit::{CliError, CliResult};

/// The agent's configuration file in the package.
pub(crate) const AGENT_FILE: &str = "/etc/stoa/agent.yaml";

/// The server's configuration file in the package.
pub(crate) const SERVER_FILE: &str = "/etc/stoa/server.yaml";

/// Returns the command line with the flags from its configuration file appended, or `None` if there
/// is no `--config`.
pub(crate) fn args_with_config(
    words: &[OsString],
    matches: &ArgMatches,
) -> CliResult<Option<Vec<OsString>>> {
    let Some((command, inner)) = matches.subcommand() else {
        return Ok(None);
    };
    if !matches!(command, "server" | "agent") || inner.subcommand().is_some() {
        return Ok(None);
    }
    let Some(file) = inner.get_one::<PathBuf>("config") else {
        return Ok(None);
    };
    let given = |id: &str| {
        // `value_source` panics on an unknown flag. clap rejects such a flag later.
        inner.try_contains_id(id).is_ok()
            && matches!(
                inner.value_source(id),
                Some(ValueSource::CommandLine | ValueSource::EnvVariable)
            )
    };
    let mut words = words.to_vec();
    for (key, value) in &read(file)? {
        if !given(&key.replace('-', "_")) {
            words.extend(to_flags(key, value).into_iter().map(OsString::from));
        }
    }
    Ok(Some(words))
}

/// Returns the flags that a service with this file has. It does not have this process's environment.
pub(crate) fn parse<A: clap::Args>(file: Option<&Path>) -> CliResult<A> {
    let entries = file.map(read).transpose()?.unwrap_or_default();
    let words = entries.iter().flat_map(|(key, value)| to_flags(key, value));
    let command = A::augment_args(clap::Command::new("stoa").no_binary_name(true));
    let matches = command
        .mut_args(|flag| flag.env(None::<&'static str>))
        .try_get_matches_from(words);
    matches
        .and_then(|matches| A::from_arg_matches(&matches))
        .map_err(|error| {
            let text = error.to_string();
            let problem = text
                .split("\n\n")
                .next()
                .unwrap_or_default()
                .replace("\n ", "");
            let path = file.unwrap_or(Path::new("")).display();
            CliError::usage(format!("{path}: {}", problem.trim_start_matches("error: ")))
        })
}

/// Returns a file's `data-dir`. A mistake in another entry must not prevent a graceful shutdown.
pub(crate) fn data_dir(file: &Path) -> CliResult<Option<PathBuf>> {
    let flags = to_flags(
        "data-dir",
        &read(file)?.remove("data-dir").unwrap_or_default(),
    );
    Ok(flags
        .first()
        .and_then(|flag| Some(flag.split_once('=')?.1.into())))
}

fn read(file: &Path) -> CliResult<Map<String, Value>> {
    let unusable = || {
        CliError::usage(format!(
            "the configuration file {} cannot be used",
            file.display()
        ))
    };
    let text = std::fs::read(file).map_err(|e| unusable().with_cause(e))?;
    let hint = "use flag names without the dashes as keys, e.g. `data-dir: /var/lib/stoa`";
    match manifests::decode::parse_value(&text) {
        Ok(Value::Object(flags)) => Ok(flags),
        Ok(Value::Null) => Ok(Map::new()),
        Ok(_) => Err(unusable().hint(hint)),
        Err(e) => Err(unusable().with_cause(e).hint(hint)),
    }
}

/// Converts one entry to flags.
fn to_flags(key: &str, value: &Value) -> Vec<String> {
    match value {
        Value::Null | Value::Bool(false) => Vec::new(),
        Value::Bool(true) => vec![format!("--{key}")],
        Value::String(text) => vec![format!("--{key}={text}")],
        Value::Number(number) => vec![format!("--{key}={number}")],
        Value::Array(items) => items.iter().flat_map(|item| to_flags(key, item)).collect(),
        Value::Object(pairs) => {
            let plain = |v: &Value| v.as_str().map_or_else(|| v.to_string(), str::to_owned);
            pairs
                .iter()
                .map(|(k, v)| format!("--{key}={k}={}", plain(v)))
                .collect()
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn command_line_overrides_the_config_file() {
        let dir = std::env::temp_dir().join(format!("stoa-config-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let file = dir.join("agent.yaml");
        let text = "name: a9\ndata-dir: /var/a9\nattribute: {rack: r1}\nserver: [https://x:1, https://y:2]\n";
        std::fs::write(&file, text).unwrap();
        let line = format!("stoa agent --name a1 --config {}", file.display());
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let matches = crate::args::Cli::command().get_matches_from(&words);
        let amended = args_with_config(&words, &matches).unwrap().unwrap();
        let added: Vec<_> = amended[words.len()..]
            .iter()
            .map(|w| w.to_str().unwrap())
            .collect();
        let expected = [
            "--attribute=rack=r1",
            "--data-dir=/var/a9",
            "--server=https://x:1",
            "--server=https://y:2",
        ];
        let mut added = added.clone();
        added.sort_unstable();
        assert_eq!(added, expected);
        std::fs::remove_dir_all(&dir).unwrap();
    }
}
