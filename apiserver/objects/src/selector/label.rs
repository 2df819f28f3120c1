//! Label selectors: `a=b,c!=d,e in (x,y),f notin (z),g,!h,i>5`.

use serde_json::{Map, Value};
use stoa_manifests::selector::LabelOperator;

use crate::status::StatusError;

/// One requirement on a label.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelRequirement {
    /// The label's key.
    pub key: String,
    /// The comparison.
    pub operator: LabelOperator,
    /// The values; none for Exists and DoesNotExist.
    pub values: Vec<String>,
}

impl LabelRequirement {
    /// Returns true if the labels meet the requirement.
    #[must_use]
    pub fn matches(&self, labels: Option<&Map<String, Value>>) -> bool {
        let value = labels
            .and_then(|all| all.get(&self.key))
            .and_then(Value::as_str);
        // As in Kubernetes, `>` and `<` in a query select only integers.
        let compares = matches!(self.operator, LabelOperator::Greater | LabelOperator::Less);
        let value = value.filter(|text| !compares || text.parse::<i64>().is_ok());
        self.operator.matches(&self.values, value)
    }

    /// Returns the value that the label must have, if exactly one is allowed.
    #[must_use]
    pub fn exact_value(&self) -> Option<&str> {
        match (self.operator, self.values.as_slice()) {
            (LabelOperator::In, [one]) => Some(one),
            (
                LabelOperator::In
                | LabelOperator::NotIn
                | LabelOperator::Exists
                | LabelOperator::DoesNotExist
                | LabelOperator::Greater
                | LabelOperator::Less,
                [..],
            ) => None,
        }
    }
}

/// Parses a label selector.
///
/// # Errors
/// 400 with the token that was found and those that were expected.
pub fn parse(text: &str) -> Result<Vec<LabelRequirement>, StatusError> {
    let mut parser = LabelSelectorParser {
        tokens: tokenize(text),
        next: 0,
    };
    let requirements = parser.requirements()?;
    requirements.iter().try_for_each(check)?;
    Ok(requirements)
}

fn parse_error(message: &str) -> StatusError {
    StatusError::bad_request(format!("unable to parse requirement: {message}"))
}

/// Splits a selector into identifiers and punctuation, dropping whitespace.
fn tokenize(text: &str) -> Vec<String> {
    let mut found: Vec<String> = Vec::new();
    let mut in_word = false;
    for c in text.chars() {
        let mark = matches!(c, '=' | '!' | '(' | ')' | ',' | '<' | '>');
        if c.is_whitespace() {
            in_word = false;
        } else if mark {
            let joins = c == '=' && !in_word && found.last().is_some_and(|t| t == "=" || t == "!");
            match found.last_mut() {
                Some(last) if joins => last.push(c),
                Some(_) | None => found.push(c.to_string()),
            }
            in_word = false;
        } else if in_word {
            if let Some(last) = found.last_mut() {
                last.push(c);
            }
        } else {
            found.push(c.to_string());
            in_word = true;
        }
    }
    found
}

struct LabelSelectorParser {
    tokens: Vec<String>,
    next: usize,
}

impl LabelSelectorParser {
    fn peek(&self) -> &str {
        self.tokens.get(self.next).map_or("", String::as_str)
    }

    fn take(&mut self) -> String {
        let token = self.peek().to_owned();
        self.next += 1;
        token
    }

    fn requirements(&mut self) -> Result<Vec<LabelRequirement>, StatusError> {
        let mut found = Vec::new();
        while !self.peek().is_empty() {
            found.push(self.requirement()?);
            match self.take().as_str() {
                "" => break,
                "," if self.peek().is_empty() => {
                    return Err(parse_error("found '', expected: identifier after ','"));
                }
                "," => {}
                other => {
                    return Err(parse_error(&format!(
                        "found '{other}', expected: ',' or 'end of string'"
                    )));
                }
            }
        }
        Ok(found)
    }

    fn requirement(&mut self) -> Result<LabelRequirement, StatusError> {
        let negated = self.peek() == "!";
        if negated {
            self.take();
        }
        let key = self.identifier("identifier")?;
        if negated {
            return Ok(LabelRequirement {
                key,
                operator: LabelOperator::DoesNotExist,
                values: Vec::new(),
            });
        }
        if matches!(self.peek(), "" | ",") {
            return Ok(LabelRequirement {
                key,
                operator: LabelOperator::Exists,
                values: Vec::new(),
            });
        }
        let (operator, list) = self.operator()?;
        let values = if list {
            self.list()?
        } else {
            vec![self.value()]
        };
        Ok(LabelRequirement {
            key,
            operator,
            values,
        })
    }

    fn operator(&mut self) -> Result<(LabelOperator, bool), StatusError> {
        Ok(match self.take().as_str() {
            "=" | "==" => (LabelOperator::In, false),
            "!=" => (LabelOperator::NotIn, false),
            ">" => (LabelOperator::Greater, false),
            "<" => (LabelOperator::Less, false),
            "in" => (LabelOperator::In, true),
            "notin" => (LabelOperator::NotIn, true),
            other => {
                const WANTED: &str = "expected: in, notin, =, ==, !=, gt, lt";
                return Err(parse_error(&format!("found '{other}', {WANTED}")));
            }
        })
    }

    fn identifier(&mut self, wanted: &str) -> Result<String, StatusError> {
        let token = self.take();
        if token.is_empty() || is_punctuation(&token) {
            return Err(parse_error(&format!("found '{token}', expected: {wanted}")));
        }
        Ok(token)
    }

    /// A value may be empty: `a=`.
    fn value(&mut self) -> String {
        if is_punctuation(self.peek()) {
            String::new()
        } else {
            self.take()
        }
    }

    fn list(&mut self) -> Result<Vec<String>, StatusError> {
        let open = self.take();
        if open != "(" {
            return Err(parse_error(&format!("found '{open}', expected: '('")));
        }
        let mut values = Vec::new();
        loop {
            values.push(self.value());
            match self.take().as_str() {
                "," => {}
                ")" => return Ok(values),
                other => {
                    return Err(parse_error(&format!(
                        "found '{other}', expected: ',' or ')'"
                    )));
                }
            }
        }
    }
}

fn is_punctuation(token: &str) -> bool {
    matches!(token, "=" | "==" | "!" | "!=" | "(" | ")" | "," | "<" | ">")
}

fn check(requirement: &LabelRequirement) -> Result<(), StatusError> {
    if let Some(problem) = stoa_manifests::names::label_key(&requirement.key) {
        let key = &requirement.key;
        return Err(parse_error(&format!(
            "key: Invalid value: \"{key}\": {problem}"
        )));
    }
    if matches!(
        requirement.operator,
        LabelOperator::Greater | LabelOperator::Less
    ) {
        let integers = requirement
            .values
            .iter()
            .all(|value| value.parse::<i64>().is_ok());
        if !integers {
            const TEXT: &str = "for 'Gt', 'Lt' operators, the value must be an integer";
            return Err(parse_error(&format!(
                "values[0]: Invalid value: {:?}: {TEXT}",
                requirement.values[0]
            )));
        }
    }
    let bad = requirement
        .values
        .iter()
        .find_map(|v| Some((v, stoa_manifests::names::label_value(v)?)));
    match bad {
        Some((value, problem)) => {
            let key = &requirement.key;
            Err(parse_error(&format!(
                "values[0][{key}]: Invalid value: \"{value}\": {problem}"
            )))
        }
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn matching() {
        let labels = json!({"a": "b", "tier": "web", "n": "7", "empty": ""});
        for (text, holds) in [
            ("", true),
            ("a", true),
            ("!a", false),
            ("zz", false),
            ("!zz", true),
            ("a=b", true),
            ("a==b", true),
            (" a = b , tier = web ", true),
            ("a!=b", false),
            ("zz!=b", true),
            ("a in (x,b)", true),
            ("a in(x)", false),
            ("a notin (x, y)", true),
            ("zz notin (x)", true),
            ("empty=", true),
            ("empty in (,x)", true),
            ("a=,n", false),
            ("n>5", true),
            ("n<5", false),
            ("zz>5", false),
            ("example.com/x!=1", true),
        ] {
            let all = parse(text).unwrap();
            assert_eq!(
                all.iter().all(|r| r.matches(labels.as_object())),
                holds,
                "{text}"
            );
        }
    }

    #[test]
    fn errors() {
        for text in [
            ",",
            "a,",
            "a b",
            "a in",
            "a in (",
            "a in (b",
            "a in b",
            "=b",
            "a!b",
            "a=b=c",
            "!",
            "a>x",
            "a in (b))",
            "-a=b",
            "a=b!",
            "a=/",
            "x/y/z=1",
        ] {
            let failure = parse(text).unwrap_err();
            assert_eq!(failure.code(), 400, "{text}");
        }
        assert_eq!(
            parse("a in b").unwrap_err().message(),
            "unable to parse requirement: found 'b', expected: '('"
        );
    }
}
