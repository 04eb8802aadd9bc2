//! Answers of every kind of model and stage, computed as workers do.

use super::{
    Files, Work,
    models::{Model, every_format, gpt2, random_floats, random_ids},
};
use matrixai_answers::{
    Completed, ModelFiles, ModelShape, PinnedModel, Processor,
    convert::{float_bytes, token_ids},
    evidence::EvidenceWriter,
    text::TextConstraints,
};
use matrixai_inference::TokenConstraint;
use matrixai_kernels::{
    Unthrottled,
    exact::{InstructionSet, ThreadPool, WeightFormat},
    gpu::exact::ComputeDevice,
};
use matrixai_model::{
    encoder::{EncoderConfig, EncoderFeatures, Pooling},
    pieces,
    plan::Plan,
};
use matrixai_proto::v1::{self, dispute_case::Claim, training_call::Call};
use matrixai_protocol::{
    language::{BaseModel, LanguageSpec},
    training::merkle_root,
    verification::AnswerCommitment,
};
use prost::Message as _;
use std::{ops::Range, sync::Arc};

const JOB: [u8; 20] = [3; 20];
const PROVER: [u8; 20] = [4; 20];

/// A stand-in for a grammar: no token may occur twice, and a stop sequence ends the ninth.
#[derive(Debug)]
pub(super) struct NoRepetition;

struct Generated(Vec<u32>);

impl TextConstraints for NoRepetition {
    fn constraint(
        &self,
        rules: &v1::TextRules,
        _: &[u32],
    ) -> Result<Box<dyn TokenConstraint>, String> {
        if rules.grammar == "invalid" {
            Err("invalid".to_owned())
        } else {
            Ok(Box::new(Generated(Vec::new())))
        }
    }
}

impl TokenConstraint for Generated {
    fn mask(&mut self, logits: &mut [f32]) -> Result<(), String> {
        self.0.iter().for_each(|id| logits[*id as usize] = f32::NEG_INFINITY);
        Ok(())
    }

    fn accept(&mut self, id: u32) -> Result<(), String> {
        self.0.push(id);
        if self.0.len() == 9 { Err("stop sequence".to_owned()) } else { Ok(()) }
    }
}

/// A job's bundle and files.
pub(super) struct Served {
    name: String,
    bundle: v1::InferenceBundle,
    files: Files,
}

pub(super) fn request(prompt: usize, tokens_max: u32) -> v1::InferenceRequest {
    let (prompt, logprobs) = (random_ids(9, prompt), Some(2));
    v1::InferenceRequest {
        prompt,
        tokens_max,
        temperature: 0.9,
        top_p: 0.9,
        seed: 4,
        frequency_penalty: 0.5,
        logprobs,
        ..Default::default()
    }
}

fn with_rules(grammar: &str, request: v1::InferenceRequest) -> v1::InferenceRequest {
    v1::InferenceRequest {
        rules: Some(v1::TextRules { grammar: grammar.to_owned(), ..Default::default() }),
        ..request
    }
}

pub(super) fn all() -> Vec<Work> {
    let mut all: Vec<Work> = every_format()
        .into_iter()
        .map(|model| Served::of(model, |_, _| {}).batch(request(4, 3)))
        .collect();
    let (gemma, gpt2) =
        (|| Model::gguf("gemma3", WeightFormat::Q8_0), || Model::untrained("gpt2", gpt2()).saved());
    let adapted =
        Served::of(gemma(), |model, wire| wire.adapter = Some((&model.adapter(1)).into()));
    let scoring = |request| v1::InferenceRequest { scores_prompt: true, ..request };
    for request in [
        with_rules("", scoring(request(252, 12))),
        with_rules("invalid", request(3, 3)),
        scoring(request(258, 0)),
        scoring(request(1, 0)),
        request(0, 3),
        v1::InferenceRequest { stop_ids: (0..150).collect(), ..request(3, 20) },
    ] {
        all.push(adapted.batch(request));
    }
    all.push(adapted.stream(0..3, request(5, 4), vec![1, 2], Vec::new()).0);
    let merge = |model: &mut Model, wire: &mut v1::InferenceModel| {
        wire.merged_adapter = Some((&model.adapter(2)).into())
    };
    all.push(Served::of(gpt2(), merge).batch(request(4, 3)));
    all.extend(stages(&Served::of(gemma(), in_pieces), scoring(request(6, 5))));
    all.extend(stages(&Served::of(gpt2(), in_pieces), request(258, 2)));
    all.push(
        Served::of(Model::mixture("llama", WeightFormat::Bf16), |_, _| {}).batch(request(258, 2)),
    );
    all.extend(stages(
        &Served::of(Model::mixture("olmoe", WeightFormat::Iq4Nl), in_pieces),
        request(6, 5),
    ));
    all.extend(passes(gemma(), in_pieces, &[0..1, 1..2, 2..3]));
    all.extend(passes(gpt2(), merge, &[0..3, 1..3]));
    all.extend(passes(gemma().with_options(), in_pieces, &[0..2, 2..3]));
    all.push(encoder().batch(request(7, 0)));
    all
}

/// Returns a model's answer of one token to a prompt of this length.
pub(super) fn one_token(model: Model, prompt: usize) -> Work {
    Served::of(model, |_, wire| wire.context = prompt as u32 + 1).batch(request(prompt, 1))
}

pub(super) fn in_pieces(model: &mut Model, wire: &mut v1::InferenceModel) {
    let weights = model.weights();
    for piece in pieces::divide(&Plan::new(&model.decoder, None), &weights).unwrap() {
        let sha256 =
            model.files.add(weights[piece.file].bytes()[piece.range.clone()].to_vec()).into();
        let (offset, bytes) = (piece.range.start as u64, piece.range.len() as u64);
        wire.pieces.push(v1::ModelPiece {
            file: piece.file as u32,
            offset,
            bytes,
            sha256,
            layers: piece.layers,
        });
    }
}

/// Returns each stage's part of an answer, and a last stage whose input ends early.
pub(super) fn stages(served: &Served, request: v1::InferenceRequest) -> Vec<Work> {
    let mut tokens = token_ids(&served.complete(0..3, &request, &[], &[]).0.answer);
    tokens.pop();
    let (first, hidden) = served.stream(0..1, request.clone(), tokens, Vec::new());
    let (middle, hidden) = served.stream(1..2, request.clone(), Vec::new(), hidden);
    let row_bytes = 4 * PinnedModel::of(&served.bundle).unwrap().shape.width();
    let cut = served
        .stream(
            2..3,
            request.clone(),
            Vec::new(),
            hidden[..hidden.len() / 2 / row_bytes * row_bytes].to_vec(),
        )
        .0;
    vec![first, middle, served.stream(2..3, request, Vec::new(), hidden).0, cut]
}

pub(super) fn passes(
    mut model: Model,
    change: impl FnOnce(&mut Model, &mut v1::InferenceModel),
    ranges: &[Range<u32>],
) -> Vec<Work> {
    let lora = matrixai_protocol::language::Lora { start: None, ..model.adapter(3) };
    let spec = LanguageSpec {
        base: model.base.clone(),
        options: model.options,
        ..LanguageSpec::untrained(model.decoder.clone(), Some(lora))
    };
    let (plan, width) = (Plan::of_training(&spec), model.decoder.stream_width() as usize);
    let served = Served::of(model, |model, wire| {
        wire.training = Some((&spec).into());
        change(model, wire);
    });
    let pass = |layers: &Range<u32>| {
        let [tensors, values] = plan.adapter_ranges(&(layers.start as usize..layers.end as usize));
        let (count, rows) = (values.len(), if layers.start == 1 { 260 } else { 5 });
        let positive = |seed, count| {
            float_bytes(&random_floats(seed, count).iter().map(|of| of * of).collect::<Vec<_>>())
        };
        let (weights, levels) =
            (float_bytes(&random_floats(4, count)), positive(6, 2 * tensors.len()));
        let adapter =
            v1::AdapterState { step: 3, weights, second_moments: positive(5, count), levels };
        let mut batch =
            v1::StageBatch { position: 1, examples: 2, loss_tokens: 400, ..Default::default() };
        match layers.start {
            0 => batch.tokens = random_ids(7, rows),
            _ => batch.hidden = float_bytes(&random_floats(7, width * rows)),
        }
        let forward = Call::Forward(batch.clone());
        match layers.end {
            3 => batch.targets = random_ids(8, rows),
            _ => batch.gradient = float_bytes(&random_floats(8, width * rows)),
        }
        let (backward, loss) =
            (Call::Backward(batch.clone()), (layers.end == 3).then_some(Call::Loss(batch)));
        let calls =
            [Call::Adapter(adapter), forward, backward, Call::Gradient(true), Call::Gradient(true)]
                .into_iter()
                .chain(loss);
        let calls = v1::TrainingCalls {
            calls: calls.map(|call| v1::TrainingCall { call: Some(call) }).collect(),
        };
        served
            .stream(
                layers.clone(),
                v1::InferenceRequest::default(),
                Vec::new(),
                calls.encode_to_vec(),
            )
            .0
    };
    ranges.iter().map(pass).collect()
}

fn encoder() -> Served {
    let config = EncoderConfig {
        vocabulary: 300,
        positions: 320,
        token_types: 2,
        width: 32,
        layers: 2,
        heads: 4,
        inner: 48,
        norm_epsilon_e12: 1,
        sequence_max: 320,
        pooling: Pooling::Mean,
        normalises: true,
        features: EncoderFeatures::BERT,
    };
    let tables = [("word", 300), ("token_type", 2), ("position", 320)];
    let mut tensors: Vec<_> = tables
        .map(|(name, rows)| (format!("embeddings.{name}_embeddings.weight"), vec![rows, 32]))
        .into();
    let mut layer = |name: String, shape: Vec<usize>| {
        tensors
            .extend([(format!("{name}.bias"), vec![shape[0]]), (format!("{name}.weight"), shape)])
    };
    layer("embeddings.LayerNorm".to_owned(), vec![32]);
    for index in 0..2 {
        for (name, shape) in [
            ("attention.self.query", vec![32, 32]),
            ("attention.self.key", vec![32, 32]),
            ("attention.self.value", vec![32, 32]),
            ("attention.output.dense", vec![32, 32]),
            ("attention.output.LayerNorm", vec![32]),
            ("intermediate.dense", vec![48, 32]),
            ("output.dense", vec![32, 48]),
            ("output.LayerNorm", vec![32]),
        ] {
            layer(format!("bert.encoder.layer.{index}.{name}"), shape);
        }
    }
    let (mut entries, mut end) = (Vec::new(), 0);
    for (name, shape) in tensors {
        let start = end;
        end += 4 * shape.iter().product::<usize>();
        entries.push(format!(
            r#""{name}":{{"dtype":"F32","shape":{shape:?},"data_offsets":[{start},{end}]}}"#
        ));
    }
    let header = format!("{{{}}}", entries.join(","));
    let bytes = [
        &(header.len() as u64).to_le_bytes()[..],
        header.as_bytes(),
        &float_bytes(&random_floats(1, end / 4)),
    ]
    .concat();
    let mut model = Model::untrained("bert", gpt2());
    model.base = Some(BaseModel { hub: None, files: vec![model.file("model.safetensors", bytes)] });
    Served::of(model, |_, wire| {
        (wire.decoder, wire.encoder) = (None, ModelShape::Encoder(config).to_wire().encoder)
    })
}

impl Served {
    pub(super) fn of(
        mut model: Model,
        change: impl FnOnce(&mut Model, &mut v1::InferenceModel),
    ) -> Self {
        let (weights, texts) = (
            model.base.as_ref().map(Into::into),
            Some((&model.file("texts.json", b"{}".into())).into()),
        );
        let mut wire = v1::InferenceModel {
            weights,
            texts,
            context: 300,
            ..ModelShape::Decoder(model.decoder.clone()).to_wire()
        };
        change(&mut model, &mut wire);
        Self {
            name: model.name,
            bundle: v1::InferenceBundle { model: Some(wire), ..Default::default() },
            files: model.files,
        }
    }

    /// Returns a machine's result, and the bytes that it has sent.
    fn complete(
        &self,
        layers: Range<u32>,
        request: &v1::InferenceRequest,
        tokens: &[u32],
        hidden: &[u8],
    ) -> (Completed, Vec<u8>) {
        let model = PinnedModel::of(&self.bundle).unwrap();
        let file = |file: &matrixai_protocol::language::ModelFile| {
            self.files.by_hash[&file.sha256].clone()
        };
        let files = ModelFiles {
            weights: model.weights.files.iter().map(file).collect(),
            merged_adapter: model.merged_adapter.as_ref().map(|(_, of)| file(of)),
            adapter: model.adapter.as_ref().map(|(_, of)| file(of)),
            text: Some(Arc::new(NoRepetition)),
        };
        let device = (&ComputeDevice::Cpu, ThreadPool::new(InstructionSet::fastest(), 1), 1 << 30);
        let (mut processor, mut sent) =
            (Processor::load(&model, files, layers, device, 4).unwrap(), Vec::new());
        let (start, tokens, hidden) = (Some(request.clone()), tokens.to_vec(), hidden.to_vec());
        processor.apply(v1::SequenceInput {
            start,
            tokens,
            hidden,
            close: true,
            ..Default::default()
        });
        loop {
            for progress in processor.step(&mut Unthrottled).unwrap() {
                sent.extend(progress.hidden);
                if let Some(end) = progress.end {
                    return (end.unwrap(), sent);
                }
            }
        }
    }

    fn work(
        &self,
        name: String,
        mut files: Files,
        bundle: &v1::InferenceBundle,
        claims: [v1::AnswerClaim; 2],
    ) -> Work {
        let bundle: Vec<u8> = files.add(bundle.encode_to_vec()).into();
        let case = |claim| {
            let claim = Some(Claim::Answer(v1::AnswerClaim { bundle: bundle.clone(), ..claim }));
            v1::DisputeCase { job: JOB.into(), claim, ..Default::default() }
        };
        let [honest, forged] = claims.map(case);
        Work { name: format!("{} {name}", self.name), honest, forged, files }
    }

    /// Returns task 1 of a report of two tasks. The forgery bills one token more.
    pub(super) fn batch(&self, request: v1::InferenceRequest) -> Work {
        let (mut files, mut records, mut leaves, mut tokens) =
            (self.files.clone(), Vec::new(), Vec::new(), 0);
        let (name, requests) = (
            format!("batch {}+{}", request.prompt.len(), request.tokens_max),
            vec![self::request(2, 1), request],
        );
        for (task, request) in (0..).zip(&requests) {
            let (Completed { answer, opening, .. }, _) = self.complete(
                PinnedModel::of(&self.bundle).unwrap().all_layers(),
                request,
                &[],
                &[],
            );
            tokens += (request.prompt.len() + answer.tokens.len()) as u64;
            let stdout =
                v1::SealedAnswer { answer: Some(answer), seal: opening.seal(&PROVER).into() }
                    .encode_to_vec();
            records.push(v1::TaskRecord { index: task.into(), stdout, ..Default::default() });
            leaves.push(opening.leaf(&PROVER, task));
        }
        let sha256 = files.add(v1::InferenceRequests { requests }.encode_to_vec()).into();
        let bundle = v1::InferenceBundle {
            parts: vec![v1::RequestPart { sha256, positions: vec![0, 1], tokens_max: 0 }],
            ..self.bundle.clone()
        };
        let evidence = files.add(v1::TaskRecords { tasks: records }.encode_to_vec());
        let commitment = Some(
            AnswerCommitment {
                prover: PROVER,
                first: 0,
                count: 2,
                root: merkle_root(&leaves),
                evidence,
            }
            .into(),
        );
        let claim = |tokens| v1::AnswerClaim {
            commitment: commitment.clone(),
            task: 1,
            tokens: Some(tokens),
            ..Default::default()
        };
        self.work(name, files, &bundle, [tokens, tokens + 1].map(claim))
    }

    /// Returns an answer that is sent over a stream, whose forgery has another witness, and its output.
    fn stream(
        &self,
        layers: Range<u32>,
        request: v1::InferenceRequest,
        tokens: Vec<u32>,
        hidden: Vec<u8>,
    ) -> (Work, Vec<u8>) {
        let ((mut completed, sent), mut files) =
            (self.complete(layers.clone(), &request, &tokens, &hidden), self.files.clone());
        let mut writer = EvidenceWriter::new(true);
        writer.push(&hidden);
        let evidence =
            files.add(writer.finish(&layers, &request, &tokens, &mut completed.answer).1.unwrap());
        assert_eq!(evidence, completed.evidence);
        let claims = [0, 1].map(|flipped| {
            completed.opening.witness[0] ^= flipped;
            let commitment = AnswerCommitment {
                prover: PROVER,
                first: 0,
                count: 1,
                root: completed.opening.leaf(&PROVER, 0),
                evidence,
            };
            v1::AnswerClaim {
                commitment: Some(commitment.into()),
                streamed: true,
                ..Default::default()
            }
        });
        (
            self.work(
                format!("stream {layers:?} of {} bytes", hidden.len()),
                files,
                &self.bundle,
                claims,
            ),
            sent,
        )
    }
}
