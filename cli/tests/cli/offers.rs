//! `stoa offer`, as a user with the role `edit`, and the columns of `get offers`.

use super::*;

/// A cluster with the tour's objects: one reserved offer of 0.5 CPUs, and one of the other 1.5.
struct OfferCluster {
    up: UpProcess,
    dir: tempfile::TempDir,
}

impl OfferCluster {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let up = UpProcess::spawn(&mut stoa(dir.path(), "up --agent-resources cpus=2;mem=1Gi"));
        let cluster = Self { up, dir };
        cluster.apply(&std::fs::read_to_string(example("tour.yaml")).unwrap());
        cluster.apply(
            "{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: jane}, \
             roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: edit}, \
             subjects: [{apiGroup: rbac.authorization.k8s.io, kind: User, name: jane}]}",
        );
        cluster
    }

    fn apply(&self, manifests: &str) {
        let said = piped(self.dir.path(), "apply -f -", manifests);
        assert_eq!(said.code, Some(0), "{}", said.err);
    }

    fn add_task(&self, name: &str, framework: &str, cpus: &str) {
        self.apply(&format!(
            "{{apiVersion: stoa.dev/v1, kind: Task, metadata: {{name: {name}}}, spec: \
             {{framework: {framework}, command: [echo], resources: {{cpus: '{cpus}', mem: 16Mi}}}}}}"
        ));
    }

    /// Checks a command's exit code and a part of its output, and returns the output.
    #[track_caller]
    fn check(&self, line: &str, code: i32, part: &str) -> String {
        let said = run(self.dir.path(), &format!("{line} --as jane"));
        let all = said.out + &said.err;
        assert!(
            said.code == Some(code) && all.contains(part),
            "{line}: {:?} {all}",
            said.code
        );
        all
    }

    /// Waits for the reserved offer and the other one, and returns their names.
    fn offers(&self) -> [String; 2] {
        let started = Instant::now();
        loop {
            let table = run(self.dir.path(), "get offers --as jane").out;
            let name = |cpus: &str, reservation: &str| {
                let mut rows = table
                    .lines()
                    .map(|it| Vec::from_iter(it.split_whitespace()));
                let wanted = [cpus, "Open", "59m", reservation];
                let row = rows.find(|row| [row[3], row[5], row[7], row[8]] == wanted);
                row.map(|row| row[0].to_owned())
            };
            if let Some(names) = name("0.5", "default/training").zip(name("1.5", "<none>")) {
                return names.into();
            }
            assert!(started.elapsed() < TIMEOUT, "{table}");
        }
    }
}

#[test]
fn named_offers_combine_and_each_refusal_is_shown() {
    let cluster = OfferCluster::start();
    cluster.add_task("one", "trainer", "1");
    cluster.add_task("two", "trainer", "1");
    let [reserved, other] = cluster.offers();
    let small = format!("offer accept {reserved} --task one,task/two");
    cluster.check(&small, 1, "task/one: InsufficientResources");
    cluster.check(&small, 1, "task/two: InsufficientResources");
    cluster.check("offer accept gone --task one", 3, "OfferEnded");
    cluster.check(&format!("{small},typo"), 3, "task/typo: TaskNotPending");
    let both = format!("{small} offer.stoa.dev/{other}");
    cluster.check(
        &format!("{both} --dry-run"),
        0,
        "two launched on a1 (server dry run)",
    );
    cluster.check(&both, 0, &format!("{other} accepted\n"));
    cluster.check("wait task/one task/two --for=condition=Complete", 0, "");
    assert_eq!(cluster.up.interrupt(), Some(0));
}

#[test]
fn a_task_alone_finds_its_offers_reserved_first() {
    let cluster = OfferCluster::start();
    cluster.add_task("one", "trainer", "1");
    cluster.add_task("huge", "trainer", "100");
    cluster.apply(
        "{apiVersion: stoa.dev/v1, kind: Framework, metadata: {name: plain}, spec: {pool: ml}}",
    );
    cluster.add_task("placed", "plain", "100");
    let [reserved, other] = cluster.offers();
    for (flags, code, part) in [
        ("huge", 1, "task/huge: InsufficientResources"),
        ("one --reservation training", 1, &reserved),
        ("one --dry-run=server", 0, &reserved),
        ("one --dry-run=server --agent a1", 0, &other),
        ("one --agent a9", 124, "no open offer on agent a9"),
        ("placed", 1, "framework plain gets no offers"),
        ("typo", 3, "not found"),
        ("train -o name", 0, &reserved),
        ("train", 1, "not Pending"),
    ] {
        cluster.check(
            &format!("offer accept --timeout 0 --task {flags}"),
            code,
            part,
        );
    }
    cluster.check(
        "get task/train -o jsonpath={.spec.reservation}",
        0,
        "default/training",
    );
    assert_eq!(cluster.up.interrupt(), Some(0));
}

#[test]
fn offers_are_declined_by_name_or_by_framework() {
    let cluster = OfferCluster::start();
    let [reserved, other] = cluster.offers();
    let dry = "offer decline --framework trainer --dry-run";
    cluster.check(
        &format!("{dry} --refuse-for 2m -o jsonpath={{.status.refuseSeconds}}"),
        0,
        "120",
    );
    let narrowed = cluster.check(
        &format!("{dry} --reservation default/training"),
        0,
        &reserved,
    );
    assert_eq!(narrowed.lines().count(), 1, "{narrowed}");
    cluster.check(
        &format!("offer decline gone {other} --refuse-for 1h"),
        3,
        " declined\n",
    );
    cluster.check(
        "offer decline --framework trainer --refuse-for 1h",
        0,
        &reserved,
    );
    cluster.check(&format!("{dry} --agent a9"), 0, "has no open offer");
    assert_eq!(cluster.up.interrupt(), Some(0));
}

#[test]
fn an_accept_waits_for_an_offer() {
    let cluster = OfferCluster::start();
    let [reserved, _] = cluster.offers();
    cluster.check(
        &format!("offer decline {reserved} --refuse-for 1h"),
        0,
        "declined",
    );
    let line = "offer accept --task train --reservation training --timeout 1m";
    let mut accept = stoa(cluster.dir.path(), line);
    let mut accept = accept.stderr(Stdio::piped()).spawn().unwrap();
    let mut errors = BufReader::new(accept.stderr.take().unwrap()).lines();
    assert!(errors.next().unwrap().unwrap().starts_with("waiting for"));
    cluster.check(
        r#"patch framework/trainer -p {"spec":{"demand":{"revived":1}}}"#,
        0,
        "",
    );
    assert!(accept.wait().unwrap().success());
    assert_eq!(cluster.up.interrupt(), Some(0));
}
