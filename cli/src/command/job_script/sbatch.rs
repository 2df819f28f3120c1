//! The `#SBATCH` lines of a script. Each option is honoured with Slurm's meaning, or named in a warning
//! if it cannot change what the script computes. Everything else is an error.

use super::values::words;
use crate::exit::{CliError, CliResult};
use crate::slurm::options::OptionTable;

/// The options that go into the stored script, and so change with it in a rerun.
const OF_SCRIPT: &str = "error/e= ignore-pbs no-requeue open-mode= output/o= requeue signal=";

/// The options that shape the task. `allocation.rs` honours them, or refuses those of their values that it cannot.
const OF_TASK: &str = "array/a= begin/b= chdir/D= cpus-per-gpu= cpus-per-task/c= dependency/d= exclusive? export= gpus/G= \
    gpus-per-node= gpus-per-task= gres= input/i= job-name/J= mem= mem-per-cpu= mem-per-gpu= nodes/N= ntasks/n= \
    ntasks-per-node= tasks-per-node= time/t=";

/// The options that say where and when a site runs a job, or whom it tells and bills.
const WITHOUT_EFFECT: &str = "account/A= acctg-freq= batch= cluster= cluster-constraint= clusters/M= comment= constraint/C= \
    contiguous core-spec/S= cores-per-socket= cpu-freq= delay-boot= distribution/m= exclude/x= extra= extra-node-info/B= \
    gpu-freq= gres-flags= hint= kill-on-invalid-dep= licenses/L= mail-type= mail-user= mcs-label= mem-bind= \
    network= nice? no-kill/k? nodelist/w= ntasks-per-core= oversubscribe/s parsable partition/p= power= prefer= priority= \
    profile= qos/q= quiet/Q reboot reservation= sockets-per-node= spread-job switches= thread-spec= threads-per-core= \
    time-min= tmp= use-min-nodes verbose/v wait/W wait-all-nodes= wckey=";

/// The options without which a script would do something else.
const UNSUPPORTED: &str = "bb= bbf= container= context= deadline= export-file= get-user-env? gid= gpu-bind= gpus-per-socket= \
    help/h hold/H mincpus= nodefile/F= ntasks-per-gpu= ntasks-per-socket= ntasks-per-tres= overcommit/O propagate? test-only \
    uid= usage version/V wrap=";

/// The variables that `sbatch` takes as options, after `SBATCH_`. Those of [`WITHOUT_EFFECT`] are left out.
const OF_VARIABLES: &str = "ARRAY_INX=array CONTAINER=container CPUS_PER_GPU=cpus-per-gpu ERROR=error EXCLUSIVE=exclusive \
    EXPORT=export GET_USER_ENV=get-user-env GPU_BIND=gpu-bind GPUS=gpus GPUS_PER_NODE=gpus-per-node GPUS_PER_TASK=gpus-per-task \
    GRES=gres INPUT=input JOB_NAME=job-name MEM_PER_CPU=mem-per-cpu MEM_PER_GPU=mem-per-gpu MEM_PER_NODE=mem \
    NO_REQUEUE=no-requeue OPEN_MODE=open-mode OUTPUT=output OVERCOMMIT=overcommit REQUEUE=requeue SIGNAL=signal TIMELIMIT=time";

/// The lines for other schedulers that `sbatch` translates.
const OTHER_PREFIXES: [&str; 3] = ["#PBS ", "#BSUB ", "#SLURM "];

const OPTIONS: OptionTable = OptionTable(&[OF_SCRIPT, OF_TASK, WITHOUT_EFFECT, UNSUPPORTED]);

/// The options of a script's lines, in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct SbatchLines {
    options: Vec<SbatchOption>,
    /// The number of the first line that follows a command.
    late_line: Option<usize>,
}

#[derive(Clone, Debug)]
struct SbatchOption {
    origin: OptionOrigin,
    name: &'static str,
    value: String,
}

#[derive(Clone, Copy, Debug)]
enum OptionOrigin {
    Line(usize),
    /// The variable's name, after `SBATCH_`.
    Variable(&'static str),
}

impl SbatchLines {
    pub(crate) fn parse(script: &str) -> CliResult<Self> {
        let mut lines = Self::default();
        let mut is_header = true;
        let mut other_line = None;
        for (number, line) in (1..).zip(script.lines()) {
            is_header &= line.trim().is_empty() || line.trim_start().starts_with('#');
            if is_header && OTHER_PREFIXES.iter().any(|prefix| line.starts_with(prefix)) {
                other_line.get_or_insert(number);
            }
            let Some((indent, rest)) = line
                .split_once("#SBATCH")
                .filter(|(indent, _)| indent.trim().is_empty())
            else {
                continue;
            };
            if !is_header {
                lines.late_line.get_or_insert(number);
                continue;
            }
            let refuse =
                |problem: String| CliError::usage(format!("line {number}: #SBATCH: {problem}"));
            if !indent.is_empty() {
                return Err(refuse(
                    "Slurm ignores an indented line; remove the line or its indentation".to_owned(),
                ));
            }
            let words = words(rest).ok_or_else(|| refuse("a quote is not closed".to_owned()))?;
            let (options, stray) = OPTIONS
                .parse(&words)
                .map_err(|error| refuse(error.to_string()))?;
            if let Some(word) = stray.first() {
                return Err(refuse(stray_word(word)));
            }
            for (name, value) in options {
                if OptionTable(&[UNSUPPORTED]).contains(name) {
                    return Err(refuse(format!("Stoa cannot honour --{name}; remove it")));
                }
                let name = if name == "tasks-per-node" {
                    "ntasks-per-node"
                } else {
                    name
                };
                lines.options.push(SbatchOption {
                    origin: OptionOrigin::Line(number),
                    name,
                    value,
                });
            }
        }
        if let Some(number) = other_line
            && lines.text("ignore-pbs").is_none()
        {
            return Err(CliError::usage(format!(
                "line {number}: Slurm reads this line too, and Stoa does not; write it as #SBATCH, or add #SBATCH --ignore-pbs"
            )));
        }
        Ok(lines)
    }

    /// Adds the options of variables such as `SBATCH_TIMELIMIT`. As in Slurm, they override the lines.
    pub(super) fn add_variables(&mut self, value_of: impl Fn(&str) -> Option<String>) -> CliResult {
        let pairs = OF_VARIABLES.split_whitespace();
        for (variable, name) in pairs.filter_map(|pair| pair.split_once('=')) {
            let Some(value) = value_of(&format!("SBATCH_{variable}")) else {
                continue;
            };
            let option = SbatchOption {
                origin: OptionOrigin::Variable(variable),
                name,
                value,
            };
            if OptionTable(&[UNSUPPORTED]).contains(name) {
                return Err(option.error("Stoa cannot honour it; unset it"));
            }
            self.options.push(option);
        }
        Ok(())
    }

    pub(super) fn warnings(&self) -> impl Iterator<Item = String> {
        let ignored = self
            .options
            .iter()
            .filter(|option| OptionTable(&[WITHOUT_EFFECT]).contains(option.name));
        let ignored = ignored.map(|option| {
            let reason = match option.name {
                "partition" | "account" | "qos" => "the namespace or --framework selects the pool",
                _ => "`stoa run` has no such option",
            };
            format!("{} has no effect: {reason}", option.place())
        });
        ignored.chain(self.late_line.map(|line| {
            format!("line {line}: #SBATCH has no effect: it follows the first command")
        }))
    }

    /// Removes the options that a flag replaces, and with them their errors.
    pub(crate) fn remove(&mut self, names: &[&str]) {
        self.options.retain(|option| !names.contains(&option.name));
    }

    /// Returns the last value of an option.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        self.options
            .iter()
            .rfind(|option| option.name == name)
            .map(|option| option.value.as_str())
    }

    /// Returns the last value of an option. As in Slurm, an invalid earlier one is an error too.
    pub(crate) fn value<'a, T>(
        &'a self,
        name: &str,
        parse: impl Fn(&'a str) -> Option<T>,
        expected: &str,
    ) -> CliResult<Option<T>> {
        let mut last = None;
        for option in self.options.iter().filter(|option| option.name == name) {
            last = Some(
                parse(&option.value)
                    .ok_or_else(|| option.error(&format!("expected {expected}")))?,
            );
        }
        Ok(last)
    }

    /// Returns the name of the last of these options.
    pub(super) fn last_of(&self, names: &[&str]) -> Option<&'static str> {
        self.options
            .iter()
            .rev()
            .map(|option| option.name)
            .find(|name| names.contains(name))
    }

    /// Returns an error that names the option's last line.
    pub(crate) fn error(&self, name: &str, problem: &str) -> CliError {
        let option = self.options.iter().rfind(|option| option.name == name);
        option.map_or_else(|| CliError::usage(problem), |option| option.error(problem))
    }

    /// Returns an option that shapes the task, and has another value in the lines of `other`.
    pub(crate) fn task_difference(&self, other: &Self) -> Option<&'static str> {
        let names = self
            .options
            .iter()
            .chain(&other.options)
            .map(|option| option.name);
        let mut of_task = names.filter(|name| OptionTable(&[OF_TASK]).contains(name));
        of_task.find(|name| self.text_of_line(name) != other.text_of_line(name))
    }

    fn text_of_line(&self, name: &str) -> Option<&str> {
        self.options
            .iter()
            .rfind(|option| option.name == name && matches!(option.origin, OptionOrigin::Line(_)))
            .map(|option| option.value.as_str())
    }
}

impl SbatchOption {
    fn error(&self, problem: &str) -> CliError {
        CliError::usage(format!("{}: {problem}", self.place()))
    }

    fn place(&self) -> String {
        match self.origin {
            OptionOrigin::Line(number) => format!("line {number}: #SBATCH --{}", self.name),
            OptionOrigin::Variable(name) => format!("the variable SBATCH_{name}"),
        }
    }
}

fn stray_word(word: &str) -> String {
    if word == "hetjob" {
        return "a script is one job; use a TaskGroup".to_owned();
    }
    // Word processors and web pages replace hyphens and spaces by characters that look like them.
    match word.chars().find(|c| !c.is_ascii()) {
        Some(c) => format!(
            "{word:?} is no option; it has the character U+{:04X}, so type the line again",
            u32::from(c)
        ),
        None => format!("{word:?} is no option; put a value with spaces in quotes"),
    }
}
