//! Generates the reference of commands and flags from the output of `stoa ... --help`.

use std::path::Path;

use stoa_harness::{TestResult, command, host};

use crate::reference::{code, prose, row, table_head};

/// clap indents a name by 2 or 6 columns, and the further lines of its description by more.
const NAME_INDENT_MAX: usize = 6;

pub(crate) async fn render() -> TestResult<String> {
    let global = HelpPage::read("stoa").await?.flags;
    let (mut links, mut sections) = (Vec::new(), String::new());
    let mut pending = vec!["stoa".to_owned()];
    while let Some(name) = pending.pop() {
        let mut help = HelpPage::read(&name).await?;
        let commands = help.commands.iter().rev().filter(|it| it.name != "help");
        pending.extend(commands.map(|it| format!("{name} {}", it.name)));
        if let Some(subcommand) = name.strip_prefix("stoa ") {
            help.flags
                .retain(|flag| !global.contains(flag) && flag.name != "-h, --help");
            if !subcommand.contains(' ') {
                links.push(format!("[{subcommand}](#stoa-{subcommand})"));
            }
        }
        sections += &help.section(&name);
    }
    Ok(format!("\n{}\n{sections}", links.join(" ·\n")))
}

#[derive(Default)]
struct HelpPage {
    about: String,
    usage: String,
    commands: Vec<HelpEntry>,
    flags: Vec<HelpEntry>,
}

#[derive(PartialEq)]
struct HelpEntry {
    name: String,
    description: String,
}

impl HelpPage {
    async fn read(name: &str) -> TestResult<Self> {
        let stoa = host::stoa_binary()?.display().to_string();
        // The help shows the values of environment variables, and adapts to `COLUMNS`.
        let mut args = vec!["-i", &stoa];
        args.extend(name.split(' ').skip(1).chain(["--help"]));
        let output = command::run(Path::new("env"), &args, &[], Path::new("/"), "").await?;
        Ok(Self::parse(&output.ok()?))
    }

    fn parse(text: &str) -> Self {
        let (about, rest) = text.split_once("Usage: ").expect("a usage line");
        let (usage, rest) = rest.split_once("\n\n").expect("a list of options");
        let mut page = Self {
            about: prose(about.split("\nExample:").next().unwrap_or(about)),
            usage: usage.lines().map(str::trim).collect::<Vec<_>>().join("\n"),
            ..Self::default()
        };
        let mut heading = "";
        for line in rest.lines().filter(|line| !line.trim().is_empty()) {
            let entries = if heading.to_lowercase().ends_with("commands:") {
                &mut page.commands
            } else {
                &mut page.flags
            };
            let text = line.trim_start();
            match line.len() - text.len() {
                0 => heading = line,
                1..=NAME_INDENT_MAX => {
                    let (name, description) = text.split_once("  ").unwrap_or((text, ""));
                    entries.push(HelpEntry {
                        name: name.to_owned(),
                        description: description.trim().to_owned(),
                    });
                }
                _ => {
                    let entry = entries.last_mut().expect("a name before its description");
                    entry.description = format!("{} {text}", entry.description).trim().to_owned();
                }
            }
        }
        page
    }

    fn section(&self, name: &str) -> String {
        let mut text = format!(
            "\n## {name}\n\n{}\n\n```\n{}\n```\n",
            self.about, self.usage
        );
        if !self.flags.is_empty() {
            text += &table_head(&["flag or argument", "default", "description"]);
        }
        text.extend(self.flags.iter().map(HelpEntry::row));
        text
    }
}

impl HelpEntry {
    fn row(&self) -> String {
        let mut description = match self.description.split_once(" Possible values: - ") {
            Some((about, values)) => format!("{about}. Values: {}", values.replace(" - ", "; ")),
            None => self.description.clone(),
        };
        let variable = take_note(&mut description, "[env: ");
        let default = take_note(&mut description, "[default: ").unwrap_or_default();
        if let Some(variable) = variable {
            description += &format!(" (`${}`)", variable.trim_end_matches('='));
        }
        row(&[&code(&self.name), &default, &description])
    }
}

/// Removes a note such as `[default: 5m]` from a description, and returns its value.
fn take_note(description: &mut String, opening: &str) -> Option<String> {
    let (before, rest) = description.split_once(opening)?;
    let (value, after) = rest.split_once(']')?;
    let value = value.to_owned();
    *description = format!("{before}{after}");
    Some(value)
}
