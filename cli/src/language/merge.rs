//! Merges a saved adapter into its base model without training: `train --adapter FOLDER --merge`.

use super::{
    figures,
    here::Ending,
    loading,
    papers::{self, Papers},
    pretrained::Pretrained,
    summary::line,
};
use crate::{
    args::TrainArgs,
    error::{CliError, Result},
    output,
};
use matrixai_texts::tokenizer::TOKENIZER;
use serde_json::json;
use std::path::PathBuf;

/// Whether the options ask for a merge and for no training.
pub(crate) fn is_wanted(args: &TrainArgs) -> bool {
    let wishes = &args.wishes;
    let has_no_data = wishes.data.is_none() && wishes.tokens.is_none();
    wishes.merge && wishes.epochs.is_none() && wishes.steps.map_or(has_no_data, |steps| steps == 0)
}

/// A merge always runs on this machine, since it takes no step.
pub(crate) fn run(args: &TrainArgs) -> Result<Ending> {
    let wishes = &args.wishes;
    let no_adapter =
        || CliError::usage("there is nothing to merge: name an adapter with --adapter, or train one with --data");
    if !figures::has_base(wishes) {
        return Err(no_adapter());
    }
    let saved = Pretrained::open(wishes.model.as_deref(), wishes.revision.as_deref(), wishes.adapter.as_deref())?;
    let (adapter, lora) = saved.adapter.as_ref().ok_or_else(no_adapter)?;
    figures::lora(wishes, saved.decoder.family, Some(lora))?;
    let folder = args.out.clone().unwrap_or_else(|| {
        let name = PathBuf::from(adapter.to_string());
        format!("{}-merged", name.file_name().unwrap_or_default().to_string_lossy()).into()
    });
    let folder = papers::local_out_folder(Some(&folder), "")?;
    let mut page = vec![line("Merge", &format!("{adapter} into {}, without training", saved.base))];
    page.extend(
        wishes
            .data
            .as_ref()
            .or(wishes.tokens.as_ref())
            .map(|data| line("Note", &format!("{} is not read, because --steps is 0", data.display()))),
    );
    let mut value = json!({ "steps": 0, "model_parameters": saved.decoder.parameters() });
    if args.market.plan {
        return Ok(Ending { value, page: page.join("\n"), verdict: Ok(()) });
    }
    output::note(&page.join("\n"));
    let mut texts = saved.texts.clone();
    if texts.contains_key(TOKENIZER) {
        saved.tokenizer()?.save_ends(&mut texts);
    }
    // The merged weights and their file need memory beside the loaded model.
    loading::check_memory(18 * saved.decoder.parameters(), "merge on a machine with more memory")?;
    Papers::new(texts, None)?.write(&loading::load_saved(&saved, args.threads)?, &folder)?;
    let folder = folder.display().to_string();
    value["model_path"] = json!(folder);
    let page = [line("Saved", &folder), line("Next", &format!("matrixai generate {folder:?} \"PROMPT\""))];
    Ok(Ending { value, page: page.join("\n"), verdict: Ok(()) })
}
