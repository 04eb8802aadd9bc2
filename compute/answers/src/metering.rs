//! The tokens on a stream for which a listed model's royalty is due. The machine and the buyer count
//! the same messages with these functions, so the buyer knows the bill without trusting the machine.

use matrixai_proto::{
    bounded,
    v1::{self, training_call::Call},
};

/// Returns the number of tokens in an input's prompt or training examples. A draft is not counted,
/// because the tokens that the model confirms return as output.
#[must_use]
pub fn input_tokens(input: &v1::SequenceInput) -> u64 {
    // Calls that cannot be read are not computed either.
    let calls = bounded::decode::<v1::TrainingCalls>(&input.hidden).unwrap_or_default().calls;
    let examples = calls.iter().flat_map(|of| &of.call).map(|call| match call {
        Call::Forward(batch) | Call::Backward(batch) | Call::Loss(batch) => batch.tokens.len(),
        Call::Adapter(_) | Call::Gradient(_) => 0,
    });
    input.start.iter().map(|request| request.prompt.len()).chain(examples).sum::<usize>() as u64
}

/// Returns the number of generated tokens in an output.
#[must_use]
pub fn output_tokens(output: &v1::SequenceOutput) -> u64 {
    output.answer.as_ref().map_or(0, |answer| answer.tokens.len() as u64)
}
