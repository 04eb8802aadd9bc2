//! A mixture of experts on one band of rows. Each expert is a unit of its own, so that the referee needs
//! the weights of only one of them.

use super::{
    decoder::{Decoder, whole},
    question::engine_failure,
    sublayer::sublayer_unit,
};
use crate::{
    trace::{Computed, OrFailed as _, Tracer, exactly},
    value::{Bytes, Value, encoded, exact_bytes, floats, numbers},
};
use matrixai_inference::units::{self, ExpertRoute};
use matrixai_kernels::exact::InstructionSet;
use matrixai_model::plan::{Mixture, TensorId};

/// Returns a band's residual stream and any channel after the sublayer with this index, and the mixture's output.
pub(super) fn compute(
    t: &mut Tracer<'_>,
    decoder: &Decoder<'_>,
    (index, mixture): (usize, &Mixture),
    band: &[Value],
) -> Computed<Vec<Value>> {
    let (plan, x) = (decoder.plan, &band[0]);
    let inputs = |ids: &[TensorId], more: &[&Value]| -> Computed<Vec<Value>> {
        ids.iter()
            .map(|id| decoder.value((*id, 0)))
            .chain(more.iter().map(|value| Ok((*value).clone())))
            .collect()
    };
    let stored = |ids: &[TensorId], bytes: &[Bytes]| decoder.stored(&whole(ids.into()), bytes);
    let ids = Vec::from_iter(
        [plan.sublayers[index].norm.weight].into_iter().chain(mixture.router_tensors()),
    );
    let routed =
        t.unit(format_args!("the routing"), (&inputs(&ids, &[x])?, 0), &|host, bytes| {
            let routed = units::route(
                &mut host.scope(),
                (plan, stored(&ids, bytes)),
                index,
                &floats(&bytes[ids.len()]),
            );
            let (normed, routes) = routed.map_err(engine_failure)?;
            let places: Vec<u32> =
                routes.iter().flat_map(|route| [route.expert, route.row]).collect();
            let shares: Vec<f32> = routes.iter().map(|route| route.share).collect();
            Ok(vec![exact_bytes(&normed), encoded(&places, u32::to_le_bytes), exact_bytes(&shares)])
        })?;
    let [normed, places, shares] = exactly(routed)?;
    let (places, shares) =
        (numbers(t.read(&places)?, u32::from_le_bytes), floats(t.read(&shares)?));
    let routes = places
        .as_chunks()
        .0
        .iter()
        .zip(shares)
        .map(|(&[expert, row], share)| ExpertRoute { expert, row, share });
    let (routes, mut sums) = (routes.collect::<Vec<_>>(), t.zeros(x.len())?);
    for routes in routes.chunk_by(|a, b| a.expert == b.expert) {
        let ids = mixture.experts.get(routes[0].expert as usize).or_failed()?;
        let ops = (6 * routes.len() * plan.width() * plan.decoder.inner as usize) as u64;
        let (name, inputs) =
            (format_args!("expert {}", routes[0].expert), inputs(ids, &[&normed, &sums])?);
        [sums] = exactly(t.unit(name, (&inputs, ops), &|host, bytes| {
            let matrices: Vec<_> =
                stored(ids, bytes).into_iter().map(|(_, matrix)| matrix).collect();
            let (matrices, mut sums) = (&matrices[..], floats(&bytes[ids.len() + 1]));
            units::add_expert(
                &mut host.scope(),
                (plan, matrices),
                (&floats(&bytes[ids.len()]), routes),
                &mut sums,
            )
            .map_err(engine_failure)?;
            Ok(vec![exact_bytes(&sums)])
        })?)?;
    }
    if plan.decoder.has_extended_layers() {
        return sublayer_unit(
            t,
            format_args!("the rest of the sublayer"),
            (decoder, index),
            (band, Some(&sums)),
            true,
        );
    }
    let hidden = t.map(format_args!("the residual connection"), &[x, &sums], &|bytes| {
        let mut hidden = floats(&bytes[0]);
        InstructionSet::fastest().add(&mut hidden, &floats(&bytes[1]));
        Ok(exact_bytes(&hidden))
    })?;
    Ok(vec![hidden, sums])
}
