//! `ScriptNeeds`: the variables and programs that a script expects from its surroundings.

use std::collections::{BTreeMap, BTreeSet};

use super::shell::{self, EXPANSION, ReferenceForm, ShellWord, SimpleCommand, is_name_char};
use super::variables::OF_ARRAY;

/// Words after which a command's program is still to come.
const PREFIXES: &str = "! { if then elif else while until do time exec nohup env";

/// Commands that print their arguments, and the usual names of functions that do.
const PRINTERS: &str = "echo printf logger : log info warn debug msg die";

/// Programs that run one of their arguments.
const WRAPPERS: &str = "timeout xargs parallel nice stdbuf command time";

/// Commands that assign the variables that they name.
const ASSIGNERS: &str = "read for foreach select getopts mapfile readarray local set setenv unset";

/// Commands whose arguments may be assignments.
const DECLARERS: &str = "export local declare typeset readonly let set";

/// Bounds the recursion into `eval`, `trap` and `sh -c`, and the inputs followed for one variable.
const FOLLOWED_MAX: usize = 8;

#[derive(Debug, Default)]
pub(super) struct ScriptNeeds {
    /// The references to variables that the script has neither assigned nor tested.
    pub(super) variables: Vec<VariableUse>,
    pub(super) calls: Vec<ProgramCall>,
    /// Programs that the script defines as functions, or looks up before it calls them.
    pub(super) optional_programs: BTreeSet<String>,
}

#[derive(Clone, Debug)]
pub(super) struct VariableUse {
    pub(super) line: usize,
    pub(super) name: String,
    /// False if the value is only printed or compared.
    pub(super) is_needed: bool,
    /// The variable whose default it is.
    pub(super) fallback_for: Option<String>,
    pub(super) loaded: LoadedFiles,
    /// In a function, a trap or a loop, an assignment further down may run first.
    is_deferred: bool,
}

#[derive(Debug)]
pub(super) struct ProgramCall {
    pub(super) line: usize,
    pub(super) program: String,
    pub(super) argument: String,
    pub(super) is_captured: bool,
    pub(super) loaded: LoadedFiles,
}

/// What has run before a line, and may have set variables that the script does not show.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LoadedFiles {
    #[default]
    None,
    /// A module or a virtual environment, which sets the variables of its own software.
    Software,
    Any,
}

#[derive(Default)]
struct NeedsScan {
    needs: ScriptNeeds,
    /// The variables that are assigned or tested so far.
    known: BTreeMap<String, AssignedValue>,
    /// The last line that assigns or tests each variable.
    last_lines: BTreeMap<String, usize>,
    loaded: LoadedFiles,
    open_blocks: usize,
}

/// The outside variables in a value. They are needed when the value is.
#[derive(Default)]
struct AssignedValue {
    inputs: Vec<VariableUse>,
    /// With other text in the value, a default or a test does not notice an empty input.
    has_text: bool,
}

impl ScriptNeeds {
    pub(super) fn of_shell(text: &str, loaded: LoadedFiles) -> Self {
        let mut scan = NeedsScan {
            loaded,
            ..NeedsScan::default()
        };
        scan.script(text, 1, 0);

        let is_set_later = |used: &VariableUse| scan.last_lines.get(&used.name) > Some(&used.line);
        scan.needs
            .variables
            .retain(|used| !(used.is_deferred && is_set_later(used)));
        scan.needs
    }

    /// For other languages, only the usual lookups without a default count as needs.
    pub(super) fn of_other_language(text: &str) -> Self {
        let mut needs = Self::default();
        let mut handled = BTreeSet::new();
        for (line, code) in (1..).zip(text.lines()) {
            let code = code
                .split('#')
                .next()
                .unwrap_or_default()
                .replace('\'', "\"");
            let names = Vec::from_iter(code.split(|c| !is_name_char(c)));
            let has = |list: &str| names.iter().any(|name| is_in(list, name));
            let is_printed = has("print println cat message say");
            if !is_printed && has("system run call check_call Popen") && has("srun") {
                needs.calls.push(ProgramCall {
                    line,
                    program: "srun".to_owned(),
                    argument: String::new(),
                    is_captured: false,
                    loaded: LoadedFiles::None,
                });
            }
            for name in BTreeSet::from_iter(names.iter().filter(|name| name.starts_with("SLURM_")))
            {
                // Python and Julia raise an error for a missing key. R and Perl go on.
                let lookups = [
                    format!("Sys.getenv(\"{name}\")"),
                    format!("$ENV{{{name}}}"),
                    format!("$ENV{{\"{name}\"}}"),
                ];
                let is_lookup = lookups.iter().any(|lookup| code.contains(lookup));
                let has_default =
                    code.contains("||") || code.contains("//") || code.contains("} =");
                let next_line = text.lines().nth(line).unwrap_or_default();
                if has_default
                    || has("if ifelse unless setenv")
                    || next_line.trim().starts_with("if")
                {
                    handled.insert((*name).to_owned());
                }
                needs.variables.push(VariableUse {
                    line,
                    name: (*name).to_owned(),
                    is_needed: is_lookup && !is_printed && !handled.contains(*name),
                    fallback_for: None,
                    loaded: LoadedFiles::None,
                    is_deferred: false,
                });
            }
        }
        needs
    }
}

impl NeedsScan {
    fn script(&mut self, text: &str, line: usize, depth: usize) {
        let commands = shell::commands(text, line);
        for (index, command) in commands.iter().enumerate() {
            if command.is_label {
                self.add_optional_programs(&command.words);
                continue;
            }
            let reader = commands.get(index + 1).and_then(|next| next.words.first());
            let is_read =
                command.is_piped && reader.is_none_or(|word| !is_in("tee logger mail", &word.text));
            let is_shown = !(is_read || command.is_captured || command.writes_file);
            self.command(command, is_shown, depth);
        }
    }

    fn command(&mut self, command: &SimpleCommand, is_shown: bool, depth: usize) {
        let start = command
            .words
            .iter()
            .take_while(|word| is_in(PREFIXES, &word.text) || assignment(word).is_some());
        let (prefixes, words) = command.words.split_at(start.count());
        let program = words.first().map_or("", |word| base_name(&word.text));
        for word in prefixes {
            self.open_blocks += usize::from(is_in("{ do", &word.text));
            self.assign(word, !words.is_empty());
        }
        for file in &command.files {
            self.read(file, true);
        }
        for document in &command.input {
            self.read(document, !(is_shown && is_in("cat :", program)));
        }

        let has = |text: &str| words.iter().any(|word| word.text == text);
        let assigns = is_in(ASSIGNERS, program) || program == "printf" && has("-v");
        let prints = is_shown && !assigns && is_in(PRINTERS, program);
        let is_test =
            is_in("[ [[ test case", program) || program.starts_with("((") && !prefixes.is_empty();
        for word in words {
            if is_test {
                self.test(word, has("-v"));
            } else if is_in(DECLARERS, program) && assignment(word).is_some() {
                self.assign(word, program == "export");
            } else {
                self.read(word, !prints);
                if assigns {
                    self.define(&word.text, word.line, AssignedValue::default());
                }
            }
        }

        if is_in("which type hash function", program) || program == "command" && has("-v") {
            self.open_blocks += usize::from(has("{"));
            self.add_optional_programs(words);
        } else if is_in("} done", program) {
            self.open_blocks = self.open_blocks.saturating_sub(1);
        } else {
            self.call(program, words, command.is_captured);
        }
        let runs_text = is_in("trap eval", program) || is_in("sh bash", program) && has("-c");
        if runs_text && depth < FOLLOWED_MAX {
            let outer_blocks = self.open_blocks;
            self.open_blocks += 1;
            for word in &words[1..] {
                self.script(&word.text, word.line, depth + 1);
            }
            self.open_blocks = outer_blocks;
        }
    }

    fn call(&mut self, program: &str, words: &[ShellWord], is_captured: bool) {
        let argument = words.get(1).map_or("", |word| word.text.as_str());
        // After a prefix such as `time`, its option comes first.
        let is_wrapper = is_in(WRAPPERS, program) || program.starts_with('-');
        for word in words.iter().take(if is_wrapper { words.len() } else { 1 }) {
            self.add_call(word.line, &format!("{} {argument}", word.text), is_captured);
        }

        let loaded = match program {
            "source" | "." if is_in("activate conda.sh", base_name(argument)) => {
                LoadedFiles::Software
            }
            "source" | "." | "eval" => LoadedFiles::Any,
            "module" | "ml" | "conda" | "mamba" | "micromamba" | "spack" => LoadedFiles::Software,
            _ => LoadedFiles::None,
        };
        self.loaded = self.loaded.max(loaded);
    }

    fn add_call(&mut self, line: usize, text: &str, is_captured: bool) {
        let mut words = text.split_whitespace();
        self.needs.calls.push(ProgramCall {
            line,
            program: base_name(words.next().unwrap_or_default()).to_owned(),
            argument: words.next().unwrap_or_default().to_owned(),
            is_captured,
            loaded: self.loaded,
        });
    }

    fn add_optional_programs(&mut self, words: &[ShellWord]) {
        self.needs
            .optional_programs
            .extend(words.iter().map(|word| word.text.clone()));
    }

    fn assign(&mut self, word: &ShellWord, is_exported: bool) {
        let Some((name, value)) = assignment(word) else {
            return;
        };
        // A launcher is often kept in a variable.
        if value.split([' ', '(', ')']).find(|part| !part.is_empty()) == Some("srun") {
            self.add_call(word.line, "srun", false);
        }

        let mut inputs = self.inputs(word);
        // A list such as LD_LIBRARY_PATH or CFLAGS may be extended from nothing.
        if value.contains([':', ' ']) {
            inputs.retain(|input| input.name != name && input.name != "HOME");
        }
        self.record(&inputs, is_exported);
        inputs.truncate(FOLLOWED_MAX);
        let has_text = value != EXPANSION;
        self.define(name, word.line, AssignedValue { inputs, has_text });
    }

    /// A script that tests a variable is trusted to handle its absence.
    fn test(&mut self, word: &ShellWord, takes_names: bool) {
        self.read(word, false);
        if takes_names {
            self.define(&word.text, word.line, AssignedValue::default());
        }
        // A path exists even if the variable in it is empty.
        if word.text.contains('/') {
            return;
        }
        for reference in &word.references {
            if self
                .known
                .get(&reference.name)
                .is_none_or(|value| !value.has_text)
            {
                self.define(&reference.name, word.line, AssignedValue::default());
            }
            // An array's variables are set together.
            if OF_ARRAY.contains(&reference.name.as_str()) {
                for name in OF_ARRAY {
                    self.define(name, word.line, AssignedValue::default());
                }
            }
        }
    }

    fn read(&mut self, word: &ShellWord, is_needed: bool) {
        let inputs = self.inputs(word);
        self.record(&inputs, is_needed);
    }

    fn record(&mut self, inputs: &[VariableUse], is_needed: bool) {
        self.needs
            .variables
            .extend(inputs.iter().map(|input| VariableUse {
                is_needed: is_needed && input.is_needed,
                ..input.clone()
            }));
    }

    fn define(&mut self, name: &str, line: usize, value: AssignedValue) {
        self.known.insert(name.to_owned(), value);
        self.last_lines.insert(name.to_owned(), line);
    }

    /// Returns the outside variables that reach a word, directly or through assignments.
    fn inputs(&mut self, word: &ShellWord) -> Vec<VariableUse> {
        let mut inputs = Vec::new();
        for reference in &word.references {
            let assigned = self.known.get(&reference.name);
            let fallback_for = match &reference.form {
                _ if assigned.is_some_and(|value| value.has_text) => None,
                ReferenceForm::Plain => None,
                ReferenceForm::FallbackFor(other) if !self.known.contains_key(other) => {
                    Some(other.clone())
                }
                ReferenceForm::FallbackFor(_) | ReferenceForm::Optional => continue,
                ReferenceForm::Ensured => {
                    self.define(&reference.name, reference.line, AssignedValue::default());
                    continue;
                }
            };
            if let Some(value) = assigned {
                inputs.extend(value.inputs.iter().cloned());
                continue;
            }
            // A script can do without its user's settings and caches.
            let is_dotfile =
                reference.name == "HOME" && word.text.contains(&format!("{EXPANSION}/."));
            inputs.push(VariableUse {
                line: reference.line,
                name: reference.name.clone(),
                is_needed: !is_dotfile,
                fallback_for,
                loaded: self.loaded,
                is_deferred: self.open_blocks > 0,
            });
        }
        inputs
    }
}

/// Returns the name and the value of `NAME=VALUE`, `NAME+=VALUE` or `NAME[KEY]=VALUE`.
fn assignment(word: &ShellWord) -> Option<(&str, &str)> {
    let (target, value) = word.text.split_once('=')?;
    let name = target.split(['+', '[']).next()?;
    (!name.is_empty() && name.chars().all(is_name_char)).then_some((name, value))
}

pub(super) fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Whether a list that is separated by white space has this word.
pub(super) fn is_in(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|entry| entry == word)
}
