//! Compiles the mock driver, whose sources are embedded so that the executable alone can build it.

use std::env::consts::DLL_EXTENSION;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::{fs, io};

use matrixai_protocol::sha256;

macro_rules! files {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../cuda/host/", $name)))),*]
    };
}

const FILES: &[(&str, &str)] = files![
    "driver/allocations.cpp",
    "driver/counters.cpp",
    "driver/devices.cpp",
    "driver/driver.h",
    "driver/faults.cpp",
    "driver/faults.h",
    "driver/graphs.cpp",
    "driver/launches.cpp",
    "driver/modules.cpp",
    "driver/streams.cpp",
    "flags",
    "flags-dll",
    "flags-so",
    "machine/access.cpp",
    "machine/addresses.cpp",
    "machine/addresses.h",
    "machine/collective.cpp",
    "machine/comparison.cpp",
    "machine/conversion.cpp",
    "machine/counts.cpp",
    "machine/counts.h",
    "machine/float.cpp",
    "machine/integer.cpp",
    "machine/interpreter.cpp",
    "machine/interpreter.h",
    "machine/lanewise.cpp",
    "machine/lanewise.h",
    "machine/matrix.cpp",
    "machine/memory.cpp",
    "machine/memory.h",
    "machine/races.cpp",
    "machine/races.h",
    "machine/warp.h",
    "ptx/analysis.cpp",
    "ptx/decoder.cpp",
    "ptx/decoder.h",
    "ptx/module.cpp",
    "ptx/module.h",
    "ptx/program.h",
    "system/system.cpp",
    "system/system.h",
    "system/unix.h",
    "system/windows.h",
];

/// The directories of the sources, each with its optimisation. A directory is compiled as one
/// translation unit, because parsing the standard headers would otherwise take most of the time.
const PARTS: [(&str, &str); 4] =
    [("machine", "-O3"), ("ptx", "-O1"), ("driver", "-O0"), ("system", "-O0")];
/// Compilers avoid 512-bit vectors unless they are asked for them.
const VECTOR_FLAGS: &[&str] =
    if cfg!(target_arch = "x86_64") { &["-mprefer-vector-width=512"] } else { &[] };

/// The library's extension. The file `flags-EXTENSION` has the options for that kind of library.
const EXTENSION: &str = if matches!(DLL_EXTENSION.as_bytes(), b"dll") { "dll" } else { "so" };

pub(super) fn library_name() -> String {
    format!("libcuda_mock.{EXTENSION}")
}

/// Returns the path of the library in `cache`, and builds it first if it is not there.
pub(super) fn cached(cache: &Path) -> io::Result<PathBuf> {
    // The library is compiled for this CPU, and a cache may be restored on another.
    let features = cpu_features();
    let texts = FILES.iter().map(|(_, text)| *text).chain([features.as_str()]);
    let hash = sha256(&texts.map(str::as_bytes).collect::<Vec<_>>());
    let key = u32::from_le_bytes([hash[0], hash[1], hash[2], hash[3]]);
    let cache = cache.join(format!("mock-{key:08x}"));
    fs::create_dir_all(&cache)?;
    let lock = fs::File::create(cache.join("lock"))?;
    lock.lock()?;
    let library = cache.join(library_name());
    if !library.exists() {
        fs::rename(build_mock_driver(&cache.join("build"))?, &library)?;
    }
    Ok(library)
}

/// Returns the target that the compiler selects for this CPU, as its predefined macros.
fn cpu_features() -> String {
    let mut command = Command::new(compiler());
    command.args(["-march=native", "-dM", "-E", "-x", "c++", "-"]).stdin(Stdio::null());
    // Without a compiler, the build reports the error.
    command
        .output()
        .map(|output| String::from_utf8_lossy(&output.stdout).into())
        .unwrap_or_default()
}

fn compiler() -> OsString {
    std::env::var_os("CXX").unwrap_or_else(|| "c++".into())
}

/// Builds the mock driver in `directory` and returns the path of its library.
///
/// # Errors
/// Fails if there is no C++ compiler or the directory cannot be written.
pub fn build_mock_driver(directory: &Path) -> io::Result<PathBuf> {
    for (part, _) in PARTS {
        fs::create_dir_all(directory.join(part))?;
        let names = FILES.iter().map(|(name, _)| name);
        let sources = names.filter(|name| name.starts_with(part) && name.ends_with(".cpp"));
        let includes: Vec<_> = sources.map(|name| format!("#include \"{name}\"\n")).collect();
        fs::write(directory.join(format!("{part}.cpp")), includes.concat())?;
    }
    for (name, text) in FILES {
        fs::write(directory.join(name), text)?;
    }
    let compile = |arguments: String| {
        let mut command = Command::new(compiler());
        command.current_dir(directory).arg("@flags").args(VECTOR_FLAGS).args(arguments.split(' '));
        command.arg(format!("@flags-{EXTENSION}"));
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped()).spawn()
    };
    for compiling in PARTS.map(|(part, level)| compile(format!("{level} -c {part}.cpp"))) {
        finish(compiling?)?;
    }
    let objects = PARTS.map(|(part, _)| format!("{part}.o")).join(" ");
    finish(compile(format!("-shared {objects} -o {}", library_name()))?)?;
    Ok(directory.join(library_name()))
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
