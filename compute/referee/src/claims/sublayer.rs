//! One sublayer of an answer as a unit.

use super::{
    decoder::{Decoder, whole},
    question::engine_failure,
    stream::Arithmetic,
};
use crate::{
    trace::{Computed, Tracer},
    value::{Value, exact_bytes, floats},
};
use matrixai_inference::units::{self, SublayerInput};
use std::fmt::Arguments;

/// Runs a sublayer on a [`super::stream::Stream::part`], given the output of its experts if it is a mixture. Returns that part
/// after the sublayer, and with `returns_update` the sublayer's own output.
pub(super) fn sublayer_unit(
    t: &mut Tracer<'_>,
    name: Arguments<'_>,
    (decoder, index): (&Decoder<'_>, usize),
    (x, routed): (&[Value], Option<&Value>),
    returns_update: bool,
) -> Computed<Vec<Value>> {
    let sublayer = &decoder.plan.sublayers[index];
    let (tiles, bands) = (
        whole(sublayer.unrouted_tensors().collect()),
        x.len() / (1 + usize::from(sublayer.channel().is_some())),
    );
    let mut inputs: Vec<Value> =
        tiles.iter().map(|tile| decoder.value(*tile)).collect::<Computed<_>>()?;
    inputs.extend(x.iter().chain(routed).cloned());
    t.unit(name, (&inputs, decoder.ops(index, &x[..bands])), &|host, bytes| {
        let (own, routed) = bytes[tiles.len()..].split_at(x.len());
        let ([residual, channel], routed) =
            (&Decoder::joined(own, bands), &routed.first().map_or_else(Vec::new, floats));
        let (model, input) = (
            (decoder.plan, decoder.stored(&tiles, bytes)),
            SublayerInput { residual, channel, routed },
        );
        let [residual, channel, update] =
            units::sublayer(&mut host.scope(), model, index, input).map_err(engine_failure)?;
        let outputs = decoder.banded(index, [&residual, &channel], Arithmetic::Inference);
        Ok(outputs.into_iter().chain(returns_update.then(|| exact_bytes(&update))).collect())
    })
}
