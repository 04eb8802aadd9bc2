//! Extended attention, per-layer embeddings and the soft cap on the CPU.

use super::{CpuLayers, norm_weight, part_mut, shaped};
use crate::transformer::{
    costs::{HEAVY, LIGHT},
    extended::{Channels, ExtendedActivations, ExtendedLayers},
    layers::{Columns, Layers},
    micro_batch::MicroBatch,
};
use matrixai_kernels::{
    Stopped,
    exact::{Floats, Matrix, MatrixMut},
};
use matrixai_model::plan::{ExtendedAttention, ExtendedMixer, LayerEnding, SharedKeys};
use std::mem::take;

impl ExtendedLayers<Floats> for CpuLayers<'_> {
    fn embed_per_layer(
        &mut self,
        ids: &[u32],
        x: &Floats,
        channels: &mut Channels,
    ) -> Result<(), Stopped> {
        let (Some(per_layer), store) = (self.plan.per_layer, self.store) else { return Ok(()) };
        let (pitch, factors) = (per_layer.projection.outputs, norm_weight(store, &per_layer.norm));
        let mut all = Floats::zeros(ids.len() * pitch);
        self.project(&[per_layer.projection], x, (&mut all, Columns::all(pitch)))?;
        self.scope.rows([MatrixMut::new(&mut all, pitch)], HEAVY, &|simd, row, [projected]| {
            let mut found = vec![0.0; pitch];
            store.copy_row(simd, per_layer.table, ids[row] as usize, &mut found);
            per_layer.combine(simd, projected, &mut found, &factors);
        })?;
        let width = factors.len();
        for (layer, channel) in channels.values[per_layer.first_channel..].iter_mut().enumerate() {
            for (to, row) in channel.chunks_exact_mut(width).zip(all.chunks_exact(pitch)) {
                to.copy_from_slice(&row[layer * width..][..width]);
            }
        }
        Ok(())
    }

    fn mix(
        &mut self,
        (mixer, layer, micro_batch): (&ExtendedMixer, usize, &MicroBatch),
        projected: &Floats,
        saved: (&mut ExtendedActivations, &mut Channels),
        out: &mut Floats,
    ) -> Result<(), Stopped> {
        let projected = Matrix::new(projected, projected.len() / micro_batch.rows());
        match mixer {
            ExtendedMixer::Attention(of) => {
                self.attend_extended((of, layer, micro_batch), projected, saved, out)
            }
            ExtendedMixer::DeltaNet(of) => self.delta_net((of, layer, micro_batch), projected, out),
        }
    }

    fn mix_backward(
        &mut self,
        (mixer, layer, micro_batch): (&ExtendedMixer, usize, &MicroBatch),
        ([projected, out], g): ([&Floats; 2], &mut Floats),
        saved: (&ExtendedActivations, &mut Channels),
        to: &mut Floats,
    ) -> Result<(), Stopped> {
        let pitch = projected.len() / micro_batch.rows();
        to.fit(projected.len()).fill(0.0);
        let (projected, to) = (Matrix::new(projected, pitch), MatrixMut::new(to, pitch));
        match mixer {
            ExtendedMixer::Attention(of) => self.attend_extended_backward(
                (of, layer, micro_batch),
                (projected, out, g),
                saved,
                to,
            ),
            ExtendedMixer::DeltaNet(of) => {
                self.delta_net_backward((of, micro_batch), (projected, g), to)
            }
        }
    }

    fn end_layer(
        &mut self,
        ending: &LayerEnding,
        x: &mut Floats,
        (saved, channels): (&mut ExtendedActivations, &Channels),
    ) -> Result<(), Stopped> {
        if let Some(of) = ending.embedding {
            let (width, embedded) = (self.plan.width(), of.gate.outputs);
            let (rows, [mut mixed, mut side]) = (x.len() / width, take(&mut self.scratch.extended));
            let joined = saved.joined.fit(rows * 2 * embedded).chunks_exact_mut(2 * embedded);
            for (to, own) in joined.zip(channels.values[of.channel].chunks_exact(embedded)) {
                to[embedded..].copy_from_slice(own);
            }
            self.project(
                &[of.gate],
                x,
                (&mut saved.joined, Columns { pitch: 2 * embedded, range: 0..embedded }),
            )?;
            mixed.fit(rows * embedded);
            self.activate(self.plan.activation(), (&saved.joined, 2 * embedded), &mut mixed)?;
            side.fit(x.len());
            self.project(&[of.projection], &mixed, (&mut side, Columns::all(width)))?;
            self.norm_in_place(&of.norm, (&mut side, Columns::all(width)), &mut saved.norms[0])?;
            self.add(&side, x)?;
            self.scratch.extended = [mixed, side];
        }
        self.scale_by_layer(ending, x);
        Ok(())
    }

    fn end_layer_backward(
        &mut self,
        (ending, ends): (&LayerEnding, &[usize]),
        g: &mut Floats,
        saved: &mut ExtendedActivations,
    ) -> Result<(), Stopped> {
        self.scale_by_layer(ending, g);
        let Some(of) = ending.embedding else { return Ok(()) };
        let (width, embedded) = (self.plan.width(), of.gate.outputs);
        let (rows, [mut mixed, mut side]) = (g.len() / width, take(&mut self.scratch.extended));
        self.copy(g, &mut side);
        self.norm_in_place_backward(
            &of.norm,
            &saved.norms[0],
            (&mut side, Columns::all(width)),
            ends,
        )?;
        self.through_weights(
            &of.projection,
            Matrix::new(&side, width),
            (shaped(&mut mixed, rows, embedded), false),
        )?;
        self.activate_backward(self.plan.activation(), (&mut saved.joined, 2 * embedded), &mixed)?;
        let of_gate = Matrix::new(&saved.joined, 2 * embedded).part(0..rows, 0..embedded);
        self.through_weights(&of.gate, of_gate, (MatrixMut::new(&mut side, width), false))?;
        self.add(&side, g)?;
        self.scratch.extended = [mixed, side];
        Ok(())
    }

    fn cap_logits(
        &mut self,
        cap: f32,
        (logits, columns): (&mut Floats, Columns),
    ) -> Result<(), Stopped> {
        self.scope.rows([part_mut(logits, columns)], HEAVY, &|simd, _, [logits]| {
            simd.soft_cap(logits, cap)
        })
    }
}

impl CpuLayers<'_> {
    fn scale_by_layer(&self, ending: &LayerEnding, x: &mut [f32]) {
        if let Some(id) = ending.scalar {
            self.scope.instructions().scale(x, self.store.values(id)[0]);
        }
    }

    fn attend_extended(
        &mut self,
        (of, layer, micro_batch): (&ExtendedAttention, usize, &MicroBatch),
        projected: Matrix<'_>,
        (saved, channels): (&mut ExtendedActivations, &mut Channels),
        out: &mut Floats,
    ) -> Result<(), Stopped> {
        let (pitch, [queries, keys, values]) = (of.arranged_width(), of.columns());
        let shared = of
            .read_channel()
            .map(|channel| Matrix::new(&channels.values[channel], pitch - queries.end));
        self.scope.rows(
            [shaped(&mut saved.joined, projected.rows(), pitch)],
            LIGHT,
            &|_, row, [to]| {
                of.arrange(projected.row(row), shared.map_or(&[], |shared| shared.row(row)), to);
            },
        )?;
        for ((norm, range), normalised) in
            of.norms.iter().zip([queries.clone(), keys]).zip(&mut saved.norms)
        {
            let Some(norm) = norm else { continue };
            self.norm_in_place(norm, (&mut saved.joined, Columns { pitch, range }), normalised)?;
        }
        if let Some(epsilon) = of.value_epsilon {
            let (ones, values) =
                (vec![1.0; of.shape.head_width as usize], Columns { pitch, range: values });
            self.norm_heads(
                (&ones, epsilon),
                part_mut(&mut saved.joined, values),
                &mut saved.norms[2],
            )?;
        }
        let attention = self.attention.of_layer(layer);
        attention.rotate(
            &mut self.scope,
            micro_batch,
            &mut saved.joined,
            (1.0, of.read_channel().is_none()),
        )?;
        if let Some(SharedKeys::Writes(channel)) = of.shared {
            let rows = channels.values[channel].chunks_exact_mut(pitch - queries.end);
            rows.zip(saved.joined.chunks_exact(pitch))
                .for_each(|(to, row)| to.copy_from_slice(&row[queries.end..]));
        }
        let kv_cache = self.kv_cache.as_mut().map(|all| all.block(layer));
        attention.forward(
            &mut self.scope,
            micro_batch,
            &saved.joined,
            kv_cache,
            MatrixMut::new(out, queries.end),
        )?;
        if !of.has_gate {
            return Ok(());
        }
        self.copy(out, &mut saved.ungated);
        self.scope.rows([MatrixMut::new(out, queries.end)], HEAVY, &|simd, row, [out]| {
            of.gates().for_each(|[head, gate]| {
                simd.sigmoid_gate(&mut out[head], &projected.row(row)[gate])
            });
        })
    }

    /// Adds the gradient of the projections to the zeros in `to`.
    fn attend_extended_backward(
        &mut self,
        (of, layer, micro_batch): (&ExtendedAttention, usize, &MicroBatch),
        (projected, out, g): (Matrix<'_>, &Floats, &mut Floats),
        (saved, channels): (&ExtendedActivations, &mut Channels),
        mut to: MatrixMut<'_>,
    ) -> Result<(), Stopped> {
        let (pitch, [queries, keys, values]) = (of.arranged_width(), of.columns());
        let out = if of.has_gate { &saved.ungated } else { out };
        if of.has_gate {
            let rows = [
                MatrixMut::new(g, queries.end),
                to.part(0..projected.rows(), 0..projected.columns()),
            ];
            self.scope.rows(rows, HEAVY, &|simd, row, [g, to]| {
                for [head, gate] in of.gates() {
                    let x = &out[row * queries.end..][head.clone()];
                    simd.sigmoid_gate_backward(
                        &mut g[head],
                        x,
                        &projected.row(row)[gate.clone()],
                        &mut to[gate],
                    );
                }
            })?;
        }
        let (mut arranged, simd) = (take(&mut self.scratch.extended[0]), self.scope.instructions());
        let attention = self.attention.of_layer(layer);
        attention.backward(
            &mut self.scope,
            micro_batch,
            [&saved.joined, out, g],
            arranged.fit(saved.joined.len()),
        )?;
        // The layers that read shared keys and values come first in the backward pass, and collect their
        // gradient for the layer that has computed them.
        if let Some(shared @ (SharedKeys::Reads(channel) | SharedKeys::Writes(channel))) = of.shared
        {
            let collected = channels.gradients[channel].chunks_exact_mut(pitch - queries.end);
            for (row, collected) in arranged.chunks_exact_mut(pitch).zip(collected) {
                match shared {
                    SharedKeys::Reads(_) => simd.add(collected, &row[queries.end..]),
                    SharedKeys::Writes(_) => simd.add(&mut row[queries.end..], collected),
                }
            }
        }
        attention.rotate(
            &mut self.scope,
            micro_batch,
            &mut arranged,
            (-1.0, of.read_channel().is_none()),
        )?;
        for ((norm, range), normalised) in of.norms.iter().zip([queries, keys]).zip(&saved.norms) {
            let Some(norm) = norm else { continue };
            self.norm_in_place_backward(
                norm,
                normalised,
                (&mut arranged, Columns { pitch, range }),
                &micro_batch.ends,
            )?;
        }
        if of.value_epsilon.is_some() {
            let (ones, values) =
                (vec![1.0; of.shape.head_width as usize], Columns { pitch, range: values });
            self.norm_heads_backward(&ones, &saved.norms[2], part_mut(&mut arranged, values))?;
        }
        self.scope.rows([to], LIGHT, &|simd, row, [to]| {
            for (columns, first) in of.sources() {
                simd.add(&mut to[first..][..columns.len()], &arranged[row * pitch..][columns]);
            }
        })?;
        self.scratch.extended[0] = arranged;
        Ok(())
    }
}
