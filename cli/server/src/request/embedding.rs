//! The body of a request to `/v1/embeddings`.

use crate::{
    error::{ApiError, ApiResult},
    limits::EMBEDDING_INPUTS_MAX,
    request::fields::Fields,
};
use serde_json::json;

#[derive(Debug)]
pub(crate) struct EmbeddingRequest {
    pub(crate) model: String,
    pub(crate) texts: Vec<String>,
    pub(crate) is_base64: bool,
    /// The number of dimensions of each embedding in the response.
    pub(crate) dimensions: Option<u32>,
}

impl EmbeddingRequest {
    pub(crate) fn read(mut fields: Fields) -> ApiResult<Self> {
        let model = fields.require("model")?.string()?;
        let input = fields.require("input")?.non_empty()?;
        // LangChain sends the ids of OpenAI's tokenizer by default. They would be valid ids of
        // other words here, and give meaningless embeddings.
        if input.value[0].is_number() || input.value[0].is_array() {
            let message = "`input` must be text, because token ids may come from another model's \
                           tokenizer. With LangChain, pass `check_embedding_ctx_length=False` to \
                           `OpenAIEmbeddings`.";
            return Err(ApiError::of_param("unsupported_value", "input", message));
        }
        let texts = input.one_or_list(EMBEDDING_INPUTS_MAX)?.into_iter();
        let texts = texts.map(|text| text.non_empty()?.string()).collect::<ApiResult<_>>()?;
        let format = fields.take("encoding_format").map(|param| param.one_of(&["float", "base64"]));
        let is_base64 = format.transpose()? == Some("base64");
        let dimensions = fields.integer("dimensions", 1..=u32::MAX)?;
        fields.accept(&["user"]);
        fields.drop_neutral("priority", &json!(0));
        fields.drop_neutral("add_special_tokens", &json!(true));
        fields.drop_neutral("truncate stream", &json!(false));
        fields.drop_neutral("extra_body", &json!({}));
        fields.finish()?;
        Ok(Self { model, texts, is_base64, dimensions })
    }
}
