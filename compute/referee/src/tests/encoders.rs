//! Disputes about the answers of extended encoders.

use super::{
    CHALLENGER, DEFENDER, SMALL, Work,
    answers::Served,
    losers, machine,
    models::{Model, gpt2, random_floats, random_ids},
    play,
};
use crate::{FlippedBit, Player, RefereeLimits};
use matrixai_answers::{ModelShape, convert::float_bytes};
use matrixai_kernels::Unthrottled;
use matrixai_model::encoder::{
    EncoderConfig, EncoderFeatures, Pooling, RELATIVE_BIAS, ScoreActivation,
};
use matrixai_proto::v1;
use matrixai_protocol::language::BaseModel;

const VOCABULARY: usize = 300;
const WIDTH: usize = 32;

/// Returns an answer of MPNet, and of a cross-encoder of BERT and of RoBERTa.
pub(super) fn all() -> Vec<Work> {
    let scored = |activation, features| EncoderFeatures { head: Some(activation), ..features };
    vec![
        answer("mpnet", 0, EncoderFeatures::MPNET),
        answer("bert reranker", 2, scored(ScoreActivation::Sigmoid, EncoderFeatures::BERT)),
        answer("roberta reranker", 1, scored(ScoreActivation::Identity, EncoderFeatures::ROBERTA)),
    ]
}

fn answer(name: &str, token_types: u32, features: EncoderFeatures) -> Work {
    let config = EncoderConfig {
        vocabulary: VOCABULARY as u32,
        positions: 302,
        token_types,
        width: WIDTH as u32,
        layers: 1,
        heads: 4,
        inner: WIDTH as u32,
        norm_epsilon_e12: 1,
        sequence_max: 300,
        pooling: Pooling::Mean,
        normalises: true,
        features,
    };
    // The text has the padding token, a repeated token and the last id of the last token type.
    let prompt = [random_ids(5, 20), vec![1, 7, 7, config.input_ids() - 1]].concat();
    let mut model = Model::untrained(name, gpt2());
    let file = model.file("model.safetensors", weights(&config));
    model.base = Some(BaseModel { hub: None, files: vec![file] });
    let served = Served::of(model, |_, wire| {
        (wire.decoder, wire.encoder) = (None, ModelShape::Encoder(config).to_wire().encoder);
    });
    served.batch(v1::InferenceRequest { prompt, ..Default::default() })
}

/// Returns a safetensors file with random weights.
fn weights(config: &EncoderConfig) -> Vec<u8> {
    let names = config.features.layout.names();
    let table =
        |name: &str, rows| (format!("embeddings.{name}_embeddings.weight"), vec![rows, WIDTH]);
    let mut tensors = vec![
        table("word", VOCABULARY),
        table("position", config.positions as usize),
        table("token_type", config.token_types as usize),
        (format!("{RELATIVE_BIAS}weight"), vec![config.features.relative_buckets as usize, 4]),
    ];
    tensors.retain(|(_, shape)| shape[0] > 0);
    let mut add = |name: &str, shape: &[usize]| {
        tensors.push((format!("{name}.weight"), shape.to_vec()));
        tensors.push((format!("{name}.bias"), shape[..1].to_vec()));
    };
    add("embeddings.LayerNorm", &[WIDTH]);
    let others = [names.attention_output, "intermediate.dense", "output.dense"];
    for linear in names.attention_inputs.into_iter().chain(others) {
        add(&format!("{}encoder.layer.0.{linear}", names.prefix), &[WIDTH, WIDTH]);
    }
    for module in [names.attention_norm, "output"] {
        add(&format!("{}encoder.layer.0.{module}.LayerNorm", names.prefix), &[WIDTH]);
    }
    add(names.head[0], &[WIDTH, WIDTH]);
    add(names.head[1], &[1, WIDTH]);
    let (mut entries, mut end) = (Vec::new(), 0);
    for (name, shape) in tensors {
        let start = end;
        end += 4 * shape.iter().product::<usize>();
        entries.push(format!(
            r#""{name}":{{"dtype":"F32","shape":{shape:?},"data_offsets":[{start},{end}]}}"#
        ));
    }
    let (header, data) =
        (format!("{{{}}}", entries.join(",")), float_bytes(&random_floats(1, end / 4)));
    [&(header.len() as u64).to_le_bytes()[..], header.as_bytes(), &data].concat()
}

#[test]
fn honest_answers_hold_with_any_tiles() {
    for work in all() {
        for limits in [SMALL, RefereeLimits::default()] {
            for (case, expected) in [(&work.honest, true), (&work.forged, false)] {
                let mut player =
                    Player::new(case.clone(), Box::new(work.files.clone()), machine(limits));
                let holds = player.play(&[], &mut Unthrottled).map(|played| played.holds);
                assert_eq!(holds, Ok(Some(expected)), "{}", work.name);
            }
        }
    }
}

/// The last steps of a claim are the lookups of words, the embeddings, the layer, and the pooling
/// or the head.
#[test]
fn one_changed_bit_in_any_part_of_an_encoder_loses() {
    for work in all() {
        for path in work.leaves().into_iter().rev().take(7) {
            for (liar, case) in [DEFENDER, CHALLENGER].map(|liar| (liar, &work.honest)) {
                let fault = FlippedBit { path: path.clone(), bit: 21 };
                let mut players = [DEFENDER, CHALLENGER]
                    .map(|side| work.player(case, (side == liar).then(|| fault.clone())));
                let findings = play((case, SMALL), &mut players, 1 - liar);
                let expected = [liar == DEFENDER, liar == CHALLENGER];
                assert_eq!(losers(&findings), expected, "{} {path:?} {findings:?}", work.name);
                assert!(findings.len() > 1, "the game did not reach the changed step");
            }
        }
    }
}
