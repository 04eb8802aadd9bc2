//! Tests of the texts, the JSON and the commands of a workspace.
#![allow(clippy::unwrap_used)]

use super::{commands::WorkspaceSettings, *};

fn size(bytes: u64) -> String {
    format!("{bytes} B")
}

/// Returns a workspace whose directory was saved 250 s ago.
fn job(state: &str, reason: &str) -> v1::Job {
    let saved = v1::CheckpointFigures {
        saved_ms: 7,
        tasks: 1,
        bytes: 1_500,
        age_ms: 250_000,
        ..Default::default()
    };
    let array = v1::Array {
        tasks: 1,
        cores: 1,
        query: "owner != \"cd\" && streams == \"yes\"".to_owned(),
        checkpoint: Some(saved),
        program: Some(v1::Program { kind: "bundle".to_owned(), ..Default::default() }),
        custody: Some(v1::Custody { container: true, ..Default::default() }),
        again: Some(v1::SubmitArray { interactive: true, ..Default::default() }),
        ..Default::default()
    };
    v1::Job {
        id: vec![0xab; 20],
        owner: vec![0xcd],
        name: "box".to_owned(),
        state: state.to_owned(),
        reason: reason.to_owned(),
        array: Some(array),
        ..Default::default()
    }
}

fn changed(mut job: v1::Job, change: impl FnOnce(&mut v1::Array)) -> v1::Job {
    change(job.array.as_mut().unwrap());
    job
}

fn commands(job: &v1::Job, settings: Option<&WorkspaceSettings>) -> Vec<String> {
    let commands = Workspace::of(job).unwrap().commands(settings);
    commands.into_iter().map(|(_, command)| command).collect()
}

#[test]
fn a_job_with_a_command_is_not_a_workspace() {
    assert!(crate::array(&job("running", ""))["workspace"].is_object());
    let changes: [fn(&mut v1::Array); 3] = [
        |array| array.again = Some(v1::SubmitArray::default()),
        |array| array.custody = Some(v1::Custody::default()),
        |array| array.program.as_mut().unwrap().kind = "command".to_owned(),
    ];
    for change in changes {
        assert!(crate::job(&changed(job("running", ""), change)).get("workspace").is_none());
    }
}

#[test]
fn only_a_stop_is_attributed_to_the_owner_and_only_a_failure_is_called_one() {
    for (state, reason, shown, name, cause) in [
        ("cancelled", "Its rental has ended.", "ended", "rental_ended", "budget is spent"),
        ("cancelled", "Its time on the machine is over.", "ended", "time_over", "budget is spent"),
        ("cancelled", "A new reason.", "ended", "other", "A new reason."),
        ("cancelled", "", "cancelled", "stopped", "its owner stopped it"),
        ("completed", "", "completed", "idle", "it was idle"),
        ("failed", "The disk is full.", "failed", "failed", "failed. The disk is full."),
    ] {
        let job = job(state, reason);
        let workspace = Workspace::of(&job).unwrap();
        let text = workspace.end_text().unwrap();
        assert!(text.contains(cause), "{text}");
        assert_eq!(text.contains("owner"), name == "stopped", "{text}");
        assert_eq!(text.contains("fail"), name == "failed", "{text}");
        assert_eq!((workspace.state(), &workspace.json()["end"]), (shown, &json!(name)));
    }
    assert_eq!(Workspace::of(&job("waiting", "It waits.")).unwrap().end_text(), None);
}

#[test]
fn the_last_save_has_an_age_and_a_size() {
    let check = |job: v1::Job, summary: &str, text: &str| {
        let workspace = Workspace::of(&job).unwrap();
        assert_eq!([workspace.summary(size), workspace.save_text(size)], [summary, text]);
    };
    let leased = |array: &mut v1::Array| {
        array.members.push(v1::ArrayMember { leased: 1, ..Default::default() });
    };
    let empty = |array: &mut v1::Array| array.checkpoint = Some(v1::CheckpointFigures::default());
    check(
        changed(job("running", ""), leased),
        "workspace, saved 4 min ago (1500 B)",
        "The kept directory was last saved 4 min ago (1500 B).",
    );
    check(
        changed(job("cancelled", ""), leased),
        "workspace, saved 4 min ago (1500 B), final save in progress",
        "The kept directory was last saved 4 min ago (1500 B). The final save is still in progress.",
    );
    let closed_at = |state, closed_ms| v1::Job { matched_ms: 1, closed_ms, ..job(state, "") };
    let (summary, saved) = (
        "workspace, saved 4 min ago (1500 B)",
        "The kept directory was last saved 4 min ago (1500 B).",
    );
    check(closed_at("cancelled", 5), summary, saved);
    check(closed_at("completed", 2_007), summary, saved);
    let warning = "That was 40 s before the end, so any later changes were not saved.";
    check(closed_at("failed", 40_007), summary, &format!("{saved} {warning}"));
    let nothing = "workspace, nothing saved";
    check(changed(job("running", ""), empty), nothing, "Nothing has been saved yet.");
    check(changed(job("cancelled", ""), empty), nothing, "Nothing has been saved.");
    check(
        changed(job("running", ""), |array| array.checkpoint = None),
        nothing,
        "No directory is kept, because the workspace was started without `--keep`.",
    );
    assert_eq!(
        crate::array(&job("running", ""))["workspace"],
        json!({
            "keeps_directory": true, "saved_ms": 7, "age_s": 250.0, "bytes": 1_500,
            "saving": false, "end": null,
        })
    );
}

#[test]
fn a_workspace_with_only_volumes_shows_their_last_saves() {
    let job = changed(job("running", ""), |array| {
        array.checkpoint = None;
        array.volume_saves = vec![
            v1::VolumeSave { name: "home".to_owned(), saved_ms: 9, age_ms: 12_000, bytes: 40 },
            v1::VolumeSave { name: "new".to_owned(), ..Default::default() },
        ];
    });
    let workspace = Workspace::of(&job).unwrap();
    assert_eq!(workspace.summary(size), "workspace, volume home saved 12 s ago (40 B)");
    assert_eq!(
        workspace.save_text(size),
        "The volume home was last saved 12 s ago (40 B). Nothing has been saved in the volume new."
    );
    assert_eq!(
        workspace.json()["volumes"],
        json!([
            { "name": "home", "saved_ms": 9, "age_s": 12.0, "bytes": 40 },
            { "name": "new", "saved_ms": null, "age_s": null, "bytes": null },
        ])
    );
}

#[test]
fn only_commands_that_can_succeed_are_offered() {
    let from = "matrixai rent --name box --image IMAGE --from ababababab";
    let fetch = "matrixai fetch ababababab";
    assert_eq!(
        commands(&job("running", ""), None),
        ["matrixai ssh ababababab", "matrixai port ababababab 8888", fetch, from]
    );
    assert_eq!(commands(&job("completed", ""), None), [fetch, from]);
    let failed = v1::Job { matched_ms: 1, ..job("failed", "") };
    let unsaved = changed(failed, |array| array.checkpoint = Some(Default::default()));
    assert_eq!(
        commands(&unsaved, None),
        ["matrixai logs ababababab", "matrixai rent --name box --image IMAGE --keep DIRECTORY"]
    );
}

#[test]
fn a_continuation_keeps_the_settings_and_quotes_the_users_text() {
    let mut job = changed(job("cancelled", ""), |array| {
        (array.cores, array.gpus_e2, array.memory_bytes) = (4, 50, 512 << 20);
        array.custody.as_mut().unwrap().internet = true;
        array.query = format!("(pool == \"a\" || cores > 2) && {}", array.query);
    });
    job.name = "-x'; $(reboot)\n".to_owned();
    let settings = WorkspaceSettings {
        image: "my box.tar".to_owned(),
        directory: String::new(),
        idle_s: 0,
        trusted: Vec::new(),
        volumes: Vec::new(),
    };
    let command = commands(&job, Some(&settings)).pop().unwrap();
    assert_eq!(
        shlex::split(&command).unwrap().join("|"),
        "matrixai|rent|--name=-x'; $(reboot)\u{fffd}|--image|my box.tar|--internet|--cores|4|\
         --gpus|0.5|--memory|512MiB|--idle|0s|--where|(pool == \"a\" || cores > 2)|--from|ababababab"
    );
}

#[test]
fn the_command_for_a_new_workspace_omits_the_condition_that_a_volume_adds() {
    let job = changed(job("cancelled", ""), |array| array.query += " && storage == \"yes\"");
    let command = commands(&job, None).pop().unwrap();
    assert!(command.starts_with("matrixai rent") && !command.contains("--where"), "{command}");
}

#[test]
fn the_command_for_a_new_workspace_keeps_the_encryption() {
    let mut job = job("cancelled", "");
    let array = job.array.as_mut().unwrap();
    array.trust = Some(v1::Trust::default());
    array.query =
        r#"cores >= 2 && streams == "yes" && owner in ["aa", "bb"] && encryption == "yes""#
            .to_owned();
    let settings = WorkspaceSettings {
        image: "box".to_owned(),
        directory: String::new(),
        idle_s: 0,
        trusted: vec!["self".to_owned(), "bb".to_owned()],
        volumes: Vec::new(),
    };
    let words = shlex::split(&commands(&job, Some(&settings)).pop().unwrap()).unwrap().join("|");
    assert!(
        words.contains("--trust|self,bb") && words.contains("cores >= 2") && !words.contains("&&"),
        "{words}"
    );
    assert!(commands(&job, None).pop().unwrap().contains("--trust OWNERS"));
}
