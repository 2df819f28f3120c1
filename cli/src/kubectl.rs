//! Handles the command lines that only kubectl understands, or that it understands differently.

mod differences;

mod missing;

use std::ffi::{OsStr, OsString};

use clap::error::{ContextKind, ErrorKind};

use crate::connect::ConnectionFlags;
use crate::exit::CliError;
use crate::output;
use crate::quote::quoted;

/// The formats of `-o` that only kubectl has, or has in more commands, or in full.
const FORMATS: [&str; 5] = [
    "custom-columns",
    "go-template",
    "jsonpath-",
    "kyaml",
    "template",
];

/// Values of `--dry-run` and of switches that kubectl accepts in more commands.
const VALUES: &str = "client false none server";

/// The flags without a value that may precede the command.
const GLOBAL_SWITCHES: &str =
    "--disable-compression --insecure-skip-tls-verify --match-server-version --warnings-as-errors";

/// Flags whose values are credentials or may contain them.
const SECRET_FLAGS: &str =
    "--token --password --docker-password --auth-provider-arg --exec-env --exec-arg";

/// Returns the error for a command line that clap rejected, if kubectl has what `stoa` lacks. `words`
/// does not include the program.
pub(crate) fn usage_error(error: &clap::Error, words: &[OsString]) -> Option<CliError> {
    let flags = own_words(words);
    let command = command_name(&flags)?;
    let lacks = missing::of_command(command)?;
    let context = |kind| Some(error.get(kind)?.to_string());
    let argument = context(ContextKind::InvalidArg).or(context(ContextKind::InvalidSubcommand))?;
    let argument = argument.split([' ', '=', '[']).next()?;
    let value = context(ContextKind::InvalidValue).unwrap_or_default();
    let is_unknown =
        [ErrorKind::UnknownArgument, ErrorKind::InvalidSubcommand].contains(&error.kind());
    let problem = if is_unknown && argument == command {
        format!("stoa has no command {command}")
    } else if is_unknown && (contains(lacks, argument) || contains(missing::COMMON_FLAGS, argument))
    {
        format!("`stoa {command}` does not support {argument}")
    } else if argument == "--template"
        || (argument == "--containers" && value.contains('*'))
        || (argument == "--output" && FORMATS.iter().any(|it| value.starts_with(it)))
        || contains(VALUES, &value)
    {
        let text = error.to_string();
        text.lines()
            .next()?
            .trim_start_matches("error: ")
            .to_owned()
    } else {
        return None;
    };
    Some(CliError::usage(problem).hint(hint(words, &flags)))
}

/// Warns if kubectl gives a valid command line another meaning. `words` does not include the program.
pub(crate) fn warn_of_difference(words: &[OsString]) {
    output::warn(differences::difference(&own_words(words)).as_slice());
}

/// Returns the words before `--`.
fn own_words(words: &[OsString]) -> Vec<&str> {
    let own = words.iter().take_while(|word| *word != "--");
    own.map(|word| word.to_str().unwrap_or_default()).collect()
}

/// Returns the first word that is neither a flag nor the value of one.
fn command_name<'a>(mut words: &[&'a str]) -> Option<&'a str> {
    while let Some(flag) = words.first().filter(|it| it.starts_with('-')) {
        let has_value = flag.contains('=') || (flag.len() > 2 && !flag.starts_with("--"));
        let is_complete = has_value || contains(GLOBAL_SWITCHES, flag);
        words = words.get(if is_complete { 1 } else { 2 }..)?;
    }
    words.first().copied()
}

fn contains(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|known| known == word)
}

/// Returns the kubectl command, with a variable in place of each secret. `flags` are the words before `--`.
fn hint(words: &[OsString], flags: &[&str]) -> String {
    let mut line = vec![program(flags)];
    let mut secrets = Vec::new();
    for (at, word) in words.iter().enumerate() {
        line.push(match secret_start(flags, at) {
            Some(start) => {
                let name = format!("SECRET_{}", secrets.len() + 1);
                let variable = format!("\"${{{name}:?}}\"");
                secrets.push(name);
                let visible = Some(&flags[at][..start]).filter(|it| !it.is_empty());
                visible.map(argument).unwrap_or_default() + &variable
            }
            None => argument(word),
        });
    }
    let condition = if secrets.is_empty() {
        String::new()
    } else {
        format!(", once you set {} to the secret text", secrets.join(", "))
    };
    format!("kubectl does this{condition}:\n  {}", line.join(" "))
}

/// Returns `kubectl` with the kubeconfig that `stoa` would use, unless the words name one.
fn program(flags: &[&str]) -> String {
    let is_named = flags
        .iter()
        .any(|flag| flag.split('=').next() == Some("--kubeconfig"));
    if is_named {
        return "kubectl".to_owned();
    }

    let loaded = ConnectionFlags::default().kubeconfig();
    let files: Vec<_> = loaded
        .map(|kubeconfig| kubeconfig.files)
        .unwrap_or_default()
        .into_iter()
        .map(|file| std::path::absolute(&file).unwrap_or(file))
        .collect();
    match (&files[..], std::env::join_paths(&files)) {
        ([file], _) => format!("kubectl --kubeconfig {}", quoted(file)),
        ([_, ..], Ok(list)) => format!("KUBECONFIG={} kubectl", quoted(list)),
        _ => "kubectl".to_owned(),
    }
}

/// Returns the offset at which the secret part of a word starts, if it has one.
fn secret_start(flags: &[&str], at: usize) -> Option<usize> {
    let word = *flags.get(at)?;
    let previous = flags[..at].last().copied().unwrap_or_default();
    let (flag, start) = match word.split_once('=') {
        Some((flag, _)) if flag.starts_with('-') && !contains(SECRET_FLAGS, previous) => {
            (flag, flag.len() + 1)
        }
        Some(_) | None => (previous, 0),
    };
    let is_secret_kind = |word: &&str| matches!(word.split('/').next(), Some("secret" | "secrets"));
    match flag {
        "--from-literal" if flags.iter().any(is_secret_kind) => {
            Some(start + word[start..].find('=').map_or(0, |end| end + 1))
        }
        "-p" | "--patch" if flags.iter().any(is_secret_kind) => Some(start),
        // `config set users.NAME.token VALUE`.
        _ if flag.starts_with("users.") && flags.contains(&"config") => Some(start),
        _ => contains(SECRET_FLAGS, flag).then_some(start),
    }
}

/// Quotes an argument. Unlike in the first word of a command, `=` has no meaning there.
fn argument(word: impl AsRef<OsStr>) -> String {
    let text = word.as_ref().to_str().unwrap_or_default();
    let is_plain = |part: &str| part.is_empty() || quoted(part) == part;
    match text.split_once('=') {
        // zsh expands a leading `=`.
        Some(("", _)) | None => quoted(word),
        Some(_) if text.split('=').all(is_plain) => text.to_owned(),
        Some((name, value)) => format!("{}={}", quoted(name), quoted(value)),
    }
}
