//! A mixture of experts on one band of rows. Each expert is a unit of its own, so that the referee needs
//! the weights of only one of them.

use super::{
    decoder::{Decoder, whole},
    question::engine_failure,
};
use crate::{
    trace::{Computed, OrFailed as _, Tracer, exactly},
    value::{Bytes, Value, encoded, exact_bytes, floats, numbers},
};
use matrixai_inference::units::{self, ExpertRoute};
use matrixai_kernels::exact::InstructionSet;
use matrixai_model::plan::{Mixture, TensorId};

/// Returns the band after the sublayer with this index, and the mixture's output.
pub(super) fn compute(
    t: &mut Tracer<'_>,
    decoder: &Decoder<'_>,
    (index, mixture): (usize, &Mixture),
    x: &Value,
) -> Computed<Vec<Value>> {
    let plan = decoder.plan;
    let inputs = |ids: &[TensorId], more: &[&Value]| -> Computed<Vec<Value>> {
        ids.iter()
            .map(|id| decoder.value((*id, 0)))
            .chain(more.iter().map(|value| Ok((*value).clone())))
            .collect()
    };
    let stored = |ids: &[TensorId], bytes: &[Bytes]| decoder.stored(&whole(ids.into()), bytes);
    let ids = [plan.sublayers[index].norm.weight, mixture.router];
    let routed =
        t.unit(format_args!("the routing"), (&inputs(&ids, &[x])?, 0), &|host, bytes| {
            let routed = units::route(
                &mut host.scope(),
                (plan, stored(&ids, bytes)),
                index,
                &floats(&bytes[2]),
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
        let ops = (6 * routes.len() * plan.tensors[ids[0]].range.len()) as u64;
        let (name, inputs) =
            (format_args!("expert {}", routes[0].expert), inputs(ids, &[&normed, &sums])?);
        [sums] = exactly(t.unit(name, (&inputs, ops), &|host, bytes| {
            let matrices: Vec<_> =
                stored(ids, bytes).into_iter().map(|(_, matrix)| matrix).collect();
            let (matrices, mut sums) = (matrices.first_chunk().or_failed()?, floats(&bytes[4]));
            units::add_expert(
                &mut host.scope(),
                (plan, matrices),
                (&floats(&bytes[3]), routes),
                &mut sums,
            )
            .map_err(engine_failure)?;
            Ok(vec![exact_bytes(&sums)])
        })?)?;
    }
    let hidden = t.map(format_args!("the residual connection"), &[x, &sums], &|bytes| {
        let mut hidden = floats(&bytes[0]);
        InstructionSet::fastest().add(&mut hidden, &floats(&bytes[1]));
        Ok(exact_bytes(&hidden))
    })?;
    Ok(vec![hidden, sums])
}
