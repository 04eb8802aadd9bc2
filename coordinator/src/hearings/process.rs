//! The parent's side of a referee, which is a child process of this executable
//! (`matrixai_proto::referee`). The child limits its own memory, and the parent limits its time.

use matrixai_proto::{
    referee::{HOST_FAILURE_STATUS, Provenance, REFEREE_SUBCOMMAND, RefereeMessage},
    v1::{Dispute, DisputeFinding},
};
use matrixai_protocol::Hash;
use prost::Message as _;
use std::{
    io,
    os::unix::ffi::OsStrExt as _,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines},
    process::{Child, ChildStdin, ChildStdout, Command},
    time::timeout,
};

/// The time for which a referee may compute without a message. It has the lowest priority, so a busy
/// host needs several times the five minutes of the largest step.
const COMPUTING_TIME_MAX: Duration = Duration::from_secs(3_600);
/// The path under which a Linux process finds its own executable, even after an upgrade has replaced it.
const OWN_PROGRAM: &str = "/proc/self/exe";
/// The text of the finding of a referee that has crashed or run out of memory or time.
pub const EXCEEDED_LIMITS: &str = "The referee exceeded its limits on memory or time.";

/// A running referee, which is killed when this value is dropped.
#[derive(Debug)]
pub struct RefereeProcess {
    child: Child,
    input: ChildStdin,
    output: Lines<BufReader<ChildStdout>>,
    /// The dispute, until it has been sent.
    unsent: Option<Vec<u8>>,
}

/// The next thing that a referee tells its parent.
#[derive(Debug)]
pub enum Request {
    /// The referee needs the file of an artifact.
    Needs(Provenance, Hash),
    /// The referee has ended with this finding.
    Finished(DisputeFinding),
}

impl RefereeProcess {
    /// Starts a referee for the last round of a dispute.
    ///
    /// # Errors
    /// Fails if the process cannot be started.
    pub fn start(dispute: &Dispute) -> io::Result<Self> {
        let own = Path::new(OWN_PROGRAM);
        let program = if own.exists() { own.to_owned() } else { std::env::current_exe()? };
        let mut child = Command::new(program)
            .arg(REFEREE_SUBCOMMAND)
            .env_clear()
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            // A panic's message could quote a private job.
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()?;
        let (input, output) =
            child.stdin.take().zip(child.stdout.take()).expect("both streams are pipes");
        Ok(Self {
            child,
            input,
            output: BufReader::new(output).lines(),
            unsent: Some(dispute.encode_to_vec()),
        })
    }

    /// Answers the previous request, if there was one, and waits for the next. `file` is `None` if the
    /// requested artifact cannot be read.
    ///
    /// # Errors
    /// Fails if the referee has failed through this host's fault.
    pub async fn next(&mut self, file: Option<PathBuf>) -> io::Result<Request> {
        let file = file.map(std::path::absolute).transpose()?.unwrap_or_default();
        let line =
            hex::encode(self.unsent.take().unwrap_or_else(|| file.as_os_str().as_bytes().into()))
                + "\n";
        let exchange = async {
            // A child that has died is noticed by the end of its output.
            self.input.write_all(line.as_bytes()).await.ok();
            match self.output.next_line().await?.as_deref().and_then(RefereeMessage::parse) {
                Some(RefereeMessage::Needs(provenance, hash)) => {
                    Ok(Some(Request::Needs(provenance, hash)))
                }
                Some(RefereeMessage::Finding(finding)) => Ok(Some(Request::Finished(finding))),
                None if self.child.wait().await?.code() == Some(HOST_FAILURE_STATUS.into()) => Err(
                    io::Error::other("the referee could not read its inputs or start its helper"),
                ),
                None => Ok(None),
            }
        };
        let request = timeout(COMPUTING_TIME_MAX, exchange).await.unwrap_or(Ok(None))?;
        Ok(request.unwrap_or_else(|| Request::Finished(DisputeFinding::undecided(EXCEEDED_LIMITS))))
    }
}
