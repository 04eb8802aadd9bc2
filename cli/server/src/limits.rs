//! The limits on requests. `docs/reference/openai-api.md` lists them for users.

use std::time::Duration;

pub(crate) const BODY_BYTES_MAX: usize = 8 << 20;
/// The time within which a client must send a request's body.
pub(crate) const BODY_TIME_MAX: Duration = Duration::from_secs(60);
/// The maximum length of a prompt's text for each token of the model's context. Natural text has
/// about four bytes per token, so a longer text is refused without the cost of tokenizing it.
pub(crate) const PROMPT_BYTES_PER_TOKEN_MAX: usize = 64;
/// The maximum value of `n`.
pub(crate) const CHOICES_PER_PROMPT_MAX: u32 = 128;
/// The maximum number of prompts times `n`.
pub(crate) const CHOICES_MAX: usize = 256;
/// The maximum number of prompt tokens over all choices, each of which has a copy of its prompt.
pub(crate) const PROMPT_TOKENS_MAX: usize = 1 << 21;
/// The maximum number of log probabilities of echoed prompts, including the alternatives.
pub(crate) const ECHOED_LOGPROBS_MAX: usize = 1 << 19;
pub(crate) const TOP_LOGPROBS_MAX: u32 = 20;
pub(crate) const STOPS_MAX: usize = 32;
pub(crate) const STOP_BYTES_MAX: usize = 1024;
/// The maximum number of special tokens that a request's stop sequences add to its stop tokens.
pub(crate) const STOP_TOKENS_MAX: usize = 256;
pub(crate) const LOGIT_BIASES_MAX: usize = 4096;
pub(crate) const MESSAGES_MAX: usize = 2048;
pub(crate) const CONTENT_PARTS_MAX: usize = 1024;
/// The maximum number of tools in a request, and of tool calls in a message.
pub(crate) const TOOLS_MAX: usize = 128;
/// The maximum number of functions in the Responses and Messages APIs, to which an agent sends the
/// tools of all its MCP servers.
pub(crate) const AGENT_TOOLS_MAX: usize = 1024;
pub(crate) const TOOL_NAME_BYTES_MAX: usize = 128;
/// The same limit before version 3 of the front end.
pub(crate) const FORMER_TOOL_NAME_BYTES_MAX: usize = 64;
/// The maximum size of one JSON schema, without white space.
pub(crate) const SCHEMA_BYTES_MAX: usize = 128 << 10;
/// The maximum nesting depth of lists and objects in a JSON schema.
pub(crate) const SCHEMA_DEPTH_MAX: usize = 30;
/// The maximum size of `chat_template_kwargs`, without white space.
pub(crate) const TEMPLATE_VARIABLES_BYTES_MAX: usize = 64 << 10;
/// The limits on stored responses, beyond which the oldest ones are forgotten. The size of each
/// includes its whole conversation.
pub(crate) const RESPONSES_MAX: usize = 10_000;
pub(crate) const RESPONSES_BYTES_MAX: usize = 256 << 20;
pub(crate) const RESPONSE_LIFETIME_SECONDS: i64 = 24 * 3600;
pub(crate) const EMBEDDING_INPUTS_MAX: usize = 2048;
pub(crate) const RERANK_DOCUMENTS_MAX: usize = 2048;
/// The number of chunks by which the client of a stream may fall behind before its request is
/// cancelled.
pub(crate) const UNREAD_CHUNKS_MAX: usize = 8192;
/// The longest silence of a stream. By default, nginx closes a response after 60 seconds of it.
pub(crate) const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// The time within which a client must send an uploaded file.
pub(crate) const UPLOAD_TIME_MAX: Duration = Duration::from_secs(600);
/// The maximum size of a text field in an upload's form. The whole form may exceed the largest file
/// by the same amount.
pub(crate) const FORM_BYTES_MAX: usize = 64 << 10;
pub(crate) const FORM_FIELDS_MAX: usize = 16;
pub(crate) const FILE_NAME_BYTES_MAX: usize = 1024;
/// The maximum size of all uploaded files and results together, which are kept in memory.
pub(crate) const STORED_BYTES_MAX: usize = 1 << 30;
pub(crate) const FILES_MAX: usize = 10_000;
/// The maximum number of batches whose requests run at the same time. Further batches wait.
pub(crate) const BATCHES_RUNNING_MAX: usize = 4;
/// The maximum number of batches that are running or waiting.
pub(crate) const BATCHES_UNFINISHED_MAX: usize = 100;
/// The number of batches at which the oldest one that has ended is forgotten.
pub(crate) const BATCHES_KEPT_MAX: usize = 1000;
pub(crate) const FILES_PER_PAGE_MAX: u32 = 10_000;
pub(crate) const BATCHES_PER_PAGE_MAX: u32 = 100;
pub(crate) const METADATA_PAIRS_MAX: usize = 16;
pub(crate) const METADATA_KEY_CHARS_MAX: usize = 64;
pub(crate) const METADATA_VALUE_CHARS_MAX: usize = 512;
pub(crate) const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;
/// The age up to which a batch is taken for the result of a retried request's earlier attempt. By
/// default, the `openai` client makes three attempts and waits up to ten minutes for each.
pub(crate) const RETRY_WINDOW_SECONDS: i64 = 3600;
