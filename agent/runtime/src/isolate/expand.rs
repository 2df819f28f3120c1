//! Expands `$(NAME)` in commands, variables and volume subpaths, like Kubernetes'
//! `third_party/forked/golang/expansion`.

/// The kernel's size limit for one variable or argument. It also keeps nested references from
/// exhausting memory.
const EXPANDED_BYTES_MAX: usize = 128 << 10;

/// Replaces each `$(NAME)` with its value. Unknown names are left unchanged, and `$$` is a dollar
/// sign. Returns `None` if the result is too long to pass to a process.
pub fn expand<'a>(text: &str, value: impl Fn(&str) -> Option<&'a str>) -> Option<String> {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, from)) = rest.split_once('$') {
        out.push_str(before);
        let named = from.strip_prefix('(').and_then(|from| from.split_once(')'));
        rest = if let Some(after) = from.strip_prefix('$') {
            out.push('$');
            after
        } else if let Some((name, after)) = named {
            match value(name) {
                Some(value) => out.push_str(value),
                None => out.extend(["$(", name, ")"]),
            }
            after
        } else {
            out.push('$');
            from
        };
        if out.len() > EXPANDED_BYTES_MAX {
            return None;
        }
    }
    out.push_str(rest);
    (out.len() <= EXPANDED_BYTES_MAX).then_some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_references_are_expanded() {
        let value = |name: &str| match name {
            "A" => Some("a"),
            "" => Some("nothing"),
            "LOOP" => Some("$(LOOP)"),
            _ => None,
        };
        for (text, expected) in [
            ("", ""),
            ("plain", "plain"),
            ("$(A)", "a"),
            ("x$(A)$(A)y", "xaay"),
            ("$(B)", "$(B)"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$a"),
            ("$$$$(A)", "$$(A)"),
            ("$(A", "$(A"),
            ("$A $", "$A $"),
            ("${A} ü$(A)ü", "${A} üaü"),
            ("$()", "nothing"),
            ("$(LOOP)", "$(LOOP)"),
            ("$(B $(A))", "$(B $(A))"),
        ] {
            assert_eq!(expand(text, value).as_deref(), Some(expected), "{text}");
        }
    }

    #[test]
    fn expansion_is_capped_at_the_kernel_limit() {
        let long = "x".repeat(EXPANDED_BYTES_MAX / 2);
        let value = |_: &str| Some(long.as_str());
        assert!(expand("$(A)$(A)", value).is_some());
        assert!(expand("$(A)$(A)$(A)", value).is_none());
        assert!(expand("$(A)$(A).", value).is_none());
    }
}
