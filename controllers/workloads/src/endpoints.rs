//! The controllers that publish where a Service leads: EndpointSlices, the older Endpoints, and the
//! addresses of load balancers and Ingresses.

mod selected;

mod selector_index;

mod slices;

mod slice_controller;

mod legacy;

mod mirror;

mod mesos_names;

mod addresses;

#[cfg(test)]
mod tests;

pub(crate) use addresses::{IngressStatusController, LoadBalancerController};
pub(crate) use legacy::EndpointsController;
pub(crate) use mesos_names::MesosNameController;
pub(crate) use mirror::MirrorController;
pub(crate) use slice_controller::SliceController;
