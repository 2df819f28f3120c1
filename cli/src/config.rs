//! `--config FILE`: reads the flags of `server` and `agent` from a YAML file. The command line and
//! environment variables take precedence.
//!
//! Each key is a flag name without the dashes. A list repeats the flag, a mapping becomes
//! `key=value` pairs, and `true` sets a flag that takes no value. Values are passed on as typed.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::parser::ValueSource;
use clap::{ArgMatches, Command};
use serde_json::{Map, Value};

use crate::exit::{CliError, CliResult};

/// The agent's configuration file in the package.
pub(crate) const AGENT_FILE: &str = "/etc/stoa/agent.yaml";

/// The server's configuration file in the package.
pub(crate) const SERVER_FILE: &str = "/etc/stoa/server.yaml";

/// Returns the command line with the flags from its configuration file appended, or `None` if there
/// is no `--config`.
pub(crate) fn args_with_config(
    cli: &Command,
    words: &[OsString],
    matches: &ArgMatches,
) -> CliResult<Option<Vec<OsString>>> {
    let Some((command, inner)) = matches.subcommand() else {
        return Ok(None);
    };
    if !matches!(command, "server" | "agent") || inner.subcommand().is_some() {
        return Ok(None);
    }
    let file = inner.get_one::<PathBuf>("config");
    let Some((file, command)) = file.zip(cli.find_subcommand(command)) else {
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
            // It reads like "turned off", but would name a directory or a host.
            if matches!(&flag_values(value)[..], [text] if text.eq_ignore_ascii_case("false"))
                && takes_value(command, key)
            {
                let problem = format!("{}: `{key}` takes a value, not false", file.display());
                return Err(CliError::usage(problem).hint("remove that line to get the default"));
            }
            words.extend(
                to_flags(command, key, value)
                    .into_iter()
                    .map(OsString::from),
            );
        }
    }
    Ok(Some(words))
}

/// Returns the flags that a service with this file has. It does not have this process's environment.
pub(crate) fn parse<A: clap::Args>(file: Option<&Path>) -> CliResult<A> {
    let entries = file.map(read).transpose()?.unwrap_or_default();
    let command = A::augment_args(Command::new("stoa").no_binary_name(true));
    let words = entries
        .iter()
        .flat_map(|(key, value)| to_flags(&command, key, value));
    let words: Vec<_> = words.collect();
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
    let value = read(file)?.remove("data-dir").unwrap_or_default();
    Ok(flag_values(&value).first().map(PathBuf::from))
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
    match stoa_manifests::decode::parse_verbatim(&text) {
        Ok(Value::Object(flags)) => Ok(flags),
        Ok(Value::Null) => Ok(Map::new()),
        Ok(_) => Err(unusable().hint(hint)),
        Err(e) => Err(unusable().with_cause(e).hint(hint)),
    }
}

fn takes_value(command: &Command, key: &str) -> bool {
    let mut flags = command.get_arguments();
    !flags.any(|flag| flag.get_long() == Some(key) && !flag.get_action().takes_values())
}

/// Converts one entry to flags of `command`. clap rejects what does not fit.
fn to_flags(command: &Command, key: &str, value: &Value) -> Vec<String> {
    let is_switch = !takes_value(command, key);
    let words = flag_values(value).into_iter().filter_map(|text| {
        match text.to_ascii_lowercase().as_str() {
            "true" | "yes" | "on" if is_switch => Some(format!("--{key}")),
            "false" | "no" | "off" if is_switch => None,
            _ => Some(format!("--{key}={text}")),
        }
    });
    words.collect()
}

fn flag_values(value: &Value) -> Vec<String> {
    match value {
        Value::Null => Vec::new(),
        Value::String(text) => vec![text.clone()],
        Value::Bool(_) | Value::Number(_) => vec![value.to_string()],
        Value::Array(items) => items.iter().flat_map(flag_values).collect(),
        Value::Object(pairs) => pairs
            .iter()
            .map(|(name, value)| format!("{name}={}", flag_values(value).join(",")))
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn flags_of(text: &str) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let cli = crate::args::Cli::command();
        let agent = cli.find_subcommand("agent").unwrap();
        let entries = read(file.path());
        let entries = entries.unwrap();
        let flags = entries
            .iter()
            .flat_map(|(key, value)| to_flags(agent, key, value));
        flags.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn values_are_passed_on_as_typed() {
        let typed =
            "1.10 0755 no False true false 1e3 0x10 1_000 +1 .inf 123456789012345678901234567890";
        for text in typed.split(' ') {
            let file = format!("attribute: {{{text}: {text}}}\nname: {text}\nserver: [{text}]");
            let expected = format!("--attribute={text}={text} --name={text} --server={text}");
            assert_eq!(flags_of(&file), expected);
        }
        assert_eq!(flags_of("attribute: {a: }\ntoken:"), "--attribute=a=");
    }

    #[test]
    fn false_is_no_value() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "data-dir: false").unwrap();
        let words = [
            "stoa".into(),
            "agent".into(),
            "--config".into(),
            file.path().into(),
        ];
        let cli = crate::args::Cli::command();
        let matches = cli.clone().ignore_errors(true).get_matches_from(&words);
        let error = args_with_config(&cli, &words, &matches).unwrap_err();
        assert!(error.text().contains("`data-dir` takes a value"));
    }

    #[test]
    fn a_switch_takes_a_boolean() {
        for (text, expected) in [
            ("true", "--no-firewall-rules"),
            ("Yes", "--no-firewall-rules"),
            ("False", ""),
            ("no", ""),
            ("2", "--no-firewall-rules=2"),
        ] {
            assert_eq!(flags_of(&format!("no-firewall-rules: {text}")), expected);
        }
    }

    #[test]
    fn command_line_overrides_the_config_file() {
        let dir = std::env::temp_dir().join(format!("stoa-config-{}", std::process::id()));
        std::fs::create_dir_all(&dir).unwrap();
        let file = dir.join("agent.yaml");
        let text = "name: a9\ndata-dir: /var/a9\nattribute: {rack: r1}\nserver: [https://x:1, https://y:2]\n";
        std::fs::write(&file, text).unwrap();
        let line = format!("stoa agent --name a1 --config {}", file.display());
        let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
        let cli = crate::args::Cli::command();
        let matches = cli.clone().get_matches_from(&words);
        let amended = args_with_config(&cli, &words, &matches).unwrap().unwrap();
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
