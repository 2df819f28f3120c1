//! `PATH` lookup, and diagnosis of a failed exec as a message and a shell-style exit code.

/// The exit code if the program, or its interpreter or loader, does not exist.
pub(crate) const NOT_FOUND: u8 = 127;

/// The exit code if the program exists but cannot be executed.
pub(crate) const NOT_EXECUTABLE: u8 = 126;

/// Returns the paths that a shell would try for this program, in order. `path` is the value of
/// `PATH`.
#[must_use]
pub(crate) fn candidates(program: &str, path: &str) -> Vec<String> {
    if program.contains('/') {
        return vec![program.to_owned()];
    }
    let dirs = path.split(':').map(|dir| match dir {
        // An empty entry means the working directory.
        "" => format!("./{program}"),
        dir => format!("{dir}/{program}"),
    });
    dirs.collect()
}

/// A file that failed to exec, with the facts needed to explain why.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ExecFailure {
    /// The file's path.
    pub file: String,
    /// The OS error.
    pub error: String,
    /// Whether exec failed with ENOENT although the file exists.
    pub is_interpreter_missing: bool,
    /// Whether the file is a directory.
    pub is_directory: bool,
    /// Whether the file's mode has an execute bit.
    pub is_executable: bool,
    /// Whether its file system is mounted `noexec`.
    pub is_on_noexec_mount: bool,
    /// The names of the file's capabilities that the process cannot get, if there are any.
    pub missing_capabilities: Option<String>,
    /// The first bytes of the file, if it is readable.
    pub head: Vec<u8>,
}

/// A file's format, detected from its first bytes.
enum ExecutableFormat<'a> {
    /// A script. Holds the shebang line without `#!`.
    Script(&'a [u8]),
    /// An ELF binary, with its architecture and dynamic loader.
    Elf {
        arch: Option<&'static str>,
        loader: Option<&'a [u8]>,
    },
    Utf16,
    Text,
    Other,
}

/// Whether the file is text without a shebang, which a shell runs as a script.
#[must_use]
pub(crate) fn is_plain_text(head: &[u8]) -> bool {
    matches!(detect_format(head), ExecutableFormat::Text)
}

/// Returns an error message if the file is a script with CRLF line endings.
#[must_use]
pub(crate) fn crlf_script_error(program: &str, file: &str, head: &[u8]) -> Option<String> {
    let ExecutableFormat::Script(line) = detect_format(head) else {
        return None;
    };
    let line = line.strip_suffix(b"\r")?;
    let interpreter = line.rsplit(|byte| byte.is_ascii_whitespace()).next()?;
    Some(format!(
        "cannot run {program:?}: it has Windows line endings, so its interpreter is looked up as \
         \"{}\\r\"; convert it, for example with: sed -i 's/\\r$//' {file}",
        String::from_utf8_lossy(interpreter)
    ))
}

/// Returns the exit code and message for a program that could not be started. `failure` describes
/// the first candidate path that exists. `path` and `sandbox` are the locations where the program
/// was searched for. `place` is "on this host" or "in the container".
#[must_use]
pub(crate) fn explain(
    program: &str,
    path: &str,
    sandbox: &str,
    place: &str,
    failure: Option<&ExecFailure>,
) -> (u8, String) {
    let Some(failure) = failure else {
        let reason = not_found_reason(program, path, sandbox, place);
        return (NOT_FOUND, format!("cannot run {program:?}: {reason}"));
    };
    let code = if failure.is_interpreter_missing {
        NOT_FOUND
    } else {
        NOT_EXECUTABLE
    };
    if failure.is_interpreter_missing
        && let Some(message) = crlf_script_error(program, &failure.file, &failure.head)
    {
        return (code, message);
    }
    (
        code,
        format!("cannot run {program:?}: {}", failure.reason(place)),
    )
}

fn not_found_reason(program: &str, path: &str, sandbox: &str, place: &str) -> String {
    if program.starts_with('/') {
        return format!("there is no such file {place}");
    }
    if program.contains('/') {
        return format!(
            "there is no such file in {sandbox}, where the command starts; name it by its full path"
        );
    }
    let reason = format!("there is no program of this name in PATH={path}");
    if program.contains(char::is_whitespace) {
        return format!("{reason}; each argument must be a separate item in spec.command");
    }
    reason
}

impl ExecFailure {
    fn reason(&self, place: &str) -> String {
        let Self { file, error, .. } = self;
        let text = String::from_utf8_lossy;
        if self.is_directory {
            return format!("{file} is a directory");
        }
        if let Some(names) = &self.missing_capabilities {
            return format!(
                "{file} has the file capabilities {names}, which the container lacks; add them in \
                 securityContext.capabilities.add"
            );
        }
        if self.is_interpreter_missing {
            return match detect_format(&self.head) {
                ExecutableFormat::Script(line) => {
                    let mut words = line.split(|byte| byte.is_ascii_whitespace());
                    let interpreter = words.find(|word| !word.is_empty()).unwrap_or_default();
                    let interpreter = text(interpreter);
                    format!("its interpreter {interpreter} is not {place}")
                }
                ExecutableFormat::Elf {
                    loader: Some(loader),
                    ..
                } => format!(
                    "its loader {} is not {place}: it was built for another C library",
                    text(loader)
                ),
                ExecutableFormat::Elf { .. }
                | ExecutableFormat::Utf16
                | ExecutableFormat::Text
                | ExecutableFormat::Other => error.clone(),
            };
        }
        if self.is_on_noexec_mount {
            return format!(
                "the file system of {file} is mounted noexec; an administrator can remount it with \
                 the option exec"
            );
        }
        if !self.is_executable {
            return format!("{file} has no execute permission; give it one with: chmod +x {file}");
        }
        match detect_format(&self.head) {
            ExecutableFormat::Elf {
                arch: Some(arch), ..
            } if arch != std::env::consts::ARCH => format!(
                "it was built for the {arch} architecture, but this host is {}",
                std::env::consts::ARCH
            ),
            ExecutableFormat::Utf16 => "it is UTF-16 text; save it as UTF-8".to_owned(),
            ExecutableFormat::Elf { .. }
            | ExecutableFormat::Script(_)
            | ExecutableFormat::Text
            | ExecutableFormat::Other => error.clone(),
        }
    }
}

fn detect_format(head: &[u8]) -> ExecutableFormat<'_> {
    if let Some(text) = head.strip_prefix(b"#!") {
        let line = text.split(|byte| *byte == b'\n').next();
        return ExecutableFormat::Script(line.unwrap_or_default());
    }
    if head.starts_with(b"\x7fELF") {
        let mut texts = head.split(|byte| *byte == 0);
        let loader =
            texts.find(|text| text.starts_with(b"/") && text.windows(3).any(|w| w == b"/ld"));
        let arch = elf_arch(head);
        return ExecutableFormat::Elf { arch, loader };
    }
    if head.starts_with(b"\xff\xfe") || head.starts_with(b"\xfe\xff") {
        return ExecutableFormat::Utf16;
    }
    if head.contains(&0) {
        ExecutableFormat::Other
    } else {
        ExecutableFormat::Text
    }
}

/// Returns an ELF file's architecture, by its Rust name.
fn elf_arch(head: &[u8]) -> Option<&'static str> {
    const EI_DATA: usize = 5;
    const ELFDATA2MSB: u8 = 2;
    const EM_386: u16 = 3;
    const EM_PPC64: u16 = 21;
    const EM_S390: u16 = 22;
    const EM_ARM: u16 = 40;
    const EM_X86_64: u16 = 62;
    const EM_AARCH64: u16 = 183;
    const EM_RISCV: u16 = 243;

    let bytes = head.get(18..20)?.try_into().ok()?;
    let number = if head[EI_DATA] == ELFDATA2MSB {
        u16::from_be_bytes(bytes)
    } else {
        u16::from_le_bytes(bytes)
    };
    Some(match number {
        EM_386 => "x86",
        EM_PPC64 => "powerpc64",
        EM_S390 => "s390x",
        EM_ARM => "arm",
        EM_X86_64 => "x86_64",
        EM_AARCH64 => "aarch64",
        EM_RISCV => "riscv64",
        _ => "other",
    })
}
