//! The fields of a stored Event that the server reads.

use stoa_objects::{partial, partial_structs};

partial_structs! {
    pub struct EventFields<'a> {
        r#type: &'a str,
        action: &'a str,
        reason: &'a str,
        message: &'a str,
        count: i64,
        event_time: &'a str,
        first_timestamp: &'a str,
        last_timestamp: &'a str,
        reporting_component: &'a str,
        reporting_instance: &'a str,
        involved_object: InvolvedObjectFields<'a>,
        source: EventSourceFields<'a>,
        series: Option<EventSeriesFields<'a>>,
    }

    pub struct InvolvedObjectFields<'a> {
        api_version: &'a str,
        kind: &'a str,
        namespace: &'a str,
        name: &'a str,
        uid: &'a str,
    }

    #[derive(PartialEq)]
    pub struct EventSourceFields<'a> {
        component: &'a str,
        host: &'a str,
    }

    #[derive(PartialEq)]
    pub struct EventSeriesFields<'a> {
        count: i64,
        last_observed_time: &'a str,
    }
}
