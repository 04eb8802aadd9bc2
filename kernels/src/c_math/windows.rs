//! The other exact C functions. On Linux, the Rust toolchain links its own versions of them, whereas
//! on Windows it takes them from MinGW or from the installed C runtime.

macro_rules! from_libm {
    ($type:ty: $($name:ident($($argument:ident),*)),*) => {$(
        // SAFETY: the function has the signature and the meaning of the C function that it replaces.
        #[unsafe(no_mangle)]
        extern "C" fn $name($($argument: $type),*) -> $type {
            libm::$name($($argument),*)
        }
    )*};
}

from_libm!(f32: ceilf(x), floorf(x), fmodf(x, y), rintf(x), roundf(x), truncf(x));
from_libm!(f64: ceil(x), floor(x), fma(x, y, z), fmod(x, y), rint(x), round(x), trunc(x));
