//! A recursive descent parser for CEL. Nesting depth is limited, so that neither parsing nor
//! evaluation can overflow the stack.

mod literals;

use super::ast::{BinaryOperator, CelLiteral, Expr, ExprKind};
use super::lexer::{CelTokenKind, RESERVED_WORDS, Token, tokenize};
use super::macros::call;
use super::problem::CompileIssue;

/// Maximum length of an expression, in bytes. Kubernetes allows 100,000 code points.
pub(crate) const LENGTH_MAX: usize = 64 << 10;

/// Maximum nesting depth. Each level takes a few stack frames during evaluation.
const DEPTH_MAX: usize = 96;

/// Parses an expression.
///
/// # Errors
/// Returns the first syntax error.
pub(crate) fn parse(text: &str) -> Result<Expr, CompileIssue> {
    if text.len() > LENGTH_MAX {
        let length = text.len();
        let text =
            format!("expression code point size exceeds limit: size: {length}, limit {LENGTH_MAX}");
        return Err(CompileIssue::new(0, text));
    }
    let mut parser = CelParser {
        tokens: tokenize(text)?,
        next: 0,
        depth: 0,
    };
    let expr = parser.expression()?;
    match parser.peek().kind {
        CelTokenKind::End => Ok(expr),
        _ => Err(parser.unexpected()),
    }
}

struct CelParser {
    tokens: Vec<Token>,
    next: usize,
    depth: usize,
}

impl CelParser {
    fn peek(&self) -> &Token {
        // The last token is always `End`, and the parser never advances past it.
        &self.tokens[self.next.min(self.tokens.len() - 1)]
    }

    fn advance(&mut self) -> Token {
        let token = self.peek().clone();
        self.next += 1;
        token
    }

    fn accept(&mut self, sign: &str) -> Option<usize> {
        let token = self.peek();
        let at = token.offset;
        (matches!(token.kind, CelTokenKind::Punct(own) if own == sign)).then(|| self.next += 1)?;
        Some(at)
    }

    fn expect(&mut self, sign: &str) -> Result<usize, CompileIssue> {
        match self.accept(sign) {
            Some(at) => Ok(at),
            None => Err(self.mismatched(&format!("'{sign}'"))),
        }
    }

    fn mismatched(&self, expected: &str) -> CompileIssue {
        let at = self.peek().offset;
        let found = self.found();
        CompileIssue::new(
            at,
            format!("Syntax error: mismatched input '{found}' expecting {expected}"),
        )
    }

    fn unexpected(&self) -> CompileIssue {
        let at = self.peek().offset;
        let found = self.found();
        CompileIssue::new(
            at,
            format!("Syntax error: extraneous input '{found}' expecting <EOF>"),
        )
    }

    fn found(&self) -> String {
        match &self.peek().kind {
            CelTokenKind::Ident(name) | CelTokenKind::Quoted(name) => name.clone(),
            CelTokenKind::Literal(CelLiteral::Int(n)) => n.to_string(),
            CelTokenKind::Literal(CelLiteral::Uint(n)) => format!("{n}u"),
            CelTokenKind::Literal(CelLiteral::Double(n)) => n.to_string(),
            CelTokenKind::Literal(CelLiteral::Bool(b)) => b.to_string(),
            CelTokenKind::Literal(CelLiteral::Null) => "null".to_owned(),
            CelTokenKind::Literal(CelLiteral::String(text)) => format!("{text:?}"),
            CelTokenKind::Literal(CelLiteral::Bytes(_)) => "bytes".to_owned(),
            CelTokenKind::Punct(sign) => (*sign).to_owned(),
            CelTokenKind::End => "<EOF>".to_owned(),
        }
    }

    /// Runs `parse` one level deeper, enforcing the depth limit. Every recursive rule goes through
    /// here.
    fn nested<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, CompileIssue>,
    ) -> Result<T, CompileIssue> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            let text = format!("expression recursion limit exceeded: {DEPTH_MAX}");
            return Err(CompileIssue::new(self.peek().offset, text));
        }
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn expression(&mut self) -> Result<Expr, CompileIssue> {
        self.nested(|parser| {
            let condition = parser.or()?;
            let Some(offset) = parser.accept("?") else {
                return Ok(condition);
            };
            let then = parser.nested(Self::or)?;
            parser.expect(":")?;
            let otherwise = parser.expression()?;
            let kind = ExprKind::Conditional(Box::new([condition, then, otherwise]));
            Ok(Expr { offset, kind })
        })
    }

    fn or(&mut self) -> Result<Expr, CompileIssue> {
        self.terms("||", Self::and, ExprKind::Or)
    }

    fn and(&mut self) -> Result<Expr, CompileIssue> {
        self.terms("&&", Self::relation, ExprKind::And)
    }

    /// Parses a chain of `&&` or `||` into one flat node.
    fn terms(
        &mut self,
        sign: &str,
        term: fn(&mut Self) -> Result<Expr, CompileIssue>,
        make: fn(Vec<Expr>) -> ExprKind,
    ) -> Result<Expr, CompileIssue> {
        let first = term(self)?;
        let Some(offset) = self.accept(sign) else {
            return Ok(first);
        };
        let mut terms = vec![first, term(self)?];
        while self.accept(sign).is_some() {
            terms.push(term(self)?);
        }
        Ok(Expr {
            offset,
            kind: make(terms),
        })
    }

    fn relation(&mut self) -> Result<Expr, CompileIssue> {
        self.binary(Self::addition, |word| match word {
            CelTokenKind::Punct("==") => Some(BinaryOperator::Equal),
            CelTokenKind::Punct("!=") => Some(BinaryOperator::NotEqual),
            CelTokenKind::Punct("<") => Some(BinaryOperator::Less),
            CelTokenKind::Punct("<=") => Some(BinaryOperator::LessEqual),
            CelTokenKind::Punct(">") => Some(BinaryOperator::Greater),
            CelTokenKind::Punct(">=") => Some(BinaryOperator::GreaterEqual),
            CelTokenKind::Ident(name) if name == "in" => Some(BinaryOperator::In),
            _ => None,
        })
    }

    fn addition(&mut self) -> Result<Expr, CompileIssue> {
        self.binary(Self::multiplication, |word| match word {
            CelTokenKind::Punct("+") => Some(BinaryOperator::Add),
            CelTokenKind::Punct("-") => Some(BinaryOperator::Subtract),
            _ => None,
        })
    }

    fn multiplication(&mut self) -> Result<Expr, CompileIssue> {
        self.binary(Self::unary, |word| match word {
            CelTokenKind::Punct("*") => Some(BinaryOperator::Multiply),
            CelTokenKind::Punct("/") => Some(BinaryOperator::Divide),
            CelTokenKind::Punct("%") => Some(BinaryOperator::Modulo),
            _ => None,
        })
    }

    /// Parses left-associative operators. Each one adds a level to the tree.
    fn binary(
        &mut self,
        operand: fn(&mut Self) -> Result<Expr, CompileIssue>,
        operator: fn(&CelTokenKind) -> Option<BinaryOperator>,
    ) -> Result<Expr, CompileIssue> {
        let mut left = operand(self)?;
        let mut levels = self.depth;
        while let Some(operator) = operator(&self.peek().kind) {
            let offset = self.advance().offset;
            levels += 1;
            self.check_depth(levels, offset)?;
            let right = operand(self)?;
            let kind = ExprKind::Binary(operator, Box::new([left, right]));
            left = Expr { offset, kind };
        }
        Ok(left)
    }

    fn check_depth(&self, levels: usize, at: usize) -> Result<(), CompileIssue> {
        if levels <= DEPTH_MAX {
            return Ok(());
        }
        let text = format!("expression recursion limit exceeded: {DEPTH_MAX}");
        Err(CompileIssue::new(at, text))
    }

    fn unary(&mut self) -> Result<Expr, CompileIssue> {
        if let Some(offset) = self.accept("!") {
            let operand = self.nested(Self::unary)?;
            let kind = ExprKind::Not(Box::new(operand));
            return Ok(Expr { offset, kind });
        }
        if let Some(offset) = self.accept("-") {
            return self.nested(|parser| parser.negated(offset));
        }
        self.member()
    }

    fn negated(&mut self, offset: usize) -> Result<Expr, CompileIssue> {
        let number = match self.peek().kind {
            CelTokenKind::Literal(CelLiteral::Int(n)) => Some(CelLiteral::Int(n.wrapping_neg())),
            CelTokenKind::Literal(CelLiteral::Double(n)) => Some(CelLiteral::Double(-n)),
            _ => None,
        };
        if let Some(literal) = number {
            self.next += 1;
            let kind = ExprKind::Literal(literal);
            return self.suffixes(Expr { offset, kind });
        }
        let kind = ExprKind::Negate(Box::new(self.unary()?));
        Ok(Expr { offset, kind })
    }

    fn member(&mut self) -> Result<Expr, CompileIssue> {
        let primary = self.primary()?;
        self.suffixes(primary)
    }

    fn suffixes(&mut self, mut expr: Expr) -> Result<Expr, CompileIssue> {
        let mut levels = self.depth;
        loop {
            let offset = self.peek().offset;
            expr = if let Some(offset) = self.accept(".") {
                self.selected(expr, offset)?
            } else if self.accept(".?").is_some() {
                let field = self.field()?;
                let operand = Box::new(expr);
                let kind = ExprKind::Select {
                    operand,
                    field,
                    optional: true,
                };
                Expr { offset, kind }
            } else if self.accept("[").is_some() {
                self.indexed(expr, offset, false)?
            } else if self.accept("[?").is_some() {
                self.indexed(expr, offset, true)?
            } else if literals::is_object_type(&expr) && self.accept("{").is_some() {
                self.object_literal(offset)?
            } else {
                return Ok(expr);
            };
            levels += 1;
            self.check_depth(levels, offset)?;
        }
    }

    fn indexed(
        &mut self,
        operand: Expr,
        offset: usize,
        optional: bool,
    ) -> Result<Expr, CompileIssue> {
        let index = Box::new(self.expression()?);
        self.expect("]")?;
        let operand = Box::new(operand);
        let kind = ExprKind::Index {
            operand,
            index,
            optional,
        };
        Ok(Expr { offset, kind })
    }

    fn field(&mut self) -> Result<String, CompileIssue> {
        match self.peek().kind.clone() {
            CelTokenKind::Ident(name) | CelTokenKind::Quoted(name) => {
                self.next += 1;
                Ok(name)
            }
            CelTokenKind::Literal(CelLiteral::Bool(_) | CelLiteral::Null) => {
                Err(self.mismatched("IDENTIFIER"))
            }
            _ => Err(self.mismatched("IDENTIFIER")),
        }
    }

    /// Parses `.name` or `.name(...)`.
    fn selected(&mut self, operand: Expr, offset: usize) -> Result<Expr, CompileIssue> {
        let quoted = matches!(self.peek().kind, CelTokenKind::Quoted(_));
        let field = self.field()?;
        let operand = Box::new(operand);
        if !quoted && let Some(offset) = self.accept("(") {
            let mut args = self.list(")")?;
            if field == "escapeKey" && literals::is_named(&operand, "jsonpatch") && args.len() == 1
            {
                return Ok(literals::escape_key(args.remove(0)));
            }
            return call(offset, field, Some(operand), args);
        }
        let kind = ExprKind::Select {
            operand,
            field,
            optional: false,
        };
        Ok(Expr { offset, kind })
    }

    /// Parses comma-separated expressions up to the closing bracket.
    fn list(&mut self, close: &str) -> Result<Vec<Expr>, CompileIssue> {
        let mut items = Vec::new();
        while self.accept(close).is_none() {
            items.push(self.expression()?);
            if self.accept(",").is_none() {
                self.expect(close)?;
                break;
            }
        }
        Ok(items)
    }

    fn primary(&mut self) -> Result<Expr, CompileIssue> {
        let Token { offset, kind } = self.peek().clone();
        match kind {
            CelTokenKind::Literal(CelLiteral::Int(i64::MIN)) => {
                Err(CompileIssue::new(offset, "invalid int literal"))
            }
            CelTokenKind::Literal(literal) => {
                self.next += 1;
                let kind = ExprKind::Literal(literal);
                Ok(Expr { offset, kind })
            }
            CelTokenKind::Ident(name) => self.name(offset, name),
            CelTokenKind::Punct(".") => {
                self.next += 1;
                let name = self.field()?;
                self.next -= 1;
                self.name(offset, name)
            }
            CelTokenKind::Punct("(") => {
                self.next += 1;
                let inner = self.expression()?;
                self.expect(")")?;
                Ok(inner)
            }
            CelTokenKind::Punct("[" | "[?") => self.list_literal(offset),
            CelTokenKind::Punct("{") => self.map_literal(offset),
            CelTokenKind::Punct(_) | CelTokenKind::Quoted(_) | CelTokenKind::End => Err(self.mismatched(
                "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, IDENTIFIER}",
            )),
        }
    }

    fn name(&mut self, offset: usize, name: String) -> Result<Expr, CompileIssue> {
        // The booleans are literals unless they are in backticks, and then they are plain names.
        let is_boolean = matches!(name.as_str(), "true" | "false");
        if RESERVED_WORDS.contains(&name.as_str()) && !is_boolean {
            return Err(CompileIssue::new(
                offset,
                format!("reserved identifier: {name}"),
            ));
        }
        self.next += 1;
        if let Some(offset) = self.accept("(") {
            let args = self.list(")")?;
            return call(offset, name, None, args);
        }
        Ok(Expr {
            offset,
            kind: ExprKind::Ident(name),
        })
    }
}

#[cfg(test)]
mod tests;
