//! Tests based on RE2's syntax reference.

use super::*;

const SIZE: usize = 1 << 20;

/// Columns: pattern, texts that it fully matches, texts that it does not.
const TABLE: &[(&str, &[&str], &[&str])] = &[
    // Characters and composites.
    ("a.c", &["abc", "aéc"], &["a\nc", "ac"]),
    ("(?s)a.c", &["a\nc"], &[]),
    ("a|b|", &["a", "b", ""], &["c"]),
    ("()(?:a)(?P<name>b)(?<x1>c)(?P<1>d)", &["abcd"], &[]),
    // Perl's classes are ASCII.
    (r"\d+", &["09"], &["٣", "९", ""]),
    (r"\D", &["a", "٣", "\n"], &["1"]),
    (
        r"\s",
        &[" ", "\t", "\n", "\u{c}", "\r"],
        &["\u{b}", "\u{a0}", "\u{2003}"],
    ),
    (r"\S", &["a", "\u{b}", "\u{a0}"], &[" "]),
    (r"\w+", &["aZ0_"], &["é", "-", "Ж"]),
    (r"\W", &["é", "-"], &["a"]),
    (
        r"^[\w][\w.-]{0,127}$",
        &["a", "a.b-c", "v1.2"],
        &["", "-a", "é", "a b"],
    ),
    (r"[\d\-x]+", &["1-x"], &["a"]),
    (r"[^\D]", &["5"], &["a", "٣"]),
    (r"[^\d\s]", &["a"], &["5", " "]),
    // Bracket classes, including what the crate would read as set operations.
    ("[a[]+", &["a[", "["], &["b"]),
    ("[[a-c]+", &["[abc"], &["d"]),
    ("[]a]+", &["]a"], &["b"]),
    ("[^]a]", &["b"], &["]", "a"]),
    ("[a&&b]+", &["a&b"], &["c"]),
    ("[a~~b]+", &["a~b"], &["-"]),
    ("[+--b]+", &["+,-b"], &["a", "."]),
    ("[ -+--.]+", &[" -+."], &["/"]),
    ("[a-]+", &["a-"], &["b"]),
    ("[-a]+", &["a-"], &["b"]),
    (r"[\w-.]+", &["a-."], &["+"]),
    (r"[^a]", &["\n", "b"], &["a"]),
    (r"[\]\[\\^-]+", &[r"]\^-["], &["a"]),
    // POSIX and Unicode classes.
    ("[[:alpha:]]+", &["aZ"], &["é", "1", ":"]),
    ("[[:^alpha:][:upper:]]+", &["1A"], &["a"]),
    ("[[:word:][:punct:]]+", &["a_!"], &[" "]),
    ("[[:alpha]+", &["[:alph"], &["b"]),
    (r"\pL\pN", &["é५", "a1"], &["11"]),
    (r"\p{Greek}+", &["αβ"], &["a"]),
    (r"\P{Greek}|\p{^Greek}", &["a"], &["α"]),
    (r"\P{^Greek}", &["α"], &["a"]),
    (r"[\p{Lu}\p{Han}]+", &["A漢"], &["a"]),
    (r"\p{Letter}\p{Any}", &["a!"], &["!a"]),
    (r"\p{Yi}+", &["ꀀꀁ"], &["a"]),
    // Escapes.
    (r"\a\f\t\n\r\v", &["\u{7}\u{c}\t\n\r\u{b}"], &[]),
    (r"\101\x42\x{43}\0\060", &["ABC\x000"], &[]),
    (r"[\x{1F600}-\x{1F64F}]", &["😀"], &["a"]),
    (r"\_\<\>\-\/\ \@\%", &["_<>-/ @%"], &[]),
    (r"\Qa.b*[\E+", &["a.b*[", "a.b*[["], &["aab"]),
    (r"a\Q.\E", &["a."], &["ab"]),
    (r"\Q\\E", &["\\"], &[]),
    // Empty strings.
    (r"\Aa\z", &["a"], &["a\n"]),
    ("^a$", &["a"], &["a\n", "b\na"]),
    (r"(?m)a$\n^b", &["a\nb"], &["ab"]),
    (r".*\bb.*", &["a b", "éb"], &["ab"]),
    (r".*\Bb.*", &["ab"], &["a b", "éb"]),
    // Repetitions, and literal braces.
    ("a{2}b{1,}c{0,1}", &["aab", "aabbc"], &["ab"]),
    ("a{,2}", &["a{,2}"], &["", "aa"]),
    ("a{x}{2", &["a{x}{2"], &[]),
    ("a{01}", &["a{01}"], &["a"]),
    ("(?:a{10}){100}|b{1000}", &[], &["a"]),
    ("(?:a{0}){1000}", &[""], &["a"]),
    // Flags.
    ("(?i)é[a-b]k", &["ÉAK", "éb\u{212a}"], &["éc"]),
    ("(?i:a)b|(?i)c|d", &["Ab", "C", "D"], &["AB"]),
    ("(?is-i:a.)", &["a\n"], &["A\n"]),
    ("(?)a(?:b)", &["ab"], &[]),
];

#[test]
fn patterns_match_as_in_go() {
    let mut wrong = Vec::new();
    for (pattern, yes, no) in TABLE {
        let regex = match compile(&format!(r"\A(?:{pattern})\z"), SIZE) {
            Ok(regex) => regex,
            Err(error) => {
                wrong.push(format!("{pattern}: {error}"));
                continue;
            }
        };
        for (texts, expected) in [(yes, true), (no, false)] {
            let odd = texts.iter().filter(|text| regex.is_match(text) != expected);
            wrong.extend(odd.map(|text| format!("{pattern}: {text:?} should be {expected}")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    assert!(
        compile(r"^a\Q.$", SIZE).unwrap().is_match("a.$"),
        "a quotation may stay open"
    );
}

#[test]
fn greed_can_be_swapped() {
    for (pattern, found) in [
        ("a+", "aaa"),
        ("a+?", "a"),
        ("a{2,3}?", "aa"),
        ("(?U)a+", "a"),
        ("(?U)a+?", "aaa"),
    ] {
        let regex = compile(pattern, SIZE).unwrap();
        assert_eq!(regex.find("aaa").unwrap().as_str(), found, "{pattern}");
    }
}

#[test]
fn errors_use_go_wording() {
    let deep = format!("{}a{}", "(".repeat(2_000), ")".repeat(2_000));
    for (pattern, expected) in [
        ("(a", "missing closing ): `(a`"),
        ("a)", "unexpected ): `a)`"),
        ("x[a", "missing closing ]: `[a`"),
        ("[]", "missing closing ]: `[]`"),
        ("[b-a]", "invalid character class range: `b-a`"),
        ("[[:foo:]]", "invalid character class range: `[:foo:]`"),
        (r"\p{Foo}x", r"invalid character class range: `\p{Foo}`"),
        (
            r"\p{Alphabetic}",
            r"invalid character class range: `\p{Alphabetic}`",
        ),
        (r"\p{L", r"invalid character class range: `\p{L`"),
        (r"a\", "trailing backslash at end of expression: ``"),
        (r"\C", r"invalid escape sequence: `\C`"),
        (r"\Z", r"invalid escape sequence: `\Z`"),
        (r"(a)\1", r"invalid escape sequence: `\1`"),
        (r"\u00e9", r"invalid escape sequence: `\u`"),
        (r"\é", r"invalid escape sequence: `\é`"),
        (r"[a-\d]", r"invalid escape sequence: `\d`"),
        (r"[\b]", r"invalid escape sequence: `\b`"),
        (r"\x{110000}", r"invalid escape sequence: `\x{110000`"),
        ("*a", "missing argument to repetition operator: `*`"),
        ("a|+?", "missing argument to repetition operator: `+?`"),
        ("({2}a)", "missing argument to repetition operator: `{2}`"),
        ("a**", "invalid nested repetition operator: `**`"),
        ("a+?+", "invalid nested repetition operator: `+?+`"),
        ("a{2}{3}", "invalid nested repetition operator: `{2}{3}`"),
        ("a{1001}", "invalid repeat count: `{1001}`"),
        ("a{3,2}", "invalid repeat count: `{3,2}`"),
        ("a{99999999999}", "invalid repeat count: `{99999999999}`"),
        ("((a{10}){10}b){11}", "invalid repeat count: `{11}`"),
        ("(?=a)", "invalid or unsupported Perl syntax: `(?=`"),
        ("(?!a)", "invalid or unsupported Perl syntax: `(?!`"),
        ("(?x)a", "invalid or unsupported Perl syntax: `(?x`"),
        ("(?i-)a", "invalid or unsupported Perl syntax: `(?i-)`"),
        ("(?P<a b>c)", "invalid named capture: `(?P<a b>`"),
        ("(?<=a)b", "invalid named capture: `(?<=a)b`"),
        (r"(\pL{100}){10}", r"expression too large: `(\pL{100}){10}`"),
    ] {
        let error = compile(pattern, SIZE).unwrap_err().to_string();
        assert_eq!(
            error,
            format!("error parsing regexp: {expected}"),
            "{pattern}"
        );
    }
    assert!(
        compile(&deep, SIZE)
            .unwrap_err()
            .to_string()
            .contains(TOO_DEEP)
    );
}

#[test]
fn a_stored_pattern_that_go_rejects_is_still_enforced() {
    let pattern = "(?x) ^a b$";
    assert!(super::compile(pattern, super::BYTES_MAX).is_err());
    let regex = super::compile_stored(pattern, super::BYTES_MAX).unwrap();
    assert!(regex.is_match("ab") && !regex.is_match("c"));
}
