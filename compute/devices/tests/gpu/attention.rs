//! Attention and norms give the CPU's bits at the shapes where their kernels change course.

use crate::support::{assert_agreement, driver, mock_gpu};
use matrixai_kernels::{
    Stopped, Unthrottled,
    exact::{
        AttentionHead, HeadGradients, InstructionSet, Matrix, MatrixMut, PAGE_TOKENS, PageLayout,
        PagedAttention, ThreadContext, ThreadPool,
    },
    gpu::{
        MockCounts,
        exact::{
            AttentionScratch, BatchSequence, DeviceArray, DeviceAttention, DeviceBatch, DeviceNorm,
            GpuStream,
        },
    },
};
use matrixai_protocol::{Hash, philox::Draw, sha256};

const SCALE: f32 = 0.3;
/// The number of pages in the KV cache. Longer sequences use them repeatedly.
const PAGES: usize = 5;

#[derive(Debug, Clone, Copy)]
struct Layer {
    heads: usize,
    key_heads: usize,
    width: usize,
    window: usize,
    has_sinks: bool,
}

fn layer(heads: usize, key_heads: usize, width: usize, window: usize) -> Layer {
    Layer { heads, key_heads, width, window, has_sinks: false }
}

fn noise(count: usize, stream: u32) -> Vec<f32> {
    let mut draw = Draw::new(&[7; 32], stream);
    (0..count).map(|_| draw.next_u32().cast_signed() as f32 / 1e9).collect()
}

fn hash(values: &[f32]) -> Hash {
    assert!(values.iter().all(|value| value.is_finite()));
    sha256(&[&values.iter().flat_map(|value| value.to_le_bytes()).collect::<Vec<_>>()])
}

fn download(on: &GpuStream, array: &DeviceArray) -> Vec<f32> {
    let mut values = vec![0.0; array.len()];
    let downloaded = on.download([array.whole(&mut values)]);
    assert_eq!((on.failure(), downloaded), (None, Ok(())));
    values
}

fn on_cpu(mut work: impl FnMut(&mut ThreadContext<'_>) -> Result<(), Stopped> + Send) {
    let mut pool = ThreadPool::new(InstructionSet::fastest(), 1);
    pool.scope(&mut Unthrottled).each([&mut work].into_iter(), |on, work| work(on)).unwrap();
}

fn page_table(end: usize) -> Vec<usize> {
    (0..end.div_ceil(PAGE_TOKENS)).map(|page| (3 * page + 1) % PAGES).collect()
}

impl Layer {
    const fn columns(self) -> usize {
        (self.heads + 2 * self.key_heads) * self.width
    }

    fn sinks(self) -> Vec<f32> {
        // The extremes make the exponential overflow and underflow.
        let sinks = noise(self.heads, 2).into_iter().map(|sink| 3.0 * sink);
        let sinks = [1.5, 200.0, -200.0].into_iter().chain(sinks);
        sinks.take(if self.has_sinks { self.heads } else { 0 }).collect()
    }

    /// Returns the KV cache in the GPU's layout.
    fn cache(self) -> Vec<f32> {
        noise(PAGES * 2 * self.key_heads * PAGE_TOKENS * self.width, 1)
    }

    fn on_gpu<'a>(self, batch: &'a DeviceBatch, qkv: &'a DeviceArray) -> DeviceAttention<'a> {
        let Self { key_heads, width, window, .. } = self;
        let (qkv, cache, sinks) = (qkv.matrix(self.columns()), None, None);
        let (is_causal, scale) = (true, SCALE);
        DeviceAttention { batch, qkv, cache, key_heads, width, window, is_causal, scale, sinks }
    }

    /// Attends over the KV cache for sequences with these positions and numbers of rows.
    fn infer_on_gpu(self, on: &GpuStream, sequences: &[(usize, usize)]) -> Vec<f32> {
        let rows: usize = sequences.iter().map(|(_, rows)| rows).sum();
        let [qkv, cache, sinks] =
            [noise(rows * self.columns(), 0), self.cache(), self.sinks()].map(|all| on.array(&all));
        let (out, mut batch) = (on.zeros(rows * self.heads * self.width), DeviceBatch::default());
        let ends = sequences.iter().map(|(position, rows)| position + rows);
        let (tokens, pages) = (vec![0; rows], &page_table(ends.max().unwrap()));
        let sequence = |&(position, rows): &(usize, usize)| BatchSequence {
            tokens: &tokens[..rows],
            position,
            pages,
        };
        on.load_batch(sequences.iter().map(sequence), &mut batch);
        let attention = DeviceAttention {
            cache: Some(cache.matrix(cache.len() / PAGES)),
            sinks: self.has_sinks.then(|| sinks.matrix(1)),
            ..self.on_gpu(&batch, &qkv)
        };
        let mut scratch = AttentionScratch::default();
        on.attend(&attention, &mut scratch, out.matrix(self.heads * self.width));
        download(on, &out)
    }

    fn infer_on_cpu(self, sequences: &[(usize, usize)]) -> Vec<f32> {
        let Self { heads, key_heads, width, window, .. } = self;
        let (layout, cache, sinks) = (PageLayout { head_width: width }, self.cache(), self.sinks());
        let parts = cache.chunks(2 * PAGE_TOKENS * width).map(|part| {
            let (keys, values) = part.split_at(PAGE_TOKENS * width);
            let mut page = vec![0.0; layout.floats()];
            for (token, value) in values.chunks(width).enumerate() {
                let key: Vec<_> = keys[token..].iter().step_by(PAGE_TOKENS).copied().collect();
                layout.store(&mut page, token, &key, value);
            }
            page
        });
        let (parts, shared): (Vec<_>, _) = (parts.collect(), heads / key_heads);
        let rows: usize = sequences.iter().map(|(_, rows)| rows).sum();
        let qkv = noise(rows * self.columns(), 0);
        let (mut out, mut top) = (vec![0.0; rows * heads * width], 0);
        for &(position, rows) in sequences {
            for head in 0..key_heads {
                let table = page_table(position + rows).into_iter();
                let pages: Vec<_> = table.map(|page| &parts[page * key_heads + head][..]).collect();
                let own = || head * shared * width..(head + 1) * shared * width;
                let attention = PagedAttention {
                    layout,
                    queries: Matrix::new(&qkv, self.columns()).part(top..top + rows, own()),
                    position,
                    pages: &pages,
                    window,
                    scale: SCALE,
                    sinks: sinks.get(head * shared..).unwrap_or_default(),
                };
                on_cpu(|thread| {
                    let mut out = MatrixMut::new(&mut out, heads * width);
                    attention.forward(thread, out.part(top..top + rows, own()))
                });
            }
            top += rows;
        }
        out
    }

    fn check_inference(self, sequences: &[(usize, usize)]) {
        assert_agreement(&format!("{self:?}"), |device| {
            let out = match device.gpu() {
                Some(gpu) => self.infer_on_gpu(&gpu.stream(), sequences),
                None => self.infer_on_cpu(sequences),
            };
            hash(&out)
        });
    }

    /// Returns the output and the gradient of `qkv` for one sequence.
    fn train_on_gpu(self, on: &GpuStream, rows: usize) -> [Vec<f32>; 2] {
        let columns = self.heads * self.width;
        // The results start as noise, so that a total that is not overwritten shows.
        let [qkv, g, out, to] =
            [(self.columns(), 0), (columns, 1), (columns, 2), (self.columns(), 3)]
                .map(|(columns, stream)| on.array(&noise(rows * columns, stream)));
        let (mut batch, mut scratch) = (DeviceBatch::default(), AttentionScratch::default());
        let sequence = BatchSequence { tokens: &vec![0; rows], position: 0, pages: &[] };
        on.load_batch([sequence], &mut batch);
        let (attention, saved) = (self.on_gpu(&batch, &qkv), [&out, &g].map(|x| x.matrix(columns)));
        on.attend(&attention, &mut scratch, saved[0]);
        on.attend_backward(&attention, &mut scratch, saved, to.matrix(self.columns()));
        [out, to].map(|array| download(on, &array))
    }

    fn train_on_cpu(self, rows: usize) -> [Vec<f32>; 2] {
        let Self { heads, key_heads, width, window, .. } = self;
        let (qkv, g) = (noise(rows * self.columns(), 0), noise(rows * heads * width, 1));
        let (mut out, mut to) = (vec![0.0; g.len()], vec![0.0; qkv.len()]);
        let columns = |head: usize| head * width..(head + 1) * width;
        for head in 0..heads {
            let key_head = head / (heads / key_heads);
            let [queries, keys, values] = [head, heads + key_head, heads + key_heads + key_head]
                .map(|head| Matrix::new(&qkv, self.columns()).part(0..rows, columns(head)));
            let attention = AttentionHead { queries, keys, values, window, scale: SCALE };
            on_cpu(|thread| {
                let mut all = MatrixMut::new(&mut out, heads * width);
                attention.forward(thread, all.part(0..rows, columns(head)))?;
                let [out, g] = [&out, &g]
                    .map(|all| Matrix::new(all, heads * width).part(0..rows, columns(head)));
                let mut to = MatrixMut::new(&mut to, self.columns());
                let [mut queries, mut keys, mut values] =
                    [heads, key_heads, key_heads].map(|count| to.take_columns(count * width));
                let to = HeadGradients {
                    queries: queries.part(0..rows, columns(head)),
                    keys: keys.part(0..rows, columns(key_head)),
                    values: values.part(0..rows, columns(key_head)),
                };
                attention.backward(thread, out, g, to)
            });
        }
        [out, to]
    }
}

#[test]
fn agreement_of_heads_of_any_width_and_group_with_sinks() {
    let sequences = [(0, 1), (120, 17), (257, 1), (63, 1)];
    for (heads, key_heads, width) in [(8, 2, 128), (2, 2, 64), (16, 1, 12), (19, 1, 7), (2, 1, 512)]
    {
        Layer { has_sinks: true, ..layer(heads, key_heads, width, 0) }.check_inference(&sequences);
    }
    layer(3, 1, 134, 70).check_inference(&[(300, 1), (200, 66), (511, 1)]);
}

#[test]
fn agreement_over_contexts_that_span_pieces_of_the_softmax() {
    layer(2, 1, 4, 0).check_inference(&[(16_500, 1), (4_090, 17), (8_191, 1), (4_096, 1)]);
    // The windows start in the middle of a piece, a chain and a page.
    layer(1, 1, 4, 9_000).check_inference(&[(13_500, 1), (12_200, 1)]);
    layer(1, 1, 4, 300).check_inference(&[(8_250, 1), (8_300, 17)]);
    // The rows of a short batch are decoded one by one.
    layer(2, 1, 4, 300).check_inference(&[(4_093, 5), (0, 3)]);
}

#[test]
fn agreement_of_the_gradients_of_attention() {
    for (layer, rows) in [
        (layer(2, 1, 128, 0), 131),
        (layer(4, 2, 5, 0), 270),
        (layer(1, 1, 8, 100), 400),
        (layer(1, 1, 264, 0), 70),
    ] {
        assert_agreement(&format!("{layer:?}"), |device| {
            let results = match device.gpu() {
                Some(gpu) => layer.train_on_gpu(&gpu.stream(), rows),
                None => layer.train_on_cpu(rows),
            };
            results.map(|values| hash(&values))
        });
    }
}

#[test]
fn agreement_of_norms_with_and_without_an_addition() {
    let simd = InstructionSet::fastest();
    // Only the widths 260, 4,132 and 8,192 are staged in shared memory.
    let cases =
        [(260, true), (4_132, false), (4_132, true), (8_192, false), (8_196, true), (262, false)];
    assert_agreement("norms", |device| {
        cases.map(|(width, is_centred)| {
            let [weights, bias] = [0, 1].map(|stream| noise(width, stream));
            let [update, mut x] = [2, 3].map(|stream| noise(2 * width, stream));
            let Some(gpu) = device.gpu() else {
                simd.add(&mut x, &update);
                let (mut unit, mut y, mut factors) = (x.clone(), x.clone(), Vec::new());
                let results = unit.chunks_mut(width).zip(y.chunks_mut(width));
                for (x, (unit, y)) in x.chunks(width).zip(results) {
                    factors.push(simd.norm(x, &weights, is_centred, 1e-5, unit, y));
                    if is_centred {
                        simd.add(y, &bias);
                    }
                }
                return [&y, &y, &unit, &factors].map(|values| hash(values));
            };
            let on = gpu.stream();
            let [weights, bias, update, x] = [weights, bias, update, x].map(|all| on.array(&all));
            let [y, mut unit, mut factors] = [x.len(), 0, 0].map(|length| on.zeros(length));
            let norm = DeviceNorm {
                weights: weights.matrix(width),
                bias: is_centred.then(|| bias.matrix(width)),
                epsilon: 1e-5,
                has_offset: false,
            };
            on.add_and_norm(&norm, [&update, &x, &y].map(|all| all.matrix(width)));
            // The two rows now count as the heads of one.
            on.norm(&norm, [x.matrix(2 * width); 2], Some([&mut unit, &mut factors]));
            [y, x, unit, factors].map(|array| hash(&download(&on, &array)))
        })
    });
}

#[test]
fn a_decoded_token_reads_each_key_and_value_once() {
    let Some(driver) = driver() else { return };
    let (on, keys) = (mock_gpu(&driver).stream(), 1_000);
    let counts = driver.count(|| drop(layer(8, 2, 128, 0).infer_on_gpu(&on, &[(keys - 1, 1)])));
    let total: MockCounts = counts.unwrap().into_values().sum();
    let (read, cache) =
        (total.sectors_read * MockCounts::SECTOR_BYTES, keys as u64 * 2 * 2 * 128 * 4);
    assert!((cache..=cache * 115 / 100).contains(&read), "{read} bytes for a cache of {cache}");
    assert_eq!(total.bank_conflicts, 0);
}

#[test]
fn tiles_spend_most_instructions_on_multiply_adds() {
    let Some(driver) = driver() else { return };
    let on = mock_gpu(&driver).stream();
    let counts = driver.count(|| drop(layer(1, 1, 128, 0).infer_on_gpu(&on, &[(448, 64)])));
    let total: MockCounts = counts.unwrap().into_values().sum();
    // The scores are computed three times, and the weighted sums once. The loads, the masks and the
    // exponentials bring that to 1.57 instructions for each multiply-add.
    let multiply_adds = 4 * 64 * 512 * 128;
    assert!(total.instructions <= multiply_adds * 8 / 5, "{total:?}");
    assert_eq!(total.bank_conflicts, 0);
}
