//! GGUF models with seeded random weights and a minimal tokenizer, for tests and benchmarks.

use super::{
    architecture::FileArchitecture,
    random_settings,
    value::{Result, refusal},
    writer::GgufWriter,
};
use crate::plan::{Initialiser, Plan};
use matrixai_kernels::exact::WeightFormat;
use matrixai_protocol::{language::Decoder, philox::Draw};

/// The number of tokens in the tokenizer of [`random_model`]: one for each byte, whose id is its
/// value, followed by `<|im_start|>` and `<|im_end|>`.
pub const BYTE_TOKENIZER_TOKENS: u32 = 258;
const CHAT_TEMPLATE: &str = "{% for message in messages %}<|im_start|>{{ message.role }}\n\
    {{ message.content }}<|im_end|>\n{% endfor %}\
    {% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}";
/// The ends of the names of the tensors that the converter stores in F32 and without their dimensions
/// of size 1.
const SQUEEZED: [&str; 2] = [".ssm_conv1d.weight", ".ffn_gate_inp_shexp.weight"];
/// The ends of the names of the tensors that hold factors, each with a mean that keeps the model
/// stable. `ssm_a` must be negative, or the recurrent state would grow.
const MEANS: [(&str, f32); 3] = [(".ssm_a", -1.0), (".scale", 1.0), ("_scale.weight", 1.0)];

/// Returns a writer that holds a model of a GGUF architecture, such as `llama`, with the
/// dimensions, biases, experts and sliding window of `decoder`. The architecture determines all other
/// features, which [`decoder`](fn@super::decoder) reports.
///
/// If `decoder` has extended layers, the file also gets its extensions and each layer's window and
/// RoPE, as far as the architecture can express them. The architectures that always have such
/// layers, such as `qwen35`, need such a decoder.
///
/// Matrices have the given format, and vectors are F32. One seed gives the same values in F32, F16,
/// BF16 and Q8_0. A vocabulary of at least [`BYTE_TOKENIZER_TOKENS`] gets a byte-level tokenizer
/// and a ChatML template.
///
/// # Errors
/// Fails if the architecture is unknown, the decoder is invalid, or its rows do not consist of
/// whole blocks of the format.
pub fn random_model(
    architecture: &str,
    decoder: &Decoder,
    format: WeightFormat,
    seed: u32,
) -> Result<GgufWriter> {
    periodic_model(architecture, decoder, format, seed, usize::MAX)
}

/// Works like [`random_model`], but repeats the values of each tensor after `period` blocks, so that
/// a model of several gigabytes takes only seconds to generate.
///
/// # Errors
/// Fails like [`random_model`].
pub fn periodic_model(
    architecture: &str,
    decoder: &Decoder,
    format: WeightFormat,
    seed: u32,
    period: usize,
) -> Result<GgufWriter> {
    let architecture = FileArchitecture::named(architecture)?;
    let window = decoder.attention_kinds().iter().map(|kind| kind.window).max();
    let decoder = random_settings::converted(architecture, decoder);
    decoder.validate().map_err(|error| refusal(error.to_string()))?;
    let mut writer = random_settings::write(architecture, &decoder, window.unwrap_or(0));
    let mut draw = Draw::new(&[0; 32], seed);
    for mut tensor in Plan::new(&decoder, None).tensors {
        // The first expert stands for the stack of all of them.
        if let Some(experts) = decoder.features.experts
            && let Some((block, rest)) = tensor.name.split_once(".experts.")
            && let Some((index, projection)) = rest.split_once('.')
            && let Ok(index) = index.parse::<u32>()
        {
            if index > 0 {
                continue;
            }
            tensor.name = format!("{block}.experts.{projection}");
            tensor.shape.insert(0, experts.count as usize);
        }
        let name = architecture.gguf_name(&tensor.name).unwrap_or(tensor.name);
        let is_squeezed = SQUEEZED.iter().any(|end| name.ends_with(end));
        if is_squeezed {
            tensor.shape.retain(|dimension| *dimension > 1);
            tensor.shape.resize(tensor.shape.len().max(1), 1);
        }
        let is_f32 = tensor.shape.len() == 1 || is_squeezed || name.ends_with(".bias");
        let format = if is_f32 { WeightFormat::F32 } else { format };
        let columns = tensor.shape[tensor.shape.len() - 1];
        if format.row_bytes(columns).is_none() {
            return Err(refusal(format!("the rows of `{name}` are not whole {format:?} blocks")));
        }
        // Weights of up to about 1 / √columns keep the activations near unit size.
        let shift = (columns.ilog2() / 2).clamp(1, 7);
        let mean = match (MEANS.iter().find(|(end, _)| name.ends_with(end)), tensor.initialiser) {
            (Some(&(_, mean)), _) | (None, Initialiser::Constant(mean)) => mean,
            _ => 0.0,
        };
        let (mut bytes, blocks) =
            (Vec::new(), tensor.shape.iter().product::<usize>() / format.block().0);
        for _ in 0..blocks.min(period) {
            push_block(&mut bytes, format, mean, shift, &mut draw);
        }
        if blocks > period {
            bytes = bytes.repeat(blocks.div_ceil(period));
            bytes.truncate(blocks * format.block().1);
        }
        writer = writer.tensor(&name, &tensor.shape, format, &bytes);
    }
    Ok(with_byte_tokenizer(writer, decoder.vocabulary))
}

/// Returns the bytes of `count` random weights of at most about 1/16, in whole blocks of a file's format.
#[must_use]
pub fn random_weights(format: WeightFormat, count: usize, seed: u32) -> Vec<u8> {
    let (mut bytes, mut draw) = (Vec::new(), Draw::new(&[0; 32], seed));
    for _ in 0..count.div_ceil(format.block().0) {
        push_block(&mut bytes, format, 0.0, 4, &mut draw);
    }
    bytes
}

/// Appends one block of weights within about 2^−`shift` of `mean`, which only F32 adds.
fn push_block(bytes: &mut Vec<u8>, format: WeightFormat, mean: f32, shift: u32, draw: &mut Draw) {
    let start = bytes.len();
    let mut code = || draw.next_u32() as u8;
    let value = |code: u8| f32::from(code.cast_signed()) / (128u32 << shift) as f32;
    // The F16 encoding of 2^−(`shift` + `more`), which is subnormal below 2⁻¹⁴.
    let power = |more: u32| -> u16 {
        if shift + more < 15 {
            (15 - (shift + more) as u16) << 10
        } else {
            1 << (24 - shift - more)
        }
    };
    let (scales_at, scales) = match format {
        WeightFormat::F32 => return bytes.extend((mean + value(code())).to_le_bytes()),
        WeightFormat::Bf16 => return bytes.extend(&value(code()).to_le_bytes()[2..]),
        WeightFormat::F16 => {
            // The value is zero or a normal half, so only its exponent needs another bias.
            let bits = value(code()).to_bits();
            let magnitude = ((bits & 0x7fff_ffff) >> 13).saturating_sub((127 - 15) << 10);
            return bytes.extend((((bits >> 31 << 15) | magnitude) as u16).to_le_bytes());
        }
        WeightFormat::Mxfp4 => {
            // The scale is a power of two with the bias 127, and the largest code stands for 6.
            bytes.push((127 - 3 - shift) as u8);
            return bytes.extend((1..format.block().1).map(|_| code()));
        }
        WeightFormat::Q4_0 => (0, vec![power(3)]),
        WeightFormat::Q5_0 => (0, vec![power(4)]),
        WeightFormat::Q8_0 | WeightFormat::Iq4Nl => (0, vec![power(7)]),
        WeightFormat::Iq4Xs => (0, vec![power(12)]),
        WeightFormat::Q4_1 => (0, vec![power(3), 0x8000 | power(0)]),
        WeightFormat::Q5_1 => (0, vec![power(4), 0x8000 | power(0)]),
        WeightFormat::Q4K => (0, vec![power(8), power(5)]),
        WeightFormat::Q5K => (0, vec![power(9), power(5)]),
        WeightFormat::Q6K => (208, vec![power(11)]),
        WeightFormat::Int8 => panic!("no file has this format"),
    };
    bytes.extend((2 * scales.len()..format.block().1).map(|_| code()));
    let at = start + scales_at;
    bytes.splice(at..at, scales.into_iter().flat_map(u16::to_le_bytes));
}

fn with_byte_tokenizer(writer: GgufWriter, vocabulary: u32) -> GgufWriter {
    if vocabulary < BYTE_TOKENIZER_TOKENS {
        return writer;
    }
    // Byte-level BPE writes the bytes that are not visible in Latin-1 as U+0100 and onwards.
    let mut substitutes = '\u{100}'..;
    let mut tokens: Vec<String> = (0..=u8::MAX)
        .filter_map(|byte| match byte {
            33..=126 | 161..=172 | 174.. => Some(char::from(byte)),
            _ => substitutes.next(),
        })
        .map(String::from)
        .collect();
    tokens.extend(["<|im_start|>", "<|im_end|>"].map(String::from));
    tokens.extend((BYTE_TOKENIZER_TOKENS..vocabulary).map(|id| format!("[{id}]")));
    // GGUF's type 1 is a normal token, and type 3 is a control token.
    let types: Vec<i32> =
        tokens.iter().map(|token| if token.starts_with("<|") { 3 } else { 1 }).collect();
    writer
        .text("tokenizer.ggml.model", "gpt2")
        .text("tokenizer.ggml.pre", "gpt-2")
        .texts("tokenizer.ggml.tokens", &tokens)
        .integers("tokenizer.ggml.token_type", &types)
        .texts("tokenizer.ggml.merges", &[""; 0])
        .integer("tokenizer.ggml.bos_token_id", BYTE_TOKENIZER_TOKENS - 2)
        .integer("tokenizer.ggml.eos_token_id", BYTE_TOKENIZER_TOKENS - 1)
        .flag("tokenizer.ggml.add_bos_token", false)
        .text("tokenizer.chat_template", CHAT_TEMPLATE)
}
