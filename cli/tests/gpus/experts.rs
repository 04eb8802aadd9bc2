//! A mixture of experts runs on a GPU, both on the buyer's computer and on a rented machine.

use super::{add_gpu, with_driver};
use crate::{
    inference::{INFER, answered_here, choices, market},
    language_models::buyer,
};
use matrixai_kernels::exact::WeightFormat;
use matrixai_model::gguf;
use matrixai_protocol::language::Experts;
use matrixai_texts::scratch::{self, ModelSizeOptions};
use std::fs;

#[test]
fn a_gpu_is_used_and_rented_for_a_mixture_of_experts() {
    let mut cluster = market(&["0.3"; 2], 2);
    let size = ModelSizeOptions { layers: Some(1), width: Some(64), heads: None, inner: Some(32) };
    let mut decoder = scratch::decoder(size, 0, gguf::BYTE_TOKENIZER_TOKENS, 2_048).unwrap();
    decoder.features.experts = Some(Experts { count: 4, active: 2, normalises: true });
    let model = gguf::random_model("qwen3moe", &decoder, WeightFormat::Q8_0, 1).unwrap();
    fs::write(cluster.home.path().join("model.gguf"), model.finish()).unwrap();
    let (driver, _) = add_gpu(&mut cluster);
    let expected = answered_here(&cluster);

    let line = format!("{INFER} --here --device cuda:1 --out local");
    let notes = String::from_utf8(with_driver(&cluster, &driver, &line).output().unwrap().stderr);
    assert!(notes.as_ref().unwrap().contains("computing on cuda:1"), "{notes:?}");
    assert!(choices(&cluster, "local") == expected);

    let line = format!("{INFER} --machines 1 --where device==\"cuda\" --out rented");
    buyer(&cluster, &line).unwrap();
    assert!(choices(&cluster, "rented") == expected);
    cluster.assert_conserved();
}
