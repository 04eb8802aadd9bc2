//! Converts the tokenizer and chat template in a GGUF file's metadata to the files of a model
//! directory. The rest of the crate then needs no second tokenizer, and an adapter that was trained
//! on a GGUF model is saved with files that `transformers` can read.

mod pipeline;
mod tokens;

use crate::{
    entries::file_text,
    error::{Result, TextError},
    tokenizer::{
        GENERATION_CONFIG, ModelTextFiles, TEMPLATE, TOKENIZER, TOKENIZER_CONFIG, add_tool_template,
    },
};
use matrixai_model::{
    families::{GgufArchitecture, gguf_architectures},
    gguf::GgufMetadata,
};
use pipeline::Pipeline;
use serde::Serialize;
use serde_json::{Value, json};
use tokens::{TokenKind, TokenList, is_end_token};

/// The contents of `tokenizer.json`. The vocabulary and the merges are borrowed, because building a
/// JSON tree of them would take longer than the rest of a model's start.
#[derive(Serialize)]
struct TokenizerFile<'a> {
    version: &'static str,
    added_tokens: Vec<Value>,
    normalizer: &'a Value,
    pre_tokenizer: &'a Value,
    post_processor: Value,
    decoder: &'a Value,
    model: BpeModel<'a>,
}

#[derive(Serialize)]
struct BpeModel<'a> {
    r#type: &'static str,
    unk_token: Option<&'a str>,
    fuse_unk: bool,
    byte_fallback: bool,
    ignore_merges: bool,
    vocab: &'a TokenList<'a>,
    merges: Vec<(&'a str, &'a str)>,
}

/// Returns the tokenizer files, generation config and chat template of a GGUF file. The result is
/// empty if the file has no tokenizer. `vocabulary` is the number of the model's token embeddings.
///
/// # Errors
/// Fails if the tokenizer is of an unsupported kind, exceeds a limit or is inconsistent.
pub fn text_files(metadata: &GgufMetadata<'_>, vocabulary: u32) -> Result<ModelTextFiles> {
    let (name, usual) = (metadata.text("general.architecture")?, GgufArchitecture::usual(""));
    let known = gguf_architectures().find(|(_, architecture)| Some(architecture.name) == name);
    let architecture = known.map_or(&usual, |(_, architecture)| architecture);
    let Some(pipeline) = Pipeline::of(metadata, architecture)? else {
        return Ok(ModelTextFiles::new());
    };
    let tokens = TokenList::read(metadata, architecture, vocabulary)?;
    let special = |role: &str, sentencepiece_default: Option<u32>| {
        let id = metadata.integer(&format!("tokenizer.ggml.{role}_token_id"))?;
        let id = id.or(sentencepiece_default.filter(|_| pipeline.is_sentencepiece));
        Ok::<_, TextError>(id.and_then(|id| Some((id, tokens.text(id)?))))
    };
    let (bos, eos) = (special("bos", Some(1))?, special("eos", Some(2))?);
    let (unknown, padding) = (special("unknown", Some(0))?, special("padding", None)?);
    let adds_bos = metadata.flag("tokenizer.ggml.add_bos_token")?.unwrap_or(pipeline.adds_bos);
    let tokenizer = TokenizerFile {
        version: "1.0",
        added_tokens: added_tokens(&tokens, &pipeline),
        normalizer: &pipeline.normalizer,
        pre_tokenizer: &pipeline.pre_tokenizer,
        post_processor: bos.filter(|_| adds_bos).map(bos_processor).unwrap_or_default(),
        decoder: &pipeline.decoder,
        model: BpeModel {
            r#type: "BPE",
            unk_token: unknown.filter(|_| pipeline.is_sentencepiece).map(|(_, text)| text),
            fuse_unk: pipeline.is_sentencepiece,
            byte_fallback: pipeline.is_sentencepiece,
            ignore_merges: pipeline.ignores_merges,
            vocab: &tokens,
            merges: if pipeline.merges_by_score {
                tokens.merges_from_scores(metadata)?
            } else {
                tokens.listed_merges(metadata)?
            },
        },
    };
    let mut config = json!({
        "tokenizer_class": "PreTrainedTokenizerFast",
        "model_input_names": ["input_ids", "attention_mask"],
        "clean_up_tokenization_spaces": false,
    });
    for (role, token) in [("bos", bos), ("eos", eos), ("unk", unknown), ("pad", padding)] {
        if let Some((_, text)) = token {
            config[format!("{role}_token")] = text.into();
        }
    }
    let named = [eos, special("eot", None)?, special("eom", None)?].into_iter().flatten();
    let recognised =
        tokens.of_kind(TokenKind::Control).filter(|(_, text)| is_end_token(architecture, text));
    let mut eos_ids = Vec::new();
    for (id, text) in named.chain(recognised) {
        if !eos_ids.contains(&id) && !architecture.continuing_tokens.contains(&text) {
            eos_ids.push(id);
        }
    }
    let generation = json!({ "bos_token_id": bos.map(|(id, _)| id), "eos_token_id": eos_ids });
    let mut files = ModelTextFiles::from([
        (TOKENIZER.to_owned(), serde_json::to_string(&tokenizer).map_err(TextError::new)?),
        (TOKENIZER_CONFIG.to_owned(), file_text(config)),
        (GENERATION_CONFIG.to_owned(), file_text(generation)),
    ]);
    if let Some(template) = metadata.text("tokenizer.chat_template")? {
        files.insert(TEMPLATE.to_owned(), template.to_owned());
    }
    if let Some(template) = metadata.text("tokenizer.chat_template.tool_use")? {
        add_tool_template(&mut files, template)?;
    }
    Ok(files)
}

/// Lists the tokens that are matched in the raw text before BPE is applied to the rest.
fn added_tokens(tokens: &TokenList<'_>, pipeline: &Pipeline) -> Vec<Value> {
    let control = tokens.of_kind(TokenKind::Control).map(|token| (token, true));
    let user_defined = tokens.of_kind(TokenKind::UserDefined).map(|token| (token, false));
    let mut added: Vec<_> = control.chain(user_defined).collect();
    added.sort_unstable();
    let entry = |((id, text), is_special): ((u32, &str), bool)| {
        json!({
            "id": id, "content": text, "single_word": false, "lstrip": false,
            "rstrip": pipeline.strips_space_after(text), "normalized": false, "special": is_special,
        })
    };
    added.into_iter().map(entry).collect()
}

/// Returns the post-processor that puts the BOS token before each text.
fn bos_processor((id, text): (u32, &str)) -> Value {
    let bos = json!({ "SpecialToken": { "id": text, "type_id": 0 } });
    let sequence = |name: &str| json!({ "Sequence": { "id": name, "type_id": 0 } });
    json!({
        "type": "TemplateProcessing",
        "single": [bos, sequence("A")],
        "pair": [bos, sequence("A"), bos, sequence("B")],
        "special_tokens": { text: { "id": text, "ids": [id], "tokens": [text] } },
    })
}
