//! Tests of how settings are merged, parsed and validated.

use super::*;
use std::fs;

fn load(
    toml: &str,
    variables: &[(&str, &str)],
    flags: &[(&str, &str)],
) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("worker.toml");
    fs::write(&file, toml).unwrap();
    let variables =
        variables.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect();
    let flags: Vec<_> = flags.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
    Config::layered(Some(&file), Some(variables), &flags)
}

fn refused(toml: &str) -> String {
    load(toml, &[], &[]).unwrap_err().to_string()
}

#[test]
fn later_layers_win() {
    let toml =
        "data = \"/a\"\njoin = [\"127.0.0.1:1\", \"127.0.0.1:2\"]\n[session]\ntimeout_ms = 5\n";
    let config = load(toml, &[], &[]).unwrap();
    assert_eq!(config.join, ["127.0.0.1:1", "127.0.0.1:2"]);
    let variables =
        [("MATRIXAI__JOIN", "127.0.0.1:3,127.0.0.1:4"), ("MATRIXAI__SESSION__TIMEOUT_MS", "6")];
    let config = load(toml, &variables, &[("cpu_limit", "0.25"), ("data", "/b")]).unwrap();
    assert_eq!(config.join, ["127.0.0.1:3", "127.0.0.1:4"]);
    assert_eq!((config.cpu_limit, config.session.timeout_ms), (0.25, 6));
    assert_eq!(config.data, Path::new("/b"));
}

#[test]
fn unknown_keys_are_refused_in_every_layer() {
    assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\nspeed = 1\n").contains("speed"));
    assert!(
        refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\n[log]\ncolour = 1\n").contains("colour")
    );
    let error =
        load("data = \"/a\"\njoin = \"127.0.0.1:1\"\n", &[("MATRIXAI__CPU_LIMMIT", "1")], &[])
            .unwrap_err();
    assert!(error.to_string().contains("cpu_limmit"), "{error}");
}

#[test]
fn values_that_cannot_work_are_named() {
    assert!(refused("join = \"127.0.0.1:1\"\n").contains("data"));
    assert!(refused("data = \"/a\"\n").contains("join"));
    assert!(refused("data = \"/a\"\njoin = \"127.0.0.1:1, 127.0.0.1:1\"\n").contains("twice"));
    assert!(refused("data = \"/a\"\njoin = \"h\"\n").contains("host:port"));
    assert!(refused("data = \"/a\"\njoin = \"h:0\"\n").contains("host:port"));
    assert!(
        refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\ncpu_limit = 1025\n").contains("cpu_limit")
    );
    assert!(
        refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\ncpu_limit = -1.0\n").contains("cpu_limit")
    );
    assert!(
        refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\nown_share = 1.5\n").contains("own_share")
    );
    assert!(
        refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\ngpu_limit = 0.0\n").contains("gpu_limit")
    );
    assert!(
        refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\ncluster = \"ab\"\n").contains("cluster")
    );
    assert!(
        refused("data = \"/a\"\njoin = \"127.0.0.1:1\"\n[artifacts]\nuploads_max = 0\n")
            .contains("uploads_max")
    );
}

#[test]
fn the_default_settings_need_only_a_directory_and_an_address() {
    let config = Config::local(Path::new("/a"), &["127.0.0.1:1".to_owned()]).unwrap();
    assert_eq!((config.cpu_limit, config.artifacts.uploads_max), (0.0, 4));
}

#[test]
fn task_gpus_selects_among_the_visible_gpus() {
    let toml =
        |gpus: &str| format!("data = \"/a\"\njoin = \"127.0.0.1:1\"\ntask_gpus = \"{gpus}\"\n");
    let indices = |gpus: &str, visible: &VisibleGpus| {
        load(&toml(gpus), &[], &[]).unwrap().task_gpus.indices(visible)
    };
    let all = ["all", "none", "3, 1,3"].map(|gpus| indices(gpus, &VisibleGpus::All(2)));
    assert_eq!(all, [vec![0, 1], vec![], vec![1, 3]]);
    let seen = VisibleGpus::Listed([1, 2].into());
    assert_eq!(["all", "3, 1,3"].map(|gpus| indices(gpus, &seen)), [vec![1, 2], vec![1]]);
    for invalid in ["", "1;2", "-1", "every"] {
        assert!(refused(&toml(invalid)).contains("like 0,2"), "{invalid}");
    }
}

#[test]
fn a_machine_may_have_other_resources() {
    let toml =
        |text: &str| format!("data = \"/a\"\njoin = \"127.0.0.1:1\"\nresources = \"{text}\"\n");
    let found = load(&toml("licence = 2, radio=1"), &[], &[]).unwrap().resources.0;
    assert_eq!(found, [("licence".to_owned(), 2), ("radio".to_owned(), 1)].into());
    for (invalid, reason) in [
        ("licence", "like licence=2"),
        ("a=x", "like licence=2"),
        ("a=1,a=2", "twice"),
        ("A=1", "a-z"),
        ("a=0", "1 to"),
    ] {
        assert!(refused(&toml(invalid)).contains(reason), "{invalid}");
    }
}

#[test]
fn hours_may_go_over_midnight() {
    let toml = |hours: &str| {
        format!("data = \"/a\"\njoin = \"127.0.0.1:1\"\n[rest]\nhours = \"{hours}\"\n")
    };
    let within = |hours: &str, minutes: [u16; 3]| {
        let hours = load(&toml(hours), &[], &[]).unwrap().rest.hours.unwrap();
        minutes.map(|minute| hours.contains(minute))
    };
    assert_eq!(within("08:00-18:30", [479, 480, 1_109]), [false, true, true]);
    assert_eq!(within("08:00-18:30", [1_110, 0, 1_439]), [false; 3]);
    assert_eq!(within("22:00-07:00", [1_320, 0, 420]), [true, true, false]);
    assert_eq!(within("22:00-24:00", [1_439, 0, 1_319]), [true, false, false]);
    assert!(load(&toml(""), &[], &[]).unwrap().rest.hours.is_none());
    for invalid in ["8-18", "08:00", "25:00-26:00", "08:60-09:00", "08:00-08:00", "-"] {
        assert!(refused(&toml(invalid)).contains("08:00-18:00"), "{invalid}");
    }
}

#[test]
fn coordinators_elsewhere_need_tls() {
    let elsewhere = "data = \"/a\"\njoin = \"127.0.0.1:1,192.0.2.1:7600\"\n";
    let refused = load(elsewhere, &[], &[]).unwrap_err().to_string();
    assert!(refused.contains("192.0.2.1:7600") && refused.contains("need TLS"), "{refused}");
    let config = load(elsewhere, &[("MATRIXAI__TLS__CA", "ca.pem")], &[]).unwrap();
    assert_eq!(config.certificates(), Some(TlsFiles { ca: "ca.pem".into(), own: None }));
}
