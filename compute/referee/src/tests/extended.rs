//! Answers and trainings of decoders with extended layers.

use super::{
    CHALLENGER, DEFENDER, SMALL, Work,
    answers::{Served, in_pieces, passes, request, stages},
    losers, machine,
    models::Model,
    objectives::{GRPO, job},
    play,
    trainings::{in_rounds, step_claims},
};
use crate::{FlippedBit, Player};
use matrixai_kernels::Unthrottled;
use matrixai_model::{plan::Plan, samples};
use matrixai_protocol::language::{BaseModel, Decoder, E12, Objective};
use std::collections::BTreeSet;

fn model((name, decoder): (&str, Decoder)) -> Model {
    let bytes = samples::random_safetensors(&Plan::new(&decoder, None).tensors, 1);
    let mut model = Model::untrained(name, decoder);
    model.base = Some(BaseModel { hub: None, files: vec![model.file("model.safetensors", bytes)] });
    model
}

fn dense() -> impl Iterator<Item = Model> {
    samples::dense_decoders().into_iter().map(model)
}

/// Returns the models whose layers pass something besides the residual stream to later tokens or layers.
fn with_state() -> impl Iterator<Item = Model> {
    dense().skip(2)
}

/// Returns one answer of each model, and one training step of each dense one.
fn short() -> Vec<Work> {
    let mut all = Vec::from_iter(
        samples::mixtures()
            .into_iter()
            .map(|of| Served::of(model(of), |_, _| {}).batch(request(5, 2))),
    );
    for mut model in dense() {
        let lora = model.adapter(1);
        all.push(
            Served::of(model.clone(), |_, wire| wire.adapter = Some((&lora).into()))
                .batch(request(5, 2)),
        );
        all.extend(in_rounds(&model, Some(lora), 5, false));
    }
    all
}

pub(super) fn all() -> Vec<Work> {
    let mut all = short();
    all.extend(stages(
        &Served::of(model(samples::mixtures().swap_remove(1)), in_pieces),
        request(6, 3),
    ));
    for mut model in with_state() {
        all.extend(stages(&Served::of(model.clone(), in_pieces), request(258, 2)));
        all.extend(passes(model.clone().with_options(), in_pieces, &[0..1, 1..2, 2..3]));
        let lora = model.adapter(2);
        for objective in [Objective::Dpo { beta_e12: E12 / 2 }, GRPO] {
            let name = format!("{} with {}", model.name, objective.as_str());
            all.extend(
                step_claims(&name, job(&model, Some(lora.clone()), objective))
                    .into_iter()
                    .skip(3)
                    .take(1),
            );
        }
    }
    all
}

/// Plays one game about each kind of unit of each model, with the liar on alternating sides.
#[test]
fn the_party_that_changes_one_bit_in_any_kind_of_extended_layer_loses() {
    let mut kinds = BTreeSet::new();
    for work in short() {
        let mut player =
            Player::new(work.honest.clone(), Box::new(work.files.clone()), machine(SMALL));
        let (leaves, mut seen) = (player.leaves(&mut Unthrottled).unwrap(), BTreeSet::new());
        for leaf in leaves {
            let is_layer = [
                "of layer",
                "per-layer",
                "of the embeddings",
                "routing",
                "expert",
                "sublayer",
                "output layer",
            ]
            .iter()
            .any(|word| leaf.name.contains(word));
            // The layers of a model differ, but its tiles and experts do not.
            let kind = match leaf.name.contains("of layer") {
                true => leaf.name.clone(),
                false => leaf.name.replace(|letter: char| letter.is_ascii_digit(), ""),
            };
            if !is_layer || !seen.insert(kind) {
                continue;
            }
            // A forged claim would be decided before any layer is computed.
            let (liar, case) = (seen.len() % 2, &work.honest);
            // Some outputs affect no result, and a game about them ends at once. Each try changes the high part of
            // another number's fraction.
            let reaches_the_unit = (0..12).any(|attempt| {
                let fault = FlippedBit { path: leaf.path.clone(), bit: 32 * 97 * attempt + 21 };
                let mut players = [DEFENDER, CHALLENGER]
                    .map(|side| work.player(case, (side == liar).then(|| fault.clone())));
                if players[liar].play(&[], &mut Unthrottled).is_err() {
                    return false;
                }
                let findings = play((case, SMALL), &mut players, CHALLENGER);
                if findings[0].text == "Both parties computed the claimed result." {
                    return false;
                }
                assert_eq!(
                    losers(&findings),
                    [liar == DEFENDER, liar == CHALLENGER],
                    "{} {fault:?}: {findings:?}",
                    work.name
                );
                findings.last().unwrap().text.contains("recomputed")
            });
            assert!(reaches_the_unit, "{}: {}", work.name, leaf.name);
        }
        kinds.extend(seen);
    }
    for wanted in [
        "the backward pass of the Gated DeltaNet",
        "per-layer table",
        "projection of the embeddings",
        "rest of the sublayer",
    ] {
        assert!(
            kinds.iter().any(|kind| kind.contains(wanted)),
            "no game was about {wanted}: {kinds:#?}"
        );
    }
}
