//! Single sign-on against a mock provider. An HTTP client that follows redirects plays the browser.

use super::{
    NOTIFICATIONS, RunningPortal, now_ms,
    servers::{MockProvider, Receiver},
};
use crate::harness::{
    Cluster, PROGRAM,
    https::get_plain,
    person::{Person, files_with},
    until,
};
use serde_json::{Value, json};
use std::{
    io::{BufRead as _, BufReader, Write as _},
    process::{Child, Stdio},
};

/// A closed network with the teams `vision` and `speech`, and Ann's computer.
struct Laboratory {
    ann: Person,
    vision: Person,
    provider: MockProvider,
    portal: RunningPortal,
    cluster: Cluster,
}

impl Laboratory {
    fn new() -> Self {
        let (cluster, provider) = (Cluster::start(), MockProvider::start());
        let (vision, speech) = (Person::new(&cluster, "vision"), Person::new(&cluster, "speech"));
        vision.stdout_of("access add portal --role admin --daily-budget 100 --out portal.key", "");
        let rule = |name: &str, group: &str, terms: &str| {
            let key = if name == "vision" {
                vision.directory.join("portal.key")
            } else {
                speech.key.clone()
            };
            format!(
                "[[teams]]\nname = '{name}'\ngroup = '{group}'\nkey_file = '{}'\n{terms}\n",
                key.display()
            )
        };
        let sections = [
            format!("{NOTIFICATIONS}[mail]\nhost = '127.0.0.1'\nfrom = 'portal@example.org'\n"),
            format!("[sso]\nissuer = '{}'\nclient_id = 'matrixai'\n", provider.url),
            rule("vision", "heads", "role = 'admin'\ndaily_budget = '50'"),
            rule("vision", "students", "role = 'submit'\ndaily_budget = '5'"),
            rule("speech", "speech", "role = 'read'"),
        ];
        let portal = RunningPortal::start(&cluster, &sections.concat());
        cluster.run(&["admin", "membership", "required", "--key=operator.key"]);
        Self {
            ann: Person::newcomer(cluster.home.path(), "ann"),
            vision,
            provider,
            portal,
            cluster,
        }
    }

    /// Makes the provider sign on Ann with these groups and further claims.
    fn issue(&self, groups: &[&str], more: &Value) {
        let mut claims = json!({ "sub": "subject-4711", "name": "Ann Ångström", "email": "ann@example.org", "email_verified": true, "groups": groups });
        claims.as_object_mut().unwrap().extend(more.as_object().cloned().unwrap_or_default());
        self.provider.state.lock().unwrap().claims = claims;
    }

    /// Starts a login, and returns its process with the link that it prints.
    fn begin(&self, person: &Person, options: &str) -> (Child, String) {
        let mut command = person.command(PROGRAM);
        command
            .args(["--output=json", "login", "--sso", "--name=lab", &self.cluster.addresses()[0]])
            .args(options.split_whitespace());
        // The program `true` stands in for the browser, because the test follows the link itself.
        command.env("BROWSER", "true").env_remove("SSH_CONNECTION");
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(child.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
        let link =
            lines.find(|line| line.starts_with("  http")).expect("the login has printed no link");
        (child, link.trim().to_owned())
    }

    /// Signs on with a browser on the same computer, and returns the login's JSON.
    fn login(&self, person: &Person, options: &str) -> Value {
        let (child, link) = self.begin(person, options);
        browse(&link);
        finish(child, "")
    }

    fn operate(&self, words: &[&str]) -> Value {
        self.cluster.run(&[&["portal"], words, &["--config=portal/portal.toml"]].concat())
    }
}

fn browse(link: &str) -> String {
    get_plain(link, None).1
}

fn shown_code(page: &str) -> &str {
    page.split_once("user-select:all\">")
        .and_then(|(_, rest)| rest.split('<').next())
        .unwrap_or_else(|| panic!("{page}"))
}

fn finish(mut child: Child, code: &str) -> Value {
    let mut input = child.stdin.take().unwrap();
    if !code.is_empty() {
        writeln!(input, "{code}").unwrap();
    }
    serde_json::from_slice(&child.wait_with_output().unwrap().stdout).unwrap()
}

fn can_submit(person: &Person) -> bool {
    person.run("run --no-folder --detach --held -- true", "").status == 0
}

#[test]
fn groups_decide_the_teams_and_roles_of_a_person_who_keeps_one_label() {
    let lab = Laboratory::new();
    lab.issue(&["students", "heads"], &Value::Null);
    let (before_ms, first) = (now_ms(), lab.login(&lab.ann, ""));
    assert_eq!(
        [&first["team"], &first["role"], &first["account"]],
        ["vision", "admin", &lab.vision.account],
        "{first}"
    );
    let lifetime_min = (first["expires_ms"].as_u64().unwrap() - before_ms + 30_000) / 60_000;
    assert!((719..=721).contains(&lifetime_min), "{lifetime_min}");
    let key = lab.ann.json("account key", "")["key"].clone();

    // A second computer has no browser. Its sign-on lowers the role of the first computer's key too.
    lab.issue(&["students", "speech"], &Value::Null);
    let server = Person::newcomer(lab.cluster.home.path(), "server");
    let (child, link) = lab.begin(&server, "--no-browser");
    let second = finish(child, &shown_code(&browse(&link)).to_lowercase());
    assert_eq!(
        [&second["member"], &second["role"]],
        [&first["member"], &json!("submit")],
        "{second}"
    );
    assert!(can_submit(&lab.ann) && can_submit(&server));
    assert_eq!(
        serde_json::from_str::<Value>(
            &lab.ann.run("--output=json access add x --role read --out x.key", "").stdout
        )
        .unwrap()["error"]["code"],
        "beyond_role"
    );

    // Each team has its own key, and a login returns to the team that was chosen last.
    assert_eq!(lab.login(&lab.ann, "--team speech")["role"], "read");
    assert_eq!(lab.login(&lab.ann, "")["team"], "speech");
    assert_eq!(lab.login(&lab.ann, "--team vision")["member"], first["member"]);
    assert_eq!(lab.ann.json("account key", "")["key"], key);

    lab.issue(&[], &Value::Null);
    assert_eq!(lab.login(&lab.ann, "")["error"]["code"], "no_team");
    assert!(!can_submit(&lab.ann) && !can_submit(&server));
    lab.issue(&["students"], &Value::Null);
    assert_eq!(lab.login(&lab.ann, "")["member"], first["member"]);
    assert_eq!(lab.ann.json("account key", "")["key"], key);
    assert!(can_submit(&lab.ann) && !can_submit(&server));

    // A token without groups is completed from the UserInfo endpoint, which must describe the same person.
    let login_with_user_info = |subject: &str| {
        let mut provider = lab.provider.state.lock().unwrap();
        provider.claims = json!({ "sub": "subject-4711" });
        provider.user_info = json!({ "sub": subject, "name": "Ann Lee", "groups": ["heads"] });
        drop(provider);
        lab.login(&lab.ann, "")
    };
    assert_eq!(login_with_user_info("other")["error"]["code"], "provider_unavailable");
    let head = login_with_user_info("subject-4711");
    assert_eq!([&head["member"], &head["role"]], [&first["member"], &json!("admin")], "{head}");
    assert_eq!(lab.operate(&["people"])[0]["name"], "Ann Lee");
}

#[test]
fn an_invalid_token_or_a_forwarded_link_gives_no_key() {
    let lab = Laboratory::new();
    for (claims, reason) in [
        (json!({ "exp": now_ms() / 1_000 - 1 }), "has expired"),
        (json!({ "aud": "other" }), "another audience"),
        (json!({ "aud": ["matrixai", "other"] }), "another audience"),
        (json!({ "iss": "https://example.org" }), "another issuer"),
        (json!({ "nonce": "other" }), "another sign-on"),
    ] {
        lab.issue(&["students"], &claims);
        let error = &lab.login(&lab.ann, "")["error"];
        assert!(
            error["code"] == "invalid_token" && error["text"].as_str().unwrap().contains(reason),
            "{error}"
        );
    }
    lab.issue(&["students"], &Value::Null);
    lab.provider.state.lock().unwrap().published_key = 2;
    assert_eq!(lab.login(&lab.ann, "")["error"]["code"], "invalid_token");

    // Ann follows a link that Eve has started. Eve gets nothing without the code, and it fits no other sign-on.
    lab.provider.state.lock().unwrap().signing_key = 2;
    let eve = Person::newcomer(lab.cluster.home.path(), "eve");
    let ((guessing, link), (other, _)) =
        (lab.begin(&eve, "--no-browser"), lab.begin(&eve, "--no-browser"));
    let page = browse(&link);
    assert_eq!(finish(guessing, "00000-00000")["error"]["code"], "unknown_sign_on");
    assert_eq!(finish(other, shown_code(&page))["error"]["code"], "unknown_sign_on");
    assert_eq!(lab.operate(&["people"]), json!([]));
    assert_eq!(lab.login(&lab.ann, "")["role"], "submit");
    let sign_ons = |result| lab.portal.metric(&format!("sign_ons_total{{result=\"{result}\"}}"));
    assert_eq!(["ok", "failed"].map(sign_ons), [2.0, 6.0]);
}

#[test]
fn a_revocation_lasts_until_readmission_and_an_erasure_leaves_no_personal_data() {
    let (lab, receiver) = (Laboratory::new(), Receiver::start());
    lab.issue(&["students"], &Value::Null);
    let label = lab.login(&lab.ann, "")["member"].as_str().unwrap().to_owned();
    lab.vision.stdout_of("access revoke", &label);
    assert_eq!(lab.login(&lab.ann, "")["error"]["code"], "access_revoked");
    assert_eq!(
        lab.operate(&["readmit", "ANN@example.org"]),
        json!([{ "member": label, "team": "vision" }])
    );
    assert_eq!(lab.login(&lab.ann, "")["member"], label);
    assert!(can_submit(&lab.ann));

    receiver.inbox().is_down = true;
    let hook = lab.ann.json("notify add --webhook", &format!("{}/private-token", receiver.url));
    lab.ann.stdout_of("notify test", &hook["id"].as_str().unwrap()[..6]);
    assert_eq!(
        lab.ann.json("notify add --on disputes --email ann@example.org", "")["confirmed"],
        true
    );
    let people = lab.operate(&["people"]);
    assert_eq!([&people[0]["member"], &people[0]["name"]], [&label, "Ann Ångström"]);
    let personal = ["Ångström", "ann@example.org", "subject-4711", "private-token"];
    let holders = || personal.map(|text| files_with(lab.cluster.home.path(), text));
    // SQLite's journal, which is in the same directory, exists only during a transaction.
    let data = lab.portal.directory.join("data").display().to_string();
    for files in holders() {
        assert!(!files.is_empty() && files.iter().all(|file| file.starts_with(&data)), "{files:?}");
    }

    let erased = lab.operate(&["erase", "Ann Ångström"]);
    assert_eq!(
        erased,
        json!({ "member": label, "subscriptions": 2, "revoked": ["vision"], "not_revoked": [] })
    );
    assert_eq!(holders().concat(), [""; 0]);
    assert!(!can_submit(&lab.ann));
    let again = lab.login(&lab.ann, "");
    assert!(again["member"].is_string() && again["member"] != label, "{again}");

    // The portal reads the closed network with the key of its first team.
    let health = || get_plain(&format!("{}/health", lab.portal.process.text("url")), None);
    assert_eq!((health(), lab.portal.metric("healthy")), ((200, "ok\n".to_owned()), 1.0));
    lab.vision.stdout_of("access revoke portal", "");
    until("the portal is unhealthy", || health().0 == 503);
    assert!(health().1.contains("reader key (key_revoked)"), "{:?}", health());
    assert_eq!(lab.portal.metric("healthy"), 0.0);
}
