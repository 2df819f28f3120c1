//! Tests the cost of a pending reservation.

use serde_json::json;

use super::ReservationReconciler;
use crate::reconcile::tests::ReconcilerFixture;

#[test]
fn agents_are_rechecked_only_after_capacity_may_have_been_freed() {
    let mut fixture = ReconcilerFixture::new(ReservationReconciler::default());
    let spec = json!({ "pool": "p", "count": 1, "resources": { "cpus": 1 } });
    fixture.observe("reservations", "r", json!({ "spec": spec }));
    let mut status = fixture.writes()[0]["status"].clone();
    status["planned"] = json!([]);
    assert_eq!(status["phase"], "Pending");
    fixture.observe(
        "reservations",
        "r",
        json!({ "spec": spec, "status": status }),
    );
    for _ in 0..50 {
        let result = fixture.reconcile();
        assert_eq!((result.writes.len(), result.wake_at), (0, None));
    }
}
