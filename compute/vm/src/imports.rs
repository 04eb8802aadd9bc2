//! The table of all host functions that a module may import.

use wasmi::{FuncType, ValType};

use crate::call::Call;
use crate::failure::{CallResult, Failure, Halt};
use crate::wasi::{clock, fd, io, metadata, path, process, socket};
use crate::{fuel, matrix};

/// The arguments of a host function, padded with zeros. `path_open` has the most.
pub(crate) type Arguments = [u64; 9];

pub(crate) struct Import {
    pub(crate) module: &'static str,
    pub(crate) name: &'static str,
    parameters: &'static [ValType],
    function: fn(&mut Call<'_, '_>, &mut dyn FnMut() -> u64) -> CallResult,
}

/// Derives each import's name and type from its Rust function, so the compiler checks that they
/// agree.
macro_rules! imports {
    ($($module:literal { $($file:ident::$name:ident($($parameter:ty),*);)* })*) => {
        &[$($(Import {
            module: $module,
            name: stringify!($name),
            parameters: &[$(if <$parameter>::BITS == 32 { ValType::I32 } else { ValType::I64 }),*],
            function: |call, _next| $file::$name(call, $(_next() as $parameter),*),
        },)*)*]
    };
}

pub(crate) static IMPORTS: &[Import] = imports! {
    "wasi_snapshot_preview1" {
        clock::clock_res_get(u32, u32);
        clock::clock_time_get(u32, u64, u32);
        clock::poll_oneoff(u32, u32, u32, u32);
        fd::fd_close(u32);
        fd::fd_renumber(u32, u32);
        fd::fd_fdstat_get(u32, u32);
        fd::fd_fdstat_set_flags(u32, u32);
        fd::fd_fdstat_set_rights(u32, u64, u64);
        fd::fd_prestat_get(u32, u32);
        fd::fd_prestat_dir_name(u32, u32, u32);
        fd::fd_advise(u32, u64, u64, u32);
        fd::fd_sync(u32);
        fd::fd_datasync(u32);
        io::fd_read(u32, u32, u32, u32);
        io::fd_pread(u32, u32, u32, u64, u32);
        io::fd_write(u32, u32, u32, u32);
        io::fd_pwrite(u32, u32, u32, u64, u32);
        io::fd_seek(u32, u64, u32, u32);
        io::fd_tell(u32, u32);
        io::fd_allocate(u32, u64, u64);
        io::fd_filestat_set_size(u32, u64);
        metadata::fd_filestat_get(u32, u32);
        metadata::path_filestat_get(u32, u32, u32, u32, u32);
        metadata::fd_filestat_set_times(u32, u64, u64, u32);
        metadata::path_filestat_set_times(u32, u32, u32, u32, u64, u64, u32);
        metadata::fd_readdir(u32, u32, u32, u64, u32);
        path::path_open(u32, u32, u32, u32, u32, u64, u64, u32, u32);
        path::path_create_directory(u32, u32, u32);
        path::path_remove_directory(u32, u32, u32);
        path::path_unlink_file(u32, u32, u32);
        path::path_rename(u32, u32, u32, u32, u32, u32);
        path::path_link(u32, u32, u32, u32, u32, u32, u32);
        path::path_symlink(u32, u32, u32, u32, u32);
        path::path_readlink(u32, u32, u32, u32, u32, u32);
        process::args_sizes_get(u32, u32);
        process::args_get(u32, u32);
        process::environ_sizes_get(u32, u32);
        process::environ_get(u32, u32);
        process::random_get(u32, u32);
        process::proc_exit(u32);
        process::proc_raise(u32);
        process::sched_yield();
        socket::sock_accept(u32, u32, u32);
        socket::sock_recv(u32, u32, u32, u32, u32, u32);
        socket::sock_send(u32, u32, u32, u32, u32);
        socket::sock_shutdown(u32, u32);
    }
    "matrixai" {
        matrix::matmul_f32(u32, u32, u32, u32, u32, u32, u32);
        matrix::matmul_i8(u32, u32, u32, u32, u32, u32, u32);
    }
};

impl Import {
    pub(crate) fn find(module: &str, name: &str) -> Option<&'static Self> {
        IMPORTS.iter().find(|import| import.name == name && import.module == module)
    }

    pub(crate) fn signature(&self) -> FuncType {
        let errno = (self.name != "proc_exit").then_some(ValType::I32);
        FuncType::new(self.parameters.iter().copied(), errno)
    }

    /// Charges for the call and makes it. Returns the guest's error number, or 0 for success.
    pub(crate) fn invoke(
        &self,
        call: &mut Call<'_, '_>,
        arguments: Arguments,
    ) -> Result<i32, Halt> {
        call.meter.charge(fuel::HOST_CALL)?;
        let mut arguments = arguments.into_iter();
        match (self.function)(call, &mut || arguments.next().unwrap_or(0)) {
            Ok(()) => Ok(0),
            Err(Failure::Errno(errno)) => Ok(errno as i32),
            Err(Failure::Halt(halt)) => Err(halt),
        }
    }
}
