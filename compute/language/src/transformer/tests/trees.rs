//! Tests that answers which share their prompt's rows get the results of separate sequences.

use super::support::{file, gemma, gpt2, llama, noise, open, phi, spec, tensors};
use crate::{
    tokens::Example,
    transformer::{Transformer, pass::Pass},
    tree::TokenTree,
};
use matrixai_kernels::Unthrottled;

fn gradient(model: &mut Transformer) -> Vec<f32> {
    let gradient = model.optimiser.gradients.to_vec();
    model.optimiser.gradients.fill(0.0);
    gradient
}

#[test]
fn a_tree_has_the_losses_and_the_gradient_of_its_paths() {
    let ids: Vec<u32> = noise(5, 900).iter().map(|x| (x.abs() * 1e6) as u32 % 37).collect();
    for (decoder, prompt) in [(llama(), 1), (llama(), 250), (gpt2(), 9), (gemma(), 257), (phi(), 2)]
    {
        let mut model = open(&spec(decoder.clone(), 1, &[]), &[&file(&tensors(&decoder))]).unwrap();
        let answers = vec![&ids[300..301], &ids[310..340], &ids[400..403], &ids[500..501]];
        let (tree, shares) =
            (TokenTree { prompt: &ids[..prompt], answers }, [1.0, -0.5, 0.25, 2.0]);
        let losses =
            Pass::tree_losses(&mut model.cpu_pass(&mut Unthrottled).0, &tree, Some(&shares))
                .unwrap();
        let (shared, mut rest) = (gradient(&mut model), &losses[..]);
        for (answer, share) in tree.answers.iter().zip(shares) {
            let ids = [tree.prompt, answer].concat();
            let loss_mask = Vec::from_iter((0..ids.len()).map(|index| index >= prompt));
            let (example, throttle) =
                (Example { ids: &ids, loss_mask: &loss_mask }, &mut Unthrottled);
            let alone =
                model.cpu_pass(throttle).0.loss_sum(&[example], Some(share), &mut |_, _| Ok(()));
            let own = rest.split_off(..answer.len()).unwrap();
            assert_eq!(alone.unwrap(), own.iter().fold(0.0, |sum, loss| sum + f64::from(*loss)));
        }
        let separate = gradient(&mut model);
        let largest = separate.iter().fold(0.0, |largest: f32, value| largest.max(value.abs()));
        let error =
            shared.iter().zip(&separate).fold(0.0, |error: f32, (a, b)| error.max((a - b).abs()));
        assert!(largest > 0.1 && error < 1e-4 * largest, "{prompt}: {error} of {largest}");
    }
}
