//! Runs strategies and verbs in unit tests.

use std::cell::RefCell;
use std::sync::{Arc, LazyLock};

use jiff::Timestamp;
use serde_json::Value;
use stoa_objects::registry::{ResourceDescriptor, ResourceRegistry};
use stoa_objects::served;
use stoa_objects::status::{StatusCause, StatusError};
use stoa_objects::user::User;

use crate::authorize::Authorizer;
use crate::kinds::{self, ObjectChange};

pub(crate) static REGISTRY: LazyLock<ResourceRegistry> = LazyLock::new(served::initial);

thread_local! {
    static BUILT: RefCell<Vec<&'static str>> = RefCell::default();
    /// The keys and prefixes that each running admission plugin has read, the innermost last.
    pub(crate) static READS: RefCell<Vec<Vec<String>>> = RefCell::default();
}

/// Records a read of a key or prefix, if an admission plugin is running.
pub(crate) fn record_read(key: &[u8]) {
    READS.with_borrow_mut(|plugins| {
        if let Some(reads) = plugins.last_mut() {
            reads.push(String::from_utf8_lossy(key).into_owned());
        }
    });
}

/// While it lives, reads need no declaration. They concern only stored work that may give way, or the
/// data version, so they impose no order on the objects of a file.
pub(crate) struct UnorderedReads;

impl UnorderedReads {
    pub(crate) fn enter() -> Self {
        READS.with_borrow_mut(|plugins| plugins.push(Vec::new()));
        Self
    }
}

impl Drop for UnorderedReads {
    fn drop(&mut self) {
        READS.with_borrow_mut(Vec::pop);
    }
}

/// Records that this thread has decoded or built a value of the named type.
pub(crate) fn count(type_name: &'static str) {
    BUILT.with_borrow_mut(|all| all.push(type_name));
}

/// Returns what [`count`] has recorded since the last call.
pub(crate) fn take_counted() -> Vec<&'static str> {
    BUILT.take()
}

pub(crate) fn resource(kind: &str) -> &'static Arc<ResourceDescriptor> {
    REGISTRY.iter().find(|one| one.kind == kind).unwrap()
}

/// Returns the object after its strategy has prepared it for the controllers.
pub(crate) fn prepared(
    kind: &str,
    object: Value,
    old: Option<&Value>,
) -> Result<Value, StatusError> {
    let change = ObjectChange {
        resource: resource(kind),
        subresource: "",
        old,
        user: &User::controllers(),
        authorizer: &Authorizer::open(),
        now: Timestamp::UNIX_EPOCH,
    };
    let mut object = object.into();
    change.prepare(&mut object)?;
    Ok(object.into_json())
}

/// Returns what the strategy finds invalid.
pub(crate) fn causes(kind: &str, object: &Value, old: Option<&Value>) -> Vec<StatusCause> {
    let resource = resource(kind);
    (kinds::strategy(resource.id()).validate)(resource, &object.clone().into(), old)
}
