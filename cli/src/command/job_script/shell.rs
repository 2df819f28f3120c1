//! Splits a shell script into simple commands, and finds the variables that each word expands.
//!
//! It knows quotes, comments, substitutions and here-documents, but no control flow. It accepts any
//! text, because only the script's shell can judge the syntax.

use std::mem::take;

/// Stands for an expansion in the text of a word. A script has no NUL.
pub(super) const EXPANSION: &str = "\0";

/// Deeper substitutions are read as text, which bounds the stack.
const DEPTH_MAX: usize = 32;

#[derive(Debug, Default)]
pub(super) struct SimpleCommand {
    pub(super) words: Vec<ShellWord>,
    /// The files of its redirections.
    pub(super) files: Vec<ShellWord>,
    /// Its here-documents.
    pub(super) input: Vec<ShellWord>,
    /// Whether `>` sends its output to a file. `>>` is taken for a log.
    pub(super) writes_file: bool,
    pub(super) is_piped: bool,
    /// Whether it is a part of a command substitution.
    pub(super) is_captured: bool,
    /// Whether it is a function's name or a pattern of `case`.
    pub(super) is_label: bool,
}

#[derive(Debug, Default)]
pub(super) struct ShellWord {
    pub(super) line: usize,
    /// The word without quotes, and with [`EXPANSION`] for each expansion.
    pub(super) text: String,
    pub(super) references: Vec<VariableReference>,
}

#[derive(Debug)]
pub(super) struct VariableReference {
    pub(super) line: usize,
    pub(super) name: String,
    pub(super) form: ReferenceForm,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum ReferenceForm {
    Plain,
    /// `${NAME:-default}` or `${NAME:+text}`, which says nothing about other references.
    Optional,
    /// `${NAME:=default}` or `${NAME:?message}`, after which the variable has a value.
    Ensured,
    /// It is in the default of this other variable.
    FallbackFor(String),
}

/// Returns the commands, each after those that it substitutes. `line` is the number of the first line.
pub(super) fn commands(text: &str, line: usize) -> Vec<SimpleCommand> {
    let mut lexer = ShellLexer {
        rest: text,
        line,
        depth: 0,
        commands: Vec::new(),
    };
    lexer.list(None);
    lexer.commands
}

pub(super) const fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

struct ShellLexer<'a> {
    rest: &'a str,
    line: usize,
    depth: usize,
    commands: Vec<SimpleCommand>,
}

/// A here-document whose body starts on the next line.
struct HereDocument {
    delimiter: String,
    is_quoted: bool,
    command: Option<usize>,
}

impl<'a> ShellLexer<'a> {
    /// Reads commands up to the character that ends their substitution.
    fn list(&mut self, end: Option<char>) {
        let mut command = SimpleCommand::default();
        let mut documents = Vec::new();
        let mut subshells = 0_usize;
        let mut is_in_test = false;
        while let Some(c) = self.rest.chars().next() {
            if Some(c) == end && subshells == 0 {
                self.advance();
                break;
            }
            match c {
                _ if self.eat("\\\n") || self.eat(" ") || self.eat("\t") => {}
                '#' => _ = self.take_while(|c| c != '\n'),
                '&' | '|' | '(' | ')' | '<' | '>' | '\n' if is_in_test => _ = self.advance(),
                '(' if self.rest.starts_with("((") => {
                    let mut word = self.new_word("((");
                    self.arithmetic(&mut word, '(', ')');
                    command.words.push(word);
                }
                '(' if self.eat("()") => {
                    command.is_label = true;
                    self.finish(&mut command, &mut documents);
                }
                '<' | '>' => self.redirection(&mut command, &mut documents, end),
                '&' if self.rest.starts_with("&>") => _ = self.advance(),
                ';' | '&' | '|' | '(' | ')' | '\n' => {
                    self.advance();
                    command.is_piped = c == '|' && !self.eat("|");
                    command.is_label = c == ')' && subshells == 0 && command.words.len() == 1;
                    self.finish(&mut command, &mut documents);
                    match c {
                        '(' => subshells += 1,
                        ')' => subshells = subshells.saturating_sub(1),
                        '\n' => self.here_documents(take(&mut documents)),
                        _ => {}
                    }
                }
                _ => {
                    let is_quoted = matches!(c, '"' | '\'' | '\\');
                    let word = self.word(end.filter(|end| *end != c));
                    is_in_test = word.text == "[[" && !is_quoted || is_in_test && word.text != "]]";
                    command.words.push(word);
                }
            }
        }
        self.finish(&mut command, &mut documents);
    }

    fn finish(&mut self, command: &mut SimpleCommand, documents: &mut [HereDocument]) {
        for document in documents {
            document.command.get_or_insert(self.commands.len());
        }
        if command.is_label {
            // In the pattern `a|b)`, what looked like a pipe separates alternatives.
            let earlier = self.commands.iter_mut().rev();
            for alternative in
                earlier.take_while(|earlier| earlier.is_piped && earlier.words.len() == 1)
            {
                alternative.is_label = true;
            }
        }
        command.is_captured = self.depth > 0;
        self.commands.push(take(command));
    }

    fn redirection(
        &mut self,
        command: &mut SimpleCommand,
        documents: &mut Vec<HereDocument>,
        end: Option<char>,
    ) {
        let operator = self.take_while(|c| "<>&|-".contains(c));
        self.take_while(|c| c == ' ' || c == '\t');
        let is_quoted = self.rest.starts_with(['\'', '"', '\\']);
        let word = self.word(end);
        if ["<<", "<<-"].contains(&operator) {
            documents.push(HereDocument {
                delimiter: word.text,
                is_quoted,
                command: None,
            });
        } else {
            command.writes_file |= operator == ">" && !word.text.starts_with("/dev/");
            command.files.push(word);
        }
    }

    fn here_documents(&mut self, documents: Vec<HereDocument>) {
        for document in documents {
            let mut word = self.new_word("");
            let lines = self.rest.split_inclusive('\n');
            let body = lines.take_while(|line| line.trim() != document.delimiter);
            let (body, after) = self.rest.split_at(body.map(str::len).sum());

            self.rest = body;
            while let Some(c) = self.advance() {
                if !document.is_quoted {
                    self.expand(c, &mut word);
                }
            }
            self.rest = after;
            self.take_while(|c| c != '\n');
            self.eat("\n");
            if let Some(index) = document.command {
                self.commands[index].input.push(word);
            }
        }
    }

    fn word(&mut self, end: Option<char>) -> ShellWord {
        let mut word = self.new_word("");
        let mut is_in_array = false;
        while let Some(c) = self.rest.chars().next() {
            is_in_array |= c == '(' && word.text.ends_with('=');
            if !is_in_array && (" \t\n;&|()<>".contains(c) || Some(c) == end) {
                break;
            }
            is_in_array &= c != ')';
            self.advance();

            let is_start = word.text.is_empty() || word.text.ends_with('=');
            match c {
                '#' if is_in_array && word.text.ends_with([' ', '\t', '\n']) => {
                    self.take_while(|c| c != '\n');
                }
                '~' if is_start && self.rest.starts_with(['/', '\n']) => {
                    word.text += EXPANSION;
                    self.refer(&mut word, "HOME", ReferenceForm::Plain);
                }
                '\'' => {
                    word.text += self.take_while(|c| c != '\'');
                    self.advance();
                }
                '$' if self.eat("'") => {
                    while let Some(c) = self.advance().filter(|c| *c != '\'') {
                        word.text
                            .extend(if c == '\\' { self.advance() } else { Some(c) });
                    }
                }
                '"' => self.expand_until('"', &mut word),
                _ => self.expand(c, &mut word),
            }
        }
        word
    }

    fn expand_until(&mut self, end: char, word: &mut ShellWord) {
        while let Some(c) = self.advance().filter(|c| *c != end) {
            self.expand(c, word);
        }
    }

    /// Adds the character that was just read to a word, or the expansion that it starts.
    fn expand(&mut self, c: char, word: &mut ShellWord) {
        match c {
            '\\' => word.text.extend(self.advance().filter(|c| *c != '\n')),
            '$' | '`' if self.depth < DEPTH_MAX => {
                let length = word.text.len();
                self.depth += 1;
                if c == '`' {
                    self.list(Some('`'));
                } else {
                    self.after_dollar(word);
                }
                self.depth -= 1;
                word.text.truncate(length);
                word.text += EXPANSION;
            }
            _ => word.text.push(c),
        }
    }

    fn after_dollar(&mut self, word: &mut ShellWord) {
        if self.rest.starts_with("((") {
            self.arithmetic(word, '(', ')');
        } else if self.rest.starts_with('[') {
            self.arithmetic(word, '[', ']');
        } else if self.eat("(") {
            self.list(Some(')'));
        } else if self.eat("{") {
            self.braces(word);
        } else if !self.eat("$") {
            // `$?NAME` is csh's test for a variable.
            let form = if self.eat("?") {
                ReferenceForm::Ensured
            } else {
                ReferenceForm::Plain
            };
            let name = self.take_while(is_name_char);
            self.refer(word, name, form);
        }
    }

    fn braces(&mut self, word: &mut ShellWord) {
        let name = self.take_while(is_name_char);
        if self.rest.starts_with('[') {
            self.arithmetic(word, '[', ']');
        }
        self.eat(":");
        let operator = self.rest.chars().next();
        let form = match operator {
            Some('-' | '+') => ReferenceForm::Optional,
            Some('=' | '?') => ReferenceForm::Ensured,
            _ => ReferenceForm::Plain,
        };

        let first_inner = word.references.len();
        self.expand_until('}', word);
        for inner in &mut word.references[first_inner..] {
            match operator {
                Some('+' | '?') => inner.form = ReferenceForm::Optional,
                Some('-' | '=') if inner.form == ReferenceForm::Plain => {
                    inner.form = ReferenceForm::FallbackFor(name.to_owned());
                }
                _ => {}
            }
        }
        self.refer(word, name, form);
    }

    /// Reads an expression in brackets, in which a name needs no `$`.
    fn arithmetic(&mut self, word: &mut ShellWord, open: char, close: char) {
        let mut level = 0;
        while let Some(c) = self.advance() {
            level += i32::from(c == open) - i32::from(c == close);
            if level == 0 {
                return;
            }
            self.expand(c, word);
            let name = self.take_while(is_name_char);
            let next = self.rest.trim_start();
            let is_assigned = next.starts_with('=') && !next.starts_with("==");
            let form = if is_assigned {
                ReferenceForm::Ensured
            } else {
                ReferenceForm::Plain
            };
            self.refer(word, name, form);
        }
    }

    fn refer(&self, word: &mut ShellWord, name: &str, form: ReferenceForm) {
        if name.starts_with(|c: char| !c.is_ascii_digit()) {
            word.references.push(VariableReference {
                line: self.line,
                name: name.to_owned(),
                form,
            });
        }
    }

    fn new_word(&self, text: &str) -> ShellWord {
        ShellWord {
            line: self.line,
            text: text.to_owned(),
            references: Vec::new(),
        }
    }

    fn advance(&mut self) -> Option<char> {
        let c = self.rest.chars().next()?;
        self.take_bytes(c.len_utf8());
        Some(c)
    }

    fn eat(&mut self, prefix: &str) -> bool {
        let is_next = self.rest.starts_with(prefix);
        if is_next {
            self.take_bytes(prefix.len());
        }
        is_next
    }

    fn take_while(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        self.take_bytes(self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len()))
    }

    fn take_bytes(&mut self, count: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(count);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_alternatives_of_a_pattern_are_no_commands() {
        let all = commands("case $1 in\nsrun|sbatch) date | cat;;\nesac", 1);
        let labels = all.iter().filter(|command| command.is_label);
        assert_eq!(
            Vec::from_iter(labels.map(|label| &label.words[0].text)),
            ["srun", "sbatch"]
        );
    }
}
