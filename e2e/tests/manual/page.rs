//! Reads the steps of a tutorial from its code blocks.
//!
//! | code block | the test |
//! |---|---|
//! | `sh` | runs each line, which must succeed unless its comment is `exits with 1`. It polls commands that only read |
//! | no language | expects these lines from the preceding commands, except for `...` and words with a digit |
//! | `yaml` that starts with `# NAME` | saves it as that file |
//! | `python`, `rust` or `yaml` that starts with a path of the repository in a comment | expects the rest in that file |
//! | other `yaml` or `python` | skips it |

/// What a code block has the reader do.
pub(crate) enum TutorialStep {
    /// A `yaml` block whose first line is `# NAME`.
    Save { name: String, content: String },
    /// A part of the repository's file that the block's first line names in a comment.
    Read { path: String, part: String },
    /// An `sh` block. A following block without a language shows a part of its output.
    Run {
        commands: Vec<TutorialCommand>,
        shown: String,
    },
}

pub(crate) struct TutorialCommand {
    pub(crate) text: String,
    /// 0, or 1 if the command's comment says "exits with 1".
    pub(crate) exit_code: i32,
}

pub(crate) fn steps(page: &str) -> Vec<TutorialStep> {
    let mut steps = Vec::new();
    for block in page.split("\n```").skip(1).step_by(2) {
        let (language, body) = block.split_once('\n').expect("a block has content");
        let file = body.strip_prefix("# ").and_then(|it| it.split_once('\n'));
        match (language, file, steps.last_mut()) {
            ("sh", ..) => steps.push(TutorialStep::Run {
                commands: commands(body),
                shown: String::new(),
            }),
            ("yaml", Some((path, part)), _) if path.starts_with("manifests/") => {
                steps.push(TutorialStep::Read {
                    path: path.to_owned(),
                    part: part.to_owned(),
                });
            }
            ("yaml", Some((name, content)), _) => steps.push(TutorialStep::Save {
                name: name.to_owned(),
                content: content.to_owned(),
            }),
            ("yaml" | "python", None, _) => {}
            ("python" | "rust", ..) => {
                let (comment, part) = body.split_once('\n').expect("a listing has two lines");
                steps.push(TutorialStep::Read {
                    path: comment.trim_start_matches(['#', '/', ' ']).to_owned(),
                    part: part.to_owned(),
                });
            }
            ("", _, Some(TutorialStep::Run { shown, .. })) => *shown += &format!("{body}\n"),
            _ => panic!("this block is not a file, commands or their output:\n{block}"),
        }
    }
    steps
}

fn commands(block: &str) -> Vec<TutorialCommand> {
    let (mut commands, mut lines) = (Vec::new(), block.lines());
    while let Some(line) = lines.next() {
        let (text, comment) = line.split_once(" # ").unwrap_or((line, ""));
        let mut text = text.trim().to_owned();
        if let Some((_, end)) = line.split_once("<<") {
            let end = end.trim_matches('\'');
            let input: Vec<_> = lines.by_ref().take_while(|line| *line != end).collect();
            text += &format!("\n{}\n{end}", input.join("\n"));
        }
        let exit_code = comment.starts_with("exits with 1").into();
        commands.push(TutorialCommand { text, exit_code });
    }
    commands
}

/// Returns the first shown line whose words no line of the output has in that order.
///
/// Words with a digit are ignored, because names, addresses and amounts vary. So is `...`.
pub(crate) fn missing_line<'a>(shown: &'a str, output: &str) -> Option<&'a str> {
    let is_fixed = |word: &&str| !word.contains(char::is_numeric) && !word.contains("...");
    shown.lines().find(|wanted| {
        !output.lines().any(|line| {
            let mut words = line.split_whitespace();
            let mut wanted = wanted.split_whitespace().filter(is_fixed);
            wanted.all(|word| words.any(|found| found == word))
        })
    })
}
