//! The kernels' PTX code, which the driver compiles for the device at hand and keeps in its own
//! cache.
#![allow(unsafe_code)]

use crate::cuda::error::{CudaError, CudaResult};
use crate::cuda::function::Function;
use crate::cuda::module::Module;
use crate::cuda::sys::{CUfunction_attribute_enum, cuFuncSetAttribute, cudaError_enum};

/// The PTX of one file in `cuda/`, compiled for Turing and for Ampere or later.
struct Source {
    turing: &'static str,
    ampere: &'static str,
}

macro_rules! source {
    ($name:literal) => {
        Source {
            turing: include_str!(concat!("../../ptx/", $name, ".sm_75.ptx")),
            ampere: include_str!(concat!("../../ptx/", $name, ".sm_80.ptx")),
        }
    };
}

const FILL: Source = source!("fill");
const IGEMM: Source = source!("igemm");
const FGEMM: Source = source!("fgemm");
const QMLP: Source = source!("qmlp");
const MEMWALK: Source = source!("memwalk");
const PEAK: Source = source!("peak");
/// The operators of language models, which need nothing newer than Turing.
pub(super) const EXACT: &str = include_str!("../../ptx/exact.sm_75.ptx");
/// The operators of mixtures of experts and of extended layers.
pub(super) const LAYERS: &str = include_str!("../../ptx/layers.sm_75.ptx");
/// The tuned variants of the matrix products.
const PRODUCTS: Source = source!("products");

/// Returns the tuned products for a device with this compute capability.
pub(super) fn tuned_products(capability: (i32, i32)) -> &'static str {
    if capability >= AMPERE { PRODUCTS.ampere } else { PRODUCTS.turing }
}

/// The depth of a packed matrix panel along the inner dimension, in bytes per row.
pub(super) const PANEL_BYTES: u32 = 64;
/// The lowest compute capability that runs the Ampere code. `TURING` is the lowest that is
/// supported at all.
const AMPERE: (i32, i32) = (8, 0);
pub(super) const TURING: (i32, i32) = (7, 5);
/// The amount of shared memory that a kernel may use without opting in.
const SHARED_BYTES_USUAL: u32 = 48 << 10;

/// All kernels, loaded on one device.
#[derive(Debug)]
pub(super) struct Modules {
    pub(super) fill: Module,
    pub(super) igemm: Module,
    pub(super) fgemm: Module,
    pub(super) qmlp: Module,
    pub(super) memwalk: Module,
    /// The number of pipeline stages, which is how many panels are in shared memory at a time
    /// (`Panels::PROGRESS_LINES`).
    stages: u32,
    ampere: bool,
}

impl Modules {
    /// Loads all benchmark (drilling) kernels into the current CUDA context.
    pub(super) fn load(capability: (i32, i32)) -> CudaResult<Self> {
        if capability < TURING {
            return Err(CudaError::NoBinaryForGpu);
        }
        let ampere = capability >= AMPERE;
        Ok(Self {
            fill: load(&FILL, ampere)?,
            igemm: load(&IGEMM, ampere)?,
            fgemm: load(&FGEMM, ampere)?,
            qmlp: load(&QMLP, ampere)?,
            memwalk: load(&MEMWALK, ampere)?,
            stages: if ampere { 3 } else { 2 },
            ampere,
        })
    }

    /// Loads the CUDA loops that measure peak throughput, which the verified benchmarks (drilling)
    /// do not need.
    pub(super) fn load_peaks(&self) -> CudaResult<Module> {
        load(&PEAK, self.ampere)
    }

    /// Returns a tiled matrix product kernel and the amount of shared memory that it needs.
    pub(super) fn tiled<'m>(
        &self,
        module: &'m Module,
        name: &str,
        tile: Tile,
    ) -> CudaResult<(Function<'m>, u32)> {
        let function = module.get_function(name)?;
        let bytes = self.stages * (tile.rows + tile.columns) * PANEL_BYTES;
        if bytes > SHARED_BYTES_USUAL {
            let which = CUfunction_attribute_enum::CU_FUNC_ATTRIBUTE_MAX_DYNAMIC_SHARED_SIZE_BYTES;
            // SAFETY: the function lives as long as its module, which is borrowed.
            let result = unsafe { cuFuncSetAttribute(function.to_raw(), which, bytes as i32) };
            if result != cudaError_enum::CUDA_SUCCESS {
                return Err(CudaError::LaunchOutOfResources);
            }
        }
        Ok((function, bytes))
    }
}

fn load(source: &Source, ampere: bool) -> CudaResult<Module> {
    Module::from_ptx(if ampere { source.ampere } else { source.turing }, &[])
}

/// The part of a matrix product that one CUDA thread block computes.
#[derive(Debug, Clone, Copy)]
pub(super) struct Tile {
    pub(super) rows: u32,
    pub(super) columns: u32,
}

/// The tile sizes for tensor cores (`MMA_ROWS` and `MMA_COLUMNS` in the CUDA source) and for
/// ordinary cores.
pub(super) const MMA: Tile = Tile { rows: 128, columns: 256 };
pub(super) const SIMT: Tile = Tile { rows: 128, columns: 128 };

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::fs;
    use std::path::Path;

    use sha2::{Digest as _, Sha256};

    /// Returns a file's text, followed by that of each header that it includes, as `cuda/build.py` does.
    fn with_headers(path: &Path) -> String {
        let text = fs::read_to_string(path).unwrap();
        let included =
            text.lines().filter_map(|line| line.strip_prefix("#include \"")?.split('"').next());
        let headers = included.filter(|name| name.ends_with(".cuh"));
        let rest: String = headers.map(|name| with_headers(&path.with_file_name(name))).collect();
        text + &rest
    }

    fn source_hash(directory: &Path, module: &str) -> String {
        let hash = Sha256::digest(with_headers(&directory.join(format!("{module}.cu"))));
        hash.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The assembler may fuse an `add` and a `mul` that have no explicit rounding mode. The mock
    /// driver refuses those too, but only in the kernels that a test launches.
    #[test]
    fn language_models_name_every_rounding_and_approximate_nothing() {
        // The conversion of a half to f32 is exact.
        let code =
            [super::EXACT, super::LAYERS, super::PRODUCTS.turing, super::PRODUCTS.ampere].concat();
        let code = &code.replace("cvt.f32.f16", "");
        let marks = [".ftz", ".approx", ".full", ".f64", ".f16", "atom.global.add.f32"];
        assert_eq!(marks.into_iter().find(|mark| code.contains(mark)), None);
        let named = |operation: &'static str| {
            code.split_whitespace()
                .filter(move |word| word.contains(".f32") && word.starts_with(operation))
        };
        for operation in ["add", "sub", "mul", "mad", "fma", "div", "rcp", "sqrt"] {
            named(operation).for_each(|word| assert_eq!(word, format!("{operation}.rn.f32")));
        }
        let conversions = [
            "cvt.rn.f32.s32",
            "cvt.rn.f32.u32",
            "cvt.rn.f32.s16",
            "cvt.rn.f32.u16",
            "cvt.rmi.s32.f32",
        ];
        named("cvt").for_each(|word| assert!(conversions.contains(&word), "{word}"));
        let used = ["add", "mul", "fma", "div", "sqrt", "cvt"];
        assert!(used.into_iter().all(|operation| named(operation).count() > 0));
    }

    #[test]
    fn the_committed_code_is_of_the_present_source() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("cuda");
        let modules = [
            ("fill", &super::FILL),
            ("igemm", &super::IGEMM),
            ("fgemm", &super::FGEMM),
            ("qmlp", &super::QMLP),
            ("memwalk", &super::MEMWALK),
            ("peak", &super::PEAK),
            ("products", &super::PRODUCTS),
        ];
        let both = modules.into_iter().flat_map(|(name, source)| {
            [(name, source.turing, "sm_75"), (name, source.ampere, "sm_80")]
        });
        for (name, code, target) in
            both.chain([("exact", super::EXACT, "sm_75"), ("layers", super::LAYERS, "sm_75")])
        {
            let head: Vec<&str> = code.lines().take(3).collect();
            let expected = format!("// source {}", source_hash(&directory, name));
            assert_eq!(head[0], expected, "{name} has changed: run kernels/cuda/build.sh");
            // This is the PTX version of CUDA 11.0, which every driver since 2020 supports.
            assert_eq!(head[1..], [".version 7.0", &format!(".target {target}")]);
        }
    }
}
