//! Runs a module outside a cluster for `bench/vm.py`, and prints the result as one JSON object.
//!
//! `measure [--directory PATH] [--env NAME=VALUE]... MODULE [ARGUMENT]...` runs a module on a copy
//! of the directory. `measure --native-matmul SIZE REPEATS` times the matrix kernel without a
//! guest.

use std::error::Error;
use std::io::Write;
use std::path::Path;
use std::time::Instant;
use std::{env, fs, io};

use matrixai_kernels::exact::{Floats, InstructionSet, Matrix, MatrixMut, Product, ProductScratch};
use matrixai_vm::{Files, Invocation, Limits, MEMORY_BYTES_MAX, Module, run};
use sha2::{Digest, Sha256};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let mut args = env::args().skip(1);
    let (mut files, mut env) = (Files::default(), Vec::new());
    let mut next = || args.next().ok_or("an argument is missing");
    let wasm = loop {
        match next()?.as_str() {
            "--native-matmul" => return native_matmul(next()?.parse()?, next()?.parse()?),
            "--directory" => load(Path::new(&next()?), ".", &mut files)?,
            "--env" => {
                let variable = next()?;
                let (name, value) = variable.split_once('=').ok_or("--env takes NAME=VALUE")?;
                env.push((name.to_owned(), value.to_owned()));
            }
            path => break fs::read(path)?,
        }
    };
    let args = ["program".to_owned()].into_iter().chain(args).collect();
    let limits = Limits { fuel: 1 << 40, memory_bytes: MEMORY_BYTES_MAX, output_bytes: 1 << 20 };
    let invocation = Invocation { args, env, seed: [0; 32], stdin: Vec::new(), files, limits };
    let started = Instant::now();
    let execution = run(&Module::new(&wasm)?, invocation, &mut || true)?;
    let seconds = started.elapsed().as_secs_f64();

    let mut files = Sha256::new();
    for (path, bytes) in execution.files.regular_files() {
        files.update(Sha256::digest(path));
        files.update(Sha256::digest(bytes));
    }
    let texts = [
        ("ending", format!("{:?}", execution.ending)),
        ("stdout", hex::encode(&execution.stdout)),
        ("stderr", hex::encode(&execution.stderr)),
        ("memory", hex::encode(execution.memory_hash)),
        ("files", hex::encode(files.finalize())),
    ];
    let texts = texts.map(|(key, text)| format!("{key:?}: {text:?}")).join(", ");
    let fuel = execution.fuel;
    Ok(writeln!(io::stdout(), r#"{{"seconds": {seconds}, "fuel": {fuel}, {texts}}}"#)?)
}

fn load(directory: &Path, prefix: &str, files: &mut Files) -> Result<()> {
    files.add_directory(prefix)?;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let path = format!("{prefix}/{}", entry.file_name().display());
        if entry.file_type()?.is_dir() {
            load(&entry.path(), &path, files)?;
        } else {
            files.add_file(&path, fs::read(entry.path())?)?;
        }
    }
    Ok(())
}

/// Multiplies the same matrices as `deploy/examples/matmul.c`, and times only the products.
fn native_matmul(size: usize, repeats: usize) -> Result<()> {
    let [mut a, mut b, mut c] = [size * size; 3].map(Floats::zeros);
    for index in 0..size * size {
        (a[index], b[index]) = ((index % 17) as f32 / 17.0, (index % 13) as f32 / 13.0);
    }
    let product = Product::of(Matrix::new(&a, size), Matrix::new(&b, size));
    let (scratch, started) = (&mut ProductScratch::default(), Instant::now());
    for _ in 0..repeats {
        let out = MatrixMut::new(&mut c, size);
        product.compute(InstructionSet::fastest(), out, scratch, &mut |_| Ok(()))?;
    }
    let seconds = started.elapsed().as_secs_f64();
    let trace: f64 = c.iter().step_by(size + 1).map(|&value| f64::from(value)).sum();
    Ok(writeln!(io::stdout(), r#"{{"seconds": {seconds}, "trace": "{trace:.6}"}}"#)?)
}
