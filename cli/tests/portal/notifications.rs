//! Notifications by webhook and e-mail.

use super::{
    NOTIFICATIONS, RunningPortal, end_job, execute, idle_job,
    servers::{Inbox, Receiver},
};
use crate::{
    harness::{
        Cluster,
        https::{self, Issued, get_plain},
        needs,
        person::Person,
        until,
    },
    records::metric,
};
use matrixai_proto::v1::{self, command::Kind};
use matrixai_transport::ReservedPort;
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
};

/// Adds a member to a team, and returns a user with its key.
fn member(team: &Person, name: &str, terms: &str) -> Person {
    team.stdout_of(&format!("access add {name} {terms} --out {name}.key"), "");
    let (key, mut env) = (team.directory.join(format!("{name}.key")), team.env.clone());
    env.push(("MATRIXAI_KEY", key.display().to_string()));
    Person { account: team.account.clone(), key, directory: team.directory.clone(), env }
}

fn refusal(person: &Person, words: &str) -> Value {
    serde_json::from_str::<Value>(&person.run(&format!("--output=json {words}"), "").stdout)
        .unwrap()["error"]["code"]
        .clone()
}

/// Returns the ids of the messages that have reported each job.
fn reported_jobs(inbox: &Inbox) -> BTreeMap<String, BTreeSet<String>> {
    let mut jobs = BTreeMap::<String, BTreeSet<String>>::new();
    for (_, id, payload) in &inbox.accepted {
        jobs.entry(payload["data"]["job"].as_str().unwrap().to_owned())
            .or_default()
            .insert(id.clone());
    }
    jobs
}

#[test]
#[allow(clippy::print_stdout, reason = "the test reports a published figure")]
fn no_notification_is_lost_in_20_kills_of_the_sender_and_an_outage_of_the_receiver() {
    const KILLS: usize = 20;
    const DEPENDENTS: usize = 14;
    let (mut cluster, receiver) = (Cluster::start(), Receiver::start());
    cluster.run(&["admin", "retirement", "--after", "0s", "--key=operator.key"]);
    let (me, id) = (Person::new(&cluster, "me"), cluster.id());
    me.stdout_of("faucet 1", "");
    let mut portal = RunningPortal::start(&cluster, NOTIFICATIONS);
    let mut expected = BTreeSet::new();
    // Cancelling a group's first job ends the others, which then retire with the next log entry.
    let mut submit_group = |cluster: &Cluster| {
        let first = execute((cluster, id), &me.key, vec![idle_job("first", None)]).remove(0);
        let others =
            execute((cluster, id), &me.key, vec![idle_job("dependent", Some(&first)); DEPENDENTS]);
        expected.extend(others.iter().chain([&first]).map(hex::encode));
        vec![Kind::CancelJob(v1::CancelJob { job: first })]
    };
    let mut cancellation = submit_group(&cluster);
    me.stdout_of("notify add --webhook", &receiver.url);
    for kill in 0..KILLS {
        let attempts = {
            let mut inbox = receiver.inbox();
            inbox.is_down = (6..12).contains(&kill);
            inbox.attempts
        };
        execute((&cluster, id), &me.key, cancellation);
        cancellation = submit_group(&cluster);
        // Some kills come before the portal has seen the jobs, and the others at different points of their delivery.
        drop(receiver.wait("further attempts", |inbox| inbox.attempts >= attempts + kill % 5 * 2));
        portal.process.kill();
        execute((&cluster, id), &me.key, cancellation);
        let unseen = submit_group(&cluster);
        execute((&cluster, id), &me.key, unseen);
        cancellation = submit_group(&cluster);
        if kill == 9 {
            cluster.coordinators[0].kill();
            cluster.coordinators[0].restart();
        }
        portal.process.restart();
    }
    execute((&cluster, id), &me.key, cancellation);
    until("the outbox is empty", || {
        let is_complete = reported_jobs(&receiver.inbox()).len() >= expected.len();
        is_complete && me.json("notify list", "")[0]["waiting"] == 0
    });
    assert!(metric(&cluster, 0, "matrixai_record_tiles") >= 2.0, "the jobs have not retired");
    let inbox = receiver.inbox();
    let reported = reported_jobs(&inbox);
    assert!(reported.keys().eq(&expected) && reported.values().all(|ids| ids.len() == 1));
    let (duplicates, failed) =
        (inbox.accepted.len() - expected.len(), inbox.attempts - inbox.accepted.len());
    println!(
        "{KILLS} kills: {} notifications, 0 lost, {duplicates} duplicates, {failed} failed attempts",
        expected.len()
    );
}

#[test]
fn members_hear_of_what_their_role_allows_until_they_are_revoked() {
    let (cluster, receiver) = (Cluster::start(), Receiver::start());
    let (team, at) = (Person::new(&cluster, "team"), (&cluster, cluster.id()));
    assert_eq!(refusal(&team, "notify list"), "no_portal");
    let portal = RunningPortal::start(&cluster, NOTIFICATIONS);
    let (ann, bob) = (member(&team, "ann", "--role submit"), member(&team, "bob", "--role submit"));
    // This receiver accepts connections and never answers.
    let stalled = TcpListener::bind("127.0.0.1:0").unwrap();
    let slow =
        bob.json("notify add --webhook", &format!("http://{}", stalled.local_addr().unwrap()));
    let hook = |person: &Person, path: &str| {
        person.json("notify add --on jobs --webhook", &format!("{}{path}", receiver.url))
    };
    let (own, of_ann, _) = (hook(&team, "/team"), hook(&ann, "/ann"), hook(&bob, "/bob"));
    let private = TcpListener::bind("127.0.0.2:0").unwrap();
    assert_eq!(
        refusal(&ann, &format!("notify add --webhook http://{}", private.local_addr().unwrap())),
        "bad_target"
    );
    assert_eq!(
        refusal(&ann, &format!("notify add --on machines --webhook {}", receiver.url)),
        "beyond_role"
    );
    assert_eq!(refusal(&ann, "notify add --email ann@example.org"), "mail_disabled");
    assert_eq!(
        refusal(&ann, &format!("notify remove {}", own["id"].as_str().unwrap())),
        "unknown_subscription"
    );
    assert_eq!(
        refusal(
            &Person::new(&cluster, "other"),
            &format!("notify remove {}", own["id"].as_str().unwrap())
        ),
        "unknown_subscription"
    );

    end_job(at, &bob.key, "of-bob");
    let _unanswered = stalled.accept().unwrap();
    end_job(at, &ann.key, "of-ann");
    let names = |path| {
        Vec::from_iter(
            receiver.data(path, "job.ended").into_iter().map(|data| data["name"].clone()),
        )
    };
    drop(receiver.wait("four messages", |inbox| inbox.accepted.len() == 4));
    assert_eq!(
        json!(["/team", "/ann", "/bob"].map(names)),
        json!([["of-bob", "of-ann"], ["of-ann"], ["of-bob"]])
    );
    let listed = team.json("notify list", "");
    assert_eq!(
        [&listed[0]["id"], &listed[0]["waiting"], &listed[0]["receiver"]],
        [&slow["id"], &json!(1), &Value::Null]
    );
    assert_eq!(ann.json("notify list", "").as_array().unwrap().len(), 1);

    // A message that is already queued is not delivered after its subscriber has been revoked.
    receiver.inbox().is_down = true;
    end_job(at, &ann.key, "late");
    until("Ann's message has failed", || ann.json("notify list", "")[0]["last_error"].is_string());
    let failure = format!("webhook subscription {} has failed", of_ann["id"].as_str().unwrap());
    assert!(portal.log().contains(&failure) && !portal.log().contains("/ann"), "{}", portal.log());
    assert!(portal.metric("deliveries_total{channel=\"webhook\",result=\"failed\"}") >= 1.0);
    until("the metrics count both failing receivers", || {
        portal.metric("failing_subscriptions") >= 2.0
    });
    assert_eq!(portal.metric("subscriptions"), 4.0);
    team.stdout_of("access revoke ann", "");
    until("Ann's subscription is gone", || {
        team.json("notify list", "").as_array().unwrap().len() == 3
    });
    receiver.inbox().is_down = false;
    drop(receiver.wait("the team's third message", |inbox| inbox.accepted.len() == 5));
    assert_eq!((names("/team").len(), names("/ann").len()), (3, 1));
    assert_eq!(refusal(&ann, "notify list"), "invalid_key");
    team.stdout_of("notify remove", &slow["id"].as_str().unwrap()[..8]);
    assert_eq!(bob.json("notify list", "").as_array().unwrap().len(), 1);

    // A job fails with the job for which it waits, and the summary gives that cause.
    let first = execute(at, &bob.key, vec![idle_job("first", None)]).remove(0);
    execute(at, &bob.key, vec![idle_job("dependent", Some(&first))]);
    execute(at, &bob.key, vec![Kind::CancelJob(v1::CancelJob { job: first })]);
    let failed = |inbox: &Inbox| {
        let mut payloads = inbox.accepted.iter().map(|(_, _, payload)| payload);
        payloads.find(|payload| payload["data"]["state"] == "failed").cloned()
    };
    let payload =
        failed(&receiver.wait("the failed job", |inbox| failed(inbox).is_some())).unwrap();
    let (summary, reason) =
        (payload["summary"].as_str().unwrap(), payload["data"]["reason"].as_str().unwrap());
    assert!(!reason.is_empty() && summary.ends_with(reason), "{payload}");
    assert_eq!(payload["data"]["closed"], "prerequisite");
}

#[test]
fn budgets_rentals_disputes_and_offline_machines_are_reported() {
    let (mut cluster, receiver) = (Cluster::builder().dispute_s(3_600).start(), Receiver::start());
    cluster.add_workers(&["0.5", "0.5"]);
    let (team, machine) = (Person::new(&cluster, "buyer"), cluster.workers[0].text("machine"));
    team.stdout_of("faucet 100", "");
    let _portal =
        RunningPortal::start(&cluster, &format!("{NOTIFICATIONS}rental_warning = '3599s'\n"));
    let url = |path: &str| format!("{}{path}", receiver.url);
    team.stdout_of("notify add --balance-below 100 --webhook", &url("/team"));
    cluster.run(&["notify", "add", "--webhook", &url("/seller"), "--key=trainer-1.key"]);

    let job = cluster.submit(1, 1, 2);
    assert_eq!(receiver.data("/team", "job.ended")[0]["job"], hex::encode(&job));
    assert_eq!(receiver.data("/team", "balance.low")[0]["threshold"], "100");

    // The machine costs 0.5 MAI an hour, which is more than nine tenths of the budget.
    let ann = member(&team, "ann", "--role submit --daily-budget 0.52");
    ann.stdout_of("notify add --webhook", &url("/ann"));
    ann.stdout_of(
        "order place --price 0.5 --total 0.51 --for 1h --where",
        &format!("machine==\"{machine}\""),
    );
    for path in ["/ann", "/team"] {
        assert_eq!(receiver.data(path, "budget.low")[0]["member"], "ann");
        assert_eq!(receiver.data(path, "rental.expiring")[0]["machine"], machine);
    }
    let challenge = v1::OpenDispute {
        job: job.clone(),
        claim: Some(v1::open_dispute::Claim::Segment(0)),
        bond_limit: "10000000000".into(),
    };
    execute((&cluster, cluster.id()), &team.key, vec![Kind::OpenDispute(challenge.into())]);
    assert_eq!(receiver.data("/team", "dispute.opened")[0]["job"], hex::encode(&job));
    cluster.workers[0].terminate();
    assert_eq!(receiver.data("/seller", "machine.offline")[0]["machine"], machine);
    assert_eq!(
        ["balance.low", "budget.low", "rental.expiring"]
            .map(|kind| receiver.data("/team", kind).len()),
        [1; 3]
    );
}

/// A real mail server.
struct Mailpit {
    child: Child,
    smtp: ReservedPort,
    web: ReservedPort,
}

impl Mailpit {
    /// Starts a server that accepts only connections with this value of the setting `mail.tls`.
    fn start(program: &Path, directory: &Path, issued: &Issued, tls: &str) -> Self {
        let [smtp, web] = [(); 2].map(|()| ReservedPort::new().unwrap());
        let mut server = Command::new(program);
        server.args([format!("--smtp={}", smtp.address()), format!("--listen={}", web.address())]);
        server.args([
            "--disable-version-check",
            "--smtp-disable-rdns",
            &format!("--database={tls}.db"),
        ]);
        if tls != "none" {
            server.arg(if tls == "implicit" {
                "--smtp-require-tls"
            } else {
                "--smtp-require-starttls"
            });
            server
                .arg("--smtp-tls-cert")
                .arg(&issued.certificate)
                .arg("--smtp-tls-key")
                .arg(&issued.key);
        }
        let child = server
            .current_dir(directory)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let server = Self { child, smtp, web };
        until("the mail server listens", || {
            [&server.smtp, &server.web]
                .iter()
                .all(|port| TcpStream::connect(port.address()).is_ok())
        });
        server
    }

    /// Returns the last section of the portal's configuration.
    fn settings(&self, tls: &str) -> String {
        let port = self.smtp.address().port();
        format!(
            "[mail]\nhost = '127.0.0.1'\nport = {port}\ntls = '{tls}'\nfrom = 'MatrixAI <portal@example.org>'\n"
        )
    }

    /// Waits until this many e-mails have arrived, and returns the newest.
    fn newest(&self, count: u64) -> Value {
        let get = |path: &str| -> Value {
            get_plain(&format!("http://{}/api/v1/{path}", self.web.address()), None)
                .1
                .parse()
                .unwrap()
        };
        until("an e-mail has arrived", || get("messages")["total"].as_u64() >= Some(count));
        get("message/latest")
    }
}

impl Drop for Mailpit {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

#[test]
fn a_real_mail_server_gets_notifications_once_the_address_is_confirmed() {
    let Some(program) = needs::program("mailpit") else { return };
    let cluster = Cluster::start();
    let (me, at) = (Person::new(&cluster, "me"), (&cluster, cluster.id()));
    let issued = https::issue(&me, "certs");
    let start_server = |tls| Mailpit::start(&program, cluster.home.path(), &issued, tls);
    let server = start_server("implicit");
    let mut portal =
        RunningPortal::start(&cluster, &format!("{NOTIFICATIONS}{}", server.settings("implicit")));

    let added = me.json("notify add --email me@example.org", "");
    let send_test = format!("notify test {}", added["id"].as_str().unwrap());
    assert_eq!(refusal(&me, &send_test), "unconfirmed_address");
    assert_eq!(refusal(&me, "notify confirm 00000-00000"), "wrong_code");
    until("the portal has rejected the unknown CA", || portal.log().contains("UnknownIssuer"));
    assert!(!portal.log().contains("me@example.org"), "{}", portal.log());
    portal.process.restart_with("SSL_CERT_FILE", &issued.ca);
    let confirmation = server.newest(1);
    let command = confirmation["Text"]
        .as_str()
        .unwrap()
        .lines()
        .find_map(|line| line.trim().strip_prefix("matrixai "))
        .unwrap();
    assert_eq!(me.json(command, "")["confirmed"], true);
    end_job(at, &me.key, "<b>größer</b>");
    let message = server.newest(2);
    assert!(
        message["Subject"].as_str().unwrap().contains("The job \"<b>größer</b>\""),
        "{message}"
    );
    assert_eq!([&message["To"][0]["Address"], &message["HTML"]], ["me@example.org", ""]);

    for tls in ["starttls", "none"] {
        let (server, file) = (start_server(tls), portal.directory.join("portal.toml"));
        let settings = fs::read_to_string(&file).unwrap();
        let others = settings.split_once("[mail]").unwrap().0;
        fs::write(&file, format!("{others}{}", server.settings(tls))).unwrap();
        portal.process.kill();
        portal.process.restart();
        me.stdout_of(&send_test, "");
        assert_eq!(server.newest(1)["To"][0]["Address"], "me@example.org", "{tls}");
    }
}
