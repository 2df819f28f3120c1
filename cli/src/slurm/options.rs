//! Reads the options of `sbatch` and `srun`, by the rules of getopt_long(3).

/// A command's options, separated by white space. Each is its long name, then `/X` if it has the short
/// form `-X`, and then `=` if it needs a value or `?` if it may have one.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OptionTable(pub(crate) &'static [&'static str]);

/// An option's long name, and its value or an empty one.
pub(crate) type ParsedOption = (&'static str, String);

#[derive(Clone, Copy, Debug)]
struct OptionSpec {
    name: &'static str,
    short: Option<char>,
    value: OptionValue,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OptionValue {
    None,
    Optional,
    Required,
}

/// Why a word is not understood.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum OptionError {
    #[error("unknown option {0}")]
    Unknown(String),
    #[error("{0} is ambiguous; write the option in full")]
    Ambiguous(String),
    #[error("--{0} needs a value")]
    MissingValue(&'static str),
    #[error("--{0} takes no value")]
    UnexpectedValue(&'static str),
}

impl OptionTable {
    /// Whether the option with this long name is in the table.
    pub(crate) fn contains(self, name: &str) -> bool {
        self.specs().any(|spec| spec.name == name)
    }

    /// Returns the options at the start of `words`, and the words after them.
    pub(crate) fn parse(
        self,
        mut words: &[String],
    ) -> Result<(Vec<ParsedOption>, &[String]), OptionError> {
        let mut options = Vec::new();
        while let Some((word, rest)) = words.split_first()
            && word.starts_with('-')
            && word != "-"
        {
            words = rest;
            if word == "--" {
                break;
            }
            let (spec, joined) = match word.strip_prefix("--") {
                Some(long) => self.long(long)?,
                None => self.short(&word[1..], &mut options)?,
            };
            let value = match (spec.value, joined) {
                (OptionValue::None, Some(_)) => {
                    return Err(OptionError::UnexpectedValue(spec.name));
                }
                (OptionValue::Required, None) => words
                    .split_off_first()
                    .ok_or(OptionError::MissingValue(spec.name))?,
                (OptionValue::None | OptionValue::Optional | OptionValue::Required, _) => {
                    joined.unwrap_or_default()
                }
            };
            options.push((spec.name, value.to_owned()));
        }
        Ok((options, words))
    }

    /// Finds `NAME` or `NAME=VALUE`. A unique prefix stands for a name.
    fn long(self, word: &str) -> Result<(OptionSpec, Option<&str>), OptionError> {
        let (name, value) = word
            .split_once('=')
            .map_or((word, None), |(name, value)| (name, Some(value)));
        if let Some(exact) = self.specs().find(|spec| spec.name == name) {
            return Ok((exact, value));
        }
        match Vec::from_iter(self.specs().filter(|spec| spec.name.starts_with(name)))[..] {
            [] => Err(OptionError::Unknown(format!("--{name}"))),
            [only] => Ok((only, value)),
            _ => Err(OptionError::Ambiguous(format!("--{name}"))),
        }
    }

    /// Finds the last option of a word such as `vc4`, and adds the switches before it to `switches`.
    fn short<'a>(
        self,
        word: &'a str,
        switches: &mut Vec<ParsedOption>,
    ) -> Result<(OptionSpec, Option<&'a str>), OptionError> {
        let mut letters = word.chars();
        loop {
            let letter = letters.next();
            let spec = self
                .specs()
                .find(|spec| spec.short.is_some() && spec.short == letter);
            let spec = spec.ok_or_else(|| OptionError::Unknown(format!("-{word}")))?;
            match letters.as_str() {
                "" => return Ok((spec, None)),
                value if spec.value != OptionValue::None => return Ok((spec, Some(value))),
                _ => switches.push((spec.name, String::new())),
            }
        }
    }

    fn specs(self) -> impl Iterator<Item = OptionSpec> {
        self.0
            .iter()
            .flat_map(|list| list.split_whitespace())
            .map(|entry| {
                let value = match entry.chars().last() {
                    Some('=') => OptionValue::Required,
                    Some('?') => OptionValue::Optional,
                    Some(_) | None => OptionValue::None,
                };
                let entry = entry.trim_end_matches(['=', '?']);
                let (name, short) = entry.split_once('/').unwrap_or((entry, ""));
                OptionSpec {
                    name,
                    short: short.chars().next(),
                    value,
                }
            })
    }
}

/// Parses a count of tasks, CPUs or nodes.
pub(crate) fn parse_count(text: &str) -> Option<u32> {
    text.parse().ok().filter(|count| *count > 0)
}

/// Formats a count that is equal on all nodes, as Slurm's variables have it: `4` or `4(x2)`.
pub(crate) fn per_node(count: u64, nodes: u32) -> String {
    if nodes == 1 {
        count.to_string()
    } else {
        format!("{count}(x{nodes})")
    }
}

/// Parses Slurm's `[gpu:][MODEL:]N`, in which N is optional after `gpu`.
pub(crate) fn parse_gpus(text: &str) -> Option<(Option<&str>, u32)> {
    let is_model = |word: &str| {
        !word.is_empty()
            && word
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    match Vec::from_iter(text.split(':'))[..] {
        ["gpu"] => Some((None, 1)),
        ["gpu", model] if model.starts_with(char::is_alphabetic) => {
            is_model(model).then_some((Some(model), 1))
        }
        ["gpu", count] | [count] => Some((None, count.parse().ok()?)),
        ["gpu", model, count] | [model, count] if is_model(model) => {
            Some((Some(model), count.parse().ok()?))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_read_as_by_getopt() {
        let table = OptionTable(&[
            "cpus-per-task/c= cpus-per-gpu= label/l",
            "exclusive? time/t= time-min=",
        ]);
        for (line, expected) in [
            (
                "-c 2 -c3 --cpus-per-t=4 a -l",
                "cpus-per-task=2 cpus-per-task=3 cpus-per-task=4 | a -l",
            ),
            (
                "-lc2 --time -1 -- -l",
                "label= cpus-per-task=2 time=-1 | -l",
            ),
            ("--exclusive user", "exclusive= | user"),
            ("--exclusive=user –l", "exclusive=user | –l"),
            ("--cpus=2", "--cpus is ambiguous; write the option in full"),
            ("--aray=1", "unknown option --aray"),
            ("-lü", "unknown option -lü"),
            ("-c", "--cpus-per-task needs a value"),
            ("--label=1", "--label takes no value"),
        ] {
            let words = Vec::from_iter(line.split(' ').map(str::to_owned));
            let found = table.parse(&words).map(|(options, rest)| {
                let options = Vec::from_iter(
                    options
                        .iter()
                        .map(|(name, value)| format!("{name}={value}")),
                );
                format!("{} | {}", options.join(" "), rest.join(" "))
            });
            assert_eq!(found.unwrap_or_else(|error| error.to_string()), expected);
        }
    }
}
