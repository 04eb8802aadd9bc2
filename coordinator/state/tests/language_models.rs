//! The ledger's behaviour that is specific to training language models.
#![allow(clippy::unwrap_used)]

use crate::{
    common::language::command_of,
    sim::{Sim, jobs::*, reports},
};
use matrixai_proto::v1;
use matrixai_protocol::{
    language::{
        AdamW, AttentionKind, BaseModel, Decoder, DecoderFeatures, E12, Family, LanguageSpec, Lora,
        ModelFile, Precision, RateDecay, RateSchedule, TrainingOptions, spot_checks,
    },
    spec::{Model, TrainingSpec},
};
use matrixai_state::{
    Task,
    closing::CloseReason,
    ids::{Hash, JobId},
    jobs::{JobState, MemberStatus, TaskRow},
    money::Money,
};

const EQUAL_SPEEDS: [u64; 3] = [256_000_000; 3];

pub(crate) fn spec(virtual_workers: u32, rounds: u32, patience: u32) -> v1::TrainingSpec {
    let decoder = Decoder {
        family: Family::Llama,
        vocabulary: 64,
        positions: 16,
        width: 32,
        layers: 1,
        heads: 2,
        key_heads: 2,
        head_width: 16,
        inner: 64,
        norm_epsilon_e12: 10_000_000,
        rotary_base: 10_000,
        biased: Vec::new(),
        tied: true,
        features: Default::default(),
    };
    let schedule = RateSchedule {
        peak_e12: E12 / 100,
        floor_e12: 0,
        decline: RateDecay::Cosine,
        steps: 40 * rounds,
        warmup_steps: 0,
        round_warmup_steps: 4,
    };
    let language = LanguageSpec {
        decoder,
        base: None,
        lora: None,
        optimiser: AdamW::default(),
        schedule,
        sequence: 16,
        mean_tokens: 16,
        watched: 4,
        patience,
        papers: None,
        options: Default::default(),
    };
    let spot_checks = spot_checks((virtual_workers * rounds).into());
    let alone = TrainingSpec::of_language(language, b"tokens", 2, 1);
    (&TrainingSpec { virtual_workers, rounds, steps_per_round: 40, spot_checks, ..alone }).into()
}

/// The refusal must come from validation and not from decoding, because logs record which it was.
#[test]
fn language_model_with_an_mlp_parameter_decodes_but_is_invalid() {
    let changes: [fn(&mut v1::TrainingSpec); 9] = [
        |wire| wire.features = 1,
        |wire| wire.classes = 1,
        |wire| wire.feature_scale = 1,
        |wire| wire.validate_every = 1,
        |wire| wire.learning_rate_e6 = 1,
        |wire| wire.momentum_e6 = 1,
        |wire| wire.weight_decay_e6 = 1,
        |wire| wire.clip_norm_e6 = 1,
        |wire| wire.target_e6 = 1,
    ];
    assert_eq!(TrainingSpec::try_from(spec(2, 2, 0)).unwrap().validate(), Ok(()));
    for change in changes {
        let mut wire = spec(2, 2, 0);
        change(&mut wire);
        let decoded = TrainingSpec::try_from(wire.clone()).unwrap();
        assert_eq!(
            decoded.validate().unwrap_err().to_string(),
            "the MLP parameters must all be 0 when training a language model"
        );
        assert_eq!(v1::TrainingSpec::from(&decoded), wire);
    }
}

fn decoder_of(spec: &v1::TrainingSpec) -> Decoder {
    spec.language.clone().unwrap().decoder.unwrap().try_into().unwrap()
}

fn with_features(mut spec: v1::TrainingSpec) -> v1::TrainingSpec {
    let scaled = AttentionKind {
        window: 5,
        period_factors_e12: vec![E12, 8 * E12],
        magnitude_e12: E12 + 1,
        ..AttentionKind::full(4, 100)
    };
    let features = DecoderFeatures {
        head_norms: true,
        norm_offset: true,
        fused_projections: true,
        score_width: 7,
        attention_kinds: vec![AttentionKind::full(0, 10), scaled],
        layer_kinds: vec![1],
        ..DecoderFeatures::default()
    };
    let decoder = Decoder { features, ..decoder_of(&spec) };
    let wire = v1::Decoder::from(&decoder);
    assert_eq!(Decoder::try_from(wire.clone()).unwrap(), decoder);
    spec.language.as_mut().unwrap().decoder = Some(wire);
    spec
}

#[test]
fn decoder_without_features_keeps_its_stored_bytes() {
    let bytes = [1, 64, 16, 32, 1, 2, 2, 16, 64, 0x80, 0xad, 0xe2, 0x04, 0x90, 0x4e, 0, 1];
    let decoder = decoder_of(&spec(1, 1, 0));
    assert_eq!(postcard::to_vec(&decoder).unwrap(), bytes);
    assert_eq!(postcard::from_bytes::<Decoder>(&bytes).unwrap(), decoder);
    let wire = v1::Decoder::from(&decoder);
    assert_eq!((wire.family.as_str(), wire.features), ("llama", None));
}

#[test]
fn decoder_features_are_stored_and_cannot_be_ignored() {
    let decoder = decoder_of(&with_features(spec(1, 1, 0)));
    let bytes = postcard::to_vec(&decoder).unwrap();
    assert_eq!(postcard::from_bytes::<Decoder>(&bytes).unwrap(), decoder);
    // An earlier release sees the message without its features.
    let wire = v1::Decoder::from(&decoder);
    assert!(Decoder::try_from(v1::Decoder { features: None, ..wire.clone() }).is_err());
    assert!(Decoder::try_from(v1::Decoder { family: "llama".into(), ..wire }).is_err());
}

#[test]
fn decoder_features_keep_earlier_workers_out_of_the_job_and_its_replays() {
    let mut sim = market(&[256_000_000; 4], 4);
    let job = sim.submit(3, with_features(spec(3, 4, 0)), 3_600);
    for name in ["m1", "m2", "m3"] {
        assert_eq!(sim.job(job).state, JobState::Waiting);
        let declaration = "capacity containers=none decoder_features=yes";
        sim.send(name, command_of(&sim.world, name, declaration, ""));
    }
    assert_eq!(sim.job(job).state, JobState::Seeding);
    settled(&mut sim, job);
    assert!(sim.job(job).external_verifiers.is_empty());
}

fn changed(spec: v1::TrainingSpec, change: impl FnOnce(&mut LanguageSpec)) -> TrainingSpec {
    let mut spec = TrainingSpec::try_from(spec).unwrap();
    let Model::Language(language) = &mut spec.model else { unreachable!("it has a language") };
    change(language);
    spec
}

fn with_adapter(language: &mut LanguageSpec) {
    let file = ModelFile { name: "model.safetensors".to_owned(), sha256: [1; 32], bytes: 1 };
    let targets = language.decoder.projections();
    language.base = Some(BaseModel { hub: None, files: vec![file] });
    language.lora = Some(Lora { rank: 1, alpha_e12: E12, targets, start: None });
}

#[test]
fn training_options_are_stored_and_cannot_be_ignored() {
    let options = TrainingOptions {
        sharded: false,
        buyer_rewards: None,
        precision: Precision::Int8,
        recompute: true,
        objective: Default::default(),
    };
    let in_rounds = changed(spec(1, 1, 0), |language| language.options = options);
    assert!(in_rounds.validate().unwrap_err().to_string().contains("int8 applies only to LoRA"));
    for spec in [in_rounds.clone(), in_rounds.step_synchronous(true, 16)] {
        let bytes = postcard::to_vec(&spec).unwrap();
        assert_eq!(postcard::from_bytes::<TrainingSpec>(&bytes).unwrap(), spec);
        let mut wire = v1::TrainingSpec::from(&spec);
        assert_eq!(TrainingSpec::try_from(wire.clone()).unwrap(), spec);
        // An earlier release sees the message without its options.
        wire.language.as_mut().unwrap().options = None;
        assert!(TrainingSpec::try_from(wire).is_err());
    }
}

#[test]
fn options_and_little_memory_keep_earlier_workers_out_of_the_job_and_its_replays() {
    let changes: [fn(&mut LanguageSpec); 2] = [
        |language| language.options.recompute = true,
        // Earlier workers would pack the frozen weights into 1.6 GB, and every machine has 1 GiB.
        |language| {
            let decoder = &mut language.decoder;
            (decoder.width, decoder.inner) = (8_192, 8_192);
            with_adapter(language);
        },
    ];
    for (case, change) in changes.into_iter().enumerate() {
        let mut sim = market(&[256_000_000; 4], 4);
        let job = sim.submit(3, (&changed(spec(3, 4, 0), change)).into(), 3_600);
        for name in ["m1", "m2", "m3"] {
            assert_eq!(sim.job(job).state, JobState::Waiting);
            let declaration = "capacity containers=none training_options=yes";
            sim.send(name, command_of(&sim.world, name, declaration, ""));
        }
        assert_eq!(sim.job(job).state, JobState::Seeding);
        // The large model would train for days of simulated time.
        if case == 0 {
            settled(&mut sim, job);
            assert!(sim.job(job).external_verifiers.is_empty());
        }
    }
}

/// Declares a current worker with these further features.
fn declare(sim: &mut Sim, name: &str, features: &str) {
    let line =
        format!("capacity containers=none decoder_features=yes training_options=yes {features}");
    sim.send(name, command_of(&sim.world, name, line.trim_end(), ""));
}

/// Returns a training of an adapter whose decoder is nested, and has an extended layer if `is_cpu_only`.
fn extended(is_cpu_only: bool) -> TrainingSpec {
    changed(spec(3, 4, 0), |language| {
        let extensions = &mut language.decoder.features.extensions;
        (extensions.nested, extensions.value_norm) = (true, is_cpu_only);
        with_adapter(language);
    })
}

#[test]
fn extensions_are_stored_and_keep_earlier_workers_out_of_the_job_and_its_replays() {
    let spec = extended(false);
    let bytes = postcard::to_vec(&spec).unwrap();
    assert_eq!(postcard::from_bytes::<TrainingSpec>(&bytes).unwrap(), spec);
    let mut sim = market(&[256_000_000; 4], 4);
    for name in ["m1", "m2", "m3", "m4"] {
        declare(&mut sim, name, "");
    }
    let job = sim.submit(3, (&spec).into(), 3_600);
    for name in ["m1", "m2", "m3"] {
        assert_eq!(sim.job(job).state, JobState::Waiting);
        declare(&mut sim, name, "extended_models=yes");
    }
    assert_eq!(sim.job(job).state, JobState::Seeding);
    settled(&mut sim, job);
    assert!(sim.job(job).external_verifiers.is_empty());
}

#[test]
fn a_gpu_is_hired_only_for_layers_that_it_can_compute() {
    for is_cpu_only in [false, true] {
        let mut sim = market(&[256_000_000; 4], 4);
        declare(&mut sim, "m1", "extended_models=yes");
        declare(&mut sim, "m2", "extended_models=yes");
        declare(&mut sim, "m3", "extended_models=yes device=cuda");
        let job = sim.submit(3, (&extended(is_cpu_only)).into(), 3_600);
        assert_eq!(sim.job(job).state == JobState::Waiting, is_cpu_only);
        if is_cpu_only {
            declare(&mut sim, "m4", "extended_models=yes");
            settled(&mut sim, job);
            assert!(sim.job(job).external_verifiers.is_empty());
        }
    }
}

#[test]
fn recomputation_is_paid_for_and_int8_costs_less() {
    let ops = |precision, recompute| {
        let spec = changed(spec(1, 1, 0), with_adapter);
        let options = TrainingOptions { precision, recompute, ..Default::default() };
        LanguageSpec { options, ..spec.language().unwrap().clone() }.example_ops() / 16
    };
    // The block has 10,240 weights, of which its last projection has 2,048, as does the head. The
    // adapters have 544, and attention takes 1,024 operations in each pass.
    let (plain, repeated) = (4 * 12_288, 2 * 8_192);
    assert_eq!(ops(Precision::F32, false), plain + 6 * 544 + 3 * 1_024);
    assert_eq!(ops(Precision::F32, true), plain + repeated + 8 * 544 + 4 * 1_024);
    assert_eq!(ops(Precision::Int8, false), plain / 2 + 6 * 544 + 3 * 1_024);
}

fn has_event(sim: &Sim, kind: &str, words: &str) -> bool {
    sim.events.iter().any(|(of, _, text)| *of == kind && text.contains(words))
}

/// Returns the artifacts that members must upload without waiting for another member: those stored
/// on a quorum, and those only in transit.
fn requested_uploads(sim: &Sim) -> [Vec<Hash>; 2] {
    let mut all = [Vec::new(), Vec::new()];
    for assignment in sim.workers.iter().flat_map(|worker| sim.world.state.assignments(worker.id)) {
        if let Task::Show { kept, passing, standby: false, .. } = assignment.task {
            all[0].extend(kept);
            all[1].extend(passing);
        }
    }
    all
}

fn settled(sim: &mut Sim, job: JobId) {
    assert_eq!(sim.until_closed(job), JobState::Settled, "{}", sim.job(job).reason);
    check_chain(sim, job);
    check_escrow(sim, job);
}

#[test]
fn each_machine_has_one_virtual_worker_and_uploads_only_needed_artifacts() {
    let mut sim = market(&EQUAL_SPEEDS, 3);
    let job = start(&mut sim, 3, spec(3, 4, 0), JobState::Training);
    assert_eq!(&**sim.job(job).order.query.text(), "fma == \"yes\"");
    run_until_computing(&mut sim, job, 2);
    let newest = sim.world.state.rounds_of(job).nth(2).unwrap().model.clone();
    assert_eq!(requested_uploads(&sim), [vec![], vec![newest.weights, newest.momentum]]);
    sim.until("it is verified", |sim| sim.job(job).state == JobState::Verifying);
    let ([kept, passing], models) = (requested_uploads(&sim), models(&sim, job));
    assert!(
        kept.contains(&models[3])
            && kept.contains(&models[4])
            && !kept.contains(&models[0])
            && passing.is_empty()
    );
    settled(&mut sim, job);
    check_replays(&sim, job);
    assert_eq!(sim.world.state.replays_of(job).count(), 3);
    assert!(
        sim.job(job).members.iter().all(|member| member.tasks == 4 && member.paid() > Money::ZERO)
    );
    assert_eq!(sim.count("job.parted"), 0);
}

#[test]
fn a_lie_is_named_with_the_steps_in_which_it_begins() {
    let mut sim = market(&EQUAL_SPEEDS, 3);
    sim.behaviour("m2").lie_delta = true;
    let job = start(&mut sim, 3, spec(3, 1, 0), JobState::Verifying);
    assert_eq!(sim.until_closed(job), JobState::Rejected);
    assert!(has_event(&sim, "job.parted", "in steps 11 to 15"), "{:?}", sim.events);
    assert_eq!(sim.standing(job, "m2"), MemberStatus::Guilty);
    check_refunded(&sim, job, CloseReason::ProofRejected);
}

#[test]
fn who_withholds_a_false_delta_is_outvoted_and_the_others_finish() {
    let mut sim = market(&[256_000_000; 5], 5);
    for name in ["m1", "m3", "m4"] {
        sim.behaviour(name).computes_deltas = true;
    }
    let job = start(&mut sim, 5, spec(5, 3, 0), JobState::Training);
    run_until_computing(&mut sim, job, 1);
    sim.behaviour("m2").lie_delta = true;
    settled(&mut sim, job);
    assert_eq!(sim.count("job.false_delta"), 1);
    let standings = ["m1", "m2", "m5"].map(|name| sim.standing(job, name));
    assert_eq!(
        standings,
        [MemberStatus::Active, MemberStatus::Guilty, MemberStatus::Active],
        "m5 had used the false delta"
    );
    for member in &sim.job(job).members {
        let suspended =
            sim.world.state.machines().any(|row| row.id == member.machine && row.suspended);
        let lied = member.status == MemberStatus::Guilty;
        assert_eq!(
            (suspended, member.paid() == Money::ZERO, member.tasks == 1),
            (false, lied, lied)
        );
    }
    for (round, weights) in (0..3).zip(models(&sim, job)) {
        let right =
            |(worker, task): (u32, &TaskRow)| task.delta == reports::delta(round, worker, &weights);
        assert!(sim.world.state.tasks_of(job, round).all(right), "round {round}");
    }
}

#[test]
fn single_accusation_convicts_nobody() {
    // The accused machine either answers, or is so late that the accuser alone is the majority.
    for is_late in [false, true] {
        let mut sim = market(&EQUAL_SPEEDS, 3);
        sim.step_ms = 200;
        let job = start(&mut sim, 2, spec(2, 2, 0), JobState::Training);
        run_until_computing(&mut sim, job, 0);
        let [accuser, accused] = [0, 1].map(|at| sim.name_of(sim.job(job).members[at].machine));
        sim.behaviour(&accuser).slanders = Some(1);
        sim.behaviour(&accused).mute_reduce = is_late;
        sim.until("a round is being reduced", |sim| sim.job(job).round == 1);
        let of_another_delta = sim.send(&accuser, reports::accusation(job, 1, &[9; 32]));
        assert_eq!(outcome_name(of_another_delta), "stale_attempt");
        assert_eq!(sim.until_closed(job), JobState::Failed);
        assert!(sim.world.state.machines().all(|row| !row.suspended));
    }
}

#[test]
fn a_failed_condition_costs_eight_more_replays_and_nobodys_pay() {
    let mut sim = market(&EQUAL_SPEEDS, 3);
    sim.workers.iter_mut().for_each(|worker| worker.behaviour.condition_fails = true);
    let job = start(&mut sim, 3, spec(3, 4, 0), JobState::Verifying);
    settled(&mut sim, job);
    assert_eq!(sim.world.state.replays_of(job).count(), 3 + 8);
}

#[test]
fn job_stops_early_on_validation_plateau_or_divergence() {
    let mut sim = market(&EQUAL_SPEEDS, 3);
    let job = start(&mut sim, 3, spec(3, 9, 2), JobState::Training);
    settled(&mut sim, job);
    assert_eq!(sim.job(job).spec.rounds, 4, "the lowest loss is after round 2");
    let cut = sim.world.state.job_cut(job).unwrap();
    assert!(cut.rounds_ordered == 9 && cut.reason.contains("has not improved"), "{cut:?}");
    sim.workers.iter_mut().for_each(|worker| worker.behaviour.diverges = true);
    let job = start(&mut sim, 3, spec(3, 9, 0), JobState::Training);
    settled(&mut sim, job);
    assert!(sim.job(job).spec.rounds == 2 && has_event(&sim, "job.cut", "diverged at step 47"));
}

#[test]
fn wrong_loss_is_fraud_but_missing_base_model_is_not() {
    let mut sim = market(&[256_000_000; 5], 5);
    sim.behaviour("m1").lie_count = true;
    sim.behaviour("m2").bad_data = true;
    let job = start(&mut sim, 5, spec(5, 1, 0), JobState::Training);
    settled(&mut sim, job);
    assert_eq!(
        [sim.standing(job, "m1"), sim.standing(job, "m2")],
        [MemberStatus::Guilty, MemberStatus::Left]
    );
    assert_eq!(sim.world.state.machines().filter(|row| row.suspended).count(), 0);
}

#[test]
fn loss_reported_by_one_machine_is_recomputed() {
    for (lies, end) in [(false, JobState::Settled), (true, JobState::Rejected)] {
        let mut sim = market(&EQUAL_SPEEDS, 3);
        let job = start(&mut sim, 1, spec(1, 2, 0), JobState::Seeding);
        let member = sim.name_of(sim.job(job).members[0].machine);
        sim.behaviour(&member).lie_count = lies;
        assert_eq!(sim.until_closed(job), end);
    }
}
