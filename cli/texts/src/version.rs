//! The versions of the front end, which turns requests into tokens and tokens into responses.
//!
//! The verification of a batch derives its prompts, responses and errors again, so every released
//! version must remain available. Rented machines see only tokens, grammars and stop sequences, and
//! do not depend on this version.

/// A version of the front end. A change to any prompt, response or error of a batch needs a new
/// version, once the latest one has been released.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum FrontendVersion {
    V1 = 1,
    /// This version adds the `tool_use` template, Mistral's newer tool calls, special tokens in stop
    /// sequences, reasoning, parameters with neutral values, and further forms of schemas and batch lines.
    V2 = 2,
    /// This version adds Qwen3-Coder's template and tool calls, longer names of tools, and notes in
    /// place of images in a tool's result. It drops Claude Code's attribution line. It also adds
    /// the formats of Gemma 4, Harmony and Mistral's reasoning.
    #[default]
    V3 = 3,
}

impl FrontendVersion {
    pub const CURRENT: Self = Self::V3;

    /// Returns the version with this number, or `None` if this build does not know it.
    #[must_use]
    pub fn of_number(number: u32) -> Option<Self> {
        [Self::V1, Self::V2, Self::V3].into_iter().find(|version| *version as u32 == number)
    }
}
