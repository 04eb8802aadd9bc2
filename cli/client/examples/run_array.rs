//! Submits an array job, follows it to its end and prints the output of each task.
//!
//! Usage: `cargo run -p matrixai-client --example run_array -- ADDRESSES KEY_FILE [CA_FILE]`
//!
//! `ADDRESSES` is a comma-separated list of coordinators. The key's account must own or rent a
//! machine that runs programs. `CA_FILE` is the CA certificate of a cluster that uses TLS.

use matrixai_client::{
    Client, JobState, Notice, Observer,
    array::{ArraySpec, TaskStream, task_index},
    keys,
};
use std::{
    env,
    error::Error,
    io::{self, Write},
    path::Path,
};

/// An observer that prints the library's notices to standard error.
#[derive(Debug)]
struct PrintNotices;

impl Observer for PrintNotices {
    fn notice(&self, notice: Notice) {
        let _ = writeln!(io::stderr(), "{notice}");
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let args: Vec<String> = env::args().skip(1).collect();
    let [addresses, key_file, rest @ ..] = args.as_slice() else {
        return Err("usage: run_array ADDRESSES KEY_FILE [CA_FILE]".into());
    };
    run(addresses, Path::new(key_file), rest.first().map(Path::new), &mut io::stdout()).await
}

/// Runs four tasks that each square their index, and writes their output to `out`.
pub(crate) async fn run(
    addresses: &str,
    key_file: &Path,
    ca_file: Option<&Path>,
    out: &mut impl Write,
) -> Result<(), Box<dyn Error>> {
    // Jobs are private by default, so the client needs the key to read their output.
    let signer = keys::read(key_file)?;
    let mut builder = Client::builder(addresses.split(',')).observer(PrintNotices);
    if let Some(ca_file) = ca_file {
        builder = builder.tls_ca(ca_file);
    }
    let client = builder.connect().await?.with_reader(&signer);

    let mut spec = ArraySpec::new(["sh", "-c", "echo $(({index} * {index}))"]);
    spec.name = "squares".to_owned();
    spec.tasks = Some(4);
    let array = spec.prepare(Path::new("."), client.observer())?;
    // Planning uploads nothing and costs nothing.
    let plan = client.plan_arrays(&signer, vec![array]).await?;
    let id = plan.submit(&client, &signer).await?.remove(0).id;

    let job = client.follow(&id, |_update| ()).await?;
    if JobState::of(&job) != JobState::Completed {
        return Err(format!("the job is {}: {}", job.state, job.reason).into());
    }

    let mut pages = client.task_records(&id);
    while let Some(tasks) = pages.next_page().await? {
        for task in &tasks {
            let output = client.task_output(task, TaskStream::Stdout).await?;
            write!(out, "task {}: {}", task_index(task), String::from_utf8_lossy(&output))?;
        }
    }
    Ok(())
}
