//! Training sets that are divided into shards.
#![allow(clippy::unwrap_used)]

use crate::{
    harness::trainings::weights,
    language_models::{buyer, with_buyer},
};
use std::fs;

const TRAIN: &str = "train --data counting.jsonl --shard-size 2KiB --layers 1 --width 32 --heads 2 --batch 6 --learning-rate 0.01 --seed 5";

#[test]
fn machines_train_the_weights_of_a_local_run_on_shards_and_prove_them() {
    let mut cluster = with_buyer();
    cluster.add_workers(&["0.3"; 3]);
    let train = format!("{TRAIN} --steps 10 --sync step");
    buyer(&cluster, &format!("{train} --here --out here")).unwrap();
    buyer(&cluster, &format!("{train} --machines 2 --out steps")).unwrap();
    assert!(weights(&cluster, "steps") == weights(&cluster, "here"));
    buyer(
        &cluster,
        &format!("{TRAIN} --steps 12 --sync rounds --rounds 2 --machines 3 --out rounds"),
    )
    .unwrap();
    for directory in ["steps", "rounds"] {
        cluster.run(&["proof", "verify", directory, "--all"]);
    }

    // The proof has the shards that were trained on, and depends on each of them.
    let evidence = fs::read_dir(cluster.home.path().join("steps/proof"))
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let shards: Vec<_> =
        evidence.filter(|path| path.to_string_lossy().contains("shard-")).collect();
    assert!((2..=6).contains(&shards.len()), "{shards:?}");
    fs::write(&shards[0], "other").unwrap();
    let (_, message) = cluster.attempt(&["proof", "verify", "steps", "--all"]).unwrap_err();
    assert!(message.contains("shard-"), "{message}");
    cluster.assert_conserved();
}

mod local {
    use crate::harness::person::Person;
    use flate2::{Compression, write::GzEncoder};
    use std::{fs, io::Write as _};

    const TRAIN: &str = "train --here --model model.gguf --shard-size 1MiB --threads 1 --steps 2 --batch 2 --rank 2 --out";

    #[test]
    fn data_of_several_parts_is_read_whole_and_resumes_from_the_cache() {
        let home = tempfile::tempdir().unwrap();
        let me = Person::newcomer(home.path(), "me");
        fs::write(me.directory.join("model.gguf"), crate::inference::random_model(1)).unwrap();
        let padding = "x".repeat(1000);
        let line = |n: usize| {
            format!(
                "{{\"text\": \"{}\", \"note\": \"{padding}\"}}\n",
                if n == 2500 { String::new() } else { format!("line {n}") }
            )
        };
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all((0..3000).map(line).collect::<String>().as_bytes()).unwrap();
        me.write(
            "data/b.csv",
            &format!("text,note\n{}", format!("\"two\nlines\",{padding}\n").repeat(2200)),
        );
        fs::write(me.directory.join("data/a.jsonl.gz"), packed.finish().unwrap()).unwrap();

        let first = me.run(&format!("{TRAIN} first --data data --validation-fraction 0.1"), "");
        assert!(
            first.status == 0
                && first.stderr.contains("4,679 with")
                && first.stderr.contains("520 for validation"),
            "{first:?}"
        );
        assert!(
            first.stderr.contains("line 2501 of file 1") && first.stderr.contains("not read: note"),
            "{first:?}"
        );

        // An interrupted preparation has left some parts, one of them incomplete.
        let entry = fs::read_dir(me.directory.join("XDG_CACHE_HOME/matrixai/tokens"))
            .unwrap()
            .next()
            .unwrap()
            .unwrap();
        let parts: Vec<_> =
            fs::read_dir(entry.path()).unwrap().map(|of| of.unwrap().path()).collect();
        assert!(parts.len() >= 4, "{parts:?}");
        let modified = || parts[2].metadata().unwrap().modified().unwrap();
        let before = modified();
        fs::remove_file(&parts[0]).unwrap();
        fs::File::options().write(true).open(&parts[1]).unwrap().set_len(900).unwrap();
        me.stdout_of(&format!("{TRAIN} second --data data --validation-fraction 0.1"), "");
        let adapter = |name: &str| {
            fs::read(me.directory.join(name).join("adapter_model.safetensors")).unwrap()
        };
        assert!(adapter("first") == adapter("second") && modified() == before);

        me.write(
            "bad.jsonl",
            &format!("{}{{\"text\": \n", (0..3000).map(line).collect::<String>()),
        );
        let refused = me.run(&format!("{TRAIN} third --data bad.jsonl"), "");
        assert!(
            refused.status == 2 && refused.stderr.contains("bad.jsonl: line 3001"),
            "{refused:?}"
        );
    }
}
