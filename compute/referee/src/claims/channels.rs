//! The channels that extended decoders have beside the residual stream. Each is a value of its own, so that a
//! unit's evidence holds only the one that its sublayer uses.

use super::{
    decoder::{Bands, Decoder, whole},
    question::engine_failure,
    stream::{Arithmetic, Stream},
    tensors::table_rows,
};
use crate::{
    host::Host,
    trace::{Computed, OrFailed as _, Tracer},
    value::{Bytes, Value, exact_bytes, floats, joined_floats, ranges},
};
use matrixai_inference::units;
use matrixai_kernels::exact::InstructionSet;
use matrixai_language::transformer::units::{BAND_ROWS, PartialModel};
use matrixai_model::{plan::PerLayerEmbedding, weights::StoredTensor};
use std::{collections::BTreeMap, ops::Range};

impl Decoder<'_> {
    /// Joins the contents of a [`Stream::part`] that has this many bands into the residual stream and the channel.
    pub(super) fn joined(bytes: &[Bytes], bands: usize) -> [Vec<f32>; 2] {
        [joined_floats(&bytes[..bands]), joined_floats(&bytes[bands..])]
    }

    /// Reverses [`Decoder::joined`] for a sublayer.
    pub(super) fn banded(
        &self,
        index: usize,
        [residual, carried]: [&[f32]; 2],
        arithmetic: Arithmetic,
    ) -> Vec<Vec<u8>> {
        let width =
            self.plan.sublayers[index].channel().map_or(1, |channel| self.plan.channels[channel]);
        let bands =
            residual.chunks(BAND_ROWS * self.plan.width()).chain(carried.chunks(BAND_ROWS * width));
        bands.map(|band| arithmetic.encode(band)).collect()
    }

    /// Adds channels of zeros to a residual stream.
    pub(super) fn with_zeros(&self, residual: Bands) -> Stream {
        let zeros = |width: &usize| {
            residual
                .iter()
                .map(|band| Value::zeros(band.len() / self.plan.width() * width))
                .collect()
        };
        let mut of_width: BTreeMap<usize, Bands> = BTreeMap::new();
        let channels = self
            .plan
            .channels
            .iter()
            .map(|width| of_width.entry(*width).or_insert_with(|| zeros(width)).clone());
        Stream { channels: channels.collect(), residual }
    }

    /// Returns the input of the first layer.
    pub(super) fn begin(
        &self,
        t: &mut Tracer<'_>,
        ids: &[u32],
        arithmetic: Arithmetic,
    ) -> Computed<Stream> {
        let mut stream = self.with_zeros(self.embed(t, ids)?);
        let Some(per_layer) = &self.plan.per_layer else { return Ok(stream) };
        for (band, (ids, x)) in ids.chunks(BAND_ROWS).zip(&stream.residual).enumerate() {
            let name = format_args!("the per-layer embeddings from token {}", band * BAND_ROWS);
            let layers =
                t.group(name, &|t| self.embed_per_layer(t, per_layer, (ids, x), arithmetic))?;
            stream.channels[per_layer.first_channel..]
                .iter_mut()
                .zip(layers)
                .for_each(|(channel, own)| channel[band] = own);
        }
        Ok(stream)
    }

    /// Returns each layer's embeddings of one band.
    fn embed_per_layer(
        &self,
        t: &mut Tracer<'_>,
        per_layer: &PerLayerEmbedding,
        (ids, x): (&[u32], &Value),
        arithmetic: Arithmetic,
    ) -> Computed<Vec<Value>> {
        let (rows, pitch) = (table_rows(per_layer, self.limits), per_layer.projection.outputs);
        let tiles = whole(vec![per_layer.projection.weight, per_layer.norm.weight]);
        let (by_tile, mut inputs) = (
            Self::by_tile(ids, rows),
            vec![self.value(tiles[0])?, self.value(tiles[1])?, x.clone()],
        );
        for (tile, positions) in &by_tile {
            let name = format_args!("the lookup in tile {tile} of the per-layer table");
            inputs.push(t.map(name, &[&self.value((per_layer.table, *tile))?], &|bytes| {
                let (stored, mut found) = (
                    self.stored(&[(per_layer.table, *tile)], bytes),
                    vec![0.0; positions.len() * pitch],
                );
                for (position, row) in positions.iter().zip(found.chunks_mut(pitch)) {
                    InstructionSet::fastest().widen(
                        &stored[0].1.matrix(),
                        ids[*position] as usize % rows,
                        0,
                        row,
                    );
                }
                Ok(exact_bytes(&found))
            })?);
        }
        let run = |host: &mut Host<'_>, bytes: &[Bytes]| {
            let (mut tensors, x, mut found) =
                (self.stored(&tiles, bytes), floats(&bytes[2]), vec![0.0; ids.len() * pitch]);
            for (position, row) in
                by_tile.values().flatten().zip(joined_floats(&bytes[3..]).chunks(pitch))
            {
                found[position * pitch..][..pitch].copy_from_slice(row);
            }
            let layers = if arithmetic == Arithmetic::Training {
                let table = StoredTensor::of_floats(String::new(), vec![ids.len(), pitch]);
                tensors.push((per_layer.table, table.with_values(&found)));
                PartialModel::new(self.plan, tensors, &[], Vec::new())
                    .embed_per_layer(host.scope(), &x)?
            } else {
                let all =
                    units::embed_per_layer(&mut host.scope(), (self.plan, tensors), [&x, &found])
                        .map_err(engine_failure)?;
                let layer = |columns: Range<usize>| {
                    all.chunks(pitch).flat_map(|row| &row[columns.clone()]).copied().collect()
                };
                ranges(pitch, self.plan.channels[per_layer.first_channel])
                    .into_iter()
                    .map(layer)
                    .collect()
            };
            Ok(layers.iter().map(|layer| arithmetic.encode(layer)).collect())
        };
        t.unit(format_args!("the projection of the embeddings"), (&inputs, 0), &run)
    }

    /// Divides the bands of rows that another stage has sent into the residual stream and the channels.
    pub(super) fn split(&self, t: &mut Tracer<'_>, bands: Bands) -> Computed<Stream> {
        if self.plan.channels.is_empty() {
            return Ok(Stream { residual: bands, channels: Vec::new() });
        }
        let mut parts = vec![Bands::new(); 1 + self.plan.channels.len()];
        for (band, rows) in bands.iter().enumerate() {
            let name = format_args!("the channels from token {}", band * BAND_ROWS);
            let values = t.unit(name, (std::slice::from_ref(rows), 0), &|_, bytes| {
                Ok(self
                    .plan
                    .stream()
                    .split(&floats(&bytes[0]))
                    .iter()
                    .map(|part| exact_bytes(part))
                    .collect())
            })?;
            parts.iter_mut().zip(values).for_each(|(part, value)| part.push(value));
        }
        Ok(Stream { residual: parts.remove(0), channels: parts })
    }

    /// Reverses [`Decoder::split`].
    pub(super) fn join(
        &self,
        t: &mut Tracer<'_>,
        stream: &Stream,
        arithmetic: Arithmetic,
    ) -> Computed<Bands> {
        if self.plan.channels.is_empty() {
            return Ok(stream.residual.clone());
        }
        let rows = |band: usize| {
            let parts = [&stream.residual]
                .into_iter()
                .chain(&stream.channels)
                .map(|all| all.get(band).or_failed());
            let name = format_args!("the rows for another stage from token {}", band * BAND_ROWS);
            t.map(name, &parts.collect::<Computed<Vec<_>>>()?, &|bytes| {
                Ok(arithmetic
                    .encode(&self.plan.stream().join(&Vec::from_iter(bytes.iter().map(floats)))))
            })
        };
        (0..stream.residual.len()).map(rows).collect()
    }
}
