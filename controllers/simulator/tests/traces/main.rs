//! Replays small traces in each format and spelling, and checks the reports.
#![expect(clippy::unwrap_used, reason = "a test's unwrap is its assertion")]

use stoa_manifests::decode::decode;
use stoa_simulator::replay::{self, ReplayPlan, ReplayReport, TraceFormat, TraceReader};

const GOOGLE_HEADER: &str =
    "time,missing,job,index,host,event,user,class,priority,cpus,memory,disk,different";
const GOOGLE: &str = "0,,1,0,,0,u,3,9,0.125,0.25,0.001,0
1000000,,1,0,5,1,u,3,9,0.125,0.25,0.001,0
600000000,,1,0,5,4,u,3,9,0.125,0.25,0.001,0
";
const GOOGLE_HOSTS: &str = "0,5,0,p,0.5,0.5\n";

fn simulation(spec: &str) -> String {
    format!(
        "{{apiVersion: stoa.dev/v1, kind: Simulation, metadata: {{name: s}}, spec: {{{spec}}}}}\n"
    )
}

fn replay(manifests: &str, tasks: &str, hosts: &str) -> Result<ReplayReport, String> {
    let (mut plan, decoded) = (ReplayPlan::default(), decode(manifests.as_bytes()));
    assert!(decoded.problems.is_empty(), "{:?}", decoded.problems);
    for document in &decoded.documents {
        plan.add(document)
            .map_err(|problems| problems[0].to_string())?;
    }
    let mut trace = TraceReader::new(None, 100);
    trace
        .read_tasks(tasks.as_bytes())
        .map_err(|error| error.to_string())?;
    trace
        .read_hosts(hosts.as_bytes())
        .map_err(|error| error.to_string())?;
    trace.add_to(&mut plan);
    replay::run(plan).map_err(|error| error.to_string())
}

/// Builds an SWF row from a job's number, submit time, run time, CPUs and user.
fn swf_row([job, at, run, cpus, user]: [i32; 5]) -> String {
    format!("{job:4} {at:6} -1 {run:5} {cpus:3} -1 -1 {cpus} 900 -1 1 {user} 1 -1 -1 -1 -1 -1\n")
}

/// Returns the highest utilisation of a resource, in percent.
fn peak(report: &ReplayReport, name: &str) -> String {
    let resource = report.resources.iter().find(|it| it.name == name).unwrap();
    format!("{:.1}", resource.peak * 100.0)
}

#[test]
fn every_spelling_of_a_table_gives_the_same_report() {
    let expected = replay("", GOOGLE, GOOGLE_HOSTS).unwrap();
    assert_eq!(
        (expected.tasks.finished, expected.lasted.ms()),
        (1, 599_000)
    );
    assert_eq!(
        [peak(&expected, "cpus"), peak(&expected, "mem")],
        ["25.0", "50.0"]
    );
    let named = format!("{GOOGLE_HEADER}\n{GOOGLE}");
    let each_line = |text: &str, change: &dyn Fn(usize, &str) -> String| {
        let lines = text.lines().enumerate();
        lines
            .map(|(at, line)| change(at, line) + "\n")
            .collect::<String>()
    };
    let index = |at: usize, line: &str| match at {
        0 => format!(",{line}"),
        _ => format!("{},{line}", at - 1),
    };
    for text in [
        named.clone(),
        format!("\u{feff}{}", named.replace('\n', "\r\n\r\n")),
        named.replace('\n', "\r"),
        named.replace(',', "\t"),
        GOOGLE.replace(',', " "),
        named.replace(',', ";").replace('.', ","),
        named.replace("600000000", "6e+08").replace(",9,", ",9.0,"),
        each_line(&named, &|_, line| {
            format!("\"{}\"", line.replace(',', "\",\""))
        })
        .replace("\"u\"", "\"u,v\""),
        each_line(&named, &|_, line| {
            line.rsplit(',').collect::<Vec<_>>().join(",")
        }),
        each_line(&named, &index),
        each_line(&named, &index).replace(',', ";"),
        each_line(GOOGLE, &|at, line| format!("{at},{line}")),
        each_line(&format!("0,1,2,3,4,5,6,7,8,9,10,11,12\n{GOOGLE}"), &index),
    ] {
        assert!(TraceReader::is_trace(&text), "{text}");
        assert_eq!(
            replay("", &text, GOOGLE_HOSTS).as_ref(),
            Ok(&expected),
            "{text}"
        );
    }
    assert!(!TraceReader::is_trace(&simulation("")));
}

#[test]
fn errors_name_the_line_and_column() {
    let swf = swf_row([1, 0, 60, 2, 1]);
    for (text, part) in [
        (
            GOOGLE.replace("0.125", "much"),
            "line 1: column 10 (cpu_request) is \"much\"",
        ),
        (
            GOOGLE.replace("0.25", "-0.25"),
            "line 1: column 11 (memory_request)",
        ),
        (
            GOOGLE.replace(",4,", ",44,").replace('\n', "\r\r"),
            "line 5: column 6 (event_type)",
        ),
        (GOOGLE.replace("1000000", ""), "line 2: column 1 (time)"),
        (
            GOOGLE.replace(',', ";").replace("1000000", "1,000"),
            "line 2: column 1",
        ),
        (format!("{GOOGLE}7,,1,0"), "line 4: it has 4 columns"),
        (
            format!("{swf}{}", swf.replace("900", "inf")),
            "line 2: column 9 (requested_time)",
        ),
        (
            "job,time,index,event,priority,cpus,x\n1,0,0,0,9,1,1".into(),
            "no column named memory_request",
        ),
        (
            GOOGLE.replace(',', ";").replace("1000000", "1.000"),
            "thousands",
        ),
        (
            "M1,4,j_1,1,Terminated,early,late,200,10".into(),
            "batch_task of 2018, but column 7",
        ),
        ("1,2,3".into(), "these 3 columns"),
        (GOOGLE_HEADER.into(), "nor rows"),
        (
            r#"{"time":0,"type":0,"collection_id":1,"instance_index":0,"priority":"high"}"#.into(),
            "field priority",
        ),
        (swf.clone(), "--machines"),
    ] {
        let error = replay("", &text, "").unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}

#[test]
fn google_2019_is_read_as_json_and_csv() {
    let json = r#"{"time":"0","type":"0","collection_id":"7","instance_index":"1","priority":"200","resource_request":{"cpus":0.25,"memory":0.5}}
{"time":"3000000","type":"3","collection_id":"7","instance_index":"1"}
{"time":"94000000","type":"6","collection_id":"7","instance_index":"1"}"#;
    let csv = "time,type,collection_id,priority,instance_index,resource_request.cpus,resource_request.memory
0,0,7,200,1,0.25,0.5\n3000000,3,7,200,1,,\n94000000,6,7,200,1,,";
    let hosts = r#"{"time":"0","machine_id":"5","type":"1","capacity":{"cpus":1,"memory":1}}"#;
    let report = replay("", json, hosts).unwrap();
    assert_eq!(
        (report.lasted.ms(), &*report.pools[0].name),
        (91_000, "production")
    );
    let hosts = "time,machine_id,type,capacity.cpus,capacity.memory\n0,5,1,1,1";
    assert_eq!(replay("", csv, hosts), Ok(report));
}

#[test]
fn a_task_may_end_in_a_later_file_and_tasks_beyond_the_limit_are_counted() {
    let (mut plan, mut trace) = (
        ReplayPlan::default(),
        TraceReader::new(Some(TraceFormat::Google2011), 1),
    );
    for part in GOOGLE
        .lines()
        .chain(["700000000,,2,0,,0,u,3,9,0.1,0.1,0,0"])
    {
        trace.read_tasks(part.as_bytes()).unwrap();
    }
    trace.read_hosts(GOOGLE_HOSTS.as_bytes()).unwrap();
    assert!(
        trace
            .read_tasks(swf_row([1, 0, 60, 2, 1]).as_bytes())
            .is_err()
    );
    trace.add_to(&mut plan);
    let report = replay::run(plan).unwrap();
    assert_eq!((report.tasks.finished, report.notes.len()), (1, 1));
}

#[test]
fn alibaba_instances_become_tasks() {
    for (tasks, hosts, pool) in [
        (
            "M1,4,j_1,1,Terminated,5000,5600,200,10\nM2,1,j_1,1,Waiting,0,0,,",
            "m_1,0,3,7,16,80,USING",
            "type-1",
        ),
        (
            "5000,5600,1,1,4,Terminated,200,0.1\n-5,0,1,2,1,Waiting,,",
            "0,1,add,,16,0.8,0.1",
            "batch",
        ),
    ] {
        let report = replay("", tasks, hosts).unwrap();
        assert_eq!((report.tasks.finished, report.lasted.ms()), (4, 600_000));
        assert_eq!(
            [peak(&report, "cpus"), peak(&report, "mem")],
            ["50.0", "50.0"]
        );
        assert_eq!((&*report.pools[0].name, report.notes.len()), (pool, 1));
    }
}

#[test]
fn alibaba_pods_wait_for_their_gpu_model() {
    let pods = "name,cpu_milli,memory_mib,num_gpu,gpu_milli,gpu_spec,qos,pod_phase,creation_time,deletion_time,scheduled_time
a,1000,64,1,500,T4|P100,LS,Running,0,100,0\nb,1000,64,1,1000,T4,LS,Running,0,130,30\nc,1000,64,0,0,,BE,Pending,0,9,";
    let nodes = "sn,cpu_milli,memory_mib,gpu,model\nx,8000,1024,1,T4\ny,8000,1024,1,A10";
    let report = replay("", pods, nodes).unwrap();
    assert_eq!(
        (report.tasks.finished, report.waits.longest.ms()),
        (2, 100_000)
    );
}

#[test]
fn swf_jobs_become_gangs_that_fit_the_agents() {
    let rows = [[1, 500, 600, 7, 1], [2, 560, 60, 8, 2], [3, 570, -1, 1, 2]]
        .map(swf_row)
        .concat();
    let log = format!("; Note: one, two\n; MaxNodes: 2\n; MaxProcs: 8\n;\n{rows}");
    let report = replay("", &log, "").unwrap();
    assert_eq!(
        (report.tasks.finished, report.lasted.ms() / 60_000),
        (4, 11)
    );
    assert_eq!(report.course[0].used["cpus"], 0.875);
    assert_eq!(
        (&*report.worst[0].name, &*report.pools[0].name),
        ("default/job-2", "user-2")
    );
    assert_eq!(
        (report.large_jobs.count, report.large_jobs.longest.ms()),
        (1, 540_000)
    );
    assert!(
        report.notes[0].ends_with("run time or CPUs: 1"),
        "{:?}",
        report.notes
    );
    let cluster = simulation("agents: [{name: n, count: 8, resources: {cpus: 2}}]");
    let report = replay(&cluster, &log, "").unwrap();
    assert_eq!((report.tasks.finished, report.worst.len()), (8, 0));
}

#[test]
fn a_job_may_span_more_nodes_than_a_gang_has_members() {
    let log = format!("; MaxNodes: 259\n{}", swf_row([1, 0, 600, 259, 1]));
    let report = replay("", &log, "").unwrap();
    assert_eq!(
        (report.tasks.finished, &*peak(&report, "cpus")),
        (130, "100.0")
    );
}

#[test]
fn a_job_that_never_starts_is_the_worst_case() {
    let text = simulation(
        "until: 1h, agents: [{name: n, resources: {cpus: 2}}], tasks: [
  {name: a, lasts: 2h, spec: {framework: a, resources: {cpus: 1}}},
  {name: b, at: 20m, gang: 2, spec: {framework: b, resources: {cpus: 1}}}]",
    );
    let report = replay(&text, "", "").unwrap();
    let (worst, large) = (&report.worst[0], report.large_jobs);
    assert_eq!(
        (&*worst.name, worst.started, worst.size),
        ("default/b", false, 1.0)
    );
    assert_eq!((large.never_started, large.longest.ms()), (1, 2_400_000));
    assert_eq!(report.course.last().unwrap().longest_wait, large.longest);
    assert!(
        (report.fairness.jain - 0.5).abs() < 1e-9,
        "one of two pools has everything"
    );
    let svg = report.svg("<a> & \"b\"\u{1}");
    for part in [
        "<title>&lt;a&gt; &amp; &quot;b&quot; </title>",
        ">30 min<",
        "Waiting time",
    ] {
        assert!(svg.contains(part), "{part}");
    }
}

#[test]
fn runs_stop_at_their_max_run_time() {
    for (more, runs) in [
        ("", 1),
        (", restartPolicy: OnFailure, retry: {maxAttempts: 3}", 3),
        (", restartPolicy: OnFailure, retry: {maxBackoff: 2s}", 10),
    ] {
        let text = simulation(&format!(
            "agents: [{{name: n, resources: {{cpus: 2}}}}], tasks: [{{name: t, gang: 2, lasts: 9h, \
             spec: {{framework: f, maxRunTime: 10m, resources: {{cpus: 1}}{more}}}}}]"
        ));
        let report = replay(&text, "", "").unwrap();
        assert_eq!(
            (report.tasks.timed_out, report.tasks.finished),
            (2 * runs, 0),
            "{more}"
        );
        assert_eq!(report.lasted.ms() / 600_000, runs);
    }
}

#[test]
fn evicted_gang_members_stop_and_run_again() {
    let text = simulation(
        "agents: [{name: n, resources: {cpus: 2}}], tasks: [
  {name: low, gang: 2, lasts: 1h, spec: {framework: f, restartPolicy: OnFailure, resources: {cpus: 1}}},
  {name: high, at: 10m, lasts: 5m, spec: {framework: f, priority: 9, resources: {cpus: 2}}}]",
    );
    let pool = "{apiVersion: stoa.dev/v1, kind: ResourcePool, metadata: {name: f}, spec: {preemption: LowerPriority}}";
    let report = replay(&format!("{text}---\n{pool}"), "", "").unwrap();
    assert_eq!(report.evictions.get("Preempted"), Some(&2));
    assert_eq!(
        (report.tasks.finished, report.lasted.ms() / 60_000),
        (3, 75)
    );
}

#[test]
fn a_simulation_with_an_unknown_or_invalid_field_is_rejected() {
    let agent = |more: &str| simulation(&format!("agents: [{{name: n, resources: {{}}, {more}}}]"));
    let task = |more: &str| simulation(&format!("tasks: [{{name: t, {more}}}]"));
    for (text, part) in [
        (
            simulation("").replace("spec:", "sepc:"),
            "sepc: unknown field",
        ),
        (simulation("").replace("/v1", "/v2"), "apiVersion"),
        (agent("taints: [{key: a, efect: NoSchedule}]"), "taints[0]"),
        (task("gang: 257, spec: {framework: f}"), "at most 256"),
        (task("spec: {framework: f, maxRuntime: 1h}"), "maxRuntime"),
        (
            task("spec: {framework: f, restartPolicy: Maybe}"),
            "restartPolicy",
        ),
    ] {
        let error = replay(&text, "", "").unwrap_err();
        assert!(error.contains(part), "{error}");
    }
}
