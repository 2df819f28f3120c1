//! The `#SBATCH` lines of a script. Each option is honoured with Slurm's meaning, refused if the work
//! would be wrong without it, or named in a warning.

use std::collections::BTreeSet;

use manifests::duration::Span;
use manifests::resources::Milli;

/// The variables of Slurm that a script can get.
const KNOWN_VARIABLES: [&str; 2] = [SbatchOptions::INDEX_VARIABLE, SbatchOptions::CPUS_VARIABLE];

/// What the lines request. Amounts are in the notation of the flags of `stoa run`.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct SbatchOptions {
    pub(crate) has_any: bool,
    pub(crate) name: Option<String>,
    pub(crate) time: Option<Span>,
    pub(crate) array: Option<String>,
    pub(crate) cpus: Option<String>,
    pub(crate) gpus: Option<String>,
    pub(crate) workdir: Option<String>,
    mem_kib: Option<u64>,
    is_mem_per_cpu: bool,
    pub(super) warnings: Vec<String>,
}

impl SbatchOptions {
    pub(crate) const INDEX_VARIABLE: &str = "SLURM_ARRAY_TASK_ID";
    pub(crate) const CPUS_VARIABLE: &str = "SLURM_CPUS_PER_TASK";

    pub(super) fn parse(script: &str) -> Result<Self, String> {
        let mut options = Self::default();
        let mut is_header = true;
        for (number, line) in (1..).zip(script.lines().map(str::trim)) {
            is_header &= line.is_empty() || line.starts_with('#');
            let words = words(line.strip_prefix("#SBATCH").unwrap_or_default());
            for (option, value) in pairs(&words) {
                options.has_any = true;
                let place = format!("line {number}: #SBATCH {option}");
                let note = match is_header {
                    true => options.set(option, value),
                    false => Ok(Some("it follows the first command")),
                };
                let note = note.map_err(|problem| format!("{place}: {problem}"))?;
                options
                    .warnings
                    .extend(note.map(|it| format!("{place} has no effect: {it}")));
            }
        }
        let names = script.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let unset = names.filter(|it| it.starts_with("SLURM_") && !KNOWN_VARIABLES.contains(it));
        for name in BTreeSet::from_iter(unset) {
            options
                .warnings
                .push(format!("Stoa does not set the variable {name}"));
        }
        Ok(options)
    }

    /// Returns the memory of a task with this many CPUs.
    pub(crate) fn mem(&self, cpus: Option<&str>) -> Option<String> {
        let count = Self::whole_cpus(cpus.filter(|_| self.is_mem_per_cpu));
        Some(format!("{}Ki", self.mem_kib?.saturating_mul(count)))
    }

    /// Rounds a request up, because Slurm has only whole CPUs.
    pub(crate) fn whole_cpus(cpus: Option<&str>) -> u64 {
        let amount = cpus.and_then(|it| it.parse::<Milli>().ok());
        amount.map_or(1, |it| it.ceil().max(1))
    }

    /// Applies one option, or returns why it has no effect.
    fn set(&mut self, option: &str, value: &str) -> Result<Option<&'static str>, &'static str> {
        let count = |text: &str| text.parse::<u32>().ok().map(|it| it.to_string());
        let gpus = "expected a number of GPUs without a type, e.g. --gpus=1 or --gres=gpu:1";
        match option {
            "-J" | "--job-name" => self.name = Some(value.to_owned()),
            "-a" | "--array" => self.array = Some(value.to_owned()),
            "-D" | "--chdir" => self.workdir = Some(value.to_owned()),
            "-t" | "--time" => {
                let limit = time_limit(value).ok_or("expected e.g. 90, 01:30:00 or 2-00:00:00")?;
                self.time = (limit.ms() > 0).then_some(limit);
            }
            "-c" | "--cpus-per-task" => self.cpus = Some(count(value).ok_or("expected a number")?),
            "--mem" | "--mem-per-cpu" => {
                self.mem_kib = Some(size_kib(value).ok_or("expected e.g. 500M or 4G")?);
                self.is_mem_per_cpu = option == "--mem-per-cpu";
            }
            "--gres" if value == "gpu" => self.gpus = count("1"),
            "-G" | "--gpus" | "--gpus-per-node" | "--gpus-per-task" | "--gres" => {
                self.gpus = Some(count(value.trim_start_matches("gpu:")).ok_or(gpus)?);
            }
            "-N" | "--nodes" | "-n" | "--ntasks" | "--ntasks-per-node" if value == "1" => {}
            "-N" | "--nodes" | "-n" | "--ntasks" | "--ntasks-per-node" => {
                return Err("a script is one task; use --cpus-per-task, --array or a TaskGroup");
            }
            "-d" | "--dependency" => return Err("remove it, and use the flag --after NAME"),
            "-b" | "--begin" | "-H" | "--hold" => {
                return Err("the start cannot be delayed; remove it");
            }
            "-o" | "--output" | "-e" | "--error" => {
                return Ok(Some("`stoa logs` shows the output"));
            }
            "-p" | "--partition" | "-A" | "--account" | "-q" | "--qos" => {
                return Ok(Some("the namespace or --framework selects the pool"));
            }
            _ => return Ok(Some("`stoa run` has no such option")),
        }
        Ok(None)
    }
}

/// Splits a line at white space outside quotes, up to a comment.
fn words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut word = String::new();
    let mut quote = None;
    for c in line.chars() {
        match (quote, c) {
            (None, '#') => break,
            (None, '"' | '\'') => quote = Some(c),
            (None, ' ' | '\t') => words.push(std::mem::take(&mut word)),
            (Some(open), _) if open == c => quote = None,
            _ => word.push(c),
        }
    }
    words.push(word);
    words.retain(|word| !word.is_empty());
    words
}

/// Returns each option with its value, from `--time=5`, `--time 5`, `-t5` or `-t 5`.
fn pairs(words: &[String]) -> Vec<(&str, &str)> {
    let mut pairs = Vec::new();
    let mut words = words.iter().map(String::as_str).peekable();
    while let Some(word) = words.next() {
        let joined = match word.starts_with('-') && !word.starts_with("--") {
            true => word
                .split_at_checked(2)
                .filter(|(_, value)| !value.is_empty()),
            false => word.split_once('='),
        };
        let separate = || {
            (
                word,
                words.next_if(|it| !it.starts_with('-')).unwrap_or_default(),
            )
        };
        pairs.push(joined.unwrap_or_else(separate));
    }
    pairs
}

/// Parses a time as sbatch(1) does, for which no notation is ambiguous. Zero is no limit.
fn time_limit(text: &str) -> Option<Span> {
    let complete = match (text.contains('-'), text.matches(':').count()) {
        _ if ["unlimited", "infinite"].contains(&text.to_lowercase().as_str()) => "0s".to_owned(),
        (false, 0) => format!("{text}m"),
        (false, 1) => format!("{}s", text.replace(':', "m")),
        (true, 0) => format!("{text}:00"),
        _ => text.to_owned(),
    };
    complete.parse().ok()
}

/// Parses a size, whose default unit is MiB. Slurm's 0, all of a host's memory, has no counterpart.
fn size_kib(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let unit: u64 = match text[number.len()..].to_uppercase().as_str() {
        "K" | "KB" => 1,
        "" | "M" | "MB" => 1 << 10,
        "G" | "GB" => 1 << 20,
        "T" | "TB" => 1 << 30,
        _ => return None,
    };
    unit.checked_mul(number.parse().ok()?)
        .filter(|kib| *kib > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_honoured_or_named() {
        let script = "#!/bin/sh\n#SBATCH -J 'a b' -c4 --time 90 # --hold\n\n##SBATCH -N 2\n\
            #SBATCH --mem-per-cpu=1g --exclusive --gres=gpu:2 -N 1\necho $SLURM_JOB_ID\n#SBATCH -t 5";
        let options = SbatchOptions::parse(script).unwrap();
        assert_eq!(options.name.as_deref(), Some("a b"));
        assert_eq!(options.time, Some(Span::from_secs(5_400)));
        assert_eq!(options.mem(options.cpus.as_deref()).unwrap(), "4194304Ki");
        assert_eq!(options.gpus.as_deref(), Some("2"));
        let expected = [
            "line 5: #SBATCH --exclusive has no effect: `stoa run` has no such option",
            "line 7: #SBATCH -t has no effect: it follows the first command",
            "Stoa does not set the variable SLURM_JOB_ID",
        ];
        assert_eq!(options.warnings, expected);
    }

    #[test]
    fn options_without_which_the_work_would_be_wrong_are_refused() {
        for option in [
            "-N 2",
            "-d afterok:1",
            "--hold",
            "--mem=0",
            "-t soon",
            "--gres=gpu:a100:1",
        ] {
            let error = SbatchOptions::parse(&format!("#SBATCH {option}")).unwrap_err();
            assert!(error.starts_with("line 1: #SBATCH -"), "{error}");
        }
    }

    #[test]
    fn times_mean_what_they_mean_in_slurm() {
        for (text, expected) in [
            ("90:30", "1h30m30s"),
            ("2-12", "2d12h"),
            ("0-1:05", "1h5m"),
            ("1:00:00", "1h"),
        ] {
            assert_eq!(time_limit(text).unwrap().to_string(), expected);
        }
    }
}
