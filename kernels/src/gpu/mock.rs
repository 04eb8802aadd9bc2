//! A mock CUDA driver with two simulated GPUs, for machines that have none. It compiles the
//! kernels' own source for the CPU with the machine's C++ compiler (`cuda/host/`). This shows that
//! the kernels and the host code agree and give correct results, but says nothing about speed or
//! real hardware.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{fs, io};

macro_rules! files {
    ($($name:literal),* $(,)?) => { [$(($name, include_str!(concat!("../../cuda/", $name)))),*] };
}

const FILES: [(&str, &str); 19] = files![
    "common.cuh",
    "digest.cuh",
    "exact.cu",
    "fgemm.cu",
    "fill.cu",
    "igemm.cu",
    "instructions.cuh",
    "memwalk.cu",
    "mma.cuh",
    "peak.cu",
    "qmlp.cu",
    "simt.cuh",
    "tile.cuh",
    "host/driver.cpp",
    "host/driver.h",
    "host/fibers.cpp",
    "host/kernels.cpp",
    "host/shim.h",
    "host/flags",
];

/// Builds the mock driver in `directory` and returns the path of its library. For tests, a file
/// named `fault` there injects kernel faults: see `cuda/host/driver.cpp`.
///
/// # Errors
/// Fails if there is no C++ compiler or the directory cannot be written.
pub fn build_mock_driver(directory: &Path) -> io::Result<PathBuf> {
    fs::create_dir_all(directory.join("host"))?;
    for (name, text) in FILES {
        fs::write(directory.join(name), text)?;
    }
    let compiler = std::env::var_os("CXX").unwrap_or_else(|| "c++".into());
    let compile = |arguments: &[&str]| {
        let mut command = Command::new(&compiler);
        command.current_dir(directory.join("host")).arg("@flags").args(arguments);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
    };
    let directory_define = format!("-DFOLDER=\"{}\"", directory.display());
    let parts = [
        compile(&["-D__CUDA_ARCH__=750", "-DTABLE=TURING", "-c", "kernels.cpp", "-o", "turing.o"])?,
        compile(&["-D__CUDA_ARCH__=860", "-DTABLE=AMPERE", "-c", "kernels.cpp", "-o", "ampere.o"])?,
        compile(&["-c", "fibers.cpp", "-o", "fibers.o"])?,
        compile(&[&directory_define, "-c", "driver.cpp", "-o", "driver.o"])?,
    ];
    for part in parts {
        finish(part)?;
    }
    finish(compile(&[
        "-shared",
        "turing.o",
        "ampere.o",
        "fibers.o",
        "driver.o",
        "-o",
        "libcuda_mock.so",
    ])?)?;
    Ok(directory.join("host/libcuda_mock.so"))
}

fn finish(compiler: Child) -> io::Result<()> {
    let output = compiler.wait_with_output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!(
        "the C++ compiler failed to build the mock driver: {}",
        stderr.lines().next().unwrap_or_default()
    )))
}
