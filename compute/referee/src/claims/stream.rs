//! The values that pass from one sublayer to the next, in bands of rows.

use crate::{
    trace::{Computed, OrFailed as _},
    value::{Value, canonical_bytes, exact_bytes},
};
use std::ops::Range;

/// The residual stream and the channels of a sequence, or their gradients.
#[derive(Clone)]
pub(super) struct Stream {
    pub(super) residual: Vec<Value>,
    pub(super) channels: Vec<Vec<Value>>,
}

/// The computation that a claim repeats. The two multiply quantised weights differently, and only training
/// ignores the sign of a zero.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Arithmetic {
    Inference,
    Training,
}

impl Arithmetic {
    pub(super) fn encode(self, values: &[f32]) -> Vec<u8> {
        if self == Self::Training { canonical_bytes(values) } else { exact_bytes(values) }
    }
}

impl Stream {
    /// Returns some bands of the residual stream, followed by the same bands of a channel if one is given.
    pub(super) fn part(
        &self,
        bands: &Range<usize>,
        channel: Option<usize>,
    ) -> Computed<Vec<Value>> {
        let parts =
            [&self.residual].into_iter().chain(channel.map(|channel| &self.channels[channel]));
        let parts: Option<Vec<_>> = parts.map(|all| all.get(bands.clone())).collect();
        Ok(parts.or_failed()?.concat())
    }

    /// Replaces the values that [`Stream::part`] returns.
    pub(super) fn replace(
        &mut self,
        bands: &Range<usize>,
        channel: Option<usize>,
        values: &[Value],
    ) -> Computed<()> {
        let (residual, carried) = values.split_at_checked(bands.len()).or_failed()?;
        (carried.len() == channel.map_or(0, |_| bands.len())).then_some(()).or_failed()?;
        self.residual[bands.clone()].clone_from_slice(residual);
        channel
            .into_iter()
            .for_each(|channel| self.channels[channel][bands.clone()].clone_from_slice(carried));
        Ok(())
    }
}
