//! Tests of parsing and validating array job files.
#![allow(clippy::unwrap_used)]
use super::{
    prepare::{normalise_output_path, variant_to_wire},
    *,
};
use crate::{Observer, Result, Silent};
use matrixai_protocol::sha256;
use std::{fs, path::Path, str::FromStr, sync::Arc};

fn read(path: &Path, text: &str) -> Result<Vec<PreparedArray>> {
    let observer: Arc<dyn Observer> = Arc::new(Silent);
    read_job_file(path, text, &observer)
}

#[test]
fn files_and_lines_are_read_beside_the_array() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("names.txt"), "ada\ngrace\nbarbara").unwrap();
    fs::write(folder.path().join("run.sh"), "#!/bin/sh\n").unwrap();
    let text = "name = 'n'\npublic = true\ncommand = ['./run.sh', '{line}']\neach_line = \
                'names.txt'\ninputs = ['run.sh']\n";
    assert!(is_array_job_file(text) && !is_array_job_file("name = 'n'"));
    let array = read(&folder.path().join("a.toml"), text).unwrap().remove(0);
    assert_eq!((array.command.tasks, array.command.cores, array.artifacts.len()), (3, 1, 2));
    assert!(
        array.command.custody.is_none() && array.unsent.is_none(),
        "older clusters accept the job"
    );
    let program = array.command.program.unwrap();
    assert_eq!((program.inputs[0].path.as_str(), program.inputs[0].executable), ("run.sh", false));
    assert_eq!(program.lines, sha256(&[b"ada\ngrace\nbarbara"]));
    let missing =
        read(&folder.path().join("a.toml"), &text.replace("run.sh']", "gone']")).unwrap_err();
    assert!(missing.message_with_hint().contains("gone"), "{}", missing.message_with_hint());
    let unknown = read(&folder.path().join("a.toml"), &format!("{text}taks = 3\n")).unwrap_err();
    assert!(unknown.message_with_hint().contains("taks"), "{}", unknown.message_with_hint());
    assert!(read(&folder.path().join("a.toml"), &format!("{text}tasks = 4\n")).is_err());
}

#[test]
fn sizes_and_durations_have_the_spellings_of_the_command_line() {
    for keys in [
        "memory = '1.5GiB'\ndisk = '0.5TiB'\ntime_limit = '1h30m'",
        "memory_mib = 1536\ndisk_gib = 512\ntime_limit_s = 01:30:00",
    ] {
        let spec: ArraySpec = toml::from_str(&format!("name = 'n'\n{keys}")).unwrap();
        assert_eq!((spec.memory_mib, spec.disk_gib, spec.time_limit_s), (1_536, 512, 5_400));
    }
}

#[test]
fn tasks_may_be_some_indices_or_elements() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("a.json"), "[\"ada lovelace\", {\"x\": 1}, 7]").unwrap();
    let head = "name = 'n'\npublic = true\ncommand = ['echo', '{line}']\n";
    let assembled = |rest: &str| read(&folder.path().join("a.toml"), &format!("{head}{rest}"));
    let array = assembled("from_json = 'a.json'\nindices = '2, 0-1'\n").unwrap().remove(0);
    assert_eq!((array.command.tasks, array.artifacts.len()), (3, 2));
    assert_eq!(array.artifacts, [&b"ada lovelace\n{\"x\":1}\n7\n"[..], b"0\n1\n2\n"]);
    assert_eq!(array.command.program.unwrap().indices, sha256(&[b"0\n1\n2\n"]));
    for (wrong, reason) in [
        ("from_json = 'a.json'\nindices = '3'", "need 4 input lines"),
        ("indices = '3-2'", "3-2"),
        ("indices = 'x'", "100-199"),
        ("indices = '1'\ntasks = 1", "or their indices"),
        ("from_json = 'a.toml'", "a.toml"),
    ] {
        let error = assembled(wrong).unwrap_err();
        assert!(error.message_with_hint().contains(reason), "{}", error.message_with_hint());
    }
}

#[test]
fn an_input_that_another_job_produces_becomes_a_dependency() {
    let job =
        |name: &str, rest: &str| format!("[[job]]\nname = '{name}'\ncommand = ['true']\n{rest}\n");
    let text = job("second", "inputs = ['model.bin']\ngpus = 0.5")
        + &job("first", "outputs = ['model.bin']");
    let jobs = read(Path::new("a.toml"), &text).unwrap();
    let (first, second) = (&jobs[0].command, &jobs[1].command);
    assert_eq!((first.name.as_str(), second.name.as_str()), ("first", "second"));
    assert_eq!(
        (&second.files_of_commands, second.after_commands.len(), second.gpus_e2),
        (&vec![0], 0, 50)
    );
    assert!(second.program.as_ref().unwrap().inputs.is_empty() && jobs[1].artifacts.is_empty());
    let both =
        read(Path::new("a.toml"), &(text + &job("third", "outputs = ['model.bin']"))).unwrap_err();
    assert!(
        both.message_with_hint().contains("first and third both produce model.bin"),
        "{}",
        both.message_with_hint()
    );
    let renamed = job("a", "outputs = ['model.bin']") + &job("b", "inputs = ['m=model.bin']");
    let renamed = read(Path::new("a.toml"), &renamed).unwrap_err().message_with_hint();
    assert!(renamed.contains("model.bin is an output of a"), "{renamed}");
    assert!(read(Path::new("a.toml"), &job("a", "gpus = 17.0")).is_err());
    let rents =
        "rent = { machines = 2, price = '0.5', total = '3', for = '2h' }\nwhere = 'cores > 3'";
    let order =
        read(Path::new("a.toml"), &job("a", rents)).unwrap().remove(0).command.rent.unwrap();
    assert_eq!(
        (order.machines, order.duration_s, order.price_limit.as_str()),
        (2, 7_200, "500000000")
    );
    assert_eq!(order.query, "(cores > 3) && programs == \"renters\" && privacy == \"yes\"");
}

#[test]
fn resource_variants_are_parsed() {
    let text = "name = 'n'\ncommand = ['true']\ngpus = 1\ncores = 4\nweight = 5\nor = [{ cores = \
                16 }]\nwithin = '2h'";
    let command = read(Path::new("a.toml"), text).unwrap().remove(0).command;
    assert_eq!(
        (command.weight, command.others.len(), command.within_s, command.crashes_max),
        (5, 1, 7_200, 16)
    );
    let variant =
        variant_to_wire(&ResourceVariant::from_str("cores=16, gpus=0.5,licence=2").unwrap(), 0)
            .unwrap();
    assert_eq!(
        (variant.cores, variant.gpus_e2, variant.weight, variant.resources[0].amount),
        (16, 50, 1, 2)
    );
    assert!(
        ResourceVariant::from_str("cores").is_err()
            && ResourceVariant::from_str("cores=x").is_err()
    );
}

#[test]
fn jobs_are_sorted_after_their_dependencies() {
    let job = |name: &str, after: &str| {
        format!("[[job]]\nname = '{name}'\ncommand = ['true']\nafter = [{after}]\n")
    };
    let id = "ab".repeat(20);
    let text = job("c", "'a', 'b'") + &job("a", &format!("'{id}'")) + &job("b", "'a'");
    assert!(is_array_job_file(&text));
    let jobs = read(Path::new("a.toml"), &text).unwrap();
    let found = jobs.iter().map(|job| {
        (job.command.name.as_str(), job.command.after_commands.clone(), job.command.after.len())
    });
    assert_eq!(
        found.collect::<Vec<_>>(),
        [("a", vec![], 1), ("b", vec![0], 0), ("c", vec![0, 1], 0)]
    );
    let circle = read(Path::new("a.toml"), &(job("a", "'b'") + &job("b", "'a'"))).unwrap_err();
    assert!(
        circle.message_with_hint().contains("wait for each other: a, b"),
        "{}",
        circle.message_with_hint()
    );
    assert!(read(Path::new("a.toml"), &(job("a", "") + &job("a", ""))).is_err());
    assert!(read(Path::new("a.toml"), &job("a", "'nobody'")).is_err());
}

#[test]
fn output_paths_are_normalised() {
    let plain = ["./a.txt", "out/", "a//b", ".", "/etc/passwd", "../a"].map(normalise_output_path);
    assert_eq!(plain, ["a.txt", "out", "a/b", "*", "/etc/passwd", "../a"]);
}

#[test]
fn private_inputs_stay_off_the_ledger() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("hidden.txt"), "ada\ngrace").unwrap();
    let text = "name = 'n'\ncommand = ['hidden']\nenv = { A = 'hidden' }\ninputs = \
                ['hidden.txt']\noutputs = ['hidden']\ncheckpoint = 'hidden'\neach_line = \
                'hidden.txt'\nsecrets = ['PATH']\n";
    let assembled =
        |text: &str| read(&folder.path().join("a.toml"), text).map(|mut arrays| arrays.remove(0));
    let (array, again) = (assembled(text).unwrap(), assembled(text).unwrap());
    let shown = format!("{array:?}");
    assert!(
        !shown.contains("hidden") && !shown.contains(&std::env::var("PATH").unwrap()),
        "{shown}"
    );
    assert!(array.command.tasks == 2 && array.artifacts[0].starts_with(b"ada\ngrace\n#"));
    assert!(array.artifacts != again.artifacts && array.command.custody != again.command.custody);
    let (program, unsent) = (array.command.program.unwrap(), array.unsent.unwrap());
    assert_eq!(
        [program.kind, program.checkpoint, unsent.bundle.checkpoint],
        ["bundle", "checkpoint", "hidden"]
    );
    assert!(
        unsent.files.len() == 1 && unsent.bundle.container.is_none() && !unsent.secrets.is_empty()
    );
    for (from, to, reason) in [
        ("'PATH'", "'A=word'", "not NAME=VALUE"),
        ("'PATH'", "'hf_word'", "no value"),
        ("outputs = ['hidden']", "outputs = ['../a']", "../a"),
        ("checkpoint = 'hidden'", "checkpoint = '/a'", "/a"),
        ("['hidden.txt']", "['hidden.txt', './hidden.txt']", "hidden.txt"),
        ("name = 'n'", "name = 'n'\nworkdir = '/a'", "--image"),
    ] {
        let error = assembled(&text.replace(from, to)).unwrap_err().message_with_hint();
        assert!(error.contains(reason) && !error.contains("word"), "{error}");
    }
}

#[test]
fn a_rental_query_includes_the_jobs_requirements() {
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("needs.txt"), "torch\n").unwrap();
    fs::write(folder.path().join("train.py"), "").unwrap();
    let text = "name = 'n'\ncommand = ['python']\nrequirements = 'needs.txt'\ngpu_memory = \
                '24GB..'\nrent = { budget = '2' }";
    let mut array = read(&folder.path().join("a.toml"), text).unwrap().remove(0);
    array.set_query("cores > 3");
    assert_eq!(
        (array.command.query.as_str(), array.command.gpus_e2),
        ("(cores > 3) && gpu_ram >= 24", 100)
    );
    assert_eq!(
        array.command.rent.unwrap().query.replace('"', "'"),
        "(cores > 3) && gpu_ram >= 24 && containers == 'renters' && billing == 'second' && \
         privacy == 'yes' && internet == 'renters' && gpus >= 1"
    );
    let files = array.unsent.unwrap().files;
    assert_eq!(files.iter().map(|file| &file.path).collect::<Vec<_>>(), ["needs.txt", "train.py"]);
}

#[test]
fn only_the_users_queries_bind_the_verifiers_of_a_program() {
    let prepared = |keys: &str| {
        let text = format!("name = 'n'\ncommand = ['true']\nrent = {{ budget = '2' }}\n{keys}");
        read(Path::new("a.toml"), &text).map(|mut arrays| arrays.remove(0))
    };
    let mut array = prepared("verify = true\nwhere = 'cores > 1'").unwrap();
    assert_eq!(array.command.verifier_query, "cores > 1");
    array.set_query("cores > 2");
    assert_eq!(array.command.verifier_query, "cores > 2");
    array.set_verifiers("true");
    array.set_query("cores > 3");
    assert_eq!(array.command.verifier_query, "true");

    let array = prepared("verify = true\nverifiers = 'gpus > 0'\nrequire_check = true").unwrap();
    assert!(array.command.verifier_query == "gpus > 0" && array.requires_check());
    assert_eq!(prepared("where = 'cores > 1'").unwrap().command.verifier_query, "");
    for keys in ["verifiers = 'true'", "require_check = true"] {
        assert!(prepared(keys).unwrap_err().message().contains("add --verify"), "{keys}");
    }
}

#[test]
fn a_job_file_takes_shares_and_fuel_as_the_command_line_does() {
    let read = |line: &str| toml::from_str::<ArraySpec>(&format!("name = 'a'\n{line}")).ok();
    assert!(read("trust = []").is_none() && read("trust = ['self']").is_some());
    for line in ["verify = 0.25", "verify = '25%'"] {
        assert_eq!(read(line).unwrap().verify, Some(Verify::Share(0.25)), "{line}");
    }
    assert_eq!(read("verify = true").unwrap().verify, Some(Verify::Enabled(true)));
    for line in ["fuel = 2_500_000", "fuel = 2.5e6", "fuel = '2.5e6'"] {
        assert_eq!(read(line).unwrap().fuel, Some(2_500_000), "{line}");
    }
    for line in ["verify = 'yes'", "fuel = 0.5", "fuel = -1", "fuel = 1e20", "fuel = nan"] {
        assert!(read(line).is_none(), "{line}");
    }
}
