//! Merges a saved adapter into its base model without training: `train --adapter FOLDER --merge`.

use super::{line, local::LocalOutcome, memory, next_steps};
use crate::{args::TrainArgs, inputs, output};
use matrixai_answers::merge::merge_bytes;
use matrixai_client::{
    Error, Result,
    training::language::{LanguageOptions, Pretrained, local_output_directory},
};
use serde_json::json;
use std::path::PathBuf;

/// Whether the options ask to merge a LoRA adapter into its base model without training.
pub(crate) fn is_requested(args: &TrainArgs) -> bool {
    let options = &args.options;
    let has_no_data = options.data.is_empty() && options.tokens.is_none();
    options.merge
        && options.epochs.is_none()
        && options.steps.map_or(has_no_data, |steps| steps == 0)
}

/// Merges the adapter. A merge always runs locally, since it involves no training steps.
pub(crate) fn run(args: &TrainArgs) -> Result<LocalOutcome> {
    let options = LanguageOptions::from(args.options.clone());
    let no_adapter = || {
        Error::usage(
            "there is nothing to merge: name an adapter with --adapter, or train one with --data",
        )
    };
    if !options.has_base_model() {
        return Err(no_adapter());
    }
    let saved = Pretrained::open(
        options.model.as_deref(),
        options.revision.as_deref(),
        options.adapter.as_deref(),
        &inputs::reader(),
    )?;
    saved.check_trainable()?;
    let adapter = saved.adapter_name().ok_or_else(no_adapter)?;
    saved.check_adapter(&options)?;
    let directory = args.out.clone().unwrap_or_else(|| {
        let name = PathBuf::from(&adapter);
        format!("{}-merged", name.file_name().unwrap_or_default().to_string_lossy()).into()
    });
    let directory = local_output_directory(Some(&directory), "")?;
    let mut page =
        vec![line("Merge", &format!("{adapter} into {}, without training", saved.name()))];
    page.extend(options.data.as_ref().or(options.tokens.as_ref()).map(|data| {
        line("Note", &format!("{} is not read, because --steps is 0", data.display()))
    }));
    let mut value = json!({ "steps": 0, "model_parameters": saved.decoder().parameters() });
    if args.market.plan {
        return Ok(LocalOutcome { value, page: page.join("\n"), verdict: Ok(()) });
    }
    output::note(&page.join("\n"));
    let metadata = saved.merged_metadata()?;
    memory::check_memory(merge_bytes(saved.decoder()), "merge on a machine with more memory")?;
    metadata.write(&saved.load(args.threads)?, &directory)?;
    let directory = directory.display().to_string();
    value["model_path"] = json!(directory);
    let page = [line("Saved", &directory), next_steps(&directory, false)];
    Ok(LocalOutcome { value, page: page.join("\n"), verdict: Ok(()) })
}
