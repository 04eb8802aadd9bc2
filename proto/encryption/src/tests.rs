//! The known answers, which `docs/reference/test_encryption.py` computes independently, and forgeries of every format.

use crate::{
    Cipher, DataRole, KeyPurpose, Tampered, open_secret,
    ownership::{AccountKeys, former_keys, seal_former_key},
    seal_secret,
};
use matrixai_proto::{
    envelope::{COMMANDS, Signer},
    results::TaskResult,
    v1::{self, command::Kind},
};
use matrixai_protocol::ids::{account_id, machine_id};
use matrixai_protocol::sha256;
use prost::Message;

const CLUSTER: [u8; 32] = [2; 32];
const JOB: [u8; 20] = [6; 20];

fn signer(number: u8) -> Signer {
    Signer::from_seed([number; 32]).unwrap()
}

fn record(stdout: &str) -> v1::TaskRecord {
    v1::TaskRecord { index: 7, stdout: stdout.into(), ..Default::default() }
}

fn stdin(cipher: &Cipher) -> v1::ReadStdinReply {
    let request = v1::WriteStdinRequest {
        job: JOB.into(),
        offset: 7,
        data: "hello".into(),
        available: 12,
        ended: true,
        ..Default::default()
    };
    let v1::WriteStdinRequest { data, tag, end_tag, ended, .. } = cipher.encrypt_stdin(request);
    v1::ReadStdinReply { data, tag, end_tag, ended, ..Default::default() }
}

fn stream(cipher: &Cipher) -> (v1::StreamClaim, v1::StreamAnswer) {
    let claim = cipher.prove_claim(v1::StreamClaim {
        job: JOB.into(),
        task: 7,
        endpoint: vec![8; 32],
        ..Default::default()
    });
    let answer = cipher
        .prove_answer(&claim, v1::StreamAnswer { endpoint: vec![9; 32], ..Default::default() });
    (claim, answer)
}

#[test]
fn the_known_answers_hold() {
    let all: serde_json::Value =
        serde_json::from_str(include_str!("../known_answers.json")).unwrap();
    let (known, cipher) =
        (|name: &str| hex::decode(all[name].as_str().unwrap()).unwrap(), Cipher::new([1; 32]));
    let (input, (claim, answer)) = (stdin(&cipher), stream(&cipher));
    let computed = [
        ("vault", cipher.vault().unwrap().to_vec()),
        ("input", cipher.encrypt(DataRole::Input, "hello".into())),
        ("part", cipher.part_artifact((JOB, 7), b"hello")),
        ("record", cipher.encrypt_record(&JOB, record("hello")).encrypted),
        ("stdin", [input.data, input.tag].concat()),
        ("stdin_end", input.end_tag),
        ("stream_caller", claim.proof),
        ("stream_answer", answer.proof),
        ("masked_hash", cipher.mask().apply(sha256(&[b"hello"])).into()),
        ("named_address", cipher.mask().address(&sha256(&[b"hello"])).into()),
        ("named", cipher.encrypt_named(&sha256(&[b"hello"]), b"hello").unwrap()),
        (
            "terms",
            cipher.encrypt_terms(
                b"subject",
                &v1::TrustTerms { trusted: Vec::new(), discloses: true },
            ),
        ),
        ("gradient", cipher.encrypt_gradient((&JOB, &[8; 20]), (7, 1), "hello".into())),
    ];
    computed.into_iter().for_each(|(name, bytes)| assert_eq!(bytes, known(name), "{name}"));
    for (name, purpose) in [
        ("sealed_job_key", KeyPurpose::Job(&CLUSTER)),
        ("sealed_volume_key", KeyPurpose::Volume(&CLUSTER, "home")),
    ] {
        let sealed = v1::SealedKey {
            sender: signer(3).public_key().into(),
            recipient: Vec::new(),
            ciphertext: known(name),
        };
        assert_eq!(open_secret(&sealed, purpose, &signer(4)), Ok([1; 32]), "{name}");
    }
}

#[test]
fn a_sealed_key_opens_only_for_its_recipient_sender_and_purpose() {
    let (purpose, recipient) = (KeyPurpose::Job(&CLUSTER), signer(4));
    let sealed =
        Cipher::new([1; 32]).seal_key(purpose, &signer(3), &recipient.public_key()).unwrap();
    assert_eq!(open_secret(&sealed, purpose, &recipient), Ok([1; 32]));
    assert_eq!(open_secret(&sealed, purpose, &signer(5)), Err(Tampered));
    assert_eq!(open_secret(&sealed, KeyPurpose::Job(&[0; 32]), &recipient), Err(Tampered));
    assert_eq!(
        open_secret(
            &v1::SealedKey { sender: signer(5).public_key().into(), ..sealed },
            purpose,
            &recipient
        ),
        Err(Tampered)
    );
}

#[test]
fn every_changed_bit_truncation_and_other_role_is_detected() {
    let cipher = Cipher::new([1; 32]);
    let manifest = v1::Checkpoint {
        files: vec![v1::CheckpointFile { path: "secret".into(), ..Default::default() }],
        ..Default::default()
    };
    let (input, part, manifest) = (
        cipher.encrypt(DataRole::Input, "hello".into()),
        cipher.part_artifact((JOB, 7), b"hello"),
        cipher.manifest_artifact((JOB, 7), &manifest),
    );
    type Opens<'a> = &'a dyn Fn(Vec<u8>) -> bool;
    let formats: [(&[u8], Opens<'_>); 4] = [
        (&input, &|bytes| cipher.decrypt(DataRole::Input, bytes).is_ok()),
        (&input, &|bytes| cipher.decrypt_shared(DataRole::Input, bytes.into()).is_ok()),
        (&part, &|bytes| cipher.decrypt_part(bytes).is_ok()),
        (&manifest, &|bytes| cipher.decrypt_manifest(bytes).is_ok()),
    ];
    for (bytes, opens) in formats {
        assert!(opens(bytes.into()));
        assert!((0..bytes.len()).all(|length| !opens(bytes[..length].into())));
        for bit in 0..bytes.len() * 8 {
            let mut changed = bytes.to_vec();
            changed[bit / 8] ^= 1 << (bit % 8);
            assert!(!opens(changed), "bit {bit}");
        }
    }
    assert_eq!(cipher.decrypt(DataRole::Bundle, input), Err(Tampered));
}

#[test]
fn a_record_stays_with_its_task_and_cannot_contradict_its_public_part() {
    let cipher = Cipher::new([1; 32]);
    let outer = cipher
        .encrypt_record(&JOB, v1::TaskRecord { end: "exited".into(), code: 3, ..record("hello") });
    assert_eq!((outer.end.as_str(), outer.code, outer.stdout.len()), ("failed", 0, 0));
    assert_eq!(cipher.decrypt_record(&JOB, outer.clone()).unwrap().code, 3);
    let forgeries = [
        v1::TaskRecord { index: 8, ..outer.clone() },
        v1::TaskRecord { end: "exited".into(), ..outer.clone() },
        cipher.encrypt_record(&[0; 20], record("hello")),
        cipher.encrypt_live_record(&JOB, record("hello")),
        record("hello"),
    ];
    forgeries
        .into_iter()
        .for_each(|forged| assert_eq!(cipher.decrypt_record(&JOB, forged), Err(Tampered)));
    assert_eq!(
        cipher.decrypt_live_record(&JOB, 8, cipher.encrypt_live_record(&JOB, record(""))),
        Err(Tampered)
    );
}

#[test]
fn encrypted_reruns_compare_like_their_results() {
    let cipher = Cipher::new([1; 32]);
    let run = |machine: u8, stdout| {
        cipher.encrypt_record(
            &JOB,
            v1::TaskRecord {
                blinding: vec![machine; 32],
                stderr: vec![machine],
                ran_us: machine.into(),
                ..record(stdout)
            },
        )
    };
    let (original, equal, other) = (run(1, "4"), run(2, "4"), run(2, "5"));
    assert_eq!(TaskResult::of(&original, false), TaskResult::of(&equal, false));
    assert_ne!(TaskResult::of(&original, true), TaskResult::of(&equal, true));
    assert_ne!(TaskResult::of(&original, false), TaskResult::of(&other, false));
    assert_eq!(
        cipher.decrypt_record(&JOB, v1::TaskRecord { encrypted: other.encrypted, ..original }),
        Err(Tampered)
    );
}

#[test]
fn standard_input_cannot_be_moved_or_cut_and_streams_need_the_key() {
    let (cipher, other) = (Cipher::new([1; 32]), Cipher::new([2; 32]));
    assert_eq!(cipher.decrypt_stdin(&JOB, 7, stdin(&cipher)).unwrap().data, b"hello");
    assert_eq!(cipher.decrypt_stdin(&JOB, 0, stdin(&cipher)), Err(Tampered));
    assert_eq!(
        cipher.decrypt_stdin(&JOB, 7, v1::ReadStdinReply { data: Vec::new(), ..stdin(&cipher) }),
        Err(Tampered)
    );
    let (claim, answer) = stream(&cipher);
    assert!(cipher.accepts_claim(&claim) && cipher.accepts_answer(&claim, &answer));
    assert!(!other.accepts_claim(&claim) && !cipher.accepts_claim(&stream(&Cipher::default()).0));
    assert!(!cipher.accepts_claim(&v1::StreamClaim { endpoint: vec![0; 32], ..claim.clone() }));
    assert!(!cipher.accepts_answer(&claim, &v1::StreamAnswer { endpoint: vec![0; 32], ..answer }));
}

fn signed(by: u8, command: Kind) -> Vec<u8> {
    let batch = v1::Batch {
        project: String::new(),
        commands: vec![v1::Command { kind: Some(command) }],
        linked: false,
    };
    signer(by).seal(CLUSTER, COMMANDS, [0; 16], 0, batch.encode_to_vec()).encode_to_vec()
}

#[test]
fn only_signed_changes_and_enrolments_lead_to_a_machine() {
    let (account, key) = (account_id(&CLUSTER, &signer(1).public_key()), |number| {
        signer(number).public_key().to_vec()
    });
    let consent = |number| {
        signer(number)
            .sign_raw(&[b"MatrixAI/account-key/v1", &CLUSTER[..], &account].concat())
            .to_vec()
    };
    let rotation = |by, to, possession| {
        signed(
            by,
            Kind::RotateKey(v1::RotateKey { new_key: key(to), possession, former_key: None }),
        )
    };
    let recovery = |by, to| {
        signed(
            by,
            Kind::RecoverAccount(v1::RecoverAccount {
                account: account.into(),
                new_key: key(to),
                possession: consent(to),
                recovery_key: Vec::new(),
            }),
        )
    };
    let changes = [
        rotation(3, 4, consent(4)),
        recovery(9, 3),
        rotation(1, 2, consent(2)),
        signed(1, Kind::CreateAccount(v1::CreateAccount { recovery_key: key(9) })),
        // A stranger signs the first two, and the new key has not consented to the third.
        rotation(5, 6, consent(6)),
        recovery(5, 7),
        rotation(1, 8, consent(2)),
    ];
    let keys = AccountKeys::verify(&CLUSTER, &account, &account, &changes);
    assert_eq!(Vec::from_iter((1..=9).filter(|number| keys.contains(&key(*number)))), [1, 2, 3, 4]);

    let machine = |envelope| v1::OwnedMachine { key: key(20), envelope, ..Default::default() };
    let enrolment = |by, number| {
        signed(
            by,
            Kind::EnrolMachine(v1::EnrolMachine { machine_key: key(number), ..Default::default() }),
        )
    };
    let confirmation =
        Kind::ConfirmMachine(v1::ConfirmMachine { machine: machine_id(&CLUSTER, &key(20)).into() });
    assert!(keys.owns(&machine(enrolment(1, 20))) && keys.owns(&machine(signed(4, confirmation))));
    let forged =
        v1::Envelope { key: key(1), ..v1::Envelope::decode(&enrolment(5, 20)[..]).unwrap() }
            .encode_to_vec();
    for envelope in [enrolment(5, 20), enrolment(9, 20), enrolment(1, 21), forged, Vec::new()] {
        assert!(!keys.owns(&machine(envelope)));
    }
}

#[test]
fn a_key_finds_its_predecessors_and_accepts_none_from_a_stranger() {
    let rotation = |by, former_key| {
        signed(by, Kind::RotateKey(v1::RotateKey { former_key, ..Default::default() }))
    };
    let planted =
        seal_secret(&[5; 32], KeyPurpose::FormerKey(&CLUSTER), &signer(5), &signer(1).public_key());
    let changes = [
        rotation(5, planted),
        rotation(1, seal_former_key(&CLUSTER, &signer(1), &signer(2))),
        rotation(2, seal_former_key(&CLUSTER, &signer(2), &signer(3))),
    ];
    assert_eq!(
        Vec::from_iter(former_keys(&CLUSTER, &signer(3), &changes).iter().map(|key| key.seed()[0])),
        [2, 1]
    );
}

#[test]
fn a_named_artifact_is_the_same_from_memory_and_from_a_file_and_resists_every_change() {
    use matrixai_proto::artifacts::ArtifactVerifier;
    use matrixai_protocol::encryption::{NAMED_CHUNK_BYTES, NAMED_HEADER_BYTES};
    use std::{io::Write as _, os::unix::fs::FileExt as _};
    let cipher = Cipher::new([1; 32]);
    let file_of = |bytes: &[u8]| {
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(bytes).unwrap();
        file
    };
    for size in [0, 5, NAMED_CHUNK_BYTES, 2 * NAMED_CHUNK_BYTES + 1] {
        let plain: Vec<u8> = (0..size).map(|at| (at % 251) as u8).collect();
        let (hash, address) = (sha256(&[&plain]), cipher.mask().address(&sha256(&[&plain])));
        let stored = cipher.encrypt_named(&hash, &plain).unwrap();
        let is_accepted = |bytes: &[u8]| {
            let mut verifier = ArtifactVerifier::new(address);
            bytes.chunks(100).for_each(|chunk| verifier.update(chunk));
            verifier.finish() == address
        };
        assert!(
            is_accepted(&stored)
                && !is_accepted(&Cipher::new([2; 32]).encrypt_named(&hash, &plain).unwrap())
        );

        let artifact =
            crate::NamedArtifact::of_file(&cipher, hash, file_of(&plain), size as u64).unwrap();
        assert_eq!(artifact.stored_bytes(), stored.len() as u64);
        for offset in [0, NAMED_HEADER_BYTES - 1, stored.len() / 2, stored.len() - 1] {
            let part = artifact.read_from(offset as u64).unwrap();
            assert!(!part.is_empty() && stored[offset..].starts_with(&part));
        }
        let (file, mut read) = (file_of(&stored), vec![0; size]);
        cipher.decrypt_named_file(&hash, &file).unwrap().unwrap();
        file.read_exact_at(&mut read, 0).unwrap();
        assert!(
            read == plain
                && file.metadata().unwrap().len() == size as u64
                && cipher.decrypt_named(&hash, stored.clone()).unwrap() == plain
        );

        for at in (0..NAMED_HEADER_BYTES).step_by(16).chain([stored.len() - 1]) {
            let mut changed = stored.clone();
            changed[at] ^= 1;
            assert!(!is_accepted(&changed), "{at}");
        }
        if size > NAMED_CHUNK_BYTES {
            let (header, body) = stored.split_at(NAMED_HEADER_BYTES);
            let chunks: Vec<_> = body.chunks(NAMED_CHUNK_BYTES + crate::TAG_BYTES).collect();
            for changed in [
                [header, chunks[1], chunks[0], chunks[2]].concat(),
                [header, chunks[0], chunks[1]].concat(),
            ] {
                assert!(
                    !is_accepted(&changed)
                        && cipher.decrypt_named_file(&hash, &file_of(&changed)).unwrap().is_err()
                );
                assert_eq!(cipher.decrypt_named(&hash, changed), Err(Tampered));
            }
        }
    }
    assert!(crate::NamedArtifact::of_file(&cipher, [0; 32], file_of(b"other"), 5).is_err());
}
