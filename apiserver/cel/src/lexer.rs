//! The CEL lexer: splits an expression into tokens.

use std::sync::Arc;

use super::ast::CelLiteral;
use super::problem::CompileIssue;

/// CEL's reserved words. A variable cannot have such a name, and a field with one is escaped.
pub const RESERVED_WORDS: [&str; 21] = [
    "true",
    "false",
    "null",
    "in",
    "as",
    "break",
    "const",
    "continue",
    "else",
    "for",
    "function",
    "if",
    "import",
    "let",
    "loop",
    "package",
    "namespace",
    "return",
    "var",
    "void",
    "while",
];

/// A token and its character offset in the source.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Token {
    pub(crate) offset: usize,
    pub(crate) kind: CelTokenKind,
}

/// The kind of a token.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum CelTokenKind {
    Ident(String),
    /// A backquoted field name that is not an identifier, such as `` `a.b-c` ``.
    Quoted(String),
    Literal(CelLiteral),
    /// An operator or bracket.
    Punct(&'static str),
    End,
}

/// Operators and brackets, longest first, so that `<=` is not read as `<`.
const PUNCTUATION: [&str; 28] = [
    "&&", "||", "==", "!=", "<=", ">=", ".?", "[?", "<", ">", "+", "-", "*", "/", "%", "!", "?",
    ":", ",", ".", "(", ")", "[", "]", "{", "}", "=", ";",
];

/// Splits source text into tokens.
pub(crate) fn tokenize(text: &str) -> Result<Vec<Token>, CompileIssue> {
    let chars: Vec<char> = text.chars().collect();
    let mut lexer = Lexer { chars, offset: 0 };
    let mut found = Vec::new();
    loop {
        lexer.skip_blank();
        let offset = lexer.offset;
        let kind = lexer.next_token()?;
        let ends = kind == CelTokenKind::End;
        found.push(Token { offset, kind });
        if ends {
            return Ok(found);
        }
    }
}

struct Lexer {
    chars: Vec<char>,
    offset: usize,
}

impl Lexer {
    fn peek(&self, ahead: usize) -> Option<char> {
        self.chars.get(self.offset + ahead).copied()
    }

    fn looking_at(&self, text: &str) -> bool {
        text.chars()
            .enumerate()
            .all(|(n, c)| self.peek(n) == Some(c))
    }

    fn skip_blank(&mut self) {
        while let Some(c) = self.peek(0) {
            if matches!(c, ' ' | '\t' | '\n' | '\r' | '\u{c}') {
                self.offset += 1;
            } else if self.looking_at("//") {
                while self.peek(0).is_some_and(|c| c != '\n') {
                    self.offset += 1;
                }
            } else {
                return;
            }
        }
    }

    fn next_token(&mut self) -> Result<CelTokenKind, CompileIssue> {
        let Some(c) = self.peek(0) else {
            return Ok(CelTokenKind::End);
        };
        if c.is_ascii_digit() || (c == '.' && self.peek(1).is_some_and(|c| c.is_ascii_digit())) {
            return self.number();
        }
        if let Some(word) = self.string()? {
            return Ok(word);
        }
        if c.is_ascii_alphabetic() || c == '_' {
            return Ok(self.ident());
        }
        if c == '`' {
            return self.quoted();
        }
        let sign = PUNCTUATION.iter().find(|sign| self.looking_at(sign));
        let Some(sign) = sign else {
            let text = format!("Syntax error: token recognition error at: '{c}'");
            return Err(CompileIssue::new(self.offset, text));
        };
        self.offset += sign.len();
        Ok(CelTokenKind::Punct(sign))
    }

    fn ident(&mut self) -> CelTokenKind {
        let start = self.offset;
        while self
            .peek(0)
            .is_some_and(|c| c.is_ascii_alphanumeric() || c == '_')
        {
            self.offset += 1;
        }
        let text: String = self.chars[start..self.offset].iter().collect();
        match text.as_str() {
            "true" => CelTokenKind::Literal(CelLiteral::Bool(true)),
            "false" => CelTokenKind::Literal(CelLiteral::Bool(false)),
            "null" => CelTokenKind::Literal(CelLiteral::Null),
            _ => CelTokenKind::Ident(text),
        }
    }

    fn quoted(&mut self) -> Result<CelTokenKind, CompileIssue> {
        let start = self.offset;
        self.offset += 1;
        while let Some(c) = self.peek(0) {
            self.offset += 1;
            if c == '`' {
                let text = self.chars[start + 1..self.offset - 1].iter().collect();
                return Ok(CelTokenKind::Quoted(text));
            }
        }
        let text = "Syntax error: token recognition error at: '`'";
        Err(CompileIssue::new(start, text))
    }

    fn number(&mut self) -> Result<CelTokenKind, CompileIssue> {
        let start = self.offset;
        if self.looking_at("0x") || self.looking_at("0X") {
            self.offset += 2;
            self.skip_while(|c| c.is_ascii_hexdigit());
            let digits: String = self.chars[start + 2..self.offset].iter().collect();
            return self.integer(start, &digits, 16);
        }
        self.skip_while(|c| c.is_ascii_digit());
        let mut fraction = false;
        if self.peek(0) == Some('.') && self.peek(1).is_some_and(|c| c.is_ascii_digit()) {
            fraction = true;
            self.offset += 1;
            self.skip_while(|c| c.is_ascii_digit());
        }
        let sign = usize::from(matches!(self.peek(1), Some('+' | '-')));
        if matches!(self.peek(0), Some('e' | 'E'))
            && self.peek(1 + sign).is_some_and(|c| c.is_ascii_digit())
        {
            fraction = true;
            self.offset += 1 + sign;
            self.skip_while(|c| c.is_ascii_digit());
        }
        let text: String = self.chars[start..self.offset].iter().collect();
        if fraction {
            let number = text.parse().map_err(|_error| invalid(start, "double"))?;
            return Ok(CelTokenKind::Literal(CelLiteral::Double(number)));
        }
        self.integer(start, &text, 10)
    }

    fn skip_while(&mut self, belongs: impl Fn(char) -> bool) {
        while self.peek(0).is_some_and(&belongs) {
            self.offset += 1;
        }
    }

    /// Lexes an integer. It may exceed `i64::MAX` by one, because a minus sign may precede it; the
    /// parser checks that.
    fn integer(
        &mut self,
        start: usize,
        digits: &str,
        radix: u32,
    ) -> Result<CelTokenKind, CompileIssue> {
        let number = u64::from_str_radix(digits, radix).ok();
        if matches!(self.peek(0), Some('u' | 'U')) {
            self.offset += 1;
            let number = number.ok_or_else(|| invalid(start, "uint"))?;
            return Ok(CelTokenKind::Literal(CelLiteral::Uint(number)));
        }
        let number = number.filter(|n| *n <= 1 << 63);
        let number = number.ok_or_else(|| invalid(start, "int"))?;
        Ok(CelTokenKind::Literal(CelLiteral::Int(number.cast_signed())))
    }

    /// Lexes a string or bytes literal, if one starts here.
    fn string(&mut self) -> Result<Option<CelTokenKind>, CompileIssue> {
        let mut prefix = 0;
        let mut raw = false;
        let mut bytes = false;
        while prefix < 2 {
            match self.peek(prefix) {
                Some('r' | 'R') if !raw => raw = true,
                Some('b' | 'B') if !bytes => bytes = true,
                _ => break,
            }
            prefix += 1;
        }
        let Some(quote @ ('"' | '\'')) = self.peek(prefix) else {
            return Ok(None);
        };
        let start = self.offset;
        self.offset += prefix;
        let triple = self.peek(1) == Some(quote) && self.peek(2) == Some(quote);
        let width = if triple { 3 } else { 1 };
        self.offset += width;
        let mut text = LiteralBuffer::default();
        loop {
            let Some(c) = self.peek(0) else {
                return Err(unclosed(start, quote));
            };
            let closes = (0..width).all(|n| self.peek(n) == Some(quote));
            if closes {
                self.offset += width;
                return text.finish(start, bytes).map(Some);
            }
            if !triple && matches!(c, '\n' | '\r') {
                return Err(unclosed(start, quote));
            }
            self.offset += 1;
            if c == '\\' && !raw {
                self.escape(&mut text, bytes)?;
            } else if c == '\\' {
                text.push(c);
                if let Some(next) = self.peek(0) {
                    text.push(next);
                    self.offset += 1;
                }
            } else {
                text.push(c);
            }
        }
    }

    fn escape(&mut self, text: &mut LiteralBuffer, bytes: bool) -> Result<(), CompileIssue> {
        let at = self.offset - 1;
        let bad = || CompileIssue::new(at, "Syntax error: invalid escape sequence");
        let c = self.peek(0).ok_or_else(bad)?;
        self.offset += 1;
        let plain = match c {
            'a' => Some('\u{7}'),
            'b' => Some('\u{8}'),
            'f' => Some('\u{c}'),
            'n' => Some('\n'),
            'r' => Some('\r'),
            't' => Some('\t'),
            'v' => Some('\u{b}'),
            '\\' | '?' | '"' | '\'' | '`' => Some(c),
            _ => None,
        };
        if let Some(plain) = plain {
            text.push(plain);
            return Ok(());
        }
        let (digits, radix) = match c {
            'x' | 'X' => (2, 16),
            'u' if !bytes => (4, 16),
            'U' if !bytes => (8, 16),
            '0'..='3' => {
                self.offset -= 1;
                (3, 8)
            }
            _ => return Err(bad()),
        };
        let end = (self.offset + digits).min(self.chars.len());
        let code: String = self.chars[self.offset..end].iter().collect();
        if code.len() != digits {
            return Err(bad());
        }
        let code = u32::from_str_radix(&code, radix).map_err(|_not_digits| bad())?;
        self.offset = end;
        match u8::try_from(code) {
            Ok(byte) if bytes => text.bytes.push(byte),
            _ => text.push(char::from_u32(code).ok_or_else(bad)?),
        }
        Ok(())
    }
}

#[derive(Default)]
struct LiteralBuffer {
    bytes: Vec<u8>,
}

impl LiteralBuffer {
    fn push(&mut self, c: char) {
        self.bytes.extend(c.encode_utf8(&mut [0; 4]).as_bytes());
    }

    fn finish(self, at: usize, bytes: bool) -> Result<CelTokenKind, CompileIssue> {
        if bytes {
            return Ok(CelTokenKind::Literal(CelLiteral::Bytes(self.bytes.into())));
        }
        let text = String::from_utf8(self.bytes);
        let text = text.map_err(|_error| invalid(at, "string"))?;
        Ok(CelTokenKind::Literal(CelLiteral::String(Arc::from(text))))
    }
}

fn invalid(at: usize, what: &str) -> CompileIssue {
    CompileIssue::new(at, format!("invalid {what} literal"))
}

fn unclosed(at: usize, quote: char) -> CompileIssue {
    let text = format!("Syntax error: token recognition error at: '{quote}'");
    CompileIssue::new(at, text)
}
