//! An ordinary Rust program for `bench/vm.py agree`. It prints the iteration order of a hash map
//! and an elapsed time, both of which differ from run to run outside the virtual machine.

use std::collections::HashMap;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

fn main() -> io::Result<()> {
    let started = Instant::now();
    fs::create_dir_all("texts/short")?;
    fs::write("texts/short/first.txt", "one two two three three three")?;
    fs::copy("texts/short/first.txt", "texts/short/second.txt")?;
    let mut counts = HashMap::new();
    for entry in fs::read_dir("texts/short")? {
        for word in fs::read_to_string(entry?.path())?.split(' ') {
            *counts.entry(word.to_owned()).or_insert(0) += 1;
        }
    }
    assert_eq!(counts["three"], 6);
    fs::remove_dir_all("texts")?;
    fs::write("counts.txt", format!("{counts:?}"))?;
    thread::sleep(Duration::from_secs(60));
    println!("{counts:?} after {:?}", started.elapsed());
    Ok(())
}
