//! Brings an expert's tensors into the one layout that the kernels multiply.

use crate::weights::StoredTensor;
use matrixai_kernels::exact::WeightFormat;
use matrixai_protocol::language::{ExpertStorage, MixtureForm};

/// The number of bytes that hold the codes of one block of MXFP4.
const CODE_BYTES: usize = 16;

/// The weights of one expert.
#[derive(Debug)]
pub struct ExpertWeights {
    /// The gate, up and down matrices, of outputs × inputs.
    pub matrices: [StoredTensor; 3],
    /// The biases of the gate followed by those of the up projection, and those of the down projection.
    pub biases: Option<[Vec<f32>; 2]>,
}

impl ExpertWeights {
    /// Assembles an expert from the tensors that its plan lists. Matrices in the layouts of gpt-oss's
    /// safetensors files are copied to memory, and all others stay in their files.
    ///
    /// # Panics
    /// Panics if the tensors are not those of an expert of this form.
    #[must_use]
    pub fn assemble(form: MixtureForm, tensors: &[StoredTensor]) -> Self {
        let separate = || [0, 1, 2].map(|index| tensors[index].clone());
        let MixtureForm::Clamped { storage, .. } = form else {
            return Self { matrices: separate(), biases: None };
        };
        // Each matrix has the outputs of a file's tensor that start at `first` and are `step` apart.
        let parts = [(0, 0, 2), (0, 1, 2), (1, 0, 1)];
        let matrices = match storage {
            ExpertStorage::Separate => separate(),
            ExpertStorage::InputMajor => {
                parts.map(|(of, first, step)| transposed(&tensors[of], first, step))
            }
            ExpertStorage::Mxfp4 => parts.map(|(of, first, step)| {
                repacked([&tensors[2 * of], &tensors[2 * of + 1]], first, step)
            }),
        };
        let [.., gate, up, down] = tensors else { unreachable!("an expert has three matrices") };
        let inputs = match (storage, up.values()) {
            (ExpertStorage::Separate, up) => [gate.values(), up].concat(),
            (_, both) => {
                both.iter().step_by(2).chain(both[1..].iter().step_by(2)).copied().collect()
            }
        };
        Self { matrices, biases: Some([inputs, down.values()]) }
    }
}

/// Returns some columns of a floating-point matrix as rows.
fn transposed(tensor: &StoredTensor, first: usize, step: usize) -> StoredTensor {
    /// The number of rows that are read together, which fill a cache line of the result.
    const BAND: usize = 32;
    fn copy<const N: usize>(
        from: &[u8],
        [rows, columns]: [usize; 2],
        first: usize,
        step: usize,
    ) -> Vec<u8> {
        let (from, mut to) = (from.as_chunks::<N>().0, vec![[0; N]; rows * columns / step]);
        for top in (0..rows).step_by(BAND) {
            for (to, column) in to.chunks_exact_mut(rows).zip((first..).step_by(step)) {
                (top..rows.min(top + BAND)).for_each(|row| to[row] = from[row * columns + column]);
            }
        }
        to.into_flattened()
    }
    let shape = [tensor.shape[0], tensor.shape[1]];
    let copy = if tensor.format == WeightFormat::F32 { copy::<4> } else { copy::<2> };
    tensor.rearranged(vec![shape[1] / step, shape[0]], copy(tensor.bytes(), shape, first, step))
}

/// Returns some rows of a matrix in MXFP4 as blocks of GGUF. There a block starts with its scale, and byte i
/// holds the weights i and i + 16 instead of 2i and 2i + 1.
fn repacked([codes, scales]: [&StoredTensor; 2], first: usize, step: usize) -> StoredTensor {
    let (rows, blocks) = (scales.shape[0] / step, scales.shape[1]);
    let mut bytes = Vec::with_capacity(rows * blocks * (1 + CODE_BYTES));
    let all =
        codes.bytes().as_chunks::<CODE_BYTES>().0.chunks(blocks).zip(scales.bytes().chunks(blocks));
    for (codes, scale) in
        all.skip(first).step_by(step).flat_map(|(codes, scales)| codes.iter().zip(scales))
    {
        let mut block = [*scale; 1 + CODE_BYTES];
        for (pair, (low, high)) in
            block[1..].as_chunks_mut().0.iter_mut().zip(codes.iter().zip(&codes[8..]))
        {
            *pair = [low & 15 | high << 4, low >> 4 | high & 240];
        }
        bytes.extend(block);
    }
    codes.rearranged(vec![rows, 2 * CODE_BYTES * blocks], bytes)
}
