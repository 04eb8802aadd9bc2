//! Trains on a table in-process, as a cluster would. `accuracy TABLE LABEL SEED [key=value …]`
//! prints the validation accuracy and writes the dataset next to the table as `TABLE.safetensors`,
//! so that other tools can train on it. The keys are fields of the training spec, and
//! `hidden=64,32`.

use matrixai_protocol::{
    sha256,
    spec::{Model, TrainingSpec},
};
use matrixai_tables::{LabelColumn, TableOptions, default_spec, prepare_table};
use matrixai_training::{Context, dataset::Dataset, throttle::unthrottled, verify::recompute};
use std::{
    error::Error,
    io::{Write as _, stdout},
};

fn main() -> Result<(), Box<dyn Error>> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [table, label, seed, settings @ ..] = arguments.as_slice() else {
        return Err("accuracy TABLE LABEL SEED [key=value …]".into());
    };
    let seed: u64 = seed.parse()?;
    let options = TableOptions { seed, ..TableOptions::of(LabelColumn::Named(label.clone())) };
    let prepared = prepare_table(&std::fs::read(table)?, &options)?;
    std::fs::write(format!("{table}.safetensors"), &prepared.bytes)?;
    let mut spec = default_spec(&prepared, options.validate_every);
    for setting in settings {
        let (key, value) = setting.split_once('=').ok_or("a setting is key=value")?;
        set(&mut spec, key, value)?;
    }
    spec.validate()?;
    let data = Dataset::parse(&prepared.bytes, &spec)?;
    let context = Context { spec, job: [7; 20], beacon: sha256(&[&seed.to_le_bytes()]) };
    let done = recompute(&context, &data, &|_, _| [0; 32], &mut unthrottled)?;
    writeln!(stdout(), "{}", f64::from(done.correct_last) / data.validation.len() as f64)?;
    Ok(())
}

fn set(spec: &mut TrainingSpec, key: &str, value: &str) -> Result<(), Box<dyn Error>> {
    let Model::Perceptron(perceptron) = &mut spec.model else {
        return Err("the model is not an MLP".into());
    };
    let field = match key {
        "hidden" => {
            perceptron.hidden = value
                .split(',')
                .filter(|width| !width.is_empty())
                .map(str::parse)
                .collect::<Result<_, _>>()?;
            return Ok(());
        }
        "learning_rate_e6" => &mut perceptron.learning_rate_e6,
        "momentum_e6" => &mut perceptron.momentum_e6,
        "weight_decay_e6" => &mut perceptron.weight_decay_e6,
        "clip_norm_e6" => &mut perceptron.clip_norm_e6,
        "batch" => &mut spec.batch,
        "virtual_workers" => &mut spec.virtual_workers,
        "rounds" => &mut spec.rounds,
        "steps_per_round" => &mut spec.steps_per_round,
        "outer_rate_e6" => &mut spec.outer_rate_e6,
        "outer_momentum_e6" => &mut spec.outer_momentum_e6,
        other => return Err(format!("no key {other:?}").into()),
    };
    *field = value.parse()?;
    Ok(())
}
