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
    fs,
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
    drop(input);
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
    let second = finish(child, &format!("mistyped\n{}", shown_code(&browse(&link)).to_lowercase()));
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
    assert_eq!(lab.ann.refusal("notify add --email Ann@Example.ORG"), "subscription_exists");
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

#[test]
fn a_revoked_portal_key_affects_one_team_and_its_replacement_keeps_individual_revocations() {
    let mut lab = Laboratory::new();
    let [bob, cy] = ["bob", "cy"].map(|name| Person::newcomer(lab.cluster.home.path(), name));
    lab.issue(&["students"], &json!({ "sub": "cy", "name": "Cy" }));
    let cy_label = lab.login(&cy, "")["member"].as_str().unwrap().to_owned();
    lab.issue(&["students"], &json!({ "sub": "bob", "name": "Bob" }));
    let bob_label = lab.login(&bob, "")["member"].clone();
    lab.issue(&["students", "speech"], &Value::Null);
    let label = lab.login(&lab.ann, "")["member"].as_str().unwrap().to_owned();
    lab.vision.stdout_of("access revoke", &label);
    assert_eq!(lab.login(&lab.ann, "--team vision")["error"]["code"], "access_revoked");
    until("the portal has recorded the revocation", || {
        lab.operate(&["people"])[0]["team_status"]["vision"] == "revoked"
    });

    // The portal misses Cy's revocation. Its revoked key is also the one with which it has read the closed network.
    lab.portal = lab.portal.restart(&lab.cluster, || {
        lab.vision.stdout_of("access revoke", &cy_label);
        lab.vision.stdout_of("access revoke portal", "");
    });
    assert!(lab.portal.log().contains("Nobody can sign on to the team \"vision\""));
    assert_eq!(lab.login(&lab.ann, "--team vision")["error"]["code"], "team_unavailable");
    assert_eq!(lab.login(&lab.ann, "--team speech")["role"], "read");

    fs::remove_file(lab.vision.directory.join("portal.key")).unwrap();
    lab.vision.stdout_of("access add portal --role admin --daily-budget 1 --out portal.key", "");
    lab.portal = lab.portal.restart(&lab.cluster, || {});
    assert!(lab.portal.log().contains("has lower limits than the group \"students\""));
    let config = lab.portal.directory.join("portal.toml");
    let all =
        lab.vision.run("--output=json portal readmit --all --config", config.to_str().unwrap());
    assert!(all.stderr.contains(&format!("{label} (Ann Ångström) was skipped")), "{all:?}");
    assert!(all.stderr.contains(&format!("{cy_label} (Cy) was skipped")), "{all:?}");
    assert_eq!(
        serde_json::from_str::<Value>(&all.stdout).unwrap(),
        json!([{ "member": bob_label, "team": "vision" }])
    );
    assert_eq!(lab.login(&lab.ann, "--team vision")["error"]["code"], "access_revoked");
    lab.issue(&["students"], &json!({ "sub": "bob", "name": "Bob" }));
    assert_eq!(lab.login(&bob, "")["member"], bob_label);
}

#[test]
fn a_former_admin_loses_the_added_members_and_keeps_the_subscriptions() {
    let (lab, receiver) = (Laboratory::new(), Receiver::start());
    let has_spare = || lab.vision.stdout_of("access list", "").contains("spare");
    let add_spare = |file: &str| {
        lab.issue(&["heads"], &Value::Null);
        lab.login(&lab.ann, "");
        lab.ann.stdout_of("access add spare --role admin --out", file);
        lab.login(&lab.ann, "");
        assert!(has_spare());
    };
    add_spare("first.key");
    lab.issue(&["students"], &Value::Null);
    assert_eq!(lab.login(&lab.ann, "")["role"], "submit");
    assert!(!has_spare());

    add_spare("second.key");
    let hook = lab.ann.json("notify add --webhook", &receiver.url);
    let mut provider = lab.provider.state.lock().unwrap();
    provider.claims = json!({ "sub": "subject-4711", "roles": ["heads"] });
    provider.user_info = json!({ "sub": "subject-4711" });
    drop(provider);
    assert_eq!(lab.login(&lab.ann, "")["error"]["code"], "no_team");
    assert!(!has_spare());
    until("the person has left the team", || {
        lab.operate(&["people"])[0]["team_status"]["vision"] == "left"
    });
    let log = lab.portal.log();
    for part in ["The claim \"groups\" is absent", "\"roles\"", "with the groups [] (no_team)"] {
        assert!(log.contains(part), "{log}");
    }
    lab.issue(&["students"], &Value::Null);
    lab.login(&lab.ann, "");
    assert_eq!(lab.ann.json("notify list", "")[0]["id"], hook["id"]);
}

#[test]
fn the_limits_of_the_portals_key_bound_a_grant_and_a_failed_grant_is_reported() {
    let lab = Laboratory::new();
    lab.vision.stdout_of("access update portal --cores 8 --gpus 2 --daily-budget 3", "");
    lab.issue(&["students"], &Value::Null);
    let label = lab.login(&lab.ann, "")["member"].as_str().unwrap().to_owned();
    let limits = || {
        let table = lab.vision.stdout_of("access list", "");
        let row = table.lines().find(|line| line.starts_with(&label)).unwrap();
        let cells = Vec::from_iter(row.split_whitespace());
        (cells[2].parse::<f64>().unwrap(), cells[5..7].join(" "))
    };
    assert_eq!(limits(), (3.0, "8 2".to_owned()));
    lab.vision.stdout_of("access update portal --cores any --gpus any --daily-budget 9", "");
    lab.login(&lab.ann, "");
    assert_eq!(limits(), (5.0, "any any".to_owned()));

    // The team revokes the person between the provider's answer and the grant.
    let (child, link) = lab.begin(&lab.ann, "--no-browser");
    let page = browse(&link);
    lab.vision.stdout_of("access revoke", &label);
    assert_eq!(finish(child, shown_code(&page))["error"]["code"], "access_revoked");
    let grants = |result| lab.portal.metric(&format!("grants_total{{result=\"{result}\"}}"));
    assert_eq!(["ok", "failed"].map(grants), [2.0, 1.0]);
    assert!(lab.portal.log().contains("could not grant a key for the team \"vision\""));
}

#[test]
fn a_shared_computer_keeps_no_sign_on_key_of_an_earlier_person() {
    let lab = Laboratory::new();
    let (computer, address) = (&lab.ann, &lab.cluster.addresses()[0]);
    let use_own_key = || {
        computer
            .json(&format!("login {address} --name lab --key"), lab.vision.key.to_str().unwrap())
    };
    let file = use_own_key()["file"].as_str().unwrap().to_owned();
    let read = || fs::read_to_string(&file).unwrap().trim().lines().last().unwrap().to_owned();
    let copies = |key: &str| files_with(&computer.directory, key).len();
    let own = read();
    let sign_on = |subject: &str, team: &str| {
        lab.issue(&["students", "speech"], &json!({ "sub": subject }));
        assert_eq!(lab.login(computer, &format!("--team {team}"))["team"], team);
        read()
    };
    let ann = [sign_on("ann", "speech"), sign_on("ann", "vision")];
    assert_eq!([copies(&ann[0]), copies(&ann[1])], [1, 2]);
    let bob = sign_on("bob", "vision");
    assert_eq!([copies(&ann[0]), copies(&ann[1]), copies(&bob)], [0, 0, 2]);
    computer.stdout_of("login --sign-out", "");
    assert_eq!([copies(&bob), copies(&own)], [0, 1]);

    let bob = sign_on("bob", "vision");
    use_own_key();
    computer.stdout_of("login --sign-out", "");
    assert_eq!((copies(&bob), read()), (0, own));
}
