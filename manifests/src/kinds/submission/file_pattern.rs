//! The filename patterns of `sbatch` and `srun`, such as `logs/%x-%j.out`.

use std::collections::BTreeMap;

/// Slurm pads a number to at most this many digits.
const PADDING_MAX: usize = 10;

/// What Slurm prints for `%a` outside an array.
const NO_INDEX: &str = "4294967294";

/// Returns the file that a pattern names for a process with these variables.
#[must_use]
pub fn expand_file_pattern(pattern: &str, env: &BTreeMap<String, String>) -> String {
    if pattern == "none" {
        return "/dev/null".to_owned();
    }
    // As in Slurm, a backslash turns all replacements off.
    if pattern.contains('\\') {
        return pattern.replace('\\', "");
    }

    let mut file = String::new();
    let mut rest = pattern;
    while let Some((before, after)) = rest.split_once('%') {
        file += before;
        let symbol = after.trim_start_matches(|c: char| c.is_ascii_digit());
        let width = after[..after.len() - symbol.len()].parse().unwrap_or(0);
        let value = symbol
            .chars()
            .next()
            .and_then(|c| replacement(c, width, env));
        if let Some(value) = value {
            file += &value;
            rest = &symbol[1..];
        } else {
            file.push('%');
            rest = after;
        }
    }
    file + rest
}

fn replacement(symbol: char, width: usize, env: &BTreeMap<String, String>) -> Option<String> {
    let get = |name: &str| env.get(name).map(String::as_str);
    let width = width.min(PADDING_MAX);
    let number = |value: &str| format!("{value:0>width$}");
    let job = get("SLURM_JOB_ID").unwrap_or_default();
    let step = get("SLURM_STEP_ID");
    let index = get("SLURM_ARRAY_TASK_ID").unwrap_or(NO_INDEX);
    Some(match symbol {
        'j' => number(job),
        'J' => step.map_or_else(|| number(job), |step| format!("{}.{step}", number(job))),
        'A' => number(get("SLURM_ARRAY_JOB_ID").unwrap_or(job)),
        'a' => number(index),
        'b' => number(&(index.parse::<u32>().ok()? % 10).to_string()),
        'n' => number(get("SLURM_NODEID")?),
        't' => number(get("SLURM_PROCID")?),
        's' => step.map_or_else(|| "batch".to_owned(), number),
        'N' => get("SLURMD_NODENAME")?.to_owned(),
        'u' => get("SLURM_JOB_USER")?.to_owned(),
        'x' => get("SLURM_JOB_NAME")?.to_owned(),
        '%' => "%".to_owned(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_are_replaced_as_in_slurm() {
        let mut env = BTreeMap::from(
            [
                ("SLURM_JOB_ID", "197"),
                ("SLURM_JOB_NAME", "fit"),
                ("SLURM_PROCID", "3"),
            ]
            .map(|(name, value)| (name.to_owned(), value.to_owned())),
        );
        for (pattern, file) in [
            ("logs/%x-%j.out", "logs/fit-197.out"),
            ("%A_%a_%J_%s", "197_4294967294_197_batch"),
            ("%6j_%3x_%12t", "000197_fit_0000000003"),
            ("%%_%z_%ü_%", "%_%z_%ü_%"),
            (r"a\%j_%j", "a%j_%j"),
            ("none", "/dev/null"),
        ] {
            assert_eq!(expand_file_pattern(pattern, &env), file);
        }
        env.insert("SLURM_STEP_ID".to_owned(), "12".to_owned());
        assert_eq!(expand_file_pattern("%J %s", &env), "197.12 12");
    }
}
