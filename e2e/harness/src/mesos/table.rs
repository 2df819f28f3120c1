//! Table-driven tests of Mesos's responses. Each row modifies valid calls and gives the expected
//! status and a text that the response must contain.
//!
//! ```text
//! call KILL {"type": "KILL", "framework_id": {"value": "$framework"}, "kill": {"task_id": {"value": "T"}}}
//! 202 | * |  |
//! 405 | * -SUBSCRIBE | method=GET | allow: POST
//! 400 | KILL | -.kill.task_id & Accept=text/html | task_id
//! ```
//!
//! `$name` is a variable from the context. A change sets `method=`, `path=` or `body=`, sets or
//! removes a header (`Name=value`, `-Name`), or sets or removes a field of the call
//! (`.field.0=value`, `-.field`). Changes are joined by ` & `.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;

use super::client::STREAM_ID;
use super::http::{RawHttpConnection, RawHttpRequest};
use crate::{TestError, TestResult};

/// The API under test and the values of a table's variables.
#[derive(Clone, Debug)]
pub struct TableContext {
    address: String,
    path: String,
    values: BTreeMap<String, String>,
}

impl TableContext {
    /// Creates a context for the API at this address and path.
    #[must_use]
    pub fn new(address: &str, path: &str) -> Self {
        Self {
            address: address.to_owned(),
            path: path.to_owned(),
            values: BTreeMap::new(),
        }
    }

    /// Sets the variable `$name`. `$stream` is also sent as `Mesos-Stream-Id`, except with
    /// SUBSCRIBE.
    #[must_use]
    pub fn with_variable(mut self, name: &str, value: &str) -> Self {
        self.values.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Substitutes variables, longest name first, so that `$task` does not match in `$tasks`.
    fn substitute(&self, text: &str) -> String {
        let mut names: Vec<_> = self.values.iter().collect();
        names.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
        let mut text = text.to_owned();
        for (name, value) in names {
            text = text.replace(&format!("${name}"), value);
        }
        text
    }
}

/// A parsed table of calls and expected responses.
#[derive(Clone, Debug, Default)]
pub struct CallTable {
    calls: Vec<(String, String)>,
    rows: Vec<CallTableRow>,
}

#[derive(Clone, Debug)]
struct CallTableRow {
    line: usize,
    status: u16,
    calls: String,
    changes: Vec<String>,
    expected_text: String,
}

/// One request and its expected response.
#[derive(Clone, Debug)]
struct CallTableCase {
    name: String,
    request: RawHttpRequest,
    status: u16,
    expected_text: String,
}

impl CallTable {
    /// Reads a table from a file.
    ///
    /// # Errors
    /// Fails if the file is missing or malformed.
    pub fn read(file: &Path) -> TestResult<Self> {
        let name = file.display().to_string();
        let text = std::fs::read_to_string(file).map_err(|e| TestError::from(e).context(&name))?;
        Self::parse(&text).map_err(|e| e.context(&name))
    }

    /// Parses a table.
    ///
    /// # Errors
    /// Fails on a line that is not a call, a row or a comment.
    pub fn parse(text: &str) -> TestResult<Self> {
        let mut table = Self::default();
        for (at, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let number = at + 1;
            if let Some(call) = line.strip_prefix("call ") {
                let (name, body) = call.split_once(' ').ok_or_else(|| {
                    TestError::new(format!("line {number}: a call without a body"))
                })?;
                table.calls.push((name.to_owned(), body.to_owned()));
            } else {
                table.rows.push(CallTableRow::parse(number, line)?);
            }
        }
        Ok(table)
    }

    /// Sends every case on a new connection and returns a message for each failure.
    ///
    /// # Errors
    /// Fails if the table names an unknown call or field.
    pub async fn run(&self, context: &TableContext) -> TestResult<Vec<String>> {
        let mut failures = Vec::new();
        for case in self.cases(context)? {
            if let Err(error) = case.check(&context.address).await {
                failures.push(format!("{}: {error}", case.name));
            }
        }
        Ok(failures)
    }

    fn cases(&self, context: &TableContext) -> TestResult<Vec<CallTableCase>> {
        let mut cases = Vec::new();
        for row in &self.rows {
            let before = cases.len();
            for (name, body) in self.calls.iter().filter(|(name, _)| row.applies_to(name)) {
                let name = format!("line {}, {name}", row.line);
                let case = row.case(context, name.clone(), body);
                cases.push(case.map_err(|e| e.context(&name))?);
            }
            if cases.len() == before {
                return Err(TestError::new(format!("line {}: no such call", row.line)));
            }
        }
        Ok(cases)
    }
}

impl CallTableRow {
    fn parse(line: usize, text: &str) -> TestResult<Self> {
        let columns: Vec<_> = text.split('|').map(str::trim).collect();
        let [status, calls, changes, says] = columns[..] else {
            return Err(TestError::new(format!(
                "line {line}: {} columns, not 4",
                columns.len()
            )));
        };
        let changes = changes.split(" & ").map(str::trim);
        Ok(Self {
            line,
            status: status.parse()?,
            calls: calls.to_owned(),
            changes: changes
                .filter(|c| !c.is_empty())
                .map(str::to_owned)
                .collect(),
            expected_text: says.to_owned(),
        })
    }

    /// Returns true if the row applies to the call. `*` matches every call, and `-NAME` excludes
    /// one.
    fn applies_to(&self, call: &str) -> bool {
        let mut words = self.calls.split_whitespace();
        let is_out = self
            .calls
            .split_whitespace()
            .any(|word| word.strip_prefix('-') == Some(call));
        !is_out && words.any(|word| word == "*" || word == call)
    }

    fn case(&self, context: &TableContext, name: String, body: &str) -> TestResult<CallTableCase> {
        let mut call: Value = serde_json::from_str(&context.substitute(body))?;
        let mut request = RawHttpRequest::new("POST", &context.path, Vec::new())
            .with_header("Content-Type", "application/json")
            .with_header("Accept", "application/json");
        if let Some(id) = context.values.get("stream")
            && call["type"] != "SUBSCRIBE"
        {
            request = request.with_header(STREAM_ID, id);
        }
        let mut raw = None;
        for change in &self.changes {
            let text = context.substitute(change);
            if text.starts_with('.') || text.starts_with("-.") {
                change_field(&mut call, &text)?;
                continue;
            }
            match text.split_once('=') {
                Some(("method", method)) => method.clone_into(&mut request.method),
                Some(("path", path)) => path.clone_into(&mut request.path),
                Some(("body", body)) => raw = Some(body.as_bytes().to_vec()),
                Some((header, value)) => request = request.with_header(header, value),
                None => match text.strip_prefix('-') {
                    Some(header) => request = request.without_header(header),
                    None => return Err(TestError::new(format!("`{text}` changes nothing"))),
                },
            }
        }
        request.body = match raw {
            Some(raw) => raw,
            None => serde_json::to_vec(&call)?,
        };
        Ok(CallTableCase {
            name,
            request,
            status: self.status,
            expected_text: context.substitute(&self.expected_text),
        })
    }
}

/// Modifies a message: `.a.0.b=value` sets a field (to a string if the value is not JSON), and
/// `-.a.b` removes one.
///
/// # Errors
/// Fails if the path does not exist.
pub fn change_field(call: &mut Value, change: &str) -> TestResult<()> {
    match change.split_once('=') {
        Some((path, value)) => {
            let value = serde_json::from_str(value).unwrap_or_else(|_| value.into());
            set(call, path, Some(value))
        }
        None => set(call, change.trim_start_matches('-'), None),
    }
}

fn set(call: &mut Value, path: &str, value: Option<Value>) -> TestResult<()> {
    let pointer = path.replace('.', "/");
    let missing = || TestError::new(format!("the call has no {path}"));
    let (parent, field) = pointer.rsplit_once('/').ok_or_else(missing)?;
    let parent = call.pointer_mut(parent).ok_or_else(missing)?;
    match (parent, value) {
        (Value::Array(list), Some(value)) => {
            *list.get_mut(field.parse::<usize>()?).ok_or_else(missing)? = value;
        }
        (Value::Object(map), Some(value)) => _ = map.insert(field.to_owned(), value),
        (Value::Object(map), None) => _ = map.remove(field).ok_or_else(missing)?,
        (_, _) => return Err(missing()),
    }
    Ok(())
}

impl CallTableCase {
    async fn check(&self, address: &str) -> TestResult<()> {
        let mut socket = RawHttpConnection::open(address).await?;
        socket.send(&self.request.to_bytes()).await?;
        let response = socket.response_start().await?;
        let text = format!("{}{}", response.head, response.text());
        let expected = self.expected_text.to_lowercase();
        if response.head.status == self.status && text.to_lowercase().contains(&expected) {
            return Ok(());
        }
        let short: String = text.chars().take(300).collect();
        Err(TestError::new(format!(
            "expected {} `{}`, got {short}",
            self.status, self.expected_text
        )))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TABLE: &str = r#"
# a comment
call A {"type": "A", "id": {"value": "$framework"}, "list": [1, 2]}
call SUBSCRIBE {"type": "SUBSCRIBE"}
202 | * | |
405 | * -SUBSCRIBE | method=GET & -Accept & Mesos-Stream-Id=x | allow
400 | A | .id.value=other & .list.1=null & -.type | no $framework
400 | A | body={"a":| "#;

    #[test]
    fn rows_apply_their_changes_to_calls() {
        let context = TableContext::new("h:1", "/p")
            .with_variable("framework", "F")
            .with_variable("stream", "S");
        let cases = CallTable::parse(TABLE).unwrap().cases(&context).unwrap();
        let text = |at: usize| String::from_utf8(cases[at].request.to_bytes()).unwrap();
        assert_eq!(cases.len(), 5);
        assert!(text(0).contains("Mesos-Stream-Id: S") && text(0).contains(r#""value":"F""#));
        assert!(!text(1).contains("Mesos-Stream-Id"), "{}", text(1));
        assert!(text(2).starts_with("GET /p ") && text(2).contains("Mesos-Stream-Id: x\r\n"));
        assert!(!text(2).contains("Accept"));
        assert!(text(3).contains(r#""value":"other""#) && text(3).contains("[1,null]"));
        assert!(!text(3).contains(r#""type""#), "{}", text(3));
        assert_eq!(cases[3].expected_text, "no F");
        assert!(text(4).ends_with("\r\n\r\n{\"a\":"));
    }

    #[test]
    fn a_row_that_matches_no_call_is_an_error() {
        let context = TableContext::new("h:1", "/p");
        for (row, why) in [
            ("202 | B | |", "no such call"),
            ("202 | A | -.none |", "has no .none"),
            ("202 | A | word |", "changes nothing"),
        ] {
            let text = format!("call A {{\"type\": \"A\"}}\n{row}");
            let fault = CallTable::parse(&text)
                .unwrap()
                .cases(&context)
                .unwrap_err();
            assert!(fault.to_string().contains(why), "{fault}");
        }
        assert!(CallTable::parse("202 | A |").is_err());
    }
}
