//! The final answers to a write. The commit has decided the revision of each object.

use std::sync::Arc;

use manifests::kinds::API_VERSION;
use objects::metadata;
use objects::object::Form;
use objects::order;
use objects::registry::Descriptor;
use serde_json::{Value, json};
use store::{Op, View};

use crate::call::{List, Reply};
use crate::render;
use crate::vault::Vault;
use crate::verbs::{Answer, Shown};
use crate::world::{Commit, World};

/// Most warnings in one answer. Each becomes a header.
const WARNINGS_MAX: usize = 32;

/// The answers to one request.
#[derive(Debug)]
pub struct Settled {
    /// Store revision after the commit.
    pub revision: u64,
    /// In the order of the writes.
    pub answers: Vec<Final>,
}

/// The final answer to one write.
#[derive(Clone, Debug)]
pub struct Final {
    code: u16,
    form: Form,
    resource: Arc<Descriptor>,
    warnings: Vec<String>,
}

/// The answers to a dry run.
#[must_use]
pub fn preview(world: &World, answers: Vec<Answer>) -> Settled {
    let finals = answers.into_iter().map(|answer| {
        let form = match answer.shown {
            Shown::Stored(key) => world.preview(&key),
            Shown::Removed(_, value) | Shown::Value(value) => Form::Value(value),
        };
        Final {
            code: answer.code,
            form,
            resource: answer.resource,
            warnings: answer.warnings,
        }
    });
    Settled {
        revision: world.view().revision(),
        answers: finals.collect(),
    }
}

/// The answers after a commit.
#[must_use]
pub fn settle(
    commit: &Commit,
    ops: &[Op],
    answers: &[Answer],
    revisions: &[u64],
    revision: u64,
) -> Settled {
    let finals = answers.iter().map(|answer| {
        let form = match &answer.shown {
            Shown::Stored(key) => match commit.committed(ops, key, revisions) {
                Some(item) => Form::Stored(item),
                None => Form::Value(Value::Null),
            },
            Shown::Removed(key, value) => {
                let at = commit.revision(key, revisions);
                Form::Value(versioned(value.clone(), at))
            }
            Shown::Value(value) => Form::Value(value.clone()),
        };
        finish(answer, form)
    });
    Settled {
        revision,
        answers: finals.collect(),
    }
}

/// The answers to an earlier attempt, read from a view right after it.
#[must_use]
pub fn recall((view, vault): (&View, &Vault), answers: &[Answer], revision: u64) -> Settled {
    let finals = answers.iter().map(|answer| {
        let form = match &answer.shown {
            Shown::Stored(key) => match view.get(key) {
                // The view is a later one if the history has lost that attempt.
                Some(item) if item.create_revision <= revision => Form::Stored(vault.open(item)),
                Some(_) | None => Form::Value(Value::Null),
            },
            Shown::Removed(_, value) | Shown::Value(value) => Form::Value(value.clone()),
        };
        finish(answer, form)
    });
    Settled {
        revision,
        answers: finals.collect(),
    }
}

fn finish(answer: &Answer, form: Form) -> Final {
    let (resource, warnings) = (Arc::clone(&answer.resource), answer.warnings.clone());
    Final {
        code: answer.code,
        form,
        resource,
        warnings,
    }
}

fn versioned(mut object: Value, revision: Option<u64>) -> Value {
    if let Some(revision) = revision {
        metadata::map(&mut object).insert("resourceVersion".into(), revision.to_string().into());
    }
    object
}

impl Final {
    /// The resource that was written.
    #[must_use]
    pub fn resource(&self) -> &Descriptor {
        &self.resource
    }

    /// The resource that was written, shared.
    #[must_use]
    pub fn shared_resource(&self) -> Arc<Descriptor> {
        Arc::clone(&self.resource)
    }

    /// The object, stored or computed.
    #[must_use]
    pub fn form(&self) -> &Form {
        &self.form
    }

    /// Replaces the object.
    pub fn set_form(&mut self, form: Form) {
        self.form = form;
    }

    /// The object.
    #[must_use]
    pub fn object(&self) -> Value {
        self.form.to_value()
    }

    /// The reply to a single write.
    #[must_use]
    pub fn reply(self) -> Reply {
        match self.form {
            Form::Value(status) if status["kind"] == "Status" => Reply::Status {
                code: self.code,
                status,
            },
            Form::Value(_) | Form::Stored(_) => Reply::Object {
                code: self.code,
                object: self.form,
                warnings: self.warnings,
            },
        }
    }
}

impl Settled {
    /// The reply to a deletecollection.
    #[must_use]
    pub fn list(self, resource: &Descriptor) -> Reply {
        let mut items = Vec::new();
        for answer in &self.answers {
            let mut item = answer.form.to_value();
            resource.to_shown(&mut item);
            items.push(item);
        }
        let head = List {
            revision: self.revision,
            ..List::default()
        };
        let list = json!({
            "kind": resource.list_kind, "apiVersion": resource.api_version(),
            "metadata": render::list_metadata(&head), "items": items,
        });
        Reply::Encoded {
            code: 200,
            json: order::line(&list),
            warnings: Vec::new(),
        }
    }

    /// The reply to a transaction.
    #[must_use]
    pub fn transaction_result(self) -> Reply {
        let mut out = format!(
            "{{\"apiVersion\":\"{API_VERSION}\",\"kind\":\"TransactionResult\",\"revision\":\"{}\",\"results\":[",
            self.revision
        )
        .into_bytes();
        for (n, answer) in self.answers.iter().enumerate() {
            if n > 0 {
                out.push(b',');
            }
            render::append(&mut out, &answer.resource, &answer.form);
        }
        out.extend_from_slice(b"]}\n");
        let warnings = self.answers.into_iter().flat_map(|answer| answer.warnings);
        let warnings = warnings.take(WARNINGS_MAX).collect();
        Reply::Encoded {
            code: 200,
            json: out.into(),
            warnings,
        }
    }
}
