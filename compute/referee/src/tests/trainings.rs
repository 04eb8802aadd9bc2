//! Results of every kind of training, computed as workers do.

use super::{
    Files, Work,
    buyer::FickleBuyer,
    models::{Model, every_format, gpt2, llama, random_ids},
};
use crate::value::encoded;
use matrixai_gradients::BlockCodec;
use matrixai_kernels::{Unthrottled, exact::WeightFormat};
use matrixai_language::{
    rounds::{
        self,
        checkpoint::{DeltaSum, LanguageCheckpoint},
        run::TrainingRun,
    },
    steps::{self, checkpoint::StepCheckpoint, recorded_rewards::append_to_excerpt, share::Share},
    tokens::{Example, Shard, ShardEntry, TokenDataset},
    transformer::{PlacedExample, Transformer},
};
use matrixai_proto::v1::{self, dispute_case::Claim};
use matrixai_protocol::{
    language::{E12, LanguageSpec, Lora},
    spec::{self, PerceptronSpec, TrainingSpec},
    steps::{
        StepRecord, checked_steps, contributions, digest_salt, fingerprint, record_hash,
        segment_rewards, tallied_contributions,
    },
};
use matrixai_training::{
    Context, dataset::Dataset, model::correct, reduce, segment::run_segment, throttle::unthrottled,
    weights::Weights,
};
use prost::Message as _;

/// A rate at which training diverges.
const HUGE_RATE_E12: u64 = 10 * E12;

pub(super) fn all() -> Vec<Work> {
    let mut all = perceptron();
    let (gemma, mut gpt2_base) =
        (Model::gguf("gemma3", WeightFormat::F32), Model::untrained("gpt2 file", gpt2()).saved());
    let adapter = gpt2_base.adapter(1);
    for (model, lora, long) in [
        (Model::untrained("gpt2", gpt2()), None, 270),
        (Model::untrained("llama", llama(32)), None, 9),
        (gemma, None, 9),
        (gpt2_base, Some(adapter), 9),
    ] {
        all.extend(in_rounds(&model, lora.clone(), long, true));
        all.extend(in_steps(&model, lora, long.min(20)));
    }
    for (index, mut model) in every_format().into_iter().enumerate() {
        let lora = Some(model.adapter(2))
            .map(|lora| Lora { start: lora.start.filter(|_| index % 2 == 0), ..lora });
        all.extend(in_rounds(&model, lora, 5, false));
    }
    let mut quantised = Model::gguf("llama", WeightFormat::Q4_0).with_options();
    let adapter = Some(quantised.adapter(2));
    all.extend(in_steps(&quantised, adapter, 9));
    let mut tied = Model::untrained("gpt2 file", gpt2()).saved().with_options();
    let adapter = Some(tied.adapter(2));
    all.extend(in_rounds(&tied, adapter, 270, false));
    let mut sharded = Model::untrained("sharded", llama(32));
    sharded.options.sharded = true;
    all.extend(in_rounds(&sharded, None, 9, true));
    all.extend(in_steps(&sharded, None, 9));
    all
}

fn work(name: String, context: &Context, files: &Files, claim: Claim) -> Work {
    let (job, beacon, spec) =
        (context.job.into(), context.beacon.into(), Some((&context.spec).into()));
    let honest =
        v1::DisputeCase { job, spec, beacon, claim: Some(claim.clone()), ..Default::default() };
    let mut forged = claim;
    match &mut forged {
        Claim::Segment(claim) => claim.trace_root[3] ^= 1,
        Claim::Reduction(claim) => claim.after.as_mut().unwrap().optimiser[0] ^= 1,
        Claim::Accuracy(claim) => claim.last_correct ^= 1,
        Claim::Shares(claim) => claim.fingerprints[0] ^= 1,
        Claim::Checkpoint(claim) => claim.reading.as_mut().unwrap().loss_e6 ^= 1,
        _ => unreachable!("this is not a claim about a training"),
    }
    Work {
        name,
        forged: v1::DisputeCase { claim: Some(forged), ..honest.clone() },
        honest,
        files: files.clone(),
    }
}

fn hashes(files: &mut Files, weights: Vec<u8>, optimiser: Vec<u8>) -> Option<v1::CheckpointHashes> {
    Some(v1::CheckpointHashes {
        weights: files.add(weights).into(),
        optimiser: files.add(optimiser).into(),
    })
}

fn segment_claim(
    (round, virtual_worker): (u32, u32),
    start: &Weights,
    segment: &matrixai_training::segment::Segment,
) -> Claim {
    let (delta, trace_root) = (segment.delta_hash.into(), segment.trace_root.into());
    Claim::Segment(v1::SegmentClaim {
        round,
        virtual_worker,
        weights: start.hash().into(),
        delta,
        trace_root,
    })
}

fn perceptron() -> Vec<Work> {
    let row = |row: &[u32]| {
        format!(
            "{},{}\n",
            row.iter().map(|id| (id % 16).to_string()).collect::<Vec<_>>().join(","),
            row[0] % 3
        )
    };
    let (csv, mut files) =
        (random_ids(1, 960).chunks(8).map(row).collect::<String>(), Files::default());
    let model = spec::Model::Perceptron(PerceptronSpec {
        features: 8,
        classes: 3,
        feature_scale: 16,
        validate_every: 5,
        hidden: vec![90, 50],
        learning_rate_e6: 50_000,
        momentum_e6: 900_000,
        weight_decay_e6: 100,
        clip_norm_e6: 1_000_000,
        target_e6: 0,
    });
    let spec = TrainingSpec {
        dataset: files.add(csv.clone().into()),
        dataset_bytes: csv.len() as u64,
        model,
        batch: 6,
        virtual_workers: 2,
        rounds: 2,
        steps_per_round: 20,
        outer_rate_e6: 700_000,
        outer_momentum_e6: 300_000,
        seed: 5,
        spot_checks: 1,
        sync: Default::default(),
    };
    let context = &Context { spec, job: [9; 20], beacon: [4; 32] };
    let (spec, data) = (&context.spec, Dataset::parse(csv.as_bytes(), &context.spec).unwrap());
    let count = |weights: &Weights, rows| correct(spec, weights, rows, &mut unthrottled).unwrap();
    let first = reduce::initial(context);
    let segments = [0, 1]
        .map(|worker| run_segment(context, &data, &first.0, 0, worker, &mut unthrottled).unwrap());
    let deltas = segments.each_ref().map(|of| Weights::from_bytes(spec, &of.delta).unwrap());
    let next = reduce::reduce(spec, &first.0, &first.1, &deltas).unwrap();
    let mut reduction = |round, (weights, momentum): &(Weights, Weights)| v1::ReductionClaim {
        round,
        after: hashes(&mut files, weights.to_bytes(), momentum.to_bytes()),
        watch_correct: count(weights, &data.monitor),
        watch_total: data.monitor.len() as u32,
        ..Default::default()
    };
    let (initial, mut reduced) = (reduction(0, &first), reduction(1, &next));
    (reduced.before, reduced.deltas) = (
        initial.after.clone(),
        segments.iter().map(|of| files.add(of.delta.clone()).into()).collect(),
    );
    let accuracy = v1::AccuracyClaim {
        first: first.0.hash().into(),
        last: next.0.hash().into(),
        first_correct: count(&first.0, &data.validation),
        last_correct: count(&next.0, &data.validation),
        total: data.validation.len() as u32,
    };
    let claims = [
        segment_claim((0, 1), &first.0, &segments[1]),
        Claim::Reduction(initial),
        Claim::Reduction(reduced),
        Claim::Accuracy(accuracy),
    ];
    claims
        .into_iter()
        .enumerate()
        .map(|(index, claim)| work(format!("MLP claim {index}"), context, &files, claim))
        .collect()
}

/// A language model's job, one of whose examples has `long` tokens of which the last ones count.
pub(super) struct Job {
    pub(super) context: Context,
    pub(super) tokens: TokenDataset,
    pub(super) model: Transformer,
    pub(super) files: Files,
}

fn job(
    model: &Model,
    lora: Option<Lora>,
    long: usize,
    adapt: impl FnOnce(TrainingSpec) -> TrainingSpec,
) -> Job {
    let lengths = [long, 4, 6, 3, 5];
    let ids: Vec<_> = (0..).zip(lengths).map(|(seed, length)| random_ids(seed, length)).collect();
    let masks = lengths.map(|length| {
        (0..length).map(|index| index % 5 != 0 && index + 30 > length).collect::<Vec<_>>()
    });
    let examples = ids.iter().zip(&masks).map(|(ids, loss_mask)| Example { ids, loss_mask });
    let (mut tokens, mut files) =
        (TokenDataset::new(examples, 1, [0; 32]).unwrap(), model.files.clone());
    if model.options.sharded {
        let shard = |indices: &[usize]| {
            let mut bytes = Vec::new();
            Shard::encode(
                &indices.iter().map(|index| tokens.example(*index)).collect::<Vec<_>>(),
                &mut bytes,
            );
            ShardEntry {
                examples: indices.len() as u32,
                bytes: bytes.len() as u32,
                hash: files.add(bytes),
            }
        };
        let entries = [&[0, 1, 2][..], &[3], &[4, 1]].map(shard).into();
        tokens = tokens.with_shards(entries).unwrap();
    }
    let mut language = LanguageSpec {
        base: model.base.clone(),
        mean_tokens: tokens.mean_tokens(),
        watched: 2,
        options: model.options,
        ..LanguageSpec::untrained(model.decoder.clone(), lora)
    };
    (language.schedule.peak_e12, language.schedule.steps) = (E12 / 100, 4);
    (language.optimiser.clip_norm_e12, language.optimiser.weight_decay_e12) = (E12 / 10, E12 / 100);
    for (position, entry) in tokens.shards().entries().iter().enumerate() {
        tokens.shards().attach(position, files.by_hash[&entry.hash].clone(), &language).unwrap();
    }
    let adapter = language.adapter().map(|file| files.by_hash[&file.sha256].clone());
    files.add(tokens.to_bytes());
    let spec = adapt(TrainingSpec::of_language(language, &tokens.to_bytes(), 2, 11));
    let context = Context { spec, job: [8; 20], beacon: [5; 32] };
    let run = TrainingRun::new(&context, &tokens);
    let model = Transformer::from_files(
        run.language,
        &model.weights(),
        adapter.as_ref(),
        &run.weights_seed(),
        1,
    )
    .unwrap();
    Job { context, tokens, model, files }
}

pub(super) fn in_rounds(
    model: &Model,
    lora: Option<Lora>,
    long: usize,
    is_thorough: bool,
) -> Vec<Work> {
    let adapt = |spec| TrainingSpec {
        rounds: 2,
        steps_per_round: 2,
        virtual_workers: 2,
        outer_momentum_e6: 500_000,
        ..spec
    };
    let Job { context, tokens, model: mut transformer, mut files } = job(model, lora, long, adapt);
    let (run, mut claims) = (TrainingRun::new(&context, &tokens), Vec::new());
    let (mut checkpoint, mut before, mut deltas) =
        (LanguageCheckpoint::first(transformer.trained()), None, Vec::new());
    for round in 0..=2 {
        let weights = checkpoint.weights.as_slice();
        let (reading, _) = rounds::checkpoint::evaluate(
            &run,
            &mut transformer,
            weights,
            checkpoint.diverged_at,
            &mut Unthrottled,
        )
        .unwrap();
        let (after, reading) = (
            hashes(&mut files, checkpoint.weights.to_bytes(), checkpoint.momentum.to_bytes()),
            Some(reading.into()),
        );
        let (before, listed) =
            (std::mem::replace(&mut before, after.clone()), std::mem::take(&mut deltas));
        claims.push(Claim::Reduction(v1::ReductionClaim {
            round,
            before,
            deltas: listed,
            after,
            reading,
            ..Default::default()
        }));
        let mut sum = DeltaSum::new(&run);
        for worker in 0..2 {
            let segment = rounds::segment::run(
                &run,
                &mut transformer,
                weights,
                (round, worker),
                &mut Unthrottled,
            )
            .unwrap();
            claims.extend(
                (worker == round)
                    .then(|| segment_claim((round, worker), &checkpoint.weights, &segment)),
            );
            sum.add(&run, &segment.delta).unwrap();
            deltas.push(files.add(segment.delta).into());
        }
        checkpoint = checkpoint.next(&run, &sum);
    }
    let kept = claims.into_iter().enumerate().filter(|(index, _)| {
        [1, 3, 4].contains(index) && is_thorough || *index == 1 || *index == 0 && long > 9
    });
    kept.map(|(index, claim)| {
        work(format!("{} in rounds, claim {index}", model.name), &context, &files, claim)
    })
    .collect()
}

fn in_steps(model: &Model, lora: Option<Lora>, long: usize) -> Vec<Work> {
    let job =
        job(model, lora, long, |spec| TrainingSpec { batch: 3, ..spec }.step_synchronous(false, 2));
    step_claims(&model.name, job)
        .into_iter()
        .skip(usize::from(long < 20))
        .step_by(if long < 20 { 3 } else { 1 })
        .collect()
}

/// Returns checkpoint 0, and then a member's shares and the next checkpoint for each of two segments.
pub(super) fn step_claims(name: &str, job: Job) -> Vec<Work> {
    claims_with_prover(name, job, &|share, model, example| {
        share.add(model, example, &mut |_, _| {}, &mut Unthrottled).unwrap();
    })
}

/// A function that adds an example to a share.
pub(super) type Prover<'a> = dyn Fn(&mut Share, &mut Transformer, PlacedExample<'_>) + 'a;

/// Works like [`step_claims`], with a function that computes the examples of both members.
pub(super) fn claims_with_prover(name: &str, job: Job, prover: &Prover<'_>) -> Vec<Work> {
    let Job { context, tokens, mut model, mut files } = job;
    let buyer = FickleBuyer::new(context.job);
    let (run, mut codec, mut all) = (
        TrainingRun::new(&context, &tokens).with_buyer_rewards(&buyer),
        BlockCodec::default(),
        Vec::new(),
    );
    let (mut evaluator, mut sampler, rho, mut start) =
        (model.fork(1), run.sampler(), [6; 32], None);
    let mut previous = StepCheckpoint::of(&model);
    for round in 0..=2u32 {
        let (mut records, mut fingerprints) = (Vec::new(), vec![0u64; 2]);
        for step in round.checked_sub(1).map_or(0..0, |segment| context.spec.steps_of(segment)) {
            let (batch, mut total, mut shares) =
                (sampler.batch(step.into(), 0), vec![0; model.parameters()], Vec::new());
            let is_checked = checked_steps(&rho, context.spec.steps_of(round - 1)).contains(&step);
            for (machine, examples) in [([1; 20], &[0, 2][..]), ([2; 20], &[1])] {
                let mut share = Share::new(model.parameters());
                share.restart(digest_salt(&context.job, &machine, step));
                examples.iter().for_each(|at| prover(&mut share, &mut model, batch.placed(*at)));
                total.iter_mut().zip(share.sums()).for_each(|(total, sum)| *total += sum);
                if is_checked && machine == [1; 20] {
                    fingerprints[0] = fingerprint(&rho, step, share.sums(), share.loss());
                }
                let (mut record, _) = share.record(machine, codec.hash(share.sums()));
                record.rewards = buyer.take_entries();
                shares.push(record);
            }
            let waited_ms = run.language.options.buyer_rewards.map_or(0, |_| 7);
            let record = StepRecord { step, shares, total: codec.hash(&total), waited_ms };
            if is_checked {
                fingerprints[1] = fingerprint(&rho, step, &total, record.loss());
            }
            files.totals.insert(step, encoded(&total, i32::to_le_bytes).into());
            steps::apply(&run, &mut model, step, &mut total, &mut Unthrottled).unwrap();
            records.push(record);
        }
        let encode = |record| v1::CompletedStep::from(record).encode_to_vec();
        files.records = Some(
            v1::StepRecords { records: records.iter().map(encode).collect() }
                .encode_to_vec()
                .into(),
        );
        let record = record_hash(&records).into();
        let recorded = round.checked_sub(1).map(|segment| v1::RecordedSegment {
            segment,
            start: start.clone(),
            record,
        });
        let (mut saved, losses) =
            (StepCheckpoint::of(&model), records.iter().map(StepRecord::loss).collect::<Vec<_>>());
        let evaluated = steps::checkpoint::evaluate(
            &run,
            &mut evaluator,
            (&saved.weights, &losses),
            &mut Unthrottled,
        )
        .unwrap();
        let evaluated = evaluated.unwrap_or_else(|| {
            saved = previous.clone();
            steps::checkpoint::evaluate_after_divergence(
                &run,
                &mut evaluator,
                (round, &saved.weights),
                &mut Unthrottled,
            )
            .unwrap()
        });
        let after = hashes(&mut files, saved.weights.clone(), saved.optimiser.clone());
        let (entries, waited_ms) = segment_rewards(run.language, &records);
        let (reading, _) = append_to_excerpt(evaluated, (&entries, waited_ms));
        let reading = reading.with_steps(records.iter().map(StepRecord::tally).sum());
        let worked = match run.language.options.objective.is_sft() {
            true => contributions(&records, |step, at| {
                sampler.batch(step.into(), 0)[at as usize].tokens() as u64
            }),
            false => tallied_contributions(&records, run.language.work_max()),
        };
        let shares = v1::SharesClaim {
            recorded: recorded.clone(),
            prover: vec![1; 20],
            rho: rho.into(),
            fingerprints,
        };
        let (contributions, has_diverged) =
            (worked.iter().map(Into::into).collect(), reading.diverged_at.is_some());
        let reached = v1::CheckpointClaim {
            recorded,
            after: after.clone(),
            reading: Some(reading.into()),
            contributions,
        };
        for claim in (round > 0)
            .then_some(Claim::Shares(shares))
            .into_iter()
            .chain([Claim::Checkpoint(reached)])
        {
            all.push(work(
                format!("{name} in steps, claim {}, diverged: {has_diverged}", all.len()),
                &context,
                &files,
                claim,
            ));
        }
        if has_diverged {
            break;
        }
        (start, previous) = (after.filter(|_| round > 0), saved);
    }
    all
}

#[test]
fn a_training_that_diverges_is_a_true_result() {
    let (model, mut works) = (Model::untrained("llama", llama(32)), Vec::new());
    let unstable = |mut spec: TrainingSpec| {
        let spec::Model::Language(language) = &mut spec.model else { unreachable!() };
        (
            language.schedule.peak_e12,
            language.schedule.steps,
            language.optimiser.weight_decay_e12,
        ) = (HUGE_RATE_E12, 120, E12);
        spec
    };
    let Job { context, tokens, model: mut transformer, mut files } =
        job(&model, None, 9, |spec| TrainingSpec { steps_per_round: 120, ..unstable(spec) });
    let (run, first) =
        (TrainingRun::new(&context, &tokens), LanguageCheckpoint::first(transformer.trained()));
    let segment = rounds::segment::run(
        &run,
        &mut transformer,
        first.weights.as_slice(),
        (0, 0),
        &mut Unthrottled,
    )
    .unwrap();
    assert!(rounds::delta::is_divergence(&segment.delta));
    works.push(work(
        "segment".to_owned(),
        &context,
        &files,
        segment_claim((0, 0), &first.weights, &segment),
    ));
    let mut sum = DeltaSum::new(&run);
    sum.add(&run, &segment.delta).unwrap();
    let next = first.next(&run, &sum);
    let (reading, _) = rounds::checkpoint::evaluate(
        &run,
        &mut transformer,
        next.weights.as_slice(),
        next.diverged_at,
        &mut Unthrottled,
    )
    .unwrap();
    let (after, deltas) = (
        hashes(&mut files, next.weights.to_bytes(), next.momentum.to_bytes()),
        vec![files.add(segment.delta).into()],
    );
    let reduced = v1::ReductionClaim {
        round: 1,
        before: after.clone(),
        deltas,
        after,
        reading: Some(reading.into()),
        ..Default::default()
    };
    works.push(work("reduction".to_owned(), &context, &files, Claim::Reduction(reduced)));
    works.extend(step_claims(
        "llama",
        job(&model, None, 9, |spec| {
            TrainingSpec { batch: 3, ..unstable(spec) }.step_synchronous(true, 60)
        }),
    ));
    assert!(works.last().unwrap().name.ends_with("diverged: true"));
    for mut work in works {
        if let Some(Claim::Shares(claim)) = &mut work.honest.claim {
            claim.fingerprints.clear();
        }
        // The units must give what the shortcuts do, so a fault without an effect disables those.
        let last = work.leaves().pop().unwrap();
        let unused = crate::FlippedBit { path: [last, vec![u32::MAX]].concat(), bit: 0 };
        for fault in [None, Some(unused)] {
            assert_eq!(
                work.player(&work.honest, fault).play(&[], &mut Unthrottled).unwrap().holds,
                Some(true),
                "{}",
                work.name
            );
        }
    }
}
