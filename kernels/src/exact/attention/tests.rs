//! Compares attention with dense matrix products, which skip no masked key.
#![allow(clippy::unwrap_used)]

use super::{AttentionHead, HeadGradients, first_seen};
use crate::{
    Unthrottled,
    exact::{InstructionSet, Matrix, MatrixMut, Product, ProductScratch, ThreadPool},
};
use matrixai_protocol::philox::Draw;

fn product(left: Matrix<'_>, right: Matrix<'_>) -> Vec<f32> {
    let (mut out, scratch) =
        (vec![0.0; left.rows() * right.columns()], &mut ProductScratch::default());
    let to = MatrixMut::new(&mut out, right.columns());
    Product::of(left, right)
        .compute(InstructionSet::fastest(), to, scratch, &mut |_| Ok(()))
        .unwrap();
    out
}

/// Returns the output and the gradients of the queries, the keys and the values.
fn dense(head: &AttentionHead<'_>, g: Matrix<'_>) -> [Vec<f32>; 4] {
    let (simd, keys, width) = (InstructionSet::fastest(), head.keys.rows(), g.columns());
    let mut weights = product(head.queries, head.keys.transposed());
    for (row, position) in weights.chunks_mut(keys).zip(keys - g.rows()..) {
        let mut padded = [row, &[0.0; 16][..keys.wrapping_neg() % 16]].concat();
        padded[..first_seen(position, head.window)].fill(f32::NEG_INFINITY);
        simd.softmax(&mut padded, position + 1, head.scale);
        row.copy_from_slice(&padded[..keys]);
    }
    let weights = Matrix::new(&weights, keys);
    let (out, mut slopes) = (product(weights, head.values), product(g, head.values.transposed()));
    for (i, row) in slopes.chunks_mut(keys).enumerate() {
        let mean = simd.dot(g.row(i), &out[i * width..][..width]);
        row.iter_mut().zip(weights.row(i)).for_each(|(x, p)| *x = p * (*x - mean) * head.scale);
    }
    let slopes = Matrix::new(&slopes, keys);
    let of_keys = product(slopes.transposed(), head.queries);
    [out, product(slopes, head.keys), of_keys, product(weights.transposed(), g)]
}

#[test]
fn both_passes_give_the_bits_of_dense_products() {
    let mut rng = Draw::new(&[8; 32], 0);
    for (past, rows, width, window) in [
        (0, 1, 3, 0),
        (0, 530, 20, 0),
        (0, 800, 8, 100),
        (251, 261, 64, 0),
        (509, 9, 272, 2),
        (4_090, 40, 4, 300),
    ] {
        let [queries, g, keys, values] = [rows, rows, past + rows, past + rows].map(|rows| {
            (0..rows * width).map(|_| rng.next_u32().cast_signed() as f32 / 1e9).collect::<Vec<_>>()
        });
        let [queries, g, keys, values] =
            [&queries, &g, &keys, &values].map(|all| Matrix::new(all, width));
        let head = AttentionHead { queries, keys, values, window, scale: 0.3 };
        let bits = |all: &Vec<f32>| all.iter().map(|x| x.to_bits()).collect::<Vec<_>>();
        let expected = dense(&head, g);
        for simd in InstructionSet::available() {
            let mut found = expected.each_ref().map(|all| vec![0.0; all.len()]);
            let mut pool = ThreadPool::new(simd, 1);
            let done =
                pool.scope(&mut Unthrottled).each([&mut found].into_iter(), |thread, found| {
                    let [out, gradients @ ..] = found;
                    head.forward(thread, MatrixMut::new(out, width))?;
                    let [queries, keys, values] =
                        gradients.each_mut().map(|all| MatrixMut::new(all, width));
                    head.backward(
                        thread,
                        Matrix::new(out, width),
                        g,
                        HeadGradients { queries, keys, values },
                    )
                });
            done.unwrap();
            assert!(
                found.each_ref().map(bits) == expected.each_ref().map(bits),
                "{past}, {rows}, {simd:?}"
            );
        }
    }
}
