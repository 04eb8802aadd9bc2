//! Damaged, oversized and unsupported files are refused with a message that names the cause.

use crate::support::{load, small_model, values};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::{gguf::GgufWriter, weights};

#[track_caller]
fn check(bytes: Vec<u8>, reason: &str) {
    let error = load(&bytes.into()).unwrap_err().to_string();
    assert!(error.contains(reason), "{error}");
}

fn overwritten(mut bytes: Vec<u8>, at: usize, new: &[u8]) -> Vec<u8> {
    bytes[at..][..new.len()].copy_from_slice(new);
    bytes
}

#[test]
fn the_start_of_a_file_is_checked() {
    let huge = u64::MAX.to_le_bytes();
    for (at, new, reason) in [
        (0, &b"GGML"[..], "another format"),
        (4, &[1], "version 1"),
        (4, &[0, 0, 0, 3], "big-endian"),
        (8, &huge, "the number of tensors is 18446744073709551615"),
        (16, &huge, "the number of metadata entries"),
        (24, &huge, "the length of a name"),
    ] {
        check(overwritten(small_model("llama", 1).finish(), at, new), reason);
    }
}

#[test]
fn the_tensor_table_is_checked() {
    let file = small_model("llama", 1).finish();
    let name = b"blk.0.ffn_up.weight";
    // The name is followed by the number of dimensions, two dimensions, the type and the offset.
    let entry = file.windows(name.len()).position(|window| window == name).unwrap() + name.len();
    for (at, new, reason) in [
        (0, &[5][..], "has 5 dimensions"),
        (4, &[33], "not whole blocks"),
        (4, &[0], "is empty"),
        (12, &[0xff; 8], "a tensor's dimension"),
        (12, &[0, 0, 1], "beyond the end of the file"),
        (20, &[10], "type Q2_K: use the model's Q4_0"),
        (20, &[40], "type NVFP4"),
        (20, &[200], "type 200"),
        (24, &[0; 8], "overlaps"),
        (24, &[1], "is not aligned"),
        (24, &[0xff; 8], "beyond the end of the file"),
    ] {
        check(overwritten(file.clone(), entry + at, new), reason);
    }
    check(file[..file.len() - 1].to_vec(), "incomplete: download or convert it again");
}

#[test]
fn unsupported_models_are_refused_by_name() {
    let model = || small_model("llama", 1);
    let with_tensor = |name| model().tensor(name, &[1], WeightFormat::F32, &[0; 4]);
    let array_of = |element_type: u32, length: u64| {
        [&element_type.to_le_bytes()[..], &length.to_le_bytes()].concat()
    };
    for (writer, reason) in [
        (GgufWriter::default(), "no `general.architecture`"),
        (model().text("general.architecture", "mamba"), "`mamba` is not supported"),
        (model().text("general.type", "adapter"), "its type is `adapter`"),
        (model().integer("split.count", 3), "it is part 1 of 3, but has the name of a whole model"),
        (model().integer("general.alignment", 0), "power of two"),
        (model().integer("llama.expert_count", 8), "no `llama.expert_used_count`"),
        (model().integer("llama.expert_shared_count", 2), "`llama.expert_shared_count` is 2"),
        (model().integer("llama.rope.dimension_count", 4), "`llama.rope.dimension_count` is 4"),
        (model().integer("llama.block_count", u32::MAX), "layers"),
        (model().integer("llama.block_count", 2), "is missing"),
        (model().integer("llama.attention.head_count", 0), "heads"),
        (model().text("llama.block_count", "1"), "must be an integer"),
        (model().number("llama.final_logit_softcapping", 30.0), "softcapping` is 30"),
        (model().integer("prism.hadamard.version", 1), "Hadamard"),
        (model().flag("llama.attention.causal", false), "not causal"),
        (model().number("llama.rope.freq_base", f32::NAN), "a finite number"),
        (model().text("llama.rope.scaling.type", "dynamic"), "`dynamic` is not supported"),
        (model().entry("a", 9, array_of(9, 1).repeat(100_000)), "nested more than 4 deep"),
        (model().entry("a", 9, array_of(0, 1 << 40)), "the length of an array"),
        (model().entry("a", 13, Vec::new()), "unknown type 13"),
        (with_tensor("token_embd.weight"), "occurs twice"),
        (with_tensor("rope_freqs.weight"), "must hold 4 finite F32 values"),
        (with_tensor("blk.0.attn_sinks.weight"), "does not belong"),
    ] {
        check(writer.finish(), reason);
    }
}

#[test]
fn a_safetensors_file_may_have_a_scalar_but_no_empty_tensor() {
    let tensors = |shape: &str, data: &[u8]| {
        let end = data.len();
        let header =
            format!(r#"{{"a":{{"dtype":"F32","shape":{shape},"data_offsets":[0,{end}]}}}}"#);
        let length = (header.len() as u64).to_le_bytes();
        weights::tensors(&[&length, header.as_bytes(), data].concat().into())
    };
    assert_eq!(values(&tensors("[]", &2f32.to_le_bytes()).unwrap()[0]).unwrap(), [2.0]);
    for shape in
        ["[0]", "[3,0]", "[0,3]", "[0,18446744073709551615]", "[]", "[4294967296,4294967296]"]
    {
        assert!(tensors(shape, &[]).is_err(), "{shape}");
    }
}
