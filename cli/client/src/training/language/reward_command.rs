//! Runs a reward that is a native command, on the buyer's computer.

use matrixai_platform::children::{ProcessGroup, shell};
use matrixai_rewards::CommandRunner;
use std::{
    io::{self, Read, Write as _},
    path::{Path, PathBuf},
    process::{Output, Stdio},
    sync::{Arc, mpsc},
    thread,
    time::Duration,
};

/// The time within which a command or a function must score one group.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(300);
/// The amount of a command's output that is kept.
pub(super) const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// The text between a command and the hashes of its files in a reward rule.
pub(super) const HASHES_SEPARATOR: &str = "\n# ";

/// Returns the runner of commands in a working directory.
pub(super) fn runner(directory: PathBuf) -> CommandRunner {
    Arc::new(move |rule, input| {
        // Not every shell takes the hashes for a comment.
        let command = rule.rsplit_once(HASHES_SEPARATOR).map_or(rule, |(command, _)| command);
        let output =
            run((command, &directory), input, TIME_LIMIT).map_err(|error| error.to_string())?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        let last = errors
            .lines()
            .rfind(|line| !line.trim().is_empty())
            .map(|line| format!(": {line:.300}"));
        Err(format!("the command ended with {}{}", output.status, last.unwrap_or_default()))
    })
}

fn run(
    (command, directory): (&str, &Path),
    input: &[u8],
    time_limit: Duration,
) -> io::Result<Output> {
    let mut shell = shell(command);
    shell.current_dir(directory);
    // In a group of its own, the command survives the Ctrl-C after which a training finishes its step.
    shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let (mut child, group) = ProcessGroup::spawn(&mut shell)?;
    let pipes = (child.stdin.take(), child.stdout.take(), child.stderr.take());
    let (input, (sender, receiver)) = (input.to_vec(), mpsc::channel());
    // The threads are not joined, because a process that has left the group may keep a pipe open.
    thread::spawn(move || pipes.0.map(|mut pipe| pipe.write_all(&input)));
    let errors = thread::spawn(move || read(pipes.2));
    thread::spawn(move || {
        let (stdout, stderr) = (read(pipes.1), errors.join().unwrap_or_default());
        sender.send(child.wait().map(|status| Output { status, stdout, stderr }))
    });
    receiver.recv_timeout(time_limit).unwrap_or_else(|_| {
        group.kill();
        Err(io::Error::other(format!("the command did not end within {} s", time_limit.as_secs())))
    })
}

/// Reads a pipe to its end, and returns the beginning of its contents.
fn read(pipe: Option<impl Read>) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(mut pipe) = pipe {
        // A failure leaves too little output, which is reported.
        pipe.by_ref().take(OUTPUT_BYTES_MAX).read_to_end(&mut bytes).ok();
        io::copy(&mut pipe, &mut io::sink()).ok();
    }
    bytes
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_command_may_ignore_its_input_fail_or_hang() {
        let (runner, large) = (runner(".".into()), vec![b'x'; 4 << 20]);
        assert_eq!(runner("echo 1", &large).unwrap(), b"1\n");
        assert_eq!(runner("cat", &large).unwrap().len() as u64, OUTPUT_BYTES_MAX);
        let failure = runner("echo first >&2; echo last >&2; exit 3", b"").unwrap_err();
        assert_eq!(failure, "the command ended with exit status: 3: last");
        let hanging = run(("tail -f /dev/null", Path::new(".")), b"", Duration::ZERO);
        assert!(hanging.unwrap_err().to_string().contains("did not end"));
    }
}
