//! Every placement obstacle against every way to launch a task, on the real verbs.
//!
//! In each cell the task must not start, and for the right reason. It must then start once the
//! obstacle is removed, which shows that nothing else was in its way.

mod cell;

use serde_json::{Value, json};
use stoa_controllers::PlacementObstacle;
use stoa_manifests::accept::RefusalCause::{
    self, AgentUnavailable, AgentUnsuitable, ClaimUnavailable, InsufficientResources,
};

use cell::LaunchWay::{self, Binding, Builtin, Choice, Mesos, NewTask, NodeName, PendingTask};

/// One cause of an obstacle. `cell.rs` describes the cluster and the scripts.
#[derive(Default)]
struct ObstacleRow {
    /// The script that creates the obstacle.
    obstacle: String,
    /// The script that removes it.
    remedy: &'static str,
    /// A part of the waiting task's explanation.
    explanation: &'static str,
    /// Why an accept is refused. `None` if no offer may be made.
    refusal: Option<RefusalCause>,
    /// Why the accept of an offer from before the obstacle's last line is refused, if that is tried.
    late_refusal: Option<RefusalCause>,
    /// Further fields of the task's spec.
    fields: Value,
    /// Whether a gang that needs one rack is launched on `n1` and `n2`, instead of a task on `n1`.
    is_gang: bool,
    /// The ways that cannot express it, each with the reason.
    exceptions: Vec<(LaunchWay, &'static str)>,
}

fn row(obstacle: &str, remedy: &'static str, explanation: &'static str) -> ObstacleRow {
    ObstacleRow {
        obstacle: obstacle.to_owned(),
        remedy,
        explanation,
        ..ObstacleRow::default()
    }
}

impl ObstacleRow {
    fn refused(self, cause: RefusalCause) -> Self {
        Self {
            refusal: Some(cause),
            ..self
        }
    }

    fn late(self, cause: RefusalCause) -> Self {
        Self {
            late_refusal: Some(cause),
            ..self
        }
    }

    fn with(self, fields: Value) -> Self {
        Self { fields, ..self }
    }

    fn for_gang(self) -> Self {
        Self {
            is_gang: true,
            ..self
        }
        .except(
            &[NewTask, Mesos],
            "only a controller creates the members of a gang",
        )
    }

    fn except(mut self, ways: &[LaunchWay], reason: &'static str) -> Self {
        self.exceptions
            .extend(ways.iter().map(|way| (*way, reason)));
        self
    }

    /// Like [`Self::with`], for fields that Mesos's API lacks.
    fn with_native(self, fields: Value) -> Self {
        self.with(fields)
            .except(&[Mesos], "a TaskInfo has no such field")
    }

    fn with_reservation_affinity(self, affinity: Value) -> Self {
        let mut fields = json!({});
        fields["reservationAffinity"] = affinity;
        self.with_native(fields)
            .except(&[Binding, NodeName], "a Pod has no such field")
    }

    fn with_gpu_model(self) -> Self {
        self.with_native(
            json!({ "resources": { "gpus": "1" }, "gpuSelector": { "model": "a100" } }),
        )
    }

    /// Gives the task a claim that is bound to a volume with these fields.
    fn with_claim(mut self, volume: &str) -> Self {
        let both = r#""accessModes": ["ReadWriteOnce"], "storageClassName": """#;
        let size = r#"{"storage": "1Gi"}"#;
        self.obstacle += &format!(
            r#"
            put persistentvolumes v {{{both}, "capacity": {size}, {volume}}}
            put persistentvolumeclaims c {{{both}, "resources": {{"requests": {size}}}}}"#
        );
        let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "c" } });
        self.with_native(json!({ "volumes": [volume] }))
    }
}

fn host_port(port: u16) -> Value {
    json!({ "ports": [{ "containerPort": port, "hostPort": port }] })
}

fn affinity(rule: &str) -> Value {
    let term =
        json!({ "topologyKey": "rack", "labelSelector": { "matchLabels": { "app": "db" } } });
    json!({ "affinity": { rule: { "requiredDuringSchedulingIgnoredDuringExecution": [term] } } })
}

fn in_rack_2() -> Value {
    let rack = json!({ "key": "rack", "operator": "In", "values": ["r2"] });
    json!({ "nodeSelectorTerms": [{ "matchExpressions": [rack] }] })
}

/// Defines a test for each obstacle, and a match that compiles only if none is missing.
macro_rules! matrix {
    ($($variant:ident as $test:ident: $($row:expr),+;)+) => {
        const _: fn(&PlacementObstacle) = |obstacle| match obstacle {
            $(PlacementObstacle::$variant { .. })|+ => {}
        };
        $(#[test]
        fn $test() {
            cell::check_all(&[$($row),+]);
        })+
    };
}

matrix! {
    NotReady as not_ready:
        row("n1 phase=Registering", "n1", "is Registering").late(AgentUnavailable);
    DiskPressure as disk_pressure: row("n1 full", "n1", "nearly full").late(AgentUnavailable);
    Closed as closed:
        row("n1 drain", "n1", "is being drained").late(AgentUnavailable),
        row("n1 cordoned", "n1", "is cordoned")
            .late(AgentUnavailable)
            .except(&[Binding, NodeName], "a Pod that names its node tolerates a cordon");
    GroupElsewhere as group_elsewhere:
        row("n1 cpus=2\nn2 cpus=2 rack=r2", "n2 cpus=2", "rack")
            .for_gang()
            .refused(RefusalCause::AffinityViolated);
    MissingVolume as missing_volume:
        row("", "volume data agent=n1 pool=p size=1Gi", "volume data")
            .with(json!({ "volumes": [{ "name": "v", "persistent": { "name": "data" } }] }))
            .except(&[Binding, NodeName], "a Pod reaches a Volume only through a claim")
            .refused(RefusalCause::VolumeUnavailable);
    UnreachableClaim as unreachable_claim:
        row("", "n1 rack=r2", "outside the nodeAffinity")
            .with_claim(&format!(
                r#""local": {{"path": "/data"}}, "nodeAffinity": {{"required": {}}}"#,
                in_rack_2()
            ))
            .refused(ClaimUnavailable);
    MissingCsiDriver as missing_csi_driver:
        row("", "n1 csi.stoa.dev/example.com=true", "has no CSI plugin")
            .with_claim(r#""csi": {"driver": "example.com", "volumeHandle": "v"}"#)
            .refused(ClaimUnavailable);
    Infeasible as infeasible:
        row("n1 taint=gpu:NoExecute", "n1", "has the taint gpu").late(AgentUnavailable),
        row("", "n1 rack=r2", "node affinity")
            .with_native(json!({ "affinity": { "nodeAffinity": {
                "requiredDuringSchedulingIgnoredDuringExecution": in_rack_2(),
            }}}))
            .refused(AgentUnsuitable);
    NotOffered as not_offered:
        row("n1 rack=unwanted", "n1", "offer constraints")
            .late(AgentUnavailable)
            .except(&[Builtin, Binding, NodeName], "they take no offers");
    Borrowed as borrowed:
        row("pool p tolerates=stoa.dev/borrowed\nn1 taint=stoa.dev/borrowed", "n1", "is borrowed")
            .with_claim(r#""hostPath": {"path": "/data"}"#)
            .refused(AgentUnsuitable);
    Maintenance as maintenance:
        row("n1 away=900..9000", "n1", "is being drained").late(AgentUnavailable),
        row("n1 away=5000..9000", "n1", "maintenance")
            .with_native(json!({ "expectedDuration": "2h" }))
            .refused(AgentUnsuitable);
    TooLarge as too_large: row("n1 cpus=1", "n1", "needs 2 cpus").refused(InsufficientResources);
    TakesGuarantees as takes_guarantees:
        ObstacleRow::default().except(
            &[Builtin, PendingTask, NewTask, Mesos, Choice, Binding, NodeName],
            "only a Reservation meets it; a task meets `Held`",
        );
    PortTaken as port_taken:
        row("task x framework=other ports=30001", "finish x", "port 30001")
            .with(host_port(30_001))
            .refused(InsufficientResources);
    NodePort as node_port:
        row(
            r#"put services s {"type": "NodePort", "ports": [{"port": 80, "nodePort": 30001}]}"#,
            "delete s kind=services",
            "node port",
        )
        .with(host_port(30_001))
        .refused(InsufficientResources);
    Reserved as reserved:
        row("reservation r pool=q cpus=1 exclusive", "delete r kind=reservations", "default/r"),
        row(
            r#"put reservations r {"pool": "p", "framework": "sibling", "resources": {"cpus": 3}}"#,
            "delete r kind=reservations",
            "default/r",
        )
        .refused(InsufficientResources),
        row("reservation r pool=p cpus=3 task=db", "reservation r pool=p cpus=3", "for task db")
            .refused(RefusalCause::CapacityHeld);
    RefusedReservation as refused_reservation:
        row("reservation r pool=p cpus=3", "delete r kind=reservations", "that it refuses")
            .with_reservation_affinity(json!({ "except": ["r"] }))
            .refused(AgentUnsuitable);
    OutsideReservation as outside_reservation:
        row("", "reservation r pool=p cpus=2", "its reservation default/r")
            .with_reservation_affinity(json!({ "only": "r" }))
            .refused(AgentUnsuitable);
    ReservationFull as reservation_full:
        row("reservation r pool=p cpus=2\npass 100\ntask x framework=sibling cpus=1", "finish x", "too little free in")
            .with_reservation_affinity(json!({ "only": "r" }))
            .refused(InsufficientResources);
    Held as held:
        row("pool q guarantees=cpus:2\ntask x framework=sibling cpus=1", "pool q", "guarantee")
            .refused(InsufficientResources);
    Booked as booked:
        row(
            "reservation r pool=q cpus=3 starts=1100 expires=1200",
            "delete r kind=reservations",
            "keeps capacity for reservation",
        )
        .refused(RefusalCause::CapacityHeld);
    Insufficient as insufficient:
        row("task x framework=other cpus=3", "finish x", "needs 2 cpus")
            .refused(InsufficientResources);
    CsiVolumeLimit as csi_volume_limit:
        row("n1 csi-volumes=0", "n1 csi-volumes=1", "its maximum of 0 volumes")
            .with_claim(r#""csi": {"driver": "example.com", "volumeHandle": "v"}"#)
            .refused(InsufficientResources);
    MissingGpu as missing_gpu:
        row("n1 gpus=2 cards=L4,L4", "n1 gpus=2 cards=L4,A100", "too few GPUs of the model a100")
            .with_gpu_model()
            .refused(AgentUnsuitable);
    NoFreeGpu as no_free_gpu:
        row("n1 gpus=2 cards=L4,A100\ntask x framework=other gpus=1", "finish x", "too few free GPUs of the model a100")
            .with_gpu_model()
            .refused(InsufficientResources);
    NoAddress as no_address:
        row(
            r#"put podnetworks default {"cidr": "10.192.0.0/16", "blockPrefix": 30}
            n1 block=10.192.0.0/30
            task x framework=other bridge"#,
            "finish x",
            "Pod addresses",
        )
        .with(json!({ "network": { "mode": "Bridge" } }))
        .refused(InsufficientResources);
    InterTaskAffinity as inter_task_affinity:
        row("task x framework=other apart=app:web", "finish x", "whose anti-affinity")
            .refused(RefusalCause::AffinityViolated),
        row("task x framework=other label=app:db", "finish x", "its anti-affinity")
            .with_native(affinity("podAntiAffinity"))
            .refused(RefusalCause::AffinityViolated),
        row("", "task x framework=other label=app:db", "its affinity")
            .with_native(affinity("podAffinity"))
            .refused(RefusalCause::AffinityViolated);
    MaxRunning as max_running:
        row("task x framework=sibling cpus=1\npool p cap=1", "finish x", "at most 1")
            .late(RefusalCause::MaxRunningReached);
    BidTooLow as bid_too_low:
        row("pool p policy=LimitedPrice reserve=2", "pool p policy=LimitedPrice reserve=1", "bid")
            .with(json!({ "bid": 1 }))
            .except(&[Mesos], "its tasks bid the reserve price")
            .refused(RefusalCause::BidTooLow);
}
