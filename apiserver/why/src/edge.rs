//! Reads the objects that an explanation needs.

pub(crate) mod read;

pub(crate) mod diagnose;

mod related;

pub(crate) mod restore;

mod lister;

mod checks;

pub(crate) mod object;

pub(crate) mod problems;

pub(crate) mod queue;
