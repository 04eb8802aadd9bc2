//! Loopback TCP connections that begin with a secret.

use crate::children::ProcessGroup;
use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read, Write as _},
    net::{Ipv4Addr, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
};

/// The amount of output in which the listener's line is looked for.
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
const SECRET_DIGITS: usize = 32;

pub(super) type Stream = TcpStream;

pub(super) fn connect(path: &Path) -> io::Result<Stream> {
    connect_to(File::open(path)?)
}

pub(super) fn spawn_connected(mut command: Command) -> io::Result<(Stream, Child, ProcessGroup)> {
    let (mut child, group) =
        ProcessGroup::spawn(command.stdin(Stdio::null()).stdout(Stdio::piped()))?;
    match connect_to(child.stdout.take().expect("the standard output is piped")) {
        Ok(stream) => Ok((stream, child, group)),
        Err(error) => {
            group.kill();
            child.wait().ok();
            Err(error)
        }
    }
}

/// Finds the listener's line, which may follow the output of an interpreter's startup files.
fn connect_to(published: impl Read) -> io::Result<Stream> {
    for line in BufReader::new(published.take(OUTPUT_BYTES_MAX)).split(b'\n') {
        if let Some((port, secret)) = String::from_utf8_lossy(&line?).trim().split_once(' ')
            && let Ok(port) = port.parse()
            && secret.len() == SECRET_DIGITS
        {
            let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
            stream.set_nodelay(true)?;
            stream.write_all(format!("{secret}\n").as_bytes())?;
            return Ok(stream);
        }
    }
    Err(io::Error::other("the process has not published a port"))
}
