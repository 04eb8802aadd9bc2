//! A model's trainable parameters on the device, and the launches of their optimiser
//! (`cuda/exact/optimiser.cuh`).

use super::arrays::{DeviceArray, dimension};
use super::launch_list::THREADS;
use super::rows::half_warps;
use super::stream::GpuStream;
use crate::exact::{AdamStep, PIECE};

/// The trainable parameters with everything that AdamW and the integer gradients keep for them.
#[derive(Debug)]
pub struct DeviceParameters {
    pub weights: DeviceArray,
    /// The accumulated gradients, which are all +0 between steps.
    pub gradients: DeviceArray,
    pub moments: [DeviceArray; 2],
    /// The sum of the integer gradients.
    pub sums: DeviceArray<i32>,
    /// The floor and the level of each tensor (protocol.md §2.10).
    pub levels: DeviceArray,
    /// The digest of each tensor's last rounded gradient.
    pub digests: DeviceArray<u32>,
    /// One word, which is non-zero if the last step has left a weight that is not finite.
    pub diverged: DeviceArray<u32>,
    /// Four words for each piece, and three for each tensor.
    pieces: DeviceArray<u32>,
    tensors: DeviceArray<u32>,
    /// The sums of all pieces and all tensors, followed by the clipping factor.
    pub(super) reductions: DeviceArray,
}

/// The constants for rounding one example's gradient. They are those of
/// [`crate::exact::Rounding`], and the number of examples in the batch.
#[derive(Debug, Clone, Copy)]
#[repr(C)]
pub struct ExampleDither {
    pub batch: u32,
    pub limit: u32,
    pub dither: u32,
    pub key: u32,
    pub first: u32,
}

#[derive(Clone, Copy)]
#[repr(u32)]
enum Reduction {
    Squares,
    SecondMoments,
    RelativeSquares,
}

#[derive(Clone, Copy)]
#[repr(C)]
struct ParametersArgument {
    addresses: [u64; 10],
    pieces: u32,
    tensors: u32,
}

impl DeviceParameters {
    fn argument(&self) -> ParametersArgument {
        let Self { weights, gradients, moments: [first, second], sums, levels, reductions, .. } =
            self;
        let (pieces, tensors) = (self.pieces.len() / 4, self.tensors.len() / 3);
        let lengths = [gradients.len(), first.len(), second.len(), sums.len()];
        assert!(
            lengths == [weights.len(); 4] && levels.len() == 2 * tensors,
            "the lengths are kept"
        );
        let addresses = [
            weights.address(),
            gradients.address(),
            first.address(),
            second.address(),
            sums.address(),
            self.pieces.address(),
            self.tensors.address(),
            levels.address(),
            reductions.address(),
            reductions.address() + 4 * pieces as u64,
        ];
        ParametersArgument { addresses, pieces: dimension(pieces), tensors: dimension(tensors) }
    }

    /// Returns the grid that has a block for each piece.
    const fn grid(&self) -> [usize; 3] {
        [self.pieces.len() / 4, 1, 1]
    }
}

impl GpuStream {
    /// Creates the parameters of consecutive tensors with these lengths. All values are zero.
    #[must_use]
    pub fn parameters(&self, lengths: impl IntoIterator<Item = usize>) -> DeviceParameters {
        let (mut pieces, mut tensors, mut total) = (Vec::new(), Vec::new(), 0);
        for (tensor, length) in lengths.into_iter().enumerate() {
            let [first, count] = [pieces.len() / 4, length.div_ceil(PIECE)].map(dimension);
            tensors.extend([first, count, (length as f32).to_bits()]);
            for start in (total..total + length).step_by(PIECE) {
                let (size, start) = (PIECE.min(total + length - start), start as u64);
                pieces.extend([
                    start as u32,
                    (start >> 32) as u32,
                    dimension(size),
                    dimension(tensor),
                ]);
            }
            total += length;
        }
        let count = tensors.len() / 3;
        DeviceParameters {
            weights: self.zeros(total),
            gradients: self.zeros(total),
            moments: [total; 2].map(|length| self.zeros(length)),
            sums: self.zeros(total),
            levels: self.zeros(2 * count),
            digests: self.zeros(count),
            diverged: self.zeros(1),
            reductions: self.zeros(pieces.len() / 4 + count + 1),
            pieces: self.array(&pieces),
            tensors: self.array(&tensors),
        }
    }

    /// Takes one AdamW step and resets the gradients. If `clip_norm` is given, the factor that
    /// clips the gradient to it replaces the step's own.
    pub fn adamw(&self, parameters: &DeviceParameters, step: &AdamStep, clip_norm: Option<f32>) {
        let (argument, reductions) = (parameters.argument(), &parameters.reductions);
        let factor = clip_norm.map_or(0, |limit| {
            let factor = reductions.slice(reductions.len() - 1..reductions.len(), 1).address;
            self.reduce(&argument, Reduction::Squares);
            self.launch("exact_clip", [1; 3], &[&argument, &limit, &factor]);
            factor
        });
        self.fill(&parameters.diverged, 0);
        let diverged = parameters.diverged.matrix(1).list(1);
        self.launch("exact_adamw", parameters.grid(), &[&argument, step, &factor, &diverged]);
    }

    /// Adds one example's rounded gradient to the sums, resets the gradients and sets the digests.
    pub fn round_gradients(&self, parameters: &DeviceParameters, dither: ExampleDither) {
        let argument = parameters.argument();
        self.fill(&parameters.digests, 0);
        let digests = parameters.digests.matrix(1).list(argument.tensors as usize);
        self.launch("exact_round", parameters.grid(), &[&argument, &dither, &digests]);
    }

    /// Works like [`GpuStream::adamw`], but takes the gradient from the sums, which must hold the
    /// total of a batch of `examples`. The sums are reset, and the levels updated.
    pub fn apply_total(
        &self,
        (parameters, examples): (&DeviceParameters, u32),
        step: &AdamStep,
        clip_norm: Option<f32>,
    ) {
        let argument = parameters.argument();
        self.launch("exact_scale_total", parameters.grid(), &[&argument, &examples]);
        self.adamw(parameters, step, clip_norm);
        self.reduce(&argument, Reduction::SecondMoments);
        self.reduce(&argument, Reduction::RelativeSquares);
    }

    fn reduce(&self, argument: &ParametersArgument, reduction: Reduction) {
        let blocks = (argument.tensors as usize).div_ceil(THREADS);
        self.launch(
            "exact_piece_sums",
            half_warps(argument.pieces as usize),
            &[argument, &reduction],
        );
        self.launch("exact_tensor_sums", [blocks, 1, 1], &[argument, &reduction]);
    }
}
