//! An organisation's daily work: delegated keys, usage reports, and the administration of a closed network.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

use crate::harness::{Cluster, PROGRAM, https::get_plain, minor, person::Person, until};
use serde_json::{Value, json};
use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    process::Stdio,
    time::{Duration, Instant},
};

const BUSY: &str = "i=0; while [ $i -lt 50000 ]; do i=$((i+1)); done; echo counted";

fn row_of<'a>(report: &'a Value, column: &str, name: &str) -> &'a Value {
    let mut rows = report["rows"].as_array().unwrap().iter();
    rows.find(|row| row[column] == name).unwrap_or_else(|| panic!("no {column} {name}: {report}"))
}

#[test]
fn members_use_a_worker_that_demands_its_owners_signature() {
    let mut cluster = Cluster::start();
    let lab = Person::new(&cluster, "lab");
    lab.add_worker(&mut cluster, "programs = 'owner'\ncores = 2\n");
    lab.wait_for_machine(&cluster.workers[0], "delegated_keys");
    let boss = lab.add_member("boss", "--role admin --expires 2d");
    let (viewer, ben) =
        (lab.add_member("viewer", "--role read"), lab.add_member("ben", "--role submit"));

    // Ann's secret stays on her computer, and her key is two signatures away from the account's.
    let ann = lab.colleague("ann");
    let request =
        ann.stdout_of(&format!("access request {} --out", lab.account), ann.key.to_str().unwrap());
    assert_eq!(
        boss.refusal(&format!("access add ann --role submit --expires 3d --public-key {request}")),
        "beyond_role"
    );
    let added = boss.json("access add ann --role submit --public-key", request.trim());
    assert_eq!(added["expires_ms"], boss.json("account show", "")["member"]["expires_ms"]);
    assert_eq!(boss.refusal("access add ann --role read --out lost.key"), "member_exists");
    assert!(!boss.directory.join("lost.key").exists());

    assert_eq!(
        ann.stdout_of("run --project maps --name count --no-folder -- sh -c", BUSY),
        "counted\n"
    );
    assert_eq!(viewer.stdout_of("logs count", ""), "counted\n");
    assert_eq!(viewer.refusal("job run --no-folder -- true"), "beyond_role");
    assert_eq!(ben.refusal("job delete count --yes"), "beyond_role");
    assert_eq!(ben.refusal("job retry count"), "beyond_role");
    ben.stdout_of("run --name count --no-folder -- echo namesake", "");
    assert_eq!(
        [&ann, &ben].map(|member| member.stdout_of("logs count", "")),
        ["counted\n", "namesake\n"]
    );
    assert_eq!(
        [&ann, &boss].map(|member| member.json("ps -a", "").as_array().unwrap().len()),
        [1, 2]
    );
    assert!(ann.json("job tasks count", "")[0]["cpu_us"].as_u64().unwrap() > 1_000);
    let recurring = an_expiry_ends_run_but_not_its_job(&lab);
    lab.stdout_of("access update viewer --role submit", "");
    assert_eq!(viewer.stdout_of("run --no-folder -- echo promoted", ""), "promoted\n");

    encrypted_jobs_and_volumes_work(&lab, &ann, &ben);
    revocation_ends_an_open_shell(&lab, &ann, &ben);

    // This check comes last, because the job is due only at the next full minute.
    cluster.wait_for_event("job.not_submitted", &recurring);
    let listed = lab.run("ps --name tick", "");
    assert!(
        listed.stdout.contains("scheduled (last run refused)")
            && listed.stderr.contains("key has expired"),
        "{listed:?}"
    );
}

/// Lets a member's key expire, and returns the id of its recurring job.
fn an_expiry_ends_run_but_not_its_job(lab: &Person) -> String {
    let guest = lab.add_member("guest", "--role submit");
    let mut schedule = guest.command(PROGRAM);
    schedule.args(["run", "-d", "--name=tick", "--no-folder", "--every=* * * * *", "--", "true"]);
    let recurring = String::from_utf8(schedule.output().unwrap().stdout).unwrap();
    let listed = lab.stdout_of("ps --name tick", "");
    assert!(listed.contains("scheduled") && !listed.contains("refused"), "{listed}");
    let mut command = guest.command(PROGRAM);
    command.args(["run", "--name=outlasting", "--no-folder", "--", "sh", "-c"]);
    command.arg("while echo tick; do sleep 1; done");
    let mut run = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    BufReader::new(run.stdout.as_mut().unwrap()).read_line(&mut String::new()).unwrap();
    lab.stdout_of("access update guest --expires 1s", "");
    let (ended, job) = (run.wait_with_output().unwrap(), lab.json("job status outlasting", ""));
    let (error, id) = (String::from_utf8_lossy(&ended.stderr), job["job"].as_str().unwrap());
    assert!(
        error.contains("key_expired")
            && error.contains(&format!("does not stop job {}", &id[..10])),
        "{ended:?}"
    );
    assert_eq!((ended.status.code(), &job["state"]), (Some(1), &json!("running")));
    lab.stdout_of("stop", id);
    recurring.trim().to_owned()
}

fn encrypted_jobs_and_volumes_work(lab: &Person, ann: &Person, ben: &Person) {
    assert_eq!(
        ann.stdout_of("run --trust self --name sealed --no-folder -- echo hidden", ""),
        "hidden\n"
    );
    assert_eq!(lab.stdout_of("logs sealed", ""), "hidden\n");
    assert_eq!(ben.refusal("logs sealed"), "no_job_key");

    ann.stdout_of("volume create shared", "");
    ann.write("notes/today", "from ann\n");
    ann.stdout_of("volume put shared notes", "");
    ben.stdout_of("volume get shared -o got", "");
    assert_eq!(fs::read_to_string(ben.directory.join("got/today")).unwrap(), "from ann\n");
    assert_eq!(ben.refusal("volume delete shared --yes"), "beyond_role");
}

fn revocation_ends_an_open_shell(lab: &Person, ann: &Person, ben: &Person) {
    let job = ann.stdout_of("run -d --name box --no-folder -- sleep 600", "").trim().to_owned();
    until("the task runs", || ann.run("ssh box -- true", "").status == 0);
    let refused = ben.run("ssh box -- true", "");
    assert!(refused.stderr.contains("beyond_role"), "{refused:?}");
    let mut command = ann.command(PROGRAM);
    let mut shell = command
        .args(["ssh", "box"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let (mut input, mut answer) = (shell.stdin.take().unwrap(), String::new());
    writeln!(input, "echo $((6 * 7))").unwrap();
    let mut output = BufReader::new(shell.stdout.take().unwrap());
    output.read_line(&mut answer).unwrap();
    assert_eq!(answer, "42\n");

    let started = Instant::now();
    let revoked = lab.json("access revoke boss", "");
    let ended = shell.wait_with_output().unwrap();
    let took = started.elapsed();
    eprintln!("the shell ended {:.2} s after the start of `access revoke`", took.as_secs_f64());
    assert!(took <= Duration::from_secs(5), "{took:?}");
    assert!(
        !ended.status.success() && String::from_utf8_lossy(&ended.stderr).contains("key_revoked"),
        "{ended:?}"
    );
    assert_eq!((&revoked["revoked"], &revoked["jobs"]), (&json!(["boss", "ann"]), &json!([job])));
    assert_eq!(ann.refusal("logs count"), "key_revoked");
    assert_eq!(lab.json("job status box", "")["state"], "running");
    assert_eq!(lab.json("access revoke ann --cancel-jobs", "")["cancelled"], true);
    assert_eq!(lab.json("job status", &job)["state"], "cancelled");
}

#[test]
fn an_operator_runs_a_closed_network() {
    let mut cluster = Cluster::start_replicated();
    let machines = Person::new(&cluster, "machines");
    let operator = machines.colleague("operator");
    operator.stdout_of("admin membership required", "");
    operator.stdout_of("admin retirement --count 0", "");

    // A stranger can neither read nor join, until the operator admits its key.
    let mut team = machines.colleague("team");
    assert_eq!(team.refusal("job list"), "network_closed");
    assert_eq!(team.refusal("account new"), "network_closed");
    operator.stdout_of("admin admit", team.stdout_of("account key", "").trim());
    let recovery = machines.colleague("recovery");
    let opened =
        team.json("account new --recovery-key", recovery.stdout_of("account key", "").trim());
    team.account = opened["account"].as_str().unwrap().to_owned();

    machines.add_worker(&mut cluster, "programs = 'renters'\ncores = 2\n");
    machines.wait_for_machine(&cluster.workers[0], "delegated_keys");
    machines.stdout_of("machine lend --all", "");
    assert_eq!(team.json("machine loans", "")["offered"][0]["owner"], machines.account);
    team.stdout_of("machine borrow", &machines.account);
    let ci = team.add_member("=ci", "--role submit --expires 1h");
    ci.write("input.txt", "personal\n");
    assert_eq!(
        ci.stdout_of(
            "run --project nightly --name old --input input.txt -- sh -c",
            &format!("cat input.txt; {BUSY}")
        ),
        "personal\ncounted\n"
    );
    team.stdout_of("run --no-folder -- true", "");

    let found = team.json("job list --mine --member =ci --project nightly --since 1h", "");
    assert!(found.as_array().unwrap().len() == 1 && found[0]["name"] == "old", "{found}");
    scripts_read_a_job_with_a_token(&cluster, &ci, found[0]["job"].as_str().unwrap());
    reports_count_free_work(&team, &machines);
    administrators_stop_work(&operator, &machines, &ci, &cluster.workers[0].text("machine"));

    assert_eq!(ci.stdout_of("logs old", ""), "personal\ncounted\n");
    operator.stdout_of(&format!("admin erase {} --member =ci", team.account), "");
    assert_eq!(team.refusal("logs old"), "job_deleted");

    // Backups and recovery need no account's key.
    let data = cluster.home.path().join("coordinator-1/data");
    machines.colleague("nobody").stdout_of("cluster backup saved --data", data.to_str().unwrap());
    operator.stdout_of("audit --from genesis", "");
    recovery.stdout_of(&format!("account recover {} recovered.key", team.account), "");
    assert_eq!(team.refusal("ps"), "key_retired");
}

fn scripts_read_a_job_with_a_token(cluster: &Cluster, member: &Person, job: &str) {
    let url =
        |digits: &str| format!("http://{}/api/jobs/{digits}", cluster.coordinators[0].text("web"));
    let token = member.stdout_of("access token", "");
    let get = |digits: &str| get_plain(&url(digits), Some(token.trim()));
    until("this coordinator has the job", || get(job).0 == 200);
    assert_eq!(get(&job[..10]).1.parse::<Value>().unwrap()["job"], job);
    assert_eq!(get(&job[..3]).0, 404);
    let (status, refusal) = get_plain(&url(job), None);
    assert!(status == 401 && refusal.contains("`matrixai access token`"), "{status}: {refusal}");
}

fn reports_count_free_work(team: &Person, machines: &Person) {
    let report = team.json("usage --by member", "");
    let row = row_of(&report, "member", "=ci");
    assert!(row["jobs"] == 1 && row["cost"] == "0" && report["total"]["jobs"] == 2, "{report}");
    assert!(
        row["core_hours"].as_f64() > Some(0.0) && row["cpu_hours"].as_f64() > Some(0.0),
        "{report}"
    );
    let of_machines = machines.json("usage --machines --by project", "");
    assert_eq!(row_of(&of_machines, "project", "nightly")["core_hours"], row["core_hours"]);
    let csv = team.stdout_of("usage --by member,project --csv", "");
    assert!(
        csv.starts_with("member,project,jobs,") && csv.contains("\r\n'=ci,nightly,1,"),
        "{csv}"
    );
    assert_eq!(team.json("usage --from 2020-01-01 --to 2020-01-31", "")["rows"], json!([]));
}

fn administrators_stop_work(operator: &Person, machines: &Person, ci: &Person, machine: &str) {
    let start = || {
        let job = ci.stdout_of("run -d --no-folder -- sleep 600", "").trim().to_owned();
        until("the job has a machine", || ci.json("job status", &job)["array"]["leased"] == 1);
        job
    };
    let job = start();
    machines.stdout_of("job cancel", &job);
    let job = start();
    assert_eq!(operator.refusal(&format!("admin erase {}", ci.account)), "job_open");
    operator.stdout_of("admin suspend", &ci.account);
    assert_eq!(ci.refusal("job run --no-folder -- true"), "account_suspended");
    operator.stdout_of("admin cancel --account", &ci.account);
    assert_eq!(operator.json("job status", &job)["state"], "cancelled");
    assert_eq!(operator.json("admin list", "")["suspended"], json!([ci.account]));
    operator.stdout_of("admin resume", &ci.account);
    operator.stdout_of("admin drain", machine);
    assert_eq!(machines.refusal(&format!("machine resume {machine}")), "machine_drained");
    operator.stdout_of("admin drain --resume", machine);
}

#[test]
fn a_budget_limits_rentals_and_the_report_agrees_with_the_statement() {
    let mut cluster = Cluster::builder().measuring().start();
    cluster.add_workers(&["0.3", "0.3"]);
    let team = Person::new(&cluster, "team");
    team.stdout_of("faucet 10", "");
    // The member may not pay the cheaper machine, whose price must therefore not limit its order.
    let seller = cluster.run(&["account", "show", "--key", "trainer-2.key"]);
    for (worker, (key, price)) in
        cluster.workers.iter().zip([("trainer-1.key", "0.1"), ("trainer-2.key", "3.6")])
    {
        cluster.run(&["offer", "make", &worker.text("machine"), "--price", price, "--key", key]);
    }
    let allowed = seller["id"].as_str().unwrap();
    let ci = team.add_member("ci", &format!("--role submit --daily-budget 1 --sellers {allowed}"));
    let refused = ci.run("run --no-folder --rent 1 --price 3.6 --for 600s --total 2 -- true", "");
    assert!(refused.status != 0 && refused.stderr.contains("over_budget"), "{refused:?}");
    assert_eq!(
        ci.stdout_of("run --project paid --no-folder --budget 1 -- sh -c", BUSY),
        "counted\n"
    );
    until("the rental is settled", || team.json("account show", "")["held"] == "0");
    let spent = 10_000_000_000 - minor(&team.json("account show", "")["balance"]);
    let report = team.json("usage --by project", "");
    assert!(
        spent > 0 && minor(&row_of(&report, "project", "paid")["cost"]) == spent,
        "{spent}: {report}"
    );
    let by_machine = team.json("usage --by machine", "");
    assert_eq!(
        minor(&row_of(&by_machine, "machine", &cluster.workers[1].text("machine"))["cost"]),
        spent
    );
    assert_eq!(minor(&team.json("access list", "")[0]["spent_today"]), spent);
}
